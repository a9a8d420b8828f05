//! Placement groups and their in-sync sets.

use std::collections::BTreeSet;

use ministry_types::placement::{GroupChange, PgMap, PlacementGroup};
use ministry_types::{Epoch, Incarnation, NodeId, PgId};

use super::{Government, refused};
use crate::government::order::OrderReply;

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
