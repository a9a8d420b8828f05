//! Periodic tasks of a minister: expired sessions, inode ranges, truncates and purges of file data.
//!
//! Each replica has one task, owned by the node. The work of each round is bounded. Unfinished work
//! stays in the replicated state, where the next minister finds it too.
//!
//! A client whose session has expired may still have writes on the way. The minister fences the files that it knows of. For
//! other files, it has the client's data connections closed ([`crate::disconnect`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use ministry_namespace::Command;
use ministry_raft::Fatal;
use ministry_types::limits::{SESSION_TIMEOUT, SESSION_TIMEOUT_IN_OVERLOAD};
use ministry_types::{ClientId, Epoch, InodeId, SessionId};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::chunk_cleanup::ChunkCleanup;
use super::leases::{Recall, busy};
use super::replica::{ReignState, Replica};
use crate::disconnect;

/// Interval between two rounds.
const ROUND: Duration = Duration::from_millis(200);
/// The same while the ministry has no sessions and no work.
const IDLE_ROUND: Duration = Duration::from_secs(1);
/// Files truncated or purged in one round.
const FILES_PER_ROUND: usize = 512;
/// Files truncated or purged concurrently.
const CLEANUPS_AT_ONCE: usize = 16;

/// Runs the tasks, [`CLEANUPS_AT_ONCE`] at a time. Returns the results of those that succeeded.
async fn done<T>(cleanup: impl Iterator<Item = BoxFuture<'static, Option<T>>>) -> Vec<T> {
    let running = futures::stream::iter(cleanup).buffer_unordered(CLEANUPS_AT_ONCE);
    running.filter_map(|done| async move { done }).collect().await
}

impl Replica {
    /// Runs the periodic tasks. A node that leads but is no longer minister transfers leadership. A
    /// node that is neither leader nor minister only computes digests of its state, and reports to `fatal`
    /// if it cannot read it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Every step can be repeated.
    pub async fn run_maintenance(self: Arc<Self>, fatal: Fatal) {
        let digests = async {
            let error = self.machine.digests.run(self.context.threads).await;
            fatal.report(format!("the state of ministry {}: {error}", self.ministry));
        };
        tokio::join!(self.keep_rounds(), self.keep_settled(), digests);
    }

