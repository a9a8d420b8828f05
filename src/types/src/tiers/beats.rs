//! The beats of a tier. They measure the age of garbage, and notice a restored clone that uses the same bucket.
//!
//! A clone has the same records, so either cluster would delete pieces that the other still needs. Each beat therefore stores an
//! object with a random name. A cluster that finds a name which it has not logged pauses, and goes on beating.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{MapVersion, Timestamp};

/// A cluster that has missed so many beats may be a restored copy, whose original is switched off.
const MISSED_MAX: u32 = 24;
/// Announced names that are remembered. Only beats that fail again and again leave more than two.
const NAMES_MAX: usize = 256;

/// The name of the object that one beat stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BeatName(pub [u8; 16]);

/// How long a tier keeps garbage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rhythm {
    /// The time between two beats.
    pub interval: Duration,
    /// Garbage stays for so many beats.
    pub beats: u16,
}

impl Rhythm {
    /// A week.
    pub const OF_BUCKET: Rhythm = Rhythm { interval: Duration::from_hours(1), beats: 168 };

    /// Two hours, in which the readers of a removed record end. No clone shares the fragments.
    pub const OF_CODE: Rhythm = Rhythm { beats: 2, ..Rhythm::OF_BUCKET };

    /// Returns the time for which garbage stays.
    pub fn delay(self) -> Duration {
        self.interval.saturating_mul(self.beats.into())
    }
}

/// Why a cluster neither adds nor deletes pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    /// It has found the beat of another one.
    ForeignBeat,
    /// Its beats have a gap.
    Gap,
    /// A revival may have lost records.
    Revival,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Pause::ForeignBeat => "a copy of this cluster uses the tier too",
            Pause::Gap => "this cluster has not reached the tier for long, or is a restored copy",
            Pause::Revival => "the cluster was revived",
        })
    }
}

/// A step of the beats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BeatStep {
    /// The president is about to store this name.
    Announce(BeatName),
    /// It has stored the name, and has listed all of them.
    Count {
        /// The name.
        name: BeatName,
        /// The time of its object, by the clock of the bucket.
        time: Timestamp,
        /// The other names in the list, up to a limit.
        others: Vec<BeatName>,
    },
    /// An operator says that no other cluster uses the tier. The next beat takes all names for its own.
    Claim,
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beats {
    /// The names of this cluster that the tier may have, the newest last.
    names: VecDeque<BeatName>,
    /// The bucket's time of the last beat.
    last: Option<Timestamp>,
    /// The orders of the newest beats without a pause, the oldest first.
    counted: VecDeque<MapVersion>,
    pause: Option<Pause>,
    is_claimed: bool,
    /// The number of all beats, also of those in a pause.
    total: u64,
}

impl Beats {
    /// Returns the beats of a new tier. No other cluster has records of its pieces, so it takes the names that an earlier one has left.
    pub(super) fn of_new_tier() -> Beats {
        Beats { is_claimed: true, ..Beats::default() }
    }

    /// Returns the number of all beats. It is a clock that outlasts ministers.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns why the tier is paused.
    pub fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// Returns whether a beat has shown that pieces may be added.
    pub fn allow_cooling(&self) -> bool {
        !self.counted.is_empty()
    }

    /// Returns whether the tier is new or has just been claimed, and waits for a beat.
    pub fn await_first(&self) -> bool {
        self.is_claimed || (self.counted.is_empty() && self.pause.is_none())
    }

    /// Returns whether garbage from this version of the map has stayed for all beats.
    pub fn have_outlasted(&self, version: MapVersion, rhythm: Rhythm) -> bool {
        self.counted.len() >= rhythm.beats.into() && self.counted.front() > Some(&version)
    }

    /// Returns whether this cluster may delete the object of a beat: an own one, but not the newest.
    pub fn may_delete(&self, name: BeatName) -> bool {
        self.names.iter().rev().skip(1).any(|own| *own == name)
    }

    /// Pauses the tier, until an operator claims it.
    pub(super) fn stop(&mut self, pause: Pause) {
        self.pause.get_or_insert(pause);
        self.counted.clear();
        self.is_claimed = false;
    }

