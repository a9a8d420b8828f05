//! The orders that change the table of snapshots.

use std::sync::Arc;

use ministry_types::format::FeatureLevel;
use ministry_types::shadows::SLOT_SHIFT;
use ministry_types::snapshots::{FailedAttempt, SnapshotId, Snapshots};
use ministry_types::volumes::VolumeId;
use ministry_types::{Epoch, Timestamp};

use super::Government;
use crate::order::SnapshotOrder;

impl Government {
    /// Returns the table of snapshots.
    pub fn snapshots(&self) -> &Arc<Snapshots> {
        &self.snapshots
    }

    /// Returns the newest write verifier of any placement group.
    pub fn newest_verifier(&self) -> Option<Epoch> {
        self.losses.values().max().copied()
    }

    /// Fails if this cluster can have no snapshots.
    fn check_snapshots(&self) -> Result<(), String> {
        let mut ranges = self.ministries.values().flat_map(|ministry| &ministry.ranges);
        if self.level < FeatureLevel::SNAPSHOTS {
            Err("snapshots need feature level 3: see 'ministryctl upgrade status'".to_owned())
        } else if ranges.any(|(_, end)| end.0 > 1 << SLOT_SHIFT) {
            Err(format!(
                "snapshots need inode numbers below 2^{SLOT_SHIFT}, and this cluster has larger ones"
            ))
        } else {
            Ok(())
        }
    }

    pub(super) fn change_snapshots(
        &mut self,
        order: &SnapshotOrder,
        time: Timestamp,
    ) -> Result<(), String> {
        let mut table = Snapshots::clone(&self.snapshots);
        let unknown = |id| format!("there is no snapshot {id}");
        match *order {
            SnapshotOrder::Begin { volume, ref name, is_scheduled } => {
                self.check_snapshots()?;
                let mut row = table.draft(&self.volumes, volume, name)?;
                (row.id, row.time, row.is_scheduled) =
                    (SnapshotId(self.map_version.0), time, is_scheduled);
                if table.taking.replace(row).is_some() {
                    return Err("another snapshot is being taken".to_owned());
                }
            }
            SnapshotOrder::Complete { id, last_ministry, verifier } => {
                let row = table.taking.take_if(|row| row.id == id).ok_or_else(|| unknown(id))?;
                if last_ministry != self.last_ministry {
                    return Err("a ministry was created meanwhile".to_owned());
                }
                if verifier != self.newest_verifier() {
                    return Err(
                        "a placement group may have lost unsynced data meanwhile".to_owned()
                    );
                }
                let scheduled = row.is_scheduled.then_some(row.volume);
                table.rows.insert(id, row);
                for expired in scheduled.map(|volume| table.expired(volume)).unwrap_or_default() {
                    if !self.retention.is_held(expired, time) {
                        table.rows.remove(&expired);
                    }
                }
                table.failure = None;
            }
            SnapshotOrder::Abandon(id, ref reason) => {
                table.taking.take_if(|row| row.id == id).ok_or_else(|| unknown(id))?;
                let count = table.failure.map_or(0, |earlier| earlier.count).saturating_add(1);
                table.failure = Some(FailedAttempt { id, time, reason: reason.clone(), count });
            }
            SnapshotOrder::Delete(id) => {
                if table.rows.remove(&id).ok_or_else(|| unknown(id))?.is_pinned {
                    return Err(
                        "the snapshot is pinned: see 'ministryctl snapshot unpin'".to_owned()
                    );
                }
            }
            SnapshotOrder::Pin(id, is_pinned) => {
                table.rows.get_mut(&id).ok_or_else(|| unknown(id))?.is_pinned = is_pinned
            }
            SnapshotOrder::Schedule(volume, None) => drop(table.schedules.remove(&volume)),
            SnapshotOrder::Schedule(volume, Some(schedule)) => {
                schedule.check().and(self.check_snapshots())?;
                if !self.volumes.is_ready(volume) {
                    return Err(format!("there is no volume {volume}"));
                }
                table.schedules.insert(volume, (schedule, time));
            }
        }
        table.version = self.map_version;
        self.snapshots = Arc::new(table);
        self.prune_retention();
        Ok(())
    }

    /// Removes what is left of a volume whose root is gone. A snapshot that had the root would have kept it.
    pub(super) fn forget_snapshots(&mut self, volume: VolumeId) {
        if self.snapshots.has_any(volume) || self.snapshots.schedules.contains_key(&volume) {
            let table = Arc::make_mut(&mut self.snapshots);
            table.rows.retain(|_, row| row.volume != volume);
            table.taking.take_if(|row| row.volume == volume);
            table.schedules.remove(&volume);
            table.version = self.map_version;
        }
    }

    /// Marks all snapshots after a revival. They are not deleted, because they may be the best copy that is left.
    pub(super) fn doubt_snapshots(&mut self) {
        if !self.snapshots.rows.is_empty() || self.snapshots.taking.is_some() {
            let table = Arc::make_mut(&mut self.snapshots);
            table.rows.values_mut().for_each(|row| row.is_doubtful = true);
            (table.taking, table.version) = (None, self.map_version);
        }
    }

    /// Schedules would displace all other events, so only their failures have one.
    pub(super) fn describe_snapshots(&self, order: &SnapshotOrder) -> Option<(String, String)> {
        let path = |volume| self.volumes.get(volume).map_or("it", |row| &row.path);
        let (id, text) = match *order {
            SnapshotOrder::Begin { .. } => return None,
            SnapshotOrder::Complete { id, .. } => {
                let row = self.snapshots.rows.get(&id).filter(|row| !row.is_scheduled)?;
                (id, format!("{} has the snapshot {}", path(row.volume), row.name))
            }
            SnapshotOrder::Abandon(id, _) => (id, format!("snapshot {id} is given up")),
            SnapshotOrder::Delete(id) => (id, format!("snapshot {id} is deleted")),
            SnapshotOrder::Pin(id, true) => (id, format!("snapshot {id} is pinned")),
            SnapshotOrder::Pin(id, false) => (id, format!("snapshot {id} is no longer pinned")),
            SnapshotOrder::Schedule(volume, schedule) => {
                let word = if schedule.is_some() { "a new" } else { "no" };
                // Events are stored, so the last release must write the same ones.
                let value = schedule.filter(|_| self.has_register());
                let value = value.map_or(String::new(), |schedule| format!(": {schedule}"));
                return Some((
                    format!("volume {volume}"),
                    format!("{} has {word} schedule of snapshots{value}", path(volume)),
                ));
            }
        };
        Some((format!("snapshot {id}"), text))
    }
}
