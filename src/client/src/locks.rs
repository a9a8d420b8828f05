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
//! When a session ends, its locks are gone, but programs still assume that they hold them. The open
//! files through which they were taken are then *lost*: reads and writes through them fail, as with
//! NFS, because another client may hold the lock. While it is unknown whether the session has
//! ended, reads and writes wait ([`io_guard`]).

mod book;
mod io_guard;
mod lease;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::ready;
use ministry_types::limits::{ATTEMPT_TIMEOUT, LOCK_TURN_TIMEOUT};
use ministry_types::locks::{HeldLock, LockMode, LockOwner, LockProgress, LockRange};
use ministry_types::operations::{LockWait, Operation, Outcome};
use ministry_types::{Caller, FsError, InodeId, SessionId};
use ministry_wire::minister::AwaitLockRequest;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::open_files::FileHandle;
use crate::retry::{Attempt, Backoff, Refused};
use book::{Key, UnderWay};

pub(crate) use book::{LockBook, LockScope};
pub(crate) use lease::{LockLeases, return_leases};

/// How long the minister may delay the reply that a request still waits: less than an attempt.
const AWAIT_LOCK: Duration = Duration::from_millis(1500);

/// Request for a lock.
#[derive(Debug, Clone)]
pub struct LockRequest {
    /// The file.
    pub inode: InodeId,
    /// The open file through which the lock is requested ([`FileHandle::id`]).
    pub handle: u64,
    /// Owner of the lock.
    pub owner: LockOwner,
    /// Process id, for others that query who holds the lock.
    pub pid: u32,
    /// Byte range.
    pub range: LockRange,
    /// Shared or exclusive.
    pub mode: LockMode,
    /// What to do if another lock conflicts.
    pub wait: WaitFor,
}

/// What a lock request does if another lock conflicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// Fails with [`FsError::Locked`].
    Nothing,
    /// Waits without a deadline.
    Lock {
        /// Fails with [`FsError::Deadlock`] if the wait would never end.
        find_deadlock: bool,
    },
}

/// Tasks that release locks and cancel requests. They end with the client.
#[derive(Debug, Default)]
pub(crate) struct LockTasks {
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

impl Client {
    /// Acquires a lock. The wait has no deadline; `interrupted` ends it with
    /// [`FsError::Interrupted`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. The lock is released at close at the latest.
    pub async fn lock(
        &self,
        caller: &Caller,
        request: &LockRequest,
        interrupted: &CancellationToken,
    ) -> Result<(), FsError> {
        let number = self.core.locks.next_request();
        {
            let under_way = self.core.locks.begin((request.inode, request.owner));
            let acquisition =
                LockAcquisition { client: self, caller, request, number, under_way: &under_way };
            tokio::select! {
                biased;
                result = acquisition.take() => return result,
                () = interrupted.cancelled() => {}
            }
        }
        // The request has ended here. If the ministry grants it, no program uses the lock.
        self.cancel(caller, request, number).await
    }

    /// Releases a byte range.
    pub async fn unlock(
        &self,
        caller: &Caller,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), FsError> {
        let Some(under_way) = self.core.locks.begin_known((inode, owner)) else { return Ok(()) };
        let (core, caller) = (Arc::clone(&self.core), caller.clone());
        self.within("unlock", async move {
            let _turn = Arc::clone(&under_way.order).lock_owned().await;
            core.give_back(&caller, &under_way, range, false).await
        })
        .await
    }

    /// Returns the lock that conflicts with a request. Its process id is set only for locks of this
    /// client (else 0), because the id of another machine would mean another process here.
    pub async fn test_lock(
        &self,
        caller: &Caller,
        request: &LockRequest,
    ) -> Result<Option<HeldLock>, FsError> {
        let find = |_| self.core.find_conflict(caller, request);
        let (session, held) = self.core.operation("test_lock", find).await?;
        Ok(held.map(|held| HeldLock {
            pid: if held.session == session { held.pid } else { 0 },
            ..held
        }))
    }

