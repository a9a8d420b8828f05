//! Leads all ministries through the rounds of one attempt to take a snapshot.
//!
//! # Failure modes
//!
//! Any failure after the drain ends the attempt, and what it has saved is freed as for a deleted snapshot. The operator's
//! command or the schedule makes the next one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use ministry_roles_government::{Order, OrderReply, SnapshotOrder};
use ministry_transport::data_stream::router::DataQuestion;
use ministry_types::limits::{ATTEMPT_TIMEOUT, SESSION_TIMEOUT};
use ministry_types::snapshots::SnapshotId;
use ministry_types::{GroupRange, PgId, mutant};
use ministry_wire::data::{ALL_FILES, DataAction, DataOutcome};
use ministry_wire::snapshots::SnapshotTask;
use tokio::time::{Instant, sleep};

use super::{SnapshotManager, check_serving};

/// The longest pause of writers in a first attempt. It doubles after each failed one, until slow nodes have enough time.
const HOLD: Duration = Duration::from_secs(1);
/// Its limit. Calls that are held must still end well within `OPERATION_TIMEOUT`.
const HOLD_MAX: Duration = Duration::from_secs(16);
/// How long a minister has for a drain or a release. It outlasts a silent client.
const ROUND_TIMEOUT: Duration = ATTEMPT_TIMEOUT.saturating_mul(3);
/// How long an attempt waits for a drain, or for a group whose sync makes no progress. It outlasts a silent client.
const PATIENCE: Duration = SESSION_TIMEOUT.saturating_mul(3);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const SYNCS_AT_ONCE: usize = 64;

impl SnapshotManager {
    /// Completes or abandons an attempt. Cancel safe.
    pub(crate) async fn take(self: Arc<Self>, id: SnapshotId) {
        let began = Instant::now();
        let result = Box::pin(self.attempt(id)).await;
        let word = if result.is_ok() { "taken" } else { "failed" };
        metrics::histogram!("ministry_president_snapshot_seconds", "result" => word)
            .record(began.elapsed());
        if let Err(reason) = result {
            let order = Order::Snapshot(SnapshotOrder::Abandon(id, reason.clone()));
            // Otherwise the next round of the control loop tries again.
            let _logged_or_not = self.log.order(order, reason).await;
        }
    }

    async fn attempt(&self, id: SnapshotId) -> Result<(), String> {
        let drained = self.drain(id).await;
        // Read before the list of ministries, so that the order refuses one that is missing there.
        let (last_ministry, government) = (self.map().last_ministry, self.log.government());
        let failures = government.snapshots().failure.as_ref().map_or(0, |of| of.count);
        let began = Instant::now();
        let taken = async {
            drained?;
            if !government.handovers().is_empty() {
                return Err("a directory is being handed over to a new ministry".to_owned());
            }
            let hold = HOLD.saturating_mul(2_u32.saturating_pow(failures)).min(HOLD_MAX);
            // The calls outlast the hold and a last request to storage, so that a minister can name the cause.
            let limit = ROUND_TIMEOUT.max(hold + ATTEMPT_TIMEOUT);
            self.round(SnapshotTask::Hold(id, hold), limit).await?;
            self.round(SnapshotTask::Take(id), limit).await
        };
        taken.await.and(self.round(SnapshotTask::Release(id), ROUND_TIMEOUT).await)?;
        metrics::histogram!("ministry_president_snapshot_pause_seconds").record(began.elapsed());
        if !mutant!("snapshot-is-not-synced") {
            self.sync_all().await?;
        }
        let order =
            SnapshotOrder::Complete { id, last_ministry, verifier: government.newest_verifier() };
        match self.log.order(Order::Snapshot(order), self.completion_reason()).await {
            Ok(OrderReply::Refused(why)) => Err(why),
            Ok(_) => Ok(()),
            Err(_) => Err("the president has lost its majority".to_owned()),
        }
    }

    async fn round(&self, task: SnapshotTask, limit: Duration) -> Result<(), String> {
        let asked = self.ministries().into_iter().map(|ministry| self.ask(ministry, task, limit));
        join_all(asked).await.into_iter().collect()
    }

    async fn drain(&self, id: SnapshotId) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let drained = async {
                check_serving(&self.map())?;
                self.round(SnapshotTask::Drain(id), ROUND_TIMEOUT).await
            };
            match drained.await {
                Err(_) if began.elapsed() < PATIENCE => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }

    async fn sync_all(&self) -> Result<(), String> {
        let map = self.map();
        let groups = Vec::from_iter(map.pgs.iter().map(|(pg, _)| (pg, map.pools.range(pg))));
        let synced = stream::iter(groups).map(|(pg, range)| self.sync(pg, range));
        synced.buffer_unordered(SYNCS_AT_ONCE).try_collect().await
    }

    async fn sync(&self, pg: PgId, range: GroupRange) -> Result<(), String> {
        let (mut ticket, mut deadline) = (None, Instant::now() + PATIENCE);
        loop {
            let action = DataAction::Sync { ticket };
            let question = DataQuestion {
                shard: range.shard,
                inode: ALL_FILES,
                truncates: Vec::new(),
                action,
            };
            let answer = self.storage.ask_group(range, &question, &Bytes::new(), deadline).await;
            let answer = answer
                .map_err(|failure| format!("placement group {pg} has not synced: {failure}"))?;
            let answer =
                answer.ok_or_else(|| format!("placement group {pg} has split meanwhile"))?;
            let DataOutcome::Syncing { ticket: next, stalled } = answer.outcome else {
                return Ok(());
            };
            ticket = Some(next);
            if stalled.is_none() {
                deadline = Instant::now() + PATIENCE;
            }
        }
    }
}
