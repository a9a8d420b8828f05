//! Lets clients wait at the minister until a lock is granted.
//!
//! The pending lock requests are replicated (`namespace`). The calls that wait for them are not: a
//! client repeats its call at the next minister. There is no polling and no timer: the state
//! machine reports the requests that a batch has settled.
//!
//! # Invariants
//!
//! Only a request that was pending in the state may be reported as settled. So the minister first
//! ensures that its state is current: a deposed minister that never saw the request would report it
//! as granted.

use ministry_types::ClientId;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::locks::LockProgress;
use ministry_wire::minister::{AwaitLockRequest, Refusal};
use tokio::time::{Instant, timeout_at};

use super::replica::Replica;

impl Replica {
    /// Returns the progress of a lock request, once it is settled or the requested time is over.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn await_lock(
        &self,
        request: AwaitLockRequest,
        client: ClientId,
    ) -> Result<LockProgress, Refusal> {
        self.serving_for(request.session, client).await?;
        let started = Instant::now();
        let deadline = started + request.wait.min(ATTEMPT_TIMEOUT);
        self.linearize().await?;
        let listening = self.machine.lock_waits.listen((request.session, request.request));
        let progress = loop {
            // Subscribe before reading the state, so that no change is missed.
            let settled = listening.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            let progress = self.lock_progress(&request)?;
            if progress == LockProgress::Settled {
                break progress;
            }
            if timeout_at(deadline, settled).await.is_err() {
                break progress;
            }
        };
        metrics::histogram!("ministry_minister_lock_wait_seconds")
            .record(started.elapsed().as_secs_f64());
        // Ending a session settles its requests without granting them.
        self.serving_for(request.session, client).await?;
        Ok(progress)
    }

    fn lock_progress(&self, request: &AwaitLockRequest) -> Result<LockProgress, Refusal> {
        let AwaitLockRequest { session, inode, request, .. } = *request;
        let namespace = self.machine.namespace();
        let progress = namespace.lock_progress(self.machine.reader(), session, inode, request);
        progress.map_err(|error| {
            tracing::error!(ministry = %self.ministry, %error, "the state could not be read");
            Refusal::Unknown
        })
    }

    /// Updates the metrics of locks.
    pub(super) fn measure_locks(&self) {
        let Ok(count) = self.machine.namespace().lock_count(self.machine.reader()) else { return };
        let ministry = self.ministry.to_string();
        for (state, number) in [("held", count.held), ("waiting", count.waiting)] {
            metrics::gauge!("ministry_minister_locks", "ministry" => ministry.clone(),
                "state" => state)
            .set(number as f64);
        }
    }
}
