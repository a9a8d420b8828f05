//! The free bytes of a spool.
//!
//! A plain ring would let the steps for a ministry that is down hold up all others. So a record takes the first gap that
//! fits. Records are released in nearly their order, so there are few gaps, and few pages become dirty.

use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug)]
pub(super) struct FreeSpace {
    whole: Range<usize>,
    /// The end of each gap, by its start. Gaps do not touch.
    gaps: BTreeMap<usize, usize>,
}

impl FreeSpace {
    pub fn new(whole: Range<usize>) -> FreeSpace {
        FreeSpace { gaps: BTreeMap::from([(whole.start, whole.end)]), whole }
    }

    pub fn is_all_free(&self) -> bool {
        self.gaps.get(&self.whole.start) == Some(&self.whole.end)
    }

    /// `None`: no gap is large enough.
    pub fn allocate(&mut self, length: usize) -> Option<Range<usize>> {
        let (&start, _) = self.gaps.iter().find(|(start, end)| *end - *start >= length)?;
        let place = start..start + length;
        self.take(&place);
        Some(place)
    }

    /// Takes bytes that are free.
    pub fn take(&mut self, place: &Range<usize>) {
        let (&start, &end) = self.gaps.range(..=place.start).next_back().expect("it is free");
        self.gaps.remove(&start);
        let rests = [(start, place.start), (place.end, end)];
        self.gaps.extend(rests.into_iter().filter(|(start, end)| start < end));
    }

    pub fn free(&mut self, place: Range<usize>) {
        let end = self.gaps.remove(&place.end).unwrap_or(place.end);
        let before = self.gaps.range(..place.start).next_back();
        let start = before.filter(|(_, end)| **end == place.start).map(|(start, _)| *start);
        self.gaps.insert(start.unwrap_or(place.start), end);
    }
}
