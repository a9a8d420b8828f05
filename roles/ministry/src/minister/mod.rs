//! The minister of one reign. Its methods serve the clients, and each file has those of one subject.
//!
//! # Invariants
//!
//! A [`Minister`] can outlive its reign, so each request checks that it still serves. A request uses
//! only the epoch and the [`state`] of the reign in which it arrived.

mod access_times;
mod accession;
mod admission;
mod appends;
mod changes;
mod check;
mod chunk_cleanup;
mod claims;
mod contention;
mod data_access;
mod drain;
mod feed;
mod grants;
mod jobs;
mod lease_requests;
mod level;
mod load;
mod locks;
mod maintenance;
mod migration;
mod orphans;
mod own_requests;
mod peers;
mod prefetch;
mod queries;
mod quotas;
mod read_validation;
mod reclaim;
mod removal;
mod revival;
mod session_requests;
mod snapshots;
mod state;
mod suspensions;
mod totals;
mod transactions;
mod trash;
mod truncations;
mod volumes;
mod write_rights;
mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ministry_namespace::Namespace;
use ministry_raft::ReadError;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{ClientId, Epoch, LogIndex, SessionId};
use ministry_wire::minister::Refusal;
use ministry_wire::node::UnfinishedWork;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::member::Member;
use super::runner::Runner;
pub use grants::GrantCheck;
pub(super) use jobs::{Jobs, Settler};
use state::ReignState;
use state::sessions::Sessions;

/// This node as the minister of one reign.
pub struct Minister {
    member: Arc<Member>,
    epoch: Epoch,
    sessions: Sessions,
    state: ReignState,
    pub(super) runner: Runner,
    /// Kept current by the jobs that do this work.
    pub(super) unfinished: Mutex<UnfinishedWork>,
    /// One epoch can have several reigns, so the log does not show the end of each.
    has_resigned: AtomicBool,
}

impl Minister {
    /// Returns the epoch of its appointment.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Ends the reign.
    pub(super) fn resign(&self) {
        self.has_resigned.store(true, Ordering::Release);
    }

    /// Returns whether its reign is the last applied one, and this node is leader as far as it
    /// knows. Reads also need [`Minister::linearize`].
    pub(super) fn serves(&self) -> bool {
        let Member { machine, group, context, .. } = &*self.member;
        !self.has_resigned.load(Ordering::Acquire)
            && machine.reign() == Some((self.epoch, context.me))
            && group.is_leader()
    }

    fn check_serves(&self) -> Result<(), Refusal> {
        if self.serves() { Ok(()) } else { Err(self.member.not_minister()) }
    }

    /// Ensures that this node is the minister and that a read now sees all acknowledged changes.
    async fn linearize(&self) -> Result<LogIndex, Refusal> {
        let index =
            self.member.group.linearize(ATTEMPT_TIMEOUT).await.map_err(|error| match error {
                ReadError::TimedOut => Refusal::Busy { retry_after: Duration::from_millis(20) },
                ReadError::NotLeader { .. } | ReadError::Fatal(_) => self.member.not_minister(),
            })?;
        // The reign may have ended during the wait.
        self.check_serves()?;
        Ok(index)
    }

    /// Reads a few records.
    fn read<T>(&self, ask: impl Fn(&dyn KvRead) -> Result<T, KvError>) -> Result<T, Refusal> {
        self.member.machine.read(ask).map_err(|error| self.member.unreadable(&error))
    }

    /// Reads many records, on another thread.
    async fn scan<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&Namespace, &dyn KvRead) -> Result<T, KvError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let (namespace, view) = (*self.member.machine.namespace(), self.member.machine.view());
        let read = self.member.context.threads.call(move || ask(&namespace, &*view)).await;
        read.ok_or(Refusal::Unknown)?.map_err(|error| self.member.unreadable(&error))
    }

    /// Fails unless the session is served.
    pub fn serving_for(&self, session: SessionId, client: ClientId) -> Result<(), Refusal> {
        self.known_session(session, client)?;
        if !self.state.reclaim.was_heard(session) {
            return Err(Refusal::ReclaimFirst { reign: self.state.reign });
        }
        Ok(())
    }

    /// Like [`Minister::serving_for`], but also before the session has reported.
    fn known_session(&self, session: SessionId, client: ClientId) -> Result<(), Refusal> {
        self.check_serves()?;
        if !self.sessions.heard(session, client, Instant::now()) {
            return Err(Refusal::UnknownSession);
        }
        Ok(())
    }

    /// Returns whether the reclaim is complete.
    pub fn is_open(&self) -> bool {
        self.state.reclaim.is_open()
    }

    /// Waits until the reclaim is complete.
    async fn opened(&self) -> Result<(), Refusal> {
        let opened = timeout(ATTEMPT_TIMEOUT, self.state.reclaim.until(|| false)).await;
        opened.map_err(|_| Refusal::Busy { retry_after: Duration::from_millis(20) })
    }
}
