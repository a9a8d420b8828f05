//! The messages about volumes. Each can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_types::check::{Link, Probed};
use ministry_types::trash::{TrashId, TrashShare};
use ministry_types::volumes::{LabelBatch, LabelState, VolumeId, VolumeSetting, Volumes};
use ministry_types::{FileKind, InodeId, MapVersion, MinistryId, Timestamp};
use serde::{Deserialize, Serialize};

/// A request of an operator or a minister to the president.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeRequest {
    /// Only returns the table.
    List,
    /// Waits a moment for the ministries.
    Await,
    /// Begins to make a volume of a directory with this path.
    Create(InodeId, String),
    /// Changes a setting.
    Set(VolumeId, VolumeSetting),
    /// Begins to dissolve a volume.
    Remove(VolumeId),
    /// The same whatever its settings, because its root no longer exists.
    Forget(VolumeId),
}

/// The reply to a [`VolumeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// The table shows what was requested. If not, the request must be repeated.
    pub is_ordered: bool,
    /// The table.
    pub table: Arc<Volumes>,
    /// Ministries that have not confirmed this table. Only `Await` and `Set` ask them.
    pub lagging: Vec<MinistryId>,
    /// Inodes that the running relabelling has visited under this president.
    pub visited: u64,
}

/// A request of the president to a minister.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum VolumeTask {
    /// Succeeds when the ministry has logged this version of the table, or a later one.
    Await(MapVersion),
    /// Returns [`TaskReply::Probed`].
    Probe(Vec<InodeId>),
    /// Lists directories, each after a cookie. Returns [`TaskReply::Listed`].
    List(Vec<(InodeId, u64)>),
    /// Labels inodes, for the relabelling that began with this version. Returns [`TaskReply::Labelled`].
    Label(MapVersion, LabelBatch),
    /// Dissolves labels from an inode number on. Returns [`TaskReply::Dissolved`].
    Dissolve(MapVersion, InodeId),
    /// Returns [`TaskReply::Trash`], with files only for these volumes.
    MeasureTrash(BTreeSet<VolumeId>),
    /// Takes files out of the trash, unless they expire after this time by now.
    EvictTrash(Vec<InodeId>, Timestamp),
    /// From the minister that evicts these files: the same for their names.
    EvictNames(Vec<TrashId>, Timestamp),
}

/// The reply to a [`VolumeTask`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TaskReply {
    /// Success, without data.
    Done,
    /// An answer for each inode.
    Probed(Vec<Probed>),
    /// A page of entries.
    Listed {
        /// The entries.
        entries: Vec<(Link, FileKind)>,
        /// What is left of the request.
        unfinished: Vec<(InodeId, u64)>,
    },
    /// The state of each inode afterwards.
    Labelled(Vec<LabelState>),
    /// Some labels are dissolved.
    Dissolved {
        /// Their number.
        count: u64,
        /// Where to go on.
        next: InodeId,
    },
    /// What the last scan has found of each volume, without its nested ones.
    Trash(BTreeMap<VolumeId, TrashShare>),
    /// Some names of [`VolumeTask::EvictNames`] stay, because they expire later: the last at this time.
    ExpiresLater(Timestamp),
}
