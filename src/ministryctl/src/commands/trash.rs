//! `trash`: sets the retention of a volume, and lists, restores and purges removed names.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use ministry_client::{Client, TrashEntry, TrashEvent, TrashFilter};
use ministry_report::schema::{TrashEntryOut, TrashFailureOut, TrashOut, TrashPolicyOut};
use ministry_report::text::{bytes, counted, printable, time};
use ministry_telemetry::progress::Progress;
use ministry_types::text::from_bytes;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{Caller, FsError, InodeId, Timestamp};

use super::{connection, place, print, target, volume};
use crate::access::Access;
use crate::cli::Global;
use crate::cli::trash::{FilterArgs, SetArgs, TrashCommand};
use crate::failure::{Failure, Kind};
use crate::table;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action<'a> {
    List,
    /// With the path of `--to`.
    Restore(Option<&'a Path>),
    Purge,
}

impl Action<'_> {
    fn verb(self) -> &'static str {
        match self {
            Action::List => "found",
            Action::Restore(_) => "restored",
            Action::Purge => "purged",
        }
    }

    fn explain(self, error: FsError) -> String {
        match error {
            FsError::Exists => "the name exists; rename it, or use --to",
            FsError::CrossMinistry => "the directory is in another volume or pool",
            FsError::NotFound => "it has left the trash, or its directory was removed",
            FsError::NotPermitted if self == Action::Purge => "only operators may purge",
            other => return other.to_string(),
        }
        .to_owned()
    }
}

/// `trash`.
pub async fn run(global: &Global, command: &TrashCommand) -> Result<(), Failure> {
    let to;
    let (args, action) = match command {
        TrashCommand::Set(args) => return set(global, args).await,
        TrashCommand::List(args) => (args, Action::List),
        TrashCommand::Purge(args) => (args, Action::Purge),
        TrashCommand::Restore(args) => {
            to = args.to.as_ref().map(|to| target::path(to, args.filter.fs_path)).transpose()?;
            (&args.filter, Action::Restore(to.as_deref()))
        }
    };
    let filter = filter(args)?;
    let connection = connection::connect(global, &args.identity).await?;
    let result = carry_out(&connection.client, &filter, action, args.limit).await;
    connection.client.shutdown().await;
    let out = result?;
    print(global, &out, |out| page(out, action))?;
    match out.failed {
        0 => Ok(()),
        count => Err(anyhow!("{} left out", counted(count, "path was", "paths were")).into()),
    }
}

async fn set(global: &Global, args: &SetArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let directory = target::directory(&access, &args.path, args.fs_path).await?;
    let (id, keep) = (VolumeId(directory.inode), args.keep.0);
    // A directory that is no volume inherits already.
    if keep.is_some() || volume::volumes(&mut access).await?.get(id).is_some() {
        volume::ensure_volume(global, &mut access, &directory).await?;
        let setting = VolumeSetting::Trash(keep.map(|keep| TrashPolicy { keep }));
        volume::set_volume(global, &mut access, id, setting).await?;
    }
    let out = TrashPolicyOut { path: directory.label(), keep_seconds: keep.map(|of| of.as_secs()) };
    print(global, &out, |out| {
        let fate = match keep {
            None => "treated as in the enclosing volume".to_owned(),
            Some(Duration::ZERO) => "not kept".to_owned(),
            Some(keep) => format!("kept for {}", TrashPolicy { keep }),
        };
        format!("from now on, what is removed from {} is {fate}\n", printable(&out.path))
    })
}

fn filter(args: &FilterArgs) -> Result<TrashFilter, Failure> {
    let path = target::path(&args.path, args.fs_path)?;
    let mut filter = TrashFilter::new(path.as_os_str().as_bytes());
    let now = SystemTime::UNIX_EPOCH.elapsed()?;
    filter.since = args.since.map(|age| Timestamp(now.saturating_sub(age).as_nanos() as i64));
    filter.inode = args.inode.map(InodeId);
    Ok(filter)
}

