//! Placement of chunks on storage nodes: computed, with no table of files.
//!
//! A hash of (inode, chunk number) selects the group of a chunk within its pool. The president
//! chooses the members of each group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::fencing::Epoch;
use crate::ids::{Incarnation, NodeId, PgId};
use crate::limits::PLACEMENT_GROUPS;
use crate::pools::{PoolId, Pools};
pub use crate::shards::mix;

/// A placement group (PG): nodes that store the same part of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementGroup {
    /// Grows with each change of the group.
    pub epoch: Epoch,
    /// The epoch in which the present master was chosen. It accepts requests from here on.
    pub master_since: Epoch,
    /// The member that orders the changes. The others are its slaves.
    pub master: NodeId,
    /// The members. The first one is the preferred master.
    pub members: Vec<NodeId>,
    /// The members that have every acknowledged change, each with the process that has them. A
    /// restarted node may have lost some.
    pub in_sync: BTreeMap<NodeId, Incarnation>,
    /// The members that were in sync and are not now.
    pub away: BTreeMap<NodeId, Absence>,
}

/// A member that has left the in-sync set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// Its process, which had every acknowledged change when it left.
    pub process: Incarnation,
    /// The members that have been in sync since then. They know what the absent one may lack.
    pub witnesses: BTreeSet<NodeId>,
}

/// A change of a placement group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChange {
    /// The group.
    pub pg: PgId,
    /// The epoch for which this was decided. If the group has another one, the change is outdated.
    pub from: Epoch,
    /// The new members. At most one is added or removed, and then the master stays.
    pub members: Vec<NodeId>,
    /// The new master.
    pub master: NodeId,
    /// The new in-sync members.
    pub in_sync: BTreeMap<NodeId, Incarnation>,
}

impl PlacementGroup {
    /// Creates a group whose members are all in sync. The first one is master.
    pub fn new(epoch: Epoch, members: Vec<(NodeId, Incarnation)>) -> Option<PlacementGroup> {
        let (master, _) = *members.first()?;
        let in_sync = members.iter().copied().collect();
        let members = members.into_iter().map(|(node, _)| node).collect();
        let away = BTreeMap::new();
        Some(PlacementGroup { epoch, master_since: epoch, master, members, in_sync, away })
    }

    /// Returns whether the node is a member, but not the master.
    pub fn is_slave(&self, node: NodeId) -> bool {
        self.master != node && self.members.contains(&node)
    }

    /// Returns the slaves, in the order of the members.
    pub fn slaves(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().copied().filter(|node| *node != self.master)
    }

    /// Returns whether all members are in sync.
    pub fn is_whole(&self) -> bool {
        self.in_sync.len() == self.members.len()
    }

    /// Returns whether a request that names this epoch is for the present master. The in-sync set
    /// may have changed since.
    pub fn accepts(&self, epoch: Epoch) -> bool {
        (self.master_since..=self.epoch).contains(&epoch)
    }

    /// Returns whether the change can be applied: it is not outdated, and the master is one of the
    /// members that were in sync before and stay so. No other member has all acknowledged changes.
    ///
    /// Members change one by one, so that any majority of the old ones has a node in common with any
    /// majority of the new ones. Masters need a majority to read.
    pub fn can_change(&self, change: &GroupChange) -> bool {
        let old: BTreeSet<_> = self.members.iter().collect();
        let new: BTreeSet<_> = change.members.iter().collect();
        let moved = old.symmetric_difference(&new).count();
        self.epoch == change.from
            && new.len() == change.members.len()
            && (moved == 0 || (moved == 1 && change.master == self.master))
            && self.in_sync.contains_key(&change.master)
            && change.in_sync.contains_key(&change.master)
            && change.in_sync.keys().all(|node| new.contains(node))
    }

    /// Returns whether the group cannot go on without members that are lost for good: these are all that were in sync,
    /// or the others are no majority.
    pub fn is_stranded(&self, is_lost: impl Fn(NodeId) -> bool) -> bool {
        let left = self.members.iter().filter(|node| !is_lost(**node)).count();
        self.in_sync.keys().all(|node| is_lost(*node)) || 2 * left <= self.members.len()
    }

