//! Service `Node`: messages between nodes, apart from Raft.
//!
//! The president calls [`Node::ping`] and [`Node::appoint`] at every node. Every node calls
//! [`Node::register`] at the president. The president detects failures by missing replies of the
//! process, because the kernel acknowledges TCP even for a stopped process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::check::{Probe, Probed};
use ministry_types::cold::{LedgerReply, LedgerRequest};
use ministry_types::feed::{Ascent, Publication};
use ministry_types::format::FeatureLevel;
use ministry_types::government::NodeProfile;
use ministry_types::limits::{CHANGES_STALLED_AFTER, QUORUM_LOST_AFTER};
use ministry_types::load::NodeLoad;
use ministry_types::migration::{EntriesPart, Survey};
use ministry_types::paths::{PathCursor, PathSuffix};
use ministry_types::shadows::Shadow;
use ministry_types::tiers::{ColdCensus, Tier, TierId};
use ministry_types::volumes::VolumeId;
use ministry_types::{
    Address, Attributes, ClientId, Epoch, GroupId, Incarnation, InodeId, LogIndex, LogPosition,
    MinistryId, NodeId, PgId, ShardId, Term, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::checkup::Checkup;
use crate::clerks::{Validation, ValidationRequest};
use crate::join::NodeAddress;
use crate::migration::{BatchRequest, BatchStatus, Children, ImportRequest, SurveyRequest};
use crate::minister::{FsUsage, Refusal};
use crate::revival::{Holdings, NodeLogs};
use crate::snapshots::SnapshotTask;
use crate::transactions::{TransactionReply, TransactionRequest};
use crate::usage::UsageReport;
use crate::volumes::{TaskReply, VolumeTask};

/// Condition of a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// Time since a majority last acknowledged the leader; `None` if none has since its election.
    pub quorum_silence: Option<Duration>,
    /// How long the oldest change has waited to be applied; zero if none waits.
    pub oldest_change: Duration,
    /// The clerks that have lacked an entry for more than a moment, and for how long.
    pub lagging: BTreeMap<NodeId, Duration>,
    /// The learners that do not answer the leader, and for how long.
    pub silent_learners: BTreeMap<NodeId, Duration>,
}

impl LeaderReport {
    /// Returns whether a majority acknowledged the leader recently.
    pub fn has_quorum(&self) -> bool {
        self.quorum_silence.is_some_and(|silence| silence < QUORUM_LOST_AFTER)
    }

    /// Returns whether changes succeed, as far as the report shows.
    pub fn is_effective(&self) -> bool {
        self.has_quorum() && self.oldest_change < CHANGES_STALLED_AFTER
    }
}

/// Condition of a ministry at one of its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReport {
    /// Id of the group.
    pub group: GroupId,
    /// Last entry in the log that is synced; used to choose the next minister.
    pub last_log: LogPosition,
    /// Last entry applied.
    pub applied: LogIndex,
    /// Current Raft term.
    pub term: Term,
    /// Epoch of the reign that this node serves, if it is the minister and leads. See
    /// [`GroupReport::serves`].
    pub serving: Option<Epoch>,
    /// The node was appointed and does not serve yet.
    pub standing: bool,
    /// Set if this node leads the group.
    pub leader: Option<LeaderReport>,
    /// Time since the last message of a leader arrived. An idle leader sends one every few seconds.
    pub leader_silence: Duration,
    /// Newest reign that this node has applied.
    pub reign: Epoch,
    /// The group has its first membership.
    pub initialised: bool,
    /// The voters in its log: of both memberships while they change.
    pub voters: BTreeSet<NodeId>,
    /// The voters are being changed.
    pub changing: bool,
    /// Inode ranges that the ministry has.
    pub ranges_known: u32,
    /// Inode ranges that it has not begun to use.
    pub ranges_left: u32,
    /// Number of objects in the ministry.
    pub objects: u64,
    /// The last digest that this member has computed of its state.
    pub digest: Option<StateDigest>,
    /// The members in its log that do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Work that the ministry has begun. Only its minister reports this.
    pub unfinished: UnfinishedWork,
}

/// Work of a ministry that takes several log entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedWork {
    /// How long a batch of a migration has been frozen.
    pub frozen: Option<Duration>,
    /// The oldest transaction lock.
    pub lock: Option<TransactionLockReport>,
    /// Number of removed directories whose entries are still being removed, counted up to 1,000.
    pub detached: u64,
}

/// A lock of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionLockReport {
    /// How long this minister has had it.
    pub age: Duration,
    /// The ministry that must decide.
    pub coordinator: MinistryId,
    /// The locked inodes. Empty for the rename mutex.
    pub inodes: Vec<InodeId>,
}

/// Digest of a ministry's state. All members must have the same after the same log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The last entry that the state includes.
    pub index: LogIndex,
    /// The first bytes of the SHA-256 of all records.
    pub hash: [u8; 16],
}

