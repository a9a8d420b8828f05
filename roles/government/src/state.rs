//! State of the government, and which of its modules carries out an order.

mod authority;
mod balance;
mod grants;
mod groups;
mod history;
mod learners;
mod legacy;
mod levels;
mod maps;
mod migrations;
mod ministries;
mod nodes;
mod pools;
pub(super) mod records;
mod register;
mod retention;
mod revival;
mod snapshots;
mod spreads;
#[cfg(test)]
mod tests;
mod tiers;
mod tokens;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_types::balance::{BalanceState, Resource};
use ministry_types::format::FeatureLevel;
use ministry_types::government::{Divergence, Event};
use ministry_types::ownership::OwnershipMap;
use ministry_types::placement::PgMap;
use ministry_types::pools::Pools;
use ministry_types::retention::Retention;
use ministry_types::revival::Revival;
use ministry_types::snapshots::Snapshots;
use ministry_types::tiers::Tiers;
use ministry_types::upgrade::Upgrade;
use ministry_types::volumes::Volumes;
use ministry_types::{
    ClusterId, Epoch, Era, LogIndex, MapVersion, MinistryId, NodeId, PgId, Timestamp,
};
use serde::{Deserialize, Serialize};

pub use self::authority::Rotation;
pub use self::grants::Grants;
pub use self::ministries::{Handover, Ministry};
use self::nodes::Node;
pub use self::tokens::{JoinToken, TokenState};
use super::order::{Enrolment, Order, OrderReply, Proposal};

/// The state of the cluster log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Default)]
pub struct Government {
    cluster: ClusterId,
    era: Era,
    authority: String,
    initial_nodes: u32,
    map_version: MapVersion,
    last_epoch: Epoch,
    last_ministry: MinistryId,
    next_range: u64,
    nodes: BTreeMap<NodeId, Node>,
    electors: BTreeSet<NodeId>,
    ministries: BTreeMap<MinistryId, Ministry>,
    ownership: OwnershipMap,
    pgs: PgMap,
    tokens: BTreeMap<String, JoinToken>,
    revoked: BTreeSet<String>,
    diverged: BTreeMap<MinistryId, Divergence>,
    /// The share of nodes in percent, and when it was set.
    shares: BTreeMap<NodeId, (u8, Timestamp)>,
    pools: Pools,
    retired: BTreeSet<NodeId>,
    /// The epoch in which each member that is away has left the in-sync set of its group.
    departures: BTreeMap<PgId, BTreeMap<NodeId, Epoch>>,
    /// See [`ministry_types::government::ClusterMap::losses`].
    losses: BTreeMap<PgId, Epoch>,
    /// This and the following fields are not in the main record, see [`records`].
    #[serde(skip)]
    pub(super) level: FeatureLevel,
    #[serde(skip)]
    has_ownership_record: bool,
    #[serde(skip)]
    has_group_records: bool,
    /// Number of inode ranges since level 2. `next_range` counts the earlier ones.
    #[serde(skip)]
    ranges_granted: u64,
    #[serde(skip)]
    migrations: migrations::Running,
    #[serde(skip)]
    migration_history: Arc<migrations::MigrationHistory>,
    #[serde(skip)]
    learners: BTreeMap<MinistryId, BTreeSet<NodeId>>,
    #[serde(skip)]
    balance: BalanceState,
    #[serde(skip)]
    step_resources: BTreeMap<LogIndex, Resource>,
    #[serde(skip)]
    spreading: spreads::Spreading,
    #[serde(skip)]
    host_names: BTreeMap<NodeId, String>,
    #[serde(skip)]
    upgrade: Upgrade,
    #[serde(skip)]
    revivals: BTreeMap<MinistryId, Revival>,
    #[serde(skip)]
    volumes: Arc<Volumes>,
    #[serde(skip)]
    snapshots: Arc<Snapshots>,
    #[serde(skip)]
    pub(super) grants: Arc<Grants>,
    #[serde(skip)]
    retention: Arc<Retention>,
    #[serde(skip)]
    tiers: Arc<Tiers>,
    #[serde(skip)]
    register: Arc<register::Register>,
    #[serde(skip)]
    rotation: Arc<Rotation>,
}

impl Government {
    /// Returns whether the cluster is founded.
    pub fn is_founded(&self) -> bool {
        !self.authority.is_empty()
    }

    /// Returns the level whose rules apply to the next order.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Returns whether the level has migrations, and the ownership map that they need.
    fn can_migrate(&self) -> bool {
        self.level >= FeatureLevel(2)
    }

    /// Returns certificate and key of the certificate authority, PEM.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the number of nodes to wait for before the first ministry is created.
    pub fn initial_nodes(&self) -> u32 {
        self.initial_nodes
    }

    /// Applies one order of the log. Returns an event for the history if it changed anything, except for batches.
    pub fn apply(&mut self, index: LogIndex, proposal: &Proposal) -> (OrderReply, Option<Event>) {
        let epoch_before = self.last_epoch;
        // The rules number what they create with the new version.
        let version_before = self.map_version;
        self.map_version = self.version_at(index);
        let reply = self.carry_out(&proposal.order, proposal.time);
        assert!(self.last_epoch >= epoch_before, "epochs only grow");
        if let OrderReply::Refused(_)
        | OrderReply::Enrolment(Enrolment::Unknown | Enrolment::Used(_)) = reply
        {
            self.map_version = version_before;
            return (reply, None);
        }
        self.follow_profiles(proposal.time);
        let Some((subject, text)) = self.describe(&proposal.order) else { return (reply, None) };
        self.follow_steps(proposal.time);
        let event = Event {
            index: index.0,
            time: proposal.time,
            president: proposal.president,
            order: proposal.order.word().to_owned(),
            subject,
            text,
            reason: proposal.reason.clone(),
        };
        (reply, Some(event))
    }

