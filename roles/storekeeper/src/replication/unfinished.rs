//! Changes that may not be complete at all members.
//!
//! When a master fails, some changes are under way: a part of the members has them. Nobody got a
//! reply for them, but a reader must not see them at one master and miss them at the next. So each
//! member remembers the changes that it received until their master says that they are complete
//! ([`Forwarded::complete_below`]). A new master asks all in-sync members for these changes and
//! makes the affected bytes equal, before it serves (`recovery::takeover`).
//!
//! # Invariants
//!
//! A change is recorded before it is applied. Its record is removed only when every member that
//! needs the change has it, or when a later master has levelled its bytes.
//!
//! A change that ended before all members had it (a disk was full) stays unfinished until its master
//! has levelled it. Until then, the members keep the records of all later changes in the group.
//!
//! A complete change that not all members have is added to the [`History`]. A process that is not in sync
//! removes no records of earlier masters, because nobody has levelled it: they tell its next master
//! what to compare ([`Changes::doubts`]).
//!
//! When a group splits, each record goes to the half that has its object. Both halves then level it in their takeover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ministry_types::government::ClusterMap;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::pools::Pools;
use ministry_types::shadows::Shadow;
use ministry_types::{Epoch, Incarnation, InodeId, NodeId, ObjectId, PgId, SpaceChange};
use ministry_wire::data::{DataAction, DataRequest, Forwarded, SnapshotAction, Unfinished};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::history::{ALLOCATION, History, changed_bytes};
use super::missed::Missed;
use super::range_locks::claim;
use super::view::Standing;
use crate::disk::local::ALL_BYTES;

/// A master's process: its node and its incarnation.
type Master = (NodeId, u64);

/// The record of a change, with one entry for each of its ranges.
type Record = Vec<Unfinished>;

/// The records of one node.
#[derive(Debug)]
pub struct Changes {
    map: watch::Receiver<Arc<ClusterMap>>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Number of the last change that this node ordered as master.
    last: u64,
    /// The changes that it ordered and that are under way.
    ordered: BTreeMap<(PgId, u64), Record>,
    /// The changes that it ordered and that ended before all members had them.
    given_up: BTreeMap<(PgId, u64), Record>,
    groups: BTreeMap<PgId, OfGroup>,
    /// The ranges by which the records are divided. Only those in `ordered` stay with the group that has ordered them.
    pools: Pools,
    /// Number of groups in the map of `pools`.
    known_groups: usize,
}

/// Returns the present group of a change that was recorded for `pg`.
fn heir(pools: &Pools, pg: PgId, change: &Unfinished) -> PgId {
    pools.group_of(pools.object(pg, change.inode))
}

impl Inner {
    /// Divides the records of groups that have split.
    fn follow(&mut self, map: &ClusterMap) {
        (self.pools, self.known_groups) = (map.pools.clone(), map.pgs.groups.len());
        for (key, record) in std::mem::take(&mut self.given_up) {
            self.give_up(key, record);
        }
        let mut moved = Vec::new();
        for (&pg, of_group) in &mut self.groups {
            let mut stays = |change: &Unfinished| {
                let heir = heir(&self.pools, pg, change);
                moved.extend((heir != pg).then(|| (heir, change.clone())));
                heir == pg
            };
            of_group.left.retain(&mut stays);
            of_group.received.values_mut().for_each(|record| record.retain(&mut stays));
            of_group
                .aligned
                .retain(|inode| self.pools.group_of(self.pools.object(pg, *inode)) == pg);
        }
        for (pg, change) in moved {
            self.groups.entry(pg).or_default().left.insert(change);
        }
    }

    fn give_up(&mut self, (pg, number): (PgId, u64), record: Record) {
        for change in record {
            self.given_up.entry((heir(&self.pools, pg, &change), number)).or_default().push(change);
        }
    }
}

#[derive(Debug, Default)]
struct OfGroup {
    /// The master that sent `received`.
    master: Option<Master>,
    received: BTreeMap<u64, Record>,
    /// Changes of earlier masters.
    left: BTreeSet<Unfinished>,
    /// Number of the last change that this node has ordered in it.
    last: u64,
    /// The group, as seen with the newest change.
    standing: Standing,
    /// What members lack that are not in sync.
    missed: History,
    /// For each member that this master has begun to compare.
    checkpoints: BTreeMap<NodeId, Checkpoint>,
    /// Files that got a truncate sequence from their master while this process was not in sync.
    aligned: BTreeSet<InodeId>,
}

