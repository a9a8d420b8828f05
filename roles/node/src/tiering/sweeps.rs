//! Keeps track of the deletions that go to all nodes. Their callers repeat them for as long as any node is down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_wire::fragments::FragmentName;
use tokio::time::Instant;

/// Time after which a node that has given up its identity is in the map with its new one.
const REJOINS_WITHIN: Duration = Duration::from_secs(30);
/// Further deletions are sent again each time.
const SWEPT_MAX: usize = 1 << 18;
/// With more holders, the waits of all begin anew.
const DEPARTED_MAX: usize = 4096;

/// See the module.
#[derive(Default)]
pub(super) struct Sweeps {
    alive: Vec<NodeId>,
    /// What all of those nodes have deleted.
    swept: BTreeSet<FragmentName>,
    /// When each holder was last seen down, or first found to have left.
    departed: BTreeMap<NodeId, Instant>,
}

impl Sweeps {
    /// Returns the nodes that have yet to delete a fragment, and whether no other one can have it.
    pub fn begin(
        &mut self,
        map: &ClusterMap,
        holder: NodeId,
        name: FragmentName,
        now: Instant,
    ) -> (Vec<NodeId>, bool) {
        let with = |condition| {
            map.nodes.iter().filter(move |(_, of)| of.condition == condition).map(|(node, _)| *node)
        };
        let alive = Vec::from_iter(with(NodeCondition::Alive));
        if self.alive != alive {
            (self.alive, self.swept) = (alive.clone(), BTreeSet::new());
        }
        if map.nodes.get(&holder).is_some_and(|of| of.condition == NodeCondition::Down) {
            self.departed.remove(&holder);
        }
        if self.departed.len() > DEPARTED_MAX {
            self.departed.clear();
        }
        let since = *self.departed.entry(holder).or_insert(now);
        let is_final = with(NodeCondition::Down).next().is_none() && now - since >= REJOINS_WITHIN;
        (if self.swept.contains(&name) { Vec::new() } else { alive }, is_final)
    }

    /// Records that these nodes have deleted it.
    pub fn end(&mut self, nodes: &[NodeId], name: FragmentName) {
        if nodes == self.alive && self.swept.len() < SWEPT_MAX {
            self.swept.insert(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::cold::SegmentId;
    use ministry_types::government::{NodeEntry, NodeProfile};

    use super::*;

    const NAME: FragmentName = (SegmentId([1; 16]), 0);

    fn map(conditions: &[NodeCondition]) -> ClusterMap {
        let profile = NodeProfile {
            address: ([127, 0, 0, 1], 1).into(),
            metrics_address: None,
            failure_domain: String::new(),
            offers_metadata: false,
            storage_weight: 1.0,
            version: String::new(),
            feature_level: 4,
            stores: None,
        };
        let entry = |(number, &condition)| {
            let profile = profile.clone();
            (
                NodeId([number; 32]),
                NodeEntry { profile, condition, elector: false, draining: false, share: 100 },
            )
        };
        ClusterMap { nodes: (1..).zip(conditions).map(entry).collect(), ..ClusterMap::default() }
    }

    #[test]
    fn a_deletion_is_final_only_when_each_successor_has_had_it() {
        use NodeCondition::{Alive, Down, Revoked};
        let (mut sweeps, start) = (Sweeps::default(), Instant::now());
        let mut sweep = |conditions: &[NodeCondition], waits: u32| {
            let now = start + REJOINS_WITHIN * waits;
            let (nodes, is_final) = sweeps.begin(&map(conditions), NodeId([1; 32]), NAME, now);
            sweeps.end(&nodes, NAME);
            (nodes.len(), is_final)
        };
        assert_eq!(sweep(&[Down, Alive], 0), (1, false));
        assert_eq!(sweep(&[Down, Alive], 1), (0, false));
        assert_eq!(sweep(&[Revoked, Alive], 1), (0, false), "it can be joining again");
        assert_eq!(sweep(&[Revoked, Alive, Down], 2), (0, false));
        assert_eq!(sweep(&[Revoked, Alive, Alive], 2), (2, true));
    }
}
