//! Everything that a round of the policy depends on.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::balance::{BalanceState, MinisterDetails, Resource, Waits};
use ministry_types::format::FeatureLevel;
use ministry_types::load::{MinisterLoad, Permille};
use ministry_types::pools::PoolId;
use ministry_types::{LogIndex, MinistryId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// A position in [`Input::nodes`].
pub type NodeIndex = usize;

/// The input of one round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    /// The president's wall clock.
    pub now: Timestamp,
    /// Settings, pins and earlier steps.
    pub state: BalanceState,
    /// All nodes, by ascending id.
    pub nodes: Vec<Node>,
    /// All ministries, by ascending id.
    pub ministries: Vec<Ministry>,
    /// The number of the next new ministry.
    pub next_ministry: MinistryId,
    /// Number of intervals in the ownership map.
    pub intervals: usize,
    /// Number of migrations and copies of members under way, whoever has ordered them.
    pub copies: usize,
    /// The timers after the round before.
    pub timers: Timers,
    /// The feature level of the cluster.
    pub level: FeatureLevel,
    /// The resources that the steps in the ledger relieve. Those from before level 3 are missing.
    pub resources: BTreeMap<LogIndex, Resource>,
}

impl Input {
    pub(crate) fn waits(&self) -> Waits<'_> {
        self.state.waits(self.level)
    }
}

/// How long each condition has held.
pub type Timers = BTreeMap<Condition, Duration>;

/// Something that must last before a rule acts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Condition {
    /// A node is above `overloaded`.
    NodeHigh(NodeId),
    /// The busy time of a ministry's `apply` is.
    ApplyHigh(MinistryId),
    /// Its clerks are above `grow-above`.
    ClerksHigh(MinistryId),
    /// They would stay below `shrink-below` with one less.
    ClerksLow(MinistryId),
    /// It is below `merge-below`, together with its parent.
    Quiet(MinistryId),
    /// Its callers queue for the disks of its log.
    LogHigh(MinistryId),
    /// It is too large for one ministry, or for the disk of a member.
    Large(MinistryId),
    /// Its transactions with another ministry are much of the work of both.
    Entangled(MinistryId),
    /// The disk of a node's log is above `overloaded`. No rule acts on that alone.
    LogBusy(NodeId),
}

/// A node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Equal for the nodes of a failure domain.
    pub domain: usize,
    /// Why it takes no further load.
    pub unfit: Option<Unfit>,
    /// How long it has answered without a break.
    pub answered_for: Duration,
    /// Time since one of its ministries has last changed its minister, members or inodes.
    pub settled_for: Duration,
    /// Whether it takes part in a migration, or in the copy for a new member.
    pub is_copying: bool,
    /// Its last report.
    pub usage: Option<Usage>,
    /// Its disk, if that is known.
    pub disk: Option<Disk>,
}

/// The space on the disk of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Equal for nodes that share it.
    pub device: usize,
    /// Its size.
    pub bytes: u64,
    /// The bytes that copies of metadata may use.
    pub room: u64,
}

/// Returns the room that a node needs to take so many bytes of metadata. They pass through its log and a compaction, and
/// the newest ones are not measured yet.
pub fn room_needed(bytes: u64) -> u64 {
    bytes.saturating_mul(2).saturating_add(16 << 20)
}

/// Why a node takes no further load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfit {
    /// It does not answer.
    Silent,
    /// It accepts no metadata roles.
    OnlyData,
    /// It is drained.
    Drained,
    /// Its disk is nearly full.
    Full,
    /// Its disk is slow or hangs.
    SlowDisk,
    /// Clients do not reach it.
    Unreached,
}

/// The totals of a [`ministry_types::load::NodeLoad`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Time since the measurement began.
    pub age: Duration,
    /// The node's utilization.
    pub utilization: Permille,
    /// Its CPU time by its capacity.
    pub cpu: Permille,
    /// See [`ministry_types::balance::LoadDetails::thread`].
    pub thread: Permille,
    /// The part of the time in which it writes its log.
    pub log_disk: Permille,
    /// Its capacity in thousandths of a core.
    pub capacity: u32,
    /// Equal for nodes that share their cores.
    pub machine: Option<u64>,
}

/// A ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ministry {
    /// Its number.
    pub id: MinistryId,
    /// The pool of its files.
    pub pool: PoolId,
    /// Its minister; any member if it has none.
    pub minister: Member,
    /// The other members.
    pub clerks: Vec<Member>,
    /// What the minister reports. `None`: a member has not reported for the present epoch.
    pub report: Option<MinisterLoad>,
    /// What must end before it is balanced.
    pub obstacle: Option<Obstacle>,
    /// The size of its state at one member, if it is known.
    pub bytes: Option<u64>,
    /// The number of its inodes.
    pub inodes: u64,
    /// What else the minister reports.
    pub details: MinisterDetails,
}

impl Ministry {
    /// Returns all members, the minister first.
    pub fn members(&self) -> impl Iterator<Item = &Member> + Clone {
        std::iter::once(&self.minister).chain(&self.clerks)
    }

    /// Returns the nodes of the members that vote, the minister first.
    pub fn voters(&self) -> impl Iterator<Item = NodeIndex> + Clone {
        self.members().filter(|member| !member.is_added).map(|member| member.node)
    }

    /// Returns R, the load of its reads at all members.
    pub fn read(&self) -> Permille {
        self.members().map(|member| member.read).sum()
    }

    pub(crate) fn member(&self, node: NodeIndex) -> Option<&Member> {
        self.members().find(|member| member.node == node)
    }
}

/// What keeps a ministry from being balanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// It takes part in a migration or a handover.
    Migrating,
    /// It is getting a new member.
    ChangingMembers,
    /// No minister serves it.
    Unserved,
    /// A member does not answer.
    MemberMissing,
    /// The state of a member differs.
    MemberDiverged,
    /// A member is far behind the log.
    MemberBehind,
}

/// A member of a ministry, with its [`ministry_types::load::MinistryLoad`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its node.
    pub node: NodeIndex,
    /// Whether it is a clerk that was added for reads.
    pub is_added: bool,
    /// Whether it has lacked a log entry for more than a moment.
    pub lags: bool,
    /// The part of its node that reads use.
    pub read: Permille,
    /// The part for changes, without applying them.
    pub write: Permille,
    /// The part for applying the log.
    pub apply: Permille,
    /// The part of the time in which it applies the log.
    pub apply_busy: Permille,
    /// Changes per second.
    pub writes: u32,
    /// Its part of [`Usage::log_disk`].
    pub log_disk: Permille,
}

impl Member {
    /// Returns all that the ministry uses of this member's node.
    pub fn total(&self) -> Permille {
        self.read + self.write + self.apply
    }
}