/// What the next attempt to bring a member up to date must compare.
#[derive(Debug, Default)]
struct Checkpoint {
    /// The member's process and the group's epoch for which it is complete. `None` during an attempt.
    valid_for: Option<(Incarnation, Epoch)>,
    rest: Missed,
}

impl OfGroup {
    /// Adapts the records to the group. Maps can arrive here in any order.
    fn see(&mut self, now: Standing) {
        if now.epoch <= self.standing.epoch {
            return;
        }
        self.standing = now;
        if now.is_whole {
            self.missed = History::default();
            self.checkpoints.clear();
        }
        if now.is_in_sync {
            self.aligned.clear();
        }
    }

    /// Removes a record whose change is complete.
    fn finish(&mut self, change: &Unfinished) {
        if !self.standing.is_whole {
            self.miss(change);
        }
    }

    /// Records a change that members may lack.
    fn miss(&mut self, change: &Unfinished) {
        self.missed.add_bytes(self.standing.epoch, change);
        self.compare_later(change);
    }

    fn compare_later(&mut self, change: &Unfinished) {
        self.missed.add_regions(self.standing.epoch, change);
        self.checkpoints.values_mut().for_each(|checkpoint| checkpoint.rest.add(change));
    }
}

/// The unfinished changes of a group at one moment.
#[derive(Debug, Default)]
pub struct Interrupted {
    pub changes: BTreeSet<Unfinished>,
    /// The numbers of those that this node gave up.
    given_up: Vec<u64>,
}

/// A change that this node ordered. Dropped before [`Ordered::complete`], it stays unfinished.
#[derive(Debug)]
pub struct Ordered {
    changes: Arc<Changes>,
    pg: PgId,
    number: u64,
    is_complete: bool,
}

/// Returns the record of a change.
pub fn record_of(request: &DataRequest, payload: usize) -> Record {
    let entry = |Range { start, end }| Unfinished {
        inode: request.inode,
        start,
        end,
        truncates: request.truncates.clone(),
    };
    let bytes = match &request.action {
        // Without the gaps, which can be nearly a whole chunk.
        DataAction::WriteList { extents, .. }
        | DataAction::Snapshot(
            SnapshotAction::Save(extents) | SnapshotAction::SaveToFree(extents),
        ) => {
            return extents.iter().map(|extent| entry(extent.bytes())).collect();
        }
        DataAction::PurgeList { .. } | DataAction::Snapshot(SnapshotAction::Discard(_)) => {
            let listed = |inode| Unfinished { inode, ..entry(Unfinished::LISTED_PURGE) };
            return request.inodes().map(listed).collect();
        }
        // A member that misses it will lack the shadow. The others need no levelling, because the cut completes their move.
        DataAction::Snapshot(SnapshotAction::PrepareMove { .. }) => {
            let shadow = Shadow::current(&request.truncates).map(|of| Unfinished {
                inode: request.inode.shadow(of.slot),
                truncates: Vec::new(),
                ..entry(Unfinished::LISTED_PURGE)
            });
            return shadow.into_iter().chain([entry(0..0)]).collect();
        }
        DataAction::Snapshot(SnapshotAction::Free(bytes)) => bytes.clone(),
        // The truncations are enough. The ministry repeats a removal until all members have it.
        DataAction::Truncate { .. }
        | DataAction::Snapshot(SnapshotAction::Fence { .. })
        | DataAction::Purge => 0..0,
        DataAction::Space { change: SpaceChange::Allocate, .. } => ALLOCATION,
        DataAction::Restore { offset, length, .. } => *offset..offset + u64::from(*length),
        DataAction::Compare { offset, blocks, .. } => {
            *offset..offset + u64::from(*blocks) * BLOCK_BYTES as u64
        }
        _ => claim(request, payload).expect("a change has bytes").bytes,
    };
    vec![entry(bytes)]
}

/// Removes the changes of one group.
fn of_group_mut(
    changes: &mut BTreeMap<(PgId, u64), Record>,
    pg: PgId,
) -> BTreeMap<(PgId, u64), Record> {
    let mut removed = changes.split_off(&(pg, 0));
    if let Some(next) = pg.0.checked_add(1) {
        changes.append(&mut removed.split_off(&(PgId(next), 0)));
    }
    removed
}

