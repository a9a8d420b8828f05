//! The president's regular look at cold data: for its metrics, for `df`, and for disks that are short of space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::{Gauge, gauge};
use ministry_types::pools::PoolId;
use ministry_types::tiers::{ColdCensus, Obstacle, TierChange, TierId, TierPolicy, Tiers};
use tokio::time::sleep;

use crate::cold_status;
use crate::government::Order;
use crate::president::View;
use crate::status::StatusSource;

const INTERVAL: Duration = Duration::from_secs(2);
/// A shortage begins when less than one part in so many of a disk is available. It ends at the second number.
const SHORT_PARTS: [u64; 2] = [5, 4];

/// Never returns while the node runs. Without tiers, it has no timer. Cancel safe.
pub(crate) async fn run(source: Arc<StatusSource>) {
    let (log, mut shown) = (&source.log, Vec::<(Gauge, u64)>::new());
    if log.routing().wait_for(|map| map.tiers.were_used()).await.is_err() {
        return;
    }
    loop {
        sleep(INTERVAL).await;
        if !log.is_president() {
            shown.drain(..).for_each(|(gauge, _)| gauge.set(0.0));
            continue;
        }
        let government = log.government();
        let tiers = government.tiers();
        if let Some(is_short) = source.with_view(is_short).filter(|is| *is != tiers.is_short()) {
            let reason =
                if is_short { "a disk is short of space" } else { "no policy needs space" };
            let order = Order::Tier(TierChange::Shortage(is_short));
            let _the_next_look_repeats_it = log.order(order, reason.to_owned()).await;
        }
        let Some(census) = cold_status::census(&source.calls).await else { continue };
        let replicas = government.pools().get(PoolId::ROOT).max as u64;
        source.tiering.saved_bytes.store(saved_bytes(tiers, &census, replicas), Ordering::Relaxed);
        let before = std::mem::replace(&mut shown, gauges(tiers, &census));
        // A tier may have been removed.
        if before.len() != shown.len() {
            before.iter().for_each(|(gauge, _)| gauge.set(0.0));
        }
        shown.iter().for_each(|(gauge, value)| gauge.set(*value as f64));
    }
}

/// Returns whether a policy should make room. `None`: no disk is known yet.
fn is_short(view: &View<'_>) -> Option<bool> {
    let (government, tiers) = (view.government, view.government.tiers());
    let is_early =
        |policy: &TierPolicy| matches!(policy, TierPolicy::Cool { is_early_when_full: true, .. });
    if !tiers.policies().values().any(is_early) {
        return Some(false);
    }
    let parts = SHORT_PARTS[usize::from(tiers.is_short())];
    let storing = government
        .nodes()
        .filter(|(node, of, _)| of.storage_weight > 0.0 && !government.is_draining(*node));
    let disks = storing.filter_map(|(node, ..)| Some(&view.report(node)?.disk));
    disks.map(|disk| disk.available_bytes < disk.total_bytes / parts).max()
}

/// Returns by how much the files are larger than their part of the disks.
fn saved_bytes(tiers: &Tiers, census: &ColdCensus, replicas: u64) -> u64 {
    let is_coded = |id: &TierId| tiers.get(*id).is_some_and(|tier| tier.code().is_some());
    let fragments: u64 =
        census.tiers.iter().filter(|(id, _)| is_coded(id)).map(|(_, of)| of.stored_bytes).sum();
    let freed: u64 = census.volumes.values().map(|of| of.cold_bytes - of.unreleased_bytes).sum();
    freed.saturating_sub(fragments / replicas.max(1))
}

fn gauges(tiers: &Tiers, census: &ColdCensus) -> Vec<(Gauge, u64)> {
    let mut all = Vec::new();
    for (id, tier, beats) in tiers.iter() {
        let (of, name) = (census.tiers.get(&id).cloned().unwrap_or_default(), || tier.name.clone());
        all.push((
            gauge!("ministry_president_tier_paused", "tier" => name()),
            beats.pause().is_some().into(),
        ));
        for (state, bytes) in [
            ("cold", of.cold_bytes),
            ("snapshots", of.snapshot_bytes),
            ("garbage", of.garbage_bytes),
            ("held", of.held_bytes),
            ("stored", of.stored_bytes),
            ("degraded", of.degraded_bytes),
            ("unreadable", of.unreadable_bytes),
        ] {
            all.push((
                gauge!("ministry_president_tier_bytes", "tier" => name(), "state" => state),
                bytes,
            ));
        }
    }
    for obstacle in Obstacle::ALL {
        let bytes = census.volumes.values().filter_map(|of| of.waiting_bytes.get(&obstacle)).sum();
        all.push((
            gauge!("ministry_president_cooling_waits_bytes", "reason" => obstacle.word()),
            bytes,
        ));
    }
    all
}
