//! Makes an appointed member minister.
//!
//! The president logs the appointment and notifies the member. The member starts elections until it
//! wins, because the previous minister's lease must expire first. Then it logs the first entry of
//! its reign, and serves when that is applied locally. It withdraws if it learns of a newer
//! appointment.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ministry_namespace::Command;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Epoch, InodeId, mutant};
use ministry_wire::minister::{Refusal, ReignId};
use ministry_wire::node::Appointment;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::replica::{ReignState, Replica};

/// Interval between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(40);
/// Longest wait for the result of one election.
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(640);
/// How long the request of a client waits for an appointed member. Less than the time of an attempt.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// Time after which a member that has not begun its reign gives up. The president appoints anew.
const GIVE_UP: Duration = Duration::from_secs(10);
/// Additional time for a member that has begun its reign and collects the clients' reports.
const RECLAIM_MAX: Duration = Duration::from_secs(20);

/// A newer appointment is known.
struct Withdrawn;

/// A reign that has begun and does not serve all clients yet. If it ends here, the node must not
/// report that it serves: nobody would be appointed in its place.
struct Accession<'a> {
    replica: &'a Replica,
    epoch: Epoch,
    is_complete: bool,
}

impl Accession<'_> {
    fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Accession<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            let (serving, order) = (&self.replica.serving, Ordering::AcqRel);
            let _changed = serving.compare_exchange(self.epoch.0, 0, order, Ordering::Acquire);
        }
    }
}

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
        let (ministry, epoch) = (self.ministry, appointment.epoch);
        let mut newest = self.newest.subscribe();
        let withdrawn = async {
            let _newer = newest.wait_for(|newest| *newest > epoch).await;
            Withdrawn
        };
        let begun = Instant::now();
        tokio::select! {
            _ = withdrawn => tracing::info!(%ministry, %epoch, "withdrawn: newer appointment"),
            () = self.overdue(epoch) => tracing::warn!(%ministry, %epoch, "not elected in time"),
            () = self.become_minister(appointment) => {
                let millis = begun.elapsed().as_millis() as u64;
                tracing::info!(%ministry, %epoch, millis, "the reign has begun");
                metrics::histogram!("ministry_minister_accession_seconds")
                    .record(begun.elapsed().as_secs_f64());
            }
        }
    }

    /// Waits until this node serves, if it is appointed, for at most [`HOLD_MAX`]. A client that is refused would
    /// pause for longer than the election takes.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn await_reign(&self) {
        let (began, mut map) = (self.began.notified(), self.context.map.clone());
        if self.serves().is_some() {
            return;
        }
        let is_of_another = map.wait_for(|map| {
            map.ministries.get(&self.ministry).and_then(|entry| entry.minister)
                != Some(self.context.me)
        });
        tokio::select! {
            biased;
            _ = is_of_another => {}
            () = began => {}
            () = sleep(HOLD_MAX) => {}
        }
    }

    /// Waits until a member that stands for election must give up.
    async fn overdue(&self, epoch: Epoch) {
        sleep(GIVE_UP).await;
        if self.serving.load(Ordering::Acquire) == epoch.0 {
            sleep(RECLAIM_MAX).await;
        }
    }

    async fn become_minister(&self, appointment: &Appointment) {
        let ministry = self.ministry;
        self.await_map(appointment.epoch).await;
        let mut wait = TRY_AGAIN;
        loop {
            let (next, term) = (Instant::now() + TRY_AGAIN, self.group.status().term);
            if !self.group.status().initialised
                && let Err(error) = self.group.initialize(appointment.members.clone()).await
            {
                tracing::debug!(%ministry, %error, "the group could not be initialised; retrying");
            }
            if !self.group.status().is_leader {
                if let Err(error) = self.group.elect().await {
                    tracing::debug!(%ministry, %error, "election failed; retrying");
                }
                self.await_lead(wait).await;
                // A vote takes two syncs, and the next attempt discards it. A refused pre-vote keeps the term.
                if self.group.status().term > term {
                    wait = (2 * wait).min(ELECTION_WAIT_MAX);
                }
            }
            if self.group.status().is_leader {
                let Err(error) = self.begin(appointment).await else { return };
                tracing::debug!(%ministry, %error, "the reign could not begin yet");
            }
            sleep_until(next).await;
        }
    }

    /// Waits until the cluster map has the appointment, and so the ministry's root and inode
    /// ranges.
    async fn await_map(&self, epoch: Epoch) {
        let mut map = self.context.map.clone();
        let arrived = map.wait_for(|map| {
            map.ministries.get(&self.ministry).is_some_and(|entry| entry.epoch >= epoch)
        });
        let _closed_at_shutdown = arrived.await.is_err();
    }

    /// Waits until this node leads, for at most `wait`.
    async fn await_lead(&self, wait: Duration) {
        let mut status = self.group.watch();
        let lead = status.wait_for(|status| status.is_leader);
        let _elected_or_not = timeout(wait, lead).await.is_ok();
    }

    /// Transfers leadership to a newly appointed member, if this node still leads. This is
    /// necessary because followers of a live leader grant no votes to other candidates.
    pub(super) async fn yield_lead(&self) {
        let appointed = self
            .context
            .map
            .borrow()
            .ministries
            .get(&self.ministry)
            .map(|entry| (entry.epoch, entry.minister));
        let Some((epoch, Some(minister))) = appointed else { return };
        let is_overdue = epoch > self.reigned() && minister != self.context.me;
        if !is_overdue || !self.group.status().is_leader {
            return;
        }
        let (ministry, to) = (self.ministry, minister.short());
        // Clients report unlogged writes to the next minister, but one of them may have failed.
        if let Some(epoch) = self.serves()
            && !mutant!("minister-hands-over-unsettled")
            && let Err(refusal) = self.settle_round(epoch, &self.reign_state(), false).await
        {
            tracing::debug!(%ministry, %refusal, "unlogged writes could not be settled");
        }
        match self.group.transfer_leader(minister, ATTEMPT_TIMEOUT).await {
            Ok(()) => tracing::info!(%ministry, to, "handed over to the appointed minister"),
            Err(error) => tracing::debug!(%ministry, to, %error, "leader transfer failed"),
        }
    }

    /// Logs the first entries of the reign and starts to serve.
    async fn begin(&self, appointment: &Appointment) -> Result<(), Refusal> {
        let epoch = appointment.epoch;
        let me = self.context.me;
        let before = self.reign_state();
        if before.unlogged.files() > 0 {
            // Apply everything first, so that the previous reign is known for certain.
            self.group.linearize(ATTEMPT_TIMEOUT).await.map_err(|_| self.not_minister())?;
        }
        let last = self.machine.reign();
        if last != Some((epoch, me)) {
            let time = self.context.clock.now();
            self.command(&Command::Reign { epoch, node: me, time }).await?;
        }
        if last == Some((before.reign.epoch, me)) {
            // This node was also the previous minister: it logs its soft state, even of lost
            // clients.
            let (_, files) = before.unlogged.to_settle(false);
            self.settle_files(epoch, &before, files).await?;
        }
        self.found(epoch).await?;
        self.take_ranges(epoch).await?;
        let known = self.machine.namespace().sessions(self.machine.reader());
        let known = known.map_err(|_| Refusal::Unknown)?;
        let incarnation = if before.reign.epoch == epoch {
            before.reign.incarnation.wrapping_add(1)
        } else {
            self.context.incarnation
        };
        let sessions = known.iter().copied().collect();
        self.begin_reign_state(ReignState::new(
            ReignId { epoch, incarnation },
            sessions,
            &self.context,
        ));
        self.sessions.begin(known, Instant::now());
        self.serving.store(epoch.0, Ordering::Release);
        self.began.notify_waiters();
        let accession = Accession { replica: self, epoch, is_complete: false };
        self.reclaim_all(epoch).await?;
        accession.complete();
        Ok(())
    }

    /// Creates the root directory, if this is the root ministry and it has none.
    async fn found(&self, epoch: Epoch) -> Result<(), Refusal> {
        let map = self.context.map.borrow().clone();
        let is_root =
            map.ministries.get(&self.ministry).is_some_and(|entry| entry.root == InodeId::ROOT);
        let founded = self.machine.namespace().is_founded(self.machine.reader());
        if is_root && !founded.map_err(|_| Refusal::Unknown)? {
            let time = self.context.clock.now();
            self.command(&Command::Found { epoch, time }).await?;
        }
        Ok(())
    }

    /// Adds the inode ranges of the cluster map that the ministry's state does not have yet.
    pub(super) async fn take_ranges(&self, epoch: Epoch) -> Result<(), Refusal> {
        let ranges = self.machine.namespace().ranges(self.machine.reader());
        let known = ranges.map_err(|_| Refusal::Unknown)?.list;
        let map = self.context.map.borrow().clone();
        let granted: Vec<_> = map
            .ownership
            .intervals()
            .iter()
            .filter(|interval| interval.owner == self.ministry && interval.generation == 1)
            .map(|interval| (interval.start.inode, interval.end.inode))
            .filter(|(first, _)| !known.iter().any(|(from, to)| from <= first && first < to))
            .collect();
        if !granted.is_empty() {
            self.command(&Command::AddRanges { epoch, ranges: granted }).await?;
        }
        Ok(())
    }
}
