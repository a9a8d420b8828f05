//! What is known about one object of a tree.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ministry_types::limits::{MIRROR_DEPTH_MAX, MIRROR_PATH_BYTES_MAX, NAME_BYTES_MAX};
use ministry_types::{FileKind, Timestamp};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The folder at the top of a target in which a mirror keeps its state. It is no part of the tree.
pub const STATE_FOLDER: &str = ".ministry-mirror";

/// The unit of hashing.
pub const BLOCK_BYTES: u64 = 4 << 20;

/// The marks in [`Id::device`].
pub const MOUNT_ROOT: u64 = 1 << 63;
pub const SUBVOLUME: u64 = 1 << 62;

/// A SHA-256.
pub type Hash = [u8; 32];

/// The hashes of a file by block number. Blocks of zeros are left out, so that holes make no difference.
pub type Blocks = BTreeMap<u64, Hash>;

pub fn sha256(bytes: &[u8]) -> Hash {
    digest(&SHA256, bytes).as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

/// Returns one hash for the whole content of a file.
pub fn content_hash(size: u64, blocks: &Blocks) -> Hash {
    sha256(&postcard::to_vec(&(size, blocks)).expect("plain data"))
}

/// Identifies an object within its tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Id {
    /// 0 for the file system of the top, whose number may change with each boot. The highest bit marks the root of a mount
    /// below the top, and the next one any other subvolume of btrfs.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
}

/// The attributes of an object. While they are equal, the object has not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stat {
    /// Equal for the hard links of a file.
    pub id: Id,
    /// The kind.
    pub kind: FileKind,
    /// The low twelve bits of `st_mode`.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The number of names.
    pub links: u32,
    /// The size of a regular file, otherwise 0.
    pub size: u64,
    /// The number of a device node.
    pub rdev: u64,
    /// The last change of content.
    pub mtime: Timestamp,
    /// The last change of anything.
    pub ctime: Timestamp,
}

impl Stat {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    pub(crate) fn is_mount_root(&self) -> bool {
        self.id.device & MOUNT_ROOT != 0
    }

    /// Returns whether this is a directory of another mount or file system than that of the top.
    pub(crate) fn is_other_file_system(&self) -> bool {
        self.is_directory() && self.id.device != 0
    }

    /// Returns whether this is the same object, and no ordinary write lies between the two.
    pub(crate) fn is_unwritten_since(&self, earlier: &Stat) -> bool {
        (self.id, self.kind, self.size, self.mtime)
            == (earlier.id, earlier.kind, earlier.size, earlier.mtime)
    }

    /// Recognizes an object that two trees reach in different ways, as a mount and a client do.
    pub(crate) fn is_alias_of(&self, other: &Stat) -> bool {
        (self.id.inode, self.ctime) == (other.id.inode, other.ctime)
    }
}

/// An object under one of its names.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The path below the top.
    pub path: PathBuf,
    /// The attributes.
    pub stat: Stat,
    /// The extended attributes, which include the ACLs.
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The target of a symbolic link.
    pub target: Vec<u8>,
    /// The content of a regular file.
    pub blocks: Blocks,
}

impl Entry {
    /// Returns an entry of which only the attributes were read.
    pub(crate) fn bare(path: PathBuf, stat: Stat) -> Entry {
        Entry { path, stat, xattrs: BTreeMap::new(), target: Vec::new(), blocks: Blocks::new() }
    }
}

pub fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

pub fn as_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

pub fn top() -> &'static Path {
    Path::new("")
}

/// Returns the directory of a path. That of the top is the top.
pub fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Splits a path into its names. Fails unless it stays within its tree and within the limits.
pub fn names(path: &Path) -> Result<Vec<&[u8]>, &'static str> {
    let names = match as_bytes(path) {
        [] => Vec::new(),
        long if long.len() > MIRROR_PATH_BYTES_MAX => return Err("the path is too long"),
        bytes => Vec::from_iter(bytes.split(|byte| *byte == b'/')),
    };
    let is_invalid = |name: &&[u8]| {
        matches!(*name, b"" | b".") || name.len() > NAME_BYTES_MAX || name.contains(&0)
    };
    if path.is_absolute() || names.contains(&&b".."[..]) {
        Err("the path leaves the tree")
    } else if names.iter().any(is_invalid) {
        Err("the path has an invalid name")
    } else if names.len() > MIRROR_DEPTH_MAX {
        Err("the path is too deep")
    } else {
        Ok(names)
    }
}