    /// Returns whether the change lets a stranded group go on: the lost members leave, and one of the others begins anew
    /// with what it has. It must have been in sync, if any of them was.
    pub fn can_resume(&self, change: &GroupChange, is_lost: impl Fn(NodeId) -> bool) -> bool {
        let has_all = self.in_sync.contains_key(&change.master);
        self.epoch == change.from
            && self.is_stranded(&is_lost)
            && change.members.iter().eq(self.members.iter().filter(|node| !is_lost(**node)))
            && change.members.contains(&change.master)
            && change.in_sync.keys().eq([&change.master])
            && (has_all || self.in_sync.keys().all(|node| is_lost(*node)))
    }

    /// Applies a change for which [`PlacementGroup::can_change`] or [`PlacementGroup::can_resume`] is true.
    pub fn change(&mut self, change: &GroupChange, epoch: Epoch) {
        // A restarted master begins anew: it has forgotten what was under way.
        let stays = change.in_sync.get(&self.master) == self.in_sync.get(&self.master);
        if change.master != self.master || !stays {
            self.master_since = epoch;
        }
        self.away = self.away_after(change);
        self.epoch = epoch;
        self.members = change.members.clone();
        self.master = change.master;
        self.in_sync = change.in_sync.clone();
    }

    fn away_after(&self, change: &GroupChange) -> BTreeMap<NodeId, Absence> {
        let stays =
            |(node, process): &(&NodeId, &Incarnation)| change.in_sync.get(node) == Some(process);
        let stayed: BTreeSet<NodeId> =
            self.in_sync.iter().filter(stays).map(|(node, _)| *node).collect();
        let mut away = self.away.clone();
        for absence in away.values_mut() {
            absence.witnesses.retain(|node| stayed.contains(node));
        }
        // After a restart of all, the new master has the regions of its disk that may differ.
        let witnesses = match stayed.is_empty() {
            true => BTreeSet::from([change.master]),
            false => stayed,
        };
        away.extend(self.in_sync.iter().map(|(node, process)| {
            (*node, Absence { process: *process, witnesses: witnesses.clone() })
        }));
        away.retain(|node, _| change.members.contains(node) && !change.in_sync.contains_key(node));
        away
    }
}

/// All placement groups of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct PgMap {
    /// Indexed by [`PgId`]. Empty before there are enough nodes.
    pub groups: Vec<PlacementGroup>,
}

impl PgMap {
    /// Returns all groups with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (PgId, &PlacementGroup)> {
        (0..).map(PgId).zip(&self.groups)
    }

    /// Returns a group by its number.
    pub fn get(&self, pg: PgId) -> Option<&PlacementGroup> {
        self.groups.get(pg.0 as usize)
    }
}

impl Pools {
    /// Returns the number of shards of all pools.
    pub fn shards(&self, pgs: &PgMap) -> u32 {
        pgs.groups.len().saturating_sub(self.ranges().splits()) as u32
    }

    /// Returns the pools that exist.
    pub fn ids(&self, pgs: &PgMap) -> impl Iterator<Item = PoolId> + use<> {
        (0..self.shards(pgs).div_ceil(PLACEMENT_GROUPS) as u8).map(PoolId)
    }

