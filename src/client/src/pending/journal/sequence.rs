//! The sequence numbers of the requests of a journal.
//!
//! A ministry keeps the number and the reply of the last request in each replay slot. The number of a journal's request
//! contains the index of its first step. So the slot alone tells how many steps the ministry has, also to a later process
//! whose spool is outdated.

use ministry_types::limits::STAGED_FILES_MAX;

/// The lowest bits are the number of announcements, which precede the steps.
const ANNOUNCEMENT_BITS: u32 = 7;
/// The next bits count the requests that begin at one step, from 1. Each further one announces a file, or follows a refusal.
const REPETITION_BITS: u32 = 10;
const INDEX_SHIFT: u32 = ANNOUNCEMENT_BITS + REPETITION_BITS;
const _: () = assert!(STAGED_FILES_MAX < 1 << ANNOUNCEMENT_BITS);

/// The number of a request. The default precedes all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence(pub u64);

impl Sequence {
    /// Returns a number that no request has. Exactly the requests that begin at an earlier step have lower ones.
    pub fn before(index: u64) -> Sequence {
        Sequence(index << INDEX_SHIFT)
    }

    /// Returns the number of the next request, which begins with the step at `index`.
    pub fn next(self, index: u64, announcements: usize) -> Sequence {
        let last = self.max(Sequence::before(index)).0 >> ANNOUNCEMENT_BITS;
        Sequence((last + 1) << ANNOUNCEMENT_BITS | announcements as u64)
    }

    /// Returns how many steps of the journal have ended, if the ministry has `done` so many of this request.
    pub fn steps_after(self, done: u32) -> u64 {
        let announcements = self.0 % (1 << ANNOUNCEMENT_BITS);
        (self.0 >> INDEX_SHIFT) + u64::from(done).saturating_sub(announcements)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_ascend_and_tell_the_steps() {
        let requests = [(0, 64, 64, 0), (0, 1, 4, 3), (3, 2, 1, 3), (3, 0, 256, 259)];
        let mut last = Sequence::default();
        for (index, announcements, done, steps) in requests {
            let next = last.next(index, announcements);
            assert!(last.max(Sequence::before(index)) < next && next < Sequence::before(index + 1));
            assert_eq!(next.steps_after(done), steps);
            last = next;
        }
    }
}
