//! Collects the sizes of the volumes and the mounts of the cluster, from any node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ministry_transport::{Service, Target};
use ministry_types::government::NodeCondition;
use ministry_types::quota::Usage;
use ministry_types::volumes::{Volume, VolumeId, Volumes};
use ministry_types::{MinistryId, NodeId};
use ministry_wire::admin::AdminClient;
use ministry_wire::inventory::{Inventory, VolumeFacts};
use ministry_wire::node::NodeClient;
use ministry_wire::register::{Connection, Sighting};
use ministry_wire::usage::UsageReport;
use tokio::time::timeout;

use crate::clock::Clock;
use crate::node_calls::NodeCalls;
use crate::status::StatusSource;

/// Time after which a view goes without the answer of a node.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// A migration can pass between the reports of two ministers.
const SUM_ATTEMPTS: usize = 4;
/// Time for which a refused caller is named.
const REFUSED_FOR: Duration = Duration::from_mins(10);
/// Losses that an inventory names, refused callers, and machines that trust a stolen key.
const NAMED_MAX: usize = 20;

/// Takes the inventory. A cluster without volumes, trashes and snapshots needs no call for it.
pub(crate) async fn take(source: &StatusSource) -> Inventory {
    let government = source.log.government();
    let (volumes, snapshots) = (government.volumes(), government.snapshots());
    let usage = async {
        if volumes.is_unused() {
            return None;
        }
        for _ in 0..SUM_ATTEMPTS {
            let asked = government
                .ministries()
                .iter()
                .map(|(id, of)| report(&source.calls, *id, of.minister));
            if let Some(sums) = sums(volumes, &Option::<Vec<_>>::from_iter(join_all(asked).await)?)
            {
                return Some(sums);
            }
        }
        None
    };
    let trash = async {
        match volumes.iter().any(|of| of.settings.trash().is_some()) {
            true => source.volumes.trash_sizes().await,
            false => BTreeMap::new(),
        }
    };
    let kept = async {
        if snapshots.rows.is_empty() {
            return Some(0);
        }
        let alive = government.nodes().filter(|(.., condition)| *condition == NodeCondition::Alive);
        let asked = Vec::from_iter(alive.map(|(node, ..)| snapshot_bytes(source, node)));
        join_all(asked).await.into_iter().try_fold(0, |sum: u64, part| sum.checked_add(part?))
    };
    let (usage, trash, snapshot_bytes, cold) =
        tokio::join!(usage, trash, kept, crate::cold_status::take(source));
    let mut taken = BTreeMap::<VolumeId, (u32, _)>::new();
    for row in snapshots.rows.values() {
        let (count, newest) = taken.entry(row.volume).or_default();
        (*count, *newest) = (*count + 1, Some(row.time));
    }
    let facts = |volume: &Volume| {
        let (count, newest_snapshot) = taken.get(&volume.id).copied().unwrap_or_default();
        VolumeFacts {
            volume: volume.clone(),
            used: usage.as_ref().and_then(|sums| sums.get(&volume.id).copied()),
            trash_bytes: trash.get(&volume.id).copied().unwrap_or(0),
            snapshots: count,
            newest_snapshot,
            schedule: snapshots.schedules.get(&volume.id).map(|(schedule, _)| *schedule),
        }
    };
    let mut losses = government.certificates(|_, holder| holder.last_loss.is_some());
    losses.sort_by_key(|of| Reverse(of.holder.last_loss.as_ref().map(|loss| loss.time)));
    losses.truncate(NAMED_MAX);
    let mut exposed =
        government.certificates(|subject, holder| government.is_exposed(subject, holder));
    exposed.truncate(NAMED_MAX);
    let (time, strangers) = (source.log.clock.now(), source.contacts.strangers().into_iter().rev());
    let is_recent =
        |seen: &Sighting| Duration::from_nanos(time.0.abs_diff(seen.time.0)) < REFUSED_FOR;
    Inventory {
        time,
        refused: strangers.filter(|(_, seen)| is_recent(seen)).take(NAMED_MAX).collect(),
        volumes: volumes.iter().map(facts).collect(),
        hosts: government.hosts(),
        snapshot_bytes,
        is_rotating: government.rotation().phase.is_some(),
        losses,
        exposed,
        cold,
    }
}

async fn snapshot_bytes(source: &StatusSource, node: NodeId) -> Option<u64> {
    if node == source.log.me {
        return source.snapshot_space.bytes().await;
    }
    let request = |client: NodeClient, context| async move { client.snapshot_bytes(context).await };
    source.calls.call(node, PATIENCE, request).await.ok()?
}

async fn report(
    calls: &NodeCalls,
    ministry: MinistryId,
    minister: Option<NodeId>,
) -> Option<UsageReport> {
    if minister == Some(calls.me) {
        let minister = calls.replicas.get(ministry)?.minister()?;
        return timeout(PATIENCE, Box::pin(minister.quotas.usage_report(false))).await.ok()?.ok();
    }
    let request = |client: NodeClient, context| async move {
        client.volume_usage(context, ministry, false).await
    };
    calls.call(minister?, PATIENCE, request).await.ok()?.ok()
}

/// Returns what is below the root of each volume. `None`: a migration has passed between the reports.
fn sums(volumes: &Volumes, reports: &[UsageReport]) -> Option<BTreeMap<VolumeId, Usage>> {
    if reports.windows(2).any(|pair| pair[0].ownership != pair[1].ownership) {
        return None;
    }
    let mut sums = BTreeMap::<VolumeId, Usage>::new();
    for (inner, usage) in reports.iter().flat_map(|report| &report.volumes) {
        for volume in volumes.chain(*inner) {
            let sum = sums.entry(volume.id).or_default();
            *sum = *sum + usage.all();
        }
    }
    if !reports.iter().all(|report| report.has_root) {
        sums.remove(&VolumeId::ROOT);
    }
    sums.values_mut().for_each(|sum| *sum = *sum - Usage::new(0, 1));
    Some(sums)
}

/// Returns the programs that are connected to a minister, the longest connected first. Also returns whether all have answered.
pub(crate) async fn mounts(source: &StatusSource) -> (Vec<Connection>, bool) {
    let government = source.log.government();
    let ministers =
        BTreeSet::from_iter(government.ministries().values().filter_map(|of| of.minister));
    let ask = async |node| {
        if node == source.log.me {
            return Some(source.contacts.connections());
        }
        let target = Target::node(node, government.profile(node)?.address);
        let request =
            |client: AdminClient, context| async move { client.connections(context).await };
        let peers = &source.calls.peers;
        peers.call(target, Service::Admin, PATIENCE, request).await.ok()
    };
    let answers = join_all(ministers.into_iter().map(ask)).await;
    let is_complete = answers.iter().all(Option::is_some);
    let (mut all, mut seen) =
        (Vec::from_iter(answers.into_iter().flatten().flatten()), BTreeSet::new());
    all.sort_by_key(|of| of.since.time);
    // A machine can reach each minister from another address.
    let machine = |of: &Connection| of.since.host.clone().unwrap_or_else(|| of.since.machine());
    all.retain(|of| seen.insert((of.subject, machine(of), of.software.clone())));
    (all, is_complete)
}
