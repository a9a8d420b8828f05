//! The task that drives the recovery of transactions. It sleeps while there are none.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::transactions::LockNumber;
use ministry_wire::node::TransactionLockReport;
use tokio::time::{Instant, sleep};

use super::Replica;

/// Pause between two rounds. A lock that two rounds find is inquired about.
const ROUND: Duration = Duration::from_millis(100);

impl Replica {
    /// # Cancel safety
    ///
    /// Cancel safe. Every step can be repeated.
    pub(super) async fn recover_transactions(&self) {
        let ministry = self.member.ministry;
        let oldest = metrics::gauge!("ministry_minister_transaction_lock_age_seconds",
            "ministry" => ministry.to_string());
        let mut tables = self.member.machine.transactions.subscribe();
        let mut seen = BTreeMap::<LockNumber, Instant>::new();
        while tables.wait_for(|table| !table.is_empty() || !seen.is_empty()).await.is_ok() {
            sleep(ROUND).await;
            let (table, mut old) = (tables.borrow().clone(), Vec::new());
            let minister = self.minister();
            let before = std::mem::take(&mut seen);
            for lock in if minister.is_some() { table.locks() } else { &[] } {
                let since = before.get(&lock.number).copied();
                old.extend(since.map(|_| lock.id));
                seen.insert(lock.number, since.unwrap_or_else(Instant::now));
            }
            let first = table.locks().first().and_then(|lock| {
                Some(TransactionLockReport {
                    age: seen.get(&lock.number)?.elapsed(),
                    coordinator: lock.id.coordinator,
                    inodes: lock.set.inodes.iter().copied().collect(),
                })
            });
            oldest.set(first.as_ref().map_or(0.0, |lock| lock.age.as_secs_f64()));
            self.unfinished.lock().lock = first;
            let Some(minister) = minister else { continue };
            let (completed, released) =
                tokio::join!(minister.complete_commits(), minister.release_abandoned(old));
            if let Err(refusal) = completed.and(released) {
                tracing::debug!(%ministry, %refusal, "transactions are not recovered yet");
            }
        }
    }
}
