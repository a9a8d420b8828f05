//! Tells the names that a tree had when its removal began from those that were removed before.
//!
//! `rm -r` is only a series of calls, so it is recognized by their times.
//!
//! # Failure modes
//!
//! A removal that has paused for longer than [`PAUSE`] counts as two, and the first part stays in the trash. Names that were
//! removed just before it count as a part of it.

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_types::Timestamp;
use ministry_types::trash::TrashedName;

/// Longer than a failover.
const PAUSE: i64 = Duration::from_secs(2).as_nanos() as i64;
/// Times are rounded down to this, so that a large tree needs little memory.
const TICK: i64 = Duration::from_millis(50).as_nanos() as i64;

/// The times at which the names below a directory were removed.
#[derive(Debug, Default)]
pub(super) struct History {
    ticks: BTreeSet<i64>,
    /// The last such time of a name that went with a detached tree.
    detached: Option<Timestamp>,
}

/// One removal of a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// The tree was detached at once, and its names say so.
    Detached,
    /// It has taken names one by one, from this time on.
    Since(Timestamp),
}

impl History {
    pub fn add(&mut self, name: &TrashedName) {
        self.ticks.insert(name.removed.0.div_euclid(TICK));
        self.detached = self.detached.max(name.is_of_tree.then_some(name.removed));
    }

    /// Returns the removal that has taken the directory itself at this time.
    pub fn removal(&self, top: Timestamp) -> Removal {
        if self.detached.is_some_and(|last| last.0 >= top.0.saturating_sub(PAUSE)) {
            return Removal::Detached;
        }
        let mut first = top.0.div_euclid(TICK);
        for tick in self.ticks.range(..first).rev() {
            if first - tick > PAUSE / TICK {
                break;
            }
            first = *tick;
        }
        Removal::Since(Timestamp(first * TICK))
    }
}

impl Removal {
    pub fn has_taken(self, name: &TrashedName) -> bool {
        match self {
            Removal::Detached => name.is_of_tree,
            Removal::Since(first) => name.removed >= first,
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::FileKind;

    use super::*;

    fn at(milliseconds: i64) -> Timestamp {
        Timestamp(milliseconds * 1_000_000)
    }

    fn name(removed: i64, is_of_tree: bool) -> TrashedName {
        let (name, kind, removed) = (Vec::new(), FileKind::Regular, at(removed));
        TrashedName {
            name,
            kind,
            uid: 0,
            removed,
            expires: removed,
            directory_mtime: removed,
            is_of_tree,
        }
    }

    fn taken(names: &[TrashedName], top: i64) -> Vec<bool> {
        let mut history = History::default();
        names.iter().for_each(|name| history.add(name));
        names.iter().map(|name| history.removal(at(top)).has_taken(name)).collect()
    }

    #[test]
    fn a_removal_goes_back_to_the_last_pause() {
        let names = [1_000, 5_010, 6_900, 8_800, 8_801].map(|time| name(time, false));
        assert_eq!(taken(&names, 8_802), [false, true, true, true, true]);
        assert_eq!(taken(&names, 20_000), [false; 5], "the directory was empty");
    }

    #[test]
    fn a_detached_tree_has_only_its_own_names_however_long_it_takes() {
        let names = [name(999, false), name(1_000, true), name(90_000, true)];
        assert_eq!(taken(&names, 1_000), [false, true, true]);
        let later = [name(1_000, true), name(60_000, false)];
        assert_eq!(taken(&later, 60_001), [false, true], "it was restored, and removed again");
    }
}
