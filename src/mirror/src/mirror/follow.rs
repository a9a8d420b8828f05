//! Keeps a mirror current. Events only say where to look, so their order and repetition do not matter.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::mem::take;
use std::time::{Duration, UNIX_EPOCH};

use futures::{FutureExt, StreamExt};
use metrics::gauge;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::known::Known;
use super::pass::Leftovers;
use super::run::{Mirror, Run};
use crate::entry::{Id, top};
use crate::error::{Error, Result};
use crate::path_list::PathList;
use crate::scope::Scope;
use crate::tally::Summary;
use crate::trees::{Change, File, Tree};

/// Number of events that wait for the next round. Further ones stay in the feed.
const QUEUED_EVENTS: usize = 1 << 15;
/// How long a round waits for the events that belong to its first one.
const GATHER: Duration = Duration::from_millis(100);
/// How long a vanished name stays, so that the other half of a rename finds the copy.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);
/// Pause before failed paths are tried again, and after an outage.
const RETRY: Duration = Duration::from_secs(10);

type Report<'a> = &'a mut (dyn FnMut(Summary) + Send);

impl Mirror {
    /// Passes over the whole tree, and then copies its changes. Reports each round. After an outage it begins again.
    pub async fn follow(&self, report: Report<'_>) -> Result<!> {
        let (mut has_begun, mut known) = (false, Known::default());
        loop {
            let Err(error) = async {
                let marker = self.lock().await?;
                has_begun = true;
                let ended = self.follow_locked(&*marker, &mut known, report).boxed().await;
                let _or_with_the_session = marker.unlock().await;
                ended
            }
            .await;
            // The old directory is often removed right after its link was swapped.
            if matches!(error, Error::Gone(_) | Error::Feed(_))
                && !error.is_outage()
                && let Some(live) = self.source.live()
                && live.is_redirected().await.unwrap_or(false)
            {
                return Err(Error::Replaced(live.name().into()));
            }
            // The lock may still be that of this mirror's lost session.
            if !has_begun || !(error.is_outage() || matches!(error, Error::Busy(_))) {
                return Err(error);
            }
            report(Summary { failed: 1, problems: vec![error], ..self.tally.take() });
            sleep(RETRY).await;
        }
    }

    async fn follow_locked(
        &self,
        marker: &dyn File,
        known: &mut Known,
        report: Report<'_>,
    ) -> Result<!> {
        let no_feed = || Error::Feed(io::Error::other("a manifest does not change"));
        let live = self.source.live().ok_or_else(no_feed)?;
        let mut run = Run::open(self, marker).await?;
        run.remover.known = take(known);
        let Err(mut ended) = self.rounds(live, &mut run, report).boxed().await;
        // The round that met the limit had only a part of what the next run must delete.
        if let Error::TooManyDeletions(count) = &mut ended {
            *count = run
                .remover
                .count_surplus(&run.target, top())
                .boxed()
                .await
                .unwrap_or(0)
                .max(*count);
        }
        *known = run.remover.known;
        Err(ended)
    }

    async fn rounds(&self, live: &dyn Tree, run: &mut Run<'_>, report: Report<'_>) -> Result<!> {
        let mut changes = live.watch().await.map_err(Error::Feed)?;
        let (sender, mut queue) = mpsc::channel(QUEUED_EVENTS);
        let _reader = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Some(change) = changes.next().await
                && sender.send(change).await.is_ok()
            {}
        }));
        let (mut began, mut is_drained) = (Instant::now(), true);
        let left = run.first_pass().await?;
        let mut follower = Follower::new(run);
        follower.keep(left);
        loop {
            let summary = self.tally.take();
            if is_drained && summary.failed == 0 && follower.is_complete() {
                let now = UNIX_EPOCH.elapsed().unwrap_or_default();
                let time = now.saturating_sub(began.elapsed());
                gauge!("ministry_mirror_complete_timestamp_seconds").set(time.as_secs_f64());
            }
            if summary.entries + summary.removed + summary.failed > 0 {
                report(summary);
            }
            let mut changes = Vec::new();
            match timeout_at(follower.next_duty(), queue.recv()).await {
                Ok(first) => changes.push(first.ok_or_else(|| Error::Gone(live.name().into()))?),
                // A silent feed can also mean that the source is down.
                Err(_) => {
                    live.stat(top()).await?.ok_or_else(|| Error::Gone(live.name().into()))?;
                }
            }
            sleep(GATHER).await;
            changes.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUED_EVENTS));
            (began, is_drained) = (Instant::now(), changes.len() < QUEUED_EVENTS);
            follower.round(changes, began).await?;
        }
    }
}

