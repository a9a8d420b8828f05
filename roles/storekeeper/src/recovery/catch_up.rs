//! Brings a member up to date that is not in sync: it was away, was restarted, or is new.
//!
//! [`super::master_tasks`] starts this for each such member of a group that this node is master of.
//!
//! 1. From now on the member gets all changes of the group.
//! 2. The changes that began before end.
//! 3. What may differ is compared, and the differences are copied ([`super::levelling`]).
//! 4. The member gets the ids of the newest changes (`replication::effects`). It makes everything durable, because others
//!    may have synced it before.
//! 5. The node offers the member to the president, who adds it to the in-sync sets.
//!
//! These regions may differ ([`super::knowledge`]):
//!
//! * What changed while the member was away. Each member that has been in sync since then has a record
//!   (`replication::missed`).
//! * What the member did not complete with the others, and what it was writing at an unclean stop. Its
//!   disk has a record ([`ministry_storage::ChunkStore::uncertain`]).
//!
//! All objects of the group are compared if a record is missing: the member is new, its disk was
//! replaced or has gone back in time, or no member was in sync all the time.
//!
//! # Invariants
//!
//! After step 3 the member has every byte that the master has: each byte that may differ was compared
//! after step 1, or has come with a later change. If the truncate sequences of an object differ, the
//! whole object is compared.
//!
//! Only one member returns on the word of a master without slaves. Each other one is then compared with both in the dirty
//! regions, so that a difference is found while the records still tell whose copy counts ([`super::records`]).
//!
//! # Failure modes
//!
//! If the member fails, changes go on without it. The next attempt compares what was left, and what the member has
//! missed since. It begins anew if the member was restarted or the group has changed meanwhile: the member may have
//! lost copies, or removed them as leftovers. Even then only differences are copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use ministry_types::government::ClusterMap;
use ministry_types::placement::PlacementGroup;
use ministry_types::pools::COPIES_MIN;
use ministry_types::stores::Replica;
use ministry_types::{
    Epoch, GroupRange, Incarnation, InodeId, NodeId, ObjectId, PgId, UncertainRegions,
};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::copies::Copies;
use super::failure::Failure;
use super::knowledge::{Knowledge, Returner};
use super::levelling::Levelling;
use super::pacing::FLIGHT_STEPS_MAX;
use super::purpose::{Gap, Purpose};
use super::{Recovery, disputes, presence};
use crate::disk::local::{ALL_BYTES, PAGE_OBJECTS};
use crate::replication::forwarding::{Delivery, deliver};
use crate::replication::loans::{Lent, lend};
use crate::replication::missed::Missed;
use crate::replication::progress::Progress;
use crate::replication::{Replication, effects};

/// Pause after a failure: as long as the attempt took, within these bounds.
const TRY_AGAIN: Duration = Duration::from_secs(1);
const TRY_AGAIN_MAX: Duration = Duration::from_secs(10);
/// Pause while a member learns the newest cluster map.
const MAP_PAUSE: Duration = Duration::from_millis(20);
/// A shorter file frees little, and may have been written anew with more.
const LARGE_BYTES: u64 = 1 << 20;
const NOT_NEEDED: &str = "it has failed, or this node is no longer master";

/// The ranges that must be compared in each file.
type Files = BTreeMap<InodeId, Vec<Range<u64>>>;

/// Makes one attempt to bring a member up to date in each of these groups. None waits for the others.
pub(super) async fn bring_back(
    recovery: &Recovery,
    node: NodeId,
    pgs: Vec<PgId>,
    progress: &Progress,
) {
    let replication = &recovery.replication;
    let map = &replication.view.map();
    let process = ready_process(replication, node, map).await;
    let begun = Instant::now();
    let due = process.map_or(begun, |process| recovery.relapses.due(node, process, &pgs, begun));
    let attempts = pgs.into_iter().map(|pg| async move {
        await_turn(replication, pg, due).await;
        let group = map.pgs.get(pg).filter(|group| replication.view.is_master(group));
        // If it has changed meanwhile, the next attempt follows at once.
        let group = group.filter(|group| group.epoch == replication.view.standing(pg).epoch);
        let mut copied = None;
        if let (Some(group), Some(process)) = (group, process) {
            let (since, objects, epoch) =
                (group.master_since, map.pools.range(pg), Mutex::new(group.epoch));
            let was_alone = AtomicBool::new(false);
            copied =
                Return { recovery, node, process, pg, objects, since, epoch, was_alone, progress }
                    .attempt()
                    .await;
        }
        copied.inspect(|_| recovery.relapses.note_return(node, pg, Instant::now()));
        replication.groups.end_return(pg, node);
        copied
    });
    let copied: Vec<u64> = join_all(attempts).await.into_iter().flatten().collect();
    if !copied.is_empty() {
        tracing::info!(
            node = node.short(),
            groups = copied.len(),
            copied_bytes = copied.iter().sum::<u64>(),
            seconds = begun.elapsed().as_secs_f64(),
            "a member is up to date again"
        );
    }
}

