//! Follows the phases of transactions, by their effects on the state of the first member that applies them.

use std::collections::BTreeMap;

use ministry_namespace::{Namespace, TransactionTable};
use ministry_types::MinistryId;
use ministry_types::kv::{KvError, KvRead};

use crate::{oracle, trace};

/// The effect of a log entry of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Locked,
    Committed,
    /// By a commit, a finish or an abort.
    Unlocked,
    Forgotten,
}

/// The phases of all ministries.
#[derive(Debug, Default)]
pub struct Phases {
    /// The newest table of each ministry, and its number of commit records.
    tables: BTreeMap<MinistryId, (TransactionTable, usize)>,
    applied: Vec<(MinistryId, Phase)>,
}

impl Phases {
    /// Looks at a state that no member has had before. The lease oracle checks its locks.
    pub fn advance(&mut self, ministry: MinistryId, state: &dyn KvRead) -> Result<(), KvError> {
        let rules = Namespace::new(ministry.0, ministry);
        let new = rules.transactions(state)?;
        let (old, old_commits) = self.tables.entry(ministry).or_default();
        if new == *old {
            return Ok(());
        }
        let locks = old.locks().iter().chain(new.locks());
        locks.flat_map(|lock| &lock.set.inodes).copied().for_each(oracle::check_locked);
        let commits = rules.commit_records(state)?.len();
        let effects = [
            (Phase::Locked, new.locks().iter().any(|lock| old.find(lock.number).is_none())),
            (Phase::Committed, commits > *old_commits),
            (Phase::Unlocked, old.locks().iter().any(|lock| new.find(lock.number).is_none())),
            (Phase::Forgotten, commits < *old_commits),
        ];
        for (phase, _) in effects.into_iter().filter(|(_, is_there)| *is_there) {
            trace::note(format_args!("a transaction in ministry {ministry}: {phase:?}"));
            self.applied.push((ministry, phase));
        }
        (*old, *old_commits) = (new, commits);
        Ok(())
    }

    /// Returns how often a ministry has applied a phase.
    pub fn count(&self, phase: (MinistryId, Phase)) -> usize {
        self.applied.iter().filter(|applied| **applied == phase).count()
    }

    /// Returns whether no ministry has a transaction lock or a commit record.
    pub fn have_ended(&self) -> bool {
        self.tables.values().all(|(table, commits)| table.is_empty() && *commits == 0)
    }
}
