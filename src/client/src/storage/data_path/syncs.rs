//! Makes written data durable: for one file, for all files, and in the background for closed ones.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
use ministry_transport::data_stream::router::{DataAnswer, DataQuestion};
use ministry_transport::hold_points;
use ministry_types::limits::OPERATION_TIMEOUT;
use ministry_types::{ChunkNumber, Epoch, GroupRange, InodeId, ObjectId, TruncateMark};
use ministry_wire::data::{ALL_FILES, DataAction, DataOutcome};
use tokio::time::{Instant, sleep, sleep_until};

use super::{DataFailure, DataPath, PIECES_AT_ONCE, all, unexpected};
use crate::cluster::progress::Progress;
use crate::losses::Loss;
use crate::storage::unsynced::{ByGroup, Scope};

/// Maximum number of concurrent requests of a sync of everything. Those for a whole disk share their work.
const SYNCS_AT_ONCE: usize = 64;
/// Number of objects that are synced one by one. For more, the nodes sync their whole disks.
const SINGLE_OBJECTS_MAX: usize = 64;
/// How long closed files wait for others, so that they are synced together.
const GATHER: Duration = Duration::from_millis(200);
/// As [`SINGLE_OBJECTS_MAX`], for a batch in the background.
const SINGLE_CLOSED_MAX: usize = 8;
/// How long a group whose disks are synced waits for its own sync, which proves that and ends its records.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// Pause before a group whose sync has failed in the background is asked again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

fn count(groups: &ByGroup) -> usize {
    groups.values().map(Vec::len).sum()
}

impl DataPath {
    /// Makes everything that was written to these chunks durable at every in-sync member. Extends
    /// the deadline with `progress` while the members report that their disks are working.
    pub async fn sync(
        &self,
        inode: InodeId,
        chunks: Range<ChunkNumber>,
        truncates: &[TruncateMark],
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        let Some(first) = chunks.clone().next() else { return Ok(()) };
        self.router.shard_of(inode, first, deadline).await?;
        let sync = |object| self.sync_object(object, truncates, deadline, progress);
        stream::iter(self.router.objects_of(inode, chunks))
            .map(sync)
            .buffer_unordered(PIECES_AT_ONCE)
            .try_collect()
            .await
    }

    /// As [`DataPath::sync`], for all acknowledged changes of this client. Fails once if some may be lost.
    pub async fn sync_all(
        &self,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        self.sync_all_quietly(deadline, progress).await?;
        self.losses.at_sync_of_all().map_err(|error| DataFailure::Damaged(error.to_string()))
    }

    /// As [`DataPath::sync_all`], but leaves the report of a loss to the caller.
    pub(crate) async fn sync_all_quietly(
        &self,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        let groups = self.unsynced.lock().all();
        let as_whole = count(&groups) > SINGLE_OBJECTS_MAX;
        let sync = |(group, scopes)| self.sync_scopes(group, scopes, as_whole, deadline, progress);
        all(groups.into_iter().map(sync), SYNCS_AT_ONCE, drop).await
    }

    /// Lets [`DataPath::sync_due`] sync the present changes of a file.
    pub(crate) fn sync_soon(&self, inode: InodeId) {
        if self.unsynced.lock().make_due(inode) {
            self.has_due.notify_one();
        }
    }

    /// As [`DataPath::sync_soon`], for whatever another mount has written to these groups. It cannot detect a loss.
    pub(crate) fn sync_groups_soon(&self, groups: &[GroupRange]) {
        let mut unsynced = self.unsynced.lock();
        groups.iter().for_each(|group| unsynced.add_group(*group, Epoch(u64::MAX)));
        self.has_due.notify_one();
    }

    /// See [`UnsyncedObjects::keep_in`](crate::storage::unsynced::UnsyncedObjects::keep_in).
    pub(crate) fn keep_unsynced_in(&self, words: &'static [AtomicU64], groups: &[GroupRange]) {
        self.unsynced.lock().keep_in(words, groups);
        self.has_due.notify_one();
    }