/// Waits until a member may return, unless its group needs it to take changes.
async fn await_turn(replication: &Replication, pg: PgId, due: Instant) {
    let is_needed = |map: &Arc<ClusterMap>| {
        let needed = map.pools.of_group(pg).min.max(COPIES_MIN);
        map.pgs.get(pg).is_none_or(|group| group.in_sync.len() < needed)
    };
    if Instant::now() < due {
        let _due_or_needed =
            timeout_at(due, replication.view.watch().wait_for(is_needed)).await.is_ok();
    }
}

/// Returns the process of a member. Returns `None` after a pause if it is not ready.
async fn ready_process(
    replication: &Replication,
    node: NodeId,
    map: &ClusterMap,
) -> Option<Incarnation> {
    let pause = match await_map(replication, node, map).await {
        Ok(lent) if lent.is_stalled => {
            tracing::debug!(node = node.short(), "the disk of a member that is not in sync hangs");
            TRY_AGAIN
        }
        // It could take another node for the master of some of the groups.
        Ok(lent) if lent.map < map.version => MAP_PAUSE,
        Ok(lent) => return Some(lent.incarnation),
        Err(error) => {
            tracing::debug!(node = node.short(), %error, "a member that is not in sync is away");
            TRY_AGAIN
        }
    };
    tokio::time::sleep(pause).await;
    None
}

/// Asks a member until it knows this map, for a limited time. While a migration changes the map with each batch, the
/// member may never have the newest one.
async fn await_map(
    replication: &Replication,
    node: NodeId,
    map: &ClusterMap,
) -> Result<Lent, String> {
    let deadline = Instant::now() + TRY_AGAIN;
    loop {
        let lent = lend(replication, node).await?;
        if lent.map >= map.version || Instant::now() >= deadline {
            return Ok(lent);
        }
        tokio::time::sleep(MAP_PAUSE).await;
    }
}

/// One attempt for one group.
struct Return<'a> {
    recovery: &'a Recovery,
    node: NodeId,
    process: Incarnation,
    pg: PgId,
    objects: GroupRange,
    /// The epoch since which this node is master.
    since: Epoch,
    /// The newest epoch in which the member was seen to get all changes.
    epoch: Mutex<Epoch>,
    /// The master had no slave at some time, so nobody has confirmed its word.
    was_alone: AtomicBool,
    progress: &'a Progress,
}

