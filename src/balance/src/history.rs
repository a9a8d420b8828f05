//! The record of a round, and its replay.
//!
//! A record has its length and its CRC-32C, each in four bytes. Then follow its format, the
//! input and the decisions. Records of other formats are skipped.

use ministry_types::balance::Assignment;
use ministry_types::load::{LOAD_INTERVAL, Permille};
use ministry_types::{Timestamp, encoding};

use crate::cluster::recent_usage;
use crate::input::{Condition, Input, Timers};
use crate::policy::{Decision, Outcome, decide};

/// Raise it when the encoding changes. Otherwise an upgrade keeps the history.
const FORMAT: u32 = 32;

/// Utilization from which a round is recorded, so that lower limits can be tried on it.
const RECORDED_FROM: Permille = 500;

/// Returns whether a round has too little load to be recorded without a decision.
pub fn is_idle(input: &Input, outcome: &Outcome) -> bool {
    let is_low = |it: &Condition| {
        matches!(it, Condition::ClerksLow(_) | Condition::Quiet(_) | Condition::LogBusy(_))
    };
    outcome.timers.keys().all(is_low)
        && input.nodes.iter().filter_map(recent_usage).all(|it| it.utilization < RECORDED_FROM)
}

/// Returns the record of a round.
pub fn encode(input: &Input, decisions: &[Decision]) -> Vec<u8> {
    let body = postcard::to_vec(&(FORMAT, input, decisions)).expect("plain data encodes");
    let header = [body.len() as u32, crc32c::crc32c(&body)].map(u32::to_le_bytes);
    [header.as_flattened(), &body].concat()
}

/// Returns the body of the first record, and the bytes after it. `None`: it is cut off or damaged.
fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, bytes) = bytes.split_first_chunk()?;
    let (checksum, bytes) = bytes.split_first_chunk()?;
    let (body, rest) = bytes.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (!body.is_empty() && crc32c::crc32c(body) == u32::from_le_bytes(*checksum))
        .then_some((body, rest))
}

fn decode(body: &[u8]) -> Option<(Input, Vec<Decision>)> {
    let (FORMAT, rest) = encoding::take(body).ok()? else { return None };
    encoding::decode_first(rest).ok()
}

/// Consecutive rounds in which a replay differs from the history in the same way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Time of the first.
    pub time: Timestamp,
    /// Their number.
    pub rounds: u64,
    /// The decisions of the first that only the history has.
    pub recorded: Vec<Decision>,
    /// Those that only the replay has.
    pub replayed: Vec<Decision>,
}

/// Runs the policy on recorded rounds, and compares its decisions with the recorded ones.
#[derive(Debug, Default)]
pub struct Replay {
    /// Number of rounds.
    pub rounds: u64,
    /// Number of their recorded decisions.
    pub decisions: u64,
    /// Number of records that are damaged, or of another version.
    pub skipped: u64,
    /// Times of the oldest and the newest round.
    pub span: Option<(Timestamp, Timestamp)>,
    /// Where the decisions differ.
    pub differences: Vec<Difference>,
    changes: Vec<Assignment>,
    previous: Option<Previous>,
}

#[derive(Debug)]
struct Previous {
    time: Timestamp,
    timers: Timers,
    has_differed: bool,
}

impl Replay {
    /// Begins a replay in which these limits replace the recorded ones.
    pub fn new(changes: Vec<Assignment>) -> Replay {
        Replay { changes, ..Replay::default() }
    }

    /// Replays the records of one file. Fails if the changed limits contradict the recorded ones.
    pub fn feed(&mut self, mut bytes: &[u8]) -> Result<(), String> {
        while let Some((body, rest)) = split_record(bytes) {
            match decode(body) {
                Some((input, recorded)) => self.replay(input, &recorded)?,
                None => self.skipped += 1,
            }
            bytes = rest;
        }
        self.skipped += u64::from(!bytes.is_empty());
        Ok(())
    }

    fn replay(&mut self, mut input: Input, recorded: &[Decision]) -> Result<(), String> {
        let (time, gap_max) = (input.now, (LOAD_INTERVAL * 3 / 2).as_nanos() as i64);
        let previous = self.previous.take();
        let previous =
            previous.filter(|it| (0..gap_max).contains(&time.0.saturating_sub(it.time.0)));
        let continues = previous.as_ref().is_some_and(|it| it.has_differed);
        let settings = input.state.settings.with(&self.changes)?;
        let is_changed = settings != input.state.settings;
        input.state.settings = settings;
        // The recorded timers have run against the recorded limits.
        if let Some(previous) = previous.filter(|_| is_changed) {
            input.timers = previous.timers;
        }
        let Outcome { decisions, timers, .. } = decide(&input);
        // Reasons quote the limits, so with other limits only the orders are compared.
        let is_same =
            |a: &Decision, b: &Decision| if is_changed { a.text() == b.text() } else { a == b };
        let only = |these: &[Decision], others: &[Decision]| -> Vec<Decision> {
            these.iter().filter(|a| !others.iter().any(|b| is_same(a, b))).cloned().collect()
        };
        self.rounds += 1;
        self.decisions += recorded.len() as u64;
        self.span =
            Some(self.span.map_or((time, time), |(from, to)| (from.min(time), to.max(time))));
        let (recorded, replayed) = (only(recorded, &decisions), only(&decisions, recorded));
        let has_differed = !recorded.is_empty() || !replayed.is_empty();
        self.previous = Some(Previous { time, timers, has_differed });
        match self.differences.last_mut().filter(|_| continues) {
            Some(last)
                if is_repeat(&last.recorded, &recorded) && is_repeat(&last.replayed, &replayed) =>
            {
                last.rounds += 1;
            }
            _ if has_differed => {
                self.differences.push(Difference { time, rounds: 1, recorded, replayed })
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns whether two rounds apply the same rules to the same ministries. A decision that is not
/// carried out comes again in each round.
pub fn is_repeat(earlier: &[Decision], later: &[Decision]) -> bool {
    let key = |decision: &Decision| (decision.step.rule, decision.step.ministry);
    earlier.iter().map(key).eq(later.iter().map(key))
}
