//! State of the government, and how orders change it.

mod balance;
mod history;
mod learners;
mod migrations;
mod pools;
pub(super) mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_types::balance::BalanceState;
use ministry_types::format::FeatureLevel;
use ministry_types::government::{
    ClusterMap, Divergence, Event, MinistryCondition, MinistryEntry, NodeCondition, NodeEntry,
    NodeProfile,
};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::JOIN_TOKENS_MAX;
use ministry_types::ownership::OwnershipMap;
use ministry_types::placement::{GroupChange, PgMap, PlacementGroup};
use ministry_types::pools::{PoolId, Pools};
use ministry_types::routing::Routing;
use ministry_types::{
    ClusterId, Epoch, Era, InodeId, LogIndex, MapVersion, MinistryId, NodeId, PgId, Timestamp,
};
use ministry_wire::hello::{Role, Subject};
use serde::{Deserialize, Serialize};

use super::order::{Enrolment, Order, OrderReply, Proposal, Replacement};

/// A registered node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Node {
    profile: NodeProfile,
    condition: NodeCondition,
    draining: bool,
}

/// A pending handover of a directory from one ministry to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The current owner.
    pub from: MinistryId,
    /// The directory.
    pub inode: InodeId,
    /// Generation of its ownership interval after the handover.
    pub generation: u64,
}

/// A ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ministry {
    /// Epoch of the last appointment.
    pub epoch: Epoch,
    /// The appointed minister.
    pub minister: Option<NodeId>,
    /// All members.
    pub members: Vec<NodeId>,
    /// Its condition.
    pub condition: MinistryCondition,
    /// The directory for which it was created. Only a label: it may own other subtrees, and this one no more.
    pub root: InodeId,
    /// That directory's path at the time.
    pub path: String,
    /// Its ranges of inode numbers: first (included) and end (excluded).
    pub ranges: Vec<(InodeId, InodeId)>,
    /// Set until its directory is handed over.
    pub handover: Option<Handover>,
    /// Set while one of its members is being replaced.
    pub replacement: Option<Replacement>,
}

impl Ministry {
    fn new(members: Vec<NodeId>, root: InodeId, path: String) -> Ministry {
        Ministry {
            epoch: Epoch(0),
            minister: None,
            members,
            condition: MinistryCondition::Forming("a minister is to be appointed".to_owned()),
            root,
            path,
            ranges: Vec::new(),
            handover: None,
            replacement: None,
        }
    }

    /// Returns the pool that stores the data of its files.
    pub fn pool(&self) -> PoolId {
        self.ranges.first().map_or(PoolId::ROOT, |(first, _)| PoolId::of_inode(*first))
    }

    /// Returns the members after the replacement that is under way.
    pub fn wanted_members(&self) -> BTreeSet<NodeId> {
        let mut members: BTreeSet<NodeId> = self.members.iter().copied().collect();
        if let Some(Replacement { leaving, joining }) = self.replacement {
            members.remove(&leaving);
            members.insert(joining);
        }
        members
    }
}

/// State of a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenState {
    /// The token is unused.
    Open,
    /// The token was used by this node or client.
    Used(Subject),
}

