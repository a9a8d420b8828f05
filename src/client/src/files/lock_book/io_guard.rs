//! Guards I/O that relies on locks: it continues only while no other client can have got them.
//!
//! Reads, writes and all other changes of file data run under [`LockBook::guard`]. Each attempt at
//! storage is guarded in addition ([`LockBook::guard_attempt`]), because storage nodes know neither
//! sessions nor locks. The minister does, and refuses requests of ended sessions.
//!
//! # Invariants
//!
//! No attempt at storage begins or continues after the lease of the session has expired. If a call
//! returns success, the locks were held during the call. A call whose locks are lost fails with
//! [`FsError::LocksLost`], even if it began before.
//!
//! # Failure modes
//!
//! While the minister is unreachable, such a call waits, at most for the time of an operation. What
//! it has begun may be done in part.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

use ministry_types::FsError;

use super::{LockBook, LockScope, LockState};

impl LockBook {
    /// Runs a call that relies on locks. Costs nothing without locks. Cancel-safe if the call is.
    pub(crate) async fn guard<T>(
        &self,
        scope: LockScope,
        call: impl Future<Output = Result<T, FsError>>,
    ) -> Result<T, FsError> {
        let mut call = pin!(call);
        if self.is_empty() {
            return call.await;
        }
        self.wait_until_held(scope).await?;
        let not_lost = |standing| standing != LockState::Lost;
        let done = self.run_while(not_lost, scope, call.as_mut()).await;
        let done = done.ok_or(FsError::LocksLost)??;
        // Another client may have written meanwhile, or read without seeing this write.
        self.wait_until_held(scope).await?;
        Ok(done)
    }

    /// Makes an attempt at storage, as part of a call that relies on locks. If their lease expires,
    /// drops the attempt and repeats it after the renewal. The attempt must therefore be
    /// idempotent.
    ///
    /// # Cancel safety
    ///
    /// As of the attempt. Never returns if the locks are lost: [`LockBook::guard`] then ends the
    /// whole call, or at the latest its deadline does.
    pub(crate) async fn guard_attempt<F: Future>(
        &self,
        scope: LockScope,
        attempt: impl Fn() -> F,
    ) -> F::Output {
        if self.is_empty() {
            return attempt().await;
        }
        loop {
            let held = |standing| standing == LockState::Held;
            if let Some(done) = self.run_while(held, scope, attempt()).await {
                return done;
            }
            if self.wait_until_held(scope).await.is_err() {
                return pending().await;
            }
        }
    }

    /// Waits until the locks are certain to be held.
    async fn wait_until_held(&self, scope: LockScope) -> Result<(), FsError> {
        loop {
            let mut changed = pin!(self.leases.changed());
            changed.as_mut().enable();
            match self.standing(scope) {
                LockState::Held => return Ok(()),
                LockState::Lost => return Err(FsError::LocksLost),
                LockState::Doubtful => changed.await,
            }
        }
    }

    /// Runs `work` while `stand` accepts the state of the locks. Checks it before each poll,
    /// because the process may have been stopped in between. Returns `None` if the state is no
    /// longer accepted.
    async fn run_while<F: Future>(
        &self,
        stand: impl Fn(LockState) -> bool,
        scope: LockScope,
        work: F,
    ) -> Option<F::Output> {
        let mut work = pin!(work);
        loop {
            let mut changed = pin!(self.leases.changed());
            changed.as_mut().enable();
            let going_on = poll_fn(|context| {
                if !stand(self.standing(scope)) {
                    return Poll::Ready(None);
                }
                work.as_mut().poll(context).map(Some)
            });
            tokio::select! {
                biased;
                done = going_on => return done,
                () = changed => {}
            }
        }
    }
}
