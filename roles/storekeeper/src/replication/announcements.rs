//! What a node tells the others once a second, if it has changed: the generation of its store, and as master which
//! changes are complete.
//!
//! # Failure modes
//!
//! A store that goes back by less than about a second of changes is not noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ministry_types::government::NodeCondition;
use ministry_types::{Epoch, NodeId, PgId};
use ministry_wire::data::{DataAction, DataError, DataRequest};
use tokio::time::{sleep, timeout};

use super::Replication;
use super::forwarding::{Delivery, deliver};

const INTERVAL: Duration = Duration::from_secs(1);
const COMPLETION_POLL: Duration = Duration::from_millis(5);
const COMPLETION_PATIENCE: Duration = Duration::from_secs(5);

/// Raises the generation of the store, and tells the nodes that share a group with it, until the storekeeper stops.
pub async fn generations(replication: Arc<Replication>) {
    let mut told = BTreeMap::<NodeId, u64>::new();
    loop {
        sleep(INTERVAL).await;
        let generation = match replication.local.advance().await {
            Ok(generation) => generation,
            Err(error) => {
                tracing::debug!(%error, "the generation of the store could not be raised");
                continue;
            }
        };
        if generation == 0 {
            continue;
        }
        let (map, view) = (replication.view.map(), &replication.view);
        let groups = map.pgs.groups.iter().filter(|group| group.members.contains(&view.me));
        let fellows: BTreeSet<NodeId> = groups.flat_map(|group| &group.members).copied().collect();
        told.retain(|node, _| fellows.contains(node));
        let due = fellows
            .into_iter()
            .filter(|node| *node != view.me && told.get(node) != Some(&generation));
        let alive = due.filter_map(|node| {
            let entry =
                map.nodes.get(&node).filter(|entry| entry.condition == NodeCondition::Alive)?;
            Some((node, entry.profile.address))
        });
        let action = DataAction::Witness { process: view.incarnation, generation };
        let request = DataRequest::of_group(PgId::default(), Epoch::default(), action);
        let sent = alive.map(async |(node, address)| {
            let sent = replication.streams.request(
                node,
                address,
                request.clone(),
                Bytes::new(),
                INTERVAL / 2,
            );
            sent.await.is_ok_and(|(reply, _)| reply.result.is_ok()).then_some((node, generation))
        });
        let heard = join_all(sent).await;
        told.extend(heard.into_iter().flatten());
    }
}

/// Tells the slaves of groups that have become idle that their last changes are complete. Otherwise these would count as
/// interrupted for ever, and the next master would copy its bytes of them unasked.
pub async fn completions(replication: Arc<Replication>) {
    let Replication { view, groups, changes, .. } = &*replication;
    // The epoch and the last change of each group, and whether its slaves know of them.
    let mut seen = BTreeMap::<PgId, ((Epoch, u64), bool)>::new();
    loop {
        sleep(INTERVAL).await;
        let (map, before) = (view.map(), std::mem::take(&mut seen));
        for (pg, group) in map.pgs.iter().filter(|(_, group)| view.is_master(group)) {
            let since = group.master_since;
            let Some(last) = changes.last_if_idle(pg).filter(|_| groups.serves(pg, since)) else {
                continue;
            };
            let state = (group.epoch, last);
            let is_told =
                before.get(&pg).filter(|(known, _)| *known == state).map(|(_, told)| *told);
            seen.insert(pg, (state, is_told.is_some()));
            if is_told == Some(false) {
                let telling = Arc::clone(&replication);
                // A slave that does not hear it only keeps its records.
                replication.tasks.spawn(async move {
                    let _heard_or_not = timeout(INTERVAL, tell_complete(&telling, pg, since)).await;
                });
            }
        }
    }
}

/// Returns when all in-sync slaves know that the changes which this master has begun so far are complete.
pub async fn await_complete(
    replication: &Replication,
    pg: PgId,
    since: Epoch,
) -> Result<(), DataError> {
    let (changes, last) = (&replication.changes, replication.changes.last());
    let told = async {
        while changes.complete_below(pg) <= last {
            sleep(COMPLETION_POLL).await;
        }
        tell_complete(replication, pg, since).await
    };
    let late = |_| DataError::Waiting("a change is not complete at all members yet".to_owned());
    timeout(COMPLETION_PATIENCE, told).await.map_err(late)?
}

async fn tell_complete(replication: &Replication, pg: PgId, since: Epoch) -> Result<(), DataError> {
    let told = replication.view.in_sync_slaves(pg, since).into_iter().map(async |node| {
        let delivery = Delivery { replication, node, since, number: 0 };
        let request = DataRequest::of_group(pg, since, DataAction::Complete);
        deliver(&delivery, request, &Bytes::new(), |_| {}).await.map(drop)
    });
    join_all(told).await.into_iter().collect()
}
