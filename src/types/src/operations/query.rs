//! Requests that read the name space, and their replies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Name;
use crate::errors::FsError;
use crate::ids::{InodeId, SessionId};
use crate::inode::{Attributes, FileKind};
use crate::locks::{HeldLock, LockLease, LockMode, LockOwner, LockRange};
use crate::trash::{TrashPage, TrashQuery};

/// When a read updates atime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum AccessTimes {
    /// If atime is not later than mtime or ctime, or is older than a day (`relatime`).
    #[default]
    Relative,
    /// Never (`noatime`).
    Never,
    /// Always (`strictatime`).
    Always,
}

/// A read request to the name space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Looks up a name. Returns [`Answer::Entry`].
    Lookup {
        /// The directory.
        parent: InodeId,
        /// The name; `.` and `..` are allowed here.
        name: Name,
    },
    /// Returns [`Answer::Attributes`].
    GetAttributes {
        /// The object.
        inode: InodeId,
    },
    /// Reads the attributes and, of an inline file, the content. Checks no permissions, because
    /// open has checked them. Returns [`Answer::Content`].
    Read {
        /// The file.
        inode: InodeId,
        /// When this updates atime.
        access: AccessTimes,
    },
    /// Opens and reads an ordinary file by name, in one request. Checks the read permission.
    /// Returns [`Answer::Content`], or [`Answer::Entry`] if another ministry owns the file.
    Get {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// Checks the mode bits for an open. Returns [`Answer::Attributes`].
    Open {
        /// The object.
        inode: InodeId,
        /// Open for reading.
        read: bool,
        /// Open for writing.
        write: bool,
        /// Open for execution.
        execute: bool,
    },
    /// Checks permissions as `access` does. Returns [`Answer::Done`].
    Access {
        /// The object.
        inode: InodeId,
        /// `R_OK | W_OK | X_OK`.
        mask: u32,
    },
    /// Reads the target of a symbolic link. Returns [`Answer::Target`].
    ReadLink {
        /// The link.
        inode: InodeId,
        /// When this updates atime.
        access: AccessTimes,
    },
    /// Lists the entries of a directory. Returns [`Answer::Listing`].
    List {
        /// The directory.
        inode: InodeId,
        /// Cookie of the last entry received; 0 to start at the beginning.
        after: u64,
        /// Maximum number of entries.
        entries_max: u32,
        /// Include the attributes of the entries.
        attributes: bool,
        /// When this updates atime.
        access: AccessTimes,
    },
    /// Reads an extended attribute. Returns [`Answer::Value`].
    GetXattr {
        /// The object.
        inode: InodeId,
        /// Full name.
        name: Vec<u8>,
    },
    /// Lists the names of the extended attributes. Returns [`Answer::Names`].
    ListXattrs {
        /// The object.
        inode: InodeId,
    },
    /// Finds the directory that holds the object, and the object's name there: one step of building
    /// a path. Returns [`Answer::Parent`].
    Parent {
        /// The object. If it has several names, one of them is returned.
        inode: InodeId,
    },
    /// Finds a lock that conflicts with the given one (`F_GETLK`). Returns [`Answer::Lock`],
    /// [`Answer::ClosingLock`] or [`Answer::LocksLeased`].
    TestLock {
        /// The file.
        inode: InodeId,
        /// Session of the caller.
        session: SessionId,
        /// Owner for whom the lock is tested. Its own locks do not conflict.
        owner: LockOwner,
        /// Range of bytes.
        range: LockRange,
        /// Shared or exclusive.
        mode: LockMode,
    },
    /// Tells the minister that locks may end soon, because their holder closes a descriptor. Returns [`Answer::Done`].
    AnnounceClose {
        /// The file.
        inode: InodeId,
    },
    /// Lists removed names. Returns [`Answer::Trash`].
    Trash(TrashQuery),
    /// Returns [`Answer::Volume`].
    Volume {
        /// The object.
        inode: InodeId,
    },
}

/// One entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Position to continue after this entry. Never 0, and stable while other entries change.
    pub cookie: u64,
    /// The name.
    pub name: Name,
    /// The object.
    pub inode: InodeId,
    /// Its kind.
    pub kind: FileKind,
    /// Its attributes, if they were requested and the answering ministry owns the object.
    pub attributes: Option<Attributes>,
}

