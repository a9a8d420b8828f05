//! Advisory locks: acquisition, waiting, and release at close.
//!
//! The mount uses this module for `flock` and `fcntl`. The ministry decides which locks conflict, unless
//! this client has a [`lease`] on the locks of the file.
//! This client keeps a table of the owners that hold or requested locks ([`LockBook`]), so that
//! closing a file without locks costs nothing, and a lock whose request was not answered is still
//! released.
//!
//! # Invariants
//!
//! * An owner is in the table before its first request is sent. It leaves the table only when the
//!   ministry has confirmed that it holds nothing.
//! * Releases and cancellations run in tasks that end only with the client ([`LockTasks`]). The
//!   caller waits for the task, but for a limited time.
//! * Later requests of the same owner wait for such a task, so that it does not release a lock that
//!   was granted later. Earlier requests are repeated if the task may have released their grant unasked.
//!
//! When a session ends, the next one inherits the locks that nobody else has taken. Programs still assume that they hold
//! the others. The open
//! files through which they were taken are then *lost*: reads and writes through them fail, as with
//! NFS, because another client may hold the lock. While it is unknown whether the session has
//! ended, reads and writes wait ([`LockBook::guard`]).

mod acquisition;
mod lease;
mod polls;
pub(crate) mod request;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join_all, ready};
use ministry_types::locks::{LockOwner, LockRange};
use ministry_types::operations::Query;
use ministry_types::{Caller, FsError, InodeId};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::acquisition::LockAcquisition;
use self::lease::{LockRouter, return_leases};
use self::polls::LockPolls;
use self::request::{LockConflict, LockRequest};
use crate::cluster::deadline::timed;
use crate::files::lock_book::{Key, LockBook};
use crate::files::locked_ranges::LockedRanges;
use crate::files::open_files::FileHandle;
use crate::metadata::Metadata;

/// Tasks that release locks and cancel requests. They end with the client.
#[derive(Debug, Default)]
struct LockTasks {
    running: Mutex<JoinSet<()>>,
}

impl LockTasks {
    /// Runs a task to completion, even if the caller stops waiting for it.
    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> tokio::sync::oneshot::Receiver<T> {
        let (done, outcome) = tokio::sync::oneshot::channel();
        let mut running = self.running.lock();
        while running.try_join_next().is_some() {}
        running.spawn(async move {
            // The caller may have stopped waiting.
            let _ = done.send(work.await);
        });
        outcome
    }
}

/// The lock calls of a client, which [`crate::Client`] documents, and their tasks.
pub(crate) struct Locks {
    metadata: Arc<Metadata>,
    book: Arc<LockBook>,
    router: Arc<LockRouter>,
    polls: LockPolls,
    tasks: LockTasks,
    _returning: AbortOnDropHandle<()>,
}

impl Locks {
    /// Also starts the task that returns leases.
    pub fn start(metadata: Arc<Metadata>) -> Locks {
        let files = &metadata.sessions.files;
        let router = Arc::new(LockRouter::new(Arc::clone(&metadata)));
        let returning = return_leases(Arc::downgrade(&router), Arc::clone(&files.lock_leases));
        Locks {
            book: Arc::clone(&files.locks),
            polls: LockPolls::new(Arc::clone(&metadata.sessions)),
            metadata,
            router,
            tasks: LockTasks::default(),
            _returning: AbortOnDropHandle::new(tokio::spawn(returning)),
        }
    }

    pub async fn lock(
        &self,
        caller: &Caller,
        request: &LockRequest,
        interrupted: &CancellationToken,
    ) -> Result<(), FsError> {
        let LockRequest { inode, owner, range, .. } = *request;
        let acquisition = LockAcquisition {
            locks: self,
            caller,
            request,
            number: self.book.next_request(),
            under_way: Arc::new(self.book.begin((inode, owner))),
        };
        acquisition.take(interrupted).await?;
        self.predict(inode, |all| all.add(owner, range));
        Ok(())
    }

    /// Tells reads and writes which ranges they will have to themselves.
    fn predict(&self, inode: InodeId, change: impl FnOnce(&mut LockedRanges)) {
        if let Some(file) = self.metadata.sessions.files.open.find(inode) {
            change(&mut file.pattern.lock().locked);
        }
    }

