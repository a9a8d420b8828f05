//! Copies out of a snapshot: over the present state, or to a new path.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use ministry_client::{FileKind, FsError, NewObject, RenameMode, Snapshot};
use ministry_mirror::manifest::Difference;
use ministry_mirror::{ClusterTree, Restore, SnapshotTree, Tally, Tree};
use ministry_report::schema::{MirrorOut, RestoredOut};
use ministry_types::limits::SNAPSHOTS_PER_FILE_MAX;
use ministry_types::text::{PathText, printable};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::hold::SnapshotHold;
use super::reader::Reader;
use super::restored_volumes::RestoredVolumes;
use super::{UNDO_PREFIX, guards, with_suffix};
use crate::argument::explain;
use crate::copying::{self, attend, interrupted, require_all, summarize};
use crate::target::Directory;
use crate::{Access, Failure, volumes};

/// Number of paths that are checked for their users.
const CHECKED_MAX: usize = 100_000;
/// The permissions to change and to search a directory, as in access(2).
const CHANGE_AND_SEARCH: u32 = 3;
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Copies the reader's path out of one snapshot.
struct Copier<'a> {
    reader: &'a Reader<'a>,
    snapshot: &'a Snapshot,
    below: &'a Path,
    kind: FileKind,
    source: SnapshotTree,
    /// The whole file system.
    target: ClusterTree,
    /// Only an operator sees them.
    volumes: Option<RestoredVolumes>,
    hold: SnapshotHold,
}

