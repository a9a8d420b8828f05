//! The orders that change the table of volumes.

use std::sync::Arc;

use ministry_types::MapVersion;
use ministry_types::limits::VOLUMES_MAX;
use ministry_types::units::time_text;
use ministry_types::volumes::{
    LabelFailure, Relabelling, Volume, VolumeId, VolumeSetting, Volumes,
};

use super::Government;
use crate::order::VolumeOrder;

/// Bytes of a path that the table keeps, so that it fits into one log entry.
const PATH_BYTES: usize = 256;

impl Government {
    /// Returns the table of volumes.
    pub fn volumes(&self) -> &Arc<Volumes> {
        &self.volumes
    }

    /// Fails if the table has no room.
    pub fn check_new_volume(&self) -> Result<(), String> {
        match self.volumes.iter().len() < VOLUMES_MAX {
            true => Ok(()),
            false => Err(format!("there are {VOLUMES_MAX} volumes: remove one first")),
        }
    }

    /// Fails if something depends on a volume.
    pub fn check_dissolve(&self, id: VolumeId) -> Result<(), String> {
        if id == VolumeId::ROOT {
            return Err("the root volume cannot be removed".to_owned());
        }
        if self.grants().any(|(_, issued)| issued.grant.volume == id) {
            return Err(
                "clients are limited to the volume: see 'ministryctl client list'".to_owned()
            );
        }
        if self.snapshots.has_any(id) || self.snapshots.schedules.contains_key(&id) {
            return Err("the volume has snapshots or a schedule: see 'ministryctl snapshot list'"
                .to_owned());
        }
        if self.tiers.policies().contains_key(&id) {
            return Err("the volume has a policy for tiers: remove that first".to_owned());
        }
        let mut settings = self.volumes.get(id).into_iter().flat_map(|of| of.settings.iter());
        match settings
            .find(|setting| *setting != VolumeSetting::Feed(true))
            .map(VolumeSetting::word)
        {
            Some(word) => Err(format!(
                "the volume has a {word} setting: remove that first, see 'ministryctl {word} --help'"
            )),
            None => Ok(()),
        }
    }

    pub(super) fn change_volumes(&mut self, order: &VolumeOrder) -> Result<(), String> {
        let (mut table, now) = (Volumes::clone(&self.volumes), self.map_version);
        let outdated = || "the volumes have changed since this was decided".to_owned();
        let running = |since: MapVersion| {
            self.volumes.relabelling.filter(|of| of.since == since).ok_or_else(outdated)
        };
        match *order {
            VolumeOrder::Create { volume, parent, ref path, seen } => {
                self.check_new_volume()?;
                let is_new = table.get(volume).is_none() && table.get(parent).is_some();
                if table.version != seen || table.relabelling.is_some() || !is_new {
                    return Err(outdated());
                }
                let end = (0..=PATH_BYTES).rfind(|end| path.is_char_boundary(*end));
                table.insert(Volume::new(volume, Some(parent), &path[..end.unwrap_or(0)]));
                table.relabelling =
                    Some(Relabelling { volume, parent, dissolves: false, since: now });
            }
            VolumeOrder::Set { volume, setting } if table.is_ready(volume) => {
                table.set(volume, setting)
            }
            VolumeOrder::Set { .. } => return Err(outdated()),
            VolumeOrder::Dissolve { volume, is_forced } => {
                if !is_forced {
                    self.check_dissolve(volume)?;
                }
                let is_free =
                    table.relabelling.is_none_or(|of| of.volume == volume && !of.dissolves);
                let parent = table.get(volume).and_then(|row| row.parent).filter(|_| is_free);
                let parent = parent.ok_or_else(outdated)?;
                self.forget_snapshots(volume);
                table.relabelling =
                    Some(Relabelling { volume, parent, dissolves: true, since: now });
            }
            VolumeOrder::Abandon { relabelling, failure } => {
                table.failure = Some((running(relabelling.since)?, failure));
                table.relabelling =
                    Some(Relabelling { dissolves: true, since: now, ..relabelling });
            }
            VolumeOrder::Finish { relabelling, ref nested } => {
                running(relabelling.since)?;
                table.finish(nested);
            }
        }
        table.version = now;
        self.volumes = Arc::new(table);
        self.prune_retention();
        Arc::make_mut(&mut self.tiers).prune(&self.volumes);
        Ok(())
    }

