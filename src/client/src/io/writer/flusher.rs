//! The task that writes kept data when it is due, also across the end of a session.

use std::sync::{Arc, Weak};

use ministry_transport::trace;
use ministry_types::limits::OPERATION_TIMEOUT;
use ministry_types::{FsError, Timestamp};
use ministry_wire::minister::Ownership;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::chunk_change::Chunks;
use super::direct::DirectWriter;
use super::flush::Flush;
use crate::cluster::deadline::timed;
use crate::cluster::retry::{Backoff, Refused};
use crate::files::lock_book::LockScope;
use crate::files::open_files::FileHandle;
use crate::files::term::Term;
use crate::metadata::Metadata;
use crate::pending::write_behind::{Sending, Sent, WriteBehind};
use crate::sessions::Sessions;

/// Writes the kept data of all files.
pub(super) struct Flusher {
    metadata: Arc<Metadata>,
    sessions: Arc<Sessions>,
    behind: Arc<WriteBehind>,
    chunks: Arc<Chunks>,
    direct: Arc<DirectWriter>,
}

/// Keeps a [`Flusher`] running. Flushes that have begun go on after it is dropped.
pub(super) struct FlusherTask {
    _flusher: Arc<Flusher>,
    _task: AbortOnDropHandle<()>,
}

/// Writes the kept data of a client, until the client ends.
async fn write_later(flusher: Weak<Flusher>, behind: Arc<WriteBehind>) {
    loop {
        let due = behind.due();
        let (sendings, wake) = behind.next();
        for sending in sendings {
            let Some(flusher) = flusher.upgrade() else { return };
            metrics::counter!("ministry_client_flushes_total").increment(1);
            // Ends at the latest after the time of an operation.
            tokio::spawn(async move {
                let result = trace::scope(sending.origin, flusher.write_kept(&sending)).await;
                if let Err(error) = &result {
                    flusher.lost(&sending, error);
                }
                flusher.behind.sent(&sending, &result);
            });
        }
        match wake {
            Some(wake) => {
                tokio::select! { () = due => {}, () = sleep_until(wake) => {} }
            }
            None => due.await,
        }
    }
}

impl Flusher {
    pub fn start(
        metadata: Arc<Metadata>,
        chunks: Arc<Chunks>,
        direct: Arc<DirectWriter>,
    ) -> FlusherTask {
        let sessions = Arc::clone(&metadata.sessions);
        let behind = Arc::clone(&sessions.pending.behind);
        let flusher = Arc::new(Flusher { metadata, sessions, behind, chunks, direct });
        let task = tokio::spawn(write_later(Arc::downgrade(&flusher), Arc::clone(&flusher.behind)));
        FlusherTask { _flusher: flusher, _task: AbortOnDropHandle::new(task) }
    }

    /// Writes kept data. If the term of this client ends, goes on unless others have changed the file.
    async fn write_kept(&self, sending: &Sending) -> Result<Sent, FsError> {
        let (file, ctime) = (sending.handle.file(), &Mutex::new(sending.ctime));
        let Flusher { metadata, chunks, direct, .. } = self;
        let flush =
            |term, deadline| Flush { metadata, chunks, direct, sending, term, ctime, deadline };
        let early = flush(sending.term, Instant::now() + OPERATION_TIMEOUT);
        // Replies of storage can overtake each other, and these keep the newest allocation.
        let _reports = sending.follows.map(|_| file.reports());
        let stored = early.store_early().await;
        let newest = self.behind.await_turn(sending).await?;
        *ctime.lock() = newest;
        let write = async |deadline| {
            let _locked = file.write_lock.whole().await;
            if let Some(stored) = stored
                && let Some(sent) = early.report_stored(stored).await
            {
                return Ok(sent);
            }
            let mut term = sending.term;
            loop {
                let newest = *ctime.lock();
                term = self.same_file(&sending.handle, term, newest).await?;
                let written = flush(term, deadline).run().await;
                if written.is_ok() || self.sessions.is_in_term(file.inode, term) {
                    return written;
                }
            }
        };
        let locks = LockScope::all(sending.handle.inode());
        timed("write_behind", |deadline| self.sessions.files.locks.guard(locks, write(deadline)))
            .await
    }

    /// Returns the present term, when there is one. If it is another one, first gets the file for this client alone
    /// again, and fails if others have changed it.
    async fn same_file(
        &self,
        handle: &FileHandle,
        term: Term,
        ctime: Timestamp,
    ) -> Result<Term, FsError> {
        let inode = handle.inode();
        let mut backoff = Backoff::new();
        loop {
            if self.sessions.is_in_term(inode, term) {
                return Ok(term);
            }
            let present = self.sessions.term(inode);
            let session = self.sessions.session_of(inode, &mut backoff).await?;
            if let Some(present) = present.filter(|(id, _)| *id == session.id) {
                let files = vec![inode];
                let asked = session
                    .request_write_rights(&self.sessions.ministries, files, true, &mut backoff)
                    .await;
                if let Err(Refused::Denied(error)) = asked {
                    return Err(error);
                }
                let ownership = asked.ok().flatten().unwrap_or(Ownership::Shared);
                if ownership != Ownership::Shared {
                    self.behind.resume(inode, present);
                }
                if self.metadata.attributes(&handle.caller, inode).await?.ctime != ctime {
                    return Err(FsError::Damaged);
                }
                // Else others can still change it before this data arrives.
                if ownership != Ownership::Shared && self.sessions.term(inode) == Some(present) {
                    return Ok(present);
                }
            }
            self.sessions.refresh(&session).await;
            self.metadata.wait(&mut backoff).await;
        }
    }

    fn lost(&self, sending: &Sending, error: &FsError) {
        let (inode, bytes) = (sending.handle.inode(), sending.bytes);
        sending.handle.file().writes_lost(*error);
        // A removed file needs no data.
        if !matches!(error, FsError::Stale | FsError::NotFound) {
            metrics::counter!("ministry_client_lost_bytes_total").increment(bytes as u64);
            tracing::error!(%inode, bytes, %error, "written data is lost");
            self.sessions.pending.losses.writes_lost(*error);
        }
    }
}