/// A join token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of the secret.
    pub secret_hash: Vec<u8>,
    /// Role that it grants.
    pub role: Role,
    /// When it expires.
    pub expires: Timestamp,
    /// Whether it was used.
    pub state: TokenState,
}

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
    /// See [`ClusterMap::losses`].
    losses: BTreeMap<PgId, Epoch>,
    /// This and the following fields are not in the main record, see [`records`].
    #[serde(skip)]
    pub(super) level: FeatureLevel,
    #[serde(skip)]
    has_ownership_record: bool,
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

    /// Returns the voters of the cluster log.
    pub fn electors(&self) -> &BTreeSet<NodeId> {
        &self.electors
    }

    /// Returns all nodes with profile and condition.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeProfile, NodeCondition)> {
        self.nodes.iter().map(|(id, node)| (*id, &node.profile, node.condition))
    }

    /// Returns what a node has reported about itself.
    pub fn profile(&self, node: NodeId) -> Option<&NodeProfile> {
        self.nodes.get(&node).map(|known| &known.profile)
    }

    /// Returns whether the data and roles of a node are being moved to others.
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.draining)
    }

    /// Returns the nodes that are removed when they are empty.
    pub fn retired(&self) -> &BTreeSet<NodeId> {
        &self.retired
    }

    /// Returns the percent of a node's storage weight that is in effect.
    pub fn share(&self, node: NodeId) -> u8 {
        self.shares.get(&node).map_or(100, |(percent, _)| *percent)
    }

    /// Returns when the share of each node was last set.
    pub fn shares_set(&self) -> impl Iterator<Item = Timestamp> {
        self.shares.values().map(|(_, time)| *time)
    }

    /// Returns the member of a ministry whose state differs from that of the others.
    pub fn diverged(&self, ministry: MinistryId) -> Option<Divergence> {
        self.diverged.get(&ministry).copied()
    }

    /// Returns whether the state of this member differs from that of the others.
    pub fn is_diverged(&self, ministry: MinistryId, node: NodeId) -> bool {
        self.diverged(ministry).is_some_and(|diverged| diverged.node == node)
    }

    /// Returns all ministries.
    pub fn ministries(&self) -> &BTreeMap<MinistryId, Ministry> {
        &self.ministries
    }

    /// Returns a ministry, or an error for an operator.
    pub fn ministry(&self, id: MinistryId) -> Result<&Ministry, String> {
        let unknown = || format!("there is no ministry {id}: 'ministryctl ministries' lists them");
        self.ministries.get(&id).ok_or_else(unknown)
    }

    /// Returns which ministry owns which part of the name space.
    pub fn ownership(&self) -> &OwnershipMap {
        &self.ownership
    }

    /// Returns the placement groups.
    pub fn pgs(&self) -> &PgMap {
        &self.pgs
    }

    /// Returns a join token.
    pub fn token(&self, id: &str) -> Option<&JoinToken> {
        self.tokens.get(id)
    }

    /// Returns whether the certificate of a node is revoked, so that it never returns.
    pub fn is_revoked(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.condition == NodeCondition::Revoked)
    }

    /// Returns the epoch in which a member has left the in-sync set of a group. `None`: it is in sync, never was, or left
    /// before format 6.
    pub fn departure(&self, pg: PgId, node: NodeId) -> Option<Epoch> {
        self.departures.get(&pg)?.get(&node).copied()
    }

    /// Returns the ids whose certificates are revoked.
    pub fn revoked(&self) -> &BTreeSet<String> {
        &self.revoked
    }

    /// Returns the number of nodes to wait for before the first ministry is created.
    pub fn initial_nodes(&self) -> u32 {
        self.initial_nodes
    }

    /// Returns the number of the next ministry.
    pub fn next_ministry(&self) -> MinistryId {
        MinistryId(self.last_ministry.0 + 1)
    }

    /// Returns the cluster map, which is public.
    pub fn map(&self) -> ClusterMap {
        let nodes = self.nodes.iter().map(|(id, node)| {
            let elector = self.electors.contains(id);
            let profile = node.profile.clone();
            let (condition, draining) = (node.condition, node.draining);
            (*id, NodeEntry { profile, condition, elector, draining, share: self.share(*id) })
        });
        let ministries = self.ministries.iter().map(|(id, ministry)| {
            let entry = MinistryEntry {
                epoch: ministry.epoch,
                minister: ministry.minister,
                members: ministry.members.clone(),
                joining: ministry.replacement.map(|replacement| replacement.joining),
                diverged: self.diverged(*id),
                condition: ministry.condition.clone(),
                root: ministry.root,
                path: ministry.path.clone(),
                pool: ministry.pool(),
            };
            (*id, entry)
        });
        ClusterMap {
            cluster: self.cluster,
            era: self.era,
            version: self.map_version,
            nodes: nodes.collect(),
            ministries: ministries.collect(),
            ownership: self.ownership.clone(),
            pgs: self.pgs.clone(),
            losses: self.losses.clone(),
            pools: self.pools.clone(),
            initial_nodes: self.initial_nodes,
        }
    }

    /// Returns the cluster map if it is newer than `known`, with only the intervals that have changed since.
    pub fn map_since(&self, known: MapVersion) -> Option<ClusterMap> {
        // At level 1, generations are no versions.
        let since = if self.can_migrate() { known } else { MapVersion(0) };
        (self.map_version > known)
            .then(|| ClusterMap { ownership: self.ownership.changes_since(since), ..self.map() })
    }

    /// Returns the cluster map with what only nodes need.
    pub fn routing(&self) -> Routing {
        Routing {
            map: self.map(),
            ranges: self.ministries.iter().map(|(id, one)| (*id, one.ranges.clone())).collect(),
            migrations: self.migrations.clone(),
            learners: self.learners.clone(),
            last_ministry: self.last_ministry,
        }
    }

    /// Applies one order of the log. Returns an event for the history if it changed anything, except for batches.
    pub fn apply(&mut self, index: LogIndex, proposal: &Proposal) -> (OrderReply, Option<Event>) {
        let epoch_before = self.last_epoch;
        // The rules number what they create with the new version.
        let version_before = std::mem::replace(&mut self.map_version, MapVersion(index.0));
        let reply = self.carry_out(&proposal.order, proposal.time);
        assert!(self.last_epoch >= epoch_before, "epochs only grow");
        if let OrderReply::Refused(_)
        | OrderReply::Enrolment(Enrolment::Unknown | Enrolment::Used(_)) = reply
        {
            self.map_version = version_before;
            return (reply, None);
        }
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
            Order::SetLevel { level } if *level <= self.level => {
                refused("the cluster already has this feature level or a higher one")
            }
            Order::SetLevel { level } => {
                self.level = *level;
                self.ownership.restamp(self.map_version.0);
                OrderReply::Done
            }
            Order::Invite { id, secret_hash, role, expires } => {
                self.tokens.retain(|_, token| token.expires > time);
                if self.tokens.len() >= JOIN_TOKENS_MAX {
                    return refused("too many join tokens are open; wait until some have expired");
                }
                let token = JoinToken {
                    secret_hash: secret_hash.clone(),
                    role: *role,
                    expires: *expires,
                    state: TokenState::Open,
                };
                self.tokens.insert(id.clone(), token);
                OrderReply::Done
            }
            Order::Enrol { id, subject } => OrderReply::Enrolment(self.enrol(id, *subject)),
            Order::Register { node, profile } => {
                if self.revoked.contains(&node.to_string()) {
                    return refused("the node's certificate is revoked");
                }
                let known = self.nodes.get(node).and_then(|known| known.profile.stores);
                if known.is_some_and(|known| profile.stores != Some(known)) {
                    return refused(
                        "the data folder of the node was wiped or replaced: let the machine join \
                         as a new node, with an empty folder",
                    );
                }
                let (condition, draining) = (NodeCondition::Alive, self.is_draining(*node));
                self.nodes.insert(*node, Node { profile: profile.clone(), condition, draining });
                OrderReply::Done
            }
            Order::SetNodeCondition { node, condition } => match self.nodes.get_mut(node) {
                Some(known) if known.condition == NodeCondition::Revoked => {
                    refused("the node's certificate is revoked")
                }
                Some(known) if known.condition != *condition => {
                    known.condition = *condition;
                    OrderReply::Done
                }
                Some(_) => refused("the node already has this condition"),
                None => refused("there is no such node"),
            },
            Order::SetElectors { electors } => {
                if electors.is_empty() || electors.iter().any(|id| !self.nodes.contains_key(id)) {
                    return refused("electors must be registered nodes, at least one");
                }
                self.electors = electors.clone();
                OrderReply::Done
            }
            Order::SetPlacement { groups } => {
                if !groups.len().is_power_of_two() {
                    return refused("the number of placement groups must be a power of two");
                }
                let epoch = self.last_epoch.next();
                let groups = groups.iter().cloned();
                let groups = groups.map(|members| PlacementGroup::new(epoch, members));
                let Some(groups) = groups.collect() else {
                    return refused("a placement group needs members");
                };
                self.last_epoch = epoch;
                self.pgs = PgMap { groups };
                OrderReply::Epoch(epoch)
            }
            Order::ChangeGroups { changes, losses } => self.change_groups(changes, losses),
            Order::SetNodeDraining { node, draining } => match self.nodes.get_mut(node) {
                Some(known) if known.draining != *draining => {
                    known.draining = *draining;
                    self.retired.remove(node);
                    OrderReply::Done
                }
                Some(_) if *draining => refused("the node is being drained already"),
                Some(_) => refused("the node is not being drained"),
                None => refused("there is no such node"),
            },
            Order::SetDiverged { ministry, diverged } => self.set_diverged(*ministry, *diverged),
            Order::SetShare { node, percent } => {
                if !self.nodes.contains_key(node) {
                    return refused("there is no such node");
                }
                self.shares.insert(*node, (*percent, time));
                OrderReply::Done
            }
            Order::Retire { node } => {
                let Some(known) = self.nodes.get_mut(node) else {
                    return refused("there is no such node");
                };
                known.draining = true;
                self.retired.insert(*node);
                OrderReply::Done
            }
            Order::RemoveNode { node } => self.remove_node(*node),
            Order::ReplaceMember { ministry, replacement } => {
                self.replace_member(*ministry, *replacement)
            }
            Order::SetMembers { ministry, members } => {
                if members.is_empty() || members.iter().any(|id| !self.nodes.contains_key(id)) {
                    return refused("members of a ministry must be registered nodes");
                }
                let Some(known) = self.ministries.get_mut(ministry) else {
                    return refused("there is no such ministry");
                };
                known.members = members.iter().copied().collect();
                known.replacement = None;
                self.prune_learners(*ministry);
                OrderReply::Done
            }
            Order::Revoke { identity } => {
                self.revoked.insert(identity.clone());
                if let Some(node) =
                    identity.parse().ok().and_then(|id: NodeId| self.nodes.get_mut(&id))
                {
                    node.condition = NodeCondition::Revoked;
                }
                OrderReply::Done
            }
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
            Order::Balanced { order, step } => self.take_step(order, step, time),
            Order::Balance(order) => reply(self.set_balance(order)),
        }
    }

    fn carry_out_for_ministry(&mut self, order: &Order) -> OrderReply {
        match order {
            Order::CreateMinistry { ministry, members, root, path } => {
                self.create_ministry(*ministry, members, *root, path, PoolId::of_inode(*root))
            }
            Order::CreateMinistryWithPool { ministry, members, root, path, pool } => self
                .with_new_pool(pool, |state| {
                    state.create_ministry(*ministry, members, *root, path, pool.id)
                }),
            Order::Appoint { ministry, minister, succeeds } => {
                self.appoint(*ministry, *minister, *succeeds)
            }
            Order::SetMinistryCondition { ministry, condition } => {
                match self.ministries.get_mut(ministry) {
                    Some(known) if known.condition != *condition => {
                        known.condition = condition.clone();
                        OrderReply::Done
                    }
                    Some(_) => refused("the ministry already has this condition"),
                    None => refused("there is no such ministry"),
                }
            }
            Order::GrantRange { ministry } if self.is_merging(*ministry) => {
                refused("the ministry is being merged")
            }
            Order::GrantRange { ministry } => {
                let Some(known) = self.ministries.get(ministry) else {
                    return refused("there is no such ministry");
                };
                self.grant_range(*ministry, known.pool());
                OrderReply::Done
            }
            Order::CompleteHandover { ministry } => self.complete_handover(*ministry),
            Order::AbandonHandover { ministry } => match self.ministries.get(ministry) {
                Some(known) if known.handover.is_some() => {
                    if self.can_migrate() {
                        self.forget_ministry(*ministry);
                    } else {
                        self.ministries.remove(ministry);
                    }
                    OrderReply::Done
                }
                _ => refused("there is no such pending handover"),
            },
            _ => unreachable!("the caller hands over orders about ministries alone"),
        }
    }

    fn change_groups(&mut self, changes: &[GroupChange], losses: &BTreeSet<PgId>) -> OrderReply {
        let epoch = self.last_epoch.next();
        let mut count = 0;
        for change in changes {
            let Some(group) = self.pgs.get(change.pg) else { continue };
            if !group.can_change(change) && !group.can_resume(change, |node| self.is_revoked(node))
            {
                continue;
            }
            let group = &mut self.pgs.groups[change.pg.0 as usize];
            let mut departures = self.departures.remove(&change.pg).unwrap_or_default();
            departures.extend(group.in_sync.keys().map(|node| (*node, epoch)));
            group.change(change, epoch);
            departures.retain(|node, _| group.away.contains_key(node));
            if !departures.is_empty() {
                self.departures.insert(change.pg, departures);
            }
            if losses.contains(&change.pg) {
                self.losses.insert(change.pg, epoch);
            }
            count += 1;
        }
        if count == 0 {
            return refused("the placement groups have changed since this was decided");
        }
        self.last_epoch = epoch;
        OrderReply::Epoch(epoch)
    }

    /// Returns why a node cannot be removed yet.
    pub fn why_needed(&self, node: NodeId) -> Option<&'static str> {
        if self.electors.contains(&node) {
            Some("the node is still an elector")
        } else if self.ministries.keys().any(|id| self.has_replica(*id, node)) {
            Some("the node is still a member of a ministry")
        } else if self.pgs.groups.iter().any(|group| group.members.contains(&node)) {
            Some("the node still stores file data")
        } else {
            None
        }
    }

    fn remove_node(&mut self, node: NodeId) -> OrderReply {
        if !self.nodes.contains_key(&node) {
            return refused("there is no such node");
        }
        if let Some(why) = self.why_needed(node) {
            return refused(why);
        }
        self.retired.remove(&node);
        self.nodes.remove(&node);
        self.shares.remove(&node);
        self.revoked.insert(node.to_string());
        OrderReply::Done
    }

    fn replace_member(&mut self, id: MinistryId, replacement: Option<Replacement>) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        if let Some(Replacement { leaving, joining }) = replacement {
            if ministry.replacement.is_some() {
                return refused("another member of the ministry is being replaced");
            }
            if !ministry.members.contains(&leaving) || ministry.members.contains(&joining) {
                return refused("only a member can be replaced, and only by another node");
            }
            if !self.nodes.contains_key(&joining) {
                return refused("members of a ministry must be registered nodes");
            }
        }
        ministry.replacement = replacement;
        self.prune_learners(id);
        OrderReply::Done
    }

    fn set_diverged(&mut self, id: MinistryId, diverged: Option<Divergence>) -> OrderReply {
        if !self.ministries.contains_key(&id) {
            return refused("there is no such ministry");
        }
        let before = match diverged {
            Some(diverged) => self.diverged.insert(id, diverged),
            None => self.diverged.remove(&id),
        };
        if before == diverged { refused("this is recorded already") } else { OrderReply::Done }
    }

    fn enrol(&mut self, id: &str, subject: Subject) -> Enrolment {
        match self.tokens.get_mut(id) {
            None => Enrolment::Unknown,
            Some(token) => match &token.state {
                TokenState::Open => {
                    token.state = TokenState::Used(subject);
                    Enrolment::Accepted
                }
                // A retry with the same key: the reply to the first attempt was lost.
                TokenState::Used(by) if *by == subject => Enrolment::Accepted,
                TokenState::Used(by) => Enrolment::Used(*by),
            },
        }
    }

    fn create_ministry(
        &mut self,
        ministry: MinistryId,
        members: &[NodeId],
        root: InodeId,
        path: &str,
        pool: PoolId,
    ) -> OrderReply {
        if ministry != self.next_ministry() {
            return refused("another ministry was created at the same time; try again");
        }
        if members.iter().any(|id| !self.nodes.contains_key(id)) {
            return refused("members of a ministry must be registered nodes");
        }
        // After a migration, a ministry may no longer own the directory for which it was made.
        let has_root = |(id, known): (&MinistryId, &Ministry)| {
            let owns_it = known.handover.is_some() || self.ownership.owner(root) == Some(*id);
            known.root == root && (owns_it || !self.can_migrate())
        };
        let handover = match self.ownership.find(ministry_types::ownership::Point::inode(root)) {
            None if root == InodeId::ROOT => None,
            None => return refused("no ministry owns that directory"),
            Some(_) if self.ministries.iter().any(has_root) => {
                return refused("the directory is already the root of a ministry");
            }
            Some(interval) => Some(Handover {
                from: interval.owner,
                inode: root,
                generation: interval.generation + 1,
            }),
        };
        if let Some(Err(why)) = handover.as_ref().map(|one| self.check_not_migrating(one.from)) {
            return OrderReply::Refused(why);
        }
        let entry = Ministry::new(members.to_vec(), root, path.to_owned());
        self.add_ministry(Ministry { handover, ..entry }, pool);
        OrderReply::Done
    }

    fn add_ministry(&mut self, entry: Ministry, pool: PoolId) {
        self.last_ministry = self.next_ministry();
        self.ministries.insert(self.last_ministry, entry);
        for _ in 0..ministry_types::limits::INODE_RANGES_AHEAD {
            self.grant_range(self.last_ministry, pool);
        }
    }

    fn appoint(&mut self, id: MinistryId, minister: NodeId, succeeds: Epoch) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        if ministry.epoch != succeeds {
            return refused("there is a newer appointment");
        }
        if !ministry.members.contains(&minister) && !ministry.wanted_members().contains(&minister) {
            return refused("only a member can become minister");
        }
        self.last_epoch = self.last_epoch.next();
        ministry.epoch = self.last_epoch;
        ministry.minister = Some(minister);
        ministry.condition = match &ministry.handover {
            Some(_) => MinistryCondition::Forming("its directory is being handed over".to_owned()),
            None => MinistryCondition::Governed,
        };
        OrderReply::Epoch(self.last_epoch)
    }

    fn complete_handover(&mut self, id: MinistryId) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        let Some(handover) = ministry.handover.take() else {
            return refused("there is no such pending handover");
        };
        ministry.condition = MinistryCondition::Governed;
        let end = InodeId(handover.inode.0 + 1);
        let generation = self.assign(handover.inode, end, id);
        assert!(generation >= handover.generation, "generations of an interval only grow");
        OrderReply::Done
    }

    /// Gives numbers to a ministry. Returns their generation.
    fn assign(&mut self, first: InodeId, end: InodeId, owner: MinistryId) -> u64 {
        if !self.can_migrate() {
            return self.ownership.assign(first, end, owner);
        }
        let numbers: InodeSet = std::iter::once(first..end).collect();
        self.ownership.transfer(&numbers, owner, self.map_version.0);
        self.map_version.0
    }

    fn grant_range(&mut self, ministry: MinistryId, pool: PoolId) {
        let std::ops::Range { start: first, end } = if self.can_migrate() {
            self.ranges_granted += 1;
            pool.inode_range_after(self.next_range, self.ranges_granted - 1)
        } else {
            self.next_range += 1;
            pool.inode_range(self.next_range - 1)
        };
        self.assign(first, end, ministry);
        if let Some(known) = self.ministries.get_mut(&ministry) {
            known.ranges.push((first, end));
        }
    }
}