/// Returns the entries of one group with the numbers of their changes.
fn of_group(
    changes: &BTreeMap<(PgId, u64), Record>,
    pg: PgId,
) -> impl Iterator<Item = (u64, &Unfinished)> {
    let records = changes.range((pg, 0)..=(pg, u64::MAX));
    records.flat_map(|((_, number), record)| record.iter().map(|entry| (*number, entry)))
}

impl Changes {
    pub(super) fn new(map: watch::Receiver<Arc<ClusterMap>>) -> Changes {
        Changes { map, inner: Mutex::default() }
    }

    /// Locks the records, divided by a map that is at least as new as the caller's.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.inner.lock();
        let map = self.map.borrow();
        if map.pgs.groups.len() != inner.known_groups {
            inner.follow(&map);
        }
        inner
    }

    /// Records a change that this node orders as master.
    pub fn order(self: &Arc<Self>, pg: PgId, change: Record, standing: Standing) -> Ordered {
        let mut inner = self.lock();
        inner.last += 1;
        let number = inner.last;
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        of_group.last = number;
        inner.ordered.insert((pg, number), change);
        Ordered { changes: Arc::clone(self), pg, number, is_complete: false }
    }

    /// Returns the number up to which (excluded) all changes of this node in the group are complete.
    pub(super) fn complete_below(&self, pg: PgId) -> u64 {
        let inner = self.lock();
        let first = |changes| of_group(changes, pg).next().map(|(number, _)| number);
        let next = inner.last + 1;
        first(&inner.ordered).unwrap_or(next).min(first(&inner.given_up).unwrap_or(next))
    }

    /// Returns the number of the last change that this node has ordered in any group.
    pub(super) fn last(&self) -> u64 {
        self.lock().last
    }

    /// Returns the number of this node's last change in a group, if all of them are complete.
    pub(super) fn last_if_idle(&self, pg: PgId) -> Option<u64> {
        let inner = self.lock();
        let is_idle =
            of_group(&inner.ordered, pg).chain(of_group(&inner.given_up, pg)).next().is_none();
        is_idle.then(|| inner.groups.get(&pg).map_or(0, |group| group.last))
    }

    /// Records a change that a master sent, and removes those that are complete. `levels`: the master is still levelling
    /// the members.
    pub fn receive(
        &self,
        master: Master,
        (pg, mut change): (PgId, Record),
        forwarded: &Forwarded,
        levels: bool,
        standing: Standing,
    ) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        // The group may have split since the request was admitted.
        for moved in change.extract_if(.., |entry| heir(&inner.pools, pg, entry) != pg) {
            inner.groups.entry(heir(&inner.pools, pg, &moved)).or_default().left.insert(moved);
        }
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        if of_group.master != Some(master) {
            let earlier = std::mem::take(&mut of_group.received);
            of_group.left.extend(earlier.into_values().flatten());
            of_group.master = Some(master);
        }
        if !levels && of_group.standing.is_in_sync {
            // The master has levelled everything before it ordered this change.
            std::mem::take(&mut of_group.left).iter().for_each(|change| of_group.finish(change));
            for change in of_group_mut(&mut inner.given_up, pg).into_values().flatten() {
                of_group.finish(&change);
            }
        }
        while let Some(first) = of_group.received.first_entry()
            && *first.key() < forwarded.complete_below
        {
            first.remove().iter().for_each(|change| of_group.finish(change));
        }
        if !change.is_empty() {
            of_group.received.insert(forwarded.number, change);
        }
    }

    /// Returns all unfinished changes of a group.
    pub fn interrupted(&self, pg: PgId) -> Interrupted {
        self.unfinished(pg, true)
    }

    /// The same without those that this node is still making. They complete, or are given up later.
    pub fn abandoned(&self, pg: PgId) -> Interrupted {
        self.unfinished(pg, false)
    }

    fn unfinished(&self, pg: PgId, with_running: bool) -> Interrupted {
        let inner = self.lock();
        let given_up = of_group(&inner.given_up, pg).map(|(number, _)| number).collect();
        let mut changes: BTreeSet<Unfinished> =
            of_group(&inner.given_up, pg).map(|(_, change)| change.clone()).collect();
        for ((of, _), record) in inner.ordered.iter().filter(|_| with_running) {
            changes.extend(
                record.iter().filter(|change| heir(&inner.pools, *of, change) == pg).cloned(),
            );
        }
        if let Some(of_group) = inner.groups.get(&pg) {
            changes.extend(of_group.received.values().flatten().chain(&of_group.left).cloned());
        }
        Interrupted { changes, given_up }
    }

    /// Returns what a member may lack that has left the in-sync set in this epoch.
    pub fn missed(&self, pg: PgId, left: Epoch) -> Missed {
        let interrupted = self.interrupted(pg).changes;
        let mut inner = self.lock();
        let of_group = inner.groups.entry(pg).or_default();
        let mut missed = of_group.missed.regions(left);
        for change in &interrupted {
            of_group.missed.add_regions(of_group.standing.epoch, change);
            missed.add(change);
        }
        missed
    }

    /// Begins to record what a member misses from now on. Returns what is left to compare, if an earlier attempt can go on.
    pub fn resume(
        &self,
        pg: PgId,
        node: NodeId,
        process: Incarnation,
        standing: Standing,
    ) -> Option<Missed> {
        let interrupted = self.interrupted(pg).changes;
        let mut inner = self.lock();
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        let Checkpoint { valid_for, mut rest } =
            of_group.checkpoints.insert(node, Checkpoint::default())?;
        interrupted.iter().for_each(|change| rest.add(change));
        (valid_for? == (process, standing.epoch)).then_some(rest)
    }

    /// Keeps what a failed attempt has not compared.
    pub fn suspend(
        &self,
        pg: PgId,
        node: NodeId,
        valid_for: (Incarnation, Epoch),
        mut rest: Missed,
    ) {
        let mut inner = self.lock();
        if let Some(checkpoint) = inner.groups.entry(pg).or_default().checkpoints.get_mut(&node) {
            rest.merge(std::mem::take(&mut checkpoint.rest));
            *checkpoint = Checkpoint { valid_for: Some(valid_for), rest };
        }
    }

    /// Returns the ranges in which this process may differ from the others, as far as it knows. After
    /// a restart, [`ministry_storage::ChunkStore::uncertain`] has more.
    pub fn doubts(&self, pg: PgId, standing: Standing) -> Vec<(ObjectId, Range<u64>)> {
        let interrupted = self.interrupted(pg).changes;
        let shard = self.lock().pools.range(pg).shard;
        let mut doubts: Vec<(ObjectId, Range<u64>)> = interrupted
            .iter()
            .map(|change| (ObjectId { inode: change.inode, shard }, change.start..change.end))
            .collect();
        if let Some(of_group) = self.lock().groups.get_mut(&pg) {
            of_group.see(standing);
            let aligned = of_group.aligned.iter();
            doubts.extend(aligned.map(|inode| (ObjectId { inode: *inode, shard }, ALL_BYTES)));
        }
        doubts
    }

    /// Records that the master changes the truncate sequence of a file here. Until this process is in
    /// sync, the whole file must be compared.
    pub fn align(&self, object: ObjectId, standing: Standing) {
        let mut inner = self.lock();
        let pg = inner.pools.group_of(object);
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        if !of_group.standing.is_in_sync {
            of_group.aligned.insert(object.inode);
        }
    }

    /// Returns whether the whole file must be compared.
    pub fn is_aligned(&self, object: ObjectId) -> bool {
        let inner = self.lock();
        inner
            .groups
            .get(&inner.pools.group_of(object))
            .is_some_and(|group| group.aligned.contains(&object.inode))
    }

    /// Returns whether this node has given up changes of the group.
    pub(super) fn has_given_up(&self, pg: PgId) -> bool {
        of_group(&self.lock().given_up, pg).next().is_some()
    }

    /// Returns whether this node has given up changes of an object.
    pub fn has_given_up_of(&self, object: ObjectId) -> bool {
        !self.given_up_of(object).is_empty()
    }

    /// Returns the changes of an object that this node has given up.
    pub fn given_up_of(&self, object: ObjectId) -> Vec<Unfinished> {
        let inner = self.lock();
        let changes =
            of_group(&inner.given_up, inner.pools.group_of(object)).map(|(_, change)| change);
        changes.filter(|change| change.inode == object.inode).cloned().collect()
    }

    /// Records parts that this master may take from some members, while others are away.
    pub fn note_taken(&self, pg: PgId, parts: Missed, standing: Standing) {
        let mut inner = self.lock();
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        of_group.missed.add_all(of_group.standing.epoch, parts);
    }

    /// Records bytes that this master gives a member on its own word.
    pub fn note_unconfirmed(&self, object: ObjectId, ranges: &[Range<u64>], standing: Standing) {
        let mut inner = self.lock();
        let pg = inner.pools.group_of(object);
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        ranges
            .iter()
            .for_each(|bytes| of_group.missed.add_unconfirmed(object.inode, bytes.clone()));
    }

    /// Calls `read` with the bytes of the complete changes that a member may lack which has left in this epoch.
    pub(super) fn with_missed(&self, pg: PgId, left: Epoch, read: impl FnMut(&Missed)) {
        let inner = self.lock();
        inner.groups.get(&pg).into_iter().flat_map(|group| group.missed.bytes(left)).for_each(read);
    }

    /// Returns the bytes of the changes that are not complete, and the files that got another truncate sequence.
    pub(super) fn unsettled(&self, pg: PgId, standing: Standing) -> Missed {
        let mut parts = Missed::default();
        for change in &self.interrupted(pg).changes {
            changed_bytes(change).into_iter().for_each(|of| parts.add_bytes(change.inode, of));
        }
        if let Some(of_group) = self.lock().groups.get_mut(&pg) {
            of_group.see(standing);
            of_group.aligned.iter().for_each(|inode| parts.add_bytes(*inode, ALL_BYTES));
        }
        parts
    }

    /// Returns whether any member may lack a change of the object that this process has made.
    pub fn may_be_missed(&self, object: ObjectId) -> bool {
        let is_given_up = self.has_given_up_of(object);
        let inner = self.lock();
        let of_group = inner.groups.get(&inner.pools.group_of(object));
        is_given_up || of_group.is_some_and(|group| group.missed.contains_file(object.inode))
    }

    /// Removes changes whose bytes this node has levelled as master. Members that are away may have
    /// them.
    pub fn levelled(&self, pg: PgId, interrupted: &Interrupted, standing: Standing) {
        let mut inner = self.lock();
        for number in &interrupted.given_up {
            inner.given_up.remove(&(pg, *number));
        }
        let of_group = inner.groups.entry(pg).or_default();
        of_group.see(standing);
        interrupted.changes.iter().for_each(|change| of_group.finish(change));
        of_group.left.retain(|change| !interrupted.changes.contains(change));
        of_group
            .received
            .retain(|_, record| !record.iter().all(|entry| interrupted.changes.contains(entry)));
    }
}

