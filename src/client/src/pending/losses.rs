//! Remembers lost journals until programs have been told.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_types::{InodeId, MinistryId};
use parking_lot::Mutex;

use super::journal::Journal;
use crate::cache::record_cache::RecordCache;

/// The journals that ended with changes which no minister has logged.
#[derive(Debug, Default)]
pub(crate) struct JournalLosses {
    /// Ministries whose last journal was lost. The next `fsync` of a directory reports it.
    ministries: Mutex<BTreeSet<MinistryId>>,
    /// How many journals were lost.
    count: AtomicU64,
    /// Directories with changes that were lost. The next change in each of them reports it.
    incomplete: Mutex<BTreeSet<InodeId>>,
}

impl JournalLosses {
    /// Drops the unlogged changes of a journal. Returns their number and inodes, if there were any.
    pub fn lose(
        &self,
        ministry: MinistryId,
        journal: &Journal,
        cache: &RecordCache,
    ) -> Option<(usize, Vec<InodeId>)> {
        // Locked before: an `fsync` that finds nothing to send must see the loss.
        let mut ministries = self.ministries.lock();
        let directories = journal.directories();
        let (count, inodes) = journal.lose(cache, &self.count);
        if count == 0 {
            return None;
        }
        ministries.insert(ministry);
        self.incomplete.lock().extend(directories);
        Some((count, inodes))
    }

    /// Returns how many journals were lost. A call that began before must not build on their changes.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Returns whether changes in a directory were lost since the last call. Else a program that creates many files there
    /// would not notice that some are missing.
    pub fn take_incomplete(&self, directory: InodeId) -> bool {
        self.count() > 0 && self.incomplete.lock().remove(&directory)
    }

    /// Returns whether changes in own directories of a ministry were lost since the last call.
    pub fn take_loss(&self, ministry: MinistryId) -> bool {
        self.ministries.lock().remove(&ministry)
    }
}
