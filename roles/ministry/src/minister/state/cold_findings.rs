//! What the jobs of a reign have found out about cold data. It is not logged.

use std::collections::BTreeMap;

use ministry_types::cold::SegmentId;
use ministry_types::tiers::{Obstacle, TierId};
use ministry_types::volumes::VolumeId;

/// Further flaws are not counted until these are gone.
const FLAWS_MAX: usize = 1 << 16;

/// The bytes that are old enough and still hot.
pub type Waiting = BTreeMap<VolumeId, BTreeMap<Obstacle, u64>>;

/// What is wrong with a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flaw {
    /// Otherwise it only lacks a fragment.
    pub is_lost: bool,
    /// It was found by reading all bytes, so a quicker check would miss it.
    pub is_deep: bool,
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColdFindings {
    /// The request that the last search for files has answered, and what that has left.
    pub searched: u64,
    pub waiting: Waiting,
    /// The request that the last check has answered, and the bytes about which it has got no answer.
    pub checked: u64,
    pub unchecked: BTreeMap<TierId, u64>,
    pub flaws: BTreeMap<SegmentId, Flaw>,
}

impl ColdFindings {
    /// Notes the result of a check, and returns whether it is new. `is_lost`: `None` if it has found nothing wrong.
    pub fn note(&mut self, id: SegmentId, is_lost: Option<bool>, is_deep: bool) -> bool {
        let known = self.flaws.get(&id).copied();
        let kept = known.filter(|known| known.is_deep && !is_deep);
        let found = is_lost.map(|is_lost| Flaw {
            is_lost: is_lost || kept.is_some_and(|kept| kept.is_lost),
            is_deep: is_deep || kept.is_some(),
        });
        match found.or(kept) {
            Some(flaw) if known.is_some() || self.flaws.len() < FLAWS_MAX => {
                self.flaws.insert(id, flaw) != Some(flaw)
            }
            _ => self.flaws.remove(&id).is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reading_clears_what_reading_has_found() {
        let (mut findings, id) = (ColdFindings::default(), SegmentId([1; 16]));
        let checks = [(Some(true), true), (None, false), (Some(false), false), (None, true)];
        let after = checks.map(|(is_lost, is_deep)| {
            findings.note(id, is_lost, is_deep);
            findings.flaws.get(&id).map(|flaw| flaw.is_lost)
        });
        assert_eq!(after, [Some(true), Some(true), Some(true), None]);
    }
}