    /// Makes a step, whose order has this version.
    pub(super) fn apply(
        &mut self,
        step: &BeatStep,
        rhythm: Rhythm,
        now: MapVersion,
    ) -> Result<(), String> {
        match step {
            BeatStep::Announce(name) => {
                // Not the oldest, which is that of the last beat.
                if self.names.len() >= NAMES_MAX {
                    self.names.remove(NAMES_MAX / 2);
                }
                self.names.push_back(*name);
            }
            BeatStep::Count { name, .. } if self.names.back() != Some(name) => {
                return Err("another beat has begun since".to_owned());
            }
            BeatStep::Count { name, time, others } => {
                let is_foreign = |other: &BeatName| !self.names.contains(other);
                let gap = self.last.map_or(0, |last| time.0.saturating_sub(last.0));
                if self.is_claimed {
                    self.names = others.iter().copied().chain([*name]).collect();
                    (self.pause, self.is_claimed) = (None, false);
                } else if others.iter().any(is_foreign) {
                    self.stop(Pause::ForeignBeat);
                } else if u128::try_from(gap)
                    .is_ok_and(|gap| gap > (rhythm.interval * MISSED_MAX).as_nanos())
                {
                    self.stop(Pause::Gap);
                }
                self.names.retain(|own| own == name || others.contains(own));
                (self.last, self.total) = (Some(*time), self.total + 1);
                self.counted.extend(self.pause.is_none().then_some(now));
                if self.counted.len() > rhythm.beats.into() {
                    self.counted.pop_front();
                }
            }
            BeatStep::Claim => (self.counted, self.is_claimed) = (VecDeque::new(), true),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const RHYTHM: Rhythm = Rhythm { interval: Duration::from_secs(1), beats: 3 };

    /// The names in a bucket, and its clock in seconds.
    #[derive(Default)]
    struct Bucket(BTreeSet<BeatName>, u8);

    impl Bucket {
        fn beat(&mut self, beats: &mut Beats) -> Option<Pause> {
            self.1 += 1;
            let (name, now) = (BeatName([self.1; 16]), MapVersion(self.1.into()));
            let (time, others) = (Timestamp::new(self.1.into(), 0), Vec::from_iter(self.0.clone()));
            beats.apply(&BeatStep::Announce(name), RHYTHM, now).unwrap();
            self.0.insert(name);
            beats.apply(&BeatStep::Count { name, time, others }, RHYTHM, now).unwrap();
            self.0.retain(|name| !beats.may_delete(*name));
            beats.pause()
        }
    }

    #[test]
    fn garbage_stays_for_all_beats_after_its_row() {
        let (mut bucket, mut beats) = (Bucket::default(), Beats::default());
        assert!(!beats.allow_cooling());
        let ages = [(); 5].map(|()| {
            assert_eq!((bucket.beat(&mut beats), bucket.0.len()), (None, 1));
            beats.have_outlasted(MapVersion(1), RHYTHM)
        });
        assert_eq!((ages, beats.allow_cooling()), ([false, false, false, true, true], true));
    }

    #[test]
    fn an_original_and_its_clone_stop_each_other_until_one_is_gone() {
        let (mut bucket, mut original) = (Bucket::default(), Beats::default());
        (0..4).for_each(|_| assert_eq!(bucket.beat(&mut original), None));
        let mut clone = original.clone();
        assert_eq!(bucket.beat(&mut original), None);
        for _ in 0..2 {
            assert_eq!(
                [&mut clone, &mut original].map(|of| bucket.beat(of)),
                [Some(Pause::ForeignBeat); 2]
            );
            assert!(
                [&clone, &original]
                    .iter()
                    .all(|of| !of.allow_cooling() && !of.have_outlasted(MapVersion(0), RHYTHM))
            );
            original.apply(&BeatStep::Claim, RHYTHM, MapVersion(0)).unwrap();
            assert_eq!(bucket.beat(&mut original), None);
        }
        let ages = [(); 2]
            .map(|()| (bucket.beat(&mut original), original.have_outlasted(MapVersion(0), RHYTHM)));
        assert_eq!((ages, bucket.0.len()), ([(None, false), (None, true)], 1));
    }

    #[test]
    fn a_copy_that_starts_much_later_pauses() {
        let (mut bucket, mut beats) = (Bucket::default(), Beats::default());
        bucket.beat(&mut beats);
        bucket.1 += MISSED_MAX as u8 - 1;
        assert_eq!(bucket.beat(&mut beats), None);
        bucket.1 += MISSED_MAX as u8;
        assert_eq!([(); 2].map(|()| bucket.beat(&mut beats)), [Some(Pause::Gap); 2]);
    }
}
