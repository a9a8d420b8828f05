//! Collects the state of cold data from the ministers and the nodes, at any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use ministry_types::government::NodeCondition;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::tiers::{ColdCensus, TierId};
use ministry_types::{MinistryId, NodeId};
use ministry_wire::node::NodeClient;
use ministry_wire::tiers::ColdStatus;
use tokio::time::timeout;

use crate::node_calls::NodeCalls;
use crate::status::StatusSource;

/// Returns the state. A cluster without tiers needs no call for it.
pub(crate) async fn take(source: &StatusSource) -> ColdStatus {
    let government = source.log.government();
    let tiers = Arc::clone(government.tiers());
    if tiers.iter().next().is_none() {
        return ColdStatus { tiers, census: Some(ColdCensus::default()), ..ColdStatus::default() };
    }
    let has_buckets = tiers.iter().any(|(_, tier, _)| tier.code().is_none());
    let nodes = government.nodes().filter(|(.., of)| has_buckets && *of == NodeCondition::Alive);
    let asked = Vec::from_iter(nodes.map(|(node, ..)| bucket_failures(source, node)));
    let (census, answers) = tokio::join!(census(&source.calls), join_all(asked));
    let mut failures = BTreeMap::<TierId, BTreeMap<NodeId, String>>::new();
    for (node, found) in answers {
        found
            .into_iter()
            .for_each(|(id, why)| _ = failures.entry(id).or_default().insert(node, why));
    }
    let misfits = misfits(source, census.as_ref()).await;
    ColdStatus { tiers, census, failures, misfits }
}

/// Says for each degraded code why it cannot be repaired.
async fn misfits(source: &StatusSource, census: Option<&ColdCensus>) -> BTreeMap<TierId, String> {
    let (government, mut found) = (source.log.government(), BTreeMap::new());
    let degraded = census.iter().flat_map(|of| &of.tiers).filter(|(_, of)| of.degraded_bytes > 0);
    for id in Vec::from_iter(degraded.map(|(id, _)| *id)) {
        let Some((tier, code)) = government.tiers().get(id).and_then(|of| Some((of, of.code()?)))
        else {
            continue;
        };
        let asked = timeout(ATTEMPT_TIMEOUT / 4, source.tiering.pieces.holders.candidates()).await;
        let Ok(mut nodes) = asked else { break };
        nodes.retain(|of| of.spare_room >= tier.segment_bytes);
        found.extend(code.check_fit(nodes.iter().map(|of| &*of.domain)).err().map(|why| (id, why)));
    }
    found
}

/// Other findings name a node that does not answer.
async fn bucket_failures(
    source: &StatusSource,
    node: NodeId,
) -> (NodeId, BTreeMap<TierId, String>) {
    if node == source.log.me {
        return (node, source.tiering.buckets.failures().await);
    }
    let request =
        |client: NodeClient, context| async move { client.bucket_failures(context).await };
    let asked = source.calls.call(node, ATTEMPT_TIMEOUT / 2, request);
    (node, asked.await.unwrap_or_default())
}

/// Returns the sum of all ministries. `None`: a minister has not answered, or has not counted yet.
pub(crate) async fn census(calls: &NodeCalls) -> Option<ColdCensus> {
    let map = Arc::clone(&calls.map.borrow());
    let asked = Vec::from_iter(map.ministries.iter().map(|(id, of)| part(calls, *id, of.minister)));
    Option::<Vec<_>>::from_iter(join_all(asked).await)?.into_iter().reduce(ColdCensus::plus)
}

async fn part(
    calls: &NodeCalls,
    ministry: MinistryId,
    minister: Option<NodeId>,
) -> Option<ColdCensus> {
    if minister == Some(calls.me) {
        return calls.replicas.get(ministry)?.minister()?.cold.census();
    }
    let request =
        |client: NodeClient, context| async move { client.cold_census(context, ministry).await };
    calls.call(minister?, ATTEMPT_TIMEOUT / 2, request).await.ok()?
}
