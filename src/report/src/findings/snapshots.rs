//! The findings about snapshots.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::snapshots::Snapshots;
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_wire::admin::Status;

use super::{ALMOST_FULL_PART, Finding, Findings, Urgency};
use crate::text::bytes;

/// Snapshots are named from one part in this many of a disk on.
const NAMED_PART: u64 = 20;
/// A failover costs fewer attempts.
const FAILURES: u32 = 5;

/// Returns the size of the smallest disk that is almost full.
pub fn short_disk(status: &Status) -> Option<u64> {
    let disks = status.reports.iter().map(|received| &received.report.disk);
    disks
        .filter(|disk| disk.available_bytes < disk.total_bytes / ALMOST_FULL_PART)
        .map(|disk| disk.total_bytes)
        .min()
}

/// `kept`: the bytes that the snapshots of each volume keep, as far as they were measured.
/// `removed`: the volumes with a schedule whose top directory has no name.
pub fn of_snapshots(
    status: &Status,
    table: &Snapshots,
    volumes: &Volumes,
    kept: &BTreeMap<VolumeId, u64>,
    removed: &BTreeSet<VolumeId>,
) -> Vec<Finding> {
    let (mut found, list) = (Findings::default(), || Some("ministryctl snapshot list".to_owned()));
    if let Some((disk, (volume, most))) =
        short_disk(status).zip(kept.iter().max_by_key(|(_, bytes)| **bytes))
        && kept.values().sum::<u64>() >= disk / NAMED_PART
    {
        let path = volumes.get(*volume).map_or("a volume", |of| &of.path);
        let text = format!(
            "snapshots fill the disks: those of {path} keep at least {} on each replica",
            bytes(*most)
        );
        found.add(Urgency::Notice, text, "Removing files frees nothing while a snapshot has them. Delete the oldest snapshots; 'snapshot du' shows their sizes.", list());
    }
    if let Some(failure) =
        table.failure.as_ref().filter(|of| of.count >= FAILURES && !table.schedules.is_empty())
    {
        let text = format!(
            "the last {} attempts to take a snapshot have failed: {}",
            failure.count, failure.reason
        );
        found.add(
            Urgency::Act,
            text,
            "Remove that cause. Schedules try again by themselves.",
            list(),
        );
    }
    for volume in table.schedules.keys().filter_map(|id| volumes.get(*id)) {
        if removed.contains(&volume.id) {
            found.add(
                Urgency::Notice,
                format!("the schedule of {} takes no snapshots, because its directory was removed", volume.path),
                "Its snapshots stay. Use 'snapshot restore', or give 'snapshot schedule' again for that path, perhaps with --off.",
                list(),
            );
        } else if let Err(why) = table.draft(volumes, volume.id, "next scheduled") {
            found.add(
                Urgency::Act,
                format!("the schedule of {} cannot take a snapshot: {why}", volume.path),
                "Delete snapshots, or let the schedules keep fewer.",
                list(),
            );
        }
    }
    found.0
}
