//! Has the data connections of silent clients closed, so that their delayed writes have no effect.
//! See `docs/design/leases.md`.
//!
//! A minister calls [`everywhere`] where it does not know the files to fence. It asks each node itself. The nodes that
//! answer pass the request on to the others.
//!
//! # Failure modes
//!
//! A node that nobody reaches in time is left out. If it runs and stays master, it can still accept a late write.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ministry_transport::{Peers, Service, Target};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::{ClientId, NodeId, mutant};
use ministry_wire::node::NodeClient;

/// Time limit of the call to one node. Other clients wait for it.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Closes the connections at all nodes that are alive. Returns those that nobody has reached. Cancel safe.
pub async fn everywhere(
    peers: &Peers,
    map: &ClusterMap,
    clients: &BTreeSet<ClientId>,
) -> BTreeSet<NodeId> {
    let alive = map.nodes.iter().filter(|(_, entry)| entry.condition == NodeCondition::Alive);
    let alive: BTreeSet<NodeId> = alive.map(|(node, _)| *node).collect();
    let reached = at(peers, map, &alive, clients).await;
    let unreached = &alive - &reached;
    if mutant!("disconnect-is-not-relayed") {
        return unreached;
    }
    let relay = async |node: &NodeId| {
        let target = Target::node(*node, map.address(*node)?);
        let call = async |node: NodeClient, context| {
            node.relay_disconnect(context, unreached.clone(), clients.clone()).await
        };
        peers.call(target, Service::Node, 2 * TIMEOUT, call).await.ok()
    };
    let mut relays: FuturesUnordered<_> = reached.iter().map(relay).collect();
    let mut missing = unreached.clone();
    while !missing.is_empty()
        && let Some(relayed) = relays.next().await
    {
        missing = &missing - &relayed.unwrap_or_default();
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
    let calls = nodes.iter().map(async |node| {
        let target = Target::node(*node, map.address(*node)?);
        let call =
            async |node: NodeClient, context| node.disconnect(context, clients.clone()).await;
        peers.call(target, Service::Node, TIMEOUT, call).await.ok().map(|()| *node)
    });
    join_all(calls).await.into_iter().flatten().collect()
}
