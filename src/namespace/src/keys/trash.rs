//! Keys of the records of the trash. Each begins with the inode that it migrates with.

use std::ops::Range;

use ministry_types::InodeId;
use ministry_types::trash::TrashId;

use super::{IN_TRASH, KEYSPACE_BYTES, Keys, RESTORED, RETAINED, TRASH, TRASH_BACKLINK};

/// The kinds of these keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrashKey {
    Name,
    Backlink,
    Retained,
    InTrash,
    Restored,
}

impl Keys {
    fn with_numbers(self, tag: u8, numbers: [u64; 3]) -> Vec<u8> {
        self.key(tag, &[numbers.map(u64::to_be_bytes).as_flattened()])
    }

    /// A removed name.
    pub(crate) fn trash(self, id: TrashId) -> Vec<u8> {
        self.with_numbers(TRASH, [id.directory.0, id.cookie, id.inode.0])
    }

    pub(crate) fn trash_of(self, directory: InodeId, cookies: Range<u64>) -> (Vec<u8>, Vec<u8>) {
        [cookies.start, cookies.end].map(|at| self.with_numbers(TRASH, [directory.0, at, 0])).into()
    }

    /// The expiry of a removed name, at its object.
    pub(crate) fn trash_backlink(self, id: TrashId) -> Vec<u8> {
        self.with_numbers(TRASH_BACKLINK, [id.inode.0, id.directory.0, id.cookie])
    }

    pub(crate) fn trash_backlinks(self, inode: InodeId) -> (Vec<u8>, Vec<u8>) {
        [0, u64::MAX].map(|at| self.with_numbers(TRASH_BACKLINK, [inode.0, at, 0])).into()
    }

    /// An inode that has such backlinks. Spares the removal of all others a scan.
    pub(crate) fn in_trash(self, inode: InodeId) -> Vec<u8> {
        self.numbered(IN_TRASH, inode.0)
    }

    /// The allocated bytes of a closed orphan that the trash has kept.
    pub(crate) fn retained(self, inode: InodeId) -> Vec<u8> {
        self.numbered(RETAINED, inode.0)
    }

    /// A name of a removed tree that was restored.
    pub(crate) fn restored(self, id: TrashId) -> Vec<u8> {
        self.with_numbers(RESTORED, [id.inode.0, id.directory.0, id.cookie])
    }

    pub(crate) fn all_trash(self) -> (Vec<u8>, Vec<u8>) {
        (self.tag_range(TRASH).0, self.tag_range(RESTORED).1)
    }

    /// Returns the kind of one of these keys, and the inode whose owner has it.
    pub(crate) fn trash_subject(key: &[u8]) -> Option<(TrashKey, InodeId)> {
        let (tag, rest) = key.get(KEYSPACE_BYTES..)?.split_first()?;
        let kind = match *tag {
            TRASH => TrashKey::Name,
            TRASH_BACKLINK => TrashKey::Backlink,
            RETAINED => TrashKey::Retained,
            IN_TRASH => TrashKey::InTrash,
            RESTORED => TrashKey::Restored,
            _ => return None,
        };
        Some((kind, InodeId(u64::from_be_bytes(*rest.first_chunk()?))))
    }
}
