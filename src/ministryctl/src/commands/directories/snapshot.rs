//! `snapshot`.

mod changes;
mod history;
mod listing;
pub mod schedule;
pub mod space;

use anyhow::anyhow;
use ministry_admin::copying::require_all;
use ministry_admin::snapshots::reader::Reader;
use ministry_admin::snapshots::restore::{self, Preview};
use ministry_admin::snapshots::{self, ask};
use ministry_admin::{Access, Failure, retention, target, volumes};
use ministry_mirror::manifest::Difference;
use ministry_report::schema::{self, CreatedSnapshotOut, RestoredOut, SnapshotOut};
use ministry_report::text::bytes;
use ministry_types::retention::RetentionChange;
use ministry_types::snapshots::{Snapshot, SnapshotId, check_name};
use ministry_types::text::printable;
use ministry_types::volumes::VolumeId;
use ministry_wire::snapshots::SnapshotRequest;

use crate::cli::Global;
use crate::cli::snapshot::{PathArgs, SnapshotArgs, SnapshotCommand};
use crate::cli::volume::VolumeArgs;
use crate::commands::data::trees;
use crate::commands::{print, print_text};

/// `snapshot`.
pub async fn run(global: &Global, command: &SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Du(path) => {
            read(global, path, async |at| space::show(global, at).await).await
        }
        SnapshotCommand::History(path) => {
            read(global, path, async |at| history::show(global, at).await).await
        }
        SnapshotCommand::Diff { path, old, new } => {
            read(global, path, async |at| changes::show(global, at, old, new.as_deref()).await)
                .await
        }
        SnapshotCommand::Restore(args) => {
            let show = |difference: Difference<'_>| drop(trees::show(global, difference));
            let preview = args.dry_run.then_some(&show as Preview<'_>);
            let restore = async |at: &Reader<'_>| {
                report(global, &restore::restore(at, &args.name, args.force, preview).await?)
            };
            read(global, &args.path, restore).await
        }
        SnapshotCommand::Clone { path, name, target } => {
            read(global, path, async |at| report(global, &restore::clone(at, name, target).await?))
                .await
        }
        _ => Box::pin(administer(global, command)).await,
    }
}

async fn read(
    global: &Global,
    args: &PathArgs,
    work: impl AsyncFnOnce(&Reader<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    Reader::with(&global.options(), args.identity.folder(), (&args.path, args.fs_path), work).await
}

fn report(global: &Global, out: &RestoredOut) -> Result<(), Failure> {
    let (RestoredOut { updated, removed, .. }, path) = (out, printable(&out.path));
    let kept = out
        .kept_as
        .as_ref()
        .map_or(String::new(), |kept| format!("; the replaced one is {}", printable(kept)));
    match (out.dry_run, global.json) {
        (true, true) => print_text(&(schema::json_line(out)? + "\n"))?,
        (true, false) => print_text(&format!(
            "{path}: {updated} to update, {removed} to remove; nothing was changed\n"
        ))?,
        (false, _) => print(global, out, |out| {
            format!(
                "{path}: {updated} updated, {removed} removed, {} copied{kept}\n",
                bytes(out.sent_bytes)
            )
        })?,
    }
    require_all(out.failed, ": repeat the command")
}

/// Carries out a command about the table of snapshots.
async fn administer(global: &Global, command: &SnapshotCommand) -> Result<(), Failure> {
    let access = &mut global.access()?;
    let kept = retention::read(access).await?;
    let ((row, path), state) = match command {
        SnapshotCommand::List { path, fs_path } => {
            let mut inner = None;
            if let Some(path) = path {
                let directory = target::directory(access, path, *fs_path).await?;
                inner = Some(volumes::volume_of(access, directory.inode).await?);
            }
            let table = ask(access, &SnapshotRequest::List).await?.table;
            return listing::show(global, access, &table, inner, &[]).await;
        }
        SnapshotCommand::Schedule(args) => return schedule::set(global, access, args).await,
        SnapshotCommand::Create { volume, name, temporary } => {
            return create(global, access, volume, name.clone(), *temporary).await;
        }
        SnapshotCommand::Delete { snapshot, dry_run } => {
            let (row, path) = find(access, snapshot).await?;
            if row.is_pinned {
                return Err(
                    anyhow!("the snapshot is pinned: see 'ministryctl snapshot unpin'").into()
                );
            }
            if kept.is_held(row.id, retention::now()) && !kept.temporary.contains(&row.id) {
                eprintln!(
                    "warning: a restore, a mirror or a mount has held this snapshot within the last hour"
                );
            }
            if !dry_run {
                snapshots::delete(access, row.id).await?;
            }
            ((row, path), if *dry_run { "would be deleted" } else { "is deleted" })
        }
        SnapshotCommand::Pin(args) | SnapshotCommand::Unpin(args) => {
            let (mut row, path) = find(access, args).await?;
            row.is_pinned = matches!(command, SnapshotCommand::Pin(_));
            ask(access, &SnapshotRequest::Pin(row.id, row.is_pinned)).await?;
            let state = if row.is_pinned { "is pinned" } else { "is not pinned" };
            ((row, path), state)
        }
        _ => unreachable!("a reader carries it out"),
    };
    print(global, &listing::report(&row, path, &kept), |out| line(out, state))
}

/// Returns a snapshot with the path of its volume.
async fn find(access: &mut Access, args: &SnapshotArgs) -> Result<(Snapshot, String), Failure> {
    let table = ask(access, &SnapshotRequest::List).await?.table;
    let hint = "'ministryctl snapshot list' shows all";
    if let Some((path, name)) = args.path.as_ref().zip(args.name.as_ref()) {
        let top = target::directory(access, path, args.fs_path).await?;
        let row = table.find(VolumeId(top.inode), name);
        let row = row.ok_or_else(|| {
            anyhow!("{} has no snapshot '{}': {hint}", top.label(), printable(name))
        })?;
        return Ok((row.clone(), top.label()));
    }
    let id = SnapshotId(args.id.unwrap_or_default());
    let row = table.rows.get(&id).ok_or_else(|| anyhow!("there is no snapshot {id}: {hint}"))?;
    let volumes = volumes::volumes(access).await?;
    Ok((
        row.clone(),
        volumes::current_paths(access, &volumes).await.remove(&row.volume).unwrap_or_default(),
    ))
}

async fn create(
    global: &Global,
    access: &mut Access,
    args: &VolumeArgs,
    name: Option<String>,
    is_temporary: bool,
) -> Result<(), Failure> {
    name.as_deref().map_or(Ok(()), check_name).map_err(|why| anyhow!(why))?;
    let top = target::directory(access, &args.path, args.fs_path).await?;
    let (row, existed) = snapshots::create(access, &top, name.as_deref()).await?;
    if is_temporary && !existed {
        retention::change(access, RetentionChange::MakeTemporary(row.id)).await?;
    }
    let snapshot = listing::report(&row, top.label(), &retention::read(access).await?);
    if existed {
        eprintln!(
            "warning: no snapshot was taken, because one from {} has this name",
            snapshot.time
        );
    }
    print(global, &CreatedSnapshotOut { snapshot, existed }, |out| {
        line(&out.snapshot, if existed { "exists already" } else { "is taken" })
    })
}

fn line(out: &SnapshotOut, state: &str) -> String {
    format!(
        "snapshot {} of {} from {} {state}\n",
        printable(&out.name),
        printable(&out.path),
        out.time
    )
}
