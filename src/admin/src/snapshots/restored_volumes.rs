//! Volumes that were moved or removed after a snapshot. Settings, grants and schedules belong to a directory, not to its path.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use ministry_client::{Caller, Client, FsError, InodeId, SnapshotView};
use ministry_types::text::{PathText, printable};
use ministry_types::volumes::{Volume, VolumeId, Volumes};
use ministry_wire::snapshots::SnapshotRequest;
use parking_lot::Mutex;

use crate::target::Directory;
use crate::{Access, Failure, Options, operator, volumes};

/// Returns where the top of a volume is now. `None`: it was removed.
pub async fn live_path(client: &Client, id: VolumeId) -> Result<Option<PathBuf>, FsError> {
    match client.path_of(&Caller::root(), id.root()).await {
        Err(FsError::NotFound | FsError::Stale) => Ok(None),
        path => Ok(Some(OsString::from_vec(path?).into())),
    }
}

/// Returns those of these volumes that were removed.
pub async fn removed(
    access: &Access,
    volumes: Vec<VolumeId>,
) -> Result<BTreeSet<VolumeId>, Failure> {
    let mut found = BTreeSet::new();
    if !volumes.is_empty() {
        let look = async |client: &Client| {
            for id in volumes {
                found.extend(live_path(client, id).await?.is_none().then_some(id));
            }
            Ok(())
        };
        operator::with_client(access, b"/", look).await?;
    }
    Ok(found)
}

/// The volumes that an operator's restore meets.
pub struct RestoredVolumes {
    table: Volumes,
    /// Where the snapshot has their tops.
    then: Mutex<BTreeMap<VolumeId, PathBuf>>,
}

impl RestoredVolumes {
    /// Begins with the present volumes.
    pub fn new(table: Volumes) -> RestoredVolumes {
        RestoredVolumes { table, then: Mutex::default() }
    }

    /// Notes a directory of the snapshot.
    pub fn meet(&self, path: &Path, inode: u64) {
        if let Some(volume) = self.table.get(VolumeId(InodeId(inode))) {
            self.then.lock().insert(volume.id, Path::new("/").join(path));
        }
    }

    /// Fails if a volume has moved to a place within `top`. It would get the files of another directory, or be removed.
    pub async fn refuse_moved(
        &self,
        client: &Client,
        view: &SnapshotView,
        top: &Path,
    ) -> Result<(), Failure> {
        for Volume { id, .. } in
            self.table.iter().filter(|of| self.table.contains(view.snapshot().volume, of.id))
        {
            let Some(now) = live_path(client, *id).await?.filter(|now| now.starts_with(top)) else {
                continue;
            };
            let then = self.then.lock().get(id).cloned();
            let place = match then {
                Some(then) if then == now => continue,
                Some(then) => format!("at {}", then.text()),
                None => match view.getattr(&Caller::root(), id.root()).await {
                    Ok(found) if found.links > 0 => format!("outside of {}", top.text()),
                    Ok(_) | Err(FsError::NotFound | FsError::Stale) => continue,
                    Err(error) => return Err(error.into()),
                },
            };
            return Err(anyhow!("the volume {} is {place} in the snapshot: move it back first, or use 'snapshot clone'", now.text()).into());
        }
        Ok(())
    }

    /// Lets the restored copy of each removed volume succeed it.
    pub async fn recreate_removed(self, options: &Options, client: &Client) -> Result<(), Failure> {
        for (id, path) in self.then.into_inner() {
            if let (Some(old), None) = (self.table.get(id), live_path(client, id).await?) {
                let inode = client
                    .resolve(&Caller::root(), path.as_os_str().as_encoded_bytes())
                    .await?
                    .inode;
                succeed(options, old, &Directory { path, inode }).await?;
            }
        }
        Ok(())
    }
}

/// Makes a directory a volume, with those settings of a removed one that it lacks. The schedule moves to it.
async fn succeed(options: &Options, old: &Volume, top: &Directory) -> Result<(), Failure> {
    let access = &mut Access::open(options)?;
    let new = volumes::ensure_volume(access, top).await?;
    for setting in old.settings.iter() {
        if new.settings.iter().all(|present| present.word() != setting.word()) {
            volumes::set_volume(access, new.id, setting).await?;
        }
    }
    let table = super::table(access).await?;
    if let Some((schedule, _)) = table.schedules.get(&old.id) {
        if !table.schedules.contains_key(&new.id) {
            super::ask(access, &SnapshotRequest::Schedule(new.id, Some(*schedule))).await?;
        }
        super::ask(access, &SnapshotRequest::Schedule(old.id, None)).await?;
    }
    options.note(&format!("note: {} has the settings and the schedule of the removed volume, but not its grants and snapshots",
        printable(&top.label())));
    Ok(())
}
