//! Chooses the node for a new member.

use std::cell::OnceCell;

use ministry_types::balance::percent;
use ministry_types::load::Permille;

use crate::cluster::Cluster;
use crate::hard_limits::{HardLimits, Objection};
use crate::input::{Ministry, NodeIndex};
use crate::proposal::Proposal;

/// Number of the least utilized nodes that are compared.
const SHORTLIST: usize = 16;
/// Utilizations in one such step count as equal, so that noise does not outweigh the roles.
const UTILIZATION_STEP: Permille = 50;
/// Nodes that a reason names.
const NAMED_MAX: usize = 3;

/// How well a node suits. The lowest is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    shares_domain: bool,
    shares_host: bool,
    step: Permille,
    roles: usize,
    utilization: Permille,
    node: NodeIndex,
}

/// Indexes of the nodes. A round without overload builds none.
pub struct Placement<'a> {
    cluster: &'a Cluster<'a>,
    by_utilization: OnceCell<Vec<NodeIndex>>,
    roles: OnceCell<Vec<Vec<&'a Ministry>>>,
}

impl<'a> Placement<'a> {
    pub fn new(cluster: &'a Cluster<'a>) -> Placement<'a> {
        Placement { cluster, by_utilization: OnceCell::new(), roles: OnceCell::new() }
    }

    /// Returns the ministries that a node is a member of.
    pub fn roles(&self, node: NodeIndex) -> &[&'a Ministry] {
        let roles = self.roles.get_or_init(|| {
            let mut roles = vec![Vec::new(); self.cluster.nodes.len()];
            for ministry in &self.cluster.input.ministries {
                ministry.members().for_each(|member| roles[member.node].push(ministry));
            }
            roles
        });
        &roles[node]
    }

    /// Returns all nodes, the least utilized first.
    pub fn by_utilization(&self) -> impl Iterator<Item = NodeIndex> + Clone {
        let sorted = self.by_utilization.get_or_init(|| {
            let mut nodes: Vec<_> = (0..self.cluster.nodes.len()).collect();
            nodes.sort_by_cached_key(|node| self.cluster.utilization(*node));
            nodes
        });
        sorted.iter().copied()
    }

    /// Chooses a node that can bear `cost`, if possible in another failure domain than `peers`.
    pub fn choose(
        &self,
        limits: &HardLimits<'_>,
        proposal: &Proposal<'_>,
        peers: &[NodeIndex],
        is_wanted: impl Fn(NodeIndex) -> bool,
        cost: impl Fn(NodeIndex) -> Permille,
    ) -> Result<NodeIndex, String> {
        let cluster = self.cluster;
        let is_wanted = |node: &NodeIndex| !peers.contains(node) && is_wanted(*node);
        let is_fit =
            |node: &NodeIndex| is_wanted(node) && limits.check_newcomer(*node, proposal).is_ok();
        let apart = self.by_utilization().filter(|node| !self.shares_domain(*node, peers));
        let listed = if proposal.goal.is_about_disks() { usize::MAX } else { SHORTLIST };
        // The proposal may take load from the present members, which makes them better than they seem.
        let shortlist = (apart.filter(is_fit).take(SHORTLIST))
            .chain(self.by_utilization().filter(is_fit).take(listed))
            .chain(proposal.ministry.voters().filter(is_fit));
        let ranks = shortlist.map(|node| {
            let utilization = proposal.utilization(cluster, node).saturating_add(cost(node));
            let level = match proposal.goal.is_about_disks() {
                true => proposal.disk_level(cluster, node, &[node]),
                false => utilization,
            };
            Rank {
                shares_domain: self.shares_domain(node, peers),
                shares_host: peers.iter().any(|peer| cluster.host(*peer) == cluster.host(node)),
                step: level / UTILIZATION_STEP,
                roles: self.roles(node).len(),
                utilization,
                node,
            }
        });
        ranks.min().map(|rank| rank.node).ok_or_else(|| {
            let nearest = self.by_utilization().find(is_wanted);
            match nearest.and_then(|node| limits.check_newcomer(node, proposal).err()) {
                Some(objection) => format!("no node can take the load ({objection})"),
                None => "no other node has room".to_owned(),
            }
        })
    }

    fn shares_domain(&self, node: NodeIndex, peers: &[NodeIndex]) -> bool {
        peers.iter().any(|peer| self.cluster.nodes[*peer].domain == self.cluster.nodes[node].domain)
    }

    /// Returns the part of a reason that names the least utilized nodes that a proposal does not use.
    pub fn not_chosen(&self, limits: &HardLimits<'_>, proposal: &Proposal<'_>) -> Option<String> {
        let mut others =
            self.by_utilization().filter(|node| proposal.nodes().all(|it| it != *node));
        let describe = |node| {
            let (name, load) = (
                self.cluster.name(node),
                percent(self.cluster.level(proposal.goal.resource(self.cluster), node)),
            );
            match limits.check_newcomer(node, proposal) {
                Err(Objection::Node(_, why)) => format!("{name} {why}"),
                _ if self.shares_domain(node, &proposal.voters) => {
                    format!("{name} at {load} in a member's failure domain")
                }
                _ => format!("{name} at {load}"),
            }
        };
        let named = others.by_ref().take(NAMED_MAX).map(describe).collect::<Vec<_>>().join(", ");
        match others.count() {
            0 if named.is_empty() => None,
            0 => Some(format!("not chosen: {named}")),
            more => Some(format!("not chosen: {named}, and {more} more")),
        }
    }
}
