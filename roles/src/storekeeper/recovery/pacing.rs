//! Paces the copies and scrubs of a node, for [`super::levelling`].
//!
//! A setting limits the rate of copies. While the node has clients, all its copies and scrubs also take turns: they work on
//! [`BYTES_AT_ONCE`] at a time, for half of the time. So the request of a client finds little in front of it.
//!
//! # Invariants
//!
//! Work keeps its turn for a limited time. It may wait for a member that is down, or for a write that needs another copy.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Bytes that are copied or compared at the same time while the node has clients.
const BYTES_AT_ONCE: u64 = 1 << 20;
/// Smaller work counts as this many bytes.
const TURN_BYTES_MIN: u64 = 64 << 10;
/// Work that takes longer goes on without its turn.
const TURN_MAX: Duration = Duration::from_millis(50);
/// Time after a request in which the node counts as having clients.
const BUSY_FOR: Duration = Duration::from_millis(100);

/// Spreads the copies of all tasks over time.
#[derive(Debug)]
pub struct Pacing {
    /// 0: no limit.
    mib_per_second: u32,
    /// When the bytes so far are within the limit.
    paid_until: Mutex<Instant>,
    /// Until when the node counts as having clients.
    busy_until: Mutex<Instant>,
    /// One permit for each of [`BYTES_AT_ONCE`].
    turns: Semaphore,
}

impl Pacing {
    pub(super) fn new(mib_per_second: u32) -> Pacing {
        Pacing {
            mib_per_second,
            paid_until: Mutex::new(Instant::now()),
            busy_until: Mutex::new(Instant::now()),
            turns: Semaphore::new(BYTES_AT_ONCE as usize),
        }
    }

    /// Records the request of a client, also one that a master has passed on.
    pub fn note_client(&self) {
        *self.busy_until.lock() = Instant::now() + BUSY_FOR;
    }

    /// Does work on so many bytes, in its turn if the node has clients. The caller must hold no lock on the file.
    pub(super) async fn give_way<T>(&self, bytes: u64, work: impl Future<Output = T>) -> T {
        if *self.busy_until.lock() <= Instant::now() {
            return work.await;
        }
        let turn = self.turns.acquire_many(bytes.clamp(TURN_BYTES_MIN, BYTES_AT_ONCE) as u32).await;
        let (begun, mut work) = (Instant::now(), pin!(work));
        let result = match timeout(TURN_MAX, &mut work).await {
            Ok(result) => result,
            Err(_) => {
                drop(turn);
                work.await
            }
        };
        sleep(begun.elapsed()).await;
        result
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

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    const WORK: Duration = Duration::from_millis(5);

    async fn time_of_four(pacing: &Pacing, bytes: u64) -> Duration {
        let begun = Instant::now();
        join_all((0..4).map(|_| pacing.give_way(bytes, async { sleep(WORK).await }))).await;
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn large_copies_take_turns_while_there_are_clients() {
        let pacing = Pacing::new(0);
        pacing.note_client();
        assert_eq!(time_of_four(&pacing, 4096).await, 2 * WORK);
        assert_eq!(time_of_four(&pacing, BYTES_AT_ONCE).await, 8 * WORK);
        sleep(BUSY_FOR).await;
        assert_eq!(time_of_four(&pacing, BYTES_AT_ONCE).await, WORK);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_that_hangs_does_not_hold_the_others() {
        let pacing = Pacing::new(0);
        pacing.note_client();
        let hanging = pacing.give_way(BYTES_AT_ONCE, async { sleep(100 * TURN_MAX).await });
        let ((), others) = tokio::join!(biased; hanging, time_of_four(&pacing, 4096));
        assert_eq!(others, TURN_MAX + 2 * WORK);
    }
}
