//! Makes an appointed member minister.
//!
//! The president logs the appointment and notifies the member. The member starts elections until it
//! wins, because the previous minister's lease must expire first. Then it logs the first entry of
//! its reign, and serves when that is applied locally. It withdraws if it learns of a newer
//! appointment.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::format::FeatureLevel;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::routing::Routing;
use ministry_types::{Epoch, NodeId, mutant};
use ministry_wire::minister::Refusal;
use ministry_wire::node::Appointment;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Replica;
use crate::minister::{Minister, Settler};
use crate::runner::until;

/// Interval between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(40);
/// The same for a transfer of leadership.
const YIELD_AGAIN: Duration = Duration::from_millis(200);
/// Longest wait for the result of one election.
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(2_560);
/// How long the request of a client waits for an appointed member. Less than the time of an attempt.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// Time after which a member that has not begun its reign gives up. The president appoints anew.
const GIVE_UP: Duration = Duration::from_secs(10);

/// A newer appointment is known.
struct Withdrawn;

impl Replica {
    /// Records an appointment. Returns the newest epoch known before.
    pub fn observe_epoch(&self, epoch: Epoch) -> Epoch {
        let mut before = Epoch(0);
        self.newest.send_if_modified(|newest| {
            before = *newest;
            let newer = epoch > *newest;
            *newest = epoch.max(*newest);
            newer
        });
        before
    }

    /// Stands for election under an appointment of this node. Returns when the reign has begun or
    /// the attempt has failed. `observe_epoch` must have been called.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The president can repeat the appointment.
    pub async fn campaign(self: &Arc<Self>, appointment: &Appointment) {
        let (ministry, epoch) = (self.member.ministry, appointment.epoch);
        let mut newest = self.newest.subscribe();
        let withdrawn = async {
            let _newer = newest.wait_for(|newest| *newest > epoch).await;
            Withdrawn
        };
        let begun = Instant::now();
        tokio::select! {
            _ = withdrawn => tracing::info!(%ministry, %epoch, "withdrawn: newer appointment"),
            () = sleep(GIVE_UP) => tracing::warn!(%ministry, %epoch, "not elected in time"),
            () = self.become_minister(appointment) => {
                let millis = begun.elapsed().as_millis() as u64;
                tracing::info!(%ministry, %epoch, millis, "the reign has begun");
                metrics::histogram!("ministry_minister_accession_seconds")
                    .record(begun.elapsed().as_secs_f64());
            }
        }
    }

    /// Returns the minister. Waits a moment if this node is about to become that.
    pub async fn await_minister(&self) -> Result<Arc<Minister>, Refusal> {
        if let Some(minister) = self.minister() {
            return Ok(minister);
        }
        // Boxed, because the future of each request contains this one.
        Box::pin(self.await_reign()).await;
        self.minister().ok_or_else(|| self.member.not_minister())
    }

