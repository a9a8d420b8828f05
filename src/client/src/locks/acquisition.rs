//! One request for a lock, from its first message until it is granted or refused.

use std::time::Duration;

use ministry_types::limits::{ATTEMPT_TIMEOUT, LOCK_TURN_TIMEOUT};
use ministry_types::locks::LockProgress;
use ministry_types::operations::{LockWait, Operation, Outcome};
use ministry_types::{Caller, FsError, SessionId};
use ministry_wire::minister::AwaitLockRequest;
use tokio::time::{Instant, timeout_at};

use super::lease::LockRouter;
use super::request::{LockRequest, WaitFor};
use crate::cluster::deadline::timed;
use crate::cluster::retry::{Attempt, Backoff, Refused};
use crate::files::lock_book::UnderWay;
use crate::metadata::{Metadata, unexpected};

/// How long the minister may delay the reply that a request still waits: less than an attempt.
const AWAIT_LOCK: Duration = Duration::from_millis(1500);

/// A lock request in progress.
pub(super) struct LockAcquisition<'a> {
    pub metadata: &'a Metadata,
    pub router: &'a LockRouter,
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
        let (inode, number) = (self.request.inode, self.number);
        let mut backoff = Backoff::new();
        let ministries = &self.metadata.sessions.ministries;
        let mut turn_since = None;
        loop {
            // The request waits where it was made, whatever the map says.
            let sessions = &self.metadata.sessions;
            let Some(ministry) = sessions.find_by_id(session).map(|of| of.ministry) else {
                return false;
            };
            let wait = if turn_since.is_some() { LOCK_TURN_TIMEOUT } else { AWAIT_LOCK };
            let request = AwaitLockRequest { ministry, session, inode, request: number, wait };
            let attempt = ministries.attempt(ministry, |client, context| async move {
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
                        self.insist(session).await;
                        turn_since = None;
                    }
                }
                Attempt::NotDone(refused) => {
                    ministries.after_refusal(refused, &mut backoff).await;
                    // A file moves only after its requests have ended.
                    if ministries.is_end(ministry, refused)
                        || matches!(refused, Refused::WrongMinistry(_))
                    {
                        return false;
                    }
                }
                Attempt::Unknown(doubt) => ministries.after_doubt(doubt, &mut backoff).await,
            }
        }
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
