//! Writes files, changes their size, and makes them durable.
//!
//! A small file is inline in its inode. A write to it is one message to the minister, which has the
//! write in memory when it answers, and in its log soon after ([`crate::unlogged`]). A file that
//! grows beyond the limit is *moved out* once: the client writes and syncs its content to a chunk,
//! then reports that to the minister. After that, writes go to the storage nodes. When every
//! in-sync replica has a write, the client reports its end and allocation to the minister
//! ([`Operation::ReportWrite`]). The write returns only then, so that later reads of all clients
//! see it. If the client has the file for itself, it may return earlier ([`crate::write_behind`]).
//! A new file in an own directory is *staged* instead of moved out: its content goes to storage with the journal.
//!
//! # Invariants
//!
//! Writes of this client to one file run concurrently if they stay within its size and do not
//! overlap ([`crate::write_lock`]). All others run one after the other, in the order of their
//! calls. A write that conflicts with a truncation or another change of the layout is repeated as a
//! whole. To extend a file, the client uses [`Operation::Extend`], which only raises the size.
//! Setting the size could truncate data of another client.
//!
//! Appends to a chunked file take turns at the minister, so that those of several clients never
//! overlap. For an inline file, the minister itself appends the data. Another write that extends a chunked file needs
//! no turn at first. The minister rejects its report if an append may have overwritten it, and the client writes again.
//!
//! # Failure modes
//!
//! [`FsError::TimedOut`] may leave a write done in part. An interrupted move leaves the file
//! inline. The next move, or the removal of the file, removes what it wrote to the chunks.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::try_join_all;
use ministry_types::limits::{
    CHUNK_BYTES, FILE_BYTES_MAX, INLINE_BYTES_MAX, OPERATION_TIMEOUT, STAGED_FILE_BYTES_MAX,
};
use ministry_types::operations::{
    AccessTimes, Operation, Outcome, SetAttributes, WriteAt, move_out_mark,
};
use ministry_types::{Attributes, Caller, FileKind, FsError, InodeId, Layout, mutant};
use ministry_wire::minister::{AppendTurn, ReignId};
use tokio::time::{Instant, timeout};

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::data_path::DataFailure;
use crate::file_data::{Place, as_fs_error};
use crate::journal::Here;
use crate::locks::LockScope;
use crate::open_files::{FileHandle, OpenFile};
use crate::progress::Progress;
use crate::reports::Report;
use crate::retry::Backoff;
use crate::write_behind::{Term, Unsynced};
use crate::write_rights::needed;

/// Number of attempts without a wait: for moving out, extending, and a conflicting truncation.
const TRIES_WITHOUT_WAIT: u32 = 4;

/// Number of times that others may extend a file during a write, before that takes a turn. The first time may only
/// show that the cached size was old.
const OVERTAKEN_MAX: u32 = 2;

/// Number of chunks up to which an `fsync` syncs only those with unsynced data.
const SINGLE_SYNCS_MAX: usize = 16;

/// The minister's reply to a change of size while too many truncations wait briefly for storage.
const TOO_MANY_CUTS: FsError = FsError::Overloaded;

/// One write of a program.
pub(crate) struct Write<'a> {
    pub file: &'a OpenFile,
    pub caller: &'a Caller,
    /// `None`: appends at the end.
    pub offset: Option<u64>,
    pub data: Bytes,
    /// Only writes up to the current end of the file.
    pub within: bool,
    pub locks: LockScope,
    /// The program does not wait for the write any more, so it must not happen after this term.
    pub term: Option<Term>,
    pub deadline: Instant,
}

impl Write<'_> {
    /// Returns the part of the write that lies within a file of this size. It may be empty.
    fn cut_to(&self, size: u64) -> Write<'_> {
        let room = size.saturating_sub(self.offset.unwrap_or(size));
        let length = usize::try_from(room).unwrap_or(usize::MAX).min(self.data.len());
        Write { data: self.data.slice(..length), ..*self }
    }

    /// Returns the range of a write that only overwrites bytes, according to the cached attributes.
    /// If another client has truncated the file since, the write extends it again. Then it is
    /// ordered with other writes of this client only as with those of another client.
    fn overwrites(&self, known: &Attributes) -> Option<Range<u64>> {
        let offset = self.offset.filter(|_| known.layout.is_chunked())?;
        let end = offset.saturating_add(self.data.len() as u64);
        (self.within || end <= known.size).then_some(offset..end)
    }
}

