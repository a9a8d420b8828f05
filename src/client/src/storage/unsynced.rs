//! Remembers where storage has unsynced changes of this client, and detects that it may have lost them.
//!
//! Unsynced data is lost if all in-sync members of a placement group lose power. The group then has a new *write verifier*,
//! as an NFS server has after a reboot (RFC 1813, section 3.3.7). See `docs/design/storage.md`.
//!
//! # Invariants
//!
//! Each acknowledged change has a record until a sync that was requested later is acknowledged: under its object, or under
//! its group. The records outlast the close of their file, and in a mount also the process. So a loss is recorded before
//! the record that has revealed it changes.
//!
//! # Failure modes
//!
//! A loss is also reported if the disks had the data by chance.

mod kept;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;

use ministry_types::{Epoch, GroupRange, InodeId, NodeId, ObjectId, ShardId};

pub use self::kept::UNSYNCED_WORDS;
use self::kept::{KeptRecords, Slot};
use crate::losses::Loss;

/// Number of records beyond which changes are recorded only by their group. A loss then concerns all files.
const RECORDS_MAX: usize = 1 << 16;
/// Number of records from which all are synced in the background, also those of open files.
const RECORDS_ALL_DUE: usize = RECORDS_MAX / 4;

/// What one sync covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// All objects of a placement group, which may have split since.
    Group(GroupRange),
    Object(InodeId, ShardId),
}

impl Scope {
    pub fn of(object: ObjectId) -> Scope {
        Scope::Object(object.inode, object.shard)
    }

    /// Returns the objects of scopes. `None`: one of them is a group.
    pub fn objects(scopes: &[Scope]) -> Option<Vec<ObjectId>> {
        let object = |scope: &Scope| match *scope {
            Scope::Object(inode, shard) => Some(ObjectId { inode, shard }),
            Scope::Group(_) => None,
        };
        scopes.iter().map(object).collect()
    }

    fn all_of(inode: InodeId) -> RangeInclusive<Scope> {
        Scope::Object(inode, ShardId(0))..=Scope::Object(inode, ShardId(u32::MAX))
    }
}

/// Records, by the group that had their objects.
pub(crate) type ByGroup = BTreeMap<GroupRange, Vec<Scope>>;

/// The objects with unsynced changes.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedObjects {
    records: BTreeMap<Scope, Changes>,
    /// Number of acknowledged changes.
    changes: u64,
    /// The copy in the memory of a mount.
    kept: Option<KeptRecords>,
}

#[derive(Debug)]
struct Changes {
    group: GroupRange,
    /// The oldest write verifier.
    verifier: Epoch,
    newest: u64,
    /// The changes up to this number are synced in the background.
    due_until: Option<u64>,
    /// Its disks were asked to sync for another group. Only the confirmation of its own group is missing.
    is_flushed: bool,
    slot: Option<Slot>,
    /// An earlier process has made the oldest of these changes.
    is_inherited: bool,
}

impl Changes {
    fn new(group: GroupRange, verifier: Epoch, slot: Option<Slot>) -> Changes {
        Changes {
            group,
            verifier,
            newest: 0,
            due_until: None,
            is_flushed: false,
            slot,
            is_inherited: false,
        }
    }

    fn set_verifier(&mut self, verifier: Epoch) {
        self.verifier = verifier;
        self.slot.inspect(|slot| slot.set_verifier(verifier));
    }
}

impl UnsyncedObjects {
    /// Keeps the records in memory that outlives the process. Takes over those that are there, and makes all due.
    /// `groups`: all placement groups.
    pub fn keep_in(&mut self, words: &'static [AtomicU64], groups: &[GroupRange]) {
        let (kept, filled) = KeptRecords::new(words);
        let (own, of_groups) = (std::mem::take(&mut self.records), kept.of_groups());
        self.kept = Some(kept);
        for slot in filled {
            let (object, group, verifier) = slot.read().expect("it is filled");
            let changes = Changes::new(group, verifier, Some(slot));
            self.records.insert(Scope::of(object), Changes { is_inherited: true, ..changes });
        }
        if let Some(verifier) = of_groups {
            groups.iter().for_each(|group| self.add_group(*group, verifier));
        }
        for (scope, Changes { group, verifier, .. }) in own {
            match scope {
                Scope::Group(_) => self.add_group(group, verifier),
                Scope::Object(inode, shard) => {
                    self.changed(ObjectId { inode, shard }, group, verifier)
                }
            }
        }
        self.records.values_mut().for_each(|changes| changes.due_until = Some(changes.newest));
    }