impl Ordered {
    /// Returns the number of the change.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Replaces the range of the record. If the change is given up, all members get the master's bytes there.
    pub fn set_range(&self, bytes: Range<u64>) {
        let mut inner = self.changes.lock();
        for entry in inner.ordered.get_mut(&(self.pg, self.number)).into_iter().flatten() {
            (entry.start, entry.end) = (bytes.start, bytes.end);
        }
    }

    /// Every in-sync member has the change, or no member has it. `is_missed`: members that are not in
    /// sync under `standing` may lack it.
    pub fn complete(self, is_missed: bool, standing: Standing) {
        self.end(is_missed, standing, OfGroup::miss);
    }

    /// The same for the levelling of whole blocks. [`Changes::levelled`] records which of their bytes have changed.
    pub fn complete_levelling(self, is_missed: bool, standing: Standing) {
        self.end(is_missed, standing, OfGroup::compare_later);
    }

    fn end(mut self, is_missed: bool, standing: Standing, note: fn(&mut OfGroup, &Unfinished)) {
        self.is_complete = true;
        let mut inner = self.changes.lock();
        let inner = &mut *inner;
        let of_group = inner.groups.entry(self.pg).or_default();
        of_group.see(standing);
        if let Some(record) = inner.ordered.get(&(self.pg, self.number)).filter(|_| is_missed) {
            record.iter().for_each(|entry| note(of_group, entry));
        }
    }
}

