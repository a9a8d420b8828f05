//! The tasks that free orphans, purge their data, and send truncations to storage. None waits for another, or delays
//! the expiry of sessions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Replica;
use crate::ministry::minister::{CleanupKind, Minister};

/// Shortest interval between two looks for work.
const PAUSE: Duration = Duration::from_millis(200);

impl Replica {
    /// Cancel safe. Every step can be repeated.
    pub(super) async fn run_cleanup(&self) {
        let ministry = self.member.ministry.to_string();
        let queued = &metrics::gauge!("ministry_minister_orphans_queued", "ministry" => ministry);
        let orphans = self.after_changes(|minister| async move {
            let Some(minister) = minister else {
                queued.set(0.0);
                return false;
            };
            minister.release_orphans().await.inspect(|count| queued.set(*count as f64)) == Ok(0)
        });
        let storage = |kind| {
            self.after_changes(move |minister| async move {
                let Some(minister) = minister else { return false };
                minister.clean_up(kind).await.is_ok()
            })
        };
        tokio::join!(orphans, storage(CleanupKind::Purges), storage(CleanupKind::Truncations));
    }

    /// While this node leads, repeats `work` until it returns `true`, and again after each change of the state.
    async fn after_changes<F: Future<Output = bool>>(
        &self,
        work: impl Fn(Option<Arc<Minister>>) -> F,
    ) {
        let mut changes = self.member.machine.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let minister = self.minister();
            let serves = minister.is_some();
            if work(minister).await {
                let _the_sender_stays = changes.changed().await;
            } else if !serves {
                self.member.group.until_leader().await;
            }
            sleep(PAUSE).await;
        }
    }
}
