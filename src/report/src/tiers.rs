//! Describes tiers and their policies.

use ministry_types::tiers::{
    Beats, Obstacle, Place, PolicyProgress, Tier, TierId, TierPolicy, Tiers,
};
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_wire::tiers::ColdStatus;

use crate::schema::{ColdVolumeOut, TierOut};
use crate::text::bytes;

/// Describes all tiers.
pub fn all(cold: &ColdStatus) -> Vec<TierOut> {
    let of = |(id, tier, beats): (TierId, &Tier, &Beats)| {
        let usage =
            cold.census.as_ref().map(|census| census.tiers.get(&id).cloned().unwrap_or_default());
        let (usage, failures) = (usage.as_ref(), cold.failures.get(&id).into_iter().flatten());
        let bucket = if let Place::Bucket(bucket) = &tier.place { Some(bucket) } else { None };
        TierOut {
            name: tier.name.clone(),
            bucket: bucket.map(|of| of.url()),
            endpoint: bucket.and_then(|of| of.endpoint.clone()),
            region: bucket.map(|of| of.region.clone()),
            code: tier.code().map(|code| code.to_string()),
            garbage_seconds: tier.rhythm.delay().as_secs(),
            paused: beats.pause().map(|pause| pause.to_string()),
            failures: failures.map(|(node, why)| (node.to_string(), why.clone())).collect(),
            cold_bytes: usage.map(|of| of.cold_bytes),
            snapshot_bytes: usage.map(|of| of.snapshot_bytes),
            garbage_bytes: usage.map(|of| of.garbage_bytes),
            held_bytes: usage.map(|of| of.held_bytes),
            stored_bytes: usage.map(|of| of.stored_bytes),
            degraded_bytes: usage.map(|of| of.degraded_bytes),
            unreadable_bytes: usage.map(|of| of.unreadable_bytes),
        }
    };
    cold.tiers.iter().map(of).collect()
}

/// Describes the policy of a volume.
pub fn volume(
    (tiers, table): (&Tiers, &Volumes),
    (id, path): (VolumeId, String),
    usage: Option<&PolicyProgress>,
) -> ColdVolumeOut {
    let policy = tiers.policy(table, id);
    let waiting = usage.into_iter().flat_map(|of| &of.waiting_bytes);
    let mut out = ColdVolumeOut {
        path,
        policy: policy.map(|_| "hot".to_owned()),
        inherited: policy.is_some() && !tiers.policies().contains_key(&id),
        cold_bytes: usage.map(|of| of.cold_bytes),
        returning_bytes: usage.map(|of| of.returning_bytes),
        waiting_bytes: waiting.map(|(obstacle, size)| (obstacle.word(), *size)).collect(),
        ..ColdVolumeOut::default()
    };
    if let Some(TierPolicy::Cool { tier, after, is_early_when_full }) = policy {
        out.policy = tiers.get(tier).map(|tier| tier.name.clone());
        (out.after_seconds, out.early_when_full) = (Some(after.as_secs()), is_early_when_full);
    }
    out
}

/// Says what is left to do for a policy, if anything is.
pub fn unfinished(usage: &PolicyProgress) -> Option<String> {
    let why = |obstacle: &Obstacle| match obstacle {
        Obstacle::Snapshot => {
            "stay hot until the snapshots from before their last change are deleted"
        }
        Obstacle::Open => "stay hot while a mount may write to their files",
        Obstacle::Paused => "stay hot while their tier is paused",
        Obstacle::Unavailable => "wait for a node, for room, for a migration or for their tier",
    };
    let parts = usage.waiting_bytes.iter().map(|(obstacle, size)| (*size, why(obstacle))).chain([
        (usage.unreleased_bytes, "are in their tier, and still at the replicas too"),
        (usage.returning_bytes, "have yet to come back from their tier"),
    ]);
    let parts =
        parts.filter(|(size, _)| *size > 0).map(|(size, why)| format!("{} {why}", bytes(size)));
    Some(Vec::from_iter(parts).join("; ")).filter(|text| !text.is_empty())
}