    /// Returns the number of acknowledged changes. A sync that is requested now covers them.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns whether a file may have unsynced changes.
    pub fn has(&self, inode: InodeId) -> bool {
        self.has_groups() || self.records.range(Scope::all_of(inode)).next().is_some()
    }

    /// Returns whether an earlier process has left unsynced changes of a file.
    pub fn has_inherited(&self, inode: InodeId) -> bool {
        self.records.range(Scope::all_of(inode)).any(|(_, changes)| changes.is_inherited)
    }

    fn has_groups(&self) -> bool {
        matches!(self.records.first_key_value(), Some((Scope::Group(_), _)))
    }

    /// Returns what a sync of everything must sync.
    pub fn all(&self) -> ByGroup {
        self.by_group(|_| true)
    }

    /// Returns what is to be synced in the background.
    pub fn due(&self) -> ByGroup {
        let is_crowded = self.is_crowded();
        self.by_group(|changes| is_crowded || changes.due_until.is_some())
    }

    /// Returns that part of [`UnsyncedObjects::due`] whose disks have not been asked to sync.
    pub fn unflushed(&self) -> ByGroup {
        let is_crowded = self.is_crowded();
        self.by_group(|changes| is_crowded || (changes.due_until.is_some() && !changes.is_flushed))
    }

    /// Reduces groups to a few whose members are those of all. A sync of a whole group syncs the whole disks of its members.
    pub fn cover(&mut self, groups: &mut ByGroup, members: impl Fn(ObjectId) -> Vec<NodeId>) {
        let mut covered = BTreeSet::new();
        groups.retain(|_, scopes| {
            let Some(objects) = Scope::objects(scopes) else { return true };
            let before = covered.len();
            covered.extend(objects.into_iter().flat_map(&members));
            let is_needed = covered.len() > before;
            for scope in scopes.iter().filter(|_| !is_needed) {
                self.records.entry(*scope).and_modify(|changes| changes.is_flushed = true);
            }
            is_needed
        });
    }

    /// Returns whether there are so many records that all are due.
    pub fn is_crowded(&self) -> bool {
        self.records.len() >= RECORDS_ALL_DUE
    }

    fn by_group(&self, is_wanted: impl Fn(&Changes) -> bool) -> ByGroup {
        let mut groups = ByGroup::new();
        for (scope, changes) in self.records.iter().filter(|(_, changes)| is_wanted(changes)) {
            groups.entry(changes.group).or_default().push(*scope);
        }
        groups
    }

    /// Records an acknowledged change.
    pub fn changed(&mut self, object: ObjectId, group: GroupRange, verifier: Epoch) {
        let object = Scope::of(object);
        if self.records.len() < RECORDS_MAX || self.records.contains_key(&object) {
            self.add(object, group, verifier);
        } else {
            self.add_group(group, verifier);
        }
    }

    /// Records changes of unknown objects of a group, and makes them due.
    pub fn add_group(&mut self, group: GroupRange, verifier: Epoch) {
        if let Some(kept) = &self.kept {
            kept.set_of_groups(Some(kept.of_groups().map_or(verifier, |old| old.min(verifier))));
        }
        let changes = self.add(Scope::Group(group), group, verifier);
        changes.due_until = Some(changes.newest);
    }

    fn add(&mut self, scope: Scope, group: GroupRange, verifier: Epoch) -> &mut Changes {
        self.changes += 1;
        let known = self.records.entry(scope).or_insert_with(|| {
            let slot = match (&mut self.kept, scope) {
                (Some(kept), Scope::Object(inode, _)) => Some(kept.fill(inode, group, verifier)),
                _ => None,
            };
            Changes::new(group, verifier, slot)
        });
        // Replies can overtake each other.
        known.set_verifier(verifier.min(known.verifier));
        (known.newest, known.is_flushed) = (self.changes, false);
        known
    }

