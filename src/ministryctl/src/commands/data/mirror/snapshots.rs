//! `mirror --snapshots`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ministry_admin::argument::explain;
use ministry_admin::copying::{attend, interrupted, require_all, summarize};
use ministry_admin::snapshots::hold::{SCHEDULED_PREFIX, SnapshotHold};
use ministry_admin::target::Directory;
use ministry_admin::{Failure, Kind, retention, snapshots};
use ministry_client::{Caller, Client, InodeId, Snapshot};
use ministry_mirror::{ClusterTree, Error, Mirror, SnapshotTree, Source, Summary, Tally, Tree};
use ministry_report::text::time;
use ministry_types::text::{PathText, printable};
use ministry_wire::snapshots::SnapshotRequest;
use tokio::time::{Instant, sleep};

use super::{dry_run, options, page, report_round};
use crate::cli::Global;
use crate::cli::mirror::MirrorArgs;
use crate::commands::data::trees::{Trees, in_cluster};
use crate::commands::print;

const LOOK_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Number of changed paths above which the whole tree is passed.
const PATHS_MAX: usize = 1 << 16;
const KEPT: u8 = 64;
/// `ministry-backup` deletes such a snapshot when it has read it.
const BACKUP_PREFIX: &str = "ministry-backup-";
/// A snapshot counts as stale after a day, and the time that a nightly one may be late.
const STALE_AFTER: Duration = Duration::from_hours(25);

/// A snapshot, and the path of the source below its top.
type Moment = (Snapshot, PathBuf);

/// Fails if a snapshot is older than `--max-age`. Without that option, returns whether it has warned.
fn check_age(args: &MirrorArgs, snapshot: &Snapshot) -> Result<bool, Failure> {
    if retention::now().since(snapshot.time) <= args.max_age.unwrap_or(STALE_AFTER) {
        return Ok(false);
    }
    let (name, time) = (printable(&snapshot.name), time(snapshot.time));
    let text = format!("the newest snapshot around the source is {name} from {time}");
    if args.max_age.is_some() {
        return Err(
            anyhow!("{text}, and older than --max-age: see 'ministryctl snapshot list'").into()
        );
    }
    eprintln!("warning: {text}, so later changes are not copied");
    Ok(true)
}

/// The snapshots of a source.
struct Moments {
    live: ClusterTree,
    client: Client,
    caller: Caller,
}

impl Moments {
    async fn newest(&self) -> Result<Moment, Failure> {
        let path = self.live.real_path().as_os_str().as_bytes();
        let around = self
            .client
            .snapshots_around(&self.caller, path)
            .await
            .map_err(|error| explain(path, error))?;
        // What a restore has replaced must not replace a good backup.
        let is_good = |row: &Snapshot| {
            !row.is_doubtful
                && ![snapshots::UNDO_PREFIX, BACKUP_PREFIX]
                    .iter()
                    .any(|of| row.name.starts_with(of))
        };
        let newest =
            around.into_iter().filter(|(row, _)| is_good(row)).max_by_key(|(row, _)| row.id);
        let (row, below) = newest.ok_or_else(|| {
            anyhow!(
                "{} has no snapshot: see 'ministryctl snapshot create'",
                self.live.identity().name
            )
        })?;
        Ok((row, OsStr::from_bytes(&below).into()))
    }

    async fn source(&self, (row, below): &Moment) -> Result<Source, Failure> {
        let tree = SnapshotTree::new(
            self.client.view_of(row.clone()),
            self.caller.clone(),
            below,
            &self.live,
        )
        .await;
        Ok(Source::tree(Arc::new(tree.with_context(|| {
            format!("{} in the snapshot {}", self.live.identity().name, row.name)
        })?)))
    }