async fn carry_out(
    client: &Client,
    filter: &TrashFilter,
    action: Action<'_>,
    limit: usize,
) -> Result<TrashOut, Failure> {
    let (root, progress) = (Caller::root(), Progress::begin("searching the trash"));
    let mut out = TrashOut { path: from_bytes(&filter.path), ..TrashOut::default() };
    let (mut newest, mut searched) = (BTreeMap::new(), (0, 1));
    let report = &mut |event| {
        match event {
            TrashEvent::Done(entry) => {
                out.names += 1;
                out.size_bytes = out.size_bytes.saturating_add(entry.size);
                newest.insert((Reverse(entry.removed), out.names), entry);
                if newest.len() > limit {
                    newest.pop_last();
                }
            }
            TrashEvent::Failed(path, error) => {
                out.failed += 1;
                let (path, error) = (from_bytes(&path), action.explain(error));
                out.failures.push(TrashFailureOut { path, error });
                out.failures.truncate(limit);
            }
            TrashEvent::Progress(done, known) => searched = (done, known),
            _ => {}
        }
        progress.set(searched.0, searched.1, summary(&out, action));
    };
    let result = match action {
        Action::List => client.list_trash(&root, filter, report).await,
        Action::Purge => client.purge_trash(&root, filter, report).await,
        Action::Restore(to) => {
            let inside = to.map(|to| to.as_os_str().as_bytes());
            if let Some((to, inside)) = to.zip(inside) {
                let found = client.resolve(&root, inside).await;
                target::check_directory(
                    to,
                    &found.map_err(|error| place::explain(inside, error))?,
                )?;
            }
            client.restore_trash(&root, filter, inside, report).await
        }
    };
    match result {
        Ok(()) => Ok(TrashOut { entries: newest.into_values().map(entry).collect(), ..out }),
        Err(FsError::NotFound) => {
            let is_narrowed = filter.since.is_some() || filter.inode.is_some();
            let other = if is_narrowed { ", or --since or --inode excludes it" } else { "" };
            Err(anyhow!("{} is not in the trash{other}", out.path).into())
        }
        Err(error @ (FsError::TimedOut | FsError::Busy)) => {
            let text = format!("{}, then: {error}; repeat the command", summary(&out, action));
            Err(Failure::text(Kind::Unknown, text))
        }
        Err(error) => Err(place::explain(&filter.path, error)),
    }
}

fn entry(of: TrashEntry) -> TrashEntryOut {
    TrashEntryOut {
        path: from_bytes(&of.path),
        inode: of.inode.0,
        kind: of.kind.to_string(),
        size_bytes: of.size,
        uid: of.uid,
        removed: time(Timestamp::new(of.removed.seconds(), 0)),
        expires: time(Timestamp::new(of.expires.seconds(), 0)),
    }
}

fn summary(out: &TrashOut, action: Action<'_>) -> String {
    format!("{} {}, {}", action.verb(), counted(out.names, "name", "names"), bytes(out.size_bytes))
}

fn page(out: &TrashOut, action: Action<'_>) -> String {
    let mut text = String::new();
    if action == Action::List && !out.entries.is_empty() {
        let mut rows = table::table(&["REMOVED", "UID", "EXPIRES", "INODE", "SIZE", "PATH"]);
        for of in &out.entries {
            let path = of.path.clone() + if of.kind == "directory" { "/" } else { "" };
            let (uid, inode, size) =
                (of.uid.to_string(), of.inode.to_string(), bytes(of.size_bytes));
            rows.add_row([&of.removed, &uid, &of.expires, &inode, &size, &path]);
        }
        text += &table::text(&rows);
        if out.names > out.entries.len() as u64 {
            text += "a larger --limit shows the older ones\n";
        }
    }
    for failure in &out.failures {
        text += &format!("{}: {}\n", printable(&failure.path), failure.error);
    }
    text + &summary(out, action) + "\n"
}
