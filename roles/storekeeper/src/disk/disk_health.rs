//! Watches the calls of the chunk store, to notice a disk that hangs or is slow.
//!
//! The node reports both to the president. Syncs have a longer limit and do not make a disk slow, because a sync
//! of much data may take minutes on a healthy disk.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::settings::RecoverySettings;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time over which the average is taken.
const WINDOW: Duration = Duration::from_secs(10);

/// The calls of one chunk store.
pub struct DiskHealth {
    limits: RecoverySettings,
    state: Mutex<State>,
}

struct State {
    /// Running reads and writes.
    running: usize,
    /// When the last call ended, or the first one began after a pause.
    progress: Instant,
    /// When each running sync began, oldest first.
    syncs: Vec<Instant>,
    window: Window,
    /// Start of the first of the slow windows that end with the last complete one.
    slow_since: Option<Instant>,
}

/// The reads and writes since a moment.
struct Window {
    since: Instant,
    /// Those that have ended.
    calls: u32,
    /// The time that all have spent in this window, up to `counted`. A long call counts in each window that it touches.
    time: Duration,
    counted: Instant,
}

/// A running call, until it is dropped.
pub(super) struct Call {
    health: Arc<DiskHealth>,
    began: Instant,
    is_sync: bool,
}

impl Window {
    fn new() -> Window {
        let now = Instant::now();
        Window { since: now, calls: 0, time: Duration::ZERO, counted: now }
    }
}

impl State {
    /// Adds the time of the running calls to the window. Call it before their number changes.
    fn count_until(&mut self, now: Instant) {
        self.window.time += (now - self.window.counted) * self.running as u32;
        self.window.counted = now;
    }
}

impl DiskHealth {
    pub(super) fn new(limits: RecoverySettings) -> Arc<DiskHealth> {
        let now = Instant::now();
        let state = State {
            running: 0,
            progress: now,
            syncs: Vec::new(),
            window: Window::new(),
            slow_since: None,
        };
        Arc::new(DiskHealth { limits, state: Mutex::new(state) })
    }

    /// Records the start of a call.
    pub(super) fn begin(self: &Arc<Self>, is_sync: bool) -> Call {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.count_until(now);
        if state.running == 0 {
            state.progress = now;
        }
        match is_sync {
            true => state.syncs.push(now),
            false => state.running += 1,
        }
        Call { health: Arc::clone(self), began: now, is_sync }
    }

    /// Returns the time after which a read or write counts as hanging.
    pub fn call_limit(&self) -> Duration {
        self.limits.disk_hangs_after.get()
    }

    /// Returns the time after which a sync counts as hanging.
    pub fn sync_limit(&self) -> Duration {
        self.limits.sync_hangs_after.get()
    }

    /// Returns how long the disk has been hanging: reads or writes are running and no call has ended, or one sync does
    /// not end. `None`: it works.
    pub fn stalled(&self) -> Option<Duration> {
        let state = self.state.lock();
        let sync =
            state.syncs.first().map(Instant::elapsed).filter(|time| *time >= self.sync_limit());
        let time = state.progress.elapsed();
        sync.max((state.running > 0 && time >= self.limits.disk_hangs_after.get()).then_some(time))
    }

    /// Returns how long the disk has been slow. `None`: it is fast or idle. Must be called regularly.
    pub fn slow(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        state.count_until(Instant::now());
        let is_undecided = state.window.calls == 0 && state.running > 0;
        if state.window.since.elapsed() >= WINDOW && !is_undecided {
            let Window { calls, time, .. } = std::mem::replace(&mut state.window, Window::new());
            // The window is longer if nobody has asked, and the disk may have been idle for most of it.
            let since = state.slow_since.unwrap_or(state.window.since - WINDOW);
            let slow = Duration::from_millis(self.limits.slow_disk_milliseconds.into());
            state.slow_since = (time > slow * calls).then_some(since);
        }
        state.slow_since.map(|since| state.window.since - since)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let (mut state, now) = (self.health.state.lock(), Instant::now());
        state.progress = now;
        if !self.is_sync {
            state.count_until(now);
            state.running -= 1;
            state.window.calls = state.window.calls.saturating_add(1);
        } else if let Ok(place) = state.syncs.binary_search(&self.began) {
            state.syncs.remove(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_while_its_reads_and_writes_are() {
        let health = DiskHealth::new(RecoverySettings::default());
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

    #[tokio::test(start_paused = true)]
    async fn a_disk_stays_slow_in_a_window_in_which_only_a_quick_call_ends() {
        let health = DiskHealth::new(RecoverySettings::default());
        let _long = health.begin(false);
        for seconds in [10, 20, 30] {
            tokio::time::advance(WINDOW).await;
            drop(health.begin(false));
            assert_eq!(health.slow(), Some(Duration::from_secs(seconds)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_hangs_if_a_sync_does_not_end_although_other_calls_do() {
        let health = DiskHealth::new(RecoverySettings::default());
        let after = async |seconds| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            drop(health.begin(false));
            health.stalled().map(|time| time.as_secs())
        };
        assert_eq!(after(1_000).await, None);
        let long = health.begin(true);
        assert_eq!(after(200).await, None);
        drop(health.begin(true));
        assert_eq!(after(400).await, Some(600), "a sync of a clean file proves nothing");
        drop(long);
        assert_eq!(after(0).await, None);
    }
}