    /// Returns where two moments differ, for [`Mirror::run_on`]. `None`: that is not known.
    async fn changed(&self, (old, top): &Moment, new: &Moment) -> Option<Vec<(PathBuf, bool)>> {
        let (mut diff, mut paths) =
            (self.client.view_of(old.clone()).diff(Some(new.0.id)), Vec::new());
        while let Some(page) = diff.next_changes(&self.caller).await.ok()? {
            for change in page {
                let moved = change.added.iter().chain(&change.removed).map(|path| (path, true));
                for (path, is_deep) in moved.chain(change.kept.iter().map(|path| (path, false))) {
                    let path = Path::new(OsStr::from_bytes(path));
                    (!is_deep || !top.starts_with(path)).then_some(())?;
                    paths.extend(path.strip_prefix(top).map(|below| (below.to_owned(), is_deep)));
                }
                (change.hidden == 0 && paths.len() < PATHS_MAX).then_some(())?;
            }
        }
        (*top == new.1).then_some(paths)
    }
}

/// Takes the snapshots of a target in a cluster.
struct Archive {
    /// It has the operator's credentials for that cluster.
    global: Global,
    top: Directory,
    keep: usize,
}

impl Archive {
    async fn open(
        global: &Global,
        args: &MirrorArgs,
        target: &dyn Tree,
    ) -> Result<Option<Archive>, Failure> {
        let (global, path) = match (in_cluster(&args.target), args.target_admin.clone()) {
            (None, None) => return Ok(None),
            (None, Some(_)) => {
                return Err(Failure::text(
                    Kind::Usage,
                    "--target-admin needs a TARGET in a cluster",
                ));
            }
            (Some((_, path)), admin @ Some(_)) => {
                (Global { admin, address: Vec::new(), ..global.clone() }, path)
            }
            (Some(("", path)), None) if args.target_identity.is_none() => (global.clone(), path),
            (Some(_), None) => {
                eprintln!("note: without --target-admin, the target gets no snapshots");
                return Ok(None);
            }
        };
        let (access, (cluster, inode)) = (&mut global.access()?, &target.identity().ancestry[0]);
        if access.status().await?.map.cluster.to_string() != *cluster {
            return Err(Failure::text(
                Kind::Usage,
                format!("--target-admin is not for the cluster of {}", args.target.text()),
            ));
        }
        Ok(Some(Archive {
            global,
            top: Directory { path, inode: InodeId(*inode) },
            keep: args.keep_snapshots.unwrap_or(KEPT).into(),
        }))
    }

    /// A snapshot of this name may be the copy of an earlier one, so it counts only if nothing has changed since.
    async fn add(&self, name: &str, has_changed: bool) -> Result<(), Failure> {
        let access = &mut self.global.access()?;
        let volume = snapshots::prepare(access, &self.top).await?;
        let table = snapshots::table(access).await?;
        access.wait_long();
        if has_changed || table.find(volume, name).is_none() {
            let name = snapshots::unused_name(&table, volume, name);
            snapshots::take(access, volume, &name).await?;
            eprintln!("the target has the snapshot {}", printable(&name));
        }
        let table = snapshots::table(access).await?;
        let copies = table.of(volume).rev().filter(|row| {
            row.name.starts_with(SCHEDULED_PREFIX) && !row.is_scheduled && !row.is_pinned
        });
        let holds = retention::read(access).await?;
        for old in copies.skip(self.keep).filter(|old| !holds.is_held(old.id, retention::now())) {
            snapshots::ask(access, &SnapshotRequest::Delete(old.id)).await?;
        }
        Ok(())
    }
}

struct Follower<'a> {
    global: &'a Global,
    args: &'a MirrorArgs,
    moments: Moments,
    target: Arc<dyn Tree>,
    archive: Option<Archive>,
    /// What the target has, and when the whole tree was last passed.
    base: Option<(Moment, Instant)>,
}

