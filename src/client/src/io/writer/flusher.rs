//! The task that writes kept data when it is due, also across the end of a session.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ministry_transport::hold_points;
use ministry_transport::trace;
use ministry_types::FsError;
use ministry_types::limits::OPERATION_TIMEOUT;
use ministry_wire::minister::Ownership;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::chunk_change::Chunks;
use super::direct::DirectWriter;
use super::flush::Flush;
use crate::cluster::deadline::timed;
use crate::cluster::pauses::with_patience;
use crate::cluster::retry::{Backoff, Refused};
use crate::files::lock_book::LockScope;
use crate::files::open_files::FileHandle;
use crate::files::term::Term;
use crate::losses::Loss;
use crate::metadata::Metadata;
use crate::pending::unsent::Unsent;
use crate::pending::write_behind::{Sending, Sent, WriteBehind};
use crate::sessions::Sessions;

/// Time for which others keep a file whose data this client could not write. Its next attempt stops them again.
const YIELD_FOR: Duration = Duration::from_secs(20);

/// Writes the kept data of all files.
pub(super) struct Flusher {
    metadata: Arc<Metadata>,
    sessions: Arc<Sessions>,
    behind: Arc<WriteBehind>,
    chunks: Arc<Chunks>,
    direct: Arc<DirectWriter>,
    ended: CancellationToken,
}

/// Keeps a [`Flusher`] running. Flushes that have begun get the time of an operation after it is dropped.
pub(super) struct FlusherTask {
    flusher: Arc<Flusher>,
    _task: AbortOnDropHandle<()>,
}

impl Drop for FlusherTask {
    fn drop(&mut self) {
        let ended = self.flusher.ended.clone();
        if !self.flusher.behind.unwritten().is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                sleep(OPERATION_TIMEOUT).await;
                ended.cancel();
            });
        }
    }
}

/// Writes the kept data of a client, until the client ends.
async fn write_later(flusher: Weak<Flusher>, behind: Arc<WriteBehind>) {
    loop {
        let due = behind.due();
        let (sendings, wake) = behind.next();
        for sending in sendings {
            let Some(flusher) = flusher.upgrade() else { return };
            metrics::counter!("ministry_client_flushes_total").increment(1);
            // The program was told that its write is done, so no outage ends this. The end of the client does.
            tokio::spawn(flusher.ended.clone().run_until_cancelled_owned(async move {
                hold_points::pass("kept-data").await;
                let written = with_patience(true, flusher.write_kept(&sending));
                let result = trace::scope(sending.origin, written).await;
                if let Err(error) = &result {
                    flusher.lost(&sending, error);
                }
                flusher.behind.sent(&sending, &result);
            }));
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
        let flusher = Arc::new(Flusher {
            metadata,
            sessions,
            behind,
            chunks,
            direct,
            ended: CancellationToken::new(),
        });
        let task = tokio::spawn(write_later(Arc::downgrade(&flusher), Arc::clone(&flusher.behind)));
        FlusherTask { flusher, _task: AbortOnDropHandle::new(task) }
    }

    /// Writes kept data. If the term of this client ends, goes on unless others have changed the file.
    async fn write_kept(&self, sending: &Sending) -> Result<Sent, FsError> {
        let file = sending.handle.file();
        let Flusher { metadata, chunks, direct, .. } = self;
        let flush = |term, deadline| Flush { metadata, chunks, direct, sending, term, deadline };
        let early = flush(sending.term, Instant::now() + OPERATION_TIMEOUT);
        // Replies of storage can overtake each other, and these keep the newest allocation.
        let _reports = sending.follows.map(|_| file.reports());
        let stored = early.store_early().await;
        self.behind.await_turn(sending).await;
        let write = async |deadline| {
            let _locked = file.write_lock.whole().await;
            // Else zeros would stand in the place of the refused data.
            let size = file.known().map_or(0, |known| known.size);
            if let Some(error) = self.behind.failure(file.inode)
                && sending.data.last().is_some_and(|(offset, _)| *offset > size)
            {
                return Err(error);
            }
            if let Some(stored) = stored
                && let Some(sent) = early.report_stored(stored).await
            {
                return Ok(sent);
            }
            let mut term = sending.term;
            loop {
                term = self.same_file(&sending.handle, term).await?;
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
    async fn same_file(&self, handle: &FileHandle, term: Term) -> Result<Term, FsError> {
        let inode = handle.inode();
        let mut backoff = Backoff::new();
        loop {
            if self.sessions.is_in_term(inode, term) {
                return Ok(term);
            }
            if let Some(yielded) = self.behind.yielded(inode) {
                sleep_until(yielded + YIELD_FOR).await;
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
                let found = self.metadata.attributes(&handle.caller, inode).await?;
                if Some(found.ctime) != self.behind.ctime(inode) {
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
        // A removed file needs no data, unless others have removed it during an outage, without knowing of that data.
        let file = sending.handle.file();
        let is_unwanted = matches!(error, FsError::Stale | FsError::NotFound)
            && (file.is_removed_here.load(Relaxed)
                || file.is_unnamed.load(Relaxed)
                || self.sessions.is_in_term(inode, sending.term));
        if is_unwanted {
            self.sessions.losses.record(Loss::RemovedData(inode, *error));
        } else {
            self.sessions.losses.record(Loss::Data(inode, *error));
            metrics::counter!("ministry_client_lost_bytes_total").increment(bytes as u64);
            tracing::error!(%inode, bytes, %error, "written data is lost");
            let ctime = self.behind.ctime(inode).unwrap_or_default();
            let change =
                Unsent::of_data(&sending.handle.caller, inode, ctime, sending.data.clone());
            self.sessions.pending.unsent.add([change]);
        }
    }
}
