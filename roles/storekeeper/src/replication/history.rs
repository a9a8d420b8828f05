//! The changes of one group that absent members lack, by the epoch in which they ended. A member lacks none from before the
//! epoch in which it has left.

use std::ops::Range;

use ministry_types::layout::cut_due;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{Epoch, InodeId};
use ministry_wire::data::Unfinished;

use super::missed::Missed;
use crate::disk::local::ALL_BYTES;

/// The range in the record of an allocation. That replaces no byte, so a difference in its real range is damage, which no
/// master may spread. The range is empty and begins with a block, so it covers none.
pub const ALLOCATION: Range<u64> = BLOCK_BYTES as u64..BLOCK_BYTES as u64;

/// With more periods, the oldest two become one.
const PERIODS_MAX: usize = 4;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct History {
    periods: Vec<Period>,
    /// What this master has given a member on its own word. It counts as older than each departure.
    unconfirmed: Missed,
}

#[derive(Debug, Default)]
struct Period {
    /// Its last epoch.
    epoch: Epoch,
    /// The regions that must be compared.
    regions: Missed,
    /// The bytes that have changed, without what a master has only compared.
    bytes: Missed,
}

/// Returns the bytes that a change can have made different. An allocation and a mark of a snapshot change none. Any other
/// mark stands for all, because an earlier cut may have come with a write.
pub(super) fn changed_bytes(change: &Unfinished) -> Option<Range<u64>> {
    match cut_due(0, &change.truncates) {
        _ if change.start < change.end => Some(change.start..change.end),
        _ if (change.start..change.end) == ALLOCATION => None,
        Some(cut) if change.start == 0 => cut.shadow().is_none().then_some(ALL_BYTES),
        _ => Some(ALL_BYTES),
    }
}

impl History {
    fn period(&mut self, epoch: Epoch) -> &mut Period {
        if self.periods.last().is_none_or(|last| last.epoch < epoch) {
            self.periods.push(Period { epoch, ..Period::default() });
        }
        if self.periods.len() > PERIODS_MAX {
            let Period { regions, bytes, .. } = self.periods.remove(0);
            self.periods[0].regions.merge(regions);
            self.periods[0].bytes.merge(bytes);
        }
        self.periods.last_mut().expect("it has a period now")
    }

    fn since(&self, left: Epoch) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(move |period| period.epoch >= left)
    }

    /// Records the regions of a change for the next comparison.
    pub(super) fn add_regions(&mut self, epoch: Epoch, change: &Unfinished) {
        self.period(epoch).regions.add(change);
    }

    pub(super) fn add_bytes(&mut self, epoch: Epoch, change: &Unfinished) {
        if let Some(bytes) = changed_bytes(change) {
            self.period(epoch).bytes.add_bytes(change.inode, bytes);
        }
    }

    pub(super) fn add_all(&mut self, epoch: Epoch, parts: Missed) {
        let period = self.period(epoch);
        period.regions.merge(parts.clone().widened());
        period.bytes.merge(parts);
    }

    pub(super) fn add_unconfirmed(&mut self, inode: InodeId, bytes: Range<u64>) {
        self.unconfirmed.add_bytes(inode, bytes);
    }

    /// Returns the regions that a member must compare if it has left in this epoch.
    pub(super) fn regions(&self, left: Epoch) -> Missed {
        let mut all = Missed::default();
        self.since(left).for_each(|period| all.merge(period.regions.clone()));
        all
    }

    pub(super) fn contains_file(&self, inode: InodeId) -> bool {
        self.periods.iter().any(|period| period.regions.contains_file(inode))
    }

    /// Returns the bytes that such a member lacks, in parts that can overlap.
    pub(super) fn bytes(&self, left: Epoch) -> impl Iterator<Item = &Missed> {
        let oldest = (left == Epoch::default()).then_some(&self.unconfirmed);
        self.since(left).map(|period| &period.bytes).chain(oldest)
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::TruncateMark;
    use ministry_types::shadows::Shadow;

    use super::*;

    fn change(bytes: Range<u64>, truncates: &[TruncateMark]) -> Unfinished {
        let (inode, truncates) = (InodeId(1), truncates.to_vec());
        Unfinished { inode, start: bytes.start, end: bytes.end, truncates }
    }

    #[test]
    fn the_mark_of_a_snapshot_changes_no_byte() {
        let cut = TruncateMark { sequence: 1, size: 70 };
        let snapshot = Shadow { sequence: 2, slot: 0, end: 70 }.mark();
        for (bytes, marks, changed) in [
            (5..9, &[cut][..], Some(5..9)),
            (0..0, &[cut, snapshot], Some(ALL_BYTES)),
            (0..0, &[snapshot], None),
            (0..0, &[], Some(ALL_BYTES)),
            (ALLOCATION, &[cut], None),
            (Unfinished::LISTED_PURGE, &[snapshot], Some(ALL_BYTES)),
        ] {
            assert_eq!(changed_bytes(&change(bytes, marks)), changed, "{marks:?}");
        }
    }

    #[test]
    fn a_member_lacks_what_has_ended_since_it_left_and_old_periods_only_grow() {
        let mut history = History::default();
        (1..=6).for_each(|at| history.add_bytes(Epoch(at), &change(10 * at..10 * at + 1, &[])));
        let lacks = |left| {
            let parts = history.bytes(Epoch(left));
            let ranges = parts.flat_map(|part| part.within(InodeId(1), &ALL_BYTES));
            std::collections::BTreeSet::from_iter(ranges.map(|range| range.start / 10))
        };
        assert_eq!((lacks(7), lacks(5)), ([].into(), [5, 6].into()));
        assert_eq!(lacks(3), (1..=6).collect());
    }
}