fn reply(result: Result<(), String>) -> OrderReply {
    result.map_or_else(OrderReply::Refused, |()| OrderReply::Done)
}

fn refused(why: &str) -> OrderReply {
    OrderReply::Refused(why.to_owned())
}

#[cfg(test)]
mod tests {
    use ministry_types::balance::{BalanceOrder, Mode};
    use ministry_types::migration::{BatchNumber, MigrationKind};

    use super::*;
    use crate::government::NewMigration;

    fn profile() -> NodeProfile {
        NodeProfile {
            address: "127.0.0.1:1".parse().unwrap(),
            metrics_address: None,
            failure_domain: String::new(),
            offers_metadata: true,
            storage_weight: 1.0,
            version: String::new(),
            feature_level: 1,
            stores: None,
        }
    }

    fn give(government: &mut Government, order: Order) -> OrderReply {
        let index = LogIndex(government.map_version.0 + 1);
        let proposal = Proposal {
            president: NodeId::default(),
            time: Timestamp(5),
            reason: "test".to_owned(),
            order,
        };
        let read_back = Proposal::decode(&proposal.encode()).unwrap();
        government.apply(index, &read_back).0
    }

    fn with_root_ministry() -> Government {
        let mut government = Government::default();
        for i in 0..3 {
            give(&mut government, Order::Register { node: NodeId([i; 32]), profile: profile() });
        }
        let order = Order::CreateMinistry {
            ministry: MinistryId::ROOT,
            members: (0..3).map(|i| NodeId([i; 32])).collect(),
            root: InodeId::ROOT,
            path: "/".to_owned(),
        };
        assert_eq!(give(&mut government, order), OrderReply::Done);
        government
    }