    /// Syncs the changes that are due, in batches, until it is dropped. A group that is down delays others only briefly.
    pub(crate) async fn sync_due(&self) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut next_batch, mut confirmation) = (None, None);
        loop {
            tokio::select! {
                biased;
                Some(group) = running.next() => {
                    busy.remove(&group);
                }
                () = self.has_due.notified(), if next_batch.is_none() => {
                    next_batch = Some(Instant::now() + GATHER);
                }
                () = sleep_until(next_batch.unwrap_or_else(Instant::now)), if next_batch.is_some() => {
                    // What is being synced may fail, or get further changes.
                    let has_due = !self.unsynced.lock().due().is_empty();
                    next_batch = has_due.then(|| Instant::now() + GATHER);
                    let (due, as_whole) = self.batch(&busy, &mut confirmation);
                    busy.extend(due.keys().copied());
                    running.extend(due.into_iter().map(|of| self.sync_in_background(of, as_whole)));
                }
            }
        }
    }

    /// Returns what to sync now, and whether as whole groups. `confirmation`: when the groups that are left out are due.
    fn batch(
        &self,
        busy: &BTreeSet<GroupRange>,
        confirmation: &mut Option<Instant>,
    ) -> (ByGroup, bool) {
        let (mut unsynced, now) = (self.unsynced.lock(), Instant::now());
        let confirms = confirmation.take_if(|at| *at <= now).is_some();
        let mut due = if confirms { unsynced.due() } else { unsynced.unflushed() };
        due.retain(|group, _| !busy.contains(group));
        let as_whole = count(&due) > SINGLE_CLOSED_MAX;
        if as_whole && !confirms {
            unsynced.cover(&mut due, |object| self.router.in_sync_members(object));
        }
        // Also for a group that is busy, or whose sync fails.
        confirmation.get_or_insert(now + CONFIRM_AFTER);
        (due, as_whole)
    }

    async fn sync_in_background(
        &self,
        (group, scopes): (GroupRange, Vec<Scope>),
        as_whole: bool,
    ) -> GroupRange {
        hold_points::pass("closed-files").await;
        let (deadline, progress) = (Instant::now() + OPERATION_TIMEOUT, Progress::default());
        if let Err(failure) = self.sync_scopes(group, scopes, as_whole, deadline, &progress).await {
            tracing::debug!(%failure, "closed files are not synced yet");
            sleep(RETRY_AFTER).await;
        }
        group
    }

    /// Syncs some records of one group: one by one, or with all else that the group has.
    async fn sync_scopes(
        &self,
        group: GroupRange,
        scopes: Vec<Scope>,
        as_whole: bool,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        if let Some(objects) = Scope::objects(&scopes).filter(|_| !as_whole) {
            let sync = |object| self.sync_unless_purged(object, deadline, progress);
            match all(objects.into_iter().map(sync), PIECES_AT_ONCE, drop).await {
                // A file was written before its permissions changed.
                Err(DataFailure::Denied(_)) => {}
                result => return result,
            }
        }
        let covered = self.unsynced.lock().changes();
        let verifier = self.sync_group(group, deadline, progress).await?;
        let mut unsynced = self.unsynced.lock();
        for scope in scopes {
            unsynced.synced(scope, verifier, covered, |loss| self.record(loss));
        }
        Ok(())
    }

    async fn sync_unless_purged(
        &self,
        object: ObjectId,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        match self.sync_object(object, &[], deadline, progress).await {
            Err(DataFailure::Purged) => self.unsynced.lock().forget(Scope::of(object)),
            other => other?,
        }
        progress.note();
        Ok(())
    }

    async fn sync_object(
        &self,
        object: ObjectId,
        truncates: &[TruncateMark],
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), DataFailure> {
        // A request with a ticket covers no more than the first one.
        let (ObjectId { inode, shard }, covered) = (object, self.unsynced.lock().changes());
        let ask = |action, until| async move {
            let question = DataQuestion { shard, inode, truncates: truncates.to_vec(), action };
            self.send_covering(&question, &Bytes::new(), covered, until).await.map(Some)
        };
        until_synced(ask, deadline, progress).await.map(drop)
    }

    /// Syncs all objects of a group, or of the groups into which it has split. Returns their newest write verifier.
    async fn sync_group(
        &self,
        whole: GroupRange,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<Epoch, DataFailure> {
        let (mut ranges, mut verifier) = (vec![whole], Epoch::default());
        while let Some(range) = ranges.pop() {
            let ask = |action, until| async move {
                let question = DataQuestion {
                    shard: range.shard,
                    inode: ALL_FILES,
                    truncates: Vec::new(),
                    action,
                };
                self.router.ask_group(range, &question, &Bytes::new(), until).await
            };
            match until_synced(ask, deadline, progress).await? {
                Some(of_range) => verifier = verifier.max(of_range),
                None => ranges.extend(range.halves().expect("it has split")),
            }
            progress.note();
        }
        Ok(verifier)
    }

    /// Records what a reply says about the durability of its object. If it has synced, that covers so many `changes`.
    pub(super) fn note_answer(&self, question: &DataQuestion, answer: &DataAnswer, changes: u64) {
        let (object, action) = (question.object(), &question.action);
        match answer.outcome {
            DataOutcome::Written { .. } => {
                let mut unsynced = self.unsynced.lock();
                unsynced.changed(object, answer.range, answer.verifier);
                if unsynced.is_crowded() {
                    self.has_due.notify_one();
                }
            }
            DataOutcome::Synced | DataOutcome::Done
                if action.is_change() || matches!(action, DataAction::Sync { .. }) =>
            {
                // Locked until the loss is recorded, so that a concurrent sync finds either.
                let mut unsynced = self.unsynced.lock();
                unsynced.object_synced(object, answer.verifier, changes, |loss| self.record(loss));
            }
            _ => {}
        }
    }

    fn record(&self, loss: Loss) {
        tracing::error!(?loss, "unsynced data may be lost: all its replicas have failed");
        self.losses.record(loss);
    }
}

/// Repeats a sync with its ticket until it is done. Returns the write verifier, or `None` if `ask` does.
async fn until_synced<F: Future<Output = Result<Option<DataAnswer>, DataFailure>>>(
    ask: impl Fn(DataAction, Instant) -> F,
    deadline: Instant,
    progress: &Progress,
) -> Result<Option<Epoch>, DataFailure> {
    let (mut ticket, mut stalled) = (None, None);
    loop {
        let answer = ask(DataAction::Sync { ticket }, progress.extended(deadline)).await;
        let answer = answer.map_err(|failure| failure.because_of(stalled.take()))?;
        let Some(DataAnswer { outcome, verifier, .. }) = answer else { return Ok(None) };
        match outcome {
            DataOutcome::Done => return Ok(Some(verifier)),
            DataOutcome::Syncing { ticket: given, stalled: why } => {
                (ticket, stalled) = (Some(given), why);
                if stalled.is_none() {
                    progress.note();
                }
            }
            other => return Err(unexpected(&other)),
        }
    }
}
