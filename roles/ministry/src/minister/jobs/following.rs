//! Finds files that were renamed into other ministries, and asks the president to move them there. Otherwise each
//! lookup of them needs two ministers, and each removal a transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{Namespace, SelectionLimits};
use ministry_types::balance::Chore;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::migration::ROOTS_MAX;
use ministry_types::routing::Routing;
use ministry_types::{InodeId, MinistryId};
use tokio::time::{sleep, timeout};

use crate::minister::Minister;
use crate::minister::services::migration::vacancies;
use crate::runner::{Failure, Job, Step, until};

/// Fewer files are worth neither a migration nor an interval of the ownership map.
const FILES_MIN: usize = 64;
/// Files that are looked at again in the next round.
const WAITING_MAX: usize = 8 * FILES_MIN;
/// Time in which the files of a round gather. Most of those that only pass through a directory are gone by its end.
const ROUND: Duration = Duration::from_secs(10);
/// The president may never give the order, for example if balancing is off.
const PATIENCE: Duration = Duration::from_secs(10);
/// The rest of the ownership map is left to splits.
const INTERVALS_MAX: usize = 4096;

pub(super) struct Follower<'a> {
    minister: &'a Minister,
    /// The newest files of runs that are still too short.
    waiting: BTreeSet<InodeId>,
}

impl Job for Follower<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (member, mut renamed) =
            (&self.minister.member, self.minister.transactions.renamed.take());
        renamed.append(&mut self.waiting);
        // These still have their old names. Left behind, each would cut its run in two.
        let locked = renamed.extract_if(.., |inode| self.minister.reign.is_locked(*inode));
        locked.for_each(|inode| self.minister.transactions.renamed.note(inode));
        let (me, map) = (member.ministry, Arc::clone(&member.context.map.borrow()));
        let sorted = self.minister.reign.scan(move |namespace, state| {
            let mut piles = by_owner_of_name(namespace, state, &map, &renamed)?;
            // Every path needs the first ministry, so it should stay small.
            piles.retain(|target, _| ![me, MinistryId::ROOT].contains(target));
            let remote = BTreeSet::from_iter(piles.values().flatten().copied());
            for (target, files) in &mut piles {
                *files = in_long_runs(namespace, state, &map, *target, files)?;
            }
            piles.retain(|_, files| files.len() >= FILES_MIN);
            let left = &remote - &piles.values().flatten().copied().collect();
            Ok((piles, left))
        });
        let (piles, left) = sorted.await?;
        self.waiting.extend(left.into_iter().rev().take(WAITING_MAX));
        for (target, files) in piles {
            for files in files.chunks(ROOTS_MAX) {
                if !self.send(target, files).await {
                    break;
                }
            }
        }
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        let missing = FILES_MIN.saturating_sub(self.waiting.len()).max(1);
        self.minister.transactions.renamed.await_count(missing).await;
        sleep(ROUND).await;
    }
}

impl Drop for Follower<'_> {
    fn drop(&mut self) {
        self.ask_for(None);
    }
}

impl<'a> Follower<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        Follower { minister, waiting: BTreeSet::new() }
    }

    /// Returns whether some of the files have left in time.
    async fn send(&self, target: MinistryId, files: &[InodeId]) -> bool {
        let member = &self.minister.member;
        if member.context.map.borrow().ownership.intervals().len() >= INTERVALS_MAX {
            return false;
        }
        self.ask_for(Some(Chore::Follow { target, files: files.to_vec() }));
        let moved = until(member.context.map.clone(), |map| {
            files.iter().any(|file| map.ownership.owner(*file) != Some(member.ministry))
        });
        let has_moved = timeout(PATIENCE, moved).await.is_ok();
        self.ask_for(None);
        has_moved
    }

    fn ask_for(&self, chore: Option<Chore>) {
        let chores = &mut self.minister.meter().details.lock().chores;
        chores.retain(|chore| !matches!(chore, Chore::Follow { .. }));
        chores.extend(chore);
    }
}

/// Sorts the files among these inodes by the ministries of their directories. Leaves out those with names in several.
fn by_owner_of_name(
    namespace: &Namespace,
    state: &dyn KvRead,
    map: &Routing,
    inodes: &BTreeSet<InodeId>,
) -> Result<BTreeMap<MinistryId, Vec<InodeId>>, KvError> {
    let mut piles = BTreeMap::<_, Vec<_>>::new();
    for &inode in inodes {
        if let Some((parent, None)) = namespace.locate(state, inode)?
            && let Some(owner) = map.ownership.owner(parent)
            && namespace
                .parents(state, inode)?
                .iter()
                .all(|at| map.ownership.owner(*at) == Some(owner))
        {
            piles.entry(owner).or_default().push(inode);
        }
    }
    Ok(piles)
}

/// Returns those of these sorted files that share a new interval with many others, or extend one of the target.
fn in_long_runs(
    namespace: &Namespace,
    state: &dyn KvRead,
    map: &Routing,
    target: MinistryId,
    files: &[InodeId],
) -> Result<Vec<InodeId>, KvError> {
    let limits = SelectionLimits { inodes: usize::MAX, entries: 0, is_in_use: &|_| false };
    let mut found = Vec::new();
    let (mut numbers, mut rest) = (InodeSet::default(), files);
    while let batch = namespace.select(state, rest, limits)?.numbers
        && let Some(last) = batch.intervals().last()
    {
        rest = &rest[rest.partition_point(|file| *file < last.end)..];
        numbers = numbers.union(&batch);
    }
    for run in numbers.intervals() {
        let [from, to] = [run.start, run.end].map(|at| files.partition_point(|file| *file < at));
        let is_long = to - from >= FILES_MIN;
        if is_long || vacancies::neighbours(map, run).contains(&target) {
            found.extend(&files[from..to]);
        }
    }
    Ok(found)
}
