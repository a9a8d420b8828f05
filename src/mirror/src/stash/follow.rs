//! Keeps a stash in sync. Events only say where to look.

use std::collections::BTreeMap;
use std::io;
use std::mem::take;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::{self, BoxStream};
use tokio::time::{Instant, sleep, timeout_at};

use super::decide::Side;
use super::pacing::Pacing;
use super::report::Report;
use super::run::{Lookout, Run, Stash};
use super::sides::Sides;
use crate::entry::top;
use crate::error::{Error, Result};
use crate::scope::Scope;
use crate::trees::Change;

/// A path syncs when it has had no event for this time, or at the latest after the second one.
const QUIET: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// Events within this time sync together, such as the two of a rename.
const TICK: Duration = Duration::from_millis(250);
/// The interval at which failed paths are tried, and kept files are checked.
const RETRY: Duration = Duration::from_secs(30);
/// Pause after an outage.
const PAUSE: Duration = Duration::from_secs(3);
/// The interval at which the whole tree is compared, for changes without events.
const RESCAN: Duration = Duration::from_hours(1);
/// Number of paths above which the whole tree takes their place.
const HINTS_MAX: usize = 1 << 16;

type Events = BoxStream<'static, (Side, io::Result<Change>)>;

struct Hint {
    due: Instant,
    latest: Instant,
    is_deep: bool,
    /// A local program has changed it.
    is_local: bool,
    /// That has closed it.
    is_closed: bool,
}

/// The paths that have had events.
#[derive(Default)]
struct Hints {
    paths: BTreeMap<PathBuf, Hint>,
    /// The cluster may have lost versions that the base names.
    is_undone: bool,
    pacing: Pacing,
}

impl Hints {
    fn add(&mut self, path: PathBuf, is_deep: bool) -> &mut Hint {
        let (path, is_deep) =
            if self.paths.len() < HINTS_MAX { (path, is_deep) } else { (top().into(), true) };
        let now = Instant::now();
        let (latest, is_local, is_closed) = (now + DELAY_MAX, false, false);
        let first = Hint { due: now, latest, is_deep, is_local, is_closed };
        let hint = self.paths.entry(path).or_insert(first);
        (hint.due, hint.is_deep) = (hint.latest.min(now + QUIET), hint.is_deep || is_deep);
        hint
    }

    /// An unknown inode is new, and is read with the event of its name.
    fn note(
        &mut self,
        Sides { base, options, .. }: &Sides<'_>,
        side: Side,
        change: &Change,
    ) -> Result<()> {
        match change {
            Change::Object(id) | Change::Unwatched(id) => {
                for path in base.paths_of(side, *id)?.iter() {
                    self.add(path.into(), matches!(change, Change::Unwatched(_)));
                }
            }
            Change::Name(directory, name) | Change::Closed(directory, name) => {
                for path in base.paths_of(side, *directory)?.iter().map(|above| above.join(name)) {
                    if !options.excludes.ignores_all(&path) {
                        let hint = self.add(path, true);
                        hint.is_local |= side == Side::Local;
                        hint.is_closed |= matches!(change, Change::Closed(..));
                    }
                }
            }
            Change::Unknown | Change::Undone => _ = self.add(top().into(), true),
        }
        self.is_undone |= matches!(change, Change::Undone);
        Ok(())
    }

