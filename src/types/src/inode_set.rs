//! Sets of inode numbers, as intervals.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::InodeId;

/// A set of inode numbers. Its intervals are sorted, not empty, and do not touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Range<InodeId>>")]
pub struct InodeSet(Vec<Range<InodeId>>);

impl InodeSet {
    /// Returns the set of these numbers.
    pub fn of(inodes: impl IntoIterator<Item = InodeId>) -> InodeSet {
        inodes.into_iter().map(|inode| inode..InodeId(inode.0.saturating_add(1))).collect()
    }

    /// Returns the intervals in order.
    pub fn intervals(&self) -> &[Range<InodeId>] {
        &self.0
    }

    /// Returns whether it has no number.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether it has this number.
    pub fn contains(&self, inode: InodeId) -> bool {
        self.starting_at(inode).first().is_some_and(|interval| interval.start <= inode)
    }

    /// Returns whether it has one of these numbers.
    pub fn overlaps(&self, numbers: &Range<InodeId>) -> bool {
        let next = self.starting_at(numbers.start).first();
        !numbers.is_empty() && next.is_some_and(|interval| interval.start < numbers.end)
    }

    /// Returns the numbers that are in either set.
    pub fn union(&self, other: &InodeSet) -> InodeSet {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    /// Returns the numbers that are in both sets.
    pub fn intersection(&self, other: &InodeSet) -> InodeSet {
        self.without(&self.without(other))
    }

    /// Returns the numbers that are not in the other set.
    pub fn without(&self, other: &InodeSet) -> InodeSet {
        let mut left = Vec::new();
        for interval in &self.0 {
            let mut start = interval.start;
            let holes = other.starting_at(start).iter();
            for hole in holes.take_while(|hole| hole.start < interval.end) {
                left.push(start..hole.start);
                start = hole.end;
            }
            left.push(start..interval.end);
        }
        left.into()
    }

    /// Returns the intervals that have this number or larger ones.
    fn starting_at(&self, inode: InodeId) -> &[Range<InodeId>] {
        &self.0[self.0.partition_point(|interval| interval.end <= inode)..]
    }
}

impl From<Vec<Range<InodeId>>> for InodeSet {
    fn from(mut intervals: Vec<Range<InodeId>>) -> InodeSet {
        intervals.retain(|interval| !interval.is_empty());
        intervals.sort_by_key(|interval| interval.start);
        intervals.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        InodeSet(intervals)
    }
}

impl FromIterator<Range<InodeId>> for InodeSet {
    fn from_iter<I: IntoIterator<Item = Range<InodeId>>>(intervals: I) -> InodeSet {
        Vec::from_iter(intervals).into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(bits: u16) -> InodeSet {
        InodeSet::of((0..16).rev().filter(|bit| bits >> bit & 1 == 1).map(InodeId))
    }

    proptest! {
        #[test]
        fn it_behaves_as_a_set_of_bits(a: u16, b: u16, from in 0..16u64, to in 0..16u64) {
            prop_assert_eq!(set(a).union(&set(b)), set(a | b));
            prop_assert_eq!(set(a).intersection(&set(b)), set(a & b));
            prop_assert_eq!(set(a).without(&set(b)), set(a & !b));
            prop_assert_eq!(set(a).contains(InodeId(from)), a >> from & 1 == 1);
            let overlaps = (from..to).any(|bit| a >> bit & 1 == 1);
            prop_assert_eq!(set(a).overlaps(&(InodeId(from)..InodeId(to))), overlaps);
            prop_assert_eq!(set(a).intervals().len() as u32, (a & !(a << 1)).count_ones());
        }
    }
}
