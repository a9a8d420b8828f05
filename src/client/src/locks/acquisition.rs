//! One request for a lock, from its first message until it is granted or refused.

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::locks::LockProgress;
use ministry_types::operations::{LockWait, Operation, Outcome};
use ministry_types::{Caller, FsError, SessionId};
use tokio::time::{Instant, timeout_at};

use super::lease::LockRouter;
use super::polls::LockPolls;
use super::request::{LockRequest, WaitFor};
use crate::cluster::deadline::timed;
use crate::files::lock_book::UnderWay;
use crate::metadata::{Metadata, unexpected};

/// A lock request in progress.
pub(super) struct LockAcquisition<'a> {
    pub metadata: &'a Metadata,
    pub router: &'a LockRouter,
    pub polls: &'a LockPolls,
    pub caller: &'a Caller,
    pub request: &'a LockRequest,
    pub number: u64,
    pub under_way: &'a UnderWay,
}

impl LockAcquisition<'_> {
    pub async fn take(&self) -> Result<(), FsError> {
        loop {
            let (session, outcome) = self.ask().await?;
            let granted = match outcome {
                Outcome::Done => true,
                Outcome::LockWaiting => {
                    let began = Instant::now();
                    let granted = self.await_lock(session).await;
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
        timed("lock", async |_| {
            // Pending releases go first: they must not release this lock too.
            drop(self.under_way.order.lock().await);
            self.under_way.asks(handle, self.number);
            let changed = self.router.change_locks(self.caller, operation).await;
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
        while let Some(progress) = self.polls.wait(session, self.request.inode, self.number).await {
            if progress == LockProgress::Settled {
                return true;
            }
            self.insist(session).await;
        }
        false
    }

    /// Requests the lock out of turn, after the request has let others go first for long enough.
    /// The next `await_lock` call returns the result.
    async fn insist(&self, session: SessionId) {
        let (inode, request) = (self.request.inode, self.number);
        let insist = Operation::InsistLock { inode, request };
        let insisted = timeout_at(
            Instant::now() + ATTEMPT_TIMEOUT,
            self.metadata.change_in(self.caller, insist),
        );
        match insisted.await {
            Ok(Ok((under, _))) if under == session => {}
            other => tracing::debug!(%inode, ?other, "request to get a lock out of turn failed"),
        }
    }
}