    async fn gather(
        &mut self,
        sides: &Sides<'_>,
        events: &mut Events,
        time: Duration,
    ) -> Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end
            && let Ok(event) = timeout_at(end, events.next()).await
        {
            let (side, change) =
                event.ok_or_else(|| Error::Feed(io::ErrorKind::UnexpectedEof.into()))?;
            self.note(sides, side, &change.map_err(Error::Feed)?)?;
        }
        Ok(())
    }

    /// Returns the paths to sync now, and tells the sides which files to read in any case.
    async fn take_due(&mut self, sides: &mut Sides<'_>, now: Instant) -> Result<Scope> {
        let (Hints { paths, pacing, .. }, mut scope) = (self, Scope::default());
        let is_due = |path: &Path, hint: &Hint, time: Instant| {
            hint.due.max(pacing.resume_at(path).filter(|_| hint.is_local).unwrap_or(hint.due))
                <= time
        };
        if !paths.iter().any(|(path, hint)| is_due(path, hint, now - TICK)) {
            return Ok(scope);
        }
        let due = Vec::from_iter(paths.extract_if(.., |path, hint| is_due(path, hint, now)));
        pacing.forget_calm(now);
        for (path, hint) in due {
            scope.add(&path, hint.is_deep);
            if hint.is_closed && path != top() {
                sides.suspects.add(&path, true);
            }
            // A pull causes local events too.
            if let Some(record) = sides.base.get(&path)?.filter(|_| hint.is_local)
                && (hint.is_closed || sides.local.stat(&path).await.ok() != Some(Some(record.copy)))
            {
                pacing.note_push(&path, record.copy.size, now);
            }
        }
        Ok(scope)
    }
}

/// The events whose paths are not due yet.
struct Pending<'a>(&'a mut Hints, &'a mut Events);

impl Lookout for Pending<'_> {
    fn new_places<'a>(
        &'a mut self,
        sides: &'a Sides<'_>,
        _: bool,
    ) -> LocalBoxFuture<'a, Result<Scope>> {
        let (Pending(hints, events), mut scope) = (self, Scope::default());
        Box::pin(async move {
            hints.gather(sides, events, TICK).await?;
            let rests = |path| hints.pacing.resume_at(path).is_some_and(|end| end > Instant::now());
            for (path, hint) in hints.paths.iter().filter(|(path, _)| !rests(path)) {
                scope.add(path, hint.is_deep);
            }
            Ok(scope)
        })
    }
}

impl Stash {
    /// Syncs the whole tree, and then each change. Reports each round, and each error that it waits out.
    pub async fn follow(&self, report: &mut dyn FnMut(Result<Report>)) -> Result<!> {
        // They outlast an outage, and so tell of a revival that has ended it.
        let (mut events, mut hints) = (None, Hints::default());
        loop {
            let Err(error) = Box::pin(self.rounds(&mut events, &mut hints, report)).await;
            match error {
                Error::Feed(_) => events = None,
                Error::Io(..) | Error::File(..) => {}
                _ => return Err(error),
            }
            report(Err(error));
            sleep(PAUSE).await;
        }
    }

    async fn rounds(
        &self,
        events: &mut Option<Events>,
        hints: &mut Hints,
        report: &mut dyn FnMut(Result<Report>),
    ) -> Result<!> {
        let mut run = Run::open(self, None).await?;
        run.sides.tree(Side::Cluster).ensure_in_place().await?;
        let watch = async |side: Side| {
            let changes = run.sides.tree(side).watch().await.map_err(Error::Feed)?;
            Result::<_>::Ok(changes.map(move |change| (side, change)))
        };
        let events = match events {
            Some(events) => hints.gather(&run.sides, events, QUIET).await.map(|()| events)?,
            None => events.insert(
                stream::select(watch(Side::Local).await?, watch(Side::Cluster).await?).boxed(),
            ),
        };
        let (mut retry_at, mut rescan_at) = (Instant::now(), Instant::now());
        loop {
            if hints.is_undone {
                run.drop_base().await?;
                (hints.is_undone, rescan_at) = (false, Instant::now());
            }
            let now = Instant::now();
            let (mut scope, is_retry) =
                (hints.take_due(&mut run.sides, now).await?, now >= retry_at);
            if now >= rescan_at {
                (scope, rescan_at) = (Scope::whole(), now + RESCAN);
            }
            if is_retry {
                run.sweep().await?;
                scope.merge(take(&mut run.agenda.get_mut().waiting));
            }
            if is_retry || !scope.is_empty() {
                report(Ok(run.round(scope, &mut Pending(hints, events)).await?));
            }
            if is_retry {
                retry_at = Instant::now() + RETRY;
            }
            hints.gather(&run.sides, events, TICK).await?;
        }
    }
}
