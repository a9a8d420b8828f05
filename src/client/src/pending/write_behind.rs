//! Keeps written data of files in chunks, and writes it to storage a moment later, many writes at a time.
//!
//! A program that writes a few kilobytes at a time would otherwise wait for storage and for the minister
//! each time. [`crate::io::writer`] puts writes here if this client has the file for itself
//! ([`crate::pending::write_rights`]). Its flusher writes them. This follows the
//! write-back caching of CephFS and of Lustre.
//!
//! # Invariants
//!
//! No call on any mount sees the file without the kept data. The minister asks this client before it
//! answers others about the file, and [`crate::sessions`] then writes the data ([`WriteBehind::kept_of`]).
//! This client's own calls write it first too ([`WriteBehind::settle`]), except for reads
//! (`reading`). Calls that change the file in another way also keep new data out until they
//! end ([`WriteBehind::pause`]).
//!
//! `fsync` and `close` return when the data is at storage. `syncing` has the rules for `fsync`.
//!
//! # Failure modes
//!
//! If this client dies, an open file loses writes that span at most `BACKLOG_AGE_MAX`. If storage
//! rejects the data, the next `fsync` or `close` of each open file reports that. This does not happen because
//! disks are full: no data is kept if the cluster has little room. If the client was out of
//! contact and another one has changed the file meanwhile, the data is not written, and reported in the same way.
//! Time alone discards nothing: a call that times out leaves the data here.

mod extents;
mod reading;
mod syncing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ministry_transport::trace::{self, Origin, Stage};
use ministry_types::limits::{UNWRITTEN_BYTES_MAX, UNWRITTEN_BYTES_PER_FILE_MAX};
use ministry_types::placement::mix;
use ministry_types::{Attributes, FsError, InodeId, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use self::extents::Extents;
use self::syncing::SyncState;
use crate::cluster::pauses::{in_operation_time, with_patience};
use crate::files::open_files::FileHandle;
use crate::files::term::{AloneSince, Term};
use crate::pending::backlog_age_max;

pub(crate) use self::reading::Overlay;
pub(crate) use self::syncing::Unsynced;

/// How long data waits for more.
const DELAY: Duration = Duration::from_millis(20);
/// Data of this size is written at once.
const ENOUGH_BYTES: usize = 1 << 20;
/// The same for data in this many places.
const ENOUGH_PARTS: usize = 256;
/// A stream is flushed in parts of this size. Their reports take a round trip each.
const STREAM_BYTES: usize = UNWRITTEN_BYTES_PER_FILE_MAX / 4;
/// Maximum number of places in one file with data that waits.
const PARTS_PER_FILE_MAX: usize = 1024;
/// Files without new data for this long are forgotten.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// As many as a mount has threads at most by default.
const SHARDS: usize = 16;

/// The kept data of one client.
#[derive(Debug, Default)]
pub(crate) struct WriteBehind {
    is_on: bool,
    /// A write is copied under the lock of its shard.
    shards: [Mutex<Shard>; SHARDS],
    /// Size of all data, also of what is being written.
    bytes: AtomicUsize,
    /// Wakes the task that writes.
    due: Notify,
    /// Signals that data was written.
    progress: Notify,
}

#[derive(Debug, Default)]
struct Shard {
    files: BTreeMap<InodeId, Kept>,
    /// Flushes that the task that writes has not taken yet.
    begun: Vec<Sending>,
    /// Number of calls that keep new data out, for each file.
    pauses: BTreeMap<InodeId, u32>,
    /// Number of the newest write.
    newest: u64,
}

#[derive(Debug)]
struct Kept {
    /// Differs after each pause.
    id: u64,
    /// Since when the client has had the file for itself.
    alone: AloneSince,
    /// The newest term in which it has.
    term: Term,
    /// Size of the file with the data.
    size: u64,
    /// Size of the file without the data.
    written_size: u64,
    /// The ctime after the last change of this client. Another one means that others have changed the file.
    ctime: Timestamp,
    data: Extents,
    /// Through which the newest data was written.
    handle: Option<FileHandle>,
    /// The call that wrote the oldest data.
    origin: Origin,
    /// When the oldest data came.
    since: Instant,
    used: Instant,
    /// Numbers of the newest write here and at storage.
    newest: u64,
    written: u64,
    /// The data that is being written, the oldest first.
    flushes: VecDeque<UnderWay>,
    /// A read has not waited for the data.
    was_passed: bool,
    /// Somebody waits for the data.
    is_urgent: bool,
    /// Storage has rejected data. Further writes wait for its answer.
    failure: Option<FsError>,
    /// When others last got the file, although storage lacked its data.
    yielded: Option<Instant>,
    sync: SyncState,
}

#[derive(Debug)]
struct UnderWay {
    data: Vec<(u64, Bytes)>,
    bytes: usize,
    /// When the oldest of it came.
    since: Instant,
    newest: u64,
}

impl Kept {
    /// Returns whether a flush can begin. It overlaps earlier ones only in a stream.
    fn may_flush(&self) -> bool {
        let Some(last) = self.flushes.back() else { return true };
        let continues = matches!(&last.data[..], [(offset, part)] if self.data.only_start() == Some(offset + part.len() as u64));
        continues && self.data.bytes() >= STREAM_BYTES && self.failure.is_none()
    }

    fn begin_flush(&mut self, handle: FileHandle) -> Sending {
        let bytes = self.data.bytes();
        let follows = self.flushes.back().map(|last| last.newest);
        self.is_urgent = false;
        let (term, newest) = (self.alone.0, self.newest);
        let data = self.data.take();
        self.flushes.push_back(UnderWay { data: data.clone(), bytes, since: self.since, newest });
        let (origin, is_for_sync) = (self.origin, std::mem::take(&mut self.sync.is_wanted));
        Sending { handle, origin, term, data, bytes, newest, is_for_sync, follows }
    }

    /// Returns whether a further write must wait.
    fn is_full(&self, now: Instant) -> bool {
        let bytes = self.data.bytes() + self.flushes.iter().map(|of| of.bytes).sum::<usize>();
        let oldest = self.flushes.front().map_or(self.since, |of| of.since);
        bytes >= UNWRITTEN_BYTES_PER_FILE_MAX
            || self.data.parts() >= PARTS_PER_FILE_MAX
            || (bytes > 0 && now >= oldest + backlog_age_max())
    }
}

/// What became of a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// It is kept.
    Done,
    /// There is too much data, or it is too old. Try again after some was written.
    Full,
    /// It must be written now.
    No,
}

