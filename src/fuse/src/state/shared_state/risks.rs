//! The inodes whose changes a crash would lose. The next process turns them into losses.
//!
//! The table is a hash table of a fixed size. Inodes that meet in one entry make all of that entry suspect, so it can
//! cause a loss too many, but never one too few.

use ministry_client::{Loss, inode_hash};
use ministry_types::InodeId;

use super::{SharedState, Word};

const ENTRY_BITS: u32 = 14;
/// Stands for all inodes of an entry.
const ALL: u64 = u64::MAX;
/// The last release, which has no spool, records changes of names under this number. No inode has it.
const NAMES: InodeId = InodeId(0);

#[derive(Debug)]
#[repr(C)]
pub(super) struct Table {
    /// Counts the changes.
    clock: Word,
    /// The changes up to this time are no longer at risk.
    secured: Word,
    /// The last release has its losses here: see [`super::last_release`].
    pub former_losses: [Word; 3],
    pub entries: [Entry; 1 << ENTRY_BITS],
}

#[derive(Debug)]
#[repr(C)]
pub(super) struct Entry {
    changed: Word,
    changed_at: Word,
    /// As [`Table::former_losses`].
    pub former_loss: Word,
}

/// Returns the loss for the content of the entry at an index.
pub(super) fn loss_of(index: usize, inode: u64) -> Loss {
    match InodeId(inode) {
        NAMES => Loss::Names(None),
        InodeId(ALL) => Loss::ObjectsAlike((index as u64) << (64 - ENTRY_BITS)),
        inode => Loss::Object(inode),
    }
}

impl SharedState {
    fn entry(&self, inode: InodeId) -> &Entry {
        let hash = inode_hash(inode) >> (64 - ENTRY_BITS);
        &self.layout.risks.entries[hash as usize]
    }

    fn at_risk(&self, entry: &Entry) -> Option<u64> {
        (entry.changed_at.get() > self.layout.risks.secured.get()).then(|| entry.changed.get())
    }

    /// Returns the time for [`SharedState::secured`] and [`SharedState::all_secured`].
    pub(crate) fn now(&self) -> u64 {
        self.layout.risks.clock.get()
    }

    /// Records a change that only this process has.
    pub(crate) fn put_at_risk(&self, inode: InodeId) {
        let (_alone, entry) = (self.risks.lock(), self.entry(inode));
        let is_alone = self.at_risk(entry).is_none_or(|other| other == inode.0);
        entry.changed.set(if is_alone { inode.0 } else { ALL });
        entry.changed_at.set(self.layout.risks.clock.next());
    }

    /// Records that the changes of an inode up to a time would survive a crash.
    pub(crate) fn secured(&self, inode: InodeId, since: u64) {
        let (_alone, entry) = (self.risks.lock(), self.entry(inode));
        if entry.changed.get() == inode.0 && entry.changed_at.get() <= since {
            entry.changed_at.set(0);
        }
    }

    pub(crate) fn all_secured(&self, since: u64) {
        let (_alone, secured) = (self.risks.lock(), &self.layout.risks.secured);
        secured.set(secured.get().max(since));
    }

    pub(crate) fn is_at_risk(&self, inode: InodeId) -> bool {
        self.at_risk(self.entry(inode)).is_some_and(|found| [inode.0, ALL].contains(&found))
    }

    /// Passes on all changes at risk as lost, after a crash.
    pub(crate) fn lose_all_at_risk(&self, mut lose: impl FnMut(Loss)) {
        for (index, entry) in self.layout.risks.entries.iter().enumerate() {
            self.at_risk(entry).into_iter().for_each(|inode| lose(loss_of(index, inode)));
        }
        if self.at_risk(self.entry(NAMES)) == Some(ALL) {
            lose(Loss::Names(None));
        }
        self.all_secured(self.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loses_exactly_the_changes_at_risk() {
        let file = crate::state::shared_state::create(false).unwrap();
        let [before, after] = [(); 2].map(|()| SharedState::map(&file).unwrap());
        let crash = || {
            let mut losses = Vec::new();
            after.lose_all_at_risk(|loss| losses.push(loss));
            losses
        };
        let [sent, synced, overtaken] = [1, 2, 3].map(InodeId);
        before.put_at_risk(sent);
        before.all_secured(before.now());
        before.put_at_risk(synced);
        let since = before.now();
        before.put_at_risk(overtaken);
        before.secured(synced, since);
        before.secured(overtaken, since);
        assert_eq!([crash(), crash()], [vec![Loss::Object(overtaken)], vec![]]);
        (3..40_000).for_each(|inode| before.put_at_risk(InodeId(inode)));
        before.put_at_risk(NAMES);
        let losses = crash();
        assert!(losses.contains(&Loss::ObjectsAlike(0)) && losses.contains(&Loss::Names(None)));
    }
}
