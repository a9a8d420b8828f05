//! The trash: removed names that can be restored. See `docs/design/trash.md`.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{FileKind, InodeId, Timestamp};

/// The trash of a volume, and of the nested ones without a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashPolicy {
    /// How long a name is kept after its removal. Zero: not at all.
    pub keep: Duration,
}

impl fmt::Display for TrashPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.keep.as_secs() {
            0 => f.write_str("off"),
            seconds => f.write_str(&crate::units::time_text(seconds)),
        }
    }
}

/// Identifies a name in the trash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashId {
    /// The directory that had it.
    pub directory: InodeId,
    /// Its position there.
    pub cookie: u64,
    /// Its object.
    pub inode: InodeId,
}

/// A name in the trash, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashedName {
    /// The name.
    pub name: Vec<u8>,
    /// Kind of the object.
    pub kind: FileKind,
    /// The user who has removed it.
    pub uid: u32,
    /// The directory's `ctime` after the removal, which orders its removals.
    pub removed: Timestamp,
    /// When it leaves the trash.
    pub expires: Timestamp,
    /// The directory's `mtime` before the removal.
    pub directory_mtime: Timestamp,
    /// Whether its directory was detached.
    pub is_of_tree: bool,
}

/// Takes a name out of the trash. Never in a journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashChange {
    /// Links the object again. Replaces nothing. A directory comes back empty.
    Restore {
        /// The removed name.
        id: TrashId,
        /// The directory of the new name.
        parent: InodeId,
        /// The new name.
        name: Vec<u8>,
        /// The directory gets its `mtime` from before the removal, even if it has changed since.
        rewinds_mtime: bool,
    },
    /// Forgets the name. Only operators may.
    Purge(TrashId),
}

impl TrashChange {
    /// Returns the removed name.
    pub fn id(&self) -> TrashId {
        match self {
            TrashChange::Restore { id, .. } | TrashChange::Purge(id) => *id,
        }
    }

    /// Returns the directory whose owner makes the change.
    pub fn routing_inode(&self) -> InodeId {
        match self {
            TrashChange::Restore { parent, .. } => *parent,
            TrashChange::Purge(id) => id.directory,
        }
    }
}

/// Lists the names that were removed from a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashQuery {
    /// The directory, which may be in the trash itself.
    pub directory: InodeId,
    /// Only the versions of this name.
    pub name: Option<Vec<u8>>,
    /// The [`TrashPage::next`] of the page before.
    pub from: Option<TrashId>,
}

/// One entry of a [`TrashPage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trashed {
    /// Identifies it.
    pub id: TrashId,
    /// What is stored about it.
    pub record: TrashedName,
    /// Size and link count of the object. `None`: another ministry owns it.
    pub object: Option<(u64, u32)>,
}

/// Removed names in the order of their cookies, so the versions of a name are adjacent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashPage {
    /// The names.
    pub entries: Vec<Trashed>,
    /// Where the next page begins, if there is one.
    pub next: Option<TrashId>,
}

/// A removed file whose space its eviction from the trash would free. Those that go first are the smallest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Evictable {
    /// The trash has no later version of its name.
    pub is_last_version: bool,
    /// When it has lost its last name.
    pub removed: Timestamp,
    /// When it would leave by itself.
    pub expires: Timestamp,
    /// The file.
    pub inode: InodeId,
    /// The space that it takes on one replica.
    pub bytes: u64,
}

/// What one ministry has in the trash of the files of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashShare {
    /// The sum of [`Evictable::bytes`].
    pub bytes: u64,
    /// The files that go first.
    pub first: BTreeSet<Evictable>,
    /// Whether `first` leaves any out.
    pub has_more: bool,
    /// The largest file.
    pub largest: Option<Evictable>,
}

impl TrashShare {
    /// Counts a file, and names at most `max`.
    pub fn add(&mut self, file: Evictable, max: usize) {
        self.bytes = self.bytes.saturating_add(file.bytes);
        self.largest = self.largest.filter(|other| other.bytes >= file.bytes).or(Some(file));
        self.first.insert(file);
        if self.first.len() > max {
            self.has_more = self.first.pop_last().is_some();
        }
    }
}
