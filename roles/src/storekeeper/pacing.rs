//! Limits the rate at which this node copies data to members that are not in sync.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Spreads the copies of all tasks over time.
#[derive(Debug)]
pub(super) struct Pacing {
    /// 0: no limit.
    mib_per_second: u32,
    /// When the bytes so far are within the limit.
    paid_until: Mutex<Instant>,
}

impl Pacing {
    pub(super) fn new(mib_per_second: u32) -> Pacing {
        Pacing { mib_per_second, paid_until: Mutex::new(Instant::now()) }
    }

    /// Waits after a copy. The caller must hold no lock on the file.
    pub(super) async fn after(&self, bytes: u64) {
        if self.mib_per_second == 0 || bytes == 0 {
            return;
        }
        let seconds = bytes as f64 / f64::from(1 << 20) / f64::from(self.mib_per_second);
        let until = {
            let mut paid_until = self.paid_until.lock();
            *paid_until = Instant::now().max(*paid_until) + Duration::from_secs_f64(seconds);
            *paid_until
        };
        sleep_until(until).await;
    }
}
