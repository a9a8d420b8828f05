//! The order that revives ministries and the cluster log. See `docs/design/revival.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_types::inode_set::InodeSet;
use ministry_types::limits::INODE_RANGES_AHEAD;
use ministry_types::placement::PlacementGroup;
use ministry_types::revival::{Fork, Revival};
use ministry_types::tiers::Pause;
use ministry_types::{LogIndex, MapVersion, MinistryId, NodeId, Term};

use super::Government;
use crate::order::RevivalOrder;

/// Map versions of one era. This and the next three exceed what lost orders can have used.
const ERA_VERSIONS: u64 = 1 << 40;
const SKIPPED_EPOCHS: u64 = 1_000_000_000;
const SKIPPED_MINISTRIES: u64 = 1000;
const SKIPPED_RANGES: u64 = SKIPPED_MINISTRIES * INODE_RANGES_AHEAD as u64;

impl Government {
    /// Returns the version of the map after the order at this index.
    pub(super) fn version_at(&self, index: LogIndex) -> MapVersion {
        MapVersion(self.era.0 * ERA_VERSIONS + index.0)
    }

    /// Returns the index of the last order.
    pub(super) fn order_index(&self) -> LogIndex {
        LogIndex(self.map_version.0 - self.era.0 * ERA_VERSIONS)
    }

    /// Returns the term in which a ministry's log was last revived. The voters of an older log are void.
    pub fn revived_in(&self, id: MinistryId) -> Option<Term> {
        Some(self.revivals.get(&id)?.fork?.term)
    }

    /// Returns the directories that are being handed over to new pools.
    pub fn handovers(&self) -> InodeSet {
        InodeSet::of(self.ministries.values().filter_map(|one| Some(one.handover.as_ref()?.inode)))
    }

    pub(super) fn revive(&mut self, order: &RevivalOrder) -> Result<(), String> {
        self.check_revival(order)?;
        Arc::make_mut(&mut self.tiers).pause(Pause::Revival);
        for node in &order.lost {
            self.revoke(&node.to_string());
            self.retire(*node);
        }
        let mut concerned = BTreeSet::from_iter(order.survivors.keys().copied());
        if let Some(elector) = order.elector {
            self.begin_era(elector);
            concerned.extend(self.ministries.keys());
        }
        for (owner, numbers) in &order.owners {
            self.ownership.transfer(numbers, *owner, self.map_version.0);
        }
        self.revive_groups(order);
        self.doubt_snapshots();
        for id in concerned {
            self.revive_ministry(id, order.survivors.get(&id).copied());
        }
        Ok(())
    }

    fn check_revival(&self, order: &RevivalOrder) -> Result<(), String> {
        let mut ministries = order.survivors.keys().chain(order.owners.keys());
        ministries.try_for_each(|id| self.ministry(*id).map(drop))?;
        let mut nodes = order.survivors.values().map(|(node, _)| *node).chain(order.elector);
        let is_gone = |node: &NodeId| !self.nodes.contains_key(node) || self.is_revoked(*node);
        if let Some(node) = nodes.find(is_gone) {
            return Err(format!("node {} is no longer in the cluster", node.short()));
        }
        match self.revivals.values().any(|revival| revival.version > order.planned_at) {
            true => Err("another revival came first".to_owned()),
            false => Ok(()),
        }
    }

    fn begin_era(&mut self, elector: NodeId) {
        self.electors = [elector].into();
        self.era = self.era.next();
        self.map_version.0 += ERA_VERSIONS;
        self.last_epoch.0 += SKIPPED_EPOCHS;
        self.last_ministry.0 += SKIPPED_MINISTRIES;
        self.ranges_granted += SKIPPED_RANGES;
    }

    /// Groups that have a member left are resumed by the president, as after any revocation.
    fn revive_groups(&mut self, order: &RevivalOrder) {
        self.last_epoch = self.last_epoch.next();
        for (pg, member) in &order.empty_groups {
            let is_lost =
                |old: &PlacementGroup| old.members.iter().all(|one| self.is_revoked(*one));
            if self.pgs.get(*pg).is_some_and(is_lost)
                && let Some(group) = PlacementGroup::new(self.last_epoch, vec![*member])
            {
                self.pgs.groups[pg.0 as usize] = group;
                self.departures.remove(pg);
                self.losses.insert(*pg, self.last_epoch);
            }
        }
    }

    fn revive_ministry(&mut self, id: MinistryId, survivor: Option<(NodeId, Term)>) {
        let earlier = self.revivals.get(&id).and_then(|revival| revival.fork);
        let fork = survivor.map(|(node, term)| self.fork(id, node, term)).or(earlier);
        let revival = Revival { version: self.map_version, handovers: self.handovers(), fork };
        self.revivals.insert(id, revival);
        if let Some(batch) = self.migration_of(id).map(|migration| migration.batch) {
            let _is_open = self.close_batch(batch);
        }
        // A minister carries the revival out when its reign begins.
        let ministry = &self.ministries[&id];
        if let Some(minister) = survivor.map(|(node, _)| node).or(ministry.minister) {
            self.appoint(id, minister, ministry.epoch);
        }
    }

    fn fork(&mut self, id: MinistryId, survivor: NodeId, term: Term) -> Fork {
        self.set_members(id, &[survivor].into());
        self.diverged.remove(&id);
        let (pool, old) = (self.ministries[&id].pool(), self.ministries[&id].ranges.len());
        for _ in 0..INODE_RANGES_AHEAD {
            self.grant_range(id, pool);
        }
        Fork { term, first_number: self.ministries[&id].ranges[old].0 }
    }
}