    #[test]
    fn an_appointment_that_was_overtaken_is_refused() {
        let mut government = with_root_ministry();
        let appoint = |minister, succeeds| Order::Appoint {
            ministry: MinistryId::ROOT,
            minister: NodeId([minister; 32]),
            succeeds: Epoch(succeeds),
        };
        assert_eq!(give(&mut government, appoint(0, 0)), OrderReply::Epoch(Epoch(1)));
        assert!(matches!(give(&mut government, appoint(1, 0)), OrderReply::Refused(_)));
        assert_eq!(government.ministries()[&MinistryId::ROOT].minister, Some(NodeId([0; 32])));
        assert!(matches!(give(&mut government, appoint(9, 1)), OrderReply::Refused(_)));
    }

    #[test]
    fn a_token_is_used_once_and_a_repeated_try_of_the_same_key_is_answered() {
        let mut government = Government::default();
        let invite = Order::Invite {
            id: "t".to_owned(),
            secret_hash: vec![1],
            role: Role::Node,
            expires: Timestamp(10),
        };
        give(&mut government, invite);
        let node = |i| Subject::Node(NodeId([i; 32]));
        let mut enrol =
            |i| give(&mut government, Order::Enrol { id: "t".to_owned(), subject: node(i) });
        assert_eq!(enrol(1), OrderReply::Enrolment(Enrolment::Accepted));
        assert_eq!(enrol(1), OrderReply::Enrolment(Enrolment::Accepted));
        assert_eq!(enrol(2), OrderReply::Enrolment(Enrolment::Used(node(1))));
    }