    /// Makes the present changes of a file due. Returns whether it has any.
    pub fn make_due(&mut self, inode: InodeId) -> bool {
        let records = self.records.range_mut(Scope::all_of(inode));
        records.map(|(_, changes)| changes.due_until = Some(changes.newest)).count() > 0
    }

    /// Records an acknowledged sync that was requested after `covered` changes. Calls `lose` if it has come too late.
    pub fn synced(&mut self, scope: Scope, verifier: Epoch, covered: u64, lose: impl Fn(Loss)) {
        let Some(known) = self.records.get_mut(&scope) else { return };
        if verifier > known.verifier {
            lose(match scope {
                Scope::Group(_) => Loss::AnyData,
                Scope::Object(inode, _) if known.is_inherited => Loss::Inherited(inode),
                Scope::Object(inode, _) => Loss::Unsynced(inode),
            });
            known.set_verifier(verifier);
        }
        known.is_inherited = false;
        known.due_until.take_if(|until| *until <= covered);
        if known.newest <= covered {
            self.forget(scope);
        }
    }

    /// As [`UnsyncedObjects::synced`], for an object whose changes may be recorded under its group.
    pub fn object_synced(
        &mut self,
        object: ObjectId,
        verifier: Epoch,
        covered: u64,
        lose: impl Fn(Loss),
    ) {
        let mut groups = self.records.keys().map_while(|scope| match scope {
            Scope::Group(group) => Some(*group),
            Scope::Object(..) => None,
        });
        if let Some(group) = groups.find(|group| group.contains(object)) {
            self.synced(Scope::Group(group), verifier, 0, &lose);
        }
        self.synced(Scope::of(object), verifier, covered, lose);
    }