impl Return<'_> {
    /// Returns the number of copied bytes. Returns `None` after a pause if it has failed.
    async fn attempt(&self) -> Option<u64> {
        let Replication { view, groups, .. } = &*self.recovery.replication;
        let (pg, begun) = (self.pg, Instant::now());
        let reason = match self.run().await {
            Ok(copied) => return Some(copied),
            Err(reason) => reason,
        };
        groups.fail_joining(pg, self.node, &reason);
        if view.is_master_since(pg, self.since) {
            tracing::info!(%pg, node = self.node.short(), reason, "a member is not up to date; retrying");
            tokio::time::sleep(begun.elapsed().clamp(TRY_AGAIN, TRY_AGAIN_MAX)).await;
        }
        None
    }

    async fn run(&self) -> Result<u64, String> {
        let Replication { view, groups, changes, ranges, .. } = &*self.recovery.replication;
        let Return { pg, node, process, .. } = *self;
        groups.join(pg, node, process);
        ranges.drained(self.objects).await;
        self.note_if_alone();
        let resumed = changes.resume(pg, node, process, view.standing(pg));
        let knowledge = self.returner().knowledge().await.map_err(reason)?;
        let is_retry = resumed.is_some();
        let mut rest = match resumed {
            Some(rest) => rest,
            _ => knowledge.differences(),
        };
        if !rest.is_empty() {
            self.returner().await_returning_witness().await;
        }
        let result = self.complete(&mut rest, &knowledge, is_retry).await;
        match result {
            Ok(_) => groups.offer(pg, node),
            Err(_) => {
                self.confirm_if_possible(&mut rest);
                changes.suspend(pg, node, (process, *self.epoch.lock()), rest);
            }
        }
        result
    }

    fn note_if_alone(&self) {
        let has_slave = self.recovery.replication.view.standing(self.pg).has_slave;
        self.was_alone.fetch_or(!has_slave, Ordering::Relaxed);
    }

    /// If the master was alone and has a slave now, adds the regions in which that one can differ from this member.
    fn confirm_if_possible(&self, rest: &mut Missed) {
        let Replication { view, dirty, changes, .. } = &*self.recovery.replication;
        if view.standing(self.pg).has_slave && self.was_alone.swap(false, Ordering::Relaxed) {
            rest.merge(dirty.regions(changes, self.pg));
        }
    }

    /// Returns the files that must be compared again before the last step. `None`: another member is about to become the
    /// first slave. If that takes too long, its return fails.
    fn begin_flush(&self, waits_since: &mut Option<Instant>) -> Option<Vec<InodeId>> {
        let Replication { groups, dirty, changes, .. } = &*self.recovery.replication;
        let must_be_first = self.was_alone.load(Ordering::Relaxed)
            && (waits_since.is_some() || !dirty.regions(changes, self.pg).is_empty());
        let refused = groups.flush(self.pg, self.node, must_be_first);
        if refused.is_none()
            && groups
                .displace_levelled(self.pg, waits_since.get_or_insert_with(Instant::now).elapsed())
        {
            *waits_since = Some(Instant::now());
        }
        refused
    }

    /// Returns whether the member has got all changes since this attempt began.
    fn is_needed(&self) -> bool {
        let Replication { view, groups, .. } = &*self.recovery.replication;
        let epoch = view.standing(self.pg).epoch;
        let is_needed =
            groups.is_joining(self.pg, self.node) && view.is_master_since(self.pg, self.since);
        if is_needed {
            *self.epoch.lock() = epoch;
        }
        is_needed
    }

    fn returner(&self) -> Returner<'_> {
        Returner { recovery: self.recovery, pg: self.pg, since: self.since, node: self.node }
    }

    /// Makes the member equal and durable. Removes from `rest` what is done. Returns the number of copied bytes.
    async fn complete(
        &self,
        rest: &mut Missed,
        knowledge: &Knowledge,
        is_retry: bool,
    ) -> Result<u64, String> {
        let replication = &self.recovery.replication;
        let files = rest.files(usize::MAX);
        self.progress.expect(files.len() as u64);
        for span in rest.spans() {
            self.progress.expect(self.list_here(span.clone(), usize::MAX).await?.len() as u64);
        }
        // These first, because a full member needs their space for the others.
        let shrunk = self.shrunk(files, is_retry).await;
        let (mut copied, mut waits_since) = (self.compare_all(shrunk, knowledge, rest).await, None);
        loop {
            if !self.is_needed() {
                return Err(NOT_NEEDED.to_owned());
            }
            self.confirm_if_possible(rest);
            let files = rest.files(PAGE_OBJECTS);
            if let Some(span) = rest.spans().first().filter(|_| files.len() < PAGE_OBJECTS) {
                let (end, found) = self.list(span.clone()).await?;
                rest.resolve(end, found);
            } else if !files.is_empty() {
                copied += self.compare_all(files, knowledge, rest).await;
            } else if let Some(refused) = self.begin_flush(&mut waits_since) {
                if refused.is_empty() {
                    break;
                }
                refused.into_iter().for_each(|inode| rest.add_bytes(inode, ALL_BYTES));
            } else {
                tokio::time::sleep(MAP_PAUSE).await;
            }
        }
        effects::share(replication, self.pg, self.since, &[self.node]).await;
        disputes::share(self.recovery, self.pg, self.since, self.node).await;
        self.send(DataAction::Flush { ticket: None }).await?;
        Ok(copied)
    }

    /// Returns those of these files that free space at the member. Only a retry looks for truncated ones and for shadows that are
    /// gone, which costs requests.
    async fn shrunk(&self, files: Files, is_retry: bool) -> Files {
        let Return { recovery, since, node, .. } = *self;
        let judged = files.into_iter().map(|(inode, ranges)| async move {
            let object = ObjectId { inode, shard: self.objects.shard };
            let copies = Copies { recovery, since, object };
            let is_cut = is_retry && ranges.last().is_some_and(|last| last.end == ALL_BYTES.end);
            let local = &recovery.replication.local;
            let frees_space = local.is_purged(object)
                || (is_retry
                    && inode.is_shadow()
                    && matches!(local.examine(object).await, Ok(Replica::Absent)))
                || (is_cut
                    && self.is_needed()
                    && matches!(copies.survey(&[node]).await.as_deref(), Ok(&[(_, mine), (_, theirs)]) if may_shrink(theirs, mine)));
            frees_space.then_some((inode, ranges))
        });
        let judged = futures::stream::iter(judged).buffer_unordered(FLIGHT_STEPS_MAX);
        judged.filter_map(std::future::ready).collect().await
    }

    /// As [`Return::compare`], for several files at once.
    async fn compare_all(&self, files: Files, knowledge: &Knowledge, rest: &mut Missed) -> u64 {
        let (rest, mut copied) = (Mutex::new(rest), 0);
        let compared = files
            .into_iter()
            .map(|(inode, ranges)| self.compare(inode, ranges, knowledge.gap(inode), &rest));
        let mut compared = futures::stream::iter(compared).buffer_unordered(FLIGHT_STEPS_MAX);
        while let Some(more) = compared.next().await {
            copied += more;
        }
        copied
    }

    /// Lists the first of these inodes that have an object at the master, at the member, or at a node from which the master
    /// can refill one that it has lost. Also returns where the listed part ends.
    async fn list(&self, inodes: Range<u64>) -> Result<(u64, Vec<InodeId>), String> {
        let Return { recovery, since, pg, node, .. } = *self;
        let mut found = self.list_here(inodes.clone(), PAGE_OBJECTS).await?;
        let mut end = page_end(&found, &inodes);
        let list = |node| presence::list(&recovery.replication, since, pg, node, inodes.start..end);
        let mut others = recovery.references(pg, since);
        others.retain(|other| *other != node);
        let more = join_all(
            others.into_iter().map(|other| self.returner().patiently(move || list(other))),
        );
        let (theirs, more) = tokio::join!(list(node), more);
        let theirs = theirs.map_err(reason)?.ok_or(NOT_NEEDED)?;
        for (reached, page) in more.into_iter().flatten().chain([theirs]) {
            end = end.min(reached);
            found.extend(page);
        }
        found.retain(|inode| inode.0 < end);
        Ok((end, found))
    }

    async fn list_here(&self, inodes: Range<u64>, limit: usize) -> Result<Vec<InodeId>, String> {
        let local = &self.recovery.replication.local;
        local.objects(self.objects, inodes, limit).await.map_err(|error| error.to_string())
    }

    /// Makes ranges of a file equal at the member, and removes them from `rest`. Otherwise the member has failed. Returns
    /// the number of copied bytes.
    async fn compare(
        &self,
        inode: InodeId,
        ranges: Vec<Range<u64>>,
        gap: Gap,
        rest: &Mutex<&mut Missed>,
    ) -> u64 {
        let Return { recovery, since, pg, node, .. } = *self;
        let object = ObjectId { inode, shard: self.objects.shard };
        if matches!(gap, Gap::Unrecorded | Gap::Unknown) {
            // The last slave may have left since this attempt began.
            self.returner().await_absent_witness().await;
        }
        let levelling =
            Levelling::new(recovery, since, object, Purpose::CatchUp(gap), Some(self.progress));
        let members = || Vec::from_iter(self.is_needed().then_some(node));
        // Requests to a member that has failed end without an error.
        let mut done = 0;
        let reached = |end| {
            self.note_if_alone();
            if self.is_needed() {
                done = end;
            }
        };
        let mut levelled = match self.objects.contains(object) {
            true => levelling.run_noting(&ranges, members, reached).await,
            // The record is from before a split.
            false => Ok(0),
        };
        if let Some(disputed) = levelling.into_findings().disputed {
            let epoch = *self.epoch.lock();
            disputes::note(Copies { recovery, since, object }, epoch, 0..0, Some(disputed)).await;
            if self.replaces_a_voter() {
                levelled = Err(Failure::Failed(
                    "its replicas differ without a majority, so none may be removed".to_owned(),
                ));
                done = 0;
            }
        }
        if let Err(failure) = &levelled {
            let reason = format!("file {inode}: {failure}");
            // Only the first failure of an attempt is its cause.
            if self.is_needed() {
                tracing::warn!(%pg, node = node.short(), reason, "a member cannot return");
            }
            recovery.replication.groups.fail_joining(pg, node, &reason);
        }
        if self.is_needed() {
            rest.lock().remove(inode);
            self.progress.advance();
        } else {
            rest.lock().remove_below(inode, done);
        }
        levelled.unwrap_or(0)
    }

    /// Returns whether the member is new, and an in-sync member may be removed for it.
    fn replaces_a_voter(&self) -> bool {
        let map = self.recovery.replication.view.map();
        let is_draining = |node: &NodeId| map.nodes.get(node).is_some_and(|entry| entry.draining);
        let replaces = |group: &PlacementGroup| {
            let are_others_in_sync = group.in_sync.len() + 1 == group.members.len();
            !group.away.contains_key(&self.node)
                && group.in_sync.len() > COPIES_MIN
                && (are_others_in_sync || group.in_sync.keys().any(is_draining))
        };
        map.pgs.get(self.pg).is_some_and(replaces)
    }

    async fn send(&self, action: DataAction) -> Result<(DataOutcome, Bytes), String> {
        let Return { recovery, since, pg, node, .. } = *self;
        let delivery = Delivery { replication: &recovery.replication, node, since, number: 0 };
        let request = DataRequest::of_group(pg, since, action);
        let answer = deliver(&delivery, request, &Bytes::new(), |_| {}).await.map_err(reason)?;
        answer.ok_or_else(|| NOT_NEEDED.to_owned())
    }
}