impl GroupReport {
    /// Returns whether the node serves the ministry under this epoch: it reigns, has a quorum, and
    /// changes succeed.
    pub fn serves(&self, epoch: Epoch) -> bool {
        self.serving == Some(epoch) && !self.leads_in_vain()
    }

    /// Returns whether the node leads the group, but has no quorum or changes do not succeed.
    pub fn leads_in_vain(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| !leader.is_effective())
    }
}

/// Disk space of a node's data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct DiskReport {
    /// Identifies the file system of the data folder, so that nodes that share it are counted once.
    pub device: String,
    /// Total bytes.
    pub total_bytes: u64,
    /// Free bytes.
    pub free_bytes: u64,
    /// Bytes that can still be written.
    pub available_bytes: u64,
    /// The node has no `storage_weight`, so the size of this disk counts.
    pub sets_weight: bool,
}

/// A master's request to the president: to add a member to the in-sync set of a placement group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The placement group.
    pub pg: PgId,
    /// Its epoch, as the master knows it.
    pub epoch: Epoch,
    /// The member.
    pub node: NodeId,
    /// Its process that has all changes.
    pub incarnation: Incarnation,
    /// The member has failed since. The group needs a new epoch, so that no earlier order adds it.
    pub is_withdrawn: bool,
}

/// How far a master is with bringing a member up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpReport {
    /// The member.
    pub node: NodeId,
    /// Number of placement groups.
    pub groups: u32,
    /// Compared bytes.
    pub compared_bytes: u64,
    /// Bytes that differed and were copied.
    pub copied_bytes: u64,
    /// Part of the work that is done, of 1000.
    pub permille: u32,
    /// Time since the beginning.
    pub elapsed: Duration,
}

impl CatchUpReport {
    /// Returns the estimated bytes that are still to be copied, if a part of the work is done.
    pub fn bytes_left(&self) -> Option<u64> {
        let left = 1000u32.saturating_sub(self.permille);
        self.copied_bytes.saturating_mul(left.into()).checked_div(self.permille.into())
    }

    /// Returns the estimated time until a member has all its data. `parts`: the reports of its masters. `queued`: the
    /// number of groups that it receives afterwards, as many at a time as now.
    pub fn time_left_of(parts: &[&CatchUpReport], queued: u32) -> Option<Duration> {
        let times = parts.iter().filter_map(|part| Some((part.time_left()?, part.elapsed)));
        let (left, elapsed) = times.max()?;
        let running = parts.iter().map(|part| part.groups).sum();
        let later = left.saturating_add(elapsed).saturating_mul(queued).checked_div(running)?;
        Some(left.saturating_add(later))
    }

    /// Returns the estimated time until the end, if a part of the work is done.
    pub fn time_left(&self) -> Option<Duration> {
        self.elapsed
            .saturating_mul(1000u32.saturating_sub(self.permille))
            .checked_div(self.permille)
    }
}

/// The placement groups in which a process had unsynced changes when it ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct UnsyncedGroups {
    /// All, because it was creating files.
    pub all: bool,
    /// Otherwise those of these shards.
    pub some: BTreeSet<ShardId>,
    /// The newest process that stopped in order. It has synced everything, also in these groups.
    pub closed_by: Option<Incarnation>,
}

impl UnsyncedGroups {
    /// Returns whether changes that `process` made in a shard may be lost.
    pub fn contains(&self, shard: ShardId, process: Incarnation) -> bool {
        self.closed_by.is_none_or(|closed| closed != process)
            && (self.all || self.some.contains(&shard))
    }
}

/// What a node reports about the file data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct StorageReport {
    /// Members that are up to date again, in the groups of which the node is master.
    pub offers: Vec<Offer>,
    /// Members that do not answer the node, although it waits for them.
    pub silent: BTreeSet<NodeId>,
    /// In-sync members that cannot use the files of an object, in the groups of which the node is master.
    pub unfit: BTreeMap<PgId, NodeId>,
    /// Set if the disk hangs: how long nothing has ended there, although something is running.
    pub disk_stalled: Option<Duration>,
    /// Set if the disk is slow: for how long it has been.
    pub disk_slow: Option<Duration>,
    /// Where changes of the previous process may be lost.
    pub unsynced: UnsyncedGroups,
    /// Members that the node is bringing up to date.
    pub catching_up: Vec<CatchUpReport>,
    /// File data that this process has copied to other members.
    pub copied_bytes: u64,
    /// The newest epoch of a placement group that the node knows.
    pub epoch: Epoch,
}

