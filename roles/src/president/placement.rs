//! Places new ministries and the placement groups of new pools.

use std::collections::BTreeSet;

use ministry_types::limits::{MINISTRY_MEMBERS, PLACEMENT_GROUPS, POOLS_MAX, REPLICAS};
use ministry_types::placement::{Candidate, members};
use ministry_types::pools::{PoolId, Replication};
use ministry_types::{Incarnation, InodeId, MinistryId, NodeId, PgId};

use super::group_members::candidates;
use super::view::{Decision, View};
use crate::government::{NewPool, Order};

/// Creates the root ministry and the placement groups once the number of nodes given at the
/// founding answer. After that, [`super::group_members`] and [`super::ministry_members`] replace
/// members.
pub fn plan(view: &View<'_>) -> Vec<Decision> {
    let government = view.government;
    let answering = view.answering();
    let wanted = (government.initial_nodes() as usize).max(MINISTRY_MEMBERS);
    if !government.is_founded() || answering.len() < wanted {
        return Vec::new();
    }
    let mut decisions = Vec::new();
    if government.pgs().groups.is_empty() {
        decisions.extend(lay_out_groups(view));
    }
    if government.ministries().is_empty()
        && let Some(chosen) = choose_members(view)
    {
        let order = Order::CreateMinistry {
            ministry: MinistryId::ROOT,
            members: chosen,
            root: InodeId::ROOT,
            path: "/".to_owned(),
        };
        let reason = format!("{} of {wanted} announced nodes answer", answering.len());
        decisions.push(Decision { order, reason });
    }
    decisions
}

fn lay_out_groups(view: &View<'_>) -> Option<Decision> {
    let candidates = storage_nodes(view, Replication::default()).ok()?;
    let groups = groups(view, &candidates, PoolId::ROOT, REPLICAS);
    let domains: BTreeSet<_> = candidates.iter().map(|c| &c.failure_domain).collect();
    let reason = format!(
        "weighted rendezvous hashing over {} storage nodes in {} failure domains, {REPLICAS} \
         replicas",
        candidates.len(),
        domains.len()
    );
    Some(Decision { order: Order::SetPlacement { groups }, reason })
}

/// Lays out a pool for a new ministry. The error tells an operator why that is not possible.
pub fn new_pool(view: &View<'_>, replication: Replication) -> Result<NewPool, String> {
    let candidates = storage_nodes(view, replication)?;
    let id = view.government.unused_pool().ok_or_else(|| {
        format!("a cluster has at most {POOLS_MAX} pools: use a directory in one of them")
    })?;
    Ok(NewPool { id, replication, groups: groups(view, &candidates, id, replication.max) })
}

/// Returns the nodes that answer and store data. Fails if they cannot have this replication.
pub fn storage_nodes(view: &View<'_>, replication: Replication) -> Result<Vec<Candidate>, String> {
    replication.check()?;
    let mut nodes = candidates(view);
    nodes.retain(|one| one.weight > 0.0 && view.answers(one.node));
    let (found, needed) = (nodes.len(), replication.nodes_min());
    if found < needed {
        return Err(format!(
            "the pool needs {needed} storage nodes, and {found} answer: start more"
        ));
    }
    Ok(nodes)
}

fn groups(
    view: &View<'_>,
    candidates: &[Candidate],
    pool: PoolId,
    replicas: usize,
) -> Vec<Vec<(NodeId, Incarnation)>> {
    let process = |node| Some((node, view.report(node)?.incarnation));
    let group =
        |pg| members(PgId(pg), candidates, replicas).into_iter().filter_map(process).collect();
    (pool.first_group().0..).take(PLACEMENT_GROUPS as usize).map(group).collect()
}

/// Chooses members for a new ministry among the nodes that answer and offer metadata. Prefers
/// distinct failure domains, then nodes with the fewest roles (idle ones first), then nodes other
/// than the president. `None` if there are fewer than [`MINISTRY_MEMBERS`].
pub fn choose_members(view: &View<'_>) -> Option<Vec<NodeId>> {
    let answering = view.answering();
    let roles = |node: NodeId| {
        view.government.ministries().values().filter(|m| m.members.contains(&node)).count()
    };
    let mut candidates: Vec<_> = view
        .government
        .nodes()
        .filter(|(node, profile, _)| profile.offers_metadata && answering.contains(node))
        .map(|(node, profile, _)| (roles(node), node == view.me, node, &profile.failure_domain))
        .collect();
    candidates.sort();
    let mut domains = BTreeSet::new();
    let (first, rest): (Vec<_>, Vec<_>) =
        candidates.into_iter().partition(|(_, _, _, domain)| domains.insert(*domain));
    let chosen: Vec<NodeId> =
        first.into_iter().chain(rest).take(MINISTRY_MEMBERS).map(|(_, _, node, _)| node).collect();
    (chosen.len() == MINISTRY_MEMBERS).then_some(chosen)
}
