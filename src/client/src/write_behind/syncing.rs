//! Makes `fsync` cheaper for a file that this client has for itself.
//!
//! The client knows which chunks it has written since the last `fsync`, and only these are synced. If an `fsync` waits for
//! a few kept overwrites, storage syncs them with the write, and the ministry logs the times meanwhile. So a database
//! waits for one round to storage instead of two. See `docs/decisions/0030-overwrites-carry-their-sync.md`.
//!
//! # Invariants
//!
//! The record of synced chunks counts only while the client has had the whole file for itself without a break. Any other
//! change of the file removes the record ([`WriteBehind::pause`]).
//!
//! A write is reported before storage has it only if it changes neither the size nor the allocation. Nobody sees that
//! order, because all calls wait for kept data.
//!
//! # Failure modes
//!
//! If a disk is slow, storage answers without the sync, and `fsync` requests it separately. If the client dies, the file
//! may have the times of a write and not its data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures::future::join_all;
use ministry_types::operations::Outcome;
use ministry_types::{Attributes, ChunkNumber, FsError, InodeId, Layout, Timestamp, mutant};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::flush::range;
use super::{AloneSince, Sending, Sent, WRITES_AT_ONCE, WriteBehind};
use crate::calls::{ClientInner, unexpected};
use crate::file_data::{Place, as_fs_error};
use crate::locks::LockScope;
use crate::reports::Report;
use crate::write_rights::WHOLE_FILE;

/// Maximum size of data that is synced with its write. For more, a separate sync costs little in comparison.
const SYNCED_BYTES_MAX: usize = 256 << 10;

/// What storage has synced of a file with kept data.
#[derive(Debug)]
pub(super) struct SyncState {
    /// Tells this record from earlier ones of the file.
    id: u64,
    chunk_bytes: u64,
    /// All other chunks are synced.
    is_complete: bool,
    /// Chunks with unsynced data, and the number of their newest write.
    chunks: BTreeMap<ChunkNumber, u64>,
    /// An `fsync` waits for the data that is not being written yet.
    pub is_wanted: bool,
    /// Number of the newest write that the minister knows.
    pub reported: u64,
}

/// The chunks that an `fsync` must sync.
#[derive(Debug)]
pub(crate) struct Unsynced {
    id: u64,
    /// Number of the newest write at storage.
    written: u64,
    /// Size of the file with that write.
    pub size: u64,
    /// `None`: all of them.
    pub chunks: Option<BTreeSet<ChunkNumber>>,
}

impl SyncState {
    /// Creates the record of a file in chunks. `id` is a new number, above those of all writes.
    pub fn new(layout: &Layout, id: u64) -> SyncState {
        let &Layout::Chunked { chunk_bytes, .. } = layout else {
            unreachable!("only data of chunked files is kept");
        };
        let chunks = BTreeMap::new();
        SyncState { id, chunk_bytes, is_complete: false, chunks, is_wanted: false, reported: id }
    }

    /// Records that storage has the writes up to a number, in these places.
    pub fn written(&mut self, places: &[Range<u64>], newest: u64, is_synced: bool) {
        self.reported = newest;
        if mutant!("written-chunk-is-not-synced") {
            return;
        }
        let size = self.chunk_bytes;
        for chunk in places.iter().flat_map(|place| place.start / size..place.end.div_ceil(size)) {
            match is_synced {
                true => self.chunks.remove(&chunk),
                false => self.chunks.insert(chunk, newest),
            };
        }
    }
}

impl WriteBehind {
    /// Begins to write all present data of a file for an `fsync`. Returns when the minister knows of it, possibly before
    /// storage has it. The result is for [`WriteBehind::until_written`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn report(&self, inode: InodeId) -> u64 {
        let Some(until) = self.hurry(inode, true) else { return 0 };
        self.wait_for(inode, |file| file.sync.reported >= until).await;
        until
    }

    fn reported(&self, sending: &Sending) {
        if let Some(file) = self.inner.lock().files.get_mut(&sending.handle.inode()) {
            file.sync.reported = sending.newest;
        }
        self.progress.notify_waiters();
    }

    /// Returns what is unsynced, if the client knows that. `alone`: since when it has the whole file for itself.
    pub(super) fn unsynced(&self, inode: InodeId, alone: AloneSince) -> Option<Unsynced> {
        let inner = self.inner.lock();
        let file =
            inner.files.get(&inode).filter(|file| file.alone == alone && !file.has_failed)?;
        let chunks = file.sync.is_complete.then(|| file.sync.chunks.keys().copied().collect());
        Some(Unsynced { id: file.sync.id, written: file.written, size: file.written_size, chunks })
    }

    /// Records that storage has synced these chunks.
    pub fn synced(&self, inode: InodeId, synced: &Unsynced) {
        let mut inner = self.inner.lock();
        if let Some(file) = inner.files.get_mut(&inode).filter(|file| file.sync.id == synced.id) {
            file.sync.is_complete = true;
            if mutant!("sync-counts-for-later-writes") {
                file.sync.chunks.clear();
            }
            file.sync.chunks.retain(|_, newest| *newest > synced.written);
        }
    }
}

