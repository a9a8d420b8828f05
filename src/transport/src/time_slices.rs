//! Gives the requests of clients a lower priority than the other tasks of a node.
//!
//! Tokio runs ready tasks in order. With thousands of ready requests, each step of a heartbeat or
//! a commit would wait for all of them, and a busy node would count as dead. So [`crate::serve_in_slices`] runs its tasks
//! through [`TimeSlices`]. After each [`SLICE`] of their work, the runtime runs its other tasks and
//! polls its sockets. Seastar's scheduling groups serve the same purpose.
//!
//! # Invariants
//!
//! * Tasks get their turns in the order in which they became ready.
//! * A task has its turn only for one poll, so tasks may wait for each other.
//! * Tasks wait only for other ready tasks, never for a timer.
//!
//! # Failure modes
//!
//! A single poll is not interrupted. On a paused clock, work takes no time, and no slice ends.

use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Work between two pauses. A pause costs one system call.
pub(crate) const SLICE: Duration = Duration::from_millis(2);
/// A slice is as long as the pause before it, up to this limit. Otherwise file data could take nearly all the time.
const SLICE_MAX: Duration = Duration::from_millis(10);
/// A wait for a turn that counts as congestion.
const CONGESTED_FROM: Duration = Duration::from_millis(100);

/// The share of a runtime's time that tasks of low priority have.
#[derive(Debug)]
pub struct TimeSlices {
    /// One permit for each thread of the runtime.
    turns: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The rest of the slice, for all threads together.
    left: Duration,
    /// The wait for the last turn.
    delay: Duration,
    /// End of the last long wait for a turn.
    congested: Option<Instant>,
}

impl TimeSlices {
    /// Creates the slices of the current runtime.
    ///
    /// # Panics
    ///
    /// Panics outside of a runtime.
    pub fn of_current_runtime() -> TimeSlices {
        let threads = Handle::current().metrics().num_workers();
        let state = Mutex::new(State { left: SLICE, delay: Duration::ZERO, congested: None });
        TimeSlices { turns: Semaphore::new(threads), state }
    }

    /// Runs `work` with low priority. It must be the whole of its task, and must not call this function itself.
    ///
    /// # Cancel safety
    ///
    /// As safe as `work`.
    pub(crate) async fn run<F: Future + Unpin>(&self, mut work: F) -> F::Output {
        let mut next_turn = std::pin::pin!(self.turn());
        std::future::poll_fn(|context| -> Poll<F::Output> {
            let _turn = ready!(next_turn.as_mut().poll(context));
            next_turn.set(self.turn());
            let began = Instant::now();
            let polled = Pin::new(&mut work).poll(context);
            let mut state = self.state.lock();
            state.left = state.left.saturating_sub(began.elapsed());
            polled
        })
        .await
    }

    /// Returns whether a task has lately waited a tenth of a second for its turn. Requests may be unread then.
    pub fn was_congested_within(&self, time: Duration) -> bool {
        self.state.lock().congested.is_some_and(|at| at.elapsed() < time)
    }

    /// Returns how long the last task has waited for its turn.
    pub fn delay(&self) -> Duration {
        self.state.lock().delay
    }

    async fn turn(&self) -> SemaphorePermit<'_> {
        let (turn, delay) = match self.turns.try_acquire() {
            Ok(turn) => (turn, Duration::ZERO),
            Err(_) => {
                let began = Instant::now();
                let turn = self.turns.acquire().await.expect("the semaphore is never closed");
                (turn, began.elapsed())
            }
        };
        if self.begin_turn(delay).is_zero() {
            let began = Instant::now();
            // With the permit, so that no other task of low priority uses the pause.
            tokio::task::yield_now().await;
            self.state.lock().left = began.elapsed().clamp(SLICE, SLICE_MAX);
        }
        turn
    }

    /// Records the wait for a turn. Returns the rest of the slice.
    fn begin_turn(&self, delay: Duration) -> Duration {
        let mut state = self.state.lock();
        state.delay = delay;
        if delay >= CONGESTED_FROM {
            state.congested = Some(Instant::now());
        }
        state.left
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn another_task_overtakes_ready_tasks_of_low_priority() {
        let slices = Arc::new(TimeSlices::of_current_runtime());
        let (done, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        for number in 0..30 {
            let (slices, done) = (Arc::clone(&slices), Arc::clone(&done));
            let work = Box::pin(async move {
                let began = Instant::now();
                while began.elapsed() < SLICE {}
                assert_eq!(done.fetch_add(1, Ordering::Relaxed), number);
            });
            tasks.spawn(async move { slices.run(work).await });
        }
        let before = tokio::spawn(async move { done.load(Ordering::Relaxed) }).await.unwrap();
        assert_eq!(before, 1);
        tasks.join_all().await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_wait_counts_as_congestion_and_only_for_a_time() {
        let (slices, lately) = (TimeSlices::of_current_runtime(), Duration::from_secs(5));
        for (wait, is_congested) in [(SLICE_MAX, false), (CONGESTED_FROM, true)] {
            let turn = slices.turn().await;
            let other = async {
                tokio::time::sleep(wait).await;
                drop(turn);
            };
            tokio::join!(other, slices.run(std::future::ready(())));
            assert_eq!(slices.delay(), wait);
            assert_eq!(slices.was_congested_within(lately), is_congested);
        }
        tokio::time::sleep(lately).await;
        assert!(!slices.was_congested_within(lately));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_waits_does_not_keep_its_turn() {
        let slices = Arc::new(TimeSlices::of_current_runtime());
        let (theirs, (send, receive)) = (Arc::clone(&slices), oneshot::channel());
        tokio::spawn(async move { theirs.run(Box::pin(async { send.send(()) })).await });
        tokio::time::timeout(Duration::from_secs(1), slices.run(receive)).await.unwrap().unwrap();
    }
}
