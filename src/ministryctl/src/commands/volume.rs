//! `volume`, and the volumes of other commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use ministry_client::Client;
use ministry_report::schema::{VolumeOut, VolumesOut};
use ministry_report::text::{bytes, counted};
use ministry_telemetry::progress::Progress;
use ministry_types::text::{from_bytes, printable};
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{LabelFailure, Volume, VolumeId, VolumeSetting, Volumes};
use ministry_types::{Caller, InodeId};
use ministry_wire::volumes::{VolumeRequest, VolumeStatus};
use tokio::time::{Instant, sleep};

use super::target::{self, Directory};
use super::{paths, place, print, retention};
use crate::access::{Access, Repeat};
use crate::cli::Global;
use crate::cli::volume::VolumeCommand;
use crate::failure::{Failure, Kind};
use crate::table;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// `volume`.
pub async fn run(global: &Global, command: &VolumeCommand) -> Result<(), Failure> {
    let access = &mut Access::open(global)?;
    match command {
        VolumeCommand::Create(args) => {
            let top = target::directory(access, &args.path, args.fs_path).await?;
            let out = report(&ensure_volume(global, access, &top).await?, top.label(), "ready");
            print(global, &out, |out| {
                format!("{} is volume {}\n", printable(&out.path), out.volume)
            })
        }
        VolumeCommand::Remove(args) => {
            let top = target::directory(access, &args.path, args.fs_path).await?;
            let out = report(&remove(global, access, &top).await?, top.label(), "removed");
            print(global, &out, |out| format!("{} is no longer a volume\n", printable(&out.path)))
        }
        VolumeCommand::List { path, fs_path } => {
            let mut inner = None;
            if let Some(path) = path {
                let directory = target::directory(access, path, *fs_path).await?;
                inner = Some(volume_of(access, directory.inode).await?);
            }
            print(global, &list(access, inner).await?, page)
        }
    }
}

/// Returns the table.
pub async fn volumes(access: &mut Access) -> Result<Volumes, Failure> {
    Ok(Arc::unwrap_or_clone(ask(access, &VolumeRequest::List).await?.table))
}

/// Returns the innermost volume of an inode.
pub async fn volume_of(access: &mut Access, inode: InodeId) -> Result<VolumeId, Failure> {
    while Instant::now() < access.deadline() {
        let asked = access.change(Repeat::Harmless, |client, context| async move {
            client.volume_of(context, inode).await
        });
        match asked.await? {
            Some(volume) => return Ok(volume),
            None => sleep(LOOK_PAUSE).await,
        }
    }
    Err(Failure::text(Kind::Unknown, "its ministry does not answer: see 'ministryctl doctor'"))
}

/// Returns the path of each volume. One that is not found has the path of its creation, with a note.
pub async fn current_paths(access: &Access, table: &Volumes) -> BTreeMap<VolumeId, String> {
    let mut found = BTreeMap::new();
    let find = async |client: &Client| {
        let map = Arc::clone(&client.map().borrow());
        found = paths::of_directories(access, &map, table.iter().map(|of| of.id.root()).collect())
            .await;
        Ok(())
    };
    let _old_paths_remain = place::with_client(access, b"/", find).await;
    let mut path = |of: &Volume| {
        found.remove(&of.id.root()).unwrap_or_else(|| format!("{} (not found)", of.path))
    };
    table.iter().map(|of| (of.id, path(of))).collect()
}

/// Makes a directory the root of a volume, unless it is one. Returns when its tree is labelled.
pub async fn ensure_volume(
    global: &Global,
    access: &mut Access,
    top: &Directory,
) -> Result<Volume, Failure> {
    let (id, path, before) = (VolumeId(top.inode), top.label(), volumes(access).await?);
    let table =
        complete(global, access, id, VolumeRequest::Create(top.inode, path.clone())).await?;
    if let Some(volume) = table.get(id) {
        if !before.is_ready(id) {
            let path = printable(&path);
            eprintln!(
                "note: renames and hard links into and out of {path} now fail with EXDEV; mv copies"
            );
        }
        return Ok(volume.clone());
    }
    let failure = table.failure.filter(|of| of.0.volume == id && table.failure != before.failure);
    let why = match failure.map(|(_, failure)| failure) {
        Some(LabelFailure::HardLink { file, directory }) => format!(
            "a file in it has a hard link outside, {}; replace that by a copy",
            name_in(access, file, directory).await
        ),
        Some(LabelFailure::Removed) => "it was removed".to_owned(),
        None => "that was cancelled; see 'ministryctl events'".to_owned(),
    };
    Err(anyhow!("{path} has not become a volume: {why}").into())
}

/// Changes a setting. Returns when all ministries have logged it.
pub async fn set_volume(
    global: &Global,
    access: &mut Access,
    id: VolumeId,
    setting: VolumeSetting,
) -> Result<(), Failure> {
    complete(global, access, id, VolumeRequest::Set(id, setting)).await.map(drop)
}

async fn remove(global: &Global, access: &mut Access, top: &Directory) -> Result<Volume, Failure> {
    let volume = volumes(access).await?.get(VolumeId(top.inode)).cloned().ok_or_else(|| {
        anyhow!("no volume begins at {}: 'ministryctl volume list' shows all", top.label())
    })?;
    complete(global, access, volume.id, VolumeRequest::Remove(volume.id)).await?;
    Ok(volume)
}

