//! Decides what goes on while the correction of a cold file is behind a page that waits for a tier.
//!
//! A *bypass* drops all other pages meanwhile. A call goes on early only if it would learn nothing from the correction. All
//! numbers are those of corrections.

use ministry_types::Timestamp;

use super::transfers::Transfers;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// The newest ctime that is that of the oldest page, or of a write from here under an unbroken lease.
    pub own_ctime: Option<Timestamp>,
    /// The corrections up to this one may be for the changes of others.
    pub foreign: u64,
    /// The last one that had ended when a `stat` lost its patience.
    pub noticed_after: Option<u64>,
    /// The last one that a bypass has followed, and the last one after which it has left no old byte.
    bypassed: u64,
    replaced: u64,
}

impl Stall {
    /// Returns whether a bypass would achieve more than the last one.
    pub fn needs_bypass(&self, requested: u64, transfers: &Transfers) -> bool {
        let done = if transfers.are_repeatable() { self.replaced } else { self.bypassed };
        !transfers.is_empty() && done < requested
    }

    /// Records the end of a bypass. `is_whole`: the transfers that it has left out get new data.
    pub fn note_bypass(&mut self, number: u64, is_whole: bool) {
        self.bypassed = self.bypassed.max(number);
        self.replaced = self.replaced.max(if is_whole { number } else { 0 });
    }

    /// Returns whether a bypass has removed all old bytes in the place of this correction.
    pub fn has_replaced(&self, number: u64) -> bool {
        self.replaced >= number
    }

    /// Returns whether the corrections after this one are stuck, and concern no change of another mount.
    pub fn hides_nothing(&self, ended: u64) -> bool {
        self.noticed_after == Some(ended) && self.foreign <= ended
    }
}

#[cfg(test)]
mod tests {
    use super::super::transfers::Stage;
    use super::*;

    #[test]
    fn after_a_foreign_change_stat_waits_until_no_old_byte_is_left() {
        let mut stall = Stall { noticed_after: Some(0), ..Stall::default() };
        assert!(stall.hides_nothing(0) && !stall.hides_nothing(1));
        stall.foreign = 2;
        let passes = [(1, true), (2, false), (2, true)].map(|(number, is_whole)| {
            stall.note_bypass(number, is_whole);
            stall.has_replaced(2) || stall.hides_nothing(0)
        });
        assert_eq!(passes, [false, false, true]);
    }

    #[test]
    fn a_bypass_is_repeated_when_the_last_write_has_ended() {
        let (mut stall, mut transfers) = (Stall::default(), Transfers::default());
        assert!(!stall.needs_bypass(1, &transfers));
        transfers.begin(0..1, 1, Stage::Repeatable);
        let write = transfers.begin(1..2, 1, Stage::Final);
        stall.note_bypass(1, false);
        assert_eq!([1, 2].map(|number| stall.needs_bypass(number, &transfers)), [false, true]);
        transfers.end(write);
        assert!(stall.needs_bypass(1, &transfers));
    }
}