    async fn keep_rounds(&self) {
        let ministry = self.ministry.to_string();
        let sessions =
            metrics::gauge!("ministry_minister_sessions", "ministry" => ministry.clone());
        let clerk_lag = metrics::gauge!("ministry_minister_clerk_lag", "ministry" => ministry);
        let mut ticks = interval(ROUND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut map = self.context.map.clone();
        // The state and the map in which a round has found no work.
        let mut idle_at = None;
        // A new epoch ends each wait, because the clients of the next minister wait until this node has handed over.
        let mut newest_epoch = self.newest.subscribe();
        loop {
            tokio::select! {
                biased;
                _ = newest_epoch.changed() => {}
                _ = ticks.tick() => {}
            }
            self.yield_lead().await;
            sessions.set(self.session_count() as f64);
            let status = self.group.status();
            clerk_lag.set(
                status.voters.iter().filter_map(|clerk| status.lag(*clerk)).max().unwrap_or(0)
                    as f64,
            );
            self.group.until_leader().await;
            let Some(epoch) = self.serves() else { continue };
            let now = Some((status.applied, map.borrow_and_update().version));
            let done = tokio::select! {
                biased;
                _ = newest_epoch.changed() => {
                    ticks.reset_immediately();
                    continue;
                }
                done = self.round(epoch, idle_at == now) => done,
            };
            match done {
                Ok(is_idle) => idle_at = now.filter(|_| is_idle),
                Err(refusal) => {
                    tracing::debug!(ministry = %self.ministry, %refusal, "maintenance failed")
                }
            }
            if idle_at == now && self.sessions.count() == 0 {
                let _new_map = timeout(IDLE_ROUND, map.changed()).await.is_ok();
            }
        }
    }

    /// Returns whether the state has no work. `is_idle`: that is known already.
    async fn round(&self, epoch: Epoch, is_idle: bool) -> Result<bool, Refusal> {
        self.end_silent_sessions(epoch).await?;
        if self.machine.digests.is_due(self.context.compare_every) {
            self.command(&Command::CompareStates { epoch }).await?;
        }
        if is_idle {
            return Ok(true);
        }
        self.measure_locks();
        self.take_ranges(epoch).await?;
        Ok(self.purge(epoch).await? + self.truncate(epoch).await? == 0)
    }

    async fn end_silent_sessions(&self, epoch: Epoch) -> Result<(), Refusal> {
        if !self.group.has_majority() {
            self.sessions.out_of_reach();
            return Ok(());
        }
        let is_overloaded = self.context.client_slices.was_congested_within(SESSION_TIMEOUT);
        let silence = if is_overloaded { SESSION_TIMEOUT_IN_OVERLOAD } else { SESSION_TIMEOUT };
        for session in self.sessions.end_silent(silence, Instant::now()) {
            tracing::info!(ministry = %self.ministry, %session, "session expired");
            self.forget_expired(&self.reign_state(), session);
        }
        // Writes that clients have reported but that are not applied yet must not be fenced off.
        if !self.reign_state().reclaim.is_open() {
            return Ok(());
        }
        // Includes sessions of earlier rounds whose end could not be logged.
        for session in self.sessions.ending() {
            match self.end_session(epoch, session).await {
                Ok(()) => {}
                // Storage must first confirm earlier truncations, which this round triggers.
                Err(refusal @ Refusal::Busy { .. }) => {
                    tracing::debug!(ministry = %self.ministry, %session, %refusal, "not ended yet");
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// Removes the soft state of a session that has expired. Its rights to write stay until their files are fenced, so
    /// that nobody caches their data before.
    fn forget_expired(&self, reign_state: &ReignState, session: SessionId) {
        metrics::counter!("ministry_minister_sessions_expired_total").increment(1);
        reign_state.unlogged.forget_session(session);
        reign_state.reclaim.forget(session);
        reign_state.leases.forget_session(session);
    }

    /// Ends the session of a client that did not confirm a recall of its own directories or files in time.
    /// After that, no minister accepts changes that the client has made in them, so others can use them.
    pub(super) async fn end_silent_owner(
        &self,
        reign_state: &ReignState,
        recall: Recall,
    ) -> Result<(), Refusal> {
        let (epoch, session) = (self.serves().ok_or_else(|| self.not_minister())?, recall.session);
        if !self.group.has_majority() {
            self.sessions.out_of_reach();
            return Err(busy());
        }
        if !reign_state.leases.is_silent(&recall) {
            // It has answered after all.
            return Err(busy());
        }
        if self.sessions.renewed(session).is_some() {
            if !self.sessions.was_in_reach_for(SESSION_TIMEOUT, Instant::now()) {
                // The client may not have received the recall yet.
                return Err(busy());
            }
            if !self.sessions.end_lapsed(session, SESSION_TIMEOUT, Instant::now()) {
                // It has sent its journal meanwhile, and was renewed.
                return Err(busy());
            }
            tracing::info!(ministry = %self.ministry, %session,
                "session expired: the client did not give back what it had for itself");
            self.forget_expired(reign_state, session);
        }
        self.end_session(epoch, session).await
    }

    /// Ends an expired or closed session, which grants its locks to waiting requests. Its client
    /// may be alive and still have writes in flight, to locked files and to those that it may write to. So
    /// these files are fenced before others use them: storage then rejects such a write once it has data
    /// from the next client.
    ///
    /// The state has all locks that the client knows of, because it sent a keep-alive with each.
    pub(super) async fn end_session(
        &self,
        epoch: Epoch,
        session: SessionId,
    ) -> Result<(), Refusal> {
        let namespace = self.machine.namespace();
        let locked = namespace.exclusively_locked(self.machine.reader(), session);
        let mut files: BTreeSet<InodeId> =
            locked.map_err(|_| Refusal::Unknown)?.into_iter().collect();
        let reign_state = self.reign_state();
        files.extend(reign_state.leases.unfenced_files_of(session));
        files.extend(reign_state.writers.files_of(session));
        let fence = async |inode| {
            self.fence(epoch, &reign_state, inode).await?;
            // If the session cannot be ended now, this is not repeated. Others must wait for its end: the next minister
            // would let the client go on.
            reign_state.leases.fenced(session, inode);
            reign_state.writers.remove(session, u64::MAX, &[inode]);
            Ok(())
        };
        let fences = files.into_iter().map(fence);
        let mut fenced = futures::stream::iter(fences).buffer_unordered(CLEANUPS_AT_ONCE);
        while let Some(()) = fenced.try_next().await? {}
        if self.sessions.ending().contains(&session) && reign_state.leases.has_names(session) {
            self.disconnect(self.sessions.clients(&[session])).await;
        }
        self.command(&Command::EndSession { epoch, session }).await?;
        self.sessions.remove(session);
        reign_state.leases.forget_own(session);
        reign_state.writers.forget_session(session);
        Ok(())
    }

    /// Closes the data connections of silent clients, whose writes may still be on the way. It replaces fences where this
    /// minister does not know the files.
    pub(super) async fn disconnect(&self, clients: BTreeSet<ClientId>) {
        let map = Arc::clone(&self.context.map.borrow());
        for node in disconnect::everywhere(&self.context.peers, &map, &clients).await {
            tracing::warn!(ministry = %self.ministry, node = node.short(),
                "a node does not answer; it may still accept late writes of a silent client");
        }
    }

    pub(super) fn cleanup(&self) -> ChunkCleanup {
        let map = self.context.map.borrow().clone();
        ChunkCleanup { map, data: Arc::clone(&self.context.data) }
    }

    /// Returns the number of files that were due.
    async fn purge(&self, epoch: Epoch) -> Result<usize, Refusal> {
        let namespace = self.machine.namespace();
        let pending = namespace.pending_purges(self.machine.reader(), FILES_PER_ROUND);
        let pending = pending.map_err(|_| Refusal::Unknown)?;
        let count = pending.len();
        let cleanup = self.cleanup();
        let purges = pending.into_iter().map(|purge| {
            let cleanup = cleanup.clone();
            async move { cleanup.purge(&purge).await.then_some(purge.inode) }.boxed()
        });
        let inodes = done(purges).await;
        if !inodes.is_empty() {
            self.command(&Command::PurgesDone { epoch, inodes }).await?;
        }
        Ok(count)
    }

    /// Returns the number of files that were due.
    async fn truncate(&self, epoch: Epoch) -> Result<usize, Refusal> {
        let namespace = self.machine.namespace();
        let pending = namespace.pending_truncates(self.machine.reader(), FILES_PER_ROUND);
        let pending = pending.map_err(|_| Refusal::Unknown)?;
        let count = pending.len();
        let cleanup = self.cleanup();
        let cuts = pending.into_iter().map(|cut| {
            let cleanup = cleanup.clone();
            async move {
                let newest = cut.truncates.last()?.sequence;
                cleanup.truncate(&cut).await.then_some((cut.inode, newest))
            }
            .boxed()
        });
        let done = done(cuts).await;
        if !done.is_empty() {
            self.command(&Command::TruncatesDone { epoch, done }).await?;
        }
        Ok(count)
    }
}