/// Returns whether a copy may take less space when it has become like another one.
fn may_shrink(from: Replica, to: Replica) -> bool {
    let (Replica::Usable { length: old, .. }, Replica::Usable { length: new, .. }) = (from, to)
    else {
        return false;
    };
    // A program can go on writing a truncated log at its old end.
    new < old || (to.sequence() > from.sequence() && old > LARGE_BYTES)
}

/// Returns why an attempt has failed.
fn reason(error: DataError) -> String {
    match error {
        DataError::WrongEpoch { .. } => NOT_NEEDED.to_owned(),
        error => error.to_string(),
    }
}

/// Returns the end of the part of `inodes` that a page covers.
pub(super) fn page_end(page: &[InodeId], inodes: &Range<u64>) -> u64 {
    page.get(PAGE_OBJECTS - 1).map_or(inodes.end, |last| last.0 + 1)
}

/// Returns where this node's data may differ from that of the other members, for the next process.
pub fn uncertain(replication: &Replication) -> UncertainRegions {
    let Replication { view, local, changes, loans, .. } = replication;
    let map = view.map();
    let (_, left) = local.history();
    let (mut uncertain, mut away) = (UncertainRegions::default(), BTreeSet::new());
    for (number, group) in map.pgs.groups.iter().enumerate() {
        let pg = PgId(number as u32);
        uncertain.objects.extend(changes.doubts(pg, view.standing(pg)));
        let is_in_sync = group.in_sync.get(&view.me) == Some(&view.incarnation);
        if !is_in_sync && group.members.contains(&view.me) {
            away.insert(pg);
        }
    }
    // A process without the newest map cannot know whether it is in sync.
    let is_current = loans.is_current();
    let objects = left.objects.iter();
    let objects =
        objects.filter(|(object, _)| !is_current || away.contains(&map.pools.group_of(*object)));
    uncertain.objects.extend(objects.cloned());
    if !is_current || !away.is_empty() {
        uncertain.inodes.clone_from(&left.inodes);
    }
    uncertain
}

/// Answers the request of a master for a page of a group's objects.
pub async fn answer_list(
    replication: &Replication,
    pg: PgId,
    inodes: &Range<u64>,
) -> Result<(DataOutcome, Bytes), DataError> {
    let page =
        replication.local.objects(replication.view.range(pg), inodes.clone(), PAGE_OBJECTS).await?;
    let payload = postcard::to_vec(&page).expect("plain data always encodes");
    Ok((DataOutcome::Listed { end: page_end(&page, inodes) }, payload.into()))
}
