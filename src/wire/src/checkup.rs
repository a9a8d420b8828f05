//! What nodes say about their stores and clocks. It is not part of the reply to a ping, because that is released.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::balance::{BalanceDetails, LoadDetails};
use ministry_types::stores::{StoreHealth, StoreHistory};
use ministry_types::{Incarnation, MinistryId, NodeId, PgId};
use serde::{Deserialize, Serialize};

/// How the wall clock of a node compares with those of the electors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockState {
    /// Too few electors have answered.
    #[default]
    Unknown,
    /// It agrees with the majority.
    Right,
    /// A majority agrees on another time.
    Wrong {
        /// How far the clock is ahead. Negative if it is behind.
        ahead_seconds: i64,
    },
    /// No majority agrees on the time.
    Disputed,
}

/// What a node has found wrong.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Its file data.
    pub store: StoreHealth,
    /// Its clock.
    pub clock: ClockState,
    /// Other nodes whose logs the leaders on this node have seen go back, within a day.
    pub reverted: BTreeSet<NodeId>,
    /// It has joined again because its log or state was damaged, and no operator has removed the damaged stores yet.
    pub has_rejoined: bool,
    /// The background jobs of its ministers that keep failing.
    pub failing_jobs: Vec<FailingJob>,
}

/// A background job of a minister that keeps failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingJob {
    /// Its ministry.
    pub ministry: MinistryId,
    /// Its name.
    pub job: String,
    /// For how long it has failed.
    pub duration: Duration,
    /// The last error.
    pub error: String,
}

/// The reply to [`crate::node::Node::checkup`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkup {
    /// The answering process.
    pub incarnation: Incarnation,
    /// What it has found.
    pub health: NodeHealth,
    /// What its store knows of the processes that the president has named.
    pub history: StoreHistory,
    /// About how much of its disk the state of each of its ministries takes.
    pub state_bytes: BTreeMap<MinistryId, u64>,
    /// What the balancer needs beyond the reply to a ping.
    pub load: LoadDetails,
}

/// Two nodes that run, of which one does not reach the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    /// The node that calls.
    pub from: NodeId,
    /// The node whose port it calls.
    pub to: NodeId,
}

impl Link {
    /// Returns the other direction.
    pub fn reversed(self) -> Link {
        Link { from: self.to, to: self.from }
    }
}

/// What the president knows beyond [`crate::admin::Status`]. Empty at other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHealth {
    /// The nodes that answer.
    pub nodes: BTreeMap<NodeId, NodeHealth>,
    /// The placement groups that wait because no store is current, each with the nodes among which an operator can choose.
    pub undecided: BTreeMap<PgId, BTreeSet<NodeId>>,
    /// The electors that answer but do not apply the cluster log, and for how long.
    pub stuck_electors: BTreeMap<NodeId, Duration>,
    /// The resources of the nodes, spread directories, and migrations that wait.
    pub balance: BalanceDetails,
}
