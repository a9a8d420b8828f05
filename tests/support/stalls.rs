//! Measures how long the machine stood still. Tests with time limits add this time, because the host can
//! stop a virtual machine for seconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(10);
/// Shorter delays are usual.
const STALL_MIN: Duration = Duration::from_millis(50);

/// Watches until it is dropped.
#[derive(Debug)]
pub struct Stalls {
    stop: Arc<AtomicBool>,
    /// Total of the thread that stood still longest, in nanoseconds.
    total: Arc<AtomicU64>,
}

impl Stalls {
    /// Begins to watch, with one thread for each core.
    pub fn watch() -> Stalls {
        let stalls = Stalls { stop: Arc::default(), total: Arc::default() };
        for _ in 0..std::thread::available_parallelism().map_or(1, |cores| cores.get()) {
            let (stop, total) = (Arc::clone(&stalls.stop), Arc::clone(&stalls.total));
            std::thread::spawn(move || {
                let mut mine = 0;
                while !stop.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    // Sleep: a late awakening shows a stall.
                    std::thread::sleep(TICK);
                    let late = began.elapsed().saturating_sub(TICK);
                    if late > STALL_MIN {
                        mine += late.as_nanos() as u64;
                        total.fetch_max(mine, Ordering::Relaxed);
                    }
                }
            });
        }
        stalls
    }

    /// Returns how long the machine has stood still since the beginning.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total.load(Ordering::Relaxed))
    }

    /// Requires that something took less than `limit`, plus the time for which the machine has stood still.
    #[track_caller]
    pub fn assert_below(&self, took: Duration, limit: Duration, what: &str) {
        let stalls = self.total();
        assert!(
            took < limit + stalls,
            "{what} took {took:?}, with {limit:?} allowed and {stalls:?} of stalls"
        );
    }
}

impl Drop for Stalls {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
