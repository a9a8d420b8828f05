//! Recursive totals of directories.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::{Attributes, FileKind, InodeId, Timestamp};

/// Parts that a client sends in one request.
pub const PARTS_AT_ONCE: usize = 1024;

/// The sums of a tree. A file counts under each of its names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Totals {
    /// Sizes of the regular files, with their holes.
    pub bytes: u64,
    /// Number of objects that are no directories.
    pub files: u64,
    /// Number of directories.
    pub directories: u64,
    /// The newest `ctime`.
    pub ctime: Timestamp,
}

impl From<&Attributes> for Totals {
    fn from(of: &Attributes) -> Totals {
        let directories = u64::from(of.kind == FileKind::Directory);
        let bytes = if of.kind == FileKind::Regular { of.size } else { 0 };
        Totals { bytes, files: 1 - directories, directories, ctime: of.ctime }
    }
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.files += other.files;
        self.directories += other.directories;
        self.ctime = self.ctime.max(other.ctime);
    }
}

/// An object with all that is below it, or the rest of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePart {
    /// The object.
    pub inode: InodeId,
    /// If set, only the entries from this cookie on.
    pub from: Option<u64>,
}

/// The result of one step of a count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    /// The sums without the rest.
    pub totals: Totals,
    /// What is frozen, in other ministries, or too much for one step.
    pub rest: Vec<TreePart>,
}
