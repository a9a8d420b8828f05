//! The cached records about an inode beside its own: names, content and extended attributes.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use ministry_types::kv::Visit;
use ministry_types::record_range::RecordRange;

/// Memory of a record beside its key and value: its place in a half-full B-tree, and two allocations.
const RECORD_OVERHEAD_BYTES: usize = 192;
/// The same for a range.
const RANGE_OVERHEAD_BYTES: usize = 448;
/// Memory of the first node of a tree of records. That of ranges takes twice as much.
const TREE_BYTES: usize = 768;

/// Returns the memory of a record.
pub(super) fn size_of(key: &[u8], value: Option<&Bytes>) -> usize {
    RECORD_OVERHEAD_BYTES + key.len() + value.map_or(0, Bytes::len)
}

#[derive(Debug, Default)]
pub(super) struct Parts {
    /// Ranges that do not overlap, by their first keys.
    ranges: BTreeMap<Bytes, RecordRange>,
    /// Records that are newer than the range around them, if there is one. `None`: there is no such record.
    singles: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
}

impl Parts {
    /// Returns the memory in use.
    pub fn bytes(&self) -> usize {
        self.bytes + TREE_BYTES * (self.singles.len().min(1) + 2 * self.ranges.len().min(1))
    }

    pub fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some(before) = self.singles.get(&key) {
            self.bytes -= size_of(&key, before.as_ref());
        }
        self.bytes += size_of(&key, value.as_ref());
        self.singles.insert(key, value);
    }

    /// Replaces all that is known of a range.
    pub fn put_range(&mut self, new: RecordRange) {
        if new.from >= new.to {
            return;
        }
        while let Some((key, value)) = self.singles.range::<Bytes, _>(&new.from..&new.to).next() {
            self.bytes -= size_of(key, value.as_ref());
            self.singles.remove(&key.clone());
        }
        while let Some((from, old)) = self.ranges.range::<Bytes, _>(..&new.to).next_back()
            && old.to > new.from
            && let Some(old) = self.ranges.remove(&from.clone())
        {
            self.bytes -= RANGE_OVERHEAD_BYTES + old.bytes();
            for (from, to) in [(&old.from, &new.from), (&new.to, &old.to)] {
                if from < to {
                    self.insert(old.part(from, to));
                }
            }
        }
        self.insert(new);
    }

    fn insert(&mut self, range: RecordRange) {
        self.bytes += RANGE_OVERHEAD_BYTES + range.bytes();
        self.ranges.insert(range.from.clone(), range);
    }

    fn range_of(&self, key: &[u8]) -> Option<&RecordRange> {
        let (_, range) = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < range.to.as_ref()).then_some(range)
    }

    /// Returns the first key from this one on that is in no range.
    pub fn known_until<'a>(&'a self, mut key: &'a [u8]) -> &'a [u8] {
        while let Some(range) = self.range_of(key) {
            key = &range.to;
        }
        key
    }

    /// Returns the value of a record or its absence, if that is known.
    pub fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        if let Some(value) = self.singles.get(key) {
            return Some(value.as_deref());
        }
        let next = self.range_of(key)?.records_from(key).next();
        Some(next.filter(|(found, _)| *found == key).map(|(_, value)| value))
    }

    /// Visits records in order. Returns `false` if that ends at an unknown key.
    pub fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> bool {
        let mut at = from;
        while at < to {
            let Some(range) = self.range_of(at) else { return false };
            let end = to.min(range.to.as_ref());
            let mut older = range.records_from(at).peekable();
            let newer = self.singles.range::<[u8], _>((Included(at), Excluded(end)));
            let newer = newer.map(|(key, value)| (key.as_ref(), value.as_deref()));
            for (next, value) in newer.chain([(end, None)]) {
                while let Some((key, value)) = older.next_if(|(key, _)| *key < next) {
                    if visit(key, value).is_break() {
                        return true;
                    }
                }
                older.next_if(|(key, _)| *key == next);
                if value.is_some_and(|value| visit(next, value).is_break()) {
                    return true;
                }
            }
            at = end;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use ministry_types::record_range::RangeBuilder;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const KEYS: u8 = 24;

    #[test]
    fn the_newest_record_or_range_counts_for_each_key() {
        let (mut rng, bytes) = (SmallRng::seed_from_u64(1), |byte| Bytes::from(vec![byte]));
        for _ in 0..100 {
            let (mut parts, mut model, mut in_ranges) =
                (Parts::default(), BTreeMap::new(), Vec::new());
            for step in 0..12 {
                let (from, mut range) = (rng.random_range(0..KEYS), RangeBuilder::default());
                let to = from + rng.random_range(1..9);
                for key in from..to {
                    model.insert(key, rng.random::<bool>().then(|| bytes(step)));
                    model[&key].iter().for_each(|value| range.push(&[key], value));
                }
                in_ranges.extend(from..to);
                parts.put_range(range.finish(bytes(from), bytes(to)));
                let key = rng.random_range(0..KEYS);
                model.insert(key, rng.random::<bool>().then(|| bytes(!step)));
                parts.put(bytes(key), model[&key].clone());
            }
            for from in 0..KEYS {
                assert_eq!(parts.get(&[from]), model.get(&from).map(Option::as_deref));
                let (to, mut found) = (from + 6, Vec::new());
                let is_complete = parts.scan(&[from], &[to], &mut |key, value| {
                    found.push((key[0], value[0]));
                    ControlFlow::Continue(())
                });
                let known = (from..to).take_while(|key| in_ranges.contains(key));
                assert_eq!(is_complete, known.clone().eq(from..to));
                assert_eq!(
                    found,
                    Vec::from_iter(known.filter_map(|key| Some((key, model[&key].as_ref()?[0]))))
                );
            }
            parts.put_range(RangeBuilder::default().finish(bytes(0), bytes(u8::MAX)));
            assert_eq!(parts.bytes, RANGE_OVERHEAD_BYTES);
        }
    }
}
