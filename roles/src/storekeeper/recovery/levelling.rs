//! Makes objects equal at other members, region by region.
//!
//! [`super::takeover`] uses it for changes that were interrupted, [`super::catch_up`] for everything
//! that a member may have missed. The members send digests of their blocks, and the master sends the
//! blocks that differ. Holes stay holes. A returning member gets whole regions without a comparison
//! where it has no data.
//!
//! The master's word counts only for interrupted changes. For a returning member, an in-sync member must confirm
//! each region, or else all of these vote on it ([`super::vote`]). A scrub is only that vote.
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
//! sync gets a damaged block too, unless a member that is down is still awaited. So it can return, and its outdated block
//! is not served. The same holds where the
//! in-sync members differ without a majority: a copy would make one. An in-sync member that cannot use an object is refilled
//! ([`super::refill`]).
//!
//! If an in-sync member has no
//! space for a block that is a hole there, nobody was told that the block was written. It becomes a
//! hole at all members.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesOrdered;
use ministry_storage::{DAMAGED_DIGEST, Digest, HOLE_DIGEST};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::stores::Replica;
use ministry_types::{Epoch, NodeId, ObjectId, PgId, TruncateMark, mutant};
use ministry_wire::data::{Alignment, DataAction, DataError, DataOutcome, DataRequest, Unfinished};
use parking_lot::Mutex;

use super::copies::{self, Ballot, Copies, NO_CHECKSUM};
use super::failure::{Failure, Victim};
use super::pacing::{Cost, Priority};
use super::repair::{self, Repair};
use super::vote::{self, Findings, Voted, Voters};
use super::walk::Walk;
use super::{Recovery, refill};
use crate::storekeeper::disk::local::{ALL_BYTES, Blocks, Local};
use crate::storekeeper::replication::Replication;
use crate::storekeeper::replication::forwarding::{Delivery, deliver};
use crate::storekeeper::replication::loans::round_trip;
use crate::storekeeper::replication::progress::Progress;
use crate::storekeeper::replication::range_locks::{Claim, Place};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Regions of one object that may be in flight.
const REGIONS_AT_ONCE: usize = 16;
/// Runs of blocks in one region that are copied at the same time.
const RUNS_AT_ONCE: usize = 8;
/// Pause before another attempt to enter a full queue.
const QUEUE_PAUSE: Duration = Duration::from_millis(5);

/// Time for which a master without slaves hopes for the copy of a member that is down. It covers a reboot.
const AWAITED_FOR: Duration = Duration::from_secs(300);
/// Refills of one object after which its levelling fails.
const REFILLS_MAX: usize = 2;

/// What may differ at the members.
#[derive(Debug)]
pub(super) enum Purpose {
    /// They are in sync, apart from interrupted changes that had these truncations with them.
    Interrupted(Vec<TruncateMark>),
    /// They may have missed anything. `is_known`: only what the master has recorded, or they were writing.
    CatchUp { is_known: bool },
    /// They are in sync, so each difference is damage. Without a majority, the copy of this node wins.
    Scrub(Option<NodeId>),
    /// All were restarted, and only the master is corrected ([`super::restart`]).
    Restart,
    /// Only whole objects are replaced.
    Refill,
}

impl Purpose {
    /// Returns whether clients go first ([`super::pacing`]).
    fn gives_way(&self) -> bool {
        matches!(self, Purpose::CatchUp { .. } | Purpose::Scrub(_))
    }
}

/// An object that a master makes equal at other members.
pub(super) struct Levelling<'a> {
    recovery: &'a Recovery,
    /// Epoch since which this node is master.
    since: Epoch,
    object: ObjectId,
    purpose: Purpose,
    /// Counts the bytes.
    progress: Option<&'a Progress>,
    /// What votes and refills have found.
    findings: Mutex<Findings>,
    /// The members that vote after a restart.
    voters: Mutex<Vec<NodeId>>,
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
    /// An in-sync member has other blocks than the master.
    Contradicted,
}

/// What a copy knows of the master's blocks.
#[derive(Clone, Copy)]
enum Check<'a> {
    /// This in-sync member must have the same.
    With(NodeId),
    /// They count, apart from these disputed ones.
    Except(&'a [u64]),
}

