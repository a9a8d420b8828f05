//! The messages of a revival. See `docs/design/revival.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::{GroupId, Incarnation, LogPosition, NodeId, PgId, Term, Timestamp};
use serde::{Deserialize, Serialize};

/// Time limit of a revival, without the start of the ministers.
pub const REVIVAL_TIME_MAX: Duration = Duration::from_secs(120);

/// One node's copy of a Raft log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCopy {
    /// Its last entry.
    pub last: LogPosition,
    /// The node's term.
    pub term: Term,
    /// Its voters: two sets while they change. An election needs a majority of each.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The newest time in its last entries.
    pub last_change: Option<Timestamp>,
}

/// The logs of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLogs {
    /// Its process.
    pub incarnation: Incarnation,
    /// The cluster log and those of its ministries.
    pub logs: BTreeMap<GroupId, LogCopy>,
}

/// The inode numbers whose records a replica has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// Its newest batch of a migration.
    pub last_batch: BatchNumber,
    /// The numbers that it serves.
    pub served: InodeSet,
    /// The frozen batch, if it has all of it.
    pub frozen: InodeSet,
}

/// The node from which a log goes on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// The node.
    pub node: NodeId,
    /// `None`: no copy is left, and the log begins empty.
    pub copy: Option<LogCopy>,
}

/// What a placement group is left with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remains {
    /// A member that is in sync.
    InSync,
    /// Only members that lack changes.
    Outdated,
    /// No member.
    Nothing,
}

/// What a revival does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevivalPlan {
    /// The nodes that are revoked.
    pub lost: BTreeSet<NodeId>,
    /// The logs without a majority.
    pub logs: BTreeMap<GroupId, Survivor>,
    /// The placement groups that do not serve without the lost nodes.
    pub groups: BTreeMap<PgId, Remains>,
}
