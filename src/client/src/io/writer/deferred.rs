//! Writes that return before storage has them: staged and kept ones.

mod regions;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::{FileKind, FsError};
use tokio::time::Instant;

use super::room::RoomProbe;
use crate::cluster::pauses::{in_operation_time, time_limit};
use crate::cluster::retry::Backoff;
use crate::files::open_files::FileHandle;
use crate::files::write_pattern::RegionAccess;
use crate::pending::journal::Here;
use crate::pending::tenures::Pass;
use crate::pending::write_behind::{Keeping, WriteBehind};
use crate::pending::write_rights::{WHOLE_FILE, tail};
use crate::sessions::Sessions;

/// Writing more zeros takes longer than reserving their space.
const KEPT_GROWTH_MAX: u64 = 256 << 10;

/// Decides whether a write may be deferred, and requests the rights that allow it.
pub(super) struct DeferredWriter {
    sessions: Arc<Sessions>,
    behind: Arc<WriteBehind>,
    room: Arc<RoomProbe>,
}

impl DeferredWriter {
    pub fn new(sessions: Arc<Sessions>, room: Arc<RoomProbe>) -> DeferredWriter {
        DeferredWriter { behind: Arc::clone(&sessions.pending.behind), sessions, room }
    }

    /// Returns whether writes through a handle can be kept at all.
    fn may_keep(&self, handle: &FileHandle) -> bool {
        // Kept data relies on the locks of all open files, because it does not belong to one of them.
        let must_wait = handle.flags.write_through
            || handle.may_have_set_ids()
            || self.sessions.files.locks.has_lost(handle.inode())
            || !self.sessions.pending.unsent.has_room();
        // Asked for each write, so that a disk that fills up is reported by the write itself.
        self.behind.is_on() && !must_wait && self.room.has_room()
    }

    /// Waits for the tenure of a file to which several clients append, if the append could be kept.
    pub async fn await_tenure(&self, handle: &FileHandle) -> Option<Pass> {
        if handle.flags.write_through {
            return None;
        }
        self.sessions.await_tenure(handle.inode(), FileKind::Regular).await
    }

    /// Adds a write that outgrows its inode to the journal, if the file is new and in an own
    /// directory. `false`: it is an ordinary write.
    pub async fn stage(
        &self,
        handle: &FileHandle,
        offset: Option<u64>,
        data: &Bytes,
    ) -> Result<bool, FsError> {
        let file = handle.file();
        if !self.may_keep(handle) {
            return Ok(false);
        }
        let Some(session) = self.sessions.open_session_of(file.inode) else { return Ok(false) };
        let times = &self.sessions.pending.times;
        if let Some(time) = times.before(session.ministry) {
            session.journal.follow(time);
        }
        let stage = || {
            let caller = self.sessions.ministries.grant().ids.caller(&handle.caller);
            // Locked during the change: an `fsync` that begins later finds the staged file.
            let is_new = file.is_new.lock();
            let is_allowed = *is_new == Some(true) && self.sessions.is_reliable(&session);
            is_allowed.then(|| session.journal.stage(&caller, file.inode, offset, data))
        };
        let began = Instant::now();
        loop {
            match stage() {
                Some(Here::Done(attributes)) => {
                    times.note(session.ministry, attributes.ctime);
                    break file.learn(&attributes);
                }
                Some(Here::Wait) if began.elapsed() >= time_limit() => {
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
        match in_operation_time(session.journal.flush()).await {
            Some(true) => Ok(true),
            _ => Err(FsError::TimedOut),
        }
    }

    /// Keeps a write, to write it later. `false`: it must be written now.
    pub async fn keep(
        &self,
        handle: &FileHandle,
        offset: Option<u64>,
        data: &[u8],
    ) -> Result<bool, FsError> {
        if handle.is_only_at_own_end && !self.sessions.owns(handle.inode()) {
            let at_end = |size| offset.filter(|offset| *offset == size);
            return self.keep_at(handle, WHOLE_FILE, at_end, data).await;
        } else if let Some(offset) = offset {
            let bytes = offset..offset + data.len() as u64;
            return self.keep_at(handle, bytes, |_| Some(offset), data).await;
        }
        let at_end = |size| self.sessions.alone_since(handle.inode(), &tail(size)).map(|_| size);
        // Each tail has the last byte.
        self.keep_at(handle, tail(u64::MAX - 1), at_end, data).await
    }

    /// Keeps zeros, if the file ends where they begin. A disk image grows in many such steps.
    pub async fn keep_growth(
        &self,
        handle: &FileHandle,
        bytes: &Range<u64>,
    ) -> Result<bool, FsError> {
        if bytes.end - bytes.start > KEPT_GROWTH_MAX {
            return Ok(false);
        }
        let zeros = vec![0; (bytes.end - bytes.start) as usize];
        self.keep_at(handle, WHOLE_FILE, |size| (size == bytes.start).then_some(size), &zeros).await
    }

    /// `bytes`: what the client must have for itself.
    async fn keep_at(
        &self,
        handle: &FileHandle,
        bytes: Range<u64>,
        place: impl Fn(u64) -> Option<u64> + Copy,
        data: &[u8],
    ) -> Result<bool, FsError> {
        let inode = handle.inode();
        if !self.may_keep(handle) {
            return Ok(false);
        }
        let began = Instant::now();
        loop {
            let Some(term) = self.sessions.term(inode) else { return Ok(false) };
            let alone = || self.sessions.alone_since(inode, &bytes);
            match self.behind.keep_at(handle, place, data, alone) {
                Keeping::Done => handle.file().note_kept(),
                Keeping::Full if began.elapsed() < time_limit() => {
                    self.behind.written().await;
                    continue;
                }
                Keeping::Full => return Err(FsError::TimedOut),
                Keeping::No => return Ok(false),
            }
            if self.sessions.term(inode) != Some(term) {
                // This process was stopped meanwhile, and others may have used the file.
                self.behind.settle(inode).await?;
                handle.check_losses_at_write()?;
            }
            return Ok(true);
        }
    }

    /// Decides after a write whether later ones can be kept. `bytes`: `None` after an append.
    pub async fn after_write(&self, handle: &FileHandle, bytes: Option<Range<u64>>) {
        let inode = handle.inode();
        let known = || {
            let known = handle.file().known();
            known.filter(|known| known.layout.is_chunked() && known.links > 0)
        };
        let may_keep = self.behind.is_on() && !handle.flags.write_through && self.room.has_room();
        let Some(size) = known().filter(|_| may_keep).map(|known| known.size) else { return };
        let (is_append, bytes) = (bytes.is_none(), bytes.unwrap_or(tail(size)));
        let present = self.sessions.alone_since(inode, &bytes);
        if let Some(alone) = present {
            // Since before the write, so that the client knows the size of the file.
            if present == handle.file().began_write() {
                self.behind.begin(inode, alone, known);
            }
            return;
        }
        let session = self.sessions.open_session_of(inode);
        let Some(session) = session else { return };
        let wants_tail =
            is_append && session.write_rights.standing(inode, &bytes) == RegionAccess::Contested;
        if !wants_tail && !self.sessions.is_confined(inode) && handle.file().writes_often() {
            let mut backoff = Backoff::new();
            let asked = session.request_write_rights(
                &self.sessions.ministries,
                vec![inode],
                true,
                &mut backoff,
            );
            // Best effort: without it, each write waits for storage.
            let _asked = asked.await.is_ok();
        }
    }
}
