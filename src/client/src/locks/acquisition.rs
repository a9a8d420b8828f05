//! One request for a lock, from its first message until it is granted or refused.

use std::sync::Arc;

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::locks::LockProgress;
use ministry_types::operations::{LockWait, Operation, Outcome};
use ministry_types::{Caller, FsError, SessionId};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Locks;
use super::request::{LockRequest, WaitFor};
use crate::cluster::deadline::timed;
use crate::files::lock_book::UnderWay;
use crate::metadata::unexpected;

/// A lock request in progress.
pub(super) struct LockAcquisition<'a> {
    pub locks: &'a Locks,
    pub caller: &'a Caller,
    pub request: &'a LockRequest,
    pub number: u64,
    /// Shared with the task that cancels the request.
    pub under_way: Arc<UnderWay>,
}

impl LockAcquisition<'_> {
    /// After an interrupt, the ministry still has the time of an attempt to say whether the lock was granted.
    pub async fn take(&self, interrupted: &CancellationToken) -> Result<(), FsError> {
        if !self.under_way.has_room() {
            return Err(FsError::NoLocks);
        }
        loop {
            let given_up = async {
                interrupted.cancelled().await;
                sleep(ATTEMPT_TIMEOUT).await;
            };
            let (session, outcome) = tokio::select! {
                biased;
                asked = self.ask() => asked?,
                () = given_up => {
                    drop(self.cancel(None));
                    return Err(FsError::Interrupted);
                }
            };
            let granted = match outcome {
                Outcome::Done => true,
                Outcome::LockWaiting => {
                    let began = Instant::now();
                    let granted = tokio::select! {
                        biased;
                        granted = self.await_lock(session) => granted,
                        () = interrupted.cancelled() => self.withdraw(session).await.map(|()| true)?,
                    };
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
            // A lock that may be gone already is requested again.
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
        timed("lock", async |_| {
            // Pending releases go first: they must not release this lock too.
            let turn = self.under_way.order.lock().await;
            self.under_way.asks(handle, range, self.number);
            drop(turn);
            let changed = self.locks.router.change_locks(self.caller, operation).await;
            if changed.as_ref().is_err_and(|error| *error != FsError::TimedOut) {
                self.under_way.refused(self.number);
            }
            changed
        })
        .await
    }

    /// Waits until a request is granted, without a deadline and across changes of the minister.
    /// Returns `false` if the session has ended, and the request with it.
    async fn await_lock(&self, session: SessionId) -> bool {
        while let Some(progress) =
            self.locks.polls.wait(session, self.request.inode, self.number).await
        {
            if progress == LockProgress::Settled {
                return true;
            }
            self.insist(session).await;
        }
        false
    }

    /// Ends the wait of the request. Succeeds if the lock was granted first.
    async fn withdraw(&self, session: SessionId) -> Result<(), FsError> {
        let mut grant = self.cancel(Some(session));
        // The program has to handle its signal, even if the task is not finished.
        let is_granted = match timeout(ATTEMPT_TIMEOUT, &mut grant).await {
            Ok(grant) => grant.is_ok(),
            Err(_) => {
                grant.close();
                grant.try_recv().is_ok()
            }
        };
        if is_granted { Ok(()) } else { Err(FsError::Interrupted) }
    }

    /// Starts a task that cancels the request, which is known to wait in `session`. If the lock was granted first, the
    /// task says so. If it cannot, it releases the lock.
    fn cancel(&self, session: Option<SessionId>) -> oneshot::Receiver<()> {
        let (router, metadata) = (Arc::clone(&self.locks.router), Arc::clone(&self.locks.metadata));
        let (under_way, caller) = (Arc::clone(&self.under_way), self.caller.clone());
        let (inode, request, (granted, grant)) =
            (self.request.inode, self.number, oneshot::channel());
        drop(self.locks.tasks.run(async move {
            let _turn = under_way.order.lock().await;
            let cancelled =
                metadata.change_in(&caller, Operation::CancelLock { inode, request }).await;
            tracing::trace!(%inode, request, ?cancelled, "a wait for a lock was interrupted");
            let is_told = match cancelled {
                Ok((_, Outcome::LockCancelled)) => return under_way.refused(request),
                Ok((under, Outcome::Done)) if Some(under) == session => granted.send(()).is_ok(),
                _ => false,
            };
            // After a failure the request stays open, so that `close` releases it.
            if !is_told && let Err(error) = router.sweep(&caller, &under_way, None).await {
                tracing::debug!(%inode, %error, "an interrupted lock was not released");
            }
        }));
        grant
    }

    /// Requests the lock out of turn, after the request has let others go first for long enough.
    /// The next `await_lock` call returns the result.
    async fn insist(&self, session: SessionId) {
        let (inode, request) = (self.request.inode, self.number);
        let insist = Operation::InsistLock { inode, request };
        let insisted = timeout_at(
            Instant::now() + ATTEMPT_TIMEOUT,
            self.locks.metadata.change_in(self.caller, insist),
        );
        match insisted.await {
            Ok(Ok((under, _))) if under == session => {}
            other => tracing::debug!(%inode, ?other, "request to get a lock out of turn failed"),
        }
    }
}