    /// Waits until this node serves, if it is appointed, for at most [`HOLD_MAX`]. A client that is refused would
    /// pause for longer than the election takes.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    async fn await_reign(&self) {
        let (began, mut map) = (self.began.notified(), self.member.context.map.clone());
        if self.serves().is_some() {
            return;
        }
        let is_of_another = map.wait_for(|map| {
            map.ministries.get(&self.member.ministry).and_then(|entry| entry.minister)
                != Some(self.member.context.me)
        });
        tokio::select! {
            biased;
            _ = is_of_another => {}
            () = began => {}
            () = sleep(HOLD_MAX) => {}
        }
    }

    async fn become_minister(&self, appointment: &Appointment) {
        let ministry = self.member.ministry;
        self.await_map(appointment.epoch).await;
        self.member.context.cluster_log.clock.compared().await;
        while let Err(error) = self.fork_if_due(appointment).await {
            tracing::debug!(%ministry, %error, "the log could not be revived; retrying");
            sleep(TRY_AGAIN).await;
        }
        let mut wait = TRY_AGAIN;
        loop {
            let (next, term) = (Instant::now() + TRY_AGAIN, self.member.group.status().term);
            if !self.member.group.status().initialised
                && let Err(error) = self.member.group.initialize(appointment.members.clone()).await
            {
                tracing::debug!(%ministry, %error, "the group could not be initialised; retrying");
            }
            if !self.member.group.status().is_leader {
                if let Err(error) = self.member.group.elect().await {
                    tracing::debug!(%ministry, %error, "election failed; retrying");
                }
                self.await_lead(wait).await;
                // A vote takes two syncs, and the next attempt discards it. A refused pre-vote keeps the term.
                if self.member.group.status().term > term {
                    wait = (2 * wait).min(ELECTION_WAIT_MAX);
                }
            }
            if self.member.group.status().is_leader {
                let Err(error) = self.begin(appointment.epoch).await else { return };
                tracing::debug!(%ministry, %error, "the reign could not begin yet");
            }
            sleep_until(next).await;
        }
    }

    /// Waits until the cluster map has the appointment, and so the ministry's root and inode
    /// ranges. A cluster that starts from old data folders must also have logged a level that serves.
    async fn await_map(&self, epoch: Epoch) {
        let mut map = self.member.context.map.clone();
        let arrived = map.wait_for(|map| {
            let entry = map.ministries.get(&self.member.ministry);
            map.level >= FeatureLevel::SERVED_MIN && entry.is_some_and(|entry| entry.epoch >= epoch)
        });
        let _closed_at_shutdown = arrived.await.is_err();
    }

    /// Waits until this node leads, for at most `wait`.
    async fn await_lead(&self, wait: Duration) {
        let mut status = self.member.group.watch();
        let lead = status.wait_for(|status| status.is_leader);
        let _elected_or_not = timeout(wait, lead).await.is_ok();
    }

    /// Transfers leadership to a newly appointed member, if this node still leads. This is
    /// necessary because followers of a live leader grant no votes to other candidates.
    pub(super) async fn follow_appointments(&self) {
        let (maps, mut newest) = (&self.member.context.map, self.newest.subscribe());
        loop {
            self.member.group.until_leader().await;
            until(maps.clone(), |map| self.successor(map).is_some()).await;
            newest.mark_unchanged();
            let (successor, next) = (self.successor(&maps.borrow()), Instant::now() + YIELD_AGAIN);
            if let Some(minister) = successor.filter(|_| self.member.group.is_leader()) {
                self.yield_lead(minister).await;
            }
            // The clients of the next minister wait until this node has handed over.
            let _newer_or_due = timeout_at(next, newest.changed()).await;
        }
    }

    /// Returns another member that is appointed, and has not begun its reign.
    fn successor(&self, map: &Routing) -> Option<NodeId> {
        let entry = map.ministries.get(&self.id()).filter(|entry| entry.epoch > self.reigned())?;
        entry.minister.filter(|minister| *minister != self.member.context.me)
    }

    async fn yield_lead(&self, minister: NodeId) {
        let (ministry, to) = (self.member.ministry, minister.short());
        // Clients report unlogged writes to the next minister, but one of them may have failed.
        if let Some(outgoing) = self.minister()
            && !mutant!("minister-hands-over-unsettled")
            && let Err(refusal) = Settler::new(&outgoing).round(false).await
        {
            tracing::debug!(%ministry, %refusal, "unlogged writes could not be settled");
        }
        match self.member.group.transfer_leader(minister, ATTEMPT_TIMEOUT).await {
            Ok(()) => tracing::info!(%ministry, to, "handed over to the appointed minister"),
            Err(error) => tracing::debug!(%ministry, to, %error, "leader transfer failed"),
        }
    }

    /// Begins a reign and publishes its minister.
    async fn begin(&self, epoch: Epoch) -> Result<(), Refusal> {
        let before = self.last_minister.load_full();
        let minister = Arc::new(Minister::begin(&self.member, epoch, before.as_deref()).await?);
        self.last_minister.store(Some(minister));
        self.began.notify_waiters();
        Ok(())
    }
}