    #[test]
    fn open_tokens_are_bounded_and_expired_ones_do_not_count() {
        let mut government = Government::default();
        let mut invite = |number: usize, time, expires| {
            let order = Order::Invite {
                id: number.to_string(),
                secret_hash: vec![1],
                role: Role::Client,
                expires: Timestamp(expires),
            };
            government.carry_out(&order, Timestamp(time))
        };
        for number in 0..JOIN_TOKENS_MAX {
            assert_eq!(invite(number, 1, if number == 0 { 5 } else { 9 }), OrderReply::Done);
        }
        let refused = invite(JOIN_TOKENS_MAX, 4, 9);
        assert!(matches!(&refused, OrderReply::Refused(why) if why.contains("too many")));
        assert_eq!(invite(JOIN_TOKENS_MAX, 5, 9), OrderReply::Done, "one has expired");
        assert!(matches!(invite(JOIN_TOKENS_MAX + 1, 5, 9), OrderReply::Refused(_)));
    }

    #[test]
    fn a_handed_over_directory_is_cut_out_of_its_old_owner_with_a_larger_generation() {
        let mut government = with_root_ministry();
        assert_eq!(government.ownership().owner(InodeId::ROOT), Some(MinistryId::ROOT));
        let order = Order::CreateMinistry {
            ministry: MinistryId(2),
            members: (0..3).map(|i| NodeId([i; 32])).collect(),
            root: InodeId(77),
            path: "/b".to_owned(),
        };
        assert_eq!(give(&mut government, order), OrderReply::Done);
        assert_eq!(government.ownership().owner(InodeId(77)), Some(MinistryId::ROOT));
        let complete = Order::CompleteHandover { ministry: MinistryId(2) };
        assert_eq!(give(&mut government, complete), OrderReply::Done);
        let owner = |inode| government.ownership().owner(InodeId(inode));
        assert_eq!(owner(77), Some(MinistryId(2)));
        assert_eq!((owner(76), owner(78)), (Some(MinistryId(1)), Some(MinistryId(1))));
        let ranges = &government.ministries()[&MinistryId(2)].ranges;
        assert!(ranges.iter().all(|(first, _)| owner(first.0) == Some(MinistryId(2))));
    }

