//! The part of a revival that is in a ministry's log. See `docs/design/revival.md`.

use ministry_types::cold::MARKED;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::operations::move_out_mark;
use ministry_types::{FsError, InodeId, Timestamp};

use crate::state::frozen::{FrozenBatch, MigrationRecord};
use crate::state::records::{RangeRecord, Records, Ruled, Work};
use crate::{Namespace, RevivalStep, Revived, TransactionTable};

impl Namespace {
    /// Returns the last revival that this ministry has completed; the default if there was none.
    pub fn revived(&self, state: &dyn KvRead) -> Result<Revived, KvError> {
        self.records(state).revived()
    }
}

impl Records<'_> {
    pub(crate) fn revived(&self) -> Result<Revived, KvError> {
        Ok(self.read(&self.keys.revived())?.unwrap_or_default())
    }
}

impl Work<'_> {
    pub(crate) fn revive(&mut self, step: &RevivalStep) -> Ruled<()> {
        let MigrationRecord { last, frozen } = match self.records().migration()? {
            Some(record) => record,
            None => self.begin_owning()?,
        };
        match step {
            RevivalStep::Abandon(below) => self.abandon(*below)?,
            RevivalStep::Disown(numbers) => {
                let frozen = frozen.or_else(|| Some(FrozenBatch::new(last, numbers.clone())));
                self.write(self.keys.migration(), &MigrationRecord { last, frozen });
            }
            RevivalStep::Own(numbers) => self.set_owned(numbers, true)?,
            RevivalStep::Complete(revived) => self.write(self.keys.revived(), revived),
            RevivalStep::Fence(inode, time) => self.fence_after(*inode, *time, 0)?,
            RevivalStep::FenceMarked(inode, time) => self.fence_after(*inode, *time, MARKED)?,
        }
        Ok(())
    }

    /// From here on, the ministry records its numbers as after a migration.
    fn begin_owning(&mut self) -> Ruled<MigrationRecord> {
        self.begin_owned_records()?;
        let record = MigrationRecord { last: Default::default(), frozen: None };
        self.write(self.keys.migration(), &record);
        Ok(record)
    }

    fn abandon(&mut self, below: InodeId) -> Ruled<()> {
        for (first, RangeRecord { end, .. }) in self.records().range_records()? {
            if first < below {
                self.write(self.keys.range(first), &RangeRecord { end, next: end });
            }
        }
        // The end of their sessions would purge these files, which may exist in another ministry by now.
        let (from, to) = self.keys.all_staged();
        self.state.delete_range(&from, &to);
        self.drop_entry_copy(..)?;
        let key = self.keys.transactions();
        let mut table: TransactionTable = self.records().read(&key)?.unwrap_or_default();
        table.skip_lock_numbers();
        self.write(key, &table);
        Ok(self.revive_feed()?)
    }

    /// The first mark of a file is a time in nanoseconds, and the others count up from it. `flags` are set in the new one.
    fn fence_after(&mut self, inode: InodeId, time: Timestamp, flags: u64) -> Ruled<()> {
        if self.records().has_frozen([&inode])? {
            return Err(FsError::Overloaded.into());
        }
        self.fence(inode)?;
        let later = move_out_mark(time).sequence;
        self.renumber_fence(inode, |sequence| {
            (sequence & !MARKED).max(later) | sequence & MARKED | flags
        })
    }
}
