//! Makes objects equal at other members, by copying the bytes of the master.
//!
//! [`super::takeover`] uses it for changes that were interrupted, [`super::catch_up`] for everything
//! that a member may have missed. The members send digests of their blocks, and the master sends the
//! blocks that differ. Holes stay holes. A returning member gets whole regions without a comparison
//! where it has no data.
//!
//! # Invariants
//!
//! While a region is compared, only other regions of the object are in work at the master. So each
//! byte at the member comes last either from a copy or from a later change.
//!
//! Truncations: a request has all truncations with it that some member may lack, and each member
//! makes them before it changes or reads anything. So a member may be behind the master. It must
//! never be ahead of its data, or it would keep bytes that others have truncated:
//! - Interrupted changes: the members first make the truncations that these changes had with them.
//!   A member that knows newer ones has nothing that was written after them, and steps back.
//! - A member that is not in sync gets the master's sequence once, before anything is compared.
//!
//! # Failure modes
//!
//! A master that has joined the group later may not know that a file was removed, and accept a late write. A member that knows it says
//! so, also if it is not in sync, and the master removes the file everywhere.
//!
//! A damaged block of the master is repaired from another member first. If none has a good copy, a member that is not in
//! sync gets a damaged block too. So it can return, and its outdated block is not served.
//!
//! If an in-sync member has no
//! space for a block that is a hole there, nobody was told that the block was written. It becomes a
//! hole at all members.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesOrdered;
use ministry_storage::{Digest, HOLE_DIGEST};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{Epoch, NodeId, ObjectId, PgId, TruncateMark, mutant};
use ministry_wire::data::{Alignment, DataAction, DataError, DataOutcome, DataRequest, Unfinished};

use super::pacing::{Cost, Priority};
use super::walk::Walk;
use super::{Recovery, repair};
use crate::storekeeper::disk::local::{ALL_BYTES, Blocks, DAMAGED_DIGEST, Digested, Local};
use crate::storekeeper::replication::Replication;
use crate::storekeeper::replication::forwarding::{Delivery, deliver};
use crate::storekeeper::replication::loans::round_trip;
use crate::storekeeper::replication::progress::Progress;
use crate::storekeeper::replication::range_locks::Claim;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Regions of one object that may be in flight.
const REGIONS_AT_ONCE: usize = 16;
/// Runs of blocks in one region that are copied at the same time.
const RUNS_AT_ONCE: usize = 8;
/// Pause before another attempt to enter a full queue.
const QUEUE_PAUSE: Duration = Duration::from_millis(5);

/// Why bytes could not be made equal.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// This node is no longer the master.
    #[error("this node is no longer the master")]
    Replaced,
    /// The disk of a member is full.
    #[error("no space left on a storage node")]
    NoSpace,
    /// A member knows that the file was removed.
    #[error("the file was removed")]
    Removed,
    /// A node cannot use its files of the object, for this reason.
    #[error("node {}: {}", .0.short(), .1)]
    Unusable(NodeId, DataError),
    /// The reason.
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    /// Converts an error of a node.
    fn at(node: NodeId, error: DataError) -> Failure {
        match error {
            DataError::Damaged { .. } | DataError::Disk(_) => Failure::Unusable(node, error),
            error => error.into(),
        }
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Failure {
        match error {
            DataError::WrongEpoch { .. } => Failure::Replaced,
            DataError::NoSpace => Failure::NoSpace,
            DataError::Purged => Failure::Removed,
            error => Failure::Failed(error.to_string()),
        }
    }
}

/// What may differ at the members.
#[derive(Debug)]
pub(super) enum Purpose {
    /// They are in sync, apart from interrupted changes that had these truncations with them.
    Interrupted(Vec<TruncateMark>),
    /// They may have missed anything.
    CatchUp,
    /// They are in sync, and may only have damaged blocks.
    Scrub,
}