/// Data that is being written.
#[derive(Debug)]
pub(crate) struct Sending {
    pub handle: FileHandle,
    pub origin: Origin,
    pub term: Term,
    pub data: Vec<(u64, Bytes)>,
    pub bytes: usize,
    newest: u64,
    /// An `fsync` waits for it.
    pub is_for_sync: bool,
    /// The newest write of a flush that was under way. This one must be reported, and end, after that.
    pub follows: Option<u64>,
}

/// The result of writing kept data.
#[derive(Debug)]
pub(crate) struct Sent {
    pub attributes: Attributes,
    /// Storage has synced the chunks of the data.
    pub is_synced: bool,
}

/// Keeps new data of a file out until it is dropped.
#[derive(Debug)]
pub(crate) struct Pause<'a> {
    behind: &'a WriteBehind,
    inode: InodeId,
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut shard = self.behind.shard(self.inode);
        let count = shard.pauses.get_mut(&self.inode).expect("this pause is counted");
        *count -= 1;
        if *count == 0 {
            shard.pauses.remove(&self.inode);
        }
    }
}

impl WriteBehind {
    pub fn new(is_on: bool) -> WriteBehind {
        WriteBehind { is_on, ..WriteBehind::default() }
    }

    fn shard(&self, inode: InodeId) -> MutexGuard<'_, Shard> {
        self.shards[mix(inode.0) as usize % SHARDS].lock()
    }

    fn files_where(&self, holds: impl Fn(&Kept) -> bool) -> BTreeSet<InodeId> {
        let mut found = BTreeSet::new();
        for shard in &self.shards {
            found.extend(
                shard.lock().files.iter().filter(|(_, file)| holds(file)).map(|(inode, _)| *inode),
            );
        }
        found
    }

    fn remove(&self, inode: InodeId) {
        if let Some(file) = self.shard(inode).files.remove(&inode) {
            self.bytes.fetch_sub(file.data.bytes(), Relaxed);
        }
    }

    fn publish(&self) {
        metrics::gauge!("ministry_client_unwritten_bytes").set(self.bytes.load(Relaxed) as f64);
    }

    /// Returns whether the client writes data later at all.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Allows to keep data of a file, after a write. `alone`: since before that write, the client has had the file for
    /// itself. `known` returns the newest attributes, if data can be kept with them.
    pub fn begin(
        &self,
        inode: InodeId,
        alone: AloneSince,
        known: impl FnOnce() -> Option<Attributes>,
    ) {
        let mut shard = self.shard(inode);
        // Read while this is locked: the change of another thread has either ended, or still has its pause.
        let Some(attributes) = known().filter(|_| !shard.pauses.contains_key(&inode)) else {
            return;
        };
        // A number of its own, which identifies the record.
        shard.newest += 1;
        let (now, newest) = (Instant::now(), shard.newest);
        shard.files.entry(inode).or_insert_with(|| Kept {
            id: newest,
            alone,
            term: alone.0,
            size: attributes.size,
            written_size: attributes.size,
            ctime: attributes.ctime,
            data: Extents::default(),
            handle: None,
            origin: Origin::default(),
            since: now,
            used: now,
            newest,
            written: newest,
            flushes: VecDeque::new(),
            was_passed: false,
            is_urgent: false,
            failure: None,
            yielded: None,
            sync: SyncState::new(&attributes.layout, newest),
        });
        // Forgets it when it is idle.
        self.due.notify_one();
    }

    /// Keeps a write. `place` returns its offset in a file of the present size, or declines it. `alone`: returns since when the
    /// client has the file for itself, if it does at this moment.
    pub fn keep_at(
        &self,
        handle: &FileHandle,
        place: impl Fn(u64) -> Option<u64>,
        data: &[u8],
        alone: impl Fn() -> Option<AloneSince>,
    ) -> Keeping {
        let inode = handle.inode();
        let mut shard = self.shard(inode);
        let shard = &mut *shard;
        if shard.pauses.contains_key(&inode) {
            return Keeping::No;
        }
        let Some(file) = shard.files.get_mut(&inode) else { return Keeping::No };
        // Checked while this is locked, so that `kept_of` finds the data if others want to use the file.
        if file.failure.is_some() || alone() != Some(file.alone) {
            return Keeping::No;
        }
        // A flush has one caller, whom the change feed names.
        if file.data.bytes() > 0
            && file.handle.as_ref().is_some_and(|last| last.caller.uid != handle.caller.uid)
        {
            return Keeping::No;
        }
        let Some(offset) = place(file.size) else { return Keeping::No };
        let now = Instant::now();
        let reserve = |bytes| (bytes < UNWRITTEN_BYTES_MAX).then_some(bytes + data.len());
        if file.is_full(now) || self.bytes.try_update(Relaxed, Relaxed, reserve).is_err() {
            // The data of other files may wait for a placement group that is down.
            return if file.written < file.newest { Keeping::Full } else { Keeping::No };
        }
        if file.data.bytes() == 0 {
            (file.since, file.origin, file.was_passed) = (now, trace::current(), false);
            self.due.notify_one();
        }
        trace::current().continues_as(file.origin);
        self.bytes.fetch_sub(data.len() - file.data.insert(offset, data), Relaxed);
        file.size = file.size.max(offset + data.len() as u64);
        shard.newest += 1;
        (file.newest, file.used) = (shard.newest, now);
        file.handle = Some(handle.clone());
        let is_enough = file.data.bytes() >= ENOUGH_BYTES || file.data.parts() >= ENOUGH_PARTS;
        if is_enough && file.may_flush() {
            // At once, or a fast writer would fill the whole bound with one flush.
            if file.data.parts() == 1 && file.data.bytes() >= STREAM_BYTES {
                shard.begun.push(file.begin_flush(handle.clone()));
            }
            self.due.notify_one();
        }
        self.publish();
        Keeping::Done
    }

    /// Waits until some data was written, at most for a moment.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn written(&self) {
        let _waiting = trace::waiting(Stage::WriteBehind);
        // A notification that was missed costs no more than this time.
        let _either = tokio::time::timeout(DELAY, self.progress.notified()).await;
    }

    /// Returns the size of a file with the data that storage does not have, if there is any.
    pub fn size(&self, inode: InodeId) -> Option<u64> {
        let shard = self.shard(inode);
        shard.files.get(&inode).filter(|file| file.written < file.newest).map(|file| file.size)
    }

    /// Returns whether a file has this size with its kept data. `alone`: as for [`WriteBehind::keep_at`].
    pub fn ends_at(
        &self,
        inode: InodeId,
        size: u64,
        alone: impl Fn() -> Option<AloneSince>,
    ) -> bool {
        let shard = self.shard(inode);
        shard.files.get(&inode).is_some_and(|file| file.size == size && alone() == Some(file.alone))
    }

    /// Returns whether there is data of a file that storage does not have.
    pub fn has(&self, inode: InodeId) -> bool {
        self.is_on
            && self.shard(inode).files.get(&inode).is_some_and(|file| file.written < file.newest)
    }

    /// Returns whether no file has a record, with or without data.
    pub fn is_empty(&self) -> bool {
        !self.is_on || self.shards.iter().all(|shard| shard.lock().files.is_empty())
    }

    /// Returns the files with data that storage does not have.
    pub fn unwritten(&self) -> BTreeSet<InodeId> {
        // Each lookup asks, so it must not lock all shards for nothing.
        if self.bytes.load(Relaxed) == 0 {
            return BTreeSet::new();
        }
        self.files_where(|file| file.written < file.newest)
    }

    /// Returns those of them that the client has for itself in a term. Others may have the rest by now.
    pub fn unwritten_in(&self, term: Term) -> Vec<InodeId> {
        Vec::from_iter(self.files_where(|file| file.written < file.newest && file.term == term))
    }

    /// Records that the client has got a file for itself again, in a later term.
    pub fn resume(&self, inode: InodeId, term: Term) {
        if let Some(file) = self.shard(inode).files.get_mut(&inode) {
            file.term = term;
        }
    }

    /// Records that others get a file before storage has its data.
    pub fn note_yield(&self, inode: InodeId) {
        if let Some(file) = self.shard(inode).files.get_mut(&inode) {
            file.yielded = Some(Instant::now());
        }
    }

    /// Returns when that last happened, unless a flush has ended since.
    pub fn yielded(&self, inode: InodeId) -> Option<Instant> {
        self.shard(inode).files.get(&inode)?.yielded
    }

    /// Returns the term in which the data of a file is being written. Only the flusher changes such a file.
    pub fn flushing_in(&self, inode: InodeId) -> Option<Term> {
        let shard = self.is_on.then(|| self.shard(inode))?;
        shard.files.get(&inode).filter(|file| !file.flushes.is_empty()).map(|file| file.term)
    }

    /// Records the ctime after a change that a flush has made in that term.
    pub fn note_own_change(&self, inode: InodeId, ctime: Timestamp) {
        if let Some(file) = self.shard(inode).files.get_mut(&inode) {
            file.ctime = file.ctime.max(ctime);
        }
    }

    /// Returns the ctime that a file has unless others have changed it.
    pub fn ctime(&self, inode: InodeId) -> Option<Timestamp> {
        self.shard(inode).files.get(&inode).map(|file| file.ctime)
    }

    /// Writes all present data of a file. Returns when storage has it or has rejected it, and fails after the time of an
    /// operation.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn settle(&self, inode: InodeId) -> Result<(), FsError> {
        let Some(until) = self.hurry(inode, false) else { return Ok(()) };
        // Boxed, because the future of each call contains this one.
        Box::pin(in_operation_time(self.until_written(inode, until))).await.ok_or(FsError::TimedOut)
    }

    /// Waits until storage has the writes to a file up to a number, or has rejected them.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn until_written(&self, inode: InodeId, number: u64) {
        self.wait_for(inode, |file| file.written >= number).await;
    }

    /// Returns why earlier kept data of a file was refused.
    pub fn failure(&self, inode: InodeId) -> Option<FsError> {
        self.shard(inode).files.get(&inode)?.failure
    }

    /// Waits for the flushes before this one. Cancel safe.
    pub async fn await_turn(&self, sending: &Sending) {
        if let Some(earlier) = sending.follows {
            self.until_written(sending.handle.inode(), earlier).await;
        }
    }

    /// Makes the data of a file due. Returns the number of its newest write, if storage does not have that.
    fn hurry(&self, inode: InodeId, is_for_sync: bool) -> Option<u64> {
        let mut shard = self.is_on.then(|| self.shard(inode))?;
        let file = shard.files.get_mut(&inode).filter(|file| file.written < file.newest)?;
        file.is_urgent = true;
        file.sync.is_wanted |= is_for_sync && file.data.bytes() > 0;
        self.due.notify_one();
        Some(file.newest)
    }

    /// Waits until a condition holds, or the file is forgotten.
    async fn wait_for(&self, inode: InodeId, condition: impl Fn(&Kept) -> bool) {
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if self.shard(inode).files.get(&inode).is_none_or(&condition) {
                return;
            }
            let _waiting = trace::waiting(Stage::WriteBehind);
            progress.await;
        }
    }

    /// Writes all data.
    pub async fn settle_all(&self) -> Result<(), FsError> {
        let inodes = self.files_where(|_| true);
        join_all(inodes.into_iter().map(|inode| self.settle(inode))).await.into_iter().collect()
    }

    /// Writes the data of a file and keeps new data out, because the caller changes the file in another way.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn pause(&self, inode: InodeId) -> Result<Option<Pause<'_>>, FsError> {
        if !self.is_on {
            return Ok(None);
        }
        *self.shard(inode).pauses.entry(inode).or_default() += 1;
        let pause = Pause { behind: self, inode };
        self.settle(inode).await?;
        // Its size may change.
        self.remove(inode);
        Ok(Some(pause))
    }

    /// As [`WriteBehind::pause`], without a time limit. Others must not get the file before storage has its data.
    pub async fn pause_for_others(&self, inode: InodeId) -> Option<Pause<'_>> {
        with_patience(true, self.pause(inode)).await.ok().flatten()
    }

    /// Returns those files of which data is or was kept. If others want to use them, [`WriteBehind::pause`] must end
    /// before.
    pub fn kept_of(&self, inodes: &[InodeId]) -> Vec<InodeId> {
        inodes
            .iter()
            .copied()
            .filter(|inode| self.shard(*inode).files.contains_key(inode))
            .collect()
    }

    /// Completes when [`WriteBehind::next`] may have another result.
    pub fn due(&self) -> Notified<'_> {
        self.due.notified()
    }

    /// Returns the data to write now, and when to look again.
    pub fn next(&self) -> (Vec<Sending>, Option<Instant>) {
        let now = Instant::now();
        let (mut due, mut wake) = (Vec::new(), None::<Instant>);
        let mut later = |at: Instant| wake = Some(wake.map_or(at, |wake| wake.min(at)));
        for mut shard in self.shards.iter().map(Mutex::lock) {
            due.append(&mut shard.begun);
            shard.files.retain(|_, file| {
                let bytes = file.data.bytes();
                if !file.may_flush() {
                    return true;
                }
                let Some(handle) = file.handle.clone().filter(|_| bytes > 0) else {
                    later(file.used + IDLE_AFTER);
                    return now < file.used + IDLE_AFTER;
                };
                let is_enough = bytes >= ENOUGH_BYTES || file.data.parts() >= ENOUGH_PARTS;
                if !file.is_urgent && !is_enough {
                    if now < file.since + DELAY {
                        later(file.since + DELAY);
                        return true;
                    }
                    metrics::counter!("ministry_client_timed_flushes_total").increment(1);
                }
                due.push(file.begin_flush(handle));
                true
            });
        }
        (due, wake)
    }

    /// Records that data was written or rejected.
    pub fn sent(&self, sending: &Sending, result: &Result<Sent, FsError>) {
        let mut shard = self.shard(sending.handle.inode());
        self.bytes.fetch_sub(sending.bytes, Relaxed);
        if let Some(file) = shard.files.get_mut(&sending.handle.inode()) {
            file.flushes.retain(|flush| flush.newest != sending.newest);
            let is_synced = result.as_ref().is_ok_and(|sent| sent.is_synced);
            let places =
                sending.data.iter().map(|(offset, part)| *offset..offset + part.len() as u64);
            file.sync.written(&Vec::from_iter(places), sending.newest, is_synced);
            (file.written, file.yielded) = (sending.newest, None);
            match result {
                Ok(Sent { attributes, .. }) => file.written_size = attributes.size,
                Err(error) => file.failure = Some(*error),
            }
            if file.data.bytes() == 0 {
                file.handle = None;
            }
        }
        self.publish();
        drop(shard);
        self.progress.notify_waiters();
        self.due.notify_one();
    }
}

#[cfg(test)]
mod tests;
