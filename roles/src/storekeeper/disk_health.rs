//! Watches the calls of the chunk store, to notice a disk that hangs or is slow.
//!
//! The node reports both to the president. Only reads and writes are timed, because a sync of much data
//! may take minutes on a healthy disk.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Average time of reads and writes from which on a disk is slow.
const SLOW_CALL: Duration = Duration::from_millis(500);
/// Time over which the average is taken.
const WINDOW: Duration = Duration::from_secs(10);

/// The calls of one chunk store.
pub(super) struct DiskHealth {
    hangs_after: Duration,
    state: Mutex<State>,
}

struct State {
    /// Running reads and writes.
    running: usize,
    /// When the last call ended, or the first one began after a pause.
    progress: Instant,
    window: Window,
    /// Start of the first of the slow windows that end with the last complete one.
    slow_since: Option<Instant>,
}

/// The reads and writes that have ended since a moment.
struct Window {
    since: Instant,
    calls: u32,
    time: Duration,
}

/// A running call, until it is dropped.
pub(super) struct Call {
    health: Arc<DiskHealth>,
    /// `None` for a sync.
    began: Option<Instant>,
}

impl Window {
    fn new() -> Window {
        Window { since: Instant::now(), calls: 0, time: Duration::ZERO }
    }
}

impl DiskHealth {
    pub(super) fn new(hangs_after: Duration) -> Arc<DiskHealth> {
        let state =
            State { running: 0, progress: Instant::now(), window: Window::new(), slow_since: None };
        Arc::new(DiskHealth { hangs_after, state: Mutex::new(state) })
    }

    /// Records the start of a call.
    pub(super) fn begin(self: &Arc<Self>, is_sync: bool) -> Call {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if state.running == 0 {
            state.progress = now;
        }
        state.running += usize::from(!is_sync);
        Call { health: Arc::clone(self), began: (!is_sync).then_some(now) }
    }

    /// Returns how long the disk has been hanging: reads or writes are running, and no call has ended.
    /// `None`: it works.
    pub(super) fn stalled(&self) -> Option<Duration> {
        let state = self.state.lock();
        let time = state.progress.elapsed();
        (state.running > 0 && time >= self.hangs_after).then_some(time)
    }

    /// Returns how long the disk has been slow. `None`: it is fast or idle. Must be called regularly.
    pub(super) fn slow(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        let is_undecided = state.window.calls == 0 && state.running > 0;
        if state.window.since.elapsed() >= WINDOW && !is_undecided {
            let Window { calls, time, .. } = std::mem::replace(&mut state.window, Window::new());
            // The window is longer if nobody has asked, and the disk may have been idle for most of it.
            let since = state.slow_since.unwrap_or(state.window.since - WINDOW);
            state.slow_since = (time > SLOW_CALL * calls).then_some(since);
        }
        state.slow_since.map(|since| state.window.since - since)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let (mut state, now) = (self.health.state.lock(), Instant::now());
        state.progress = now;
        if let Some(began) = self.began {
            state.running -= 1;
            state.window.calls = state.window.calls.saturating_add(1);
            state.window.time += now - began;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_while_its_reads_and_writes_are() {
        let health = DiskHealth::new(Duration::from_secs(20));
        let work = async |calls, millis, is_sync| {
            for _ in 0..calls {
                let call = health.begin(is_sync);
                tokio::time::advance(Duration::from_millis(millis)).await;
                drop(call);
                health.slow();
            }
            health.slow().map(|time| time.as_secs())
        };
        assert_eq!(work(200, 100, false).await, None);
        assert_eq!(work(30, 1_000, false).await, Some(30));
        assert_eq!(work(100, 100, false).await, None, "it has recovered");
        assert_eq!(work(10, 1_000, false).await, Some(10));
        assert_eq!(work(2, 10_000, true).await, None, "syncs do not count");
    }
}