/// The reply to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Success, without data.
    Done,
    /// Attributes of the object.
    Attributes(Attributes),
    /// The object that has the name.
    Entry {
        /// The object.
        inode: InodeId,
        /// Its kind.
        kind: FileKind,
        /// Its attributes; `None` if another ministry owns the object and must be asked.
        attributes: Option<Attributes>,
    },
    /// Attributes and content of a file.
    Content {
        /// Its attributes.
        attributes: Attributes,
        /// The content, if the file is inline.
        inline: Option<Bytes>,
    },
    /// Target of a symbolic link.
    Target(Vec<u8>),
    /// Directory entries, in the order of their cookies.
    Listing {
        /// The entries.
        entries: Vec<Entry>,
        /// There are no further entries.
        end: bool,
        /// The parent directory; for the root, the root itself.
        parent: InodeId,
    },
    /// Value of an extended attribute.
    Value(Bytes),
    /// Names of the extended attributes.
    Names(Vec<Vec<u8>>),
    /// Parent directory and name of an object.
    Parent {
        /// The parent directory; for the root, the root itself.
        parent: InodeId,
        /// The name in that directory; empty for the root.
        name: Name,
    },
    /// The conflicting lock with the lowest offset, if any.
    Lock(Option<HeldLock>),
    /// See [`Outcome::LocksLeased`].
    LocksLeased(LockLease),
    /// Replaces [`Answer::Parent`] if another ministry owns the directory, and so has the name.
    RemoteParent {
        /// The parent directory.
        parent: InodeId,
        /// Cookie of the name in it.
        cookie: u64,
    },
    /// Replaces [`Answer::Lock`] after a recent [`Query::AnnounceClose`].
    ClosingLock(HeldLock),
    /// Removed names.
    Trash(TrashPage),
    /// The volume of an object.
    Volume(crate::volumes::VolumeId),
}

impl Answer {
    /// Returns all attributes in it.
    pub fn attributes_mut(&mut self) -> impl Iterator<Item = &mut Attributes> {
        let (one, listed): (_, &mut [Entry]) = match self {
            Answer::Attributes(of)
            | Answer::Content { attributes: of, .. }
            | Answer::Entry { attributes: Some(of), .. } => (Some(of), &mut []),
            Answer::Listing { entries, .. } => (None, entries),
            _ => (None, &mut []),
        };
        one.into_iter().chain(listed.iter_mut().filter_map(|entry| entry.attributes.as_mut()))
    }
}

/// The result of a query.
pub type QueryResult = Result<Answer, FsError>;

impl Query {
    /// Returns the inode whose owner answers the query.
    pub fn routing_inode(&self) -> InodeId {
        match self {
            Query::Lookup { parent, .. } | Query::Get { parent, .. } => *parent,
            Query::Trash(query) => query.directory,
            Query::GetAttributes { inode }
            | Query::Read { inode, .. }
            | Query::Open { inode, .. }
            | Query::Access { inode, .. }
            | Query::ReadLink { inode, .. }
            | Query::List { inode, .. }
            | Query::GetXattr { inode, .. }
            | Query::ListXattrs { inode }
            | Query::Parent { inode }
            | Query::AnnounceClose { inode }
            | Query::Volume { inode }
            | Query::TestLock { inode, .. } => *inode,
        }
    }

    /// Returns the name of the query in metrics and traces.
    pub fn word(&self) -> &'static str {
        match self {
            Query::Lookup { .. } => "lookup",
            Query::GetAttributes { .. } => "getattr",
            Query::Read { .. } => "read",
            Query::Get { .. } => "get",
            Query::Open { .. } => "open",
            Query::Access { .. } => "access",
            Query::ReadLink { .. } => "readlink",
            Query::List { .. } => "list",
            Query::GetXattr { .. } => "getxattr",
            Query::ListXattrs { .. } => "listxattr",
            Query::Parent { .. } => "parent",
            Query::TestLock { .. } => "test_lock",
            Query::AnnounceClose { .. } => "announce_close",
            Query::Volume { .. } => "volume",
            Query::Trash(_) => "list_trash",
        }
    }
}
