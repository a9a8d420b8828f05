//! The messages of a migration: from the president to the source, from there to the target, and to
//! the clients. Each can be repeated.

use std::time::Duration;

use bytes::Bytes;
use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::{BatchNumber, MigrationOptions, Remainder};
use ministry_types::{InodeId, MapVersion, MinistryId};
use serde::{Deserialize, Serialize};

/// How long the source may delay [`BatchStatus::Pending`].
pub const BATCH_WAIT: Duration = Duration::from_secs(1);
/// Time after which a survey ends with a partial count.
pub const SURVEY_TIME_MAX: Duration = Duration::from_secs(20);

/// The president's request for the open batch. The source freezes no batch without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchRequest {
    /// The source.
    pub source: MinistryId,
    /// The open batch.
    pub batch: BatchNumber,
    /// A node of the two ministries is overloaded, so batches must leave time for clients.
    pub is_paced: bool,
}

/// The reply to [`BatchRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchStatus {
    /// The source is working on it. It limits the time for which it stays frozen meanwhile.
    Pending,
    /// The batch is frozen, and the target's log has all its records. It can be committed.
    Imported {
        /// The numbers that change their owner.
        numbers: InodeSet,
        /// Number of inodes among them.
        inodes: u64,
        /// Estimated number of inodes that are still to be moved afterwards.
        left: u64,
    },
    /// The batch must be aborted.
    Failed,
    /// Nothing more can move, and nothing is frozen. The migration must be ended.
    Ended(Remainder),
    /// The source of a merge has no numbers, sessions or duties left. It must be removed.
    Dissolved,
}

/// A request to count what a migration would move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyRequest {
    /// The source.
    pub source: MinistryId,
    /// Unused. It keeps its place in the encoding.
    pub target: Option<MinistryId>,
    /// The top directories of the subtrees. Empty for a merge.
    pub roots: Vec<InodeId>,
    /// How it would form its batches.
    pub options: MigrationOptions,
}

/// Records of a frozen batch, for the target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ImportRequest {
    /// The target.
    pub target: MinistryId,
    /// The batch.
    pub batch: BatchNumber,
    /// Its numbers.
    pub numbers: InodeSet,
    /// Position of this part in the batch, from 0.
    pub part: u32,
    /// Keys without the keyspace, and values.
    pub records: Vec<(Bytes, Bytes)>,
    /// The feature level of the source.
    pub level: FeatureLevel,
    /// The version of its table of volumes.
    pub volumes: MapVersion,
    /// No further part follows.
    pub is_last: bool,
}

/// Entries of several directories, without their names.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Children {
    /// The subdirectories.
    pub directories: Vec<InodeId>,
    /// All other entries.
    pub files: Vec<InodeId>,
    /// The directories that are not listed completely, each with the cookie to go on after.
    pub unfinished: Vec<(InodeId, u64)>,
}

/// What a client must do before inodes can leave a ministry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationNotice {
    /// The migration.
    pub migration: MapVersion,
    /// The client keeps a session with this ministry, so that its open files are kept there too.
    pub target: MinistryId,
    /// The client gives up its reservations below this number, also those that a late reply grants,
    /// and all that it has created with them. 0: none. Later reservations have larger numbers.
    pub release_below: InodeId,
}