    /// Releases all locks of a process on a file: POSIX requires this when it closes any
    /// descriptor.
    pub async fn release_owner(
        &self,
        caller: &Caller,
        inode: InodeId,
        number: u64,
    ) -> Result<(), FsError> {
        let mut result = Ok(());
        for key in self.core.locks.owners(inode, number) {
            result = result.and(self.release(caller, key, None).await);
        }
        result
    }

    /// Releases the locks of an open file when its last user closes it, and locks of processes that
    /// could not be released before.
    pub async fn release_handle(&self, caller: &Caller, file: &FileHandle) {
        let (inode, handle) = (file.inode(), file.id());
        for key in self.core.locks.owners_by_handle(inode, handle) {
            // The task continues after the timeout.
            let _ = self.release(caller, key, Some(handle)).await;
        }
        self.core.locks.forget_handle(inode, handle);
    }

    /// Returns whether locks may be held through an open file.
    pub fn has_locks(&self, file: &FileHandle) -> bool {
        !self.core.locks.is_empty()
            && !self.core.locks.owners_by_handle(file.inode(), file.id()).is_empty()
    }

    /// Waits until pending releases of locks on a file are complete. Cancel-safe.
    pub async fn locks_given_back(&self, inode: InodeId) {
        for order in self.core.locks.orders(inode) {
            drop(order.lock().await);
        }
    }

    async fn release(
        &self,
        caller: &Caller,
        key: Key,
        by_handle: Option<u64>,
    ) -> Result<(), FsError> {
        let Some(under_way) = self.core.locks.begin_known(key) else { return Ok(()) };
        let (core, caller) = (Arc::clone(&self.core), caller.clone());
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
            core.give_back(&caller, &under_way, LockRange::WHOLE, waiting_too).await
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
        let under_way = self.core.locks.begin(key);
        under_way.asks(request.handle, number);
        let (core, caller, inode) = (Arc::clone(&self.core), caller.clone(), request.inode);
        let ended = self.lock_tasks.run(async move {
            let _turn = Arc::clone(&under_way.order).lock_owned().await;
            let cancel = Operation::CancelLock { inode, request: number };
            let cancelled = core.change(&caller, cancel).await;
            if cancelled == Ok(Outcome::LockCancelled) {
                under_way.refused(number);
            } else if under_way.has_nothing() {
                // Granted meanwhile, or perhaps still in progress: the program is not told. If the owner has other locks
                // or requests, the request stays open, so that `close` releases it.
                let all = LockRange::WHOLE;
                if let Err(error) = core.give_back(&caller, &under_way, all, true).await {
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
            None => self.lock_tasks.run(work).right_future(),
        };
        let done = async |_: Instant| done.await.unwrap_or(Err(FsError::TimedOut));
        self.core.operation(word, done).await
    }
}

/// A lock request in progress.
struct LockAcquisition<'a> {
    client: &'a Client,
    caller: &'a Caller,
    request: &'a LockRequest,
    number: u64,
    under_way: &'a UnderWay,
}

impl LockAcquisition<'_> {
    async fn take(&self) -> Result<(), FsError> {
        loop {
            let (session, outcome) = self.ask().await?;
            let granted = match outcome {
                Outcome::Done => true,
                Outcome::LockWaiting => {
                    let began = Instant::now();
                    let granted = self.client.core.await_lock(self, session).await;
                    metrics::histogram!("ministry_client_lock_wait_seconds")
                        .record(began.elapsed().as_secs_f64());
                    granted
                }
                Outcome::LockDenied => {
                    self.under_way.refused(self.number);
                    return Err(FsError::Locked);
                }
                other => return Err(unexpected("lock", &other)),
            };
            // A lock of an ended session is gone: request it again under the next one.
            if granted && self.under_way.granted(self.number, session) {
                return Ok(());
            }
        }
    }

    async fn ask(&self) -> Result<(SessionId, Outcome), FsError> {
        let LockRequest { inode, handle, owner, pid, range, mode, wait } = *self.request;
        let wait = match wait {
            WaitFor::Nothing => LockWait::No,
            WaitFor::Lock { find_deadlock } => {
                LockWait::Yes { request: self.number, find_deadlock }
            }
        };
        let operation = Operation::Lock { inode, owner, pid, range, mode, wait };
        let core = &self.client.core;
        core.operation("lock", async |_| {
            // Pending releases go first: they must not release this lock too.
            drop(self.under_way.order.lock().await);
            self.under_way.asks(handle, self.number);
            let changed = core.change_locks(self.caller, operation).await;
            if changed.as_ref().is_err_and(|error| *error != FsError::TimedOut) {
                self.under_way.refused(self.number);
            }
            changed
        })
        .await
    }
}

impl ClientInner {
    /// Releases locks. Marks the owner as free if it holds no more locks.
    async fn give_back(
        &self,
        caller: &Caller,
        under_way: &UnderWay,
        range: LockRange,
        waiting_too: bool,
    ) -> Result<(), FsError> {
        let (inode, owner) = under_way.key;
        let operation = Operation::Unlock { inode, owner, range, waiting_too };
        let since = under_way.now();
        match self.change_locks(caller, operation).await? {
            (_, Outcome::Unlocked { left }) => {
                if !left {
                    under_way.gave_back(since);
                }
                Ok(())
            }
            (_, other) => Err(unexpected("unlock", &other)),
        }
    }