impl Follower<'_> {
    /// `None`: a signal has ended it.
    async fn copy(&mut self, moment: Moment) -> Result<Option<Summary>, Failure> {
        let hold = SnapshotHold::begin(self.moments.client.view_of(moment.0.clone())).await;
        let copied = Box::pin(self.copy_held(moment)).await;
        // The next attempt takes the newest snapshot in any case.
        hold.release().await;
        copied
    }

    async fn copy_held(&mut self, moment: Moment) -> Result<Option<Summary>, Failure> {
        let mut mirror = Mirror::new(self.moments.source(&moment).await?, Arc::clone(&self.target));
        mirror.options = options(self.args);
        eprintln!("copying the snapshot {}", printable(&moment.0.name));
        let base = self.base.take().filter(|(_, passed)| passed.elapsed() < mirror.options.rescan);
        let work = async {
            if let Some((base, passed)) = base
                && let Some(paths) = self.moments.changed(&base, &moment).await
            {
                return Ok((mirror.run_on(&paths).await?, passed));
            }
            Ok((mirror.run().await?, Instant::now()))
        };
        let Some((summary, passed)) =
            attend(&self.global.options(), &mirror.tally, Box::pin(work)).await?
        else {
            return Ok(None);
        };
        if summary.failed == 0 {
            if let Some(archive) = &self.archive {
                archive.add(&moment.0.name, summary.updated + summary.removed > 0).await?;
            }
            metrics::gauge!("ministry_mirror_complete_timestamp_seconds")
                .set(moment.0.time.seconds() as f64);
            self.base = Some((moment, passed));
        }
        Ok(Some(summary))
    }

    /// Ends only with an error that no later attempt mends.
    async fn follow(&mut self, global: &Global) -> Result<(), Failure> {
        let (mut stale, mut outdated) = (None, None);
        loop {
            let newest = self.moments.newest().await;
            let id = newest.as_ref().ok().map(|(row, _)| row.id);
            if let Some((row, _)) = newest.as_ref().ok().filter(|_| stale != id)
                && check_age(self.args, row)?
            {
                stale = id;
            }
            let copied = match newest {
                // The target does not go back when its snapshot is deleted.
                _ if self.base.as_ref().is_some_and(|((base, _), _)| id <= Some(base.id)) => {
                    Ok(None)
                }
                Ok(_) if outdated == id => Ok(None),
                Ok(moment) => self.copy(moment).await,
                Err(failure) => Err(failure),
            };
            match copied {
                Ok(summary) => summary.iter().for_each(|summary| report_round(global, summary)),
                Err(failure) if matches!(failure.error.downcast_ref(), Some(Error::Older(_))) => {
                    eprintln!("the target has a later state: waiting for a new snapshot");
                    outdated = id;
                }
                Err(failure)
                    if matches!(failure.kind, Kind::Unreachable | Kind::Unknown)
                        || self.moments.newest().await.ok().map(|(row, _)| row.id) != id =>
                {
                    eprintln!("ministryctl: {}", printable(&failure.to_string()));
                }
                Err(failure) => return Err(failure),
            }
            sleep(if self.base.is_some() || (id.is_some() && outdated == id) {
                LOOK_PAUSE
            } else {
                RETRY_PAUSE
            })
            .await;
        }
    }
}

pub async fn mirror(
    global: &Global,
    args: &MirrorArgs,
    trees: &mut Trees<'_>,
) -> Result<(), Failure> {
    let (live, client, caller) =
        trees.cluster_source(&args.source, args.source_identity.as_deref()).await?;
    let moments = Moments { live, client, caller };
    let first = moments.newest().await?;
    if !args.follow {
        check_age(args, &first.0)?;
    }
    let source = moments.source(&first).await?;
    if args.dry_run {
        return dry_run(global, args, &source, trees).await;
    }
    let target = trees.target(&args.target, args.target_identity.as_deref(), &source).await?;
    let archive = Archive::open(global, args, &*target).await?;
    let mut follower = Follower { global, args, moments, target, archive, base: None };
    if args.follow {
        return attend(
            &global.options(),
            &Tally::default(),
            Box::pin(async { Ok(follower.follow(global).await) }),
        )
        .await?
        .unwrap_or(Ok(()));
    }
    let summary = follower.copy(first).await?.ok_or_else(interrupted)?;
    print(global, &summarize(&summary), page)?;
    require_all(summary.failed, ", so the target is not of one moment: repeat the command")
}