async fn ask(access: &mut Access, request: &VolumeRequest) -> Result<VolumeStatus, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.volume(context, request.clone()).await
    });
    Box::pin(asked).await
}

/// Waits until a request is ordered, the labels of its volume are at rest, and all ministries know that.
async fn complete(
    global: &Global,
    access: &mut Access,
    id: VolumeId,
    mut request: VolumeRequest,
) -> Result<Arc<Volumes>, Failure> {
    access.wait_long(global);
    let progress = Progress::begin("waiting for the president");
    loop {
        let VolumeStatus { is_ordered, table, lagging, visited } = ask(access, &request).await?;
        if is_ordered && request != VolumeRequest::Await {
            request = VolumeRequest::Await;
            continue;
        }
        let running = table.relabelling.filter(|of| of.volume == id || !is_ordered);
        let text = match (lagging.first(), running.and_then(|of| table.get(of.volume))) {
            (Some(ministry), _) => format!("waiting for ministry {ministry}"),
            (None, Some(of)) => format!("{} {}: {visited} inodes", state(&table, of.id), of.path),
            (None, None) if !is_ordered => "waiting for the directory's ministry".to_owned(),
            (None, None) => {
                access.renew(global);
                return Ok(table);
            }
        };
        if Instant::now() + 2 * LOOK_PAUSE >= access.deadline() {
            return Err(Failure::text(Kind::Unknown, format!("still {text}; repeat the command")));
        }
        // The size of the tree is not known.
        progress.set(0, 0, text);
        sleep(LOOK_PAUSE).await;
    }
}

/// Returns the path of a file in one of its directories, or else their numbers.
async fn name_in(access: &Access, file: InodeId, directory: InodeId) -> String {
    let mut shown = format!("inode {file} in directory {directory}");
    let find = async |client: &Client| {
        let (caller, mut after) = (Caller::root(), Some(0));
        let path = from_bytes(&client.path_of(&caller, directory).await?);
        while let Some(cookie) = after {
            let page = client.list(&caller, directory, cookie, 1000, false).await?.entries;
            if let Some(entry) = page.iter().find(|entry| entry.inode == file) {
                shown = format!("{}/{}", path.trim_end_matches('/'), from_bytes(&entry.name));
                break;
            }
            after = page.last().map(|last| last.cookie);
        }
        Ok(())
    };
    let _numbers_remain = place::with_client(access, b"/", find).await;
    shown
}

fn state(table: &Volumes, id: VolumeId) -> &'static str {
    match table.is_ready(id) {
        true => "ready",
        false if table.is_labelling() => "labelling",
        false => "dissolving",
    }
}

fn report(volume: &Volume, path: String, state: &'static str) -> VolumeOut {
    let parent = volume.parent.map(|parent| parent.root().0);
    let settings = volume.settings.iter().map(VolumeSetting::word).collect();
    let quota = volume.settings.quota();
    VolumeOut {
        volume: volume.id.root().0,
        path,
        parent,
        state,
        settings,
        limit_bytes: quota.and_then(|quota| quota.bytes),
        limit_files: quota.and_then(|quota| quota.files),
        keep_seconds: volume.settings.trash().map(|trash| trash.keep.as_secs()),
        trash_max_bytes: None,
        trash_bytes: None,
    }
}

async fn list(access: &mut Access, inner: Option<VolumeId>) -> Result<VolumesOut, Failure> {
    let table = volumes(access).await?;
    let wanted = table.iter().filter(|of| inner.is_none_or(|inner| table.contains(of.id, inner)));
    let (mut bounds, mut sizes) = (BTreeMap::new(), None);
    if table.iter().any(|of| table.has_own_trash(of.id)) {
        (bounds, sizes) =
            (retention::read(access).await?.trash_bounds, retention::trash_sizes(access).await?);
    }
    let paths = current_paths(access, &table).await;
    let mut volumes = Vec::from_iter(wanted.map(|of| {
        VolumeOut {
            trash_max_bytes: bounds.get(&of.id).map(|bound| bound.max_bytes),
            trash_bytes: (sizes.as_ref().filter(|_| table.has_own_trash(of.id)))
                .map(|sizes| sizes.get(&of.id).copied().unwrap_or(0)),
            ..report(of, paths[&of.id].clone(), state(&table, of.id))
        }
    }));
    volumes.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(VolumesOut { volumes })
}

fn page(out: &VolumesOut) -> String {
    let mut rows = table::table(&[
        "PATH",
        "VOLUME",
        "PARENT",
        "STATE",
        "QUOTA",
        "TRASH",
        "FEED",
        "IN THE TRASH",
    ]);
    for of in &out.volumes {
        let files = of.limit_files.map(|files| counted(files, "file", "files"));
        let limits = Vec::from_iter(of.limit_bytes.map(bytes).into_iter().chain(files));
        let trash = of.keep_seconds.map(|keep| TrashPolicy { keep: Duration::from_secs(keep) });
        rows.add_row([
            of.path.clone(),
            of.volume.to_string(),
            table::or_dash(of.parent),
            of.state.to_owned(),
            table::list(&limits),
            table::or_dash(trash),
            table::or_dash(of.settings.contains(&"feed").then_some("on")),
            table::or_dash(of.trash_bytes.map(|size| match of.trash_max_bytes {
                Some(bound) => format!("{} of {}", bytes(size), bytes(bound)),
                None => bytes(size),
            })),
        ]);
    }
    table::text(&rows)
}