    /// Returns the groups of a pool; none if it does not exist.
    pub fn groups<'a>(
        &'a self,
        pgs: &'a PgMap,
        pool: PoolId,
    ) -> impl Iterator<Item = (PgId, &'a PlacementGroup)> {
        pgs.iter().filter(move |(pg, _)| self.pool_of(*pg) == pool)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> PlacementGroup {
        let members = (1..=3).map(|i| (NodeId([i; 32]), Incarnation(u64::from(i)))).collect();
        PlacementGroup::new(Epoch(5), members).unwrap()
    }

    fn change(group: &PlacementGroup, master: u8, in_sync: &[(u8, u64)]) -> GroupChange {
        let in_sync = in_sync.iter().map(|(i, number)| (NodeId([*i; 32]), Incarnation(*number)));
        let (pg, master) = (PgId(0), NodeId([master; 32]));
        let members = group.members.clone();
        GroupChange { pg, from: group.epoch, members, master, in_sync: in_sync.collect() }
    }

    #[test]
    fn only_a_member_that_was_in_sync_becomes_master() {
        let mut group = group();
        let without_third = change(&group, 1, &[(1, 1), (2, 2)]);
        assert!(group.can_change(&without_third));
        group.change(&without_third, Epoch(6));
        assert_eq!(group.master_since, Epoch(5), "the master goes on");
        assert!(group.accepts(Epoch(5)) && group.accepts(Epoch(6)) && !group.accepts(Epoch(7)));
        assert!(!group.can_change(&without_third), "it is outdated");
        assert!(!group.can_change(&change(&group, 3, &[(2, 2), (3, 9)])), "it lacks changes");
        assert!(!group.can_change(&change(&group, 1, &[(2, 2)])), "the master must be in sync");
        assert!(!group.can_change(&change(&group, 1, &[(1, 1), (7, 7)])), "no member");
        let second = change(&group, 2, &[(2, 2)]);
        assert!(group.can_change(&second));
        group.change(&second, Epoch(8));
        assert!(group.accepts(Epoch(8)) && !group.accepts(Epoch(6)));
        let restarted = change(&group, 2, &[(2, 77)]);
        assert!(group.can_change(&restarted));
        group.change(&restarted, Epoch(9));
        assert!(!group.accepts(Epoch(8)), "a restarted master begins anew");
    }

    #[test]
    fn only_members_that_were_in_sync_ever_since_know_what_an_absent_one_lacks() {
        let mut group = group();
        let mut step = |master, in_sync: &[(u8, u64)]| {
            let change = change(&group, master, in_sync);
            assert!(group.can_change(&change));
            group.change(&change, Epoch(group.epoch.0 + 1));
            let away = group.away.iter().map(|(node, absence)| {
                let witnesses = absence.witnesses.iter().map(|node| node.0[0]).collect::<Vec<_>>();
                (node.0[0], absence.process.0, witnesses)
            });
            away.collect::<Vec<_>>()
        };
        assert_eq!(step(1, &[(1, 1), (2, 2)]), [(3, 3, vec![1, 2])]);
        assert_eq!(step(1, &[(1, 1)]), [(2, 2, vec![1]), (3, 3, vec![1])]);
        assert_eq!(step(1, &[(1, 1), (2, 22)]), [(3, 3, vec![1])], "2 has missed changes too");
        assert_eq!(step(2, &[(2, 22)]), [(1, 1, vec![2]), (3, 3, vec![])]);
        assert_eq!(step(2, &[(2, 22), (1, 11), (3, 33)]), []);
        let restarted = [(1, 11, vec![2]), (3, 33, vec![2])];
        assert_eq!(step(2, &[(2, 222)]), restarted, "its disk says what may differ");
    }

    #[test]
    fn members_change_one_by_one_and_under_the_same_master() {
        let group = group();
        let in_sync = [(1, 1), (2, 2)];
        let with = |members: &[u8], master| {
            let members = members.iter().map(|i| NodeId([*i; 32])).collect();
            group.can_change(&GroupChange { members, ..change(&group, master, &in_sync) })
        };
        assert!(with(&[1, 2, 3, 4], 1) && with(&[1, 2], 1) && with(&[3, 2, 1], 2));
        assert!(!with(&[1, 2, 4], 1), "two majorities could have no node in common");
        assert!(!with(&[1, 2, 3, 4], 2), "the new master could not know the members");
        assert!(!with(&[1, 2, 3, 3], 1), "twice the same node");
        assert!(!with(&[1, 3], 1), "a node that is in sync is a member");
    }
}