    #[test]
    fn maps_ranges_and_records_stay_right_from_level_1_on() {
        let mut state = with_root_ministry();
        let (members, path) =
            (state.ministries[&MinistryId::ROOT].members.clone(), "/a".to_owned());
        let [one, two, three, four] = [1, 2, 3, 4].map(MinistryId);
        let create = |ministry: MinistryId| Order::CreateMinistry {
            ministry,
            members: members.clone(),
            root: InodeId(10 * ministry.0),
            path: path.clone(),
        };
        let split = NewMigration {
            kind: MigrationKind::Split,
            source: one,
            target: four,
            members: members.clone(),
            roots: vec![InodeId(50)],
            path: path.clone(),
            options: Default::default(),
        };
        let early = give(&mut state, Order::BeginMigration(split.clone()));
        assert_eq!(early, refused("the order needs feature level 2"));
        let (numbers, spare) = (InodeSet::of([InodeId(50)]), NodeId([7; 32]));
        let (mut store, mut earlier) = (BTreeMap::new(), vec![ClusterMap::default(), state.map()]);
        // Each order with the tags of the records that it writes, and the intervals that a client gets.
        for (order, tags, intervals) in [
            (create(two), "s", 4),
            (Order::CompleteHandover { ministry: two }, "s", 6),
            (create(three), "s", 8),
            (Order::SetLevel { level: FeatureLevel(2) }, "lrmhcbos", 5),
            (Order::CompleteHandover { ministry: three }, "os", 1),
            (Order::GrantRange { ministry: three }, "ros", 1),
            (Order::BeginMigration(split), "rmos", 1),
            (Order::AbortBatch { batch: BatchNumber(11) }, "ms", 0),
            (Order::CommitBatch { batch: BatchNumber(12), numbers, inodes: 1, left: 0 }, "mos", 1),
            (Order::EndMigration { migration: MapVersion(11), remainder: None }, "mhs", 0),
            (Order::Register { node: spare, profile: profile() }, "s", 0),
            (Order::SetLearners { ministry: one, learners: [spare].into() }, "cs", 0),
            (Order::Balance(BalanceOrder::SetMode(Mode::Off)), "bs", 0),
        ] {
            let (before, word) = (state.clone(), order.word());
            give(&mut state, order);
            let written = state.changed_records(&before);
            assert_eq!(
                String::from_iter(written.iter().map(|(tag, _)| *tag as char)),
                tags,
                "{word}"
            );
            store.extend(written);
            assert_eq!(
                Government::from_records(|tag| Ok(store.get(&tag).cloned())).unwrap(),
                state
            );
            let changes = |known| state.map_since(known).unwrap().ownership;
            assert_eq!(changes(before.map_version).intervals().len(), intervals, "{word}");
            for old in &earlier {
                assert_eq!(old.ownership.with_changes(&changes(old.version)), state.ownership);
            }
            earlier.push(state.map());
        }
        let ranges = Vec::from_iter(state.routing().ranges.into_values().flatten());
        assert!(ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0), "{ranges:?}");
        assert_eq!(ranges.last().map(|(first, end)| end.0 - first.0), Some(1 << 34));
    }

    #[test]
    fn a_state_of_format_3_is_read() {
        use crate::government::order::{decode, encode};
        let state = Government { revoked: ["ab".to_owned()].into(), ..Government::default() };
        let mut bytes = encode(&state);
        bytes[0] = 3;
        bytes.truncate(bytes.len() - 6);
        assert!(bytes.ends_with(b"ab"), "the revoked certificates were its last field");
        assert_eq!(decode::<Government>(&bytes).unwrap(), state);
    }
}
