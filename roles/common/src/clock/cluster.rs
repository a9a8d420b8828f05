//! The wall clock of a node, checked against those of the electors.
//!
//! # Invariants
//!
//! What other clocks have shown is carried forward with the monotonic clock. So a jump of this machine's clock is
//! corrected at its first use, without a message.
//!
//! Only recent readings from after the last jump confirm a time. Older ones still correct it.
//!
//! # Failure modes
//!
//! While the clocks that are known are no majority, or a wrong one is needed for it, the machine's clock is used. When all
//! clocks jump, the old time goes on until the others have answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ministry_raft::Suspensions;
use ministry_types::{NodeId, Timestamp, mutant};
use ministry_wire::checkup::ClockState;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::Clock;
use super::comparison::{Majority, agree};

/// Age up to which a reading confirms a time.
const CONFIRMS_FOR: Duration = Duration::from_secs(15);
/// How long a difference must last before it is reported. Clocks that are all set do not jump at the same moment.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// Longest wait for the first comparison.
const FIRST_WAIT_MAX: Duration = Duration::from_millis(500);
/// Longest wait after a jump. The caller must still get its answer.
const SETTLED_WAIT_MAX: Duration = Duration::from_millis(1500);

/// The time that an elector has told, and when.
pub type Reading = (Timestamp, Instant);

/// The result of the last comparison.
#[derive(Debug, Clone, Copy)]
pub struct Comparison {
    at: Instant,
    /// The machine's clock at that moment.
    own: Timestamp,
    /// When that clock last jumped, or the node started.
    steady_since: Instant,
    /// Whether further answers are not needed: all electors have answered, or a majority that agrees.
    is_complete: bool,
    known: Option<Majority>,
    recent: Option<Majority>,
    state: ClockState,
    /// Since when the clocks have shown a worse state than the reported one.
    doubted_since: Option<Instant>,
}

impl Comparison {
    /// Returns what tasks wait for.
    fn progress(&self) -> impl PartialEq {
        (self.is_complete, self.recent.is_some(), self.doubted_since, self.steady_since)
    }
}

fn nanoseconds(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

fn later(time: Timestamp, by: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(nanoseconds(by)))
}

/// The clock that the roles of a node use.
pub struct ClusterClock {
    machine: Arc<dyn Clock>,
    suspensions: Suspensions,
    last: watch::Sender<Comparison>,
    /// Notified when a comparison is needed at once.
    pub wanted: Notify,
}

impl Clock for ClusterClock {
    fn now(&self) -> Timestamp {
        let (own, last) = (self.machine.now(), *self.last.borrow());
        let age = last.at.elapsed();
        if self.has_jumped(own, &last) {
            self.wanted.notify_one();
            // Then it is the monotonic clock that has missed something.
            if self.suspensions.awake_for() <= age {
                return own;
            }
        }
        last.known.map_or(own, |known| known.after(nanoseconds(age)).correct(own))
    }

    fn confirmed_now(&self) -> Option<Timestamp> {
        let (own, last) = (self.machine.now(), *self.last.borrow());
        if mutant!("unconfirmed-clock-expires") {
            return Some(own);
        }
        let recent = last.recent.filter(|_| !self.has_jumped(own, &last))?;
        recent.after(nanoseconds(last.at.elapsed())).confirm(own)
    }
}

impl ClusterClock {
    /// Creates a clock that no other node has confirmed yet.
    pub fn new(machine: Arc<dyn Clock>) -> ClusterClock {
        let at = Instant::now();
        let last = watch::Sender::new(Comparison {
            at,
            own: machine.now(),
            steady_since: at,
            is_complete: false,
            known: None,
            recent: None,
            state: ClockState::Unknown,
            doubted_since: None,
        });
        ClusterClock { machine, suspensions: Suspensions::new(), last, wanted: Notify::new() }
    }

    /// Returns what the machine's clock shows.
    pub fn uncorrected(&self) -> Timestamp {
        self.machine.now()
    }

    /// Returns how the machine's clock compares.
    pub fn state(&self) -> ClockState {
        self.last.borrow().state
    }

