//! Has the data connections of silent clients closed, so that their delayed writes have no effect.
//! See `docs/design/leases.md`.
//!
//! A minister calls [`everywhere`] where it does not know the files to fence. It asks each node itself. The nodes that
//! answer pass the request on to the others.
//!
//! A node that nobody reaches can still accept a late write while it is a master. So the minister keeps the files from
//! others until that node answers, is replaced, or counts as down.
//!
//! # Failure modes
//!
//! If all in-sync members of a group count as down but are only cut off, its master can accept a late write when they return.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ministry_transport::{Peers, Service, Target};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::{ClientId, NodeId, mutant};
use ministry_wire::node::NodeClient;
use tokio::time::{Instant, timeout_at};

/// After this time, other nodes are asked to relay. All ends after three times as much, which a new connection to a
/// distant node needs. Other clients wait for that.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Returns the masters that count as alive. The president replaces any other master, unless its whole group is down.
pub fn masters(map: &ClusterMap) -> BTreeSet<NodeId> {
    &map.pgs.iter().map(|(_, group)| group.master).collect() & &alive(map)
}

fn alive(map: &ClusterMap) -> BTreeSet<NodeId> {
    let alive = map.nodes.iter().filter(|(_, entry)| entry.condition == NodeCondition::Alive);
    alive.map(|(node, _)| *node).collect()
}

/// Closes the connections at all nodes that are alive. Returns those that have confirmed it. Cancel safe.
pub async fn everywhere(
    peers: &Peers,
    map: &ClusterMap,
    clients: &BTreeSet<ClientId>,
) -> BTreeSet<NodeId> {
    let nodes = alive(map);
    let direct = |node| ask(peers, map, node, clients, 3 * TIMEOUT);
    let relay = |node: NodeId, unreached: BTreeSet<NodeId>| async move {
        let target = Target::node(node, map.address(node)?);
        let call = async |node: NodeClient, context| {
            node.relay_disconnect(context, unreached.clone(), clients.clone()).await
        };
        peers.call(target, Service::Node, 2 * TIMEOUT, call).await.ok()
    };
    &nodes - &reach(&nodes, direct, relay).await
}

/// Returns the nodes that neither their direct call nor a relay has reached.
async fn reach<D, R>(
    nodes: &BTreeSet<NodeId>,
    direct: impl Fn(NodeId) -> D,
    relay: impl Fn(NodeId, BTreeSet<NodeId>) -> R,
) -> BTreeSet<NodeId>
where
    D: Future<Output = Option<NodeId>>,
    R: Future<Output = Option<BTreeSet<NodeId>>>,
{
    let mut calls: FuturesUnordered<D> = nodes.iter().copied().map(direct).collect();
    let (mut missing, deadline) = (nodes.clone(), Instant::now() + TIMEOUT);
    while let Ok(Some(reached)) = timeout_at(deadline, calls.next()).await {
        missing.retain(|node| Some(*node) != reached);
    }
    if mutant!("disconnect-is-not-relayed") {
        return missing;
    }
    let mut relays: FuturesUnordered<R> =
        nodes.difference(&missing).map(|node| relay(*node, missing.clone())).collect();
    while !missing.is_empty() {
        tokio::select! {
            biased;
            Some(reached) = calls.next() => missing.retain(|node| Some(*node) != reached),
            Some(reached) = relays.next() => missing = &missing - &reached.unwrap_or_default(),
            else => break,
        }
    }
    missing
}

/// Closes the connections at these nodes. Returns those that have answered. Cancel safe.
pub async fn at(
    peers: &Peers,
    map: &ClusterMap,
    nodes: &BTreeSet<NodeId>,
    clients: &BTreeSet<ClientId>,
) -> BTreeSet<NodeId> {
    let calls = nodes.iter().map(|node| ask(peers, map, *node, clients, TIMEOUT));
    join_all(calls).await.into_iter().flatten().collect()
}

async fn ask(
    peers: &Peers,
    map: &ClusterMap,
    node: NodeId,
    clients: &BTreeSet<ClientId>,
    timeout: Duration,
) -> Option<NodeId> {
    let target = Target::node(node, map.address(node)?);
    let call = async |node: NodeClient, context| node.disconnect(context, clients.clone()).await;
    peers.call(target, Service::Node, timeout, call).await.ok().map(|()| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_far_from_all_others_is_reached() {
        let [near, far, gone] = [0, 1, 2].map(|id| NodeId([id; 32]));
        let direct = async |node| {
            tokio::time::sleep(if node == far { 2 * TIMEOUT } else { Duration::ZERO }).await;
            (node != gone).then_some(node)
        };
        assert_eq!(
            reach(&[near, far, gone].into(), direct, async |_, _| None).await,
            [gone].into()
        );
    }
}
