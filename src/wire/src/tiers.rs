//! The state of cold data, for operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::placement::PlacementGroup;
use ministry_types::tiers::{Code, ColdCensus, Tier, TierId, Tiers};
use serde::{Deserialize, Serialize};

/// Time limit of a node's test of a bucket.
pub const BUCKET_TEST_TIME_MAX: Duration = Duration::from_secs(10);

/// The tiers, and what is in them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdStatus {
    /// The tiers and the policies.
    pub tiers: Arc<Tiers>,
    /// The sum of all ministries. `None`: a minister has not answered, or has not counted yet.
    pub census: Option<ColdCensus>,
    /// Why nodes cannot use a tier.
    pub failures: BTreeMap<TierId, BTreeMap<NodeId, String>>,
    /// The degraded codes for whose repair too few nodes answer and have room, each with the reason.
    pub misfits: BTreeMap<TierId, String>,
}

impl ColdStatus {
    /// Says why cold data may become unreadable without a node.
    pub fn why_needed(&self, map: &ClusterMap, node: NodeId) -> Option<String> {
        let is_away = |other: &&NodeId| {
            let is_alive =
                map.nodes.get(other).is_some_and(|of| of.condition == NodeCondition::Alive);
            **other == node || !is_alive
        };
        let why = |(id, tier, _): (TierId, &Tier, _)| {
            let parity = usize::from(tier.code()?.parity);
            let Some(census) = &self.census else {
                return Some("a minister has not counted its fragments of cold data".to_owned());
            };
            let usage = census.tiers.get(&id).filter(|of| of.fragments.contains_key(&node))?;
            if usage.damaged_bytes > 0 {
                return Some(format!("the tier {} has damaged fragments", tier.name));
            }
            (usage.fragments.keys().filter(is_away).count() > parity)
                .then(|| format!("the tier {} would lack more than {parity} nodes", tier.name))
        };
        self.tiers.iter().find_map(why)
    }

    /// Returns the number of fragments that a node holds. `None`: that is not known.
    pub fn fragments_at(&self, node: NodeId) -> Option<u64> {
        match self.tiers.iter().any(|(_, tier, _)| tier.code().is_some()) {
            true => self.census.as_ref().map(|census| census.fragments_at(node)),
            false => Some(0),
        }
    }
}

/// Returns whether the disk of a holder can be in the cluster under another identity, as after a damage.
pub fn may_have_successor(map: &ClusterMap, holder: NodeId) -> bool {
    map.nodes.get(&holder).is_none_or(|of| match of.condition {
        NodeCondition::Alive => false,
        NodeCondition::Down => of.draining,
        NodeCondition::Revoked => true,
    })
}

/// Fails unless the nodes that take fragments can hold a whole piece of a code.
pub fn check_fit(code: Code, map: &ClusterMap) -> Result<(), String> {
    let nodes = map.nodes.values().filter(|of| of.takes_fragments());
    code.check_fit(nodes.map(|of| &*of.profile.failure_domain))
}

/// Fails while held pieces may still be needed.
pub fn check_pruning(map: &ClusterMap) -> Result<(), String> {
    let refusal = "held pieces are kept while a member of a placement group is not in sync";
    map.pgs
        .groups
        .iter()
        .all(PlacementGroup::is_whole)
        .then_some(())
        .ok_or_else(|| refusal.to_owned())
}
