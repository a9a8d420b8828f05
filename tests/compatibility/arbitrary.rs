//! Random values of any type that serde can decode. New variants are included by themselves.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};
use serde::{Deserializer, Serialize};
use serde_json::{Error, Result, Value};

type Name = &'static str;

/// A deserializer that makes its input up.
pub struct Arbitrary {
    pub rng: SmallRng,
    /// The variants of all enums that were met, and those among them that were produced.
    pub offered: BTreeSet<(Name, Name)>,
    pub chosen: BTreeSet<(Name, Name)>,
    /// What each text ends with.
    pub suffix: &'static str,
    number_max: u64,
    pools: BTreeMap<Name, Vec<Value>>,
}

impl Arbitrary {
    pub fn new(seed: u64, number_max: u64) -> Arbitrary {
        let (offered, chosen, suffix, pools) = Default::default();
        Arbitrary { rng: SmallRng::seed_from_u64(seed), offered, chosen, suffix, number_max, pools }
    }

    /// Sets the values of a `Newtype`, of each `field`, or of one `Variant.field` or `Struct.field`.
    pub fn pool(&mut self, name: Name, values: impl IntoIterator<Item: Serialize>) {
        let values = values.into_iter().map(|value| serde_json::to_value(value).unwrap());
        self.pools.insert(name, values.collect());
    }

    pub fn any<T: DeserializeOwned>(&mut self) -> T {
        T::deserialize(self).unwrap()
    }

    pub fn such_that<T: DeserializeOwned>(&mut self, fits: impl Fn(&T) -> bool) -> T {
        std::iter::repeat_with(|| self.any()).find(fits).unwrap()
    }

    pub fn one_in(&mut self, count: u32) -> bool {
        self.rng.random_ratio(1, count)
    }

    fn pooled(&mut self, name: &str) -> Option<Value> {
        self.pools.get(name)?.choose(&mut self.rng).cloned()
    }

    fn unnamed(&mut self, count: usize) -> Members<'_> {
        Members { source: self, owner: "", fields: vec![""; count].into_iter() }
    }

    fn collection(&mut self) -> Members<'_> {
        let count = self.rng.random_range(0..4);
        self.unnamed(count)
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.rng.random_range(0..=self.number_max) as _)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Arbitrary {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u32 visit_u32,
        deserialize_u64 visit_u64, deserialize_i8 visit_i8, deserialize_i16 visit_i16,
        deserialize_i32 visit_i32, deserialize_i64 visit_i64, deserialize_f32 visit_f32,
        deserialize_f64 visit_f64,
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_string(format!("text{}{}", self.any::<u8>(), self.suffix))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: Name, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(self.one_in(2))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.one_in(2) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: Name,
        visitor: V,
    ) -> Result<V::Value> {
        match self.pooled(name) {
            Some(value) => visitor.visit_newtype_struct(value),
            None => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.collection())
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.collection())
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.unnamed(count))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: Name,
        count: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        owner: Name,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Members { source: self, owner, fields: Vec::from(fields).into_iter() })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: Name,
        variants: &'static [Name],
        visitor: V,
    ) -> Result<V::Value> {
        let variant = *variants.choose(&mut self.rng).unwrap();
        if self.chosen.insert((name, variant)) {
            self.offered.extend(variants.iter().map(|variant| (name, *variant)));
        }
        visitor.visit_enum(Variant { source: self, name: variant })
    }
}

struct Members<'a> {
    source: &'a mut Arbitrary,
    owner: Name,
    fields: std::vec::IntoIter<Name>,
}

impl<'de> de::SeqAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(field) = self.fields.next() else { return Ok(None) };
        let own = self.source.pooled(&format!("{}.{field}", self.owner));
        match own.or_else(|| self.source.pooled(field)) {
            Some(value) => seed.deserialize(value).map(Some),
            None => seed.deserialize(&mut *self.source).map(Some),
        }
    }
}

impl<'de> de::MapAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut *self.source)
    }
}

struct Variant<'a> {
    source: &'a mut Arbitrary,
    name: Name,
}

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self)> {
        seed.deserialize(self.name.into_deserializer()).map(|tag| (tag, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.source)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.source.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value> {
        self.source.deserialize_struct(self.name, fields, visitor)
    }
}
