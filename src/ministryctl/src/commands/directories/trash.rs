//! `trash`: sets the retention of a volume, and lists, restores and purges removed names.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use ministry_admin::argument::{Argument, Last, explain};
use ministry_admin::connection::{self, Connection};
use ministry_admin::values::Limit;
use ministry_admin::{Failure, Kind, retention, target, volumes};
use ministry_client::{TrashEntry, TrashEvent, TrashFilter};
use ministry_report::schema::{TrashEntryOut, TrashFailureOut, TrashOut, TrashPolicyOut};
use ministry_report::text::{bytes, counted, printable, time};
use ministry_telemetry::progress::Progress;
use ministry_types::retention::RetentionChange;
use ministry_types::text::from_bytes;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{FsError, InodeId, Timestamp};

use crate::cli::Global;
use crate::cli::trash::{FilterArgs, SetArgs, TrashCommand};
use crate::commands::print;
use crate::table;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    List,
    Restore,
    DryRestore,
    Purge,
    DryPurge,
}

impl Action {
    fn verb(self) -> &'static str {
        match self {
            Action::List => "found",
            Action::Restore => "restored",
            Action::DryRestore => "would restore",
            Action::DryPurge => "would purge",
            Action::Purge => "purged",
        }
    }

    fn explain(self, error: FsError) -> String {
        match error {
            FsError::Exists => "the name exists; rename it, or use --to",
            FsError::Invalid if matches!(self, Action::Restore | Action::DryRestore) => {
                "if its database was just restored, restore this path too before you open that"
            }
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
    let (args, action, restore) = match command {
        TrashCommand::Set(args) => return set(global, args).await,
        TrashCommand::List(args) => (args, Action::List, None),
        TrashCommand::Purge(args) if args.dry_run => (&args.filter, Action::DryPurge, None),
        TrashCommand::Purge(args) => (&args.filter, Action::Purge, None),
        TrashCommand::Restore(args) if args.dry_run => {
            (&args.filter, Action::DryRestore, Some(args))
        }
        TrashCommand::Restore(args) => (&args.filter, Action::Restore, Some(args)),
    };
    let argument =
        async |path, last| Argument::new(path, args.fs_path, last, global.timeout()).await;
    let path = argument(&args.path, Last::Link).await?;
    let to = match restore.and_then(|args| args.to.as_ref()) {
        Some(to) => Some(argument(to, Last::Target).await?),
        None => None,
    };
    let connection = connection::connect(&global.options(), args.identity.folder()).await?;
    let result = async {
        let mut filter =
            filter(args, &path.resolve(&connection.client, &connection.caller).await?)?;
        filter.skips_leftovers = restore.is_some_and(|args| !args.all);
        let to = match &to {
            Some(to) => Some(destination(&connection, to).await?),
            None => None,
        };
        let out = carry_out(&connection, &filter, (action, to.as_deref()), args.limit).await?;
        if restore.is_some() && out.names > 1 {
            warn_of_bound(&connection, &filter.path).await;
        }
        Ok::<_, Failure>(out)
    };
    let result = result.await;
    let ended = connection.client.shutdown().await;
    let out = result?;
    ended.map_err(|error| anyhow!("the cluster has not confirmed the last changes: {error}"))?;
    print(global, &out, |out| page(out, action))?;
    match out.failed {
        0 => Ok(()),
        count => Err(anyhow!("{} left out", counted(count, "path was", "paths were")).into()),
    }
}

async fn set(global: &Global, args: &SetArgs) -> Result<(), Failure> {
    let access = &mut global.access()?;
    let directory = target::directory(access, &args.path, args.fs_path).await?;
    let (id, volumes) = (VolumeId(directory.inode), volumes::volumes(access).await?);
    let present = volumes.get(id).and_then(|of| of.settings.trash()).map(|policy| policy.keep);
    let keep = args.keep.map_or(present, |keep| keep.0);
    if let Some(Limit(Some(bound))) = args.max_bytes {
        retention::check_bound(bound).map_err(|why| Failure::text(Kind::Usage, why))?;
        if keep.is_none() {
            let text = format!(
                "--max-bytes needs a time in --keep, because {} would have no trash of its own",
                directory.label()
            );
            return Err(Failure::text(Kind::Usage, text));
        }
    }
    // A directory that is no volume inherits already.
    if keep.is_some() || volumes.get(id).is_some() {
        volumes::ensure_volume(access, &directory).await?;
        let setting = VolumeSetting::Trash(keep.map(|keep| TrashPolicy { keep }));
        volumes::set_volume(access, id, setting).await?;
    }
    let mut max_bytes = retention::read(access).await?.trash_bounds.get(&id).map(|of| of.max_bytes);
    if let Some(Limit(wanted)) = args.max_bytes.filter(|wanted| wanted.0 != max_bytes) {
        retention::change(access, RetentionChange::BoundTrash(id, wanted)).await?;
        max_bytes = wanted;
    }
    let keep_seconds = keep.map(|of| of.as_secs());
    print(global, &TrashPolicyOut { path: directory.label(), keep_seconds, max_bytes }, |out| {
        let fate = match keep {
            None => "treated as in the enclosing volume".to_owned(),
            Some(Duration::ZERO) => "not kept".to_owned(),
            Some(keep) => format!("kept for {}", TrashPolicy { keep }),
        };
        let bound = max_bytes.map(|max| format!("; its trash holds at most {}", bytes(max)));
        format!(
            "from now on, what is removed from {} is {fate}{}\n",
            printable(&out.path),
            bound.unwrap_or_default()
        )
    })
}

/// A tree can return without the files that have left the trash early. Nothing records their names.
async fn warn_of_bound(Connection { client, caller, .. }: &Connection, path: &[u8]) {
    for above in Path::new(OsStr::from_bytes(path)).ancestors() {
        let Ok(found) = client.resolve(caller, above.as_os_str().as_bytes()).await else {
            continue;
        };
        if let Ok(Some(bound)) = client.trash_bound(found.inode).await {
            let bound = bytes(bound);
            eprintln!(
                "note: this trash holds at most {bound}; if more was removed, files are missing"
            );
        }
        return;
    }
}

/// Returns the path of the directory that `--to` names.
async fn destination(connection: &Connection, to: &Argument) -> Result<PathBuf, Failure> {
    let Connection { client, caller, .. } = connection;
    let path = to.resolve(client, caller).await?;
    let bytes = path.as_os_str().as_bytes();
    target::check_directory(
        &path,
        &client.resolve(caller, bytes).await.map_err(|error| explain(bytes, error))?,
    )?;
    Ok(path)
}

fn filter(args: &FilterArgs, path: &Path) -> Result<TrashFilter, Failure> {
    let mut filter = TrashFilter::new(path.as_os_str().as_bytes());
    let now = SystemTime::UNIX_EPOCH.elapsed()?;
    let ago = |age| Timestamp(now.saturating_sub(age).as_nanos() as i64);
    (filter.since, filter.before) = (args.since.map(ago), args.older_than.map(ago));
    filter.inode = args.inode.map(InodeId);
    Ok(filter)
}

async fn carry_out(
    connection: &Connection,
    filter: &TrashFilter,
    (action, to): (Action, Option<&Path>),
    limit: usize,
) -> Result<TrashOut, Failure> {
    let (Connection { client, caller, .. }, progress) =
        (connection, Progress::begin("searching the trash"));
    let mut out = TrashOut {
        path: from_bytes(&filter.path),
        dry_run: matches!(action, Action::DryPurge | Action::DryRestore),
        ..TrashOut::default()
    };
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
            TrashEvent::Skipped(_) => out.skipped += 1,
            TrashEvent::Progress(done, known) => searched = (done, known),
            _ => {}
        }
        progress.set(searched.0, searched.1, summary(&out, action));
    };
    let to = to.map(|to| to.as_os_str().as_bytes());
    let result = match action {
        Action::List | Action::DryPurge => client.list_trash(caller, filter, report).await,
        Action::Purge => client.purge_trash(caller, filter, report).await,
        Action::Restore => client.restore_trash(caller, filter, to, report).await,
        Action::DryRestore => client.preview_trash_restore(caller, filter, to, report).await,
    };
    match result {
        Ok(()) => Ok(TrashOut { entries: newest.into_values().map(entry).collect(), ..out }),
        Err(FsError::NotFound) => {
            let is_narrowed = filter.since.is_some() || filter.inode.is_some();
            let other = match (is_narrowed, filter.before) {
                (true, _) => ", or --since or --inode excludes it",
                (false, Some(_)) => ", or --older-than excludes it",
                (false, None) => "",
            };
            Err(anyhow!("{} is not in the trash{other}", out.path).into())
        }
        Err(error @ (FsError::TimedOut | FsError::Busy)) => {
            let text = format!("{}, then: {error}; repeat the command", summary(&out, action));
            Err(Failure::text(Kind::Unknown, text))
        }
        Err(error) => Err(explain(&filter.path, error)),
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

fn summary(out: &TrashOut, action: Action) -> String {
    format!("{} {}, {}", action.verb(), counted(out.names, "name", "names"), bytes(out.size_bytes))
}

fn page(out: &TrashOut, action: Action) -> String {
    let mut text = String::new();
    if (action == Action::List || out.dry_run) && !out.entries.is_empty() {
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
    if out.skipped > 0 {
        let names =
            counted(out.skipped, "name of an earlier state stays", "names of earlier states stay");
        text += &format!(
            "{names} in the trash: see 'trash list', and restore with --all or --inode; \
             --all includes old journals and locks, which can harm databases and git\n"
        );
    }
    if action == Action::Purge && out.names > out.entries.len() as u64 {
        text += "all selected names were purged: --limit only shortens the output\n";
    }
    format!("{text}{} at and below {}\n", summary(out, action), printable(&out.path))
}
