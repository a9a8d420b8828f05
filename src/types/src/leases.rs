//! What a client may cache under leases, and which changes make it outdated.
//!
//! A client caches *records* of a ministry's state, and answers queries from them with the rules of
//! `ministry_namespace`. A lease covers all records of one inode ([`LeasedRecords`]). Minister and
//! client both use [`RecentChanges`], because messages can overtake each other.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::InodeId;
use crate::limits::LISTING_ENTRIES_MAX;
use crate::name_filter::NameFilter;
use crate::operations::Answer;
use crate::record_range::RecordRange;

/// Number of changes that [`RecentChanges`] remembers, at about 64 bytes each.
const REMEMBERED_MAX: usize = 1 << 14;

/// A record: its key, and its value if it exists.
pub type Record = (Bytes, Option<Bytes>);

/// Records that a query has read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedRecords {
    /// Single records, also those that do not exist.
    pub records: Vec<Record>,
    /// The ranges that were scanned.
    pub ranges: Vec<RecordRange>,
}

impl LeasedRecords {
    /// Adds further records.
    pub fn extend(&mut self, more: LeasedRecords) {
        self.records.extend(more.records);
        self.ranges.extend(more.ranges);
    }
}

/// Records that a client wants with the answer to a query about a directory, if they can be leased at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefetch {
    /// Objects in the directory. Those of a read come with their inline content, and those of a listing with their trees.
    /// For a lookup, see [`Prefetch::tree_names`].
    pub objects: Vec<InodeId>,
    /// The objects of so many entries of the answer, if that is a listing, and the files of its trees. For a lookup,
    /// see [`Prefetch::wants_content`] and [`Prefetch::tree_names`].
    pub listed: u32,
    /// The names of the directory from this key on.
    pub names_from: Option<Bytes>,
}

impl Prefetch {
    /// Asks with a lookup for about so many names of these trees, with their objects.
    pub fn of_trees(objects: Vec<InodeId>, names: u32) -> Prefetch {
        Prefetch { objects, listed: names << 1, names_from: None }
    }

    /// Returns whether a lookup asks for the inline content of its object.
    pub fn wants_content(&self) -> bool {
        self.listed & 1 == 1
    }

    /// Returns how many names a lookup asks for in the trees of its objects.
    pub fn tree_names(&self) -> usize {
        (self.listed as usize >> 1).min(LISTING_ENTRIES_MAX)
    }

    /// Returns the wanted objects in ascending order, which is the fastest to read.
    pub fn inodes(&self, answer: Option<&Answer>) -> Vec<InodeId> {
        let entries = match answer {
            Some(Answer::Listing { entries, .. }) => entries.as_slice(),
            _ => &[],
        };
        let listed = entries.iter().take(self.listed as usize).map(|entry| entry.inode);
        let mut inodes =
            Vec::from_iter(self.objects.iter().copied().chain(listed).take(LISTING_ENTRIES_MAX));
        inodes.sort_unstable();
        inodes
    }
}

/// The extended attribute of a directory in which each change waits for the log. No client gets such a directory for
/// itself. New directories in it inherit the attribute. Its value has no meaning.
pub const DIRSYNC_XATTR: &[u8] = b"user.ministry.dirsync";

/// The records of an existing object that a client gets for itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRecords {
    /// The object.
    pub inode: InodeId,
    /// Of a directory, these are all records, except the names of a large one. Of a file, they are those that a change
    /// of its names needs.
    pub is_directory: bool,
    /// Keys and values.
    pub records: Vec<(Bytes, Bytes)>,
    /// Of a directory that is given for a tenure: the names that it may have.
    pub filter: Option<NameFilter>,
}

/// The newest changes of inodes, by a counter.
///
/// An answer that was computed from a state of moment `m` is outdated if the inode has changed since
/// `m`. Old changes are forgotten. Then every answer from before them counts as outdated.
#[derive(Debug, Default)]
pub struct RecentChanges {
    now: u64,
    last: HashMap<InodeId, u64>,
    order: VecDeque<(u64, InodeId)>,
    /// Changes up to this moment may be forgotten.
    forgotten: u64,
}

impl RecentChanges {
    /// Returns the present moment.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Records a change. Returns its moment.
    pub fn note(&mut self, inode: InodeId) -> u64 {
        self.now += 1;
        self.last.insert(inode, self.now);
        self.order.push_back((self.now, inode));
        if self.order.len() > REMEMBERED_MAX
            && let Some((moment, oldest)) = self.order.pop_front()
        {
            self.forgotten = moment;
            if self.last.get(&oldest) == Some(&moment) {
                self.last.remove(&oldest);
            }
        }
        self.now
    }

    /// Records a change of all inodes.
    pub fn note_all(&mut self) {
        self.now += 1;
        self.forgotten = self.now;
        self.last.clear();
        self.order.clear();
    }

    /// Returns whether an inode has certainly not changed after this moment.
    pub fn is_unchanged(&self, inode: InodeId, since: u64) -> bool {
        since >= self.forgotten && self.last.get(&inode).is_none_or(|changed| *changed <= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_outdated_by_later_changes_of_its_inode_alone() {
        let mut changes = RecentChanges::default();
        changes.note(InodeId(1));
        let since = changes.now();
        changes.note(InodeId(2));
        assert!(changes.is_unchanged(InodeId(1), since) && changes.is_unchanged(InodeId(3), since));
        assert!(!changes.is_unchanged(InodeId(2), since));
        changes.note_all();
        assert!(!changes.is_unchanged(InodeId(1), since));
        assert!(changes.is_unchanged(InodeId(1), changes.now()));
    }

    #[test]
    fn what_is_forgotten_counts_as_changed() {
        let mut changes = RecentChanges::default();
        let since = changes.now();
        for inode in 0..2 * REMEMBERED_MAX as u64 {
            changes.note(InodeId(inode + 10));
        }
        assert!(!changes.is_unchanged(InodeId(1), since));
        assert!(changes.is_unchanged(InodeId(1), changes.now() - 1));
        assert!(changes.last.len() <= REMEMBERED_MAX && changes.order.len() <= REMEMBERED_MAX);
    }
}