    pub(super) fn describe_volumes(&self, order: &VolumeOrder) -> (String, String) {
        let (volume, text) = match *order {
            VolumeOrder::Create { volume, .. } => (volume, "begins to become a volume".to_owned()),
            VolumeOrder::Set { volume, setting } if self.has_register() => {
                (volume, describe_setting(setting))
            }
            // Events are stored, so the last release must write the same ones.
            VolumeOrder::Set { volume, setting } => {
                (volume, format!("has another {} setting", setting.word()))
            }
            VolumeOrder::Dissolve { volume, .. } => {
                (volume, "begins to return to the volume around it".to_owned())
            }
            VolumeOrder::Abandon { relabelling, failure } => {
                let why = match failure {
                    LabelFailure::HardLink { file, directory } => {
                        format!("inode {file} has a name outside, in directory {directory}")
                    }
                    LabelFailure::Removed => "it was removed".to_owned(),
                };
                (relabelling.volume, format!("cannot become a volume: {why}"))
            }
            VolumeOrder::Finish { relabelling: Relabelling { volume, dissolves, .. }, .. } => {
                (volume, if dissolves { "is dissolved" } else { "is a volume" }.to_owned())
            }
        };
        let path = self.volumes.get(volume).map_or("it", |row| &row.path);
        (format!("volume {volume}"), format!("{path} {text}"))
    }
}

fn describe_setting(setting: VolumeSetting) -> String {
    match setting {
        VolumeSetting::Quota(Some(quota)) => {
            let limits = [(quota.bytes, "bytes"), (quota.files, "files")].into_iter();
            let limits = limits.filter_map(|(limit, unit)| Some(format!("{} {unit}", limit?)));
            format!("has a quota of {}", Vec::from_iter(limits).join(" and "))
        }
        VolumeSetting::Quota(None) => "has no quota".to_owned(),
        VolumeSetting::Trash(Some(policy)) if policy.keep.is_zero() => "has no trash".to_owned(),
        VolumeSetting::Trash(Some(policy)) => {
            format!("keeps removed files for {}", time_text(policy.keep.as_secs()))
        }
        VolumeSetting::Trash(None) => "has no trash of its own".to_owned(),
        VolumeSetting::Feed(true) => "records its changes for watches".to_owned(),
        VolumeSetting::Feed(false) => "records no changes for watches".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use ministry_namespace::{Command, VolumeStep};
    use ministry_types::limits::COMMAND_BYTES_MAX;
    use ministry_types::quota::Quota;
    use ministry_types::{Epoch, InodeId};

    use super::*;

    fn quota() -> VolumeSetting {
        VolumeSetting::Quota(Some(Quota::new(Some(u64::MAX), Some(u64::MAX))))
    }

    fn give(state: &mut Government, order: &VolumeOrder) -> bool {
        state.map_version.0 += 1;
        state.change_volumes(order).is_ok()
    }

    fn create(state: &Government, volume: VolumeId) -> VolumeOrder {
        let (parent, path) = (VolumeId::ROOT, "日".repeat(2000));
        VolumeOrder::Create { volume, parent, path, seen: state.volumes.version }
    }

    fn finish(state: &Government) -> VolumeOrder {
        VolumeOrder::Finish { relabelling: state.volumes.relabelling.unwrap(), nested: [].into() }
    }

    #[test]
    fn late_orders_about_volumes_are_refused() {
        let (state, volume) = (&mut Government::default(), VolumeId(InodeId(7)));
        let (first, other) = (create(state, volume), create(state, VolumeId(InodeId(8))));
        assert!(give(state, &first));
        let labelled = finish(state);
        assert!(!give(state, &VolumeOrder::Set { volume, setting: quota() }));
        assert!(give(state, &VolumeOrder::Dissolve { volume, is_forced: false }));
        assert!(!give(state, &labelled));
        assert!(give(state, &finish(state)));
        assert!(!give(state, &other), "its parent was read before the labels changed");
        assert!(give(state, &create(state, volume)));
        assert!(!give(state, &labelled));
        assert!(give(state, &finish(state)));
        assert!(give(state, &VolumeOrder::Set { volume, setting: quota() }));
        assert!(!give(state, &VolumeOrder::Dissolve { volume, is_forced: false }));
        assert!(!give(state, &VolumeOrder::Dissolve { volume: VolumeId::ROOT, is_forced: true }));
        assert!(give(state, &VolumeOrder::Dissolve { volume, is_forced: true }));
    }

    #[test]
    fn the_most_volumes_fit_into_one_log_entry() {
        let (state, id) = (&mut Government::default(), |at| VolumeId(InodeId(u64::MAX - at)));
        assert!(give(state, &create(state, id(1))));
        assert!(give(state, &finish(state)));
        let table = Arc::make_mut(&mut state.volumes);
        table.set(id(1), quota());
        let row = table.get(id(1)).unwrap().clone();
        (2..VOLUMES_MAX as u64).for_each(|at| table.insert(Volume { id: id(at), ..row.clone() }));
        assert!(!give(state, &create(state, id(0))));
        let step = VolumeStep::Table(Arc::clone(&state.volumes));
        let entry = Command::Volume { epoch: Epoch(1), step }.encode();
        assert!(
            entry.len() + 100 * VOLUMES_MAX < COMMAND_BYTES_MAX,
            "with room for other settings"
        );
    }
}