impl Purpose {
    /// Returns whether clients go first ([`super::pacing`]).
    fn gives_way(&self) -> bool {
        !matches!(self, Purpose::Interrupted(_))
    }
}

/// An object that a master makes equal at other members.
pub(super) struct Levelling<'a> {
    pub(super) recovery: &'a Recovery,
    /// Epoch since which this node is master.
    pub(super) since: Epoch,
    pub(super) object: ObjectId,
    pub(super) purpose: Purpose,
    /// Counts the bytes.
    pub(super) progress: Option<&'a Progress>,
}

/// Result for a region.
#[derive(Default, Clone, Copy)]
struct Region {
    copied: u64,
    /// Number of replies that were waited for one after the other.
    round_trips: u32,
    /// Where the next data may begin at any of the nodes.
    next: Option<u64>,
    /// The members have no data between the region and this offset.
    empty_until: u64,
    /// All data of the master lies before this offset.
    end: u64,
    /// A member had another truncate sequence.
    was_aligned: bool,
}

/// Result of one attempt for a region.
enum Copied {
    /// The members are equal.
    All(Region),
    /// The file was removed, now also at the members.
    Removed,
    /// The master has repaired this many of its own bytes, or made holes. So the region must be
    /// compared again.
    Again(u64),
}

impl Levelling<'_> {
    /// Makes ranges of the object equal at the members that `members` returns for each region. A
    /// member that leaves its set is left out. Returns the number of copied bytes.
    pub(super) async fn run(
        &self,
        ranges: &[Range<u64>],
        members: impl Fn() -> Vec<NodeId>,
    ) -> Result<u64, Failure> {
        self.run_noting(ranges, members, |_| {}).await
    }

    /// As [`Levelling::run`]. Calls `reached` with the end of each region, in order, up to the first failure.
    pub(super) async fn run_noting(
        &self,
        mut ranges: &[Range<u64>],
        members: impl Fn() -> Vec<NodeId>,
        mut reached: impl FnMut(u64),
    ) -> Result<u64, Failure> {
        let mut last = Region::default();
        // The members record what is compared after an interruption. A region without bytes stands
        // for a truncation there, so it is compared only if there was one.
        let was_truncated = ranges.iter().any(Range::is_empty);
        if was_truncated || !matches!(self.purpose, Purpose::Interrupted(_)) {
            // Aligns the truncations, also if there is nothing to compare.
            let Some(first) = self.paced(0..0, &members, last).await? else { return Ok(0) };
            if first.was_aligned && matches!(self.purpose, Purpose::CatchUp) {
                ranges = std::slice::from_ref(&ALL_BYTES);
            }
            last = first;
        }
        let mut walk =
            Walk::new(ranges, if self.purpose.gives_way() { REGIONS_AT_ONCE } else { 1 });
        let (mut flying, mut copied) = (FuturesOrdered::new(), 0);
        loop {
            while let Some(step) = walk.begin(last.end) {
                let work = self.paced(step.bytes.clone(), &members, last);
                flying.push_back(async move { (step, work.await) });
            }
            let Some((step, result)) = flying.next().await else { return Ok(copied) };
            let Ok(Some(region)) = result else {
                // A copy that was sent must keep its lock until the reply.
                while flying.next().await.is_some() {}
                return result.map(|_| copied);
            };
            copied += region.copied;
            if let Some(progress) = self.progress {
                progress.count(step.bytes.end - step.bytes.start, region.copied);
            }
            reached(step.bytes.end);
            walk.end(&step, region.next);
            last = region;
        }
    }

    fn local(&self) -> &Local {
        &self.recovery.replication.local
    }

    fn pg(&self) -> PgId {
        self.recovery.replication.view.group_of(self.object)
    }

    /// Makes one region equal in its turn. Returns `None` if the file was removed, or the returning member has failed.
    async fn paced(
        &self,
        bytes: Range<u64>,
        members: &impl Fn() -> Vec<NodeId>,
        last: Region,
    ) -> Result<Option<Region>, Failure> {
        let (replication, pg) = (&self.recovery.replication, self.pg());
        let view = &replication.view;
        let data_bytes = bytes.end.min(last.end).saturating_sub(bytes.start);
        let work = async {
            let members = members();
            if members.is_empty() && matches!(self.purpose, Purpose::CatchUp) {
                return (Ok(None), Cost::default());
            }
            // Boxed, because thousands of steps can wait for their turn.
            let result = Box::pin(self.region(bytes, &members, &last)).await;
            let cost = match &result {
                Ok(Some(Region { round_trips, copied, .. })) if self.purpose.gives_way() => Cost {
                    round_trips: *round_trips * round_trip(replication, &members),
                    copied: *copied,
                },
                _ => Cost::default(),
            };
            (result, cost)
        };
        if !self.purpose.gives_way() {
            return work.await.0;
        }
        let priority = || match self.purpose {
            _ if !view.is_master_since(pg, self.since) => Priority::Cancelled,
            Purpose::Scrub => Priority::Scrub,
            _ if members().is_empty() => Priority::Cancelled,
            _ if view.enough_copies(pg, view.in_sync_slaves(pg, self.since).len()).is_err() => {
                Priority::Urgent
            }
            _ => Priority::Copy,
        };
        self.recovery.pacing.step(pg, data_bytes, priority, work).await
    }

    /// Makes one region equal. An empty region only aligns the truncations. `last` is the result for an earlier region.
    /// Returns `None` if the file was removed.
    async fn region(
        &self,
        bytes: Range<u64>,
        members: &[NodeId],
        last: &Region,
    ) -> Result<Option<Region>, Failure> {
        let Replication { view, groups, changes, ranges, .. } = &*self.recovery.replication;
        let (inode, pg) = (self.object.inode, self.pg());
        let claim = match self.purpose.gives_way() && !bytes.is_empty() {
            true => Claim::of_region(bytes.clone()),
            false => Claim::of_everything(),
        };
        let mut place = loop {
            match ranges.enter(self.object, claim.clone()) {
                Ok(place) => break place,
                Err(_) => tokio::time::sleep(QUEUE_PAUSE).await,
            }
        };
        place.granted().await;
        if !view.is_master_since(pg, self.since) {
            return Err(Failure::Replaced);
        }
        // Members that are not in sync are compared again anyway if this fails. A scrub changes only
        // damaged blocks.
        let change = match &self.purpose {
            Purpose::Interrupted(truncates) => {
                let truncates = truncates.clone();
                let change = Unfinished { inode, start: bytes.start, end: bytes.end, truncates };
                Some(changes.order(pg, vec![change], view.standing(pg)))
            }
            Purpose::CatchUp | Purpose::Scrub => None,
        };
        let number = change.as_ref().map_or(0, |change| change.number());
        let mut repaired = 0;
        let result = loop {
            match self.copy(&bytes, members, number, last).await {
                Ok(Copied::All(region)) => {
                    break Some(Region { copied: repaired + region.copied, ..region });
                }
                Ok(Copied::Removed) => break None,
                Ok(Copied::Again(more)) => repaired += more,
                Err(Failure::Removed) => {
                    self.remove_everywhere().await?;
                    break None;
                }
                Err(failure) => return Err(failure),
            }
        };
        if let Some(change) = change {
            change.complete(groups.is_missed(pg, members), view.standing(pg));
        }
        Ok(result)
    }

    /// Removes the object at all members, also at those that are not being compared.
    async fn remove_everywhere(&self) -> Result<(), Failure> {
        let Replication { view, local, groups, changes, .. } = &*self.recovery.replication;
        let (since, object, pg) = (self.since, self.object, self.pg());
        let removal = Unfinished { inode: object.inode, start: 0, end: 0, truncates: Vec::new() };
        let change = changes.order(pg, vec![removal], view.standing(pg));
        local.purge(object).await?;
        let mut have = Vec::new();
        for node in groups.slaves_for_levelling(pg, since) {
            let answer = self.send(node, DataAction::Purge, Bytes::new(), change.number()).await?;
            have.extend(answer.map(|_| node));
        }
        change.complete(groups.is_missed(pg, &have), view.standing(pg));
        Ok(())
    }

    /// Copies a whole region to returning members that had no data there. They may have got some since, and that is
    /// replaced too. `None`: the region must be compared.
    async fn fill(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        last: &Region,
    ) -> Result<Option<Region>, Failure> {
        let end = bytes.end.min(last.end.next_multiple_of(BLOCK));
        let is_missing = bytes.start < end && bytes.end <= last.empty_until;
        if !is_missing || !matches!(self.purpose, Purpose::CatchUp) {
            return Ok(None);
        }
        let _room = self.recovery.copying.acquire_many((end - bytes.start) as u32).await.ok();
        let Some(blocks) = self.local().read_dense(self.object, bytes.start..end).await else {
            return Ok(None);
        };
        let mut copied = 0;
        for node in members {
            copied += self.send_blocks(*node, blocks.clone(), 0).await?;
        }
        let next = if end < last.end { end } else { last.empty_until };
        Ok(Some(Region {
            copied,
            round_trips: 1,
            next: (next < u64::MAX).then_some(next),
            ..*last
        }))
    }

    async fn copy(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        number: u64,
        last: &Region,
    ) -> Result<Copied, Failure> {
        let replication = &self.recovery.replication;
        if let Some(region) = self.fill(bytes, members, last).await? {
            return Ok(Copied::All(region));
        }
        let (local, object) = (&replication.local, self.object);
        let truncates = match &self.purpose {
            Purpose::Interrupted(truncates) => truncates.as_slice(),
            Purpose::CatchUp | Purpose::Scrub => &[],
        };
        let mine = local.digests(object, bytes.clone(), truncates).await;
        let Some(mine) = mine.map_err(|error| Failure::at(replication.view.me, error))? else {
            // The file was removed. This node may know that from another of its placement groups.
            local.purge(object).await?;
            for node in members {
                self.send(*node, DataAction::Purge, Bytes::new(), number).await?;
            }
            return Ok(Copied::Removed);
        };
        let repaired = self.mend(bytes, &mine.digests, truncates).await?;
        if repaired > 0 {
            return Ok(Copied::Again(repaired));
        }
        let at_most = Alignment::AtMost(mine.sequence.unwrap_or(0));
        let exactly = mine.sequence.map_or(Alignment::Absent, Alignment::Exactly);
        let align = match self.purpose {
            Purpose::Interrupted(_) => Some(at_most),
            Purpose::Scrub => bytes.is_empty().then_some(at_most),
            Purpose::CatchUp => bytes.is_empty().then_some(exactly),
        };
        let mut region =
            Region { next: mine.next, empty_until: u64::MAX, end: mine.end, ..Region::default() };
        let blocks = ((bytes.end - bytes.start) / BLOCK) as u32;
        let action = DataAction::Compare { offset: bytes.start, blocks, align };
        let asked =
            members.iter().map(|node| self.send(*node, action.clone(), Bytes::new(), number));
        region.round_trips = 1;
        for (node, answer) in members.iter().zip(join_all(asked).await) {
            let Some((outcome, payload)) = answer? else { continue };
            let DataOutcome::Compared { next: theirs, was_aligned } = outcome else {
                return Err(Failure::Failed(format!("unexpected reply {outcome:?}")));
            };
            region.was_aligned |= was_aligned;
            region.empty_until = region.empty_until.min(theirs.unwrap_or(u64::MAX));
            region.next = match (region.next, theirs) {
                (Some(mine), Some(theirs)) => Some(mine.min(theirs)),
                (mine, theirs) => mine.or(theirs),
            };
            let (theirs, _) = payload.as_chunks::<{ size_of::<Digest>() }>();
            if matches!(self.purpose, Purpose::CatchUp) && !mutant!("outdated-block-is-not-spoiled")
            {
                // Also where the member's block is damaged: its checksum could confirm an outdated copy.
                for block in damaged(bytes, &mine.digests) {
                    let checksum = local.stored_checksum(object, block).await?;
                    let action = DataAction::Spoil { offset: block * BLOCK, checksum };
                    self.send(*node, action, Bytes::new(), number).await?;
                }
            }
            let restore = |run: &Range<usize>| {
                let theirs = theirs.get(run.clone()).unwrap_or_default();
                let is_hole = mine.digests.get(run.start) == Some(&HOLE_DIGEST);
                let start = bytes.start + run.start as u64 * BLOCK;
                let part = start..start + run.len() as u64 * BLOCK;
                async move { (start, theirs, self.restore(*node, part, is_hole, theirs, number).await) }
            };
            let at_once = if self.purpose.gives_way() { RUNS_AT_ONCE } else { 1 };
            for runs in different(&mine.digests, theirs).chunks(at_once) {
                region.round_trips += 1;
                for (start, theirs, restored) in join_all(runs.iter().map(restore)).await {
                    match restored {
                        Ok(more) => region.copied += more,
                        Err(Failure::NoSpace) if !self.purpose.gives_way() => {
                            self.clear_holes(start, theirs).await?;
                            return Ok(Copied::Again(0));
                        }
                        Err(failure) => return Err(failure),
                    }
                }
            }
        }
        Ok(Copied::All(region))
    }

    /// Repairs the damaged blocks of this master. Returns the number of repaired bytes.
    async fn mend(
        &self,
        bytes: &Range<u64>,
        mine: &[Digest],
        truncates: &[TruncateMark],
    ) -> Result<u64, Failure> {
        let replication = &self.recovery.replication;
        let mut repaired = 0;
        for block in damaged(bytes, mine) {
            let is_repaired =
                repair::block(replication, self.since, self.object, block, truncates).await?;
            if !is_repaired && matches!(self.purpose, Purpose::Scrub) {
                let text = format!("block {block} is damaged at every member that is in sync");
                return Err(Failure::Failed(text));
            }
            repaired += u64::from(is_repaired) * BLOCK;
        }
        Ok(repaired)
    }

    /// Replaces whole blocks at a member by those of this master. Returns the number of copied bytes.
    async fn restore(
        &self,
        node: NodeId,
        bytes: Range<u64>,
        is_hole: bool,
        theirs: &[Digest],
        number: u64,
    ) -> Result<u64, Failure> {
        let length = (bytes.end - bytes.start) as u32;
        let mut copied = 0;
        if !is_hole || theirs.contains(&DAMAGED_DIGEST) {
            // Also limits the copies that go on without their turn.
            let _turn = match self.purpose.gives_way() {
                true => self.recovery.copying.acquire_many(length).await.ok(),
                false => None,
            };
            // To make a hole does not repair a damaged block, but to write it does.
            let blocks = self.local().read_blocks(self.object, bytes.clone()).await?;
            copied = self.send_blocks(node, blocks, number).await?;
        }
        if is_hole {
            let action = DataAction::Restore {
                offset: bytes.start,
                length,
                checksums: Vec::new(),
                end: None,
            };
            self.send(node, action, Bytes::new(), number).await?;
        }
        Ok(copied)
    }

    /// Sends blocks to a member. Returns their number of bytes.
    async fn send_blocks(
        &self,
        node: NodeId,
        (action, payload): Blocks,
        number: u64,
    ) -> Result<u64, Failure> {
        let copied = payload.len() as u64;
        self.send(node, action, payload, number).await?;
        metrics::counter!("ministry_storekeeper_copied_bytes_total").increment(copied);
        self.recovery.copied_bytes.fetch_add(copied, Ordering::Relaxed);
        Ok(copied)
    }

    /// Makes holes of this master's blocks that are holes at an in-sync member without space.
    async fn clear_holes(&self, start: u64, theirs: &[Digest]) -> Result<(), Failure> {
        let replication = &self.recovery.replication;
        let holes = theirs.iter().enumerate().filter(|(_, digest)| **digest == HOLE_DIGEST);
        let mut has_changed = false;
        // The holes may replace changes.
        replication.effects.forget(self.object);
        for (at, _) in holes {
            let start = start + at as u64 * BLOCK;
            replication.local.punch_as_is(self.object, start..start + BLOCK).await?;
            has_changed = true;
        }
        if has_changed { Ok(()) } else { Err(Failure::NoSpace) }
    }

    /// Sends a request to a member until it replies. `None`: the member is no longer needed.
    async fn send(
        &self,
        node: NodeId,
        action: DataAction,
        payload: Bytes,
        number: u64,
    ) -> Result<Option<(DataOutcome, Bytes)>, Failure> {
        let replication = &self.recovery.replication;
        let truncates = match &self.purpose {
            Purpose::Interrupted(truncates) => truncates.clone(),
            Purpose::CatchUp | Purpose::Scrub => Vec::new(),
        };
        let request = DataRequest {
            truncates,
            ..DataRequest::new(self.pg(), self.object, self.since, action)
        };
        let delivery = Delivery { replication, node, since: self.since, number };
        deliver(&delivery, request, &payload, |_| {})
            .await
            .map_err(|error| Failure::at(node, error))
    }
}

