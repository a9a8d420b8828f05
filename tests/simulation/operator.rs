//! An operator who drains nodes while the clients work and faults are injected.

use std::sync::Arc;
use std::time::Duration;

use ministry_transport::{Dialer, Peers, Revocations, Security, Service, Target};
use ministry_types::NodeId;
use ministry_types::limits::ATTEMPT_TIMEOUT;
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
