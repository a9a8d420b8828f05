//! The task that removes trees. It sleeps while no directory is detached.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::InodeId;
use tokio::time::{Instant, sleep};

use super::Replica;
use crate::ministry::minister::RemovalCursor;

/// Pause after a round that has failed, and the longest one after any other.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Number of detached directories up to which they are counted.
const COUNTED_MAX: usize = 1000;
/// Interval at which they are counted during a pass. Each count reads over those that are removed already.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

impl Replica {
    /// Cancel safe. Every step can be repeated.
    pub(super) async fn remove_trees(&self) {
        let mut cursor = RemovalCursor::default();
        let (mut count, mut counted) = (0, Instant::now());
        loop {
            let (began, minister) = (self.began.notified(), self.minister());
            let is_in_pass = count > 0 && cursor != RemovalCursor::default();
            if minister.is_none() {
                count = 0;
            } else if !is_in_pass || counted.elapsed() >= COUNT_INTERVAL {
                (count, counted) = (self.count_detached().await, Instant::now());
            }
            self.unfinished.lock().detached = count as u64;
            let Some(minister) = minister.filter(|_| count > 0) else {
                tokio::select! {
                    biased;
                    () = began => {}
                    () = self.member.machine.detached.notified() => {}
                }
                continue;
            };
            let started = Instant::now();
            let result = minister.remove_entries(&mut cursor).await;
            // Clients keep four fifths of the minister's time.
            sleep(result.map_or(PAUSE_MAX, |()| (4 * started.elapsed()).min(PAUSE_MAX))).await;
        }
    }

    async fn count_detached(&self) -> usize {
        let machine = Arc::clone(&self.member.machine);
        let list = move || machine.namespace().detached(machine.reader(), InodeId(0), COUNTED_MAX);
        // The round reports a state that cannot be read.
        self.member.context.threads.call(list).await.and_then(Result::ok).map_or(1, |all| all.len())
    }
}