    /// Returns whether an order would succeed at this index, and change nothing.
    pub fn is_in_effect(&self, index: LogIndex, proposal: &Proposal) -> bool {
        let mut after = self.clone();
        let (reply, _) = after.apply(index, proposal);
        after.map_version = self.map_version;
        // A node that the president does not reach can still register. That does not make it alive.
        if let Order::Register { node, .. } | Order::RegisterNamed { node, .. } = &proposal.order
            && let Some((known, registered)) = self.nodes.get(node).zip(after.nodes.get_mut(node))
        {
            registered.condition = known.condition;
        }
        reply == OrderReply::Done && after == *self
    }

    fn carry_out(&mut self, order: &Order, time: Timestamp) -> OrderReply {
        match order {
            Order::Found { cluster, authority, initial_nodes } => {
                if self.is_founded() {
                    return refused("the cluster is already founded");
                }
                self.cluster = *cluster;
                self.authority = authority.clone();
                self.initial_nodes = *initial_nodes;
                OrderReply::Done
            }
            Order::SetLevel { level } => reply(self.set_level(*level)),
            Order::Invite { id, secret_hash, role, expires } => {
                self.invite(id, secret_hash, *role, *expires, time)
            }
            Order::Enrol { id, subject } => OrderReply::Enrolment(self.enrol(id, *subject)),
            Order::Register { node, profile } => self.register(*node, profile),
            Order::SetNodeCondition { node, condition } => {
                self.set_node_condition(*node, *condition)
            }
            Order::SetElectors { electors } => self.set_electors(electors),
            Order::SetPlacement { groups } => self.set_placement(groups),
            Order::ChangeGroups { changes, losses } => self.change_groups(changes, losses),
            Order::SplitGroups { groups } => self.split_groups(groups),
            Order::SetNodeDraining { node, draining } => self.set_draining(*node, *draining),
            Order::SetDiverged { ministry, diverged } => self.set_diverged(*ministry, *diverged),
            Order::SetShare { node, percent } => self.set_share(*node, *percent, time),
            Order::Retire { node } => self.retire(*node),
            Order::RemoveNode { node } => self.remove_node(*node),
            Order::ReplaceMember { ministry, replacement } => {
                self.replace_member(*ministry, *replacement)
            }
            Order::SetMembers { ministry, members } => self.set_members(*ministry, members),
            Order::Revoke { identity } => self.revoke(identity),
            Order::SetReplication { pool, replication } => {
                self.set_replication(*pool, *replication)
            }
            Order::CreateMinistry { .. }
            | Order::CreateMinistryWithPool { .. }
            | Order::Appoint { .. }
            | Order::SetMinistryCondition { .. }
            | Order::GrantRange { .. }
            | Order::CompleteHandover { .. }
            | Order::AbandonHandover { .. } => self.carry_out_for_ministry(order),
            _ if !self.can_migrate() => refused("the order needs feature level 2"),
            Order::BeginMigration(new) => {
                self.begin_migration(new, time).map_or_else(OrderReply::Refused, OrderReply::Began)
            }
            Order::CommitBatch { batch, numbers, inodes, left } => {
                reply(self.commit_batch(*batch, numbers, *inodes, *left))
            }
            Order::AbortBatch { batch } => reply(self.close_batch(*batch).map(drop)),
            Order::EndMigration { migration, remainder } => {
                reply(self.end_migration(*migration, remainder.clone(), time))
            }
            Order::RemoveMinistry { ministry } => reply(self.remove_ministry(*ministry, time)),
            Order::SetLearners { ministry, learners } => {
                reply(self.set_learners(*ministry, learners))
            }
            Order::Grant(order) => self.order_grant(order, time),
            Order::Revive(order) => reply(self.revive(order)),
            Order::Volume(order) => reply(self.change_volumes(order)),
            Order::PrepareLevel { level } => reply(self.prepare_level(*level)),
            Order::RegisterNamed { node, profile, name } => {
                self.register_named(*node, profile, name)
            }
            Order::Balanced { order, step } => self.take_step(order, step, time),
            Order::Balance(order) => reply(self.set_balance(order)),
            _ if !self.can_spread() => {
                refused("this needs feature level 3: see 'ministryctl upgrade status'")
            }
            Order::Relieve { order, step, resource, buckets } => {
                self.relieve(order, step, *resource, buckets.as_ref(), time)
            }
            Order::Spread { directory, path, ministries } => {
                reply(self.spread(*directory, path, *ministries))
            }
            Order::CreateHolder { directory, holder, split } => {
                reply(self.create_holder(*directory, *holder, split, time))
            }
            Order::Snapshot(order) => reply(self.change_snapshots(order, time)),
            Order::Retention(change) => reply(self.change_retention(*change, time)),
            Order::Certificates(order) => reply(self.change_register(order, time)),
            Order::Tier(change) => reply(self.change_tiers(change)),
            Order::Authority(order) => reply(self.change_authority(order, time)),
            Order::BeginChore(new) => reply(self.begin_chore(new, time)),
        }
    }
}

fn reply(result: Result<(), String>) -> OrderReply {
    result.map_or_else(OrderReply::Refused, |()| OrderReply::Done)
}

fn refused(why: &str) -> OrderReply {
    OrderReply::Refused(why.to_owned())
}