    /// Removes a record that needs no sync.
    pub fn forget(&mut self, scope: Scope) {
        let (removed, has_groups) = (self.records.remove(&scope), self.has_groups());
        let Some((kept, removed)) = self.kept.as_mut().zip(removed) else { return };
        match removed.slot {
            Some(slot) => kept.release(slot),
            None if !has_groups => kept.set_of_groups(None),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const GROUP: GroupRange = GroupRange { shard: ShardId(3), first: 0, last: u32::MAX };

    fn object(inode: u64) -> ObjectId {
        ObjectId { inode: InodeId(inode), shard: GROUP.shard }
    }

    /// Returns the losses that a sync of everything finds under a verifier.
    fn sync_all(unsynced: &mut UnsyncedObjects, verifier: u64, covered: u64) -> Vec<Loss> {
        let losses = RefCell::new(Vec::new());
        for scope in unsynced.all().into_values().flatten() {
            unsynced.synced(scope, Epoch(verifier), covered, |loss| losses.borrow_mut().push(loss));
        }
        losses.into_inner()
    }

    fn memory() -> &'static [AtomicU64] {
        Vec::from_iter((0..UNSYNCED_WORDS).map(|_| AtomicU64::new(0))).leak()
    }

    fn process(memory: &'static [AtomicU64]) -> UnsyncedObjects {
        let mut unsynced = UnsyncedObjects::default();
        unsynced.keep_in(memory, &[GROUP]);
        unsynced
    }

    #[test]
    fn the_next_process_knows_exactly_which_files_were_unsynced() {
        let (memory, mut first) = (memory(), UnsyncedObjects::default());
        first.changed(object(1), GROUP, Epoch(1));
        first.keep_in(memory, &[GROUP]);
        for (inode, verifier) in [(2, 1), (3, 2), (3, 1), (4, 2)] {
            first.changed(object(inode), GROUP, Epoch(verifier));
        }
        first.synced(Scope::of(object(2)), Epoch(1), first.changes(), |_| unreachable!());
        // A process can die before it has synced anything.
        process(memory).changed(object(5), GROUP, Epoch(1));
        let mut last = process(memory);
        assert_eq!(last.due()[&GROUP], [1, 3, 4, 5].map(|inode| Scope::of(object(inode))));
        let lost = [1, 3, 5].map(|inode| Loss::Inherited(InodeId(inode)));
        assert_eq!(sync_all(&mut last, 2, 0), lost);
        assert!(process(memory).all().is_empty());
    }

    #[test]
    fn the_next_process_knows_of_changes_beyond_the_limit() {
        let memory = memory();
        let mut first = process(memory);
        (0..=RECORDS_MAX as u64).for_each(|at| first.changed(object(at + 1), GROUP, Epoch(1)));
        let mut next = process(memory);
        let covered = next.changes();
        let losses = sync_all(&mut next, 2, covered);
        assert_eq!((losses[0], losses.len()), (Loss::AnyData, RECORDS_MAX + 1));
        assert!(process(memory).all().is_empty());
    }

    #[test]
    fn a_sync_under_a_newer_verifier_reports_a_loss_once() {
        let mut unsynced = UnsyncedObjects::default();
        unsynced.changed(object(7), GROUP, Epoch(2));
        let covered = unsynced.changes();
        unsynced.changed(object(7), GROUP, Epoch(5));
        assert_eq!(sync_all(&mut unsynced, 5, covered), [Loss::Unsynced(InodeId(7))]);
        assert!(unsynced.has(InodeId(7)), "the second change is not covered");
        assert_eq!(sync_all(&mut unsynced, 5, covered + 1), []);
        assert!(!unsynced.has(InodeId(7)));
    }

    #[test]
    fn only_the_changes_before_a_close_are_due() {
        let (mut unsynced, scope) = (UnsyncedObjects::default(), Scope::of(object(7)));
        [7, 8].into_iter().for_each(|inode| unsynced.changed(object(inode), GROUP, Epoch(1)));
        assert!(unsynced.make_due(InodeId(7)) && !unsynced.make_due(InodeId(9)));
        assert_eq!(unsynced.due(), ByGroup::from([(GROUP, vec![scope])]));
        let covered = unsynced.changes();
        unsynced.changed(object(7), GROUP, Epoch(1));
        unsynced.synced(scope, Epoch(1), covered, |_| unreachable!());
        assert_eq!((unsynced.due().len(), unsynced.all()[&GROUP].len()), (0, 2));
    }

    #[test]
    fn a_cover_reaches_each_disk_and_leaves_the_other_groups_to_be_confirmed() {
        let mut unsynced = UnsyncedObjects::default();
        let group = |shard| GroupRange { shard: ShardId(shard), ..GROUP };
        let object = |shard| ObjectId { inode: InodeId(7), shard: ShardId(shard) };
        (0..4).for_each(|shard| unsynced.changed(object(shard), group(shard), Epoch(1)));
        unsynced.make_due(InodeId(7));
        let members = [[1, 2, 3], [3, 2, 1], [2, 3, 4], [4, 1, 2]];
        let mut groups = unsynced.unflushed();
        unsynced.cover(&mut groups, |of| {
            members[of.shard.0 as usize].map(|node| NodeId([node; 32])).into()
        });
        assert!(groups.keys().eq(&[0, 2].map(group)));
        assert_eq!((unsynced.unflushed(), unsynced.due().len()), (groups, 4));
        unsynced.changed(object(1), group(1), Epoch(1));
        assert!(unsynced.unflushed().contains_key(&group(1)));
    }

    #[test]
    fn beyond_the_limit_a_loss_concerns_all_files() {
        let (mut unsynced, last) = (UnsyncedObjects::default(), RECORDS_MAX as u64 + 9);
        (1..=last).for_each(|inode| unsynced.changed(object(inode), GROUP, Epoch(1)));
        assert_eq!(unsynced.due()[&GROUP].len(), RECORDS_MAX + 1);
        let (losses, covered) = (RefCell::new(Vec::new()), unsynced.changes());
        unsynced.object_synced(object(last), Epoch(2), covered, |of| losses.borrow_mut().push(of));
        assert_eq!(losses.into_inner(), [Loss::AnyData]);
        assert!(unsynced.has(InodeId(last)), "the rest of the group is not synced");
    }
}