impl ClientInner {
    /// Returns the chunks of a file that may have unsynced data at storage. `None`: others may have written to the file.
    pub fn unsynced(&self, inode: InodeId) -> Option<Unsynced> {
        self.behind.unsynced(inode, self.alone_since(inode, &WHOLE_FILE)?)
    }

    /// Writes, syncs and reports kept data at the same time. Updates `ctime` with the reply. `None`: the data must be
    /// written in the usual way, also if a part of it is at storage.
    pub(super) async fn overwrite_and_sync(
        &self,
        sending: &Sending,
        ctime: &Mutex<Timestamp>,
        deadline: Instant,
    ) -> Result<Option<Sent>, FsError> {
        let (inode, parts) = (sending.handle.inode(), &sending.data);
        let Some((known, bytes)) = self.overwritten(sending) else { return Ok(None) };
        let truncate_sequence = known.layout.truncate_sequence();
        let Layout::Chunked { chunk_bytes, truncates } = known.layout else { return Ok(None) };
        let place = Place { inode, chunk_bytes, truncates, deadline };
        let changes = self.begin_data_changes(inode, parts.iter().map(range).collect()).await?;
        let Some(changes) = changes.filter(|_| self.newest_term(inode) == Some(sending.term))
        else {
            return Ok(None);
        };
        let write = async |index: usize| {
            let (change, (offset, data)) = (&changes[index], &parts[index]);
            let attempt = || self.data.write_and_sync(&place, *offset, data.clone());
            match change.attempt(LockScope { inode, handle: None }, attempt).await {
                Ok(is_synced) => Ok(Some(is_synced)),
                Err(failure) => as_fs_error(failure).map_or(Ok(None), Err),
            }
        };
        let (caller, allocated) = (sending.handle.caller.clone(), BTreeMap::new());
        let report = Report { caller, truncate_sequence, bytes, allocated, turn: 0 };
        let (written, reported) = tokio::join!(
            join_all((0..parts.len()).map(write)),
            self.report_early(sending, report, ctime)
        );
        let written: Option<Vec<_>> = written.into_iter().collect::<Result<_, FsError>>()?;
        let (Some(written), Some(attributes)) = (written, reported?) else {
            self.forget_cached(inode);
            return Ok(None);
        };
        let is_synced = written.iter().all(|is_synced| *is_synced);
        for (mut change, (offset, data)) in changes.into_iter().zip(parts) {
            change.written(truncate_sequence, *offset, data);
        }
        metrics::counter!("ministry_client_synced_writes_total").increment(is_synced.into());
        Ok(Some(Sent { attributes: Attributes { ctime: *ctime.lock(), ..attributes }, is_synced }))
    }

    /// Returns the attributes of the file and the span of the data, if an `fsync` waits for it, and it is a few
    /// overwrites in a file without holes.
    fn overwritten(&self, sending: &Sending) -> Option<(Attributes, Range<u64>)> {
        let is_small = sending.bytes <= SYNCED_BYTES_MAX && sending.data.len() <= WRITES_AT_ONCE;
        let ((start, _), (last, data)) = sending.data.first().zip(sending.data.last())?;
        let bytes = *start..last + data.len() as u64;
        let known = sending.handle.file().known().filter(|_| sending.is_for_sync && is_small)?;
        let (term, _) = self.alone_since(known.inode, &WHOLE_FILE)?;
        let changes_only_times = bytes.end <= known.size && known.size <= known.allocated_bytes;
        (term == sending.term && changes_only_times).then_some((known, bytes))
    }

    /// Reports data that storage may not have yet. `None`: the file has another layout by now, or the term may have ended.
    async fn report_early(
        &self,
        sending: &Sending,
        report: Report,
        ctime: &Mutex<Timestamp>,
    ) -> Result<Option<Attributes>, FsError> {
        let inode = sending.handle.inode();
        let session = self.open_session_of(inode).filter(|session| session.id == sending.term.0);
        let Some(session) = session else { return Ok(None) };
        // In a later term, the new ctime would look like the change of another client, and the data would be dropped.
        let change = self.change(&sending.handle.caller, report.operation(inode));
        let change = match mutant!("early-report-outlasts-its-session") {
            true => futures::FutureExt::left_future(std::future::ready(change.await)),
            false => futures::FutureExt::right_future(change),
        };
        let Some(outcome) = self.sessions.while_reliable(&session, change).await else {
            return Ok(None);
        };
        match outcome? {
            Outcome::Written { attributes, .. } => {
                self.note_own_change(sending.term, &attributes, ctime);
                self.behind.reported(sending);
                Ok(Some(self.learned(attributes)))
            }
            Outcome::Conflict { attributes } => {
                self.learned(attributes);
                Ok(None)
            }
            other => Err(unexpected("report_write", &other)),
        }
    }
}
