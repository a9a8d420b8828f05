//! Spares the tiers that keep failing to take segments, because each attempt leaves a row of garbage. The others go on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::InodeId;
use ministry_types::tiers::TierId;
use tokio::time::Instant;

const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// The longest pause after an operator has asked for a search.
const PAUSE_WHEN_ASKED: Duration = Duration::from_secs(10);
const FILES_MAX: usize = 64;

/// See the module.
#[derive(Debug, Default)]
pub struct TierPauses {
    /// The last failure of each tier without a success since, and the pause after it.
    tiers: BTreeMap<TierId, (Instant, Duration)>,
    /// The files that have failed. They may be the cause, so those behind them get a turn first.
    files: BTreeSet<InodeId>,
    has_failed: bool,
}

impl TierPauses {
    /// Returns whether a file may be tried.
    pub fn admits(&self, tier: TierId, file: InodeId, now: Instant) -> bool {
        !self.files.contains(&file)
            && self.tiers.get(&tier).is_none_or(|(at, pause)| *at + *pause <= now)
    }

    /// Notes a failure. Only a second one in a row blames the tier.
    pub fn failed(&mut self, tier: TierId, file: InodeId, now: Instant) {
        let doubled = |(_, pause): &(_, Duration)| (2 * *pause).clamp(PAUSE_FIRST, PAUSE_MAX);
        let pause = self.tiers.get(&tier).map_or(Duration::ZERO, doubled);
        self.tiers.insert(tier, (now, pause));
        if self.files.len() >= FILES_MAX {
            self.files.clear();
        }
        self.files.insert(file);
        self.has_failed = true;
    }

    pub fn succeeded(&mut self, tier: TierId) {
        self.tiers.remove(&tier);
    }

    /// Returns when the first pause ends that still lasts.
    pub fn next_end(&self, now: Instant) -> Option<Instant> {
        self.tiers.values().map(|(at, pause)| *at + *pause).filter(|end| *end > now).min()
    }

    /// Begins a pass. After one that has been free to try all other files, those that have failed get their turn again.
    pub fn begin_pass(&mut self, is_asked: bool, was_free: bool) {
        if is_asked {
            self.tiers.values_mut().for_each(|(_, pause)| *pause = PAUSE_WHEN_ASKED.min(*pause));
        }
        if !std::mem::take(&mut self.has_failed) && was_free {
            self.files.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_tier_pauses_alone_and_failing_files_keep_no_other_waiting() {
        let (mut pauses, now) = (TierPauses::default(), Instant::now());
        let admits = |pauses: &TierPauses, seconds| {
            let at = now + Duration::from_secs(seconds);
            [(1, 1), (1, 99), (2, 99)]
                .map(|(tier, file)| pauses.admits(TierId(tier), InodeId(file), at))
        };
        pauses.failed(TierId(1), InodeId(1), now);
        assert_eq!(admits(&pauses, 0), [false, true, true]);
        (2..20).for_each(|file| pauses.failed(TierId(1), InodeId(file), now));
        assert_eq!(admits(&pauses, 599), [false, false, true]);
        pauses.begin_pass(true, false);
        assert_eq!(admits(&pauses, 10), [false, true, true]);
        pauses.begin_pass(false, true);
        assert_eq!(admits(&pauses, 10), [true; 3]);
    }
}
