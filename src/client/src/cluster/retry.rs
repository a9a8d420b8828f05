//! Outcomes of an attempt, and waits between attempts.
//!
//! An attempt has one of three outcomes: done, not done, or unknown. After *not done*, a change can
//! be sent again under a new request id. After *unknown*, it must keep its request id, because the
//! change may have been executed and only its reply lost.

use std::time::Duration;

use ministry_types::{FsError, MapVersion};
use ministry_wire::minister::ReignId;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;

/// Outcome of one attempt.
#[derive(Debug)]
pub(crate) enum Attempt<T> {
    /// The server has answered.
    Done(T),
    /// This attempt has certainly changed nothing.
    NotDone(Refused),
    /// It may or may not have been executed.
    Unknown(UnknownReason),
}

/// Why an attempt was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The map names no minister for the request.
    NobodyKnown,
    /// The node could not be reached.
    Unreachable,
    /// The node is not the minister. It may have named another node.
    NotMinister {
        /// Whether it named another node that can be asked at once.
        hint: bool,
    },
    /// Another ministry owns the inode. A map of this version may name it.
    WrongMinistry(MapVersion),
    /// The session has ended.
    UnknownSession,
    /// The slot has already seen a later change.
    Stale,
    /// The server has too many requests in progress. Contains the time to wait.
    Busy(Duration),
    /// A new minister first needs the unlogged writes of this client.
    ReclaimFirst(ReignId),
    /// The change would have delayed its batch.
    Unbatched,
    /// The grant does not cover the request, so a retry is useless.
    Denied(FsError),
}

/// Why the outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownReason {
    /// No reply within the time of an attempt.
    NoAnswer,
    /// The connection broke during the call.
    Broken,
    /// Another minister was appointed during the call.
    Moved,
    /// The minister does not know the outcome either.
    Unresolved,
}

impl<T> Attempt<Result<T, FsError>> {
    /// Makes a denial the answer.
    pub fn or_denial(self) -> Self {
        match self {
            Attempt::NotDone(Refused::Denied(error)) => Attempt::Done(Err(error)),
            other => other,
        }
    }
}

impl Refused {
    /// Returns the label for the retry metric.
    pub fn word(self) -> &'static str {
        match self {
            Refused::NobodyKnown => "nobody_known",
            Refused::Unreachable => "unreachable",
            Refused::NotMinister { .. } => "not_minister",
            Refused::WrongMinistry(_) => "wrong_ministry",
            Refused::UnknownSession => "unknown_session",
            Refused::Stale => "stale",
            Refused::Denied(_) => "denied",
            Refused::Unbatched => "unbatched",
            Refused::Busy(_) => "busy",
            Refused::ReclaimFirst(_) => "reclaim_first",
        }
    }
}

impl UnknownReason {
    /// Returns the label for the retry metric.
    pub fn word(self) -> &'static str {
        match self {
            UnknownReason::NoAnswer => "no_answer",
            UnknownReason::Broken => "broken",
            UnknownReason::Moved => "moved",
            UnknownReason::Unresolved => "unresolved",
        }
    }
}

/// Exponential backoff: 10 ms doubling to 200 ms, with a jitter of 25 %, so that many clients do
/// not retry at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
    hints_followed: u32,
}

const WAIT_MIN: Duration = Duration::from_millis(10);
const WAIT_MAX: Duration = Duration::from_millis(200);
/// Two nodes that name each other must not cause a loop without waits.
const HINTS_IN_A_ROW_MAX: u32 = 2;

impl Backoff {
    pub fn new() -> Backoff {
        Backoff { next: WAIT_MIN, hints_followed: 0 }
    }

    /// Returns how long to wait now.
    pub fn wait(&mut self, rng: &Mutex<SmallRng>) -> Duration {
        let wait = self.next;
        self.next = (wait * 2).min(WAIT_MAX);
        self.hints_followed = 0;
        wait.mul_f64(rng.lock().random_range(0.75..1.25))
    }

    /// Returns whether a hint may be followed without a wait.
    pub fn follow_hint(&mut self) -> bool {
        self.hints_followed += 1;
        self.hints_followed <= HINTS_IN_A_ROW_MAX
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn waits_grow_to_their_bound_and_hints_do_not_make_a_loop() {
        let rng = Mutex::new(SmallRng::seed_from_u64(1));
        let mut backoff = Backoff::new();
        let waits: Vec<_> = (0..10).map(|_| backoff.wait(&rng)).collect();
        assert!(waits[0] < Duration::from_millis(13), "{waits:?}");
        assert!(waits.iter().all(|wait| *wait <= Duration::from_millis(250)), "{waits:?}");
        assert!(waits[9] >= Duration::from_millis(150), "{waits:?}");
        let followed: Vec<_> = (0..3).map(|_| backoff.follow_hint()).collect();
        assert_eq!(followed, [true, true, false]);
    }

    #[test]
    fn clients_that_fail_together_retry_at_different_times() {
        let first = |seed| Backoff::new().wait(&Mutex::new(SmallRng::seed_from_u64(seed)));
        let waits: Vec<_> = (0..100).map(first).collect();
        let spread = *waits.iter().max().unwrap() - *waits.iter().min().unwrap();
        assert!(spread > WAIT_MIN / 3, "{spread:?}");
    }
}
