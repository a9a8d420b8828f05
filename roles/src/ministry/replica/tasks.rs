//! The periodic tasks of a replica. They outlive the reigns, and give their work to the minister
//! that serves.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use ministry_raft::Fatal;
use ministry_types::limits::{ACCESS_SETTLE_INTERVAL, SETTLE_INTERVAL};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::Replica;

/// Interval between two rounds.
const ROUND: Duration = Duration::from_millis(200);
/// The same while the ministry has no sessions.
const IDLE_ROUND: Duration = Duration::from_secs(1);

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
            let error = self.member.machine.digests.run(self.member.context.threads).await;
            fatal.report(format!("the state of ministry {}: {error}", self.member.ministry));
        };
        tokio::join!(
            self.keep_rounds(),
            self.keep_settled(),
            self.keep_claims(),
            self.member.coordinator.run(),
            self.recover_transactions(),
            self.run_migrations(),
            self.finish_batches(),
            self.remove_trees(),
            self.publish_events(),
            self.keep_trash_expired(),
            self.follow_volumes(),
            self.expire_ephemerals(),
            self.run_cleanup(),
            self.watch_quotas(),
            self.invalidate_totals(),
            self.track_popularity(),
            digests
        );
    }

    async fn keep_rounds(&self) {
        let ministry = self.member.ministry.to_string();
        let sessions =
            metrics::gauge!("ministry_minister_sessions", "ministry" => ministry.clone());
        let clerk_lag = metrics::gauge!("ministry_minister_clerk_lag", "ministry" => ministry);
        let mut ticks = interval(ROUND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut map = self.member.context.map.clone();
        // The state and the map of the last complete round.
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
            sessions.set(self.minister().map_or(0, |minister| minister.session_count()) as f64);
            let status = self.member.group.status();
            clerk_lag.set(
                status.voters.iter().filter_map(|clerk| status.lag(*clerk)).max().unwrap_or(0)
                    as f64,
            );
            self.member.group.until_leader().await;
            let Some(minister) = self.minister() else { continue };
            let now = Some((status.applied, map.borrow_and_update().version));
            let done = tokio::select! {
                biased;
                _ = newest_epoch.changed() => {
                    ticks.reset_immediately();
                    continue;
                }
                done = minister.round(idle_at == now) => done,
            };
            match done {
                Ok(()) => idle_at = now,
                Err(refusal) => {
                    tracing::debug!(ministry = %self.member.ministry, %refusal, "maintenance failed")
                }
            }
            if idle_at == now && minister.session_count() == 0 {
                let _new_map = timeout(IDLE_ROUND, map.changed()).await.is_ok();
            }
        }
    }

    /// Runs the reclaim of each reign, and then removes its unused claims.
    async fn keep_claims(&self) {
        loop {
            let (began, last) = (self.began.notified(), self.last_minister.load_full());
            let reign = async {
                if let Some(minister) = last {
                    match minister.is_open() || minister.reclaim_all().await.is_ok() {
                        true => minister.expire_claims().await,
                        // Else nobody would be appointed in its place.
                        false => minister.resign(),
                    }
                }
                pending().await
            };
            tokio::select! {
                biased;
                () = began => {}
                () = reign => {}
            }
        }
    }

    /// Periodically logs the unlogged changes.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Changes that were not settled remain unlogged.
    async fn keep_settled(&self) {
        let mut accesses_due = Instant::now() + ACCESS_SETTLE_INTERVAL;
        let mut is_retry = false;
        loop {
            self.member.group.until_leader().await;
            let (began, last) = (self.began.notified(), self.last_minister.load_full());
            // Times of access wake nobody.
            let is_idle = !is_retry && last.as_ref().is_none_or(|last| !last.has_unlogged());
            let unsettled = async move {
                match last {
                    Some(last) => last.until_unsettled().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = unsettled => {}
                // A new reign has a new table.
                () = began => {}
                () = sleep(if is_idle { ACCESS_SETTLE_INTERVAL / 2 } else { 10 * SETTLE_INTERVAL }) => {}
            }
            is_retry = true;
            sleep(SETTLE_INTERVAL).await;
            let Some(minister) = self.minister() else { continue };
            let accesses = Instant::now() >= accesses_due;
            if accesses {
                accesses_due = Instant::now() + ACCESS_SETTLE_INTERVAL;
            }
            match minister.settle_round(accesses).await {
                Ok(()) => is_retry = false,
                Err(refusal) => {
                    tracing::debug!(ministry = %self.member.ministry, %refusal, "settling failed; retrying");
                }
            }
            minister.measure_unlogged();
        }
    }
}
