//! Remembers what members lack that are not in sync.
//!
//! Each in-sync member keeps the regions that changed while another member was away. So when that one
//! returns, its master compares only these regions (`recovery::catch_up`). The records are in memory:
//! a master is always in sync, and a restarted process is not, so it needs no older records.
//!
//! # Failure modes
//!
//! With more than [`REGIONS_MAX`] changed regions in a group, the records are dropped. Then all
//! objects of the group are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ministry_types::{InodeId, mutant};
use ministry_wire::data::Unfinished;

use crate::storekeeper::disk::local::ALL_BYTES;

/// Size of a region in bytes.
const REGION_BYTES: u64 = 1 << 20;
/// Maximum number of regions in one group, about 2 MiB of memory.
const REGIONS_MAX: usize = 1 << 16;

/// The changed regions of one group.
#[derive(Debug, Default)]
pub(super) struct Missed {
    regions: BTreeSet<(InodeId, u64)>,
    /// Files that were truncated or removed, so that any part of them may differ.
    whole: BTreeSet<InodeId>,
    /// There were too many.
    is_incomplete: bool,
}

impl Missed {
    /// Adds the regions of a change. A change without bytes is a truncation or a removal. It adds the
    /// whole file: the absent member may make a later truncation before it is compared, and then has
    /// the same truncate sequence as the others.
    pub(super) fn add(&mut self, change: &Unfinished) {
        if self.is_incomplete {
            return;
        }
        if mutant!("absent-member-is-not-compared") {
            return;
        }
        let regions = change.start / REGION_BYTES..change.end.div_ceil(REGION_BYTES);
        let more = regions.end.saturating_sub(regions.start) + 1;
        if (self.regions.len() + self.whole.len()) as u64 + more > REGIONS_MAX as u64 {
            *self = Missed { is_incomplete: true, ..Missed::default() };
        } else if change.start == change.end {
            self.whole.insert(change.inode);
        } else {
            self.regions.extend(regions.map(|region| (change.inode, region)));
        }
    }

    /// Returns the changed bytes of each file. `None`: they are not known.
    pub(super) fn files(&self) -> Option<BTreeMap<InodeId, Vec<Range<u64>>>> {
        let mut files = BTreeMap::<InodeId, Vec<Range<u64>>>::new();
        for (inode, region) in &self.regions {
            let (ranges, start) = (files.entry(*inode).or_default(), region * REGION_BYTES);
            match ranges.last_mut().filter(|last| last.end == start) {
                Some(last) => last.end += REGION_BYTES,
                None => ranges.push(start..start + REGION_BYTES),
            }
        }
        files.extend(self.whole.iter().map(|inode| (*inode, Vec::from([ALL_BYTES]))));
        (!self.is_incomplete).then_some(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(inode: u64, start: u64, end: u64) -> Unfinished {
        Unfinished { inode: InodeId(inode), start, end, truncates: Vec::new() }
    }

    #[test]
    fn changed_regions_are_joined_and_limited() {
        let mut missed = Missed::default();
        let mib = REGION_BYTES;
        missed.add(&change(1, 10, 20));
        missed.add(&change(1, mib - 1, mib + 1));
        missed.add(&change(1, 5 * mib, 6 * mib));
        missed.add(&change(2, 0, 0));
        let files = missed.files().unwrap();
        assert_eq!(files[&InodeId(1)], [0..2 * mib, 5 * mib..6 * mib]);
        assert_eq!((files.len(), &files[&InodeId(2)][0]), (2, &ALL_BYTES));
        missed.add(&change(3, 0, REGIONS_MAX as u64 * mib));
        missed.add(&change(3, 0, 1));
        assert_eq!(missed.files(), None);
    }
}
