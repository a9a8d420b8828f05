//! Keeps track of the requests that hold pages of one file. The kernel cannot drop those pages before the reply.

use std::collections::BTreeMap;
use std::ops::Range;

/// The reads and writes of pages that are not answered.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    open: BTreeMap<u64, Open>,
    next: u64,
}

#[derive(Debug)]
struct Open {
    /// Whole pages.
    bytes: Range<u64>,
    stage: Stage,
}

/// Whether a transfer can still take newer data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// A read that can be repeated before its reply.
    Repeatable,
    /// One that must be, because the pages around it were dropped.
    Outdated,
    /// A write, or a read that has its last data.
    Final,
}

impl Transfers {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the number of the new transfer.
    pub fn begin(&mut self, bytes: Range<u64>, page_bytes: u64, stage: Stage) -> u64 {
        let end = bytes.end.div_ceil(page_bytes).saturating_mul(page_bytes);
        self.next += 1;
        self.open
            .insert(self.next, Open { bytes: bytes.start / page_bytes * page_bytes..end, stage });
        self.next
    }

    pub fn end(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Makes a read final, and returns whether it must get its data once more.
    pub fn finalize(&mut self, number: u64) -> bool {
        let stage = self.open.get_mut(&number).map(|of| &mut of.stage);
        stage.is_some_and(|stage| std::mem::replace(stage, Stage::Final) == Stage::Outdated)
    }

    /// Returns whether no transfer leaves old bytes in its pages, if the others are dropped now.
    pub fn are_repeatable(&self) -> bool {
        self.open.values().all(|of| of.stage != Stage::Final)
    }

    /// Returns the ranges that no transfer holds, and has the reads repeated.
    pub fn bypass(&mut self) -> Vec<Range<u64>> {
        let (mut held, mut free, mut at) = (Vec::new(), Vec::new(), 0);
        for Open { bytes, stage } in self.open.values_mut() {
            held.push((bytes.start, bytes.end));
            if *stage == Stage::Repeatable {
                *stage = Stage::Outdated;
            }
        }
        held.sort_unstable();
        for (start, end) in held.into_iter().chain([(u64::MAX, u64::MAX)]) {
            free.extend((at < start).then_some(at..start));
            at = at.max(end);
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bypass_leaves_out_each_page_that_a_transfer_touches() {
        let mut transfers = Transfers::default();
        let numbers = [50..90, 0..1, 60..70, 25..31, 40..50, 100..110]
            .map(|bytes| transfers.begin(bytes, 10, Stage::Final));
        transfers.end(numbers[5]);
        assert_eq!(transfers.bypass(), [10..20, 90..u64::MAX]);
    }

    #[test]
    fn a_bypassed_read_is_repeated_once() {
        let mut transfers = Transfers::default();
        let early = transfers.begin(0..10, 10, Stage::Repeatable);
        transfers.bypass();
        let late = transfers.begin(10..20, 10, Stage::Repeatable);
        assert!(transfers.are_repeatable());
        assert_eq!([early, late].map(|number| transfers.finalize(number)), [true, false]);
        transfers.bypass();
        assert!(!transfers.are_repeatable() && !transfers.finalize(early));
    }
}
