//! What `ministryctl check` reads from ministries and storage nodes. See `docs/design/check.md`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::inode_set::InodeSet;
use crate::operations::Name;
use crate::volumes::LabelFacts;
use crate::{Epoch, FileKind, InodeId, ObjectId, PgId, Timestamp};

/// Probes or objects in one request, and about the number of records in one page of a scan.
pub const BATCH: usize = 1024;

/// A name of an inode. It is stored twice: as an entry of the directory, and as a backlink of the inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    /// The directory.
    pub directory: InodeId,
    /// The place of the name in it.
    pub cookie: u64,
    /// The inode.
    pub inode: InodeId,
}

/// A question about one inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Probe {
    /// An inode with its first backlinks.
    Inode(InodeId),
    /// The directory of a link, with the entry.
    Entry(Link),
    /// The inode of a link, with only this backlink.
    Backlink(Link),
}

impl Probe {
    /// Returns the inode whose owner answers.
    pub fn subject(self) -> InodeId {
        match self {
            Probe::Inode(inode) => inode,
            Probe::Entry(link) => link.directory,
            Probe::Backlink(link) => link.inode,
        }
    }
}

/// The answer to a [`Probe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probed {
    /// The ministry does not serve the number now.
    Unknown,
    /// A record does not decode.
    Unreadable,
    /// No inode has the number.
    Absent,
    /// The inode.
    Found(InodeFacts),
}

impl Probed {
    /// Returns the inode, if it was found.
    pub fn facts(&self) -> Option<&InodeFacts> {
        if let Probed::Found(facts) = self { Some(facts) } else { None }
    }
}

/// An inode at one point of its ministry's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeFacts {
    /// Its kind.
    pub kind: FileKind,
    /// Its link count.
    pub links: u32,
    /// Advances with each change of its names or entries.
    pub ctime: Timestamp,
    /// Number of its chunks; `None` unless it is a file in chunks.
    pub chunks: Option<u64>,
    /// Its newest truncate mark.
    pub truncate_sequence: u64,
    /// A transaction has locked it, so another ministry may be ahead.
    pub is_locked: bool,
    /// It is a directory whose tree is being removed.
    pub is_detached: bool,
    /// Its volume.
    pub label: LabelFacts,
    /// Backlinks, as the probe has asked.
    pub backlinks: Vec<Link>,
    /// The entry of a [`Probe::Entry`], if it names the link's inode.
    pub entry: Option<(Name, FileKind)>,
}

/// A kind of damage. `docs/operations/check.md` explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DamageKind {
    /// An entry names an inode that does not exist.
    DanglingName,
    /// An entry names an inode that does not know this name.
    MissingBacklink,
    /// A file has lost one of its several names.
    StaleBacklink,
    /// An inode has lost its only name.
    Unreachable,
    /// Directories contain each other.
    Loop,
    /// A number of links or entries is wrong.
    WrongCount,
    /// A record does not decode, or contradicts another.
    BadRecord,
    /// No in-sync replica has an object that was written.
    DataMissing,
    /// Storage has purged a file that has a name.
    DataPurged,
    /// Storage has a truncation that the ministry lacks.
    DataTruncated,
    /// Some in-sync replicas lack an object, or cannot open it.
    ReplicaMissing,
    /// An inode is in another volume than its directory.
    WrongVolume,
}

/// One defect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Damage {
    /// Its kind.
    pub kind: DamageKind,
    /// The inode.
    pub inode: InodeId,
    /// The name, if it concerns one.
    pub link: Option<Link>,
    /// What was found.
    pub detail: String,
}

impl Damage {
    /// Describes a defect of an inode.
    pub fn new(kind: DamageKind, inode: InodeId, detail: String) -> Damage {
        Damage { kind, inode, link: None, detail }
    }
}

impl Link {
    /// Compares the answers to [`Probe::Entry`] and [`Probe::Backlink`], as if they were of the same moment.
    pub fn compare(self, directory: &Probed, inode: &Probed) -> Option<Damage> {
        let entry = directory.facts().and_then(|of| of.entry.as_ref());
        let linked = inode.facts().filter(|of| of.backlinks.contains(&self));
        let (kind, what) = match (entry, linked) {
            (None, None) => return None,
            (Some((_, kind)), Some(of)) if *kind == of.kind => {
                let around = directory.facts().filter(|directory| !directory.is_detached)?;
                let detail = of.label.defect(self.inode, around.label)?;
                let damage = Damage::new(DamageKind::WrongVolume, self.inode, detail);
                return Some(Damage { link: Some(self), ..damage });
            }
            (Some(_), Some(_)) => (DamageKind::BadRecord, "lists it as another kind"),
            // The removal of a tree drops the backlinks first.
            (Some(_), None) if directory.facts().is_some_and(|of| of.is_detached) => return None,
            (Some(_), None) if inode.facts().is_none() => (DamageKind::DanglingName, "lists it"),
            (Some(_), None) => (DamageKind::MissingBacklink, "lists it"),
            (None, Some(of)) => {
                let has_more = of.kind != FileKind::Directory && of.links > 1;
                let kind =
                    if has_more { DamageKind::StaleBacklink } else { DamageKind::Unreachable };
                (kind, directory.facts().map_or("does not exist", |_| "does not list it"))
            }
        };
        let detail = format!("directory {} {what}", self.directory);
        Some(Damage { kind, inode: self.inode, link: Some(self), detail })
    }
}

/// Asks a minister to verify inodes, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRequest {
    /// Their numbers.
    pub numbers: InodeSet,
    /// If not 0, the only inode is a directory, whose scan continues after this cookie.
    pub after: u64,
    /// Whether to fill [`ScanPage::children`].
    pub wants_children: bool,
}

/// Why a page of a scan ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanEnd {
    /// All numbers are done.
    #[default]
    Complete,
    /// It is full before this inode.
    Before(InodeId),
    /// It is full after this cookie of a directory.
    Within(InodeId, u64),
    /// The ministry does not serve these numbers now.
    Unserved(Range<InodeId>),
}

/// What the metadata says about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedObject {
    /// The object.
    pub object: ObjectId,
    /// The newest truncate mark of its file.
    pub truncate_sequence: u64,
    /// Data was reported in it.
    pub has_data: bool,
}

/// The result of a part of a scan, and what is left to verify elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// Number of inodes.
    pub inodes: u64,
    /// Number of entries.
    pub names: u64,
    /// Defects within the records of one inode. These are certain.
    pub damage: Vec<Damage>,
    /// Links whose other side is remote, or differs.
    pub links: Vec<Link>,
    /// The parents of the directories.
    pub parents: Vec<InodeId>,
    /// The objects of the files.
    pub objects: Vec<ExpectedObject>,
    /// The entries.
    pub children: Vec<Link>,
    /// Where it ends.
    pub end: ScanEnd,
}

/// What a node has of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredObject {
    /// No files.
    Absent,
    /// Files that cannot be opened.
    Unreadable,
    /// A tombstone.
    Purged,
    /// Files with this truncate mark.
    Present(u64),
    /// The same without data. A member that catches up does not get such an object.
    Empty(u64),
}

/// Asks a node for an object. It answers only if it is in sync under this epoch of the group.
pub type ObjectProbe = (ObjectId, PgId, Epoch);
