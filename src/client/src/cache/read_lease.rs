//! The read lease of a session: until when its caches can be used. See `docs/design/leases.md`.
//!
//! # Invariants
//!
//! While it runs, this client has confirmed the recall of each change that others have made. After a lapse, the
//! caches stay but can be outdated. So an answer counts only if the lease ran without a gap while it was made.

use std::sync::Arc;
use std::time::Duration;

use ministry_transport::trace::{self, Stage};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::session_lease::LeaseClock;

/// Unused part of the lease, for clocks of different speed.
const MARGIN: Duration = Duration::from_millis(25);
/// Most that can be left of a lease.
pub(crate) const LONGEST: Duration = ministry_types::limits::READ_LEASE.saturating_sub(MARGIN);
/// What should be left of a lease when the next one arrives.
const RESERVE: Duration = Duration::from_millis(125);
/// Usual pause between renewals.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Shortest one. On a slow link, several are under way.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// After so many renewals in a row that came too late, calls do not wait for the next one.
const LATE_MAX: u32 = 3;

/// Identifies a time in which the lease has no gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period(u64);

/// The read lease of one session.
#[derive(Debug)]
pub(crate) struct ReadLease {
    clock: Arc<dyn LeaseClock>,
    state: Mutex<State>,
    wanted: Notify,
    answered: Notify,
}

#[derive(Debug, Default)]
struct State {
    ends: Duration,
    lapses: u64,
    /// When the last renewal was requested, and the pause before the next one.
    requested: Duration,
    pause: Duration,
    /// No reply has come since that request.
    is_awaited: bool,
    late: u32,
}

impl ReadLease {
    pub fn new(clock: Arc<dyn LeaseClock>) -> ReadLease {
        ReadLease { clock, state: Mutex::default(), wanted: Notify::new(), answered: Notify::new() }
    }

    /// Returns how long it still runs.
    pub fn left(&self) -> Duration {
        self.state.lock().ends.saturating_sub(self.clock.now())
    }

    /// Returns the present period, without a renewal: a miss needs none. `None`: the lease has lapsed.
    pub fn period(&self) -> Option<Period> {
        let state = self.state.lock();
        (self.clock.now() < state.ends).then_some(Period(state.lapses))
    }

    /// Records a use of the caches, and has the lease renewed ahead. `None`: it has lapsed.
    fn begin_use(&self) -> Option<Period> {
        let (mut state, now) = (self.state.lock(), self.clock.now());
        let runs = now < state.ends;
        let is_missing = !runs && !state.is_awaited && state.late < LATE_MAX;
        if is_missing || now >= state.requested + state.pause.max(PAUSE_MIN) {
            (state.requested, state.is_awaited) = (now, true);
            self.wanted.notify_one();
        }
        runs.then_some(Period(state.lapses))
    }

    /// As [`ReadLease::begin_use`], but waits for a renewal. `None`: renewals fail, so the caller asks the minister.
    pub async fn await_use(&self) -> Option<Period> {
        loop {
            let answered = self.answered.notified();
            let period = self.begin_use();
            if period.is_some() || self.state.lock().late >= LATE_MAX {
                return period;
            }
            let _waiting = trace::waiting(Stage::Minister);
            answered.await;
        }
    }

    /// Returns whether the lease has run without a gap since [`ReadLease::period`]. This counts as a use.
    pub fn has_lasted(&self, period: Option<Period>) -> bool {
        period.is_some() && self.begin_use() == period
    }

    /// Waits until a renewal must be sent. Returns the time for [`ReadLease::renewed`]. Cancel safe.
    pub async fn renewal_due(&self) -> Duration {
        self.wanted.notified().await;
        self.clock.now()
    }

    /// Records the result of a renewal. `lasts` is zero after a failure.
    pub fn renewed(&self, sent: Duration, lasts: Duration) {
        let (mut state, now) = (self.state.lock(), self.clock.now());
        state.lapses += u64::from(now >= state.ends);
        state.ends = state.ends.max(sent + lasts.saturating_sub(MARGIN));
        state.is_awaited = false;
        (state.late, state.pause) = if lasts.is_zero() {
            (LATE_MAX, PAUSE_MIN)
        } else if now >= state.ends {
            (LATE_MAX.min(state.late + 1), PAUSE_MAX)
        } else {
            (0, PAUSE_MAX.min((state.ends - now).saturating_sub(RESERVE)))
        };
        drop(state);
        self.answered.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ministry_types::limits::READ_LEASE;

    use super::*;
    use crate::cluster::session_lease::tests::HandClock;

    fn renew(lease: &ReadLease, clock: &HandClock, round_trip: Duration) {
        let sent = lease.renewal_due().now_or_never().expect("a call has requested it");
        clock.advance(round_trip);
        lease.renewed(sent, READ_LEASE);
    }

    #[test]
    fn an_answer_from_before_a_lapse_does_not_count_after_the_renewal() {
        let clock = Arc::new(HandClock::default());
        let lease = ReadLease::new(clock.clone());
        assert_eq!(lease.begin_use(), None);
        renew(&lease, &clock, MARGIN);
        assert_eq!(lease.left(), READ_LEASE - 2 * MARGIN, "it runs from the sending");
        let before = lease.begin_use();
        assert!(lease.has_lasted(before));
        clock.advance(lease.left());
        assert!(!lease.has_lasted(before) && lease.begin_use().is_none());
        renew(&lease, &clock, MARGIN);
        assert!(!lease.has_lasted(before) && lease.has_lasted(lease.begin_use()));
    }

    #[test]
    fn calls_stop_waiting_for_renewals_that_come_too_late() {
        let clock = Arc::new(HandClock::default());
        let lease = ReadLease::new(clock.clone());
        for _ in 0..LATE_MAX {
            assert_eq!(lease.await_use().now_or_never(), None);
            renew(&lease, &clock, READ_LEASE);
        }
        assert_eq!(lease.await_use().now_or_never(), Some(None));
        renew(&lease, &clock, MARGIN);
        assert!(lease.begin_use().is_some());
    }
}
