//! Orders of the cluster log and their encoding.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::balance::{BalanceOrder, Buckets, Holder, Resource, Step};
use ministry_types::format::{FeatureLevel, GOVERNMENT_FORMAT};
use ministry_types::government::{Divergence, MinistryCondition, NodeCondition, NodeProfile};
use ministry_types::grants::Grant;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::{
    BatchNumber, Migration, MigrationKind, MigrationOptions, Remainder,
};
use ministry_types::placement::GroupChange;
use ministry_types::pools::{PoolId, Replication};
use ministry_types::retention::RetentionChange;
use ministry_types::tiers::TierChange;
use ministry_types::{
    ClientId, ClusterId, Epoch, Incarnation, InodeId, MapVersion, MinistryId, NodeId, PgId, Term,
    Timestamp, encoding,
};
use ministry_wire::hello::{Role, Subject};
use ministry_wire::register::Contact;
use serde::{Deserialize, Serialize};

pub use authority::{AuthorityOrder, EarlierAuthority};
pub use snapshot::SnapshotOrder;
pub use volume::VolumeOrder;

mod authority;
mod snapshot;
mod volume;

/// A change of the government.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Order {
    /// Founds the cluster. Always the first order.
    Found {
        /// Id of the cluster.
        cluster: ClusterId,
        /// Certificate and key of the certificate authority, PEM. Any president needs them to admit
        /// nodes.
        authority: String,
        /// Number of nodes to wait for before the first ministry is created.
        initial_nodes: u32,
    },
    /// Creates a join token.
    Invite {
        /// Id of the token.
        id: String,
        /// SHA-256 of its secret.
        secret_hash: Vec<u8>,
        /// Role that it grants.
        role: Role,
        /// When it expires.
        expires: Timestamp,
    },
    /// Redeems a join token.
    Enrol {
        /// Id of the token.
        id: String,
        /// The node or client that uses it.
        subject: Subject,
    },
    /// Registers a node or updates its profile.
    Register {
        /// The node.
        node: NodeId,
        /// Its profile.
        profile: NodeProfile,
    },
    /// Records that a node answers again, or no longer.
    SetNodeCondition {
        /// The node.
        node: NodeId,
        /// The new condition.
        condition: NodeCondition,
    },
    /// Sets the voters of the cluster log.
    SetElectors {
        /// All electors.
        electors: BTreeSet<NodeId>,
    },
    /// Creates a ministry.
    CreateMinistry {
        /// Its number.
        ministry: MinistryId,
        /// Its members.
        members: Vec<NodeId>,
        /// The directory that it will own.
        root: InodeId,
        /// The path of that directory.
        path: String,
    },
    /// Appoints a member as minister.
    Appoint {
        /// The ministry.
        ministry: MinistryId,
        /// The member.
        minister: NodeId,
        /// The epoch when this was decided. The order is rejected if there is a newer one.
        succeeds: Epoch,
    },
    /// Sets the condition of a ministry.
    SetMinistryCondition {
        /// The ministry.
        ministry: MinistryId,
        /// The new condition.
        condition: MinistryCondition,
    },
    /// Assigns the next free range of inode numbers to a ministry.
    GrantRange {
        /// The ministry.
        ministry: MinistryId,
    },
    /// Transfers ownership of the directory to the ministry that was created for it.
    CompleteHandover {
        /// The new ministry.
        ministry: MinistryId,
    },
    /// Dissolves a ministry whose directory could not be handed over.
    AbandonHandover {
        /// The new ministry.
        ministry: MinistryId,
    },
    /// Sets all placement groups.
    SetPlacement {
        /// Members of each group, master first. The epoch is assigned when the order is applied.
        groups: Vec<Vec<(NodeId, Incarnation)>>,
    },
    /// Revokes a certificate.
    Revoke {
        /// Hexadecimal id of a node or client.
        identity: String,
    },
    /// Changes the members, masters and in-sync sets of placement groups. All get the same epoch.
    /// Outdated changes are skipped.
    ChangeGroups {
        /// The changes.
        changes: Vec<GroupChange>,
        /// The groups whose new master may lack acknowledged changes.
        losses: BTreeSet<PgId>,
    },
    /// Moves the data and roles of a node to others, or ends that.
    SetNodeDraining {
        /// The node.
        node: NodeId,
        /// Whether they are moved.
        draining: bool,
    },
    /// Removes a node that has no data and no roles, and revokes its certificate.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Begins to replace a member of a ministry. Without nodes, gives the replacement up.
    ReplaceMember {
        /// The ministry.
        ministry: MinistryId,
        /// The replacement.
        replacement: Option<Replacement>,
    },
    /// Records the members of a ministry that are in effect. Ends a replacement.
    SetMembers {
        /// The ministry.
        ministry: MinistryId,
        /// Its voters.
        members: BTreeSet<NodeId>,
    },
    /// Records that the state of a member differs from that of the others, or that none does any more.
    SetDiverged {
        /// The ministry.
        ministry: MinistryId,
        /// The member.
        diverged: Option<Divergence>,
    },
    /// Sets the part of a node's storage weight that is in effect.
    SetShare {
        /// The node.
        node: NodeId,
        /// From 1 to 100.
        percent: u8,
    },
    /// As [`Order::CreateMinistry`], for a ministry that does not share the pool of its parent.
    CreateMinistryWithPool {
        /// Its number.
        ministry: MinistryId,
        /// Its members.
        members: Vec<NodeId>,
        /// The directory that it will own.
        root: InodeId,
        /// The path of that directory.
        path: String,
        /// Its pool.
        pool: NewPool,
    },
    /// Sets the number of replicas of a pool.
    SetReplication {
        /// The pool.
        pool: PoolId,
        /// Its replicas.
        replication: Replication,
    },
    /// Drains a node that will not come back. The president removes it when it is empty.
    Retire {
        /// The node.
        node: NodeId,
    },
    /// Raises the feature level for all later orders. A node that does not support it stops.
    SetLevel {
        /// The level.
        level: FeatureLevel,
    },
    /// Begins a migration and opens its first batch. A split also creates the target.
    BeginMigration(NewMigration),
    /// Assigns the numbers of the open batch to the target, and opens the next batch.
    CommitBatch {
        /// The batch.
        batch: BatchNumber,
        /// Its numbers.
        numbers: InodeSet,
        /// Number of inodes among them.
        inodes: u64,
        /// Estimated number of inodes that are still to be moved.
        left: u64,
    },
    /// Leaves the numbers of the open batch with the source, and opens the next batch.
    AbortBatch {
        /// The batch.
        batch: BatchNumber,
    },
    /// Ends a migration, which aborts its open batch. The target of a split that has moved nothing is removed.
    EndMigration {
        /// The migration.
        migration: MapVersion,
        /// What cannot move. `None`: the migration is cancelled.
        remainder: Option<Remainder>,
    },
    /// Removes the source of a merge, which owns nothing any more, and ends the merge.
    RemoveMinistry {
        /// The source.
        ministry: MinistryId,
    },
    /// Sets the clerks that a ministry has beside its voters.
    SetLearners {
        /// The ministry.
        ministry: MinistryId,
        /// All of them.
        learners: BTreeSet<NodeId>,
    },
    /// An order of the balancing policy.
    Balanced {
        /// The order.
        order: Box<Order>,
        /// What later decisions must know of it.
        step: Step,
    },
    /// Changes the settings or the records of balancing.
    Balance(BalanceOrder),
    /// As [`Order::Register`], for a node that advertises a host name.
    RegisterNamed {
        /// The node.
        node: NodeId,
        /// Its profile, with the address that the name has on its own machine.
        profile: NodeProfile,
        /// `HOST:PORT`.
        name: String,
    },
    /// Makes all nodes write a level into their data folders, which ends the rollback. [`Order::SetLevel`] follows.
    PrepareLevel {
        /// The level.
        level: FeatureLevel,
    },
    /// Splits placement groups in two. Each keeps its lower half, and the upper half gets the next free number.
    SplitGroups {
        /// The groups, each with the epoch for which this was decided. Those with another epoch stay.
        groups: Vec<(PgId, Epoch)>,
    },
    /// Revokes lost nodes, and lets what has no majority without them go on from one survivor.
    Revive(RevivalOrder),
    /// Limits what a client may do.
    Grant(GrantOrder),
    /// Changes the table of volumes.
    Volume(VolumeOrder),
    /// As [`Order::Balanced`], from feature level 3 on.
    Relieve {
        /// The order.
        order: Box<Order>,
        /// What later decisions must know of it.
        step: Step,
        /// The resource that its prediction is about.
        resource: Resource,
        /// The buckets that the target of a migration gets, and the path of their directory.
        buckets: Option<(Buckets, String)>,
    },
    /// Spreads the subdirectories of a directory over ministries, or ends that.
    Spread {
        /// The directory.
        directory: InodeId,
        /// Its path, as a label.
        path: String,
        /// The number of ministries. `None`: the subdirectories stay where they are.
        ministries: Option<u32>,
    },
    /// Begins the split that makes a planned holder of a spread directory.
    CreateHolder {
        /// The spread directory.
        directory: InodeId,
        /// The holder.
        holder: Holder,
        /// The split.
        split: NewMigration,
    },
    /// Begins a move that leaves no history, and gives way to any other migration. Without roots, it takes the intervals that
    /// have no inodes.
    BeginChore(NewMigration),
    /// Changes the table of snapshots.
    Snapshot(SnapshotOrder),
    /// Changes a bound of a trash, a hold on a snapshot, or the record of a backup.
    Retention(RetentionChange),
    /// Changes the register of certificates.
    Certificates(RegisterOrder),
    /// Replaces the certificate authority.
    Authority(AuthorityOrder),
    /// Changes the tiers, or the policy of a volume.
    Tier(TierChange),
}

