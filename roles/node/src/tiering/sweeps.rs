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
