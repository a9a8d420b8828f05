//! Moves placement groups to other nodes: away from nodes that are gone for good or drained, and to
//! new ones.
//!
//! Weighted rendezvous hashing ([`ministry_types::placement`]) says which nodes should have a group.
//! Where another one should, it becomes an additional member. Its master brings it up to date, like a
//! member that was away. When it is in sync, a superfluous member leaves. So a move does not
//! reduce the number of replicas.
//!
//! # Invariants
//!
//! Members change one by one, and only when the master knows the last change. A member that is in
//! sync leaves only when enough others are. Groups with the fewest replicas come first. A node
//! receives at most [`RECEIVED_AT_ONCE`] groups at a time, or [`HEALED_AT_ONCE`].
//!
//! # Failure modes
//!
//! If there are too few other nodes, a group shrinks to the minimum of its pool, and then stays where it is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::government::NodeCondition;
use ministry_types::placement::{Candidate, GroupChange, PlacementGroup, members};
use ministry_types::{Incarnation, NodeId, PgId};

use super::view::{Decision, View};
use crate::government::Order;

/// A silent node that has no complete data leaves a group with an additional member after this time,
/// because it counts for the majorities there.
const USELESS_AFTER: Duration = Duration::from_secs(30);
/// Number of groups that one node receives at the same time.
const RECEIVED_AT_ONCE: usize = 2;
/// The same for groups that lack a replica. Clients are slower meanwhile, but data is at risk for less time.
const HEALED_AT_ONCE: usize = 8;

/// Returns the changes of members that are due.
pub fn plan(view: &View<'_>) -> Option<Decision> {
    let groups = &view.government.pgs().groups;
    let mut mover = Mover::new(view);
    for group in groups {
        for node in group.members.iter().filter(|node| !group.in_sync.contains_key(node)) {
            *mover.received.entry(*node).or_default() += 1;
        }
    }
    let mut order: Vec<(usize, &PlacementGroup)> = groups.iter().enumerate().collect();
    order.sort_by_key(|(pg, group)| (group.in_sync.len(), *pg));
    let changes: Vec<GroupChange> = order
        .into_iter()
        .filter_map(|(pg, group)| {
            let (members, in_sync) = mover.next(PgId(pg as u32), group)?;
            let (pg, from, master) = (PgId(pg as u32), group.epoch, group.master);
            Some(GroupChange { pg, from, members, master, in_sync })
        })
        .collect();
    let reason = mover.reasons.into_iter().collect::<Vec<_>>().join("; ");
    let losses = Default::default();
    (!changes.is_empty())
        .then_some(Decision { order: Order::ChangeGroups { changes, losses }, reason })
}

/// Returns how many groups each node will receive after those that it is receiving now.
pub fn queued(view: &View<'_>) -> BTreeMap<NodeId, u32> {
    let (mover, mut queued) = (Mover::new(view), BTreeMap::new());
    for (pg, group) in view.government.pgs().iter() {
        for node in mover.wanted(pg, group).into_iter().filter(|node| !group.members.contains(node))
        {
            *queued.entry(node).or_default() += 1;
        }
    }
    queued
}

/// Returns the nodes that should store data.
pub(super) fn candidates(view: &View<'_>) -> Vec<Candidate> {
    let nodes = view.government.nodes().filter(|(node, _, condition)| {
        *condition != NodeCondition::Revoked
            && !view.government.is_draining(*node)
            && view.useless_for(*node) < view.recovery.move_data_after.get()
    });
    nodes
        .map(|(node, profile, _)| Candidate {
            node,
            failure_domain: profile.failure_domain.clone(),
            weight: profile.storage_weight * (f64::from(view.government.share(node)) / 100.0),
        })
        .collect()
}

/// Returns whether a tenth of the node's disk is free, as far as known.
pub(super) fn has_room(view: &View<'_>, node: NodeId) -> bool {
    let last = view.last_reports.get(&node).and_then(|last| last.report.as_ref());
    last.is_none_or(|report| report.disk.available_bytes >= report.disk.total_bytes / 10)
}

struct Mover<'a> {
    view: &'a View<'a>,
    candidates: Vec<Candidate>,
    /// Number of groups that each node is receiving.
    received: BTreeMap<NodeId, usize>,
    reasons: BTreeSet<String>,
}