/// An order about the register of certificates. It leaves no history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterOrder {
    /// Gives a name to whoever will use a token.
    Name {
        /// Id of the token.
        token: String,
        /// The name.
        name: String,
    },
    /// Records what a node has seen.
    Contacts(Vec<Contact>),
}

/// An order about the grant of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantOrder {
    /// As [`Order::Invite`], for a client that gets a grant when it is enrolled.
    Invite {
        /// Id of the token.
        id: String,
        /// SHA-256 of its secret.
        secret_hash: Vec<u8>,
        /// When it expires.
        expires: Timestamp,
        /// The grant.
        grant: Grant,
    },
    /// Sets the grant of a client.
    Set {
        /// The client.
        client: ClientId,
        /// Its grant.
        grant: Grant,
    },
}

/// A revival. See `docs/design/revival.md`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevivalOrder {
    /// The version of the map when this was decided.
    pub planned_at: MapVersion,
    /// The lost nodes.
    pub lost: BTreeSet<NodeId>,
    /// The only elector, if the cluster log itself is revived.
    pub elector: Option<NodeId>,
    /// The only member of each revived ministry, and the term in which it goes on.
    pub survivors: BTreeMap<MinistryId, (NodeId, Term)>,
    /// Numbers whose newest records are not where the ownership map has them.
    pub owners: BTreeMap<MinistryId, InodeSet>,
    /// The first member of each placement group that has lost all.
    pub empty_groups: BTreeMap<PgId, (NodeId, Incarnation)>,
}