/// Sees each difference.
pub type Preview<'a> = &'a (dyn Fn(Difference<'_>) + Sync);

impl<'a> Copier<'a> {
    async fn new(reader: &'a Reader<'a>, name: &str) -> Result<Copier<'a>, Failure> {
        let (Reader { client, caller, path, .. }, named @ (snapshot, below)) =
            (reader, reader.named(name)?);
        let hold = SnapshotHold::begin(client.view_of(snapshot.clone())).await;
        let found = reader
            .then(named)
            .await?
            .ok_or_else(|| anyhow!("the snapshot '{}' has no {}", printable(name), path.text()))?;
        let target = ClusterTree::new(client.clone(), caller.clone(), "", "/".as_ref()).await?;
        let source = SnapshotTree::new(
            client.view_of(snapshot.clone()),
            caller.clone(),
            "".as_ref(),
            &target,
        )
        .await?;
        let mut volumes = None;
        if reader.is_operator() {
            volumes = Some(RestoredVolumes::new(
                volumes::volumes(&mut Access::open(reader.options)?).await?,
            ));
        }
        Ok(Copier { reader, snapshot, below, kind: found.kind, source, target, volumes, hold })
    }

    async fn run(&self, to: &Path, kept_at: Option<&Path>) -> Result<RestoredOut, Failure> {
        self.pass((&self.source, self.below), to, kept_at, None).await.map(|(out, _)| out)
    }

    /// Also returns whether more of the earlier state is gone than times.
    async fn pass(
        &self,
        (source, from): (&dyn Tree, &Path),
        to: &Path,
        kept_at: Option<&Path>,
        preview: Option<Preview<'_>>,
    ) -> Result<(RestoredOut, bool), Failure> {
        let (tally, Reader { client, caller, .. }) = (Tally::default(), self.reader);
        let mut restore = Restore::new(source, &self.target, &tally);
        restore.user = (caller.uid != 0 || client.maps_ids()).then_some(caller);
        (restore.kept_at, restore.preview) =
            (kept_at.map(|at| at.strip_prefix("/")).transpose()?, preview);
        let meet = |path: &Path, inode| self.volumes.iter().for_each(|all| all.meet(path, inode));
        restore.on_directory = &meet;
        let work = restore.run(from, to.strip_prefix("/")?);
        let has_discarded = match attend(
            self.reader.options,
            &tally,
            Box::pin(async { Ok(work.await) }),
        )
        .await?
        .ok_or_else(interrupted)?
        {
            Err(error) if error.is_full() => {
                return Err(Failure::of_full(format!(
                    "{error}; a copy is made beside what it replaces: remove that or make other room, and repeat the command"
                )));
            }
            result => result.map_err(copying::explain)?,
        };
        let MirrorOut { updated, removed, sent_bytes, failed, .. } = summarize(&tally.take());
        let out = RestoredOut {
            path: to.text(),
            updated,
            removed,
            sent_bytes,
            failed,
            undo_snapshot: None,
            kept_as: None,
            dry_run: preview.is_some(),
        };
        Ok((out, has_discarded))
    }

    /// Returns an unused name for the earlier state of a path.
    async fn kept_name(&self, path: &Path) -> Result<PathBuf, Failure> {
        loop {
            let kept = with_suffix(path, &format!(".before-restore-{}", super::time_name()));
            if self.reader.live(&kept).await?.is_none() {
                return Ok(kept);
            }
            sleep(LOOK_PAUSE).await;
        }
    }

    /// Restores in place, for one who cannot take a snapshot. What it replaces moves to another name. `needs_copy`: the rest
    /// of the earlier state is copied there first, so that a rename undoes the restore.
    async fn run_keeping(&self, path: &Path, needs_copy: bool) -> Result<RestoredOut, Failure> {
        let kept = self.kept_name(path).await?;
        if needs_copy {
            let (partial, live) =
                (self.partial(path), (&self.target as _, path.strip_prefix("/")?));
            if self.pass(live, &partial, None, None).await?.0.failed > 0 {
                self.reader.options.note(&format!(
                    "note: {} gets these paths only if they are replaced",
                    printable(&kept.text())
                ));
            }
            self.rename(&partial, &kept).await.map_err(self.reader.failed())?;
        }
        let out = self.run(path, Some(&kept)).await;
        let kept_as = self.reader.live(&kept).await?.map(|_| kept.text());
        if let (Err(_), Some(kept)) = (&out, &kept_as) {
            self.reader.options.note(&format!("note: the earlier state is in {}", printable(kept)));
        }
        Ok(RestoredOut { kept_as, ..out? })
    }

    /// Returns the name under which a copy for this path is made. The next attempt goes on there.
    fn partial(&self, to: &Path) -> PathBuf {
        with_suffix(to, &format!(".partial-of-snapshot-{}", self.snapshot.id))
    }

    /// Makes a whole copy beside an unused path, and then gives it that name.
    async fn copy_beside(&self, to: &Path) -> Result<RestoredOut, Failure> {
        let out = RestoredOut { path: to.text(), ..self.run(&self.partial(to), None).await? };
        require_all(out.failed, &format!(", so the copy stays at {}", self.partial(to).text()))?;
        let failed = |error| explain(to.as_os_str().as_bytes(), error);
        self.rename(&self.partial(to), to).await.map_err(failed).map(|()| out)
    }

    /// Renames within a directory, durably.
    async fn rename(&self, from: &Path, to: &Path) -> Result<(), FsError> {
        let Reader { client, caller, .. } = self.reader;
        let directory =
            client.resolve(caller, to.parent().unwrap_or(to).as_os_str().as_bytes()).await?.inode;
        client
            .rename(caller, (directory, name(from)), (directory, name(to)), RenameMode::NoReplace)
            .await?;
        client.sync_all().await
    }
}

fn name(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

/// Makes the reader's path as it is in a snapshot. `force`: also if files are in use. With a preview, nothing is changed.
/// The result counts the paths that have failed.
pub async fn restore(
    reader: &Reader<'_>,
    name: &str,
    force: bool,
    preview: Option<Preview<'_>>,
) -> Result<RestoredOut, Failure> {
    let (copier, Reader { options, path, .. }) = (Copier::new(reader, name).await?, reader);
    let is_top = |(_, below): &(Snapshot, PathBuf)| below.as_os_str().is_empty();
    if !reader.is_operator() && reader.around.iter().any(is_top) {
        return Err(anyhow!("only an operator can restore a whole volume: restore a path in it, or use 'snapshot clone'").into());
    }
    let replaced = Mutex::new(Vec::new());
    let report = |difference: Difference<'_>| {
        let (path, mut replaced) = (Path::new("/").join(difference.path), replaced.lock());
        if let Some(show) = preview {
            let mut difference = difference;
            difference.path = &path;
            show(difference);
        } else if replaced.len() < CHECKED_MAX
            && (difference.change == "removed" || difference.fields == ["content"])
        {
            replaced.push(path);
        }
    };
    let (plan, discards) =
        copier.pass((&copier.source, copier.below), path, None, Some(&report)).await?;
    let (mut out, replaced) =
        (RestoredOut { dry_run: preview.is_some(), ..plan }, replaced.into_inner());
    let is_directory = copier.kind == FileKind::Directory;
    if let Some(volumes) = copier.volumes.as_ref().filter(|_| is_directory) {
        volumes
            .refuse_moved(&reader.client, &reader.client.view_of(copier.snapshot.clone()), path)
            .await?;
    }
    // One file can also be restored when no further snapshot is allowed.
    let has_undo_snapshot =
        reader.is_operator() && (is_directory || reader.around.len() < SNAPSHOTS_PER_FILE_MAX);
    let is_tree = reader.live(path).await?.is_some_and(|of| of.kind == FileKind::Directory);
    if !has_undo_snapshot && discards && is_tree {
        let (Reader { client, caller, .. }, above) = (reader, path.parent().unwrap_or(path));
        if let Some(found) = reader.live(above).await?
            && client.access(caller, found.inode, CHANGE_AND_SEARCH).await.is_err()
        {
            let text =
                "where the present state would be kept: restore a path below, or ask an operator";
            return Err(anyhow!("you may not write to {}, {text}", above.text()).into());
        }
        let path = printable(&path.text());
        reader.options.note(&format!(
            "note: to undo this, all of {path} is first copied beside it, which needs as much room"
        ));
    }
    if preview.is_none() && out.updated + out.removed > 0 {
        if !force {
            if !is_directory {
                guards::refuse_journals(reader, copier.snapshot, copier.below).await?;
            }
            guards::refuse_used(reader, &replaced).await?;
        }
        out = match has_undo_snapshot {
            true => RestoredOut {
                undo_snapshot: take_undo_snapshot(reader).await?,
                ..copier.run(path, None).await?
            },
            false => copier.run_keeping(path, discards && (is_tree || replaced.is_empty())).await?,
        };
    }
    if let Some(volumes) = copier.volumes.filter(|_| preview.is_none() && out.failed == 0) {
        volumes.recreate_removed(options, &reader.client).await?;
    }
    Ok(finish(out, copier.hold).await)
}

/// Takes a snapshot of the innermost volume around the path that has any. `None`: there is nothing to lose.
async fn take_undo_snapshot(reader: &Reader<'_>) -> Result<Option<String>, Failure> {
    let tops = reader.around.iter().map(|(_, below)| reader.top(below));
    let path = tops.max_by_key(|top| top.iter().count()).unwrap_or(&reader.path).to_owned();
    let (Some(_), Some(top)) = (reader.live(&reader.path).await?, reader.live(&path).await?) else {
        return Ok(None);
    };
    let access = &mut Access::open(reader.options)?;
    let volume = super::prepare(access, &Directory { path, inode: top.inode }).await?;
    let table = super::table(access).await?;
    let name = super::unused_name(&table, volume, &format!("{UNDO_PREFIX}{}", super::time_name()));
    access.wait_long();
    super::take(access, volume, &name).await?;
    reader.options.note(&format!("note: the present state is in the snapshot {name}"));
    Ok(Some(name))
}

/// Copies the reader's path out of a snapshot to a new one, which appears only when it is whole.
pub async fn clone(
    reader: &Reader<'_>,
    snapshot: &str,
    target: &Path,
) -> Result<RestoredOut, Failure> {
    let (copier, to) = (Copier::new(reader, snapshot).await?, reader.resolve(target).await?);
    let (Reader { options, client, caller, .. }, failed) =
        (reader, |error| explain(to.as_os_str().as_bytes(), error));
    if reader.live(&to).await?.is_some() {
        return Err(failed(FsError::Exists));
    }
    let parent =
        reader.live(to.parent().unwrap_or(&to)).await?.ok_or_else(|| failed(FsError::NotFound))?;
    // While it is empty, so that nothing must be relabelled.
    if copier.kind == FileKind::Directory && reader.is_operator() {
        let partial = copier.partial(&to);
        let top = match reader.live(&partial).await? {
            Some(begun) => begun,
            None => client
                .create(caller, parent.inode, name(&partial), NewObject::directory(0o700))
                .await
                .map_err(failed)?,
        };
        client.sync_all().await.map_err(failed)?;
        volumes::ensure_volume(
            &mut Access::open(options)?,
            &Directory { path: to.clone(), inode: top.inode },
        )
        .await?;
    }
    Ok(finish(copier.copy_beside(&to).await?, copier.hold).await)
}

/// After a failure, the snapshot stays held for the next attempt.
async fn finish(out: RestoredOut, hold: SnapshotHold) -> RestoredOut {
    if out.failed == 0 {
        hold.release().await;
    }
    out
}
