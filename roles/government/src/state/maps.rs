//! The parts of the state that clients and nodes route by.

use ministry_types::government::{ClusterMap, MinistryEntry, NodeEntry};
use ministry_types::routing::Routing;
use ministry_types::{Era, MapVersion};

use super::Government;

impl Government {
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

    /// Returns the era of the cluster.
    pub fn era(&self) -> Era {
        self.era
    }

    /// Returns the version after which a client with `known` needs all changes. `None`: it has them.
    pub fn base_of_update(&self, known: MapVersion) -> Option<MapVersion> {
        // At level 1, generations are no versions. A map of an earlier era may have lost orders.
        let is_comparable = self.can_migrate() && known >= self.version_at(Default::default());
        let since = if is_comparable { known } else { MapVersion(0) };
        (self.map_version > known).then_some(since)
    }

    /// Returns the cluster map with what only nodes need.
    pub fn routing(&self) -> Routing {
        Routing {
            map: self.map(),
            ranges: self.ministries.iter().map(|(id, one)| (*id, one.ranges.clone())).collect(),
            migrations: self.migrations.clone(),
            learners: self.learners.clone(),
            last_ministry: self.last_ministry,
            revivals: self.revivals.clone(),
            volumes: self.volumes.clone(),
            spreads: self.spreads().clone(),
            snapshots: self.snapshots.clone(),
            tiers: self.tiers.clone(),
            retention: self.retention.clone(),
            level: self.level,
            folder_level: self.folder_level(),
        }
    }
}
