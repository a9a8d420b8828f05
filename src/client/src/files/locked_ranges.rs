//! The ranges of a file that programs of this client have locked. They tell which leases will last, and nothing relies on them.

use std::ops::Range;

use ministry_types::limits::{FILE_BYTES_MAX, REGIONS_MAX};
use ministry_types::locks::{LockOwner, LockRange};

#[derive(Debug)]
struct Locked {
    owner: LockOwner,
    range: LockRange,
    /// The reads and the writes in it that have had no lease.
    misses: [u32; 2],
}

/// A kind of call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The newest locks on parts of one file.
#[derive(Debug, Default)]
pub(crate) struct LockedRanges(Vec<Locked>);

impl LockedRanges {
    /// Records a lock, unless it has no end.
    pub fn add(&mut self, owner: LockOwner, range: LockRange) {
        if range.last < FILE_BYTES_MAX {
            self.0.truncate(REGIONS_MAX - 1);
            self.0.insert(0, Locked { owner, range, misses: [0; 2] });
        }
    }

    /// Forgets the locks of an owner that touch a range.
    pub fn remove(&mut self, owner: LockOwner, range: LockRange) {
        self.0.retain(|it| it.owner != owner || !it.range.overlaps(range));
    }

    /// Counts a call without a lease. Returns the locked range that has its bytes, and whether to request a lease in any
    /// case. Never for the first call, because many programs lock a record for a single one. A read asks the minister anyway.
    /// A write needs a request of its own, so only the second, fourth and eighth make one, and so on.
    pub fn miss(&mut self, access: Access, bytes: &Range<u64>) -> Option<(Range<u64>, bool)> {
        let has_them =
            |it: &&mut Locked| it.range.first <= bytes.start && bytes.end <= it.range.last + 1;
        let Locked { range, misses, .. } = self.0.iter_mut().find(has_them)?;
        let misses = &mut misses[access as usize];
        *misses = misses.saturating_add(1);
        let is_due = *misses > 1 && (matches!(access, Access::Read) || misses.is_power_of_two());
        Some((range.first..range.last + 1, is_due))
    }
}