    /// Waits until a request is granted, without a deadline and across changes of the minister.
    /// Returns `false` if the session has ended, and the request with it.
    async fn await_lock(&self, acquisition: &LockAcquisition<'_>, session: SessionId) -> bool {
        let (inode, number) = (acquisition.request.inode, acquisition.number);
        let mut backoff = Backoff::new();
        let mut turn_since = None;
        loop {
            let Some(ministry) = self.ministries.owner(inode) else {
                self.ministries.after_refusal(Refused::NobodyKnown, &mut backoff).await;
                continue;
            };
            let wait = if turn_since.is_some() { LOCK_TURN_TIMEOUT } else { AWAIT_LOCK };
            let request = AwaitLockRequest { ministry, session, inode, request: number, wait };
            let attempt = self.ministries.attempt(ministry, |client, context| async move {
                client.await_lock(context, request).await
            });
            match attempt.await {
                Attempt::Done(LockProgress::Settled) => return true,
                Attempt::Done(LockProgress::Waiting) => {
                    turn_since = None;
                    backoff = Backoff::new();
                }
                Attempt::Done(LockProgress::WaitingForTurn) => {
                    let since = *turn_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= LOCK_TURN_TIMEOUT {
                        self.insist(acquisition, session).await;
                        turn_since = None;
                    }
                }
                Attempt::NotDone(refused) => {
                    self.ministries.after_refusal(refused, &mut backoff).await;
                    if self.ministries.is_end(ministry, refused) {
                        return false;
                    }
                }
                Attempt::Unknown(doubt) => self.ministries.after_doubt(doubt, &mut backoff).await,
            }
        }
    }

    /// Requests the lock out of turn, after the request has let others go first for long enough.
    /// The next `await_lock` call returns the result.
    async fn insist(&self, acquisition: &LockAcquisition<'_>, session: SessionId) {
        let (inode, request) = (acquisition.request.inode, acquisition.number);
        let insist = Operation::InsistLock { inode, request };
        let insisted = timeout_at(
            Instant::now() + ATTEMPT_TIMEOUT,
            self.change_in(acquisition.caller, insist),
        );
        match insisted.await {
            Ok(Ok((under, _))) if under == session => {}
            other => tracing::debug!(%inode, ?other, "request to get a lock out of turn failed"),
        }
    }
}