/// A migration that is to begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMigration {
    /// What it does.
    pub kind: MigrationKind,
    /// The ministry that loses inodes.
    pub source: MinistryId,
    /// The ministry that gets them. For a split, the next free number.
    pub target: MinistryId,
    /// The members of the target of a split. The first is preferred as minister.
    pub members: Vec<NodeId>,
    /// The top directories of the subtrees. Empty for a merge.
    pub roots: Vec<InodeId>,
    /// Their path, as a label.
    pub path: String,
    /// How it forms its batches.
    pub options: MigrationOptions,
}

/// A pool that no ministry uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPool {
    /// Its number.
    pub id: PoolId,
    /// Its replicas.
    pub replication: Replication,
    /// Members of each group, master first. Not used if a dissolved ministry has left the pool behind.
    pub groups: Vec<Vec<(NodeId, Incarnation)>>,
}

/// The replacement of a member of a ministry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The member that leaves. If it is the one that joins, none leaves: a revived ministry grows.
    pub leaving: NodeId,
    /// The node that joins.
    pub joining: NodeId,
}

impl Order {
    /// Returns the name of the order in the history.
    pub fn word(&self) -> &'static str {
        match self {
            Order::Found { .. } => "found",
            Order::Invite { .. } | Order::Grant(GrantOrder::Invite { .. }) => "invite",
            Order::Grant(GrantOrder::Set { .. }) => "limit",
            Order::Enrol { .. } => "enrol",
            Order::Register { .. } | Order::RegisterNamed { .. } => "register",
            Order::SetNodeCondition { .. } => "node-condition",
            Order::SetElectors { .. } => "electors",
            Order::CreateMinistry { .. } | Order::CreateMinistryWithPool { .. } => {
                "create-ministry"
            }
            Order::Appoint { .. } => "appoint",
            Order::SetMinistryCondition { .. } => "ministry-condition",
            Order::GrantRange { .. } => "grant-range",
            Order::CompleteHandover { .. } => "hand-over",
            Order::AbandonHandover { .. } => "abandon",
            Order::SetPlacement { .. } => "placement",
            Order::Revoke { .. } => "revoke",
            Order::ChangeGroups { .. } => "replicas",
            Order::SplitGroups { .. } => "split-groups",
            Order::SetNodeDraining { .. } => "drain",
            Order::RemoveNode { .. } => "remove-node",
            Order::ReplaceMember { .. } => "replace-member",
            Order::SetMembers { .. } => "members",
            Order::SetDiverged { .. } => "diverged",
            Order::SetShare { .. } => "share",
            Order::SetReplication { .. } => "pool",
            Order::Revive(_) => "revive",
            Order::Volume(_) => "volume",
            Order::Snapshot(_) => "snapshot",
            Order::Retention(_) => "retention",
            Order::Authority(_) => "authority",
            Order::Tier(_) => "tier",
            Order::Certificates(_) => "certificates",
            Order::Retire { .. } => "retire",
            Order::SetLevel { .. } => "level",
            Order::PrepareLevel { .. } => "finalize",
            Order::BeginMigration(new) => match new.kind {
                MigrationKind::Split => "split",
                MigrationKind::Move => "move",
                MigrationKind::Merge => "merge",
            },
            Order::CommitBatch { .. } => "commit-batch",
            Order::AbortBatch { .. } => "abort-batch",
            Order::EndMigration { .. } => "end-migration",
            Order::RemoveMinistry { .. } => "remove-ministry",
            Order::SetLearners { .. } => "clerks",
            Order::Balanced { order, .. } | Order::Relieve { order, .. } => order.word(),
            Order::Spread { .. } => "spread",
            Order::CreateHolder { .. } => "split",
            Order::BeginChore(_) => "chore",
            Order::Balance(order) => order.word(),
        }
    }

    /// Returns whether it decides a batch of a migration. These orders are too many for logs and history.
    pub fn is_about_batch(&self) -> bool {
        matches!(self, Order::CommitBatch { .. } | Order::AbortBatch { .. })
    }

    /// Returns its label in the count of logged orders. Planned appointments are no sign of trouble, so they have their own.
    pub fn metric_label(&self) -> &'static str {
        match self {
            Order::Appoint { succeeds: Epoch(0), .. } => "first-minister",
            Order::Balanced { order, .. } | Order::Relieve { order, .. }
                if matches!(**order, Order::Appoint { .. }) =>
            {
                "lead"
            }
            _ => self.word(),
        }
    }
}