/// The reply to a ping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The answering node.
    pub node: NodeId,
    /// The process. It changes with each restart.
    pub incarnation: Incarnation,
    /// Last entry of the cluster log that the node has applied.
    pub cluster_applied: LogIndex,
    /// Its ministries.
    pub groups: Vec<GroupReport>,
    /// Its disk.
    pub disk: DiskReport,
    /// Its file data.
    pub storage: StorageReport,
    /// Other nodes, with the number of clients that have told this one that they do not reach them.
    pub unreached: BTreeMap<NodeId, u32>,
    /// Its load, if the ping has asked for it.
    pub load: Option<NodeLoad>,
    /// The feature level that its data folder demands of a program.
    pub folder_level: FeatureLevel,
}

/// Data that the president sends with each ping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping {
    /// Space of the file system, if the president knows it.
    pub usage: Option<FsUsage>,
    /// Whether the report should have the load.
    pub wants_load: bool,
}

/// Informs a node that it was appointed. The cluster log has the appointment too. This message is
/// faster, and contains what the node's copy of the log may not have yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appointment {
    /// The ministry.
    pub ministry: MinistryId,
    /// Epoch of the appointment.
    pub epoch: Epoch,
    /// The appointed node.
    pub minister: NodeId,
    /// Members of the ministry.
    pub members: BTreeSet<NodeId>,
}

/// The reason why a node rejects a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NodeRefusal {
    /// Only the president accepts this call.
    #[error("this node is not the president")]
    NotPresident {
        /// The president that this node knows.
        hint: Option<NodeId>,
    },
    /// Only the president may make this call. This node may not know of its election yet.
    #[error("the caller is not the president that this node knows")]
    NotFromPresident,
    /// This node does not serve the ministry now.
    #[error("this node does not serve ministry {0}")]
    NotServing(MinistryId),
    /// This node knows a newer president or appointment.
    #[error("outdated: this node knows epoch {0}")]
    OutOfDate(Epoch),
    /// The call failed; the text says why.
    #[error("{0}")]
    Failed(String),
}

/// Makes a minister replace a member of its ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// The ministry.
    pub ministry: MinistryId,
    /// Epoch of the minister's appointment.
    pub epoch: Epoch,
    /// The node that joins.
    pub joining: NodeId,
    /// The members after the change.
    pub members: BTreeSet<NodeId>,
}

/// Steps of moving an empty directory to its own ministry. The president sends them to the two
/// ministers. Each step can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handover {
    /// To the present owner: removes the directory's record and returns it.
    Give {
        /// The present owner.
        from: MinistryId,
        /// The directory.
        inode: InodeId,
        /// The new owner.
        to: MinistryId,
        /// Generation of the interval after the move.
        generation: u64,
    },
    /// To the new owner: adds the record.
    Take {
        /// The new owner.
        to: MinistryId,
        /// The reply to [`Handover::Give`].
        record: Vec<u8>,
        /// Generation of the interval after the move.
        generation: u64,
    },
}