    /// Returns a receiver that is notified when the comparison begins or ends to confirm a time.
    pub fn confirmations(&self) -> watch::Receiver<Comparison> {
        self.last.subscribe()
    }

    /// Waits a moment for the first comparison, so that a node that has just started stamps nothing with a wrong time.
    /// Cancel safe.
    pub async fn compared(&self) {
        if !self.last.borrow().is_complete {
            self.wanted.notify_one();
            let mut last = self.last.subscribe();
            let first = last.wait_for(|last| last.is_complete);
            let _complete_or_not = timeout(FIRST_WAIT_MAX, first).await.is_ok();
        }
    }

    /// As [`ClusterClock::compared`], and after a jump also waits a moment for the other clocks to follow. Cancel safe.
    pub async fn settled(&self) {
        let is_settled = |last: &Comparison| {
            last.is_complete
                && last.doubted_since.is_none()
                && !self.has_jumped(self.machine.now(), last)
        };
        let mut last = self.last.subscribe();
        if !is_settled(&last.borrow()) {
            self.wanted.notify_one();
            let _settled_or_not =
                timeout(SETTLED_WAIT_MAX, last.wait_for(is_settled)).await.is_ok();
        }
    }

    fn has_jumped(&self, own: Timestamp, last: &Comparison) -> bool {
        !agree(own, later(last.own, last.at.elapsed()))
    }

    /// Returns whether the electors should be asked again soon.
    pub fn is_unsettled(&self) -> bool {
        let last = self.last.borrow();
        last.recent.is_none() || last.doubted_since.is_some()
    }

    /// Compares the machine's clock with the readings of the other electors.
    pub fn compare(
        &self,
        me: NodeId,
        electors: &BTreeSet<NodeId>,
        readings: &BTreeMap<NodeId, Reading>,
    ) {
        let (own, at, last) = (self.machine.now(), Instant::now(), *self.last.borrow());
        let steady_since = if self.has_jumped(own, &last) { at } else { last.steady_since };
        let reading = |node: &NodeId| match *node == me {
            true => Some((own, at)),
            false => readings.get(node).copied(),
        };
        let answers: Vec<Reading> = electors.iter().filter_map(reading).collect();
        let awake = self.suspensions.awake_for();
        let majority = |age_max: Duration| {
            let young = answers.iter().filter(|(_, read)| at - *read <= age_max.min(awake));
            Majority::of(
                young.map(|(time, read)| later(*time, at - *read)).collect(),
                electors.len(),
            )
        };
        let (known, recent) =
            (majority(Duration::MAX), majority(CONFIRMS_FOR.min(at - steady_since)));
        let found = known.map_or(ClockState::Unknown, |known| known.judge(own));
        // The first answers after a start need not be the whole picture.
        let is_worse = matches!(
            (last.state, found),
            (
                ClockState::Right,
                ClockState::Wrong { .. } | ClockState::Disputed | ClockState::Unknown
            ) | (ClockState::Unknown, ClockState::Disputed)
        );
        let doubted_since = Some(last.doubted_since.unwrap_or(at))
            .filter(|since| is_worse && at - *since < REPORTED_AFTER);
        let state = if doubted_since.is_some() { last.state } else { found };
        let is_complete = !matches!(found, ClockState::Unknown | ClockState::Disputed)
            || (!electors.is_empty() && answers.len() == electors.len());
        self.last.send_if_modified(|stored| {
            *stored = Comparison {
                at,
                own,
                steady_since,
                is_complete,
                known,
                recent,
                state,
                doubted_since,
            };
            stored.progress() != last.progress()
        });
        announce(last.state, state);
        let ahead = known.map_or(0, |known| own.0.saturating_sub(known.nearest(own).0));
        metrics::gauge!("ministry_node_clock_ahead_seconds").set(ahead as f64 / 1e9);
    }
}