/// Outcome of one attempt.
enum Step {
    Written(Attributes),
    /// Retry with these attributes.
    Again(Attributes),
    /// Another client has written behind the end, or is about to. Retry with these attributes.
    Overtaken(Attributes),
    /// Another change came first: retry with new attributes.
    Conflict,
}

impl Client {
    /// Writes all of `data` at `offset`, or at the end if the file was opened for appending.
    /// Returns the number of written bytes, which is always all.
    pub async fn write(
        &self,
        handle: &FileHandle,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, FsError> {
        let offset = (!handle.flags.append).then_some(offset);
        self.write_to(handle, offset, data, false).await
    }

    /// Writes all of `data` at `offset`, even if the file was opened for appending.
    pub async fn write_at(
        &self,
        handle: &FileHandle,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, FsError> {
        self.write_to(handle, Some(offset), data, false).await
    }

    /// Writes back the dirty pages of a memory map. As [`Client::write_at`], but drops the bytes
    /// beyond the end of the file, where another client has truncated it.
    pub async fn write_back(
        &self,
        handle: &FileHandle,
        offset: u64,
        pages: Bytes,
    ) -> Result<u64, FsError> {
        self.write_to(handle, Some(offset), pages, true).await
    }

    async fn write_to(
        &self,
        handle: &FileHandle,
        offset: Option<u64>,
        data: Bytes,
        within: bool,
    ) -> Result<u64, FsError> {
        if !handle.flags.write && !handle.flags.append {
            // The kernel refuses such calls itself, with EBADF.
            return Err(FsError::Invalid);
        }
        let written = data.len() as u64;
        if written == 0 {
            return Ok(0);
        }
        if offset.unwrap_or(0).checked_add(written).is_none_or(|end| end > FILE_BYTES_MAX) {
            return Err(FsError::FileTooLarge);
        }
        let core = &self.core;
        let (bytes, is_placed) = (needed(offset, written), offset.is_some() && !within);
        if is_placed {
            handle.file().pattern.lock().note(&bytes);
        }
        let is_kept = !within
            && (core.stage(handle, offset, &data).await?
                || core.keep(handle, offset, &data).await?);
        if is_kept {
            metrics::counter!("ministry_client_bytes_total", "direction" => "write")
                .increment(written);
            return Ok(written);
        }
        let mut locks = handle.locks();
        if within {
            // Pages of a mapping can come from any open file that can write.
            locks.handle = None;
        }
        let pause = core.behind.pause(handle.inode()).await;
        let write = async |deadline| {
            if is_placed {
                core.request_regions(handle, &bytes).await;
            }
            let (file, caller) = (handle.file(), &handle.caller);
            let term = None;
            let write = Write { file, caller, offset, data, within, locks, term, deadline };
            let _locked = match file.known().and_then(|known| write.overwrites(&known)) {
                Some(bytes) => file.write_lock.range(bytes).await,
                None => file.write_lock.whole().await,
            };
            core.write(write).await
        };
        let write = |deadline| core.locks.guard(locks, write(deadline));
        core.operation("write", write).await?;
        drop(pause);
        core.after_write(handle, &bytes).await;
        metrics::counter!("ministry_client_bytes_total", "direction" => "write").increment(written);
        Ok(written)
    }

    /// Makes everything that any client has written to the file durable, with its size, times and
    /// mode. With `data_only`, the times of writes may be missing, as for `fdatasync(2)`; a write
    /// over existing bytes then needs no commit of the log. Takes as long as the disks of the
    /// storage nodes need, even beyond the time of an operation. Fails once with
    /// [`FsError::Damaged`] if acknowledged writes of this client were lost.
    pub async fn fsync(&self, handle: &FileHandle, data_only: bool) -> Result<(), FsError> {
        let (core, progress) = (&self.core, Progress::default());
        *handle.file().is_new.lock() = Some(false);
        let kept = core.behind.report(handle.inode()).await;
        let sync = |deadline| core.sync(handle, data_only, kept, deadline, &progress);
        core.long_operation("fsync", &progress, sync).await?;
        handle.check_losses()
    }
}

impl ClientInner {
    /// Adds a write to the journal, if a new file in an own directory outgrows its inode by it. `false`: it is an
    /// ordinary write.
    async fn stage(
        self: &Arc<ClientInner>,
        handle: &FileHandle,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<bool, FsError> {
        let file = handle.file();
        let is_possible = |known: Attributes| {
            let size = known.size.max(offset.unwrap_or(known.size) + data.len() as u64);
            let sizes = INLINE_BYTES_MAX as u64 + 1..=STAGED_FILE_BYTES_MAX as u64;
            known.layout == Layout::Inline && sizes.contains(&size)
        };
        if !file.known().is_some_and(is_possible) || !self.may_keep(handle) {
            return Ok(false);
        }
        let Some(session) = self.open_session_of(file.inode) else { return Ok(false) };
        let stage = || {
            // Locked during the change: an `fsync` that begins later finds the staged file.
            let is_new = file.is_new.lock();
            let is_allowed = *is_new == Some(true) && self.sessions.is_reliable(&session);
            is_allowed.then(|| session.journal.stage(&handle.caller, file.inode, offset, data))
        };
        let began = Instant::now();
        loop {
            match stage() {
                Some(Here::Done(attributes)) => break file.learn(&attributes),
                Some(Here::Wait) if began.elapsed() >= OPERATION_TIMEOUT => {
                    return Err(FsError::TimedOut);
                }
                Some(Here::Wait) => session.journal.progress().await,
                _ => return Ok(false),
            }
        }
        if self.sessions.is_reliable(&session) {
            return Ok(true);
        }
        // This process was stopped meanwhile, and others may have used the directory.
        match timeout(OPERATION_TIMEOUT, session.journal.flush()).await {
            Ok(true) => Ok(true),
            _ => Err(FsError::TimedOut),
        }
    }

    pub(crate) async fn write(&self, write: Write<'_>) -> Result<Attributes, FsError> {
        let mut backoff = Backoff::new();
        let mut known = write.file.known();
        let (mut tries, mut overtaken) = (0, 0);
        loop {
            tries += 1;
            if tries > TRIES_WITHOUT_WAIT {
                self.wait(&mut backoff).await;
            }
            let attributes = match known.take().filter(|_| !write.within) {
                Some(attributes) => attributes,
                None if !write.within && self.is_confined(write.file.inode) => {
                    self.attributes_beside_regions(write.caller, write.file.inode).await?
                }
                None => self.attributes(write.caller, write.file.inode).await?,
            };
            // After the answer, so that the attributes are of this term.
            self.check_term(&write)?;
            let cut = write.within.then(|| write.cut_to(attributes.size));
            let write = cut.as_ref().unwrap_or(&write);
            if write.data.is_empty() {
                return Ok(attributes);
            }
            let needs_turn = write.offset.is_none_or(|offset| {
                overtaken >= OVERTAKEN_MAX && offset + write.data.len() as u64 > attributes.size
            });
            let step = match attributes.layout {
                Layout::Inline => self.write_inline(write, &attributes).await?,
                Layout::Chunked { .. } if needs_turn => self.write_in_turn(write).await?,
                Layout::Chunked { .. } => self.write_chunked(write, attributes, None).await?,
                Layout::None if attributes.kind == FileKind::Directory => {
                    return Err(FsError::IsDirectory);
                }
                Layout::None => return Err(FsError::Invalid),
            };
            match step {
                Step::Written(attributes) => return Ok(attributes),
                Step::Again(attributes) => known = Some(attributes),
                Step::Overtaken(attributes) => {
                    (known, overtaken) = (Some(attributes), overtaken + 1)
                }
                Step::Conflict => self.forget_cached(write.file.inode),
            }
        }
    }

    /// Fails if a write must not happen any more.
    fn check_term(&self, write: &Write<'_>) -> Result<(), FsError> {
        // Attempts at storage wait while the lease on the session has expired.
        let is_over = write.term.is_some() && write.term != self.newest_term(write.file.inode);
        if is_over { Err(FsError::Damaged) } else { Ok(()) }
    }

    async fn write_inline(&self, write: &Write<'_>, known: &Attributes) -> Result<Step, FsError> {
        let &Write { file: &OpenFile { inode, .. }, caller, deadline, .. } = write;
        let end = write.offset.unwrap_or(known.size).saturating_add(write.data.len() as u64);
        if end > INLINE_BYTES_MAX as u64 {
            return Ok(Step::Again(self.move_out(caller, inode, Some(known), deadline).await?));
        }
        let at = match write.offset {
            None => WriteAt::End,
            Some(offset) if write.within => WriteAt::Within(offset),
            Some(offset) => WriteAt::Offset(offset),
        };
        let operation = Operation::WriteInline { inode, at, data: write.data.clone() };
        match self.change(caller, operation).await? {
            Outcome::Written { attributes, .. } => Ok(Step::Written(self.learned(attributes))),
            Outcome::NotInline { attributes } if attributes.layout == Layout::Inline => {
                Ok(Step::Again(self.move_out(caller, inode, None, deadline).await?))
            }
            Outcome::NotInline { attributes } => Ok(Step::Again(self.learned(attributes))),
            other => Err(unexpected("write_inline", &other)),
        }
    }

    /// Moves an inline file to a chunk. Returns its attributes after that. `known` are cached
    /// attributes, which may be outdated.
    pub(crate) async fn move_out(
        &self,
        caller: &Caller,
        inode: InodeId,
        known: Option<&Attributes>,
        deadline: Instant,
    ) -> Result<Attributes, FsError> {
        let mut backoff = Backoff::new();
        let mut refused_at = None;
        // An empty file has no content to fetch. If the file has changed since, so have its times,
        // and the minister reports a conflict.
        let mut empty = known.filter(|known| known.size == 0).cloned();
        loop {
            let (found, inline) = match empty.take() {
                Some(known) => (known, Some(Bytes::new())),
                None => self.content(caller, inode, AccessTimes::Never).await?,
            };
            let Some(content) = inline else { return Ok(found) };
            let truncates = vec![move_out_mark(found.ctime)];
            let place = Place { inode, chunk_bytes: CHUNK_BYTES, truncates, deadline };
            let operation = match self.write_out(caller, &place, &found, content).await {
                Ok(ControlFlow::Break(moved)) => return Ok(self.learned(moved)),
                Ok(ControlFlow::Continue(operation)) => operation,
                Err(Some(error)) => return Err(error),
                // Another client is moving the file, with newer content. Or one has moved it, and
                // that write was lost together with the client and the minister: then storage
                // accepts only a newer mark. Or storage has lost the content.
                Err(None) => {
                    if refused_at.replace(found.ctime) == Some(found.ctime) {
                        self.change(caller, Operation::RenewMark { inode }).await?;
                    }
                    self.wait(&mut backoff).await;
                    continue;
                }
            };
            let moving = self.change(caller, operation);
            // The first write to the chunks needs it.
            let (moved, ()) = tokio::join!(moving, self.prepare_data_change(inode));
            match moved? {
                Outcome::Attributes(attributes) => return Ok(self.learned(attributes)),
                Outcome::Conflict { attributes } | Outcome::NotInline { attributes } => {
                    let attributes = self.learned(attributes);
                    if attributes.layout.is_chunked() {
                        return Ok(attributes);
                    }
                    self.wait(&mut backoff).await;
                }
                other => return Err(unexpected("move_out", &other)),
            }
        }
    }

    /// Writes and syncs the content of a file that is moved out. Returns the change that completes the move, or the
    /// attributes if it is complete. `None` in the error: the move must begin again.
    async fn write_out(
        &self,
        caller: &Caller,
        place: &Place,
        found: &Attributes,
        content: Bytes,
    ) -> Result<ControlFlow<Attributes, Operation>, Option<FsError>> {
        let &Attributes { inode, mtime, ctime, .. } = found;
        let moved = |allocated_bytes| Operation::MoveOut {
            inode,
            mtime,
            ctime,
            chunk_bytes: CHUNK_BYTES,
            allocated_bytes,
        };
        if content.is_empty() {
            return Ok(ControlFlow::Continue(moved(0)));
        }
        match self.change(caller, Operation::AnnounceMove { inode }).await? {
            Outcome::Attributes(of) if of.layout == Layout::Inline => {}
            // If it was staged, its mark is lower than that of this move, which would remove its content.
            Outcome::Attributes(moved) => return Ok(ControlFlow::Break(moved)),
            other => return Err(Some(unexpected("announce_move", &other))),
        }
        let allocated = self.data.write(place, 0, content.clone()).await.map_err(as_fs_error)?;
        let operation = moved(allocated.iter().map(|(_, bytes)| bytes).sum());
        if let Some(attributes) = self.move_out_unsynced(caller, &operation) {
            return Ok(ControlFlow::Break(attributes));
        }
        self.data.sync(place, 0..1, &Progress::default()).await.map_err(as_fs_error)?;
        if mutant!("moved-content-is-not-read-back") {
            return Ok(ControlFlow::Continue(operation));
        }
        // The sync also succeeds if all replicas have lost power since the write. The move would then drop synced content.
        match self.data.read(place, 0, content.len() as u64).await {
            Ok(stored) if stored == content => Ok(ControlFlow::Continue(operation)),
            Ok(_) | Err(DataFailure::Damaged(_)) => Err(None),
            Err(failure) => Err(as_fs_error(failure)),
        }
    }

    /// Completes a move without a sync, if nobody can have synced the content: the file is new and in a directory that
    /// this client has for itself.
    fn move_out_unsynced(&self, caller: &Caller, operation: &Operation) -> Option<Attributes> {
        let file = self.open_files.find(operation.routing_inode())?;
        let session = self.open_session_of(file.inode)?;
        // Locked during the change: an `fsync` that begins later finds the chunk and syncs it.
        let is_new = file.is_new.lock();
        let is_allowed = *is_new == Some(true) && self.sessions.is_reliable(&session);
        match is_allowed.then(|| session.journal.change(caller, operation))? {
            Here::Done(Ok(Outcome::Attributes(attributes))) => Some(attributes),
            _ => None,
        }
    }

    /// Writes to a chunked file when it is this client's turn to append.
    async fn write_in_turn(&self, write: &Write<'_>) -> Result<Step, FsError> {
        let inode = write.file.inode;
        let AppendTurn { turn, reign, attributes } = self.append_turn(inode).await?;
        let attributes = self.learned(attributes);
        if turn == 0 {
            return Ok(Step::Again(attributes));
        }
        let step = self.write_chunked(write, attributes, Some((turn, reign))).await;
        if !matches!(step, Ok(Step::Written(_))) {
            self.end_turn(inode, turn).await;
        }
        step
    }

    /// Writes to a chunked file. `turn` is the turn to append that the write uses, with its reign.
    async fn write_chunked(
        &self,
        write: &Write<'_>,
        attributes: Attributes,
        turn: Option<(u64, ReignId)>,
    ) -> Result<Step, FsError> {
        let &Write { file, caller, deadline, .. } = write;
        let inode = file.inode;
        let offset = write.offset.unwrap_or(attributes.size);
        let length = write.data.len() as u64;
        let end = offset.checked_add(length).filter(|end| *end <= FILE_BYTES_MAX);
        let end = end.ok_or(FsError::FileTooLarge)?;
        if offset > attributes.size {
            let extend = Operation::Extend { inode, size: offset };
            return match self.change(caller, extend).await {
                Ok(Outcome::Attributes(attributes) | Outcome::NotInline { attributes }) => {
                    Ok(Step::Again(self.learned(attributes)))
                }
                Ok(Outcome::Conflict { .. }) | Err(TOO_MANY_CUTS) => Ok(Step::Conflict),
                Ok(other) => Err(unexpected("extend", &other)),
                Err(error) => Err(error),
            };
        }
        let grows_from = Some(attributes.size).filter(|size| turn.is_none() && end > *size);
        let truncate_sequence = attributes.layout.truncate_sequence();
        let Layout::Chunked { chunk_bytes, truncates } = attributes.layout else {
            unreachable!("only chunked files are written in chunks");
        };
        let place = Place { inode, chunk_bytes, truncates, deadline };
        let mut change = self.begin_data_change(inode, offset..end).await?;
        self.check_term(write)?;
        if change.is_outdated(truncate_sequence)
            || turn.is_some_and(|(_, reign)| !change.uses_turn(reign))
        {
            return Ok(Step::Conflict);
        }
        file.begins_write(self.alone_since(inode, &(offset..end)));
        // From before storage answers, so that it includes every concurrent write.
        let reports = file.reports();
        let attempt = || self.data.write(&place, offset, write.data.clone());
        let allocated = match change.attempt(write.locks, attempt).await {
            Ok(allocated) => allocated.into_iter().collect(),
            Err(failure) => return as_fs_error(failure).map_or(Ok(Step::Conflict), Err),
        };
        let (caller, turn) = (caller.clone(), turn.map_or(0, |(turn, _)| turn));
        let report = Report { caller, truncate_sequence, bytes: offset..end, allocated, turn };
        // A write that extends the file runs alone, so it shares its report with no other.
        let told = reports.tell(report, async |report| {
            let caller = report.caller.clone();
            Ok(self.change_growing(&caller, report.operation(inode), grows_from).await?.1)
        });
        match told.await? {
            Outcome::Written { attributes, .. } => {
                change.written(truncate_sequence, offset, &write.data);
                Ok(Step::Written(self.learned(attributes)))
            }
            Outcome::Conflict { attributes }
                if attributes.layout.truncate_sequence() == truncate_sequence =>
            {
                Ok(Step::Overtaken(self.learned(attributes)))
            }
            Outcome::Conflict { attributes } => Ok(Step::Again(self.learned(attributes))),
            other => Err(unexpected("report_write", &other)),
        }
    }

    /// Sets attributes. Moves an inline file out first if its new size requires that.
    pub(crate) async fn set_attributes(
        &self,
        caller: &Caller,
        inode: InodeId,
        set: SetAttributes,
        deadline: Instant,
    ) -> Result<Attributes, FsError> {
        let mut backoff = Backoff::new();
        loop {
            let operation = Operation::SetAttributes { inode, set: set.clone() };
            match self.change(caller, operation).await {
                Ok(Outcome::Attributes(attributes)) => return Ok(self.learned(attributes)),
                Ok(Outcome::NotInline { .. }) => {
                    self.move_out(caller, inode, None, deadline).await?;
                }
                Ok(Outcome::Conflict { .. }) => self.wait(&mut backoff).await,
                Err(TOO_MANY_CUTS) if set.size.is_some() => self.wait(&mut backoff).await,
                Ok(other) => return Err(unexpected("setattr", &other)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Syncs the minister's log and the storage nodes at the same time, using the cached
    /// attributes. `kept`: the number of the newest write that storage may not have yet.
    async fn sync(
        &self,
        handle: &FileHandle,
        data_only: bool,
        kept: u64,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), FsError> {
        let inode = handle.inode();
        let mut backoff = Backoff::new();
        let mut guess = handle.file().known();
        if let Some(session) = self.open_session_of(inode)
            && session.journal.unstage(inode).await
        {
            // So storage and the log are synced at the same time. An error comes again below.
            guess = self.attributes(&handle.caller, inode).await.ok();
        }
        let mut is_guess_settled = false;
        loop {
            let late_data = self.late_data.load(Ordering::Relaxed);
            let settled = self.change(&handle.caller, Operation::Settle { inode, data_only });
            let synced = async {
                if !is_guess_settled {
                    self.behind.until_written(inode, kept).await;
                    progress.note();
                }
                let Some(known) = &guess else { return Ok(true) };
                self.sync_chunks(known, deadline, progress).await
            };
            let (settled, synced) = tokio::join!(settled, synced);
            let attributes = match settled? {
                Outcome::Attributes(attributes) => self.learned(attributes),
                other => return Err(unexpected("settle", &other)),
            };
            let synced = synced?;
            let same = |known: &Attributes| {
                (known.size, &known.layout) == (attributes.size, &attributes.layout)
            };
            let nothing_to_sync = !attributes.layout.is_chunked();
            // Attributes settled during this call cover all earlier writes, even if the file grows.
            let is_early = self.late_data.load(Ordering::Relaxed) != late_data;
            let is_covered = is_guess_settled || (guess.as_ref().is_some_and(same) && !is_early);
            if nothing_to_sync || (synced && is_covered) {
                return Ok(());
            }
            if !synced {
                self.forget_cached(inode);
                self.wait(&mut backoff).await;
            }
            (guess, is_guess_settled) = (Some(attributes), true);
        }
    }

    /// Syncs the chunks of a file. Returns `false` if it was truncated after `known`.
    async fn sync_chunks(
        &self,
        known: &Attributes,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<bool, FsError> {
        let Layout::Chunked { chunk_bytes, truncates } = &known.layout else { return Ok(true) };
        let (inode, chunk_bytes) = (known.inode, *chunk_bytes);
        let place = Place { inode, chunk_bytes, truncates: truncates.clone(), deadline };
        let unsynced = self.unsynced(inode);
        let ranges = match &unsynced {
            Some(Unsynced { chunks: Some(chunks), .. }) if chunks.len() <= SINGLE_SYNCS_MAX => {
                chunks.iter().map(|chunk| *chunk..chunk + 1).collect()
            }
            _ => {
                let size = unsynced.as_ref().map_or(0, |unsynced| unsynced.size).max(known.size);
                Vec::from_iter(Some(0..size.div_ceil(chunk_bytes)))
            }
        };
        let syncs = ranges.into_iter().map(|chunks| self.data.sync(&place, chunks, progress));
        match try_join_all(syncs).await.map_err(as_fs_error) {
            Ok(_) => {
                if let Some(synced) = &unsynced {
                    self.behind.synced(inode, synced);
                }
                Ok(true)
            }
            Err(Some(error)) => Err(error),
            Err(None) => Ok(false),
        }
    }
}
