//! Frees what suspended sessions keep, when their time is over. It has no timer while there are none.

use std::cmp::Reverse;
use std::time::Duration;

use metrics::Gauge;
use ministry_namespace::SuspensionStep;
use ministry_types::limits::{SUSPENDED_LOCKS_TIMEOUT, SUSPENSIONS_PER_MINISTRY_MAX};
use tokio::time::sleep;

use crate::minister::Minister;
use crate::runner::{Backoff, Failure, Job, JobGauge, Step};

const LOOK_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct SuspensionExpiry<'a> {
    minister: &'a Minister,
    is_empty: bool,
    awaited: JobGauge<'a>,
}

impl<'a> SuspensionExpiry<'a> {
    pub fn new(minister: &'a Minister, awaited: &'a Gauge) -> Self {
        SuspensionExpiry { minister, is_empty: false, awaited: JobGauge(awaited) }
    }
}

impl Job for SuspensionExpiry<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(LOOK_PAUSE));

    async fn step(&mut self) -> Result<Step, Failure> {
        let (minister, node) = (self.minister, &self.minister.member.context);
        let mut all = minister.scan(|namespace, state| namespace.suspensions(state)).await?;
        all.sort_by_key(|(_, of)| (of.is_inherited, Reverse(of.since)));
        self.is_empty = all.is_empty();
        self.awaited.set(all.partition_point(|(_, of)| !of.is_inherited) as f64);
        for (rank, (session, of)) in all.into_iter().enumerate() {
            let age = Duration::from_nanos(node.clock.now().0.abs_diff(of.since.0));
            if rank >= SUSPENSIONS_PER_MINISTRY_MAX
                || age >= SUSPENDED_LOCKS_TIMEOUT.max(node.silent_grace)
            {
                minister.log_suspension(session, SuspensionStep::End).await?;
            } else if of.is_in_grace && (age >= node.silent_grace || node.disk.is_short()) {
                minister.log_suspension(session, SuspensionStep::EndGrace).await?;
            }
        }
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        if self.is_empty {
            self.minister.sessions.suspended.notified().await;
        }
        sleep(LOOK_PAUSE).await;
    }
}