fn announce(before: ClockState, state: ClockState) {
    let differs = |state| matches!(state, ClockState::Wrong { .. } | ClockState::Disputed);
    metrics::gauge!("ministry_node_clock_differs").set(u8::from(differs(state)));
    match state {
        _ if std::mem::discriminant(&before) == std::mem::discriminant(&state) => {}
        ClockState::Wrong { ahead_seconds } => {
            tracing::warn!(
                ahead_seconds,
                "the clock of this machine differs from the majority: set it"
            );
        }
        ClockState::Disputed => tracing::warn!("no majority of the electors agrees on the time"),
        ClockState::Right if differs(before) => {
            tracing::info!("the clock agrees with the majority")
        }
        ClockState::Right | ClockState::Unknown => {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use tokio::time::advance;

    use super::*;

    const DAY: i64 = 24 * 3600;

    /// A clock that is ahead by so many seconds.
    struct Machine(Instant, AtomicI64);

    impl Clock for Machine {
        fn now(&self) -> Timestamp {
            later(Timestamp::new(self.1.load(Ordering::Relaxed), 0), self.0.elapsed())
        }
    }

    /// Node 0 of three electors.
    struct Rig {
        machine: Arc<Machine>,
        clock: ClusterClock,
        readings: BTreeMap<NodeId, Reading>,
    }

    impl Rig {
        fn new(ahead: i64) -> Rig {
            let machine = Arc::new(Machine(Instant::now(), ahead.into()));
            let clock = ClusterClock::new(Arc::clone(&machine) as Arc<dyn Clock>);
            Rig { machine, clock, readings: BTreeMap::new() }
        }

        fn time(&self, ahead: i64) -> Timestamp {
            later(Timestamp::new(ahead, 0), self.machine.0.elapsed())
        }

        /// Hears other nodes, whose clocks are ahead by so many seconds.
        fn hear(&mut self, clocks: &[(u8, i64)]) {
            for (node, ahead) in clocks {
                let reading = (self.time(*ahead), Instant::now());
                self.readings.insert(NodeId([*node; 32]), reading);
            }
            let electors = [0, 1, 2].map(|node| NodeId([node; 32])).into();
            self.clock.compare(NodeId([0; 32]), &electors, &self.readings);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_expires_before_a_majority_confirms_the_time() {
        let mut rig = Rig::new(8 * DAY);
        assert_eq!(rig.clock.confirmed_now(), None);
        rig.hear(&[]);
        assert_eq!(rig.clock.confirmed_now(), None);
        rig.hear(&[(1, 0)]);
        assert_eq!(rig.clock.confirmed_now(), Some(rig.time(0)));
        rig.hear(&[(2, 0)]);
        assert_eq!(rig.clock.confirmed_now(), None);
        assert_eq!(rig.clock.state(), ClockState::Wrong { ahead_seconds: 8 * DAY });
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_is_corrected_at_once_and_reported_if_it_lasts() {
        for jump in [8 * DAY, -8 * DAY] {
            let mut rig = Rig::new(0);
            rig.hear(&[(1, 0), (2, 0)]);
            advance(Duration::from_secs(1)).await;
            rig.machine.1.store(jump, Ordering::Relaxed);
            assert_eq!((rig.clock.now(), rig.clock.confirmed_now()), (rig.time(0), None));
            rig.hear(&[(1, 0), (2, 0)]);
            assert_eq!(rig.clock.state(), ClockState::Right);
            advance(REPORTED_AFTER).await;
            rig.hear(&[]);
            assert_eq!(rig.clock.state(), ClockState::Wrong { ahead_seconds: jump });
            rig.hear(&[(1, jump)]);
            assert_eq!(rig.clock.state(), ClockState::Right);
            assert_eq!(rig.clock.confirmed_now(), Some(rig.time(jump)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_wrong_clock_does_not_confirm_the_next_one() {
        let mut rig = Rig::new(0);
        rig.hear(&[(1, 8 * DAY), (2, 0)]);
        advance(Duration::from_secs(1)).await;
        rig.machine.1.store(8 * DAY, Ordering::Relaxed);
        rig.hear(&[]);
        assert_eq!(rig.clock.confirmed_now(), None);
        rig.hear(&[(2, 0)]);
        assert_eq!(rig.clock.confirmed_now(), Some(rig.time(0)));
    }
}
