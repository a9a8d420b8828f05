//! An operator who drains nodes and changes the number of replicas, while the clients work and faults are injected.

use std::sync::Arc;
use std::time::Duration;

use ministry_transport::{Dialer, Peers, Revocations, Security, Service, Target};
use ministry_types::NodeId;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::pools::{PoolId, Replication};
use ministry_wire::admin::AdminClient;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use crate::history::Shared;
use crate::network::{Link, address};
use crate::trace;
use crate::world::NODES;

/// Drains one node after the other until the clients are stopped.
pub async fn work(
    nodes: Vec<NodeId>,
    shared: Shared,
    link: Link,
    security: Arc<Security>,
    mut rng: SmallRng,
) {
    let dialer = Dialer::new(Arc::new(link), security, Revocations::default());
    let peers = Peers::new(Arc::new(dialer));
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(500..3_000))).await;
        let node = *nodes.choose(&mut rng).expect("there are nodes");
        if rng.random_ratio(1, 3) {
            set_replicas(&peers, rng.random_range(3..=NODES)).await;
        }
        drain(&peers, node, true).await;
        sleep(Duration::from_millis(rng.random_range(2_000..12_000))).await;
        drain(&peers, node, false).await;
    }
    shared.works(false);
}

/// Asks all nodes, because only the president accepts this.
pub async fn drain(peers: &Peers, node: NodeId, draining: bool) {
    for number in 0..NODES {
        let asked =
            peers.call(
                Target::any(address(number)),
                Service::Admin,
                ATTEMPT_TIMEOUT,
                |client: AdminClient, context| async move {
                    client.drain(context, node, draining).await
                },
            );
        if let Ok(Ok(())) = asked.await {
            return trace::note(format_args!("{} is drained: {draining}", node.short()));
        }
    }
}

async fn set_replicas(peers: &Peers, max: usize) {
    let replication = Replication { max, ..Replication::default() };
    let request = |client: AdminClient, context| async move {
        client.set_replication(context, PoolId::ROOT, replication).await
    };
    for target in (0..NODES).map(address).map(Target::any) {
        if let Ok(Ok(())) = peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, request).await {
            return trace::note(format_args!("pool 0 has {replication}"));
        }
    }
}
