//! Written bytes that do not overlap, by their offsets.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::{Bytes, BytesMut};

/// The extents of one file. Newer bytes replace older ones.
#[derive(Debug, Default)]
pub(super) struct Extents {
    parts: BTreeMap<u64, BytesMut>,
    bytes: usize,
}

fn end(start: u64, part: &BytesMut) -> u64 {
    start + part.len() as u64
}

impl Extents {
    /// Returns the size of all extents.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of extents.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// Returns the offset of the extent, if there is exactly one.
    pub fn only_start(&self) -> Option<u64> {
        self.parts.keys().next().copied().filter(|_| self.parts.len() == 1)
    }

    /// Returns the extents that have any of these bytes.
    pub fn touching(&self, bytes: &Range<u64>) -> impl Iterator<Item = (u64, &[u8])> {
        let before = self.parts.range(..bytes.end).rev();
        before
            .take_while(|(start, part)| end(**start, part) > bytes.start)
            .map(|(start, part)| (*start, &part[..]))
    }

    /// Adds written bytes. Returns by how much the size grows.
    pub fn insert(&mut self, offset: u64, data: &[u8]) -> usize {
        let to = offset + data.len() as u64;
        let next = self.parts.range((Bound::Excluded(offset), Bound::Unbounded)).next();
        let is_free = next.is_none_or(|(next, _)| *next >= to);
        let before = self.parts.range_mut(..=offset).next_back();
        let before = before.filter(|(start, part)| end(**start, part) >= offset);
        let mut first = offset;
        if let Some((start, part)) = before {
            first = *start;
            let from = (offset - start) as usize;
            let inside = data.len().min(part.len() - from);
            if is_free || inside == data.len() {
                part[from..from + inside].copy_from_slice(&data[..inside]);
                part.extend_from_slice(&data[inside..]);
                let added = data.len() - inside;
                self.bytes += added;
                return added;
            }
        }
        let replaced: Vec<u64> = self.parts.range(first..to).map(|(start, _)| *start).collect();
        let mut merged = BytesMut::with_capacity(data.len());
        let mut removed = 0;
        let mut rest = None;
        for start in replaced {
            let mut part = self.parts.remove(&start).expect("it was found");
            removed += part.len();
            if end(start, &part) > to {
                rest = Some(part.split_off((to - start) as usize));
            }
            if start < offset {
                part.truncate((offset - start) as usize);
                merged = part;
            }
        }
        merged.extend_from_slice(data);
        merged.extend_from_slice(&rest.unwrap_or_default());
        let added = merged.len() - removed;
        self.parts.insert(first, merged);
        self.bytes += added;
        added
    }

    /// Removes all extents and returns them.
    pub fn take(&mut self) -> Vec<(u64, Bytes)> {
        self.bytes = 0;
        let parts = std::mem::take(&mut self.parts).into_iter();
        parts.map(|(start, part)| (start, part.freeze())).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const SIZE: usize = 200;

    #[test]
    fn the_newest_bytes_are_there_once() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let (mut extents, mut array) = (Extents::default(), [None; SIZE]);
            let mut bytes = 0;
            for value in 0..random.random_range(1..20) {
                let from = random.random_range(0..SIZE);
                let to = random.random_range(from..SIZE) + 1;
                array[from..to].fill(Some(value));
                bytes += extents.insert(from as u64, &vec![value; to - from]);
                assert_eq!(bytes, extents.bytes());
                assert_eq!(bytes, array.iter().flatten().count());
            }
            let mut found = [None; SIZE];
            for (offset, data) in extents.take() {
                for (place, value) in found[offset as usize..].iter_mut().zip(data) {
                    assert_eq!(place.replace(value), None, "there are no overlaps");
                }
            }
            assert_eq!(found, array);
            assert_eq!(extents.bytes(), 0);
        }
    }

    #[test]
    fn a_stream_is_one_extent() {
        let mut extents = Extents::default();
        for number in 0..100 {
            extents.insert(number * 10, &[1; 10]);
        }
        assert_eq!(extents.take().len(), 1);
    }
}
