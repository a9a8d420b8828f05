//! Periodic tasks of a minister: expired sessions, inode ranges, truncates and purges of file data.
//!
//! Each replica has one task, owned by the node. The work of each round is bounded. Unfinished work
//! stays in the replicated state, where the next minister finds it too.
//!
//! A client whose session has expired may still have writes on the way. The minister fences the files that it knows of. For
//! other files, it has the client's data connections closed ([`crate::disconnect`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use ministry_namespace::{Command, PendingPurge, PendingTruncate};
use ministry_types::limits::{SESSION_TIMEOUT, SESSION_TIMEOUT_IN_OVERLOAD};
use ministry_types::{ClientId, InodeId, SessionId};
use ministry_wire::minister::Refusal;
use tokio::time::Instant;

use super::Minister;
use super::accession::take_ranges;
use super::chunk_cleanup::ChunkCleanup;
use super::level::follow_cluster;
use super::state::leases::{Recall, busy};
use crate::disconnect;

/// Files truncated or purged in one round.
const FILES_PER_ROUND: usize = 512;
/// Files truncated or purged concurrently.
const CLEANUPS_AT_ONCE: usize = 16;

/// Runs the tasks, [`CLEANUPS_AT_ONCE`] at a time. Returns the results of those that succeeded.
async fn done<T>(cleanup: impl Iterator<Item = BoxFuture<'static, Option<T>>>) -> Vec<T> {
    let running = futures::stream::iter(cleanup).buffer_unordered(CLEANUPS_AT_ONCE);
    running.filter_map(|done| async move { done }).collect().await
}

impl Minister {
    /// Returns whether the state has no work. `is_idle`: that is known already.
    pub(in crate::ministry) async fn round(&self, is_idle: bool) -> Result<bool, Refusal> {
        self.end_silent_sessions().await?;
        if self.member.machine.digests.is_due(self.member.context.compare_every) {
            self.member.command(&Command::CompareStates { epoch: self.epoch }).await?;
        }
        if is_idle {
            return Ok(true);
        }
        self.measure_locks();
        follow_cluster(&self.member, self.epoch).await?;
        take_ranges(&self.member, self.epoch).await?;
        Ok(self.purge().await? + self.truncate().await? == 0)
    }

