//! All records of a range of keys, in one buffer. So a listed name costs no allocation in a reply or in a cache.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// All records of a range of keys, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRange {
    /// The first key of the range.
    pub from: Bytes,
    /// Its end, which is excluded.
    pub to: Bytes,
    /// Keys and values in turns.
    packed: Bytes,
    /// Where each key and its value begin.
    starts: Vec<(u32, u32)>,
}

impl RecordRange {
    /// Returns the keys and values from a key on.
    pub fn records_from(&self, key: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + use<'_> {
        let part = |from: u32, to: u32| self.packed.get(from as usize..to as usize).unwrap_or(&[]);
        let first = self.starts.partition_point(|(start, value)| part(*start, *value) < key);
        (first..self.starts.len()).map(move |index| {
            let (start, value) = self.starts[index];
            let end = self.starts.get(index + 1).map_or(self.packed.len() as u32, |next| next.0);
            (part(start, value), part(value, end))
        })
    }

    /// Copies a part of the range.
    #[must_use]
    pub fn part(&self, from: &Bytes, to: &Bytes) -> RecordRange {
        let mut builder = RangeBuilder::default();
        for (key, value) in self.records_from(from).take_while(|(key, _)| *key < to.as_ref()) {
            builder.push(key, value);
        }
        builder.finish(from.clone(), to.clone())
    }

    /// Returns the memory of its records.
    pub fn bytes(&self) -> usize {
        self.packed.len() + size_of_val(self.starts.as_slice())
    }
}

/// Collects the records of a [`RecordRange`].
#[derive(Debug, Default)]
pub struct RangeBuilder {
    packed: Vec<u8>,
    starts: Vec<(u32, u32)>,
}

impl RangeBuilder {
    /// Adds the record with the next key.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let start = self.packed.len() as u32;
        self.starts.push((start, start + key.len() as u32));
        self.packed.extend_from_slice(key);
        self.packed.extend_from_slice(value);
    }

    /// Returns the range, which must contain all added keys.
    pub fn finish(mut self, from: Bytes, to: Bytes) -> RecordRange {
        self.starts.shrink_to_fit();
        RecordRange { from, to, packed: self.packed.into_boxed_slice().into(), starts: self.starts }
    }
}