struct Follower<'r, 'a> {
    run: &'r mut Run<'a>,
    /// Surplus, with the time of its removal.
    removals: VecDeque<(Instant, PathList)>,
    /// Surplus was forgotten because of failures, so a pass must find it again.
    has_skipped_removals: bool,
    changed: Scope,
    failed: Scope,
    retry_at: Instant,
    rescan_at: Instant,
}

impl<'r, 'a> Follower<'r, 'a> {
    fn new(run: &'r mut Run<'a>) -> Self {
        Follower {
            removals: VecDeque::new(),
            has_skipped_removals: false,
            changed: Scope::default(),
            failed: Scope::default(),
            retry_at: Instant::now() + RETRY,
            rescan_at: Instant::now() + run.mirror.options.rescan,
            run,
        }
    }

    fn is_complete(&self) -> bool {
        self.changed.is_empty() && self.failed.is_empty()
    }

    fn next_duty(&self) -> Instant {
        let next = self.retry_at.min(self.rescan_at);
        self.removals.front().map_or(next, |(due, _)| next.min(*due))
    }

    fn keep(&mut self, left: Leftovers) {
        self.changed.merge(left.changed);
        self.failed.merge(left.failed);
        if !left.surplus.is_empty() {
            self.removals.push_back((Instant::now() + REMOVAL_DELAY, left.surplus));
        }
        if !self.failed.is_empty() {
            self.has_skipped_removals |= !take(&mut self.removals).is_empty();
        }
    }

    async fn round(&mut self, changes: Vec<io::Result<Change>>, began: Instant) -> Result<()> {
        let mut scope = self.scope_of(changes)?;
        let (is_retry, is_rescan) = (began >= self.retry_at, began >= self.rescan_at);
        if is_rescan || (self.failed.is_empty() && take(&mut self.has_skipped_removals)) {
            scope = Scope::whole();
        }
        if is_retry {
            scope.merge(take(&mut self.changed));
            scope.merge(take(&mut self.failed));
        }
        if is_rescan {
            self.run.remover.deleted = 0;
        }
        let left = self.run.copy(scope).await?;
        self.keep(left);
        if is_retry {
            self.retry_at = Instant::now() + RETRY;
        }
        if is_rescan {
            self.rescan_at = Instant::now() + self.run.mirror.options.rescan;
        }
        while let Some((_, surplus)) = self.removals.pop_front_if(|(due, _)| *due <= began) {
            self.run.remove_later(surplus).boxed().await?;
        }
        Ok(())
    }

    /// Finds the paths in the index. An unknown inode is new, and is read when the event of its name arrives.
    fn scope_of(&self, changes: Vec<io::Result<Change>>) -> Result<Scope> {
        let (index, mut scope, mut objects) =
            (&self.run.target.index, Scope::default(), BTreeSet::<Id>::new());
        for change in changes {
            match change.map_err(Error::Feed)? {
                Change::Unknown | Change::Undone => scope = Scope::whole(),
                Change::Object(id) => drop(objects.insert(id)),
                Change::Unwatched(directory) => {
                    for copy in index.copies(directory) {
                        scope.add(&copy?.0, true);
                    }
                }
                Change::Name(directory, name) | Change::Closed(directory, name) => {
                    for copy in index.copies(directory) {
                        let path = copy?.0.join(&name);
                        // A write through one hard link concerns all.
                        objects.extend(index.get(&path)?.map(|record| record.source.id));
                        scope.add(&path, true);
                    }
                }
            }
        }
        for copy in objects.into_iter().flat_map(|id| index.copies(id)) {
            scope.add(&copy?.0, false);
        }
        Ok(scope)
    }
}
