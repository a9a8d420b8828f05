//! Finds ministers and masters that this client does not reach, and reports them through another node.
//!
//! The president sees only the links between nodes. With these reports, it gives the roles to nodes that the client reaches.
//! This is the differential observability of Huang et al., "Gray Failure" (HotOS 2017).
//!
//! # Invariants
//!
//! A probe fails only if another node answers in the same round. So a client that is stopped, or has no network, reports
//! nothing. A reported node is probed until it answers, also without a role: otherwise the roles would return to it.
//!
//! # Failure modes
//!
//! A probe is a small call on the connection for metadata. It does not find a path that loses only large packets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_transport::{Peers, Service, Suspects, Target};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::{MapVersion, NodeId};
use ministry_wire::minister::MinistryClient;
use tokio::time::{Instant, sleep_until};

use crate::map_cache::MapCache;

/// Length of a round of probes, and their time limit.
const ROUND: Duration = Duration::from_millis(500);
/// Number of failed probes after which a node is reported. The president replaces a dead node sooner.
const FAILURES_MIN: u32 = 2;

/// Probes and reports suspects until dropped. Sends nothing while there are none.
pub(crate) async fn run(maps: Arc<MapCache>, peers: Peers, suspects: Arc<Suspects>) {
    let mut failures = BTreeMap::<NodeId, u32>::new();
    // Selects the node that gets the reports.
    let mut witness = 0;
    loop {
        if failures.is_empty() {
            suspects.added().await;
        }
        let (map, end) = (maps.newest(), Instant::now() + ROUND);
        for node in suspects.take() {
            failures.entry(node).or_default();
        }
        failures.retain(|node, count| {
            is_alive(&map, *node) && (*count >= FAILURES_MIN || has_role(&map, *node))
        });
        let others =
            map.nodes.keys().filter(|node| is_alive(&map, **node) && !failures.contains_key(node));
        let others: Vec<NodeId> = others.copied().collect();
        if !failures.is_empty() {
            let unreached = failures.iter().filter(|(_, count)| **count >= FAILURES_MIN);
            let unreached = unreached.map(|(node, _)| *node).collect();
            let (is_heard, answers) = tokio::join!(
                report(&peers, &map, others.get(witness % others.len().max(1)).copied(), unreached),
                join_all(failures.keys().map(|node| probe(&peers, &map, *node)))
            );
            witness += usize::from(!is_heard);
            let mut answers = answers.into_iter();
            failures.retain(|node, count| {
                let has_answered = answers.next() == Some(true);
                count_probe(*node, count, has_answered, is_heard);
                !has_answered
            });
        }
        sleep_until(end).await;
    }
}

fn count_probe(node: NodeId, failures: &mut u32, has_answered: bool, is_heard: bool) {
    if has_answered && *failures > FAILURES_MIN {
        tracing::info!(node = node.short(), "this client reaches the node again");
    } else if !has_answered && is_heard {
        if *failures == FAILURES_MIN {
            tracing::warn!(
                node = node.short(),
                "this client does not reach the node; check the network"
            );
        }
        *failures = failures.saturating_add(1);
    }
}

fn is_alive(map: &ClusterMap, node: NodeId) -> bool {
    map.nodes.get(&node).is_some_and(|entry| entry.condition == NodeCondition::Alive)
}

fn has_role(map: &ClusterMap, node: NodeId) -> bool {
    map.ministries.values().any(|entry| entry.minister == Some(node))
        || map.pgs.groups.iter().any(|group| group.master == node)
}

/// Returns whether a node answers.
async fn probe(peers: &Peers, map: &ClusterMap, node: NodeId) -> bool {
    let Some(address) = map.address(node) else { return false };
    // No map is newer, so the reply is small.
    let call = async |client: MinistryClient, context| {
        client.map(context, MapVersion(u64::MAX), Duration::ZERO).await
    };
    peers.call(Target::node(node, address), Service::Client, ROUND, call).await.is_ok()
}

/// Returns whether the witness has received the report.
async fn report(
    peers: &Peers,
    map: &ClusterMap,
    witness: Option<NodeId>,
    nodes: BTreeSet<NodeId>,
) -> bool {
    let Some(target) = witness.and_then(|node| Some(Target::node(node, map.address(node)?))) else {
        return false;
    };
    let call =
        async |client: MinistryClient, context| client.report_unreached(context, nodes).await;
    peers.call(target, Service::Client, ROUND, call).await.is_ok()
}
