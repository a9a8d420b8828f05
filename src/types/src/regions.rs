//! Sets of byte ranges of a file, for leases on regions.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::limits::REGIONS_MAX;

/// At most [`REGIONS_MAX`] byte ranges, in order. They are not empty, and neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Range<u64>>")]
pub struct Regions(Vec<Range<u64>>);

impl From<Vec<Range<u64>>> for Regions {
    /// Joins ranges. If there are too many, the last ones are left out.
    fn from(mut ranges: Vec<Range<u64>>) -> Regions {
        ranges.retain(|range| !range.is_empty());
        join_ranges(&mut ranges);
        ranges.truncate(REGIONS_MAX);
        Regions(ranges)
    }
}

impl From<Range<u64>> for Regions {
    fn from(range: Range<u64>) -> Regions {
        Vec::from([range]).into()
    }
}

impl Regions {
    /// Returns the ranges.
    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    /// Returns whether all these bytes are in the set.
    pub fn covers(&self, bytes: &Range<u64>) -> bool {
        self.meeting(bytes).any(|range| range.start <= bytes.start && bytes.end <= range.end)
    }

    /// Returns whether the sets have a byte in common.
    pub fn overlaps(&self, other: &Regions) -> bool {
        other.0.iter().any(|bytes| self.meeting(bytes).next().is_some())
    }

    /// Returns the set without the bytes of another one.
    #[must_use]
    pub fn without(&self, other: &Regions) -> Regions {
        let mut rest = Vec::new();
        for range in &self.0 {
            let mut start = range.start;
            for gap in other.meeting(range) {
                rest.push(start..gap.start);
                start = gap.end;
            }
            rest.push(start..range.end);
        }
        rest.into()
    }

    /// Returns the set with these bytes. If it is full, its last range is left out for them.
    #[must_use]
    pub fn with(mut self, bytes: Range<u64>) -> Regions {
        if !self.covers(&bytes) {
            self.0.truncate(REGIONS_MAX - 1);
            self.0.push(bytes);
        }
        self.0.into()
    }

    /// Returns the largest range around these bytes that has none of the set. `None`: the set has one of them.
    pub fn gap_around(&self, bytes: &Range<u64>) -> Option<Range<u64>> {
        let (before, after) =
            self.0.split_at(self.0.partition_point(|range| range.end <= bytes.start));
        let end = after.first().map_or(u64::MAX, |range| range.start);
        (bytes.end <= end).then(|| before.last().map_or(0, |range| range.end)..end)
    }

    fn meeting(&self, bytes: &Range<u64>) -> impl Iterator<Item = &Range<u64>> {
        let first = self.0.partition_point(|range| range.end <= bytes.start);
        self.0[first..].iter().take_while(|range| range.start < bytes.end)
    }
}

/// Sorts ranges, and joins those that overlap or touch.
pub fn join_ranges(ranges: &mut Vec<Range<u64>>) {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the set of the bytes whose bits are set.
    fn of(bits: u64) -> Regions {
        Vec::from_iter((0..7).filter(|at| bits >> at & 1 == 1).map(|at| at..at + 1)).into()
    }

    #[test]
    fn all_small_sets_behave_as_their_bits_do() {
        for (one, other) in (0..128).flat_map(|one| (0..128).map(move |other| (one, other))) {
            assert_eq!(of(one).overlaps(&of(other)), one & other != 0);
            assert_eq!(of(one).without(&of(other)), of(one & !other));
            if let [range] = of(other).ranges() {
                assert_eq!(of(one).covers(range), one & other == other);
                assert_eq!(of(one).with(range.clone()), of(one | other));
                let free = Regions::from(0..u64::MAX).without(&of(one));
                let gap = free.meeting(range).next().filter(|_| one & other == 0);
                assert_eq!(of(one).gap_around(range).as_ref(), gap);
            }
        }
    }

    #[test]
    fn a_full_set_makes_room_for_further_bytes() {
        let full = Regions::from(Vec::from_iter((0..1_000).map(|at| 2 * at..2 * at + 1)));
        let more = full.with(5_000..5_001);
        assert!(more.ranges().len() == REGIONS_MAX && more.covers(&(5_000..5_001)));
    }
}