impl<'a> Mover<'a> {
    fn new(view: &'a View<'a>) -> Mover<'a> {
        Mover {
            view,
            candidates: candidates(view),
            received: BTreeMap::new(),
            reasons: BTreeSet::new(),
        }
    }

    /// Returns the next members of a group, if they change now.
    fn next(
        &mut self,
        pg: PgId,
        group: &PlacementGroup,
    ) -> Option<(Vec<NodeId>, BTreeMap<NodeId, Incarnation>)> {
        let last = self.view.last_reports.get(&group.master).filter(|last| last.answers())?;
        let knows_members = last.report.as_ref()?.storage.epoch >= group.epoch;
        if !knows_members {
            return None;
        }
        let wanted = self.wanted(pg, group);
        if wanted == group.members {
            return None;
        }
        let (mut members, mut in_sync) = (group.members.clone(), group.in_sync.clone());
        let replication = self.view.government.pools().of_group(pg);
        let is_useless = |node: &NodeId| {
            !in_sync.contains_key(node) && self.view.useless_for(*node) >= USELESS_AFTER
        };
        if let Some(place) =
            members.iter().position(is_useless).filter(|_| members.len() > replication.max)
        {
            let node = members.remove(place).short();
            self.reasons.insert(format!("node {node} does not answer and has no complete data"));
            return Some((members, in_sync));
        }
        if wanted.len() < replication.nodes_min().min(group.members.len()) {
            return None;
        }
        let is_superfluous = |node: &&NodeId| !wanted.contains(node) && **node != group.master;
        if members.len() > wanted.len() {
            let mut superfluous = members.iter().copied().filter(|node| is_superfluous(&node));
            let lacks_data = |node: &NodeId| !in_sync.contains_key(node);
            let leaving = if in_sync.len() > wanted.len() {
                superfluous.next()
            } else if wanted.iter().all(|node| members.contains(node) && !lacks_data(node)) {
                superfluous.find(lacks_data)
            } else if wanted.iter().any(|node| !members.contains(node)) {
                // Another node is wanted now, and takes the place of one without the data.
                superfluous.find(lacks_data)
            } else {
                None
            };
            // A superfluous master is sorted to the end below, and leaves when it is a slave.
            if let Some(leaving) = leaving {
                members.retain(|node| *node != leaving);
                in_sync.remove(&leaving);
                self.reasons.insert(format!("node {} is not needed any more", leaving.short()));
            }
        } else if let Some(new) = wanted.iter().find(|node| !members.contains(node)) {
            let received = self.received.entry(*new).or_default();
            let most =
                if in_sync.len() < replication.max { HEALED_AT_ONCE } else { RECEIVED_AT_ONCE };
            if *received >= most || !self.view.answers(*new) {
                return None;
            }
            *received += 1;
            members.push(*new);
            self.reasons.insert(self.why(*new, &members, &wanted));
        }
        // The first member is the preferred master.
        let place = |node: &NodeId| wanted.iter().position(|other| other == node);
        let is_same = members == group.members;
        members.sort_by_key(|node| place(node).unwrap_or(usize::MAX));
        if is_same && members != group.members {
            self.reasons.insert("other members are preferred as masters".to_owned());
        }
        (members != group.members).then_some((members, in_sync))
    }

    /// Returns the nodes that should have the group. A full disk receives none.
    fn wanted(&self, pg: PgId, group: &PlacementGroup) -> Vec<NodeId> {
        let can_have = |candidate: &&Candidate| {
            group.members.contains(&candidate.node) || has_room(self.view, candidate.node)
        };
        members(
            pg,
            self.candidates.iter().filter(can_have),
            self.view.government.pools().of_group(pg).max,
        )
    }

    /// Returns why a node becomes a member.
    fn why(&self, new: NodeId, members: &[NodeId], wanted: &[NodeId]) -> String {
        let new = new.short();
        match members.iter().find(|node| !wanted.contains(node)) {
            Some(old) if self.view.government.is_draining(*old) => {
                format!("node {new} replaces node {}, which is drained", old.short())
            }
            Some(old)
                if self.view.useless_for(*old) >= self.view.recovery.move_data_after.get() =>
            {
                let minutes = self.view.useless_for(*old).as_secs() / 60;
                let old = old.short();
                format!("node {new} replaces node {old}, which has not answered for {minutes} min")
            }
            Some(old) if self.view.government.share(*old) < 100 => {
                format!("node {new} relieves node {}, whose disk was nearly full", old.short())
            }
            _ => format!("node {new} gets its share of the data"),
        }
    }
}
