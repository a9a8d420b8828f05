//! Periodically logs the unlogged changes.

use std::time::Duration;

use ministry_namespace::Command;
use ministry_transport::hold_points;
use ministry_types::InodeId;
use ministry_types::limits::{ACCESS_SETTLE_INTERVAL, SETTLE_INTERVAL};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::runner::{Failure, Job, Step};

pub(crate) struct Settler<'a> {
    minister: &'a Minister,
    accesses_due: Instant,
    /// The longest wait for an unlogged write, or for a change with an unknown outcome.
    wait: Duration,
}

impl<'a> Settler<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let accesses_due = Instant::now() + ACCESS_SETTLE_INTERVAL;
        Settler { minister, accesses_due, wait: Duration::ZERO }
    }

    /// Logs the writes made so far, and with `accesses` also access times.
    pub async fn round(&self, accesses: bool) -> Result<(), Refusal> {
        let changes = self.minister.reign.leases.take_doubtful();
        if !changes.is_empty() {
            let barrier =
                self.minister.member.command(&Command::barrier(self.minister.reign.epoch)).await;
            self.minister.reign.leases.resolved(changes, barrier.is_ok());
            barrier?;
        }
        let doubtful = self.minister.reign.unlogged.take_doubtful();
        if !doubtful.is_empty() {
            let resolved = self.resolve(&doubtful).await;
            self.minister.reign.unlogged.resolved(doubtful, resolved.is_ok());
            resolved?;
        }
        let (until, files) = self.minister.reign.unlogged.to_settle(accesses);
        self.minister.writes.settle_files(files).await?;
        self.minister.reign.unlogged.settled(until);
        Ok(())
    }

    /// Settles files after changes with an unknown outcome, before they accept writes again. Such a
    /// change may have been applied together with the unlogged changes that are still in memory. A
    /// write that builds on those would undo it.
    async fn resolve(&self, doubtful: &[InodeId]) -> Result<(), Refusal> {
        self.minister.member.command(&Command::barrier(self.minister.reign.epoch)).await?;
        self.minister.writes.settle_files(doubtful.iter().copied()).await
    }
}

impl Job for Settler<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        hold_points::pass_for("settling-", self.minister.member.ministry).await;
        let accesses = Instant::now() >= self.accesses_due;
        if accesses {
            self.accesses_due = Instant::now() + ACCESS_SETTLE_INTERVAL;
        }
        let settled = self.round(accesses).await;
        let unlogged = &self.minister.reign.unlogged;
        metrics::gauge!("ministry_minister_unlogged_files").set(unlogged.files() as f64);
        metrics::gauge!("ministry_minister_unlogged_bytes").set(unlogged.bytes() as f64);
        // Times of access wake nobody.
        let is_idle = settled.is_ok() && !self.minister.writes.has_unlogged();
        self.wait = if is_idle { ACCESS_SETTLE_INTERVAL / 2 } else { 10 * SETTLE_INTERVAL };
        settled?;
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        tokio::select! {
            biased;
            () = self.minister.reign.unlogged.dirty() => {}
            () = self.minister.reign.leases.doubted() => {}
            () = sleep(self.wait) => {}
        }
        sleep(SETTLE_INTERVAL).await;
    }
}
