//! Placement groups and their in-sync sets.

use std::collections::BTreeSet;

use ministry_types::format::FeatureLevel;
use ministry_types::placement::{GroupChange, PgMap, PlacementGroup};
use ministry_types::{Epoch, GroupRange, Incarnation, NodeId, PgId};

use super::{Government, refused};
use crate::order::OrderReply;

impl Government {
    /// Returns the placement groups.
    pub fn pgs(&self) -> &PgMap {
        &self.pgs
    }

    /// Returns the epoch in which a member has left the in-sync set of a group. `None`: it is in sync, never was, or left
    /// before format 6.
    pub fn departure(&self, pg: PgId, node: NodeId) -> Option<Epoch> {
        self.departures.get(&pg)?.get(&node).copied()
    }

    pub(super) fn set_placement(&mut self, groups: &[Vec<(NodeId, Incarnation)>]) -> OrderReply {
        if self.pools.ranges().splits() > 0 {
            return refused("the placement groups have split");
        }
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

    /// Returns whether a group can split now. It must be whole and not moving, so that no member has to catch up with a
    /// group that no longer exists.
    pub fn can_split(&self, pg: PgId) -> bool {
        let is_settled = |group: &PlacementGroup| {
            group.is_whole() && group.members.len() <= self.pools.of_group(pg).max
        };
        self.level >= FeatureLevel(2)
            && self.pgs.get(pg).is_some_and(is_settled)
            && self.pools.range(pg).halves().is_some()
    }

    pub(super) fn split_groups(&mut self, groups: &[(PgId, Epoch)]) -> OrderReply {
        let (epoch, before) = (self.last_epoch.next(), self.pgs.groups.len());
        for &(pg, from) in groups {
            if !self.can_split(pg) || self.pgs.groups[pg.0 as usize].epoch != from {
                continue;
            }
            let [lower, upper] = self.pools.range(pg).halves().expect("it can split");
            let group = &mut self.pgs.groups[pg.0 as usize];
            // The master takes both halves over, which ends all requests for the whole group.
            (group.epoch, group.master_since) = (epoch, epoch);
            let half = group.clone();
            self.pools.set_range(pg, lower);
            let added = self.add_group(half, upper);
            if let Some(&verifier) = self.losses.get(&pg) {
                self.losses.insert(added, verifier);
            }
        }
        if self.pgs.groups.len() == before {
            return refused("none of these placement groups can split now");
        }
        self.last_epoch = epoch;
        OrderReply::Epoch(epoch)
    }

    /// Returns whether a member that is away has left since the group got its write verifier.
    pub fn has_left_under_verifier(&self, pg: PgId) -> bool {
        self.departures.get(&pg).and_then(|left| left.values().max()) > self.losses.get(&pg)
    }

    pub(super) fn add_group(&mut self, group: PlacementGroup, range: GroupRange) -> PgId {
        let pg = PgId(self.pgs.groups.len() as u32);
        self.pgs.groups.push(group);
        self.pools.set_range(pg, range);
        pg
    }

    pub(super) fn change_groups(
        &mut self,
        changes: &[GroupChange],
        losses: &BTreeSet<PgId>,
    ) -> OrderReply {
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
}