/// An order with its president, time and reason, as written to the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The president.
    pub president: NodeId,
    /// The president's wall clock time, for the history only.
    pub time: Timestamp,
    /// The reason.
    pub reason: String,
    /// The order.
    pub order: Order,
}

/// Result of redeeming a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Enrolment {
    /// The token is now used by this identity.
    Accepted,
    /// There is no such token.
    Unknown,
    /// The token was already used by another identity.
    Used(Subject),
}

/// Result of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderReply {
    /// The order was applied.
    Done,
    /// The order was applied and assigned this epoch.
    Epoch(Epoch),
    /// Result of redeeming the token.
    Enrolment(Enrolment),
    /// The order was rejected, with the reason.
    Refused(String),
    /// The order was applied and has begun this migration.
    Began(Migration),
}

/// An order or state in a log or snapshot cannot be decoded by this version.
#[derive(Debug, Clone, thiserror::Error)]
#[error("an order or state of the government cannot be decoded: {0}")]
pub struct DecodeError(pub String);

/// Encodes a value after its format number.
pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encoding::encode_after(vec![GOVERNMENT_FORMAT], value)
}

/// Decodes the output of [`encode`].
pub(super) fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        Some((&GOVERNMENT_FORMAT, rest)) => {
            encoding::decode_first(rest).map_err(|error| DecodeError(error.to_string()))
        }
        // Later formats added collections at the end of records. Other records ignore their lengths.
        Some((3..=6, rest)) => decode(&[&[GOVERNMENT_FORMAT], rest, &[0; 6]].concat()),
        Some((format, _)) => Err(DecodeError(format!(
            "format {format} is unknown; it was written by a newer version of ministryd"
        ))),
        None => Err(DecodeError("the record is empty".to_owned())),
    }
}

impl Proposal {
    /// Encodes the proposal for the log.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a proposal from the log.
    pub fn decode(bytes: &[u8]) -> Result<Proposal, DecodeError> {
        decode(bytes)
    }
}

impl OrderReply {
    /// Encodes the reply for the proposer.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the log's reply.
    pub fn decode(bytes: &[u8]) -> Result<OrderReply, DecodeError> {
        decode(bytes)
    }
}
