//! The change feed, from which watches are served. See `docs/design/feed.md`.
//!
//! These types are sent and logged.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::operations::Name;
use crate::volumes::VolumeId;
use crate::{ClientId, FileKind, InodeId, MinistryId, Timestamp};

/// What has happened at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EventKind {
    /// A new object or a further link has got the name.
    Created,
    /// The name was removed.
    Removed,
    /// A rename has taken the name away.
    MovedFrom,
    /// A rename has given the name to this object. It may have replaced another one.
    MovedTo,
    /// Content, size or modification time of a file have changed.
    Modified,
    /// Mode, owner, extended attributes or access control lists have changed.
    Attributes,
}

impl EventKind {
    /// Returns its name in the output of `ministryctl watch`.
    pub fn word(self) -> &'static str {
        match self {
            EventKind::Created => "created",
            EventKind::Removed => "removed",
            EventKind::MovedFrom => "moved_from",
            EventKind::MovedTo => "moved_to",
            EventKind::Modified => "modified",
            EventKind::Attributes => "attributes",
        }
    }
}

/// Who has made a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Author {
    /// The identity in the certificate of the mount or program. `None`: its session had ended when the change was logged.
    pub client: Option<ClientId>,
    /// The user for whom that client has acted.
    pub uid: u32,
}

impl Author {
    #[doc(hidden)]
    pub fn new(client: Option<ClientId>, uid: u32) -> Author {
        Author { client, uid }
    }
}

/// A change, as a watch delivers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WatchEvent {
    /// Its position in the feed: the same for all watches, and larger for later events.
    pub id: u64,
    /// What has happened.
    pub kind: EventKind,
    /// The path from the watched directory, such as `a/b`. Empty for that directory itself.
    pub path: Vec<u8>,
    /// The object.
    pub inode: InodeId,
    /// Its kind.
    pub file_kind: FileKind,
    /// The directory with the name. The watched directory is its own parent.
    pub parent: InodeId,
    /// The time of the change.
    pub time: Timestamp,
    /// Who has made it. `None`: the cluster itself, or the change is from below feature level 3.
    // It is sent beside the event, whose encoding is released.
    #[serde(skip)]
    pub author: Option<Author>,
}

impl WatchEvent {
    /// Returns the last name of the path.
    pub fn name(&self) -> &[u8] {
        self.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
    }
}

/// Why the feed lacks events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Gap {
    /// The feed no longer has the position.
    #[error("the cursor is too old")]
    TooOld,
    /// The feed of the volume was switched off, or the volume was removed.
    #[error("the change feed of the volume was switched off")]
    SwitchedOff,
    /// Changes may be undone whose events were delivered.
    #[error("the cluster was revived or restored from an older state")]
    Revived,
    /// A ministry could not pass its events on.
    #[error("a ministry was unreachable or overloaded for too long")]
    Outage,
    /// A change has exceeded [`crate::limits::EVENT_BYTES_MAX`].
    #[error("a changed file has too long a path or too many names")]
    TooLarge,
}

/// Which changes at a directory a watch delivers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// All below it.
    Tree,
    /// Those of its entries.
    Entries,
    /// Those of one entry.
    Name(Name),
}

/// A name on a path, with the permissions that its directory had at the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Component {
    /// The name.
    pub name: Name,
    /// Its directory.
    pub directory: InodeId,
    /// Owner of the directory.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its mode.
    pub permissions: u32,
    /// The record of its access control list.
    pub acl: Option<Bytes>,
}

/// Returns an upper bound of the encoded size of a path.
pub fn path_bytes(path: &[Component]) -> usize {
    path.iter().map(|of| 32 + of.name.len() + of.acl.as_ref().map_or(0, Bytes::len)).sum()
}

/// A change, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// What has happened.
    pub kind: EventKind,
    /// The object.
    pub inode: InodeId,
    /// Its kind.
    pub file_kind: FileKind,
    /// When it has happened.
    pub time: Timestamp,
    /// The volume in which it has happened.
    pub volume: VolumeId,
    /// The path, from its last name upwards. In an outbox it can end before the root.
    pub path: Vec<Component>,
}

impl Change {
    /// Returns the inode at which the known path begins.
    pub fn top(&self) -> InodeId {
        self.path.last().map_or(self.inode, |last| last.directory)
    }

    /// Returns the event for a watch on the directory that is `depth` names above the object.
    pub fn event(&self, id: u64, depth: usize) -> WatchEvent {
        let (&Change { kind, inode, file_kind, time, .. }, below) = (self, &self.path[..depth]);
        let path = Vec::from_iter(below.iter().rev().map(|of| &of.name[..])).join(&b'/');
        let parent = below.first().map_or(inode, |last| last.directory);
        WatchEvent { id, kind, path, inode, file_kind, parent, time, author: None }
    }
}

/// An entry of an outbox or of the feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedEntry {
    /// A change.
    Change(Change),
    /// A directory was removed, which ends its watches. In an outbox it has its last path.
    Gone(InodeId, Vec<Component>),
    /// Events are missing for the watches of these volumes; `None`: for all.
    Gap(Gap, Option<Vec<VolumeId>>),
    /// A change with its author, from [`crate::format::FeatureLevel::AUTHORS`] on.
    Authored(Change, Author),
}

impl FeedEntry {
    /// Returns the entry for a change.
    pub fn of(change: Change, author: Option<Author>) -> FeedEntry {
        match author {
            Some(author) => FeedEntry::Authored(change, author),
            None => FeedEntry::Change(change),
        }
    }

    /// Returns its change, if it is one.
    pub fn change(&self) -> Option<&Change> {
        match self {
            FeedEntry::Change(change) | FeedEntry::Authored(change, _) => Some(change),
            FeedEntry::Gone(..) | FeedEntry::Gap(..) => None,
        }
    }

    /// Returns who has made its change, if that is known.
    pub fn author(&self) -> Option<Author> {
        if let FeedEntry::Authored(_, author) = self { Some(*author) } else { None }
    }

    /// Returns an upper bound of its encoded size.
    pub fn bytes(&self) -> usize {
        40 + match self {
            FeedEntry::Change(Change { path, .. }) | FeedEntry::Gone(_, path) => path_bytes(path),
            FeedEntry::Authored(change, _) => size_of::<Author>() + path_bytes(&change.path),
            FeedEntry::Gap(_, volumes) => 10 * volumes.as_ref().map_or(0, Vec::len),
        }
    }
}

/// A part of a ministry's outbox on its way into the feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The ministry.
    pub source: MinistryId,
    /// The offsets in its outbox. If empty, it has some events of the next change, or only asks how far that is published.
    pub offsets: Range<u64>,
    /// The entries, with whole paths.
    pub entries: Vec<FeedEntry>,
}

/// The names that one ministry has on the way from an entry to the root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ascent {
    /// The names, upwards.
    pub path: Vec<Component>,
    /// The entry that it could not read. `None`: it has reached the root, or a tree that is being removed.
    pub next: Option<crate::check::Link>,
}
