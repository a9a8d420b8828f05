//! Migrations: inodes change their ministry in batches. See `docs/design/migration.md`.
//!
//! These types are sent and logged.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::inode_set::InodeSet;
use crate::{InodeId, MapVersion, MinistryId, Timestamp};

/// Subtrees of one migration.
pub const ROOTS_MAX: usize = 256;

/// Identifies a batch in the cluster: the index of the order that opened it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchNumber(pub u64);

/// What a migration does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationKind {
    /// Moves subtrees to a new ministry.
    Split,
    /// Moves subtrees to an existing ministry.
    Move,
    /// Moves everything, and removes the source.
    Merge,
}

/// How a migration forms its batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationOptions {
    /// Without an effect. Stored migrations have this field.
    pub large_directories: bool,
    /// A lower limit than [`crate::limits::BATCH_INODES_MAX`].
    pub batch_inodes: Option<u32>,
}

/// Stored entries of a directory, by cookie. `None`: there is none any more.
pub type CopiedEntries = Vec<(u64, Option<Bytes>)>;

/// Some entries of a large directory, which are copied ahead of its batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntriesPart {
    /// The batch.
    pub batch: BatchNumber,
    /// The directory.
    pub directory: InodeId,
    /// Position of this part in the copy, from 0.
    pub part: u32,
    /// They replace those of earlier parts.
    pub entries: CopiedEntries,
    /// In the last part: the numbers that the source has frozen. The whole copy then counts as part 0 of the batch.
    pub frozen: Option<InodeSet>,
}

/// A running migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// Index of the order that began it.
    pub id: MapVersion,
    /// What it does.
    pub kind: MigrationKind,
    /// The ministry that loses inodes.
    pub source: MinistryId,
    /// The ministry that gets them.
    pub target: MinistryId,
    /// The tops of the subtrees, which can be single files. Empty for a merge, and for a move of the intervals without inodes.
    pub roots: Vec<InodeId>,
    /// Their path when it began, as a label.
    pub path: String,
    /// How it forms its batches.
    pub options: MigrationOptions,
    /// When it began.
    pub began: Timestamp,
    /// The batch that is not decided yet.
    pub batch: BatchNumber,
    /// Number of inodes in the committed batches.
    pub moved: u64,
    /// Estimated number of inodes that were left after the last of them.
    pub left: u64,
}

/// What a migration has left at its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remainder {
    /// Number of inodes that were locked, being written, or newer than the last pass.
    pub in_use: u64,
    /// Number of directories with too many entries. Only migrations of earlier releases have left any.
    pub large_directories: u64,
    /// A few of both.
    pub examples: Vec<InodeId>,
    /// The rest would have needed too many intervals of the ownership map.
    pub is_map_full: bool,
}

/// What a migration would move now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// Number of inodes.
    pub inodes: u64,
    /// Number of intervals that they form.
    pub intervals: u64,
    /// Always 0, because directories of any size move. It keeps its place in the encoding.
    pub large_directories: u64,
    /// The count has stopped at a limit, so there are more.
    pub is_partial: bool,
}
