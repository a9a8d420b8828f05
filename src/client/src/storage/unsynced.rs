//! Remembers where storage has unsynced changes of this client, also of closed files, for a sync of everything.
//!
//! # Invariants
//!
//! Each acknowledged change has a record until a later sync is acknowledged: under its object, or under its group.

use std::collections::BTreeMap;

use ministry_types::{Epoch, GroupRange, ObjectId};

/// Number of objects that are synced one by one. For more, the nodes sync their whole disks.
const OBJECTS_MAX: usize = 64;

/// What one sync covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// All objects of a placement group, which may have split since.
    Group(GroupRange),
    Object(ObjectId),
}

/// The objects with unsynced changes.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedObjects {
    objects: BTreeMap<Scope, Changes>,
    /// Number of acknowledged changes.
    changes: u64,
    has_loss: bool,
}

#[derive(Debug)]
struct Changes {
    /// The oldest [write verifier](super::verifiers).
    verifier: Epoch,
    newest: u64,
}

impl UnsyncedObjects {
    /// Returns the number of acknowledged changes. A sync that is requested now covers them.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns what must be synced.
    pub fn all(&self) -> Vec<Scope> {
        self.objects.keys().copied().collect()
    }

    /// Records an acknowledged change.
    pub fn changed(&mut self, object: ObjectId, group: GroupRange, verifier: Epoch) {
        self.changes += 1;
        let object = Scope::Object(object);
        let has_room = self.objects.len() < OBJECTS_MAX || self.objects.contains_key(&object);
        let key = if has_room { object } else { Scope::Group(group) };
        let known = self.objects.entry(key).or_insert(Changes { verifier, newest: 0 });
        *known = Changes { verifier: verifier.min(known.verifier), newest: self.changes };
    }

    /// Records an acknowledged sync that was requested after `covered` changes.
    pub fn synced(&mut self, scope: Scope, verifier: Epoch, covered: u64) {
        let Some(known) = self.objects.get_mut(&scope) else { return };
        self.has_loss |= verifier > known.verifier;
        known.verifier = verifier.max(known.verifier);
        if known.newest <= covered {
            self.forget(scope);
        }
    }

    /// Removes the record of an object that needs no sync.
    pub fn forget(&mut self, scope: Scope) {
        self.objects.remove(&scope);
    }

    /// Returns whether a sync has come too late since the last call.
    pub fn take_loss(&mut self) -> bool {
        std::mem::take(&mut self.has_loss)
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{InodeId, ShardId};

    use super::*;

    #[test]
    fn many_files_become_one_sync_of_their_group_which_covers_only_earlier_changes() {
        let object = |inode| ObjectId { inode, shard: ShardId(3) };
        let group = GroupRange::whole(ShardId(3));
        let mut unsynced = UnsyncedObjects::default();
        (1..1000).for_each(|inode| unsynced.changed(object(InodeId(inode)), group, Epoch(1)));
        let (all, covered) = (unsynced.all(), unsynced.changes());
        assert_eq!(all.len(), OBJECTS_MAX + 1);
        unsynced.changed(object(InodeId(1000)), group, Epoch(1));
        all.into_iter().for_each(|object| unsynced.synced(object, Epoch(1), covered));
        assert_eq!((unsynced.all(), unsynced.take_loss()), (vec![Scope::Group(group)], false));
        unsynced.synced(Scope::Group(group), Epoch(2), unsynced.changes());
        assert_eq!((unsynced.all(), unsynced.take_loss()), (vec![], true));
    }
}
