//! The orders about the bounds of trashes, the holds on snapshots, and backups.

use std::sync::Arc;

use ministry_types::Timestamp;
use ministry_types::format::FeatureLevel;
use ministry_types::retention::{Retention, RetentionChange};
use ministry_types::units::time_text;

use super::Government;

impl Government {
    /// Returns the bounds, holds and backups.
    pub fn retention(&self) -> &Arc<Retention> {
        &self.retention
    }

    /// Returns them as they would be after a change, or why that is refused.
    pub fn retention_after(
        &self,
        change: RetentionChange,
        time: Timestamp,
    ) -> Result<Retention, String> {
        if self.level < FeatureLevel::RETENTION {
            return Err("this needs feature level 4: see 'ministryctl upgrade status'".to_owned());
        }
        let mut retention = Retention::clone(&self.retention);
        retention.apply(change, (&self.volumes, &self.snapshots), time).map(|()| retention)
    }

    pub(super) fn change_retention(
        &mut self,
        change: RetentionChange,
        time: Timestamp,
    ) -> Result<(), String> {
        self.retention = Arc::new(self.retention_after(change, time)?);
        Ok(())
    }

    /// Follows a change of the volumes or the snapshots.
    pub(super) fn prune_retention(&mut self) {
        Arc::make_mut(&mut self.retention).prune(&self.volumes, &self.snapshots);
    }

    /// Holds would displace all other events, so they have none.
    pub(super) fn describe_retention(&self, change: RetentionChange) -> Option<(String, String)> {
        let (volume, text) = match change {
            RetentionChange::BoundTrash(volume, Some(bytes)) => {
                (volume, format!("keeps at most {bytes} bytes in its trash"))
            }
            RetentionChange::BoundTrash(volume, None) => {
                (volume, "has no bound on its trash".to_owned())
            }
            RetentionChange::NoteEviction(volume, stay) => (
                volume,
                format!("has lost files from its trash after {}", time_text(stay.as_secs())),
            ),
            RetentionChange::NoteBackup(volume, Some(_)) => (volume, "is backed up".to_owned()),
            RetentionChange::NoteBackup(volume, None) => (volume, "expects no backup".to_owned()),
            _ => return None,
        };
        Some((format!("volume {volume}"), format!("{} {text}", self.volumes.get(volume)?.path)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ministry_types::snapshots::{Schedule, SnapshotId};
    use ministry_types::trash::TrashPolicy;
    use ministry_types::volumes::{VolumeId, VolumeSetting};

    use super::*;
    use crate::order::{SnapshotOrder, VolumeOrder};

    const ROOT: VolumeId = VolumeId::ROOT;

    fn at(minute: u64) -> Timestamp {
        Timestamp::new(minute as i64 * 60, 0)
    }

    /// Takes a scheduled snapshot with the number of its minute. Returns the numbers of all.
    fn rotate(state: &mut Government, minute: u64) -> Vec<u64> {
        state.map_version.0 = minute;
        let (id, name, last_ministry) =
            (SnapshotId(minute), minute.to_string(), state.last_ministry);
        for order in [
            SnapshotOrder::Begin { volume: ROOT, name, is_scheduled: true },
            SnapshotOrder::Complete { id, last_ministry, verifier: None },
        ] {
            state.change_snapshots(&order, at(minute)).unwrap();
        }
        state.snapshots.rows.keys().map(|id| id.0).collect()
    }

    #[test]
    fn a_schedule_deletes_a_snapshot_only_after_its_hold() {
        let state = &mut Government { level: FeatureLevel::RETENTION, ..Government::default() };
        let schedule = Schedule { every: Duration::from_mins(1), keep: 1, daily: 0, weekly: 0 };
        state.change_snapshots(&SnapshotOrder::Schedule(ROOT, Some(schedule)), at(0)).unwrap();
        rotate(state, 1);
        state.change_retention(RetentionChange::Hold(SnapshotId(1), 7), at(1)).unwrap();
        assert_eq!(rotate(state, 2), [1, 2]);
        assert_eq!(rotate(state, 60), [1, 60]);
        assert_eq!(rotate(state, 61), [61]);
        assert_eq!(*state.retention, Retention::default());
        state.change_retention(RetentionChange::Hold(SnapshotId(1), 7), at(61)).unwrap_err();
    }

    #[test]
    fn a_bound_needs_level_4_and_ends_with_its_trash() {
        let state = &mut Government { level: FeatureLevel(3), ..Government::default() };
        let set = |policy| VolumeOrder::Set { volume: ROOT, setting: VolumeSetting::Trash(policy) };
        let bound = RetentionChange::BoundTrash(ROOT, Some(1));
        state.change_volumes(&set(Some(TrashPolicy { keep: Duration::MAX }))).unwrap();
        state.change_retention(bound, at(0)).unwrap_err();
        state.level = FeatureLevel::RETENTION;
        state.change_retention(bound, at(0)).unwrap();
        state.change_volumes(&set(None)).unwrap();
        assert_eq!(*state.retention, Retention::default());
        state.change_retention(bound, at(0)).unwrap_err();
    }
}