    pub async fn unlock(
        &self,
        caller: &Caller,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), FsError> {
        self.predict(inode, |all| all.remove(owner, range));
        let Some(under_way) = self.book.begin_known((inode, owner)) else { return Ok(()) };
        let (router, caller) = (Arc::clone(&self.router), caller.clone());
        self.within("unlock", async move {
            let _turn = Arc::clone(&under_way.order).lock_owned().await;
            router.give_back(&caller, &under_way, range, false).await
        })
        .await
    }

    pub async fn lock_conflict(
        &self,
        caller: &Caller,
        request: &LockRequest,
    ) -> Result<Option<LockConflict>, FsError> {
        let find = |_| self.router.find_conflict(caller, request);
        let (session, mut conflict) = timed("test_lock", find).await?;
        if let Some(other) = conflict.as_mut().filter(|of| of.held.session != session) {
            other.held.pid = 0;
        }
        Ok(conflict)
    }

    pub async fn announce_close(&self, inode: InodeId) -> Result<(), FsError> {
        let root = Caller::root();
        let announce = |_| self.metadata.query(&root, Query::AnnounceClose { inode });
        timed("announce_close", announce).await.map(drop)
    }

    pub async fn release_owner(
        &self,
        caller: &Caller,
        inode: InodeId,
        number: u64,
    ) -> Result<(), FsError> {
        let mut result = Ok(());
        for key in self.book.owners(inode, number) {
            result = result.and(self.release(caller, key, None).await);
        }
        result
    }

    pub async fn release_handle(&self, caller: &Caller, file: &FileHandle) {
        let (inode, handle) = (file.inode(), file.id());
        let owners = self.book.owners_by_handle(inode, handle);
        // All begin at once, so that `locks_given_back` waits for each. Their tasks continue after the timeout.
        join_all(owners.into_iter().map(|key| self.release(caller, key, Some(handle)))).await;
        self.book.forget_handle(inode, handle);
    }

    pub fn has_locks(&self, file: &FileHandle) -> bool {
        !self.book.is_empty() && !self.book.owners_by_handle(file.inode(), file.id()).is_empty()
    }

    pub async fn locks_given_back(&self, inode: InodeId) {
        for order in self.book.orders(inode) {
            drop(order.lock().await);
        }
    }

    /// Returns all leases on locks, before the sessions are closed.
    pub async fn return_all_leases(&self) -> bool {
        self.router.return_all_leases().await
    }

    async fn release(
        &self,
        caller: &Caller,
        key: Key,
        by_handle: Option<u64>,
    ) -> Result<(), FsError> {
        self.predict(key.0, |all| all.remove(key.1, LockRange::WHOLE));
        let Some(under_way) = self.book.begin_known(key) else { return Ok(()) };
        let (router, caller) = (Arc::clone(&self.router), caller.clone());
        // Acquired at once if it is free, so that later requests wait for this task.
        let free = Arc::clone(&under_way.order).try_lock_owned().ok();
        self.within("release_locks", async move {
            let _turn = match free {
                Some(turn) => turn,
                None => Arc::clone(&under_way.order).lock_owned().await,
            };
            match by_handle {
                // Released in the meantime.
                Some(handle) if !under_way.asked_by(handle) => Ok(()),
                Some(_) => router.sweep(&caller, &under_way, by_handle).await,
                None => {
                    let waiting_too = under_way.is_alone();
                    router.give_back(&caller, &under_way, LockRange::WHOLE, waiting_too).await
                }
            }
        })
        .await
    }

    /// Waits for a task that releases locks, at most for the time of an operation.
    async fn within(
        &self,
        word: &'static str,
        work: impl Future<Output = Result<(), FsError>> + Send + 'static,
    ) -> Result<(), FsError> {
        let mut work = Box::pin(work);
        // Under a lease it need not wait, and a task would wake another thread.
        let done = match (&mut work).now_or_never() {
            Some(result) => ready(Ok(result)).left_future(),
            None => self.tasks.run(work).right_future(),
        };
        let done = async |_: Instant| done.await.unwrap_or(Err(FsError::TimedOut));
        timed(word, done).await
    }
}
