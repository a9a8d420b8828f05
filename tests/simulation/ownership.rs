//! The ownership oracle: it follows which ministry serves which inodes, by the newest state of each.
//!
//! # Invariants
//!
//! * No two ministries serve one number. A ministry serves those that it owns, unless they are frozen.
//! * No number is given to two inodes.
//! * No client has a lease on an inode from its freeze until a ministry serves it again, and nothing changes it.

use std::collections::{BTreeMap, BTreeSet};

use ministry_namespace::Namespace;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::routing::Routing;
use ministry_types::{Attributes, FileKind, InodeId, MinistryId, Timestamp};

use crate::{oracle, trace};

#[derive(Debug, Default)]
struct Owner {
    serves: InodeSet,
    /// The inodes that it has frozen as a source, as they were then.
    frozen: Vec<Attributes>,
}

/// The owners of all inodes.
#[derive(Debug, Default)]
pub struct Ownership {
    owners: BTreeMap<MinistryId, Owner>,
    removed: BTreeSet<MinistryId>,
    /// What never changes about each inode that has existed.
    births: BTreeMap<InodeId, (FileKind, Timestamp)>,
    /// The inodes that have migrated, once for each time.
    pub migrated: Vec<Attributes>,
}

impl Ownership {
    /// Checks an inode that a member has written.
    pub fn check_number(&mut self, of: &Attributes) {
        let birth = (of.kind, of.btime);
        let first = *self.births.entry(of.inode).or_insert(birth);
        if first != birth {
            trace::breach(format_args!("the number of {first:?} is assigned again: {of:?}"));
        }
    }

    /// Looks at a state that no member has had before.
    pub fn advance(&mut self, ministry: MinistryId, state: &dyn KvRead) -> Result<(), KvError> {
        if self.removed.contains(&ministry) {
            return Ok(());
        }
        let rules = Namespace::new(ministry.0, ministry);
        let owned = rules.owned(state)?;
        let batch = rules.frozen(state)?.map(|batch| batch.numbers).unwrap_or_default();
        let mut new = Owner { serves: owned.without(&batch), frozen: Vec::new() };
        for numbers in batch.intersection(&owned).intervals() {
            for (inode, _) in self.births.range(numbers.clone()) {
                new.frozen.extend(rules.attributes(state, *inode)?);
            }
        }
        let old = self.owners.remove(&ministry).unwrap_or_default();
        if new.serves != old.serves {
            for (id, other) in &self.owners {
                let both = new.serves.intersection(&other.serves);
                if !both.is_empty() {
                    trace::breach(format_args!("ministries {ministry} and {id} serve {both:?}"));
                }
            }
            if !new.frozen.is_empty() {
                let inodes = Vec::from_iter(new.frozen.iter().map(|of| of.inode.0));
                trace::note(format_args!("ministry {ministry} has frozen {inodes:?}"));
            }
        }
        // An orphan may be removed meanwhile.
        for now in new.frozen.iter().filter(|of| !old.serves.contains(of.inode)) {
            if !old.frozen.contains(now) {
                trace::breach(format_args!("a frozen inode has become {now:?}: {:?}", old.frozen));
            }
        }
        self.migrated.extend(old.frozen.into_iter().filter(|of| !owned.contains(of.inode)));
        self.owners.insert(ministry, new);
        self.check_leases();
        Ok(())
    }

    /// Checks the leases on all frozen inodes.
    pub fn check_leases(&self) {
        let frozen = self.owners.values().flat_map(|owner| &owner.frozen).map(|of| of.inode);
        frozen.filter(|inode| self.server(*inode).is_none()).for_each(oracle::check_frozen);
    }

    /// Returns the ministry that serves a number.
    pub fn server(&self, inode: InodeId) -> Option<MinistryId> {
        self.owners.iter().find(|(_, owner)| owner.serves.contains(inode)).map(|(id, _)| *id)
    }

    /// Forgets who has which inodes.
    pub fn forget_owners(&mut self) {
        self.owners.clear();
    }

    /// Forgets the ministries that are removed.
    pub fn follow(&mut self, routing: &Routing) {
        self.removed.extend(self.owners.keys().filter(|id| routing.is_removed(**id)));
        self.owners.retain(|id, _| !self.removed.contains(id));
    }
}