impl<'a> Levelling<'a> {
    pub(super) fn new(
        recovery: &'a Recovery,
        since: Epoch,
        object: ObjectId,
        purpose: Purpose,
        progress: Option<&'a Progress>,
    ) -> Levelling<'a> {
        let (findings, voters) = Default::default();
        Levelling { recovery, since, object, purpose, progress, findings, voters }
    }

    /// Returns what was found at the in-sync members.
    pub(super) fn into_findings(self) -> Findings {
        self.findings.into_inner()
    }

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
        ranges: &[Range<u64>],
        members: impl Fn() -> Vec<NodeId>,
        mut reached: impl FnMut(u64),
    ) -> Result<u64, Failure> {
        let mut refills = 0;
        loop {
            let outvoted = match self.walk(ranges, &members, &mut reached).await {
                Err(Failure::Outvoted(victim)) if refills < REFILLS_MAX => Some(victim),
                Err(Failure::Unusable(node, DataError::Damaged { .. }))
                    if refills < REFILLS_MAX && self.copies().is_in_sync(node) =>
                {
                    None
                }
                result => return result,
            };
            refills += 1;
            match (Box::pin(self.refill(outvoted)).await, outvoted) {
                (Ok(()), _) => {}
                (Err(failure), Some(_)) => return Err(failure),
                // The next attempt fails with the name of the node.
                (Err(_), None) => refills = REFILLS_MAX,
            }
        }
    }

    /// Replaces the whole object at the in-sync members that cannot use theirs, and at `outvoted`.
    pub(super) async fn refill(&self, outvoted: Option<Victim>) -> Result<(), Failure> {
        let _place = self.lock(Claim::of_everything()).await?;
        match self.refill_locked(outvoted).await {
            Err(Failure::Removed) => self.remove_everywhere().await,
            result => result.map(drop),
        }
    }

    /// Returns where the data of the object ends.
    async fn refill_locked(&self, outvoted: Option<Victim>) -> Result<u64, Failure> {
        let refilled = Box::pin(refill::object(self.copies(), outvoted)).await?;
        self.findings.lock().add(refilled.findings);
        *self.voters.lock() = refilled.voters;
        Ok(refilled.end)
    }

    async fn walk(
        &self,
        mut ranges: &[Range<u64>],
        members: &impl Fn() -> Vec<NodeId>,
        reached: &mut impl FnMut(u64),
    ) -> Result<u64, Failure> {
        let mut last = Region::default();
        if matches!(self.purpose, Purpose::CatchUp { .. }) {
            self.expect_if_partial(ranges, members()).await?;
        }
        // The members record what is compared after an interruption. A region without bytes stands
        // for a truncation there, so it is compared only if there was one.
        let was_truncated = ranges.iter().any(Range::is_empty);
        if was_truncated || !matches!(self.purpose, Purpose::Interrupted(_)) {
            // Aligns the truncations, also if there is nothing to compare.
            let Some(first) = self.paced(0..0, members, last).await? else { return Ok(0) };
            if first.was_aligned && matches!(self.purpose, Purpose::CatchUp { .. }) {
                ranges = std::slice::from_ref(&ALL_BYTES);
            }
            last = first;
        }
        let mut walk =
            Walk::new(ranges, if self.purpose.gives_way() { REGIONS_AT_ONCE } else { 1 });
        let (mut flying, mut copied) = (FuturesOrdered::new(), 0);
        loop {
            while let Some(step) = walk.begin(last.end) {
                let work = self.paced(step.bytes.clone(), members, last);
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

    /// A returning member that has lost the object must get all of it, not only what it has missed.
    async fn expect_if_partial(
        &self,
        ranges: &[Range<u64>],
        members: Vec<NodeId>,
    ) -> Result<(), Failure> {
        let covered = ranges.first().filter(|range| range.start == 0).map_or(0, |range| range.end);
        if covered == ALL_BYTES.end {
            return Ok(());
        }
        // After an error, the master is refilled with an object of any size.
        let mine = self.local().digests(self.object, 0..0, &[]).await;
        if mine.is_ok_and(|mine| {
            mine.is_none_or(|mine| mine.sequence.is_some() && mine.end <= covered)
        }) {
            return Ok(());
        }
        for node in members {
            copies::expect(&self.recovery.replication, self.since, self.object, node).await?;
        }
        Ok(())
    }

    fn copies(&self) -> Copies<'a> {
        Copies { recovery: self.recovery, since: self.since, object: self.object }
    }

    /// Waits for the turn. Fails if this node is no longer the master then.
    async fn lock(&self, claim: Claim) -> Result<Place, Failure> {
        let (Replication { view, ranges, .. }, pg) = (&*self.recovery.replication, self.pg());
        let mut place = loop {
            match ranges.enter(self.object, claim.clone()) {
                Ok(place) => break place,
                Err(_) => tokio::time::sleep(QUEUE_PAUSE).await,
            }
        };
        place.granted().await;
        if view.is_master_since(pg, self.since) { Ok(place) } else { Err(Failure::Replaced) }
    }

    /// Returns the truncations that each member makes first.
    fn truncates(&self) -> &[TruncateMark] {
        match &self.purpose {
            Purpose::Interrupted(truncates) => truncates,
            _ => &[],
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
            if members.is_empty() && matches!(self.purpose, Purpose::CatchUp { .. }) {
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
            Purpose::Scrub(_) => Priority::Scrub,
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
        let Replication { view, groups, changes, .. } = &*self.recovery.replication;
        let (inode, pg) = (self.object.inode, self.pg());
        let claim = match self.purpose.gives_way() && !bytes.is_empty() {
            true => Claim::of_region(bytes.clone()),
            false => Claim::of_everything(),
        };
        let _place = self.lock(claim).await?;
        // Members that are not in sync are compared again anyway if this fails. A vote changes only
        // what is wrong.
        let change = match &self.purpose {
            Purpose::Interrupted(truncates) => {
                let truncates = truncates.clone();
                let change = Unfinished { inode, start: bytes.start, end: bytes.end, truncates };
                Some(changes.order(pg, vec![change], view.standing(pg)))
            }
            _ => None,
        };
        let number = change.as_ref().map_or(0, |change| change.number());
        let mut repaired = 0;
        let result = loop {
            match self.attempt(&bytes, members, number, last).await {
                Ok(Copied::All(region)) => {
                    break Some(Region { copied: repaired + region.copied, ..region });
                }
                Ok(Copied::Removed) => break None,
                Ok(Copied::Again(more)) => repaired += more,
                Ok(Copied::Contradicted) => unreachable!("a vote has followed"),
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

    /// Makes one attempt for a region.
    async fn attempt(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        number: u64,
        last: &Region,
    ) -> Result<Copied, Failure> {
        let voters = match self.purpose {
            Purpose::Interrupted(_) => {
                return self.copy(bytes, members, number, last, Check::Except(&[])).await;
            }
            Purpose::CatchUp { .. } => return self.copy_verified(bytes, members, last).await,
            Purpose::Scrub(preferred) => Voters::InSync(preferred),
            Purpose::Restart | Purpose::Refill => Voters::Restarted,
        };
        if bytes.is_empty() {
            let mut end = self.refill_locked(None).await?;
            if voters == Voters::Restarted && self.has_lost_its_truncations().await? {
                end = self
                    .refill_locked(Some(Victim { node: self.copies().me(), is_damage: false }))
                    .await?;
            }
            return Ok(Copied::All(Region { end, round_trips: 1, ..Region::default() }));
        }
        let others =
            if voters == Voters::Restarted { self.voters.lock().clone() } else { members.to_vec() };
        let Voted { next, .. } = self.vote(&others, voters, bytes).await?;
        Ok(Copied::All(Region { next, round_trips: 1, copied: 0, ..*last }))
    }

    /// Returns whether only other members have truncated the object. Recovery gives a new object without a header the
    /// sequence 0, and a request would then make its first truncation again.
    async fn has_lost_its_truncations(&self) -> Result<bool, Failure> {
        let copies = self.copies();
        let is_new = |found: &[(NodeId, Replica)]| {
            matches!(found[0].1, Replica::Usable { sequence: 0, has_data: true, .. })
        };
        if !is_new(&copies.survey(&[]).await?) || mutant!("recovered-header-is-believed") {
            return Ok(false);
        }
        let voters = self.voters.lock().clone();
        Ok(copies.survey(&voters).await?.iter().any(|(_, replica)| replica.sequence() > Some(0)))
    }

    async fn vote(
        &self,
        others: &[NodeId],
        voters: Voters,
        bytes: &Range<u64>,
    ) -> Result<Voted, Failure> {
        let mut voted = vote::region(self.copies(), others, voters, bytes).await?;
        self.findings.lock().add(std::mem::take(&mut voted.findings));
        Ok(voted)
    }

    /// Copies a region to returning members, if one in-sync member confirms it. Otherwise all of these vote first.
    async fn copy_verified(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        last: &Region,
    ) -> Result<Copied, Failure> {
        let copy = |check| self.copy(bytes, members, 0, last, check);
        if mutant!("master-heals-on-its-own-word") {
            return copy(Check::Except(&[])).await;
        }
        if bytes.is_empty() {
            // The member would remove its copy of an object that the master has lost.
            let is_absent = self.local().examine(self.object).await? == Replica::Absent;
            if is_absent {
                self.refill_locked(None).await?;
            }
            let mut copied = copy(Check::Except(&[])).await?;
            if let Copied::All(region) = &mut copied {
                region.round_trips += u32::from(is_absent);
            }
            return Ok(copied);
        }
        let in_sync = self.recovery.replication.view.in_sync_slaves(self.pg(), self.since);
        let witness =
            (self.object.inode.0 as usize).checked_rem(in_sync.len()).map(|at| in_sync[at]);
        match copy(witness.map_or(Check::Except(&[]), Check::With)).await? {
            Copied::Contradicted => {}
            copied => return Ok(copied),
        }
        let voted = self.vote(&in_sync, Voters::InSync(None), bytes).await?;
        let mut copied = self.copy(bytes, members, 0, last, Check::Except(&voted.disputed)).await?;
        if let Copied::All(region) = &mut copied {
            region.next = earlier(region.next, voted.next);
        }
        Ok(copied)
    }

    /// Asks for the digests that a check needs. `None`: it needs none, or there is no answer.
    async fn witness(
        &self,
        bytes: &Range<u64>,
        check: Check<'_>,
    ) -> Result<Option<Ballot>, Failure> {
        let Check::With(node) = check else { return Ok(None) };
        match self.copies().ballots(&[node], bytes).await {
            // One disk that fails must not keep a third copy from being made.
            Err(Failure::Unusable(_, DataError::Disk(_))) => Ok(None),
            ballots => Ok(ballots?.pop()),
        }
    }

    /// Spoils the blocks of a returning member for which the master has no right copy.
    async fn spoil(&self, node: NodeId, damaged: &[u64], disputed: &[u64]) -> Result<(), Failure> {
        let Replication { local, changes, .. } = &*self.recovery.replication;
        let is_known = matches!(self.purpose, Purpose::CatchUp { is_known: true });
        // Also where the member's block is damaged: its checksum could confirm an outdated copy.
        for block in damaged {
            let checksum = match disputed.contains(block) {
                // Its block is current, and will decide the next vote.
                true if is_known && !changes.is_missed(self.object, block * BLOCK) => continue,
                true => NO_CHECKSUM,
                false => local.stored_checksum(self.object, *block).await?,
            };
            self.send(node, DataAction::Spoil { offset: block * BLOCK, checksum }, Bytes::new(), 0)
                .await?;
        }
        Ok(())
    }

    /// Copies a whole region to returning members that had no data there. They may have got some since, and that is
    /// replaced too. `None`: the region must be compared.
    async fn fill(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        last: &Region,
        check: Check<'_>,
    ) -> Result<Option<Copied>, Failure> {
        let end = bytes.end.min(last.end.next_multiple_of(BLOCK));
        let is_missing = bytes.start < end && bytes.end <= last.empty_until;
        let is_disputed = matches!(check, Check::Except([_, ..]));
        if !is_missing || is_disputed || !matches!(self.purpose, Purpose::CatchUp { .. }) {
            return Ok(None);
        }
        let _room = self.recovery.copying.acquire_many((end - bytes.start) as u32).await.ok();
        let Some(blocks) = self.local().read_dense(self.object, bytes.start..end).await else {
            return Ok(None);
        };
        let sent = async {
            let mut copied = 0;
            for node in members {
                copied += self.send_blocks(*node, blocks.clone(), 0).await?;
            }
            Ok::<_, Failure>(copied)
        };
        // At the same time, because the members have nothing to lose.
        let confirmed = async {
            let Some(witness) = self.witness(bytes, check).await? else { return Ok(Some(None)) };
            let mut mine = self.local().digests_of(blocks.1.clone()).await;
            mine.resize(witness.digests.len(), HOLE_DIGEST);
            Ok::<_, Failure>((mine == witness.digests).then_some(witness.next))
        };
        let (copied, confirmed) = tokio::join!(sent, confirmed);
        let (copied, Some(theirs)) = (copied?, confirmed?) else {
            return Ok(Some(Copied::Contradicted));
        };
        let next = if end < last.end { end } else { last.empty_until };
        let next = earlier((next < u64::MAX).then_some(next), theirs);
        Ok(Some(Copied::All(Region { copied, round_trips: 1, next, ..*last })))
    }

    /// Gives the members the master's blocks of a region.
    async fn copy(
        &self,
        bytes: &Range<u64>,
        members: &[NodeId],
        number: u64,
        last: &Region,
        check: Check<'_>,
    ) -> Result<Copied, Failure> {
        let replication = &self.recovery.replication;
        if let Some(copied) = self.fill(bytes, members, last, check).await? {
            return Ok(copied);
        }
        let (local, object) = (&replication.local, self.object);
        let truncates = self.truncates();
        let mine = local.digests(object, bytes.clone(), truncates).await;
        let Some(mut mine) = mine.map_err(|error| Failure::at(replication.view.me, error))? else {
            // The file was removed. This node may know that from another of its placement groups.
            local.purge(object).await?;
            for node in members {
                self.send(*node, DataAction::Purge, Bytes::new(), number).await?;
            }
            return Ok(Copied::Removed);
        };
        let repaired = self.mend(bytes, &mine.digests, truncates).await?;
        let disputed = if let Check::Except(disputed) = check { disputed } else { &[] };
        for block in disputed {
            mine.digests[(block - bytes.start / BLOCK) as usize] = DAMAGED_DIGEST;
        }
        if repaired > 0 {
            return Ok(Copied::Again(repaired));
        }
        let at_most = Alignment::AtMost(mine.sequence.unwrap_or(0));
        let exactly = mine.sequence.map_or(Alignment::Absent, Alignment::Exactly);
        let align = match self.purpose {
            Purpose::Interrupted(_) => Some(at_most),
            _ => bytes.is_empty().then_some(exactly),
        };
        let mut region =
            Region { next: mine.next, empty_until: u64::MAX, end: mine.end, ..Region::default() };
        let blocks = ((bytes.end - bytes.start) / BLOCK) as u32;
        let action = DataAction::Compare { offset: bytes.start, blocks, align };
        let asked =
            members.iter().map(|node| self.send(*node, action.clone(), Bytes::new(), number));
        region.round_trips = 1;
        let (answers, witness) = tokio::join!(join_all(asked), self.witness(bytes, check));
        if let Some(witness) = witness? {
            if witness.digests != mine.digests {
                return Ok(Copied::Contradicted);
            }
            region.next = earlier(region.next, witness.next);
        }
        for (node, answer) in members.iter().zip(answers) {
            let Some((outcome, payload)) = answer? else { continue };
            let DataOutcome::Compared { next: theirs, was_aligned } = outcome else {
                return Err(Failure::unexpected(&outcome));
            };
            region.was_aligned |= was_aligned;
            region.empty_until = region.empty_until.min(theirs.unwrap_or(u64::MAX));
            region.next = earlier(region.next, theirs);
            let (theirs, _) = payload.as_chunks::<{ size_of::<Digest>() }>();
            if matches!(self.purpose, Purpose::CatchUp { .. })
                && !mutant!("outdated-block-is-not-spoiled")
            {
                self.spoil(*node, &damaged(bytes, &mine.digests), disputed).await?;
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
        let may_wait = matches!(self.purpose, Purpose::CatchUp { .. })
            && self.recovery.tenures.alone_for(self.pg()).is_some_and(|time| time < AWAITED_FOR)
            && !mutant!("last-good-copies-are-spoiled-in-turn");
        let mut repaired = 0;
        for block in damaged(bytes, mine) {
            match repair::block(replication, self.since, self.object, block, truncates).await? {
                Repair::Done => repaired += BLOCK,
                Repair::Failed { unanswered: Some(node) } if may_wait => {
                    return Err(Failure::Failed(format!(
                        "block {block} is damaged, and node {} may have a good copy, but does not answer",
                        node.short()
                    )));
                }
                Repair::Failed { .. } => {}
            }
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
        self.recovery.count_copied(copied);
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
        let truncates = self.truncates().to_vec();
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

/// Returns the lower of two offsets at which data may begin.
fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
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