impl Drop for Ordered {
    fn drop(&mut self) {
        let mut inner = self.changes.lock();
        let key = (self.pg, self.number);
        let Some(change) = inner.ordered.remove(&key) else { return };
        if !self.is_complete {
            inner.give_up(key, change);
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{Epoch, Incarnation, InodeId};

    use ministry_types::ShardId;

    use super::*;

    impl Default for Changes {
        fn default() -> Changes {
            Changes::new(watch::Sender::default().subscribe())
        }
    }

    const PG: PgId = PgId(3);
    const WHOLE: Standing =
        Standing { epoch: Epoch(5), is_whole: true, is_in_sync: true, has_slave: true };

    fn change(inode: u64) -> Record {
        vec![Unfinished { inode: InodeId(inode), start: 0, end: 10, truncates: Vec::new() }]
    }

    fn inodes(changes: &Changes) -> Vec<u64> {
        changes.interrupted(PG).changes.iter().map(|change| change.inode.0).collect()
    }

    #[test]
    fn a_received_change_is_kept_until_its_master_says_that_it_is_complete() {
        let (changes, master) = (Changes::default(), (NodeId([1; 32]), 7));
        let receive = |master, number, complete_below, levels| {
            let forwarded = Forwarded { to: Incarnation(1), number, complete_below };
            changes.receive(master, (PG, change(number)), &forwarded, levels, WHOLE);
            inodes(&changes)
        };
        assert_eq!(receive(master, 4, 4, false), [4]);
        assert_eq!(receive(master, 5, 4, false), [4, 5]);
        assert_eq!(receive(master, 6, 5, false), [5, 6]);
        let next = (NodeId([2; 32]), 9);
        assert_eq!(receive(next, 1, 1, true), [1, 5, 6], "the next master levels the members");
        assert_eq!(receive(next, 2, 2, false), [2], "it has levelled them");
    }

    #[test]
    fn a_change_that_was_given_up_stays_unfinished_until_it_is_levelled() {
        let changes = Arc::new(Changes::default());
        let first = changes.order(PG, change(1), WHOLE);
        let second = changes.order(PG, change(2), WHOLE);
        second.complete(false, WHOLE);
        assert_eq!(changes.complete_below(PG), first.number());
        drop(first);
        assert_eq!(changes.complete_below(PG), 1, "its members must remember it");
        assert_eq!(changes.complete_below(PgId(4)), 3, "other groups go on");
        assert_eq!(inodes(&changes), [1]);
        let interrupted = changes.interrupted(PG);
        drop(changes.order(PG, change(1), WHOLE));
        changes.levelled(PG, &interrupted, WHOLE);
        assert!(changes.has_given_up(PG), "the repeated change was given up during the levelling");
        changes.levelled(PG, &changes.interrupted(PG), WHOLE);
        assert!(inodes(&changes).is_empty() && !changes.has_given_up(PG));
        assert_eq!(changes.complete_below(PG), 4);
    }

    #[test]
    fn complete_changes_are_remembered_while_a_member_is_away() {
        let (changes, master) = (Changes::default(), (NodeId([1; 32]), 7));
        let receive = |number, standing| {
            let to = Incarnation(1);
            let forwarded = Forwarded { to, number, complete_below: number };
            changes.receive(master, (PG, change(number)), &forwarded, false, standing);
            let missed = changes.missed(PG, Epoch(0)).files(usize::MAX);
            missed.into_keys().map(|inode| inode.0).collect::<Vec<_>>()
        };
        let one_away = Standing { epoch: Epoch(6), is_whole: false, ..WHOLE };
        receive(1, WHOLE);
        assert_eq!(receive(2, one_away), [1, 2], "1 may have been incomplete when the member left");
        assert_eq!(receive(3, WHOLE), [1, 2, 3], "a late map changes nothing");
        let whole_again = Standing { epoch: Epoch(7), ..WHOLE };
        assert_eq!(receive(4, whole_again), [4]);
    }

    #[test]
    fn a_process_that_is_not_in_sync_forgets_nothing_that_it_has_begun() {
        let (changes, first) = (Arc::new(Changes::default()), (NodeId([1; 32]), 7));
        let away = Standing { epoch: Epoch(6), is_whole: false, is_in_sync: false, ..WHOLE };
        drop(changes.order(PG, change(1), WHOLE));
        let forwarded = Forwarded { to: Incarnation(1), number: 2, complete_below: 2 };
        changes.receive(first, (PG, change(2)), &forwarded, false, away);
        changes.receive((NodeId([2; 32]), 8), (PG, change(3)), &forwarded, false, away);
        let object = |inode| ObjectId { inode: InodeId(inode), shard: ShardId(PG.0) };
        changes.align(object(4), away);
        let doubts = |changes: &Changes| {
            let doubts = changes
                .doubts(PG, Standing::default())
                .into_iter()
                .map(|(object, _)| object.inode.0);
            doubts.collect::<Vec<_>>()
        };
        assert_eq!(doubts(&changes), [1, 2, 3, 4]);
        assert!(changes.is_aligned(object(4)) && !changes.is_aligned(object(3)));
        let back = Standing { epoch: Epoch(7), ..WHOLE };
        let forwarded = Forwarded { number: 4, complete_below: 4, ..forwarded };
        changes.receive((NodeId([2; 32]), 8), (PG, change(5)), &forwarded, false, back);
        assert_eq!(doubts(&changes), [5]);
    }
}
