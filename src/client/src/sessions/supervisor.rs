//! The task that opens and closes sessions as inodes change their ministry, closes idle ones, and
//! carries out the notices of migrations.
//!
//! A removed file is kept only for the sessions of its owner. So the client has a session with the owner of each open
//! file, and with each ministry to which such a file can move.
//!
//! # Invariants
//!
//! No call, keep-alive or recall waits for this task, and none of its jobs waits for another.
//!
//! A session is closed only by a map that the president has confirmed, and while no call uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use ministry_types::limits::{
    KEEP_ALIVE_INTERVAL, OPERATION_TIMEOUT, SESSION_IDLE_TIMEOUT, SESSION_TIMEOUT,
};
use ministry_types::{InodeId, MinistryId, SessionId};
use ministry_wire::migration::MigrationNotice;
use ministry_wire::minister::ReclaimRequest;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Sessions;
use super::session::{IDLE_STEPS, Session};
use crate::cluster::retry::{Attempt, Backoff, Refused};
use crate::cluster::routing::Ministries;

/// How long an unused session stays after the last notice. A new minister may not know of its migration at once.
const UNUSED_FOR: Duration = Duration::from_secs(10);
/// Only so many sessions, the last used, are kept for [`SESSION_IDLE_TIMEOUT`]. The others go after [`SHORT_IDLE_STEPS`], so
/// that the keep-alives of an idle client do not grow with the number of ministries.
const IDLE_SESSIONS_MAX: usize = 3;
const SHORT_IDLE_STEPS: u32 = 3;
/// Pause before a job tries again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Open(MinistryId),
    /// Gives up the reserved numbers below this one.
    Release(SessionId, InodeId),
    Close(SessionId, CloseReason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CloseReason {
    /// The session is idle, or was opened for a migration that has brought it nothing that this client uses.
    Unused,
    /// Its ministry owns nothing. A merge waits for its end.
    OwnsNothing,
}

/// Supervises the sessions of one client.
pub(crate) struct Supervisor {
    pub sessions: Arc<Sessions>,
}

impl Supervisor {
    /// Runs until it is dropped.
    pub async fn run(self) {
        // No job may open a session after the shutdown. But later calls can, and migrations wait for these too.
        self.sessions.closed.run_until_cancelled(self.supervise()).await;
        self.supervise().await;
    }

    async fn supervise(&self) {
        let sessions = &self.sessions;
        let mut maps = sessions.ministries.maps.watch();
        let mut running = BTreeMap::<Job, BoxFuture<'_, ()>>::new();
        let step = SESSION_IDLE_TIMEOUT / IDLE_STEPS;
        let mut next_step = Instant::now() + step;
        loop {
            self.forget_removed();
            for session in sessions.all() {
                session.notices.confirm_soon(sessions.carried_out(&session));
            }
            let due = self.due();
            running.retain(|job, _| matches!(job, Job::Open(_)) || due.contains(job));
            for job in due {
                running.entry(job).or_insert_with(|| self.carry_out(job).boxed());
            }
            let one_ends = poll_fn(|context| {
                let count = running.len();
                running.retain(|_, work| work.poll_unpin(context).is_pending());
                if running.len() < count { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                biased;
                () = sessions.changed.notified() => {}
                Ok(()) = maps.changed() => {}
                () = one_ends => {}
                () = sleep_until(next_step) => {
                    next_step = Instant::now() + step;
                    self.count_idle_step();
                }
            }
        }
    }

    fn count_idle_step(&self) {
        let mut all = self.sessions.all();
        all.iter().for_each(|session| session.count_idle_step());
        all.sort_by_cached_key(|session| session.idle_steps());
        all.iter()
            .skip(IDLE_SESSIONS_MAX)
            .for_each(|session| session.expire_after(SHORT_IDLE_STEPS));
    }

    /// Returns what the present map, notices and open files require.
    fn due(&self) -> BTreeSet<Job> {
        let sessions = &self.sessions;
        let (map, all) = (sessions.ministries.maps.newest(), sessions.all());
        let mut jobs = BTreeSet::new();
        let mut wanted = BTreeSet::new();
        if !sessions.closed.is_cancelled() {
            wanted = sessions.files.open.owners(&map.ownership);
            wanted.extend(sessions.files.locks.suspended_at());
            wanted.extend(
                sessions
                    .predecessors
                    .expired_at()
                    .into_iter()
                    .filter(|at| map.ownership.has_owner(*at)),
            );
        }
        for session in &all {
            let Some(notice) = session.notices.newest() else { continue };
            wanted.insert(notice.target);
            if !session.notices.has_released(&notice) {
                jobs.insert(Job::Release(session.id, notice.release_below));
            }
        }
        for session in &all {
            if wanted.contains(&session.ministry) {
                if session.opened.initialized() {
                    wanted.remove(&session.ministry);
                }
            } else if !map.ownership.has_owner(session.ministry) {
                jobs.insert(Job::Close(session.id, CloseReason::OwnsNothing));
            } else if !session.was_used() && session.journal.is_empty() {
                jobs.insert(Job::Close(session.id, CloseReason::Unused));
            }
        }
        jobs.extend(wanted.into_iter().map(Job::Open));
        jobs
    }

    async fn carry_out(&self, job: Job) {
        let sessions = &self.sessions;
        match job {
            Job::Open(ministry) => {
                if !matches!(timeout(OPERATION_TIMEOUT, sessions.get(ministry)).await, Ok(Some(_)))
                {
                    sleep(RETRY_AFTER).await;
                }
            }
            Job::Release(id, below) => {
                let Some(session) = sessions.find_by_id(id) else { return };
                session.journal.release_numbers(below, &session.cache).await;
                // The minister cannot recall the new files.
                session.await_expiry(|_| true).await;
                match session.declare_writes(&sessions.ministries).await {
                    Ok(()) => session.notices.released(below),
                    Err(_) => sessions.lost(&session),
                }
            }
            Job::Close(id, reason) => self.close(id, reason).await,
        }
    }

    async fn close(&self, id: SessionId, reason: CloseReason) {
        let sessions = &self.sessions;
        let creations = sessions.files.open.newest_creation();
        if reason == CloseReason::Unused {
            sleep(UNUSED_FOR).await;
        }
        // An older map may not show the last batches.
        while !sessions.ministries.maps.confirm_at_electors().await {
            sleep(KEEP_ALIVE_INTERVAL).await;
        }
        // Such a file may have moved before this client knows its number.
        while reason == CloseReason::Unused && sessions.files.open.is_creating(creations) {
            sleep(RETRY_AFTER).await;
        }
        while self.due().contains(&Job::Close(id, reason)) {
            if let Some(ministry) = self.remove_if_idle(id, reason) {
                let closing = send_close(Arc::clone(&sessions.ministries), ministry, id);
                let spool = sessions.pending.spool().cloned();
                // After this time, the session has expired.
                tokio::spawn(timeout(SESSION_TIMEOUT, async move {
                    OptionFuture::from(spool.as_ref().map(|spool| spool.sync())).await;
                    closing.await;
                }));
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Removes a session if that loses nothing. Returns its ministry then.
    fn remove_if_idle(&self, id: SessionId, reason: CloseReason) -> Option<MinistryId> {
        let sessions = &self.sessions;
        let mut table = sessions.table.lock();
        let session = table.values().find(|session| session.id == id)?;
        let (ministry, unlogged) = (session.ministry, &sessions.pending.unlogged);
        // Calls get their references from the table, and a change keeps its own until it is answered.
        if Arc::strong_count(session) > 1 {
            return None;
        }
        if session.opened.initialized() {
            let is_needed = reason == CloseReason::Unused
                && (session.was_used()
                    || !unlogged.is_empty(ministry)
                    || !session.write_rights.inodes().is_empty());
            // If it has expired, its keeper finds out and reports the losses.
            if is_needed || !sessions.is_reliable(session) {
                return None;
            }
            // The writes of a living session are logged before their files move.
            unlogged.discard(ministry, |_| {});
        }
        session.cache.end_reign();
        sessions.leases.ended(id);
        table.remove(&ministry);
        tracing::debug!(%ministry, session = %id, ?reason, "closing the session");
        Some(ministry)
    }

    fn forget_removed(&self) {
        let Sessions { ministries, pending, .. } = &*self.sessions;
        for ministry in pending.unlogged.known() {
            if !ministries.exists(ministry) {
                self.sessions.lose_unlogged(ministry);
                pending.unlogged.forget(ministry);
            }
        }
        ministries.forget_removed();
    }
}

impl Sessions {
    /// Returns the notice that a keep-alive of this session can confirm now.
    pub(super) fn carried_out(&self, session: &Session) -> Option<MigrationNotice> {
        let notice = session.notices.newest().filter(|new| session.notices.has_released(new))?;
        let is_open = |at: Arc<Session>| at.opened.initialized() && self.is_reliable(&at);
        self.find(notice.target).is_some_and(is_open).then_some(notice)
    }
}

/// Closes a session that has nothing left. Retries, because a new minister would wait for it before it serves anybody.
async fn send_close(ministries: Arc<Ministries>, ministry: MinistryId, session: SessionId) {
    let mut backoff = Backoff::new();
    loop {
        let attempt = ministries.attempt(ministry, |client, context| async move {
            client.close_session(context, ministry, session).await
        });
        match attempt.await {
            Attempt::Done(()) => return,
            Attempt::NotDone(refused) if ministries.is_end(ministry, refused) => return,
            Attempt::NotDone(refused) => {
                if let Refused::ReclaimFirst(reign) = refused {
                    let request = ReclaimRequest { ministry, session, reign, ..Default::default() };
                    let reclaim = ministries.attempt(ministry, |client, context| async move {
                        client.reclaim(context, request).await
                    });
                    // If this fails, the next attempt is refused for the same reason.
                    drop(reclaim.await);
                }
                ministries.after_refusal(refused, &mut backoff).await;
            }
            Attempt::Unknown(doubt) => ministries.after_doubt(doubt, &mut backoff).await,
        }
    }
}
