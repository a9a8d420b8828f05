//! What nodes measure for the balancer. See `docs/design/balancing.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, InodeId, MinistryId};

/// The time over which a node measures its load.
pub const LOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A ratio in thousandths.
pub type Permille = u32;

/// The load of a node in its last complete [`LOAD_INTERVAL`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Time since the beginning of that interval.
    pub age: Duration,
    /// The larger of `cpu` and [`crate::balance::LoadDetails::thread`].
    pub utilization: Permille,
    /// CPU time by the node's cores, quota or budget. A budget is not enforced, so this can be far above 1,000.
    pub cpu: Permille,
    /// These cores, in thousandths.
    pub capacity: u32,
    /// Nodes with the same number share their cores or their quota. `None`: the node has a budget of its own.
    pub machine: Option<u64>,
    /// The ministries that it is a member of. The rest of `utilization` is file data and upkeep.
    pub ministries: BTreeMap<MinistryId, MinistryLoad>,
}

/// The load that a ministry puts on one member. `read`, `write` and `apply` are separate parts of
/// [`NodeLoad::utilization`], each with its share of the cost of network, log and store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinistryLoad {
    /// Epoch of the last reign that the member had applied when the interval began.
    pub epoch: Epoch,
    /// R: queries, and the validation of the clerks' answers.
    pub read: Permille,
    /// W: changes, journals and transactions, without applying them.
    pub write: Permille,
    /// Applying the log. All members pay it.
    pub apply: Permille,
    /// The part of the time in which an entry was being applied. More cores do not lower it.
    pub apply_busy: Permille,
    /// Queries per second that this member has got from clients.
    pub reads: u32,
    /// Changes and journal steps per second.
    pub writes: u32,
    /// Set if this member is the minister.
    pub minister: Option<MinisterLoad>,
}

impl MinistryLoad {
    /// Returns the ministry's part of the node's utilization.
    pub fn total(&self) -> Permille {
        self.read.saturating_add(self.write).saturating_add(self.apply)
    }
}

/// What only a minister knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinisterLoad {
    /// Whether it has heard every session in the 2 s before the report. A successor would wait for a silent one.
    pub hears_all_sessions: bool,
    /// Unused, because the checkup has the candidates. It keeps its place in the encoding.
    pub candidate: Option<SplitCandidate>,
    /// The owner of the directory above the ministry's root. `None`: there is none, or the root is gone.
    pub parent: Option<MinistryId>,
    /// Transactions per second that it has coordinated with each other ministry, rounded up.
    pub transactions: BTreeMap<MinistryId, u32>,
}

/// Subtrees with a part of a ministry's load.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitCandidate {
    /// Their top directories, the busiest first.
    pub roots: Vec<InodeId>,
    /// The path of the first, as a label.
    pub path: String,
    /// Their part of the ministry's load.
    pub share: Permille,
}
