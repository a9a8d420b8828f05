//! The findings about trashes and backups.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::Timestamp;
use ministry_types::retention::Retention;
use ministry_types::text::quoted;
use ministry_types::volumes::{Volume, VolumeId, Volumes};
use ministry_wire::admin::Status;

use super::health::span;
use super::{Finding, Findings, Urgency, short_disk};
use crate::text::{bytes, counted, time};

/// An eviction is shown for so long.
const EVICTION_SHOWN: Duration = Duration::from_hours(24);
/// A trash is named from one part in this many of a disk on.
const NAMED_PART: u64 = 20;

/// `sizes`: the bytes in each trash, as far as they are known.
pub fn of_retention(
    status: &Status,
    (volumes, retention): (&Volumes, &Retention),
    sizes: &BTreeMap<VolumeId, u64>,
    now: Timestamp,
) -> Vec<Finding> {
    let (mut found, size) =
        (Findings::default(), |of: &Volume| sizes.get(&of.id).copied().unwrap_or(0));
    let path = |of: &Volume| quoted(&format!(":{}", of.path));
    let mut trashes = Vec::from_iter(volumes.iter().filter(|of| volumes.has_own_trash(of.id)));
    trashes.sort_by_key(|of| Reverse(size(of)));
    if let Some((disk, largest)) = short_disk(status).zip(trashes.first())
        && sizes.values().sum::<u64>() >= disk / NAMED_PART
    {
        found.add(
            Urgency::Notice,
            format!("trash fills the disks: that of {} takes {} on each replica", largest.path, bytes(size(largest))),
            "Purge it, or give it a lower --max-bytes. 'ministryctl volume list' shows the size of each trash.",
            Some(format!("ministryctl trash purge {} --dry-run", path(largest))),
        );
    }
    let capacity = status.usage.as_ref().map_or(u64::MAX, |usage| usage.total_bytes);
    let can_fill = |of: &&&Volume| {
        of.settings.trash().is_some_and(|policy| !policy.keep.is_zero())
            && retention.trash_bounds.get(&of.id).is_none_or(|bound| bound.max_bytes >= capacity)
    };
    let unbounded = Vec::from_iter(trashes.iter().filter(can_fill));
    if let Some((largest, others)) = unbounded.split_first() {
        let others = match others.len() as u64 {
            0 => String::new(),
            count => format!(", and so can {}", counted(count, "other", "others")),
        };
        found.add(
            Urgency::Notice,
            format!("the trash of {} has {}, and can fill the disks{others}", largest.path, bytes(size(largest))),
            "No quota counts removed files. Give each trash a bound below the size of the file system.",
            Some(format!("ministryctl trash set {} --max-bytes SIZE", path(largest))),
        );
    }
    for volume in trashes {
        let Some(bound) = retention.trash_bounds.get(&volume.id) else { continue };
        if let Some((_, stay)) =
            bound.eviction.filter(|(then, _)| now.since(*then) < EVICTION_SHOWN)
        {
            found.add(
                Urgency::Notice,
                format!(
                    "the trash of {} has reached its bound of {}: files have left it after {}",
                    volume.path,
                    bytes(bound.max_bytes),
                    span(stay.as_secs())
                ),
                "Older versions of a name go first, and then the oldest removals. If that is too soon, raise the bound.",
                Some(format!("ministryctl trash list {}", path(volume))),
            );
        }
    }
    for (id, backup) in retention.backups.iter().filter(|(_, backup)| backup.is_overdue(now)) {
        let Some(volume) = volumes.get(*id) else { continue };
        found.add(
            Urgency::Act,
            format!("the backup of {} is overdue: the last one is from {}", volume.path, time(backup.time)),
            "Read the log on the machine that makes it. If none is wanted any more, use 'ministryctl backup forget'.",
            Some("journalctl -u ministry-backup".to_owned()),
        );
    }
    found.0
}
