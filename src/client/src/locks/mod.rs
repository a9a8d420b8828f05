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
//!   was granted later.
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
use futures::future::ready;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::locks::{LockOwner, LockRange};
use ministry_types::operations::{Operation, Outcome, Query};
use ministry_types::{Caller, FsError, InodeId, mutant};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::acquisition::LockAcquisition;
use self::lease::{LockRouter, return_leases};
use self::polls::LockPolls;
pub use self::request::{LockConflict, LockRequest, WaitFor};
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
        let number = self.book.next_request();
        {
            let under_way = self.book.begin((request.inode, request.owner));
            let acquisition = LockAcquisition {
                metadata: &self.metadata,
                router: &self.router,
                polls: &self.polls,
                caller,
                request,
                number,
                under_way: &under_way,
            };
            tokio::select! {
                biased;
                result = acquisition.take() => {
                    let LockRequest { inode, owner, range, .. } = *request;
                    return result.map(|()| self.predict(inode, |all| all.add(owner, range)));
                }
                () = interrupted.cancelled() => {}
            }
        }
        // The request has ended here. If the ministry grants it, no program uses the lock.
        self.cancel(caller, request, number).await
    }

    /// Tells reads and writes which ranges they will have to themselves.
    fn predict(&self, inode: InodeId, change: impl FnOnce(&mut LockedRanges)) {
        if let Some(file) = self.metadata.sessions.files.open.find(inode)
            && !mutant!("lock-announces-no-region")
        {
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
        for key in self.book.owners_by_handle(inode, handle) {
            // The task continues after the timeout.
            let _ = self.release(caller, key, Some(handle)).await;
        }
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
            // Released in the meantime, and perhaps acquired again through another handle.
            if by_handle.is_some_and(|handle| !under_way.asked_by(handle)) {
                return Ok(());
            }
            let waiting_too = under_way.is_alone();
            router.give_back(&caller, &under_way, LockRange::WHOLE, waiting_too).await
        })
        .await
    }

    /// Cancels an interrupted request. If that takes longer than an attempt, a task continues with
    /// it. The task also releases the lock if it was granted without the program's knowledge.
    async fn cancel(
        &self,
        caller: &Caller,
        request: &LockRequest,
        number: u64,
    ) -> Result<(), FsError> {
        let key = (request.inode, request.owner);
        let under_way = self.book.begin(key);
        under_way.asks(request.handle, number);
        let (router, caller, inode) = (Arc::clone(&self.router), caller.clone(), request.inode);
        let metadata = Arc::clone(&self.metadata);
        let ended = self.tasks.run(async move {
            let _turn = Arc::clone(&under_way.order).lock_owned().await;
            let cancel = Operation::CancelLock { inode, request: number };
            let cancelled = metadata.change(&caller, cancel).await;
            if cancelled == Ok(Outcome::LockCancelled) {
                under_way.refused(number);
            } else if under_way.has_nothing() {
                // Granted meanwhile, or perhaps still in progress: the program is not told. If the owner has other locks
                // or requests, the request stays open, so that `close` releases it.
                let all = LockRange::WHOLE;
                if let Err(error) = router.give_back(&caller, &under_way, all, true).await {
                    tracing::debug!(%inode, %error, "an interrupted lock was not released");
                }
            }
            tracing::trace!(%inode, number, ?cancelled, "a wait for a lock was interrupted");
        });
        // Returns even if the task is not finished, because the program has to handle its signal.
        let _ = tokio::time::timeout(ATTEMPT_TIMEOUT, ended).await;
        Err(FsError::Interrupted)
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