/// Answers a master that compares a range of blocks.
pub async fn answer(
    replication: &Replication,
    request: &DataRequest,
    offset: u64,
    blocks: u32,
    align: Option<Alignment>,
) -> Result<(DataOutcome, Bytes), DataError> {
    let (object, standing) = (request.object(), replication.view.standing(request.pg));
    let changes = Arc::clone(&replication.changes);
    let record = move || changes.align(object, standing);
    let compared =
        replication.local.compare(request, offset, blocks, align, standing.is_in_sync, record);
    let Digested { digests, next, .. } = compared.await?;
    let was_aligned = replication.changes.is_aligned(object);
    let payload = digests.as_flattened().to_vec();
    Ok((DataOutcome::Compared { next, was_aligned }, payload.into()))
}

/// Returns the numbers of the damaged blocks among those with these bytes.
fn damaged(bytes: &Range<u64>, digests: &[Digest]) -> Vec<u64> {
    let blocks = (bytes.start / BLOCK..).zip(digests);
    blocks.filter(|(_, digest)| **digest == DAMAGED_DIGEST).map(|(block, _)| block).collect()
}

/// Returns the runs of blocks that differ. Each run consists of holes only, or has none. Blocks that
/// are damaged here are left out.
fn different(mine: &[Digest], theirs: &[Digest]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (at, digest) in mine.iter().enumerate() {
        if theirs.get(at) == Some(digest) || *digest == DAMAGED_DIGEST {
            continue;
        }
        let is_hole = *digest == HOLE_DIGEST;
        let goes_on = |run: &&mut Range<usize>| {
            run.end == at && (mine.get(run.start) == Some(&HOLE_DIGEST)) == is_hole
        };
        match runs.last_mut().filter(goes_on) {
            Some(run) => run.end = at + 1,
            None => runs.push(at..at + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_differ_are_cut_between_data_and_holes() {
        let (a, b, hole) = ([1; 16], [2; 16], HOLE_DIGEST);
        assert!(different(&[a, b, hole], &[a, b, hole]).is_empty());
        assert_eq!(different(&[a, a, hole, hole, b], &[b, hole, b, b, b]), [0..2, 2..4]);
        assert_eq!(different(&[a, a, a], &[b, a, b]), [0..1, 2..3]);
        assert_eq!(different(&[a, hole], &[]), [0..1, 1..2]);
        assert_eq!(different(&[a, DAMAGED_DIGEST, a], &[b, b, b]), [0..1, 2..3]);
    }
}
