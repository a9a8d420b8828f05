//! `volume`.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_admin::volumes::{current_paths, ensure_volume, remove, state, volume_of, volumes};
use ministry_admin::{Access, Failure, retention, target};
use ministry_report::schema::{VolumeOut, VolumesOut};
use ministry_report::text::{bytes, counted};
use ministry_types::text::printable;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{Volume, VolumeId, VolumeSetting};

use crate::cli::Global;
use crate::cli::volume::VolumeCommand;
use crate::commands::print;
use crate::table;

/// `volume`.
pub async fn run(global: &Global, command: &VolumeCommand) -> Result<(), Failure> {
    let access = &mut global.access()?;
    match command {
        VolumeCommand::Create(args) => {
            let top = target::directory(access, &args.path, args.fs_path).await?;
            let out = report(&ensure_volume(access, &top).await?, top.label(), "ready");
            print(global, &out, |out| {
                format!("{} is volume {}\n", printable(&out.path), out.volume)
            })
        }
        VolumeCommand::Remove(args) => {
            let top = target::directory(access, &args.path, args.fs_path).await?;
            let out = report(&remove(access, &top).await?, top.label(), "removed");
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
    let (mut bounds, mut sizes) = (BTreeMap::new(), BTreeMap::new());
    if table.iter().any(|of| table.has_own_trash(of.id)) {
        (bounds, sizes) =
            (retention::read(access).await?.trash_bounds, retention::trash_sizes(access).await?);
    }
    let paths = current_paths(access, &table).await;
    let mut volumes = Vec::from_iter(wanted.map(|of| VolumeOut {
        trash_max_bytes: bounds.get(&of.id).map(|bound| bound.max_bytes),
        trash_bytes: table.has_own_trash(of.id).then(|| sizes.get(&of.id).copied().unwrap_or(0)),
        ..report(of, paths[&of.id].clone(), state(&table, of.id))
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