/// Requests between nodes.
#[tarpc::service]
pub trait Node {
    /// From the president: asks for the node's report.
    async fn ping(ping: Ping) -> NodeReport;
    /// From the president: starts the node's candidacy as minister.
    async fn appoint(appointment: Appointment) -> Result<(), NodeRefusal>;
    /// From the president to a minister: makes a step of a handover. Returns the removed record.
    async fn hand_over(step: Handover) -> Result<Vec<u8>, NodeRefusal>;
    /// From the president to a minister: brings a new member up to date, and changes the voters.
    /// Returns when they are in effect. Can be repeated.
    async fn change_members(change: MemberChange) -> Result<(), NodeRefusal>;
    /// From the president: asks which of these nodes answer this one.
    async fn reach(nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId>;
    /// To a member of a ministry: answers probes, as far as it has applied the log.
    async fn probe(ministry: MinistryId, probes: Vec<Probe>) -> Option<Vec<Probed>>;
    /// From a minister: closes the data connections of these clients, so that their delayed requests have no effect.
    async fn disconnect(clients: BTreeSet<ClientId>);
    /// From a minister that does not reach these nodes: passes `disconnect` on to them. Returns those that have answered.
    async fn relay_disconnect(
        nodes: BTreeSet<NodeId>,
        clients: BTreeSet<ClientId>,
    ) -> BTreeSet<NodeId>;
    /// To the president: registers a node with its profile and the address that it advertises.
    async fn register(
        node: NodeId,
        profile: NodeProfile,
        address: Address,
    ) -> Result<(), NodeRefusal>;
    /// Between ministers: a step of a transaction. Each side names the feature level of its records.
    async fn transact(
        ministry: MinistryId,
        request: TransactionRequest,
        level: FeatureLevel,
    ) -> Result<(TransactionReply, FeatureLevel), Refusal>;
    /// To a member of a ministry: returns the attributes of these inodes, as far as it has them.
    async fn attributes(ministry: MinistryId, inodes: Vec<InodeId>) -> Vec<Attributes>;
    /// From the president to the source's minister: freezes the open batch and copies it to the target.
    async fn migrate(request: BatchRequest) -> Result<BatchStatus, NodeRefusal>;
    /// To a minister: counts what a migration would move.
    async fn survey(request: SurveyRequest) -> Result<Survey, NodeRefusal>;
    /// From the source's minister to the target's: logs a part of a batch.
    async fn import(request: ImportRequest) -> Result<(), Refusal>;
    /// To a minister: lists directories, each after a cookie. Takes no lease back.
    async fn children(
        ministry: MinistryId,
        directories: Vec<(InodeId, u64)>,
    ) -> Result<Children, Refusal>;
    /// To a minister: returns the part of a path that its ministry has.
    async fn directory(ministry: MinistryId, at: PathCursor) -> Option<PathSuffix>;
    /// From a clerk to its minister: checks that answers are current, and records their leases.
    async fn validate_reads(request: ValidationRequest) -> Result<Validation, Refusal>;
    /// To a minister: returns whether the caller is certainly no member, so that it can delete its replica.
    async fn is_dismissed(ministry: MinistryId) -> bool;
    /// Tells the address of the caller. Returns that of this node, and those of others that have moved.
    async fn introduce(address: Address) -> (NodeAddress, Vec<Address>);
    /// For a revival: describes the logs of this node.
    async fn logs() -> Result<NodeLogs, NodeRefusal>;
    /// For a revival: returns what a replica has. `commits`: it first applies its whole log, without a majority.
    async fn holdings(ministry: MinistryId, commits: bool) -> Result<Holdings, NodeRefusal>;
    /// From the president to a minister: reads or changes labels.
    async fn volume_task(ministry: MinistryId, task: VolumeTask) -> Result<TaskReply, Refusal>;
    /// To a minister: returns what its ministry has of each volume. `is_exact`: with the unlogged writes.
    async fn volume_usage(ministry: MinistryId, is_exact: bool) -> Result<UsageReport, Refusal>;
    /// To the root ministry: appends events to the change feed. Returns how far their outbox is published.
    async fn publish(part: Publication) -> Result<u64, Refusal>;
    /// To the minister of an entry: returns the names that it has from there upwards.
    async fn ascend(
        ministry: MinistryId,
        from: ministry_types::check::Link,
    ) -> Result<Ascent, Refusal>;
    /// From the president: asks for the node's health, and for what its store knows of these processes, which have ended.
    /// The ministers of the ministries that are too `large` count their subtrees.
    async fn checkup(ended: BTreeSet<Incarnation>, large: BTreeSet<MinistryId>) -> Checkup;
    /// To an elector: returns what the clock of its machine shows.
    async fn time() -> Timestamp;
    /// Between ministers: returns those of these removed directories that the trash must keep.
    async fn trash_holders(
        ministry: MinistryId,
        directories: Vec<InodeId>,
    ) -> Result<Vec<InodeId>, Refusal>;
    /// To a minister: returns the volumes in which it is taking removed trees apart.
    async fn shrinking_volumes(ministry: MinistryId) -> Result<BTreeSet<VolumeId>, Refusal>;
    /// From the source of a migration to its target: stores entries ahead of their batch.
    async fn copy_entries(target: MinistryId, part: EntriesPart) -> Result<(), Refusal>;
    /// From the president to a minister. The error says what the ministry waits for.
    async fn snapshot_task(ministry: MinistryId, task: SnapshotTask) -> Result<(), String>;
    /// From a master of file data to a minister: returns the shadows of a file.
    async fn shadows(ministry: MinistryId, file: InodeId) -> Result<Vec<Shadow>, Refusal>;
    /// From a master of file data to a minister: returns whether a client has announced staged content for this number.
    async fn is_announced(ministry: MinistryId, file: InodeId) -> Result<bool, Refusal>;
    /// To the president: puts contacts into the register. Returns whether it has them.
    async fn report_contacts(contacts: Vec<crate::register::Contact>) -> bool;
    /// Returns the step of the authority's rotations that the handshakes of this node follow.
    async fn rotation_step() -> u64;
    /// Returns the bytes that snapshots keep at this node's ministers and masters, if it has measured them.
    async fn snapshot_bytes() -> Option<u64>;
    /// From a master of file data to a minister: changes or reads the records of cold segments.
    async fn cold_ledger(
        ministry: MinistryId,
        request: LedgerRequest,
    ) -> Result<LedgerReply, Refusal>;

    /// To a minister: returns its last count of cold data.
    async fn cold_census(ministry: MinistryId) -> Option<ColdCensus>;

    /// Stores, reads, lists and deletes an object in the bucket of a new tier.
    async fn test_bucket(tier: Tier) -> Result<(), String>;

    /// Returns why this node cannot use buckets.
    async fn bucket_failures() -> BTreeMap<TierId, String>;
}