    async fn end_silent_sessions(&self) -> Result<(), Refusal> {
        if !self.member.group.has_majority() {
            self.sessions.out_of_reach();
            return Ok(());
        }
        let is_overloaded = self.member.context.client_slices.was_congested_within(SESSION_TIMEOUT);
        let silence = if is_overloaded { SESSION_TIMEOUT_IN_OVERLOAD } else { SESSION_TIMEOUT };
        for session in self.sessions.end_silent(silence, Instant::now()) {
            tracing::info!(ministry = %self.member.ministry, %session, "session expired");
            self.forget_expired(session);
        }
        // Writes that clients have reported but that are not applied yet must not be fenced off.
        if !self.state.reclaim.is_open() {
            return Ok(());
        }
        // Includes sessions of earlier rounds whose end could not be logged.
        for session in self.sessions.ending() {
            match self.end_session(session).await {
                Ok(()) => {}
                // Storage must first confirm earlier truncations, which this round triggers.
                Err(refusal @ Refusal::Busy { .. }) => {
                    tracing::debug!(ministry = %self.member.ministry, %session, %refusal, "not ended yet");
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// Removes the soft state of a session that has expired. Its rights to write stay until their files are fenced, so
    /// that nobody caches their data before.
    fn forget_expired(&self, session: SessionId) {
        metrics::counter!("ministry_minister_sessions_expired_total").increment(1);
        self.state.unlogged.forget_session(session);
        self.state.reclaim.forget(session);
        self.state.leases.forget_session(session);
    }

    /// Ends the session of a client that did not confirm a recall of its own directories or files in time.
    /// After that, no minister accepts changes that the client has made in them, so others can use them.
    pub(super) async fn end_silent_owner(&self, recall: Recall) -> Result<(), Refusal> {
        self.check_serves()?;
        let session = recall.session;
        if !self.member.group.has_majority() {
            self.sessions.out_of_reach();
            return Err(busy());
        }
        if !self.state.leases.is_silent(&recall) {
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
            tracing::info!(ministry = %self.member.ministry, %session,
                "session expired: the client did not give back what it had for itself");
            self.forget_expired(session);
        }
        self.end_session(session).await
    }

    /// Ends an expired or closed session, which grants its locks to waiting requests. Its client
    /// may be alive and still have writes in flight, to locked files and to those that it may write to. So
    /// these files are fenced before others use them: storage then rejects such a write once it has data
    /// from the next client.
    ///
    /// The state has all locks that the client knows of, because it sent a keep-alive with each.
    pub(super) async fn end_session(&self, session: SessionId) -> Result<(), Refusal> {
        let namespace = self.member.machine.namespace();
        let locked = namespace.exclusively_locked(self.member.machine.reader(), session);
        let mut files: BTreeSet<InodeId> =
            locked.map_err(|_| Refusal::Unknown)?.into_iter().collect();
        files.extend(self.state.leases.unfenced_files_of(session));
        files.extend(self.state.writers.files_of(session));
        let fence = async |inode| {
            self.fence(inode).await?;
            // If the session cannot be ended now, this is not repeated. Others must wait for its end: the next minister
            // would let the client go on.
            self.state.leases.fenced(session, inode);
            self.state.writers.remove(session, u64::MAX, &[inode]);
            Ok(())
        };
        let fences = files.into_iter().map(fence);
        let mut fenced = futures::stream::iter(fences).buffer_unordered(CLEANUPS_AT_ONCE);
        while let Some(()) = fenced.try_next().await? {}
        if self.sessions.ending().contains(&session) && self.state.leases.has_names(session) {
            self.disconnect(self.sessions.clients(&[session])).await;
        }
        self.member.command(&Command::EndSession { epoch: self.epoch, session }).await?;
        self.sessions.remove(session);
        self.state.leases.forget_own(session);
        self.state.migration.notices.forget(session);
        self.state.writers.forget_session(session);
        Ok(())
    }

    /// Closes the data connections of silent clients, whose writes may still be on the way. It replaces fences where this
    /// minister does not know the files.
    pub(super) async fn disconnect(&self, clients: BTreeSet<ClientId>) {
        let map = Arc::clone(&self.member.context.map.borrow());
        for node in disconnect::everywhere(&self.member.context.peers, &map, &clients).await {
            tracing::warn!(ministry = %self.member.ministry, node = node.short(),
                "a node does not answer; it may still accept late writes of a silent client");
        }
    }

    pub(super) fn cleanup(&self) -> ChunkCleanup {
        let map = self.member.context.map.borrow().clone();
        ChunkCleanup { map, data: Arc::clone(&self.member.context.data) }
    }

    /// Returns the number of files that were due.
    async fn purge(&self) -> Result<usize, Refusal> {
        let namespace = self.member.machine.namespace();
        let read = |from, max| namespace.pending_purges(self.member.machine.reader(), from, max);
        let pending = self.state.cleanup.purges.next_page(
            FILES_PER_ROUND,
            |of: &PendingPurge| of.inode,
            read,
        );
        let pending = pending.map_err(|_| Refusal::Unknown)?;
        let count = pending.len();
        let cleanup = self.cleanup();
        let purges = pending.into_iter().map(|purge| {
            let cleanup = cleanup.clone();
            async move { cleanup.purge(&purge).await.then_some(purge.inode) }.boxed()
        });
        let inodes = done(purges).await;
        if !inodes.is_empty() {
            self.member.command(&Command::PurgesDone { epoch: self.epoch, inodes }).await?;
        }
        Ok(count)
    }

    /// Returns the number of files that were due.
    async fn truncate(&self) -> Result<usize, Refusal> {
        let namespace = self.member.machine.namespace();
        let read = |from, max| namespace.pending_truncates(self.member.machine.reader(), from, max);
        let pending = self.state.cleanup.truncates.next_page(
            FILES_PER_ROUND,
            |of: &PendingTruncate| of.inode,
            read,
        );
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
        let mut done = done(cuts).await;
        // The next owner repeats these.
        done.retain(|(inode, _)| self.check_unblocked(&[*inode]).is_ok());
        if !done.is_empty() {
            self.member.command(&Command::TruncatesDone { epoch: self.epoch, done }).await?;
        }
        Ok(count)
    }
}
