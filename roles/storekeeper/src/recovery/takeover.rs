//! Takes a placement group over from its previous master.
//!
//! [`super::master_tasks`] starts this when the cluster map names this node as master, and again when
//! changes of its own have ended before all members had them. Until the first takeover has ended,
//! the node rejects all requests for the group, and their senders repeat them.
//!
//! After a split, the master takes each half over from itself in the same way.
//!
//! 1. The node ends its own work for the previous master.
//! 2. Every in-sync member does the same, and names the changes that may be incomplete
//!    (`replication::unfinished`). From then on it rejects the previous master.
//! 3. The loans of these members expire (`replication::loans`), unless the borrower knows of the new master.
//! 4. After a loss of power at all members, the new master verifies what it was writing ([`super::restart`]).
//! 5. It copies its own bytes of the incomplete changes to the others. It does not
//!    repeat the changes: a repeated hole would destroy later data.
//!
//! # Invariants
//!
//! When the node begins to serve, all in-sync members hold equal bytes, no previous master can
//! complete a change, and none can answer a read.
//!
//! # Failure modes
//!
//! If fewer than half of the other members answer, the group waits. If an in-sync member fails, the
//! takeover goes on when the president has removed it from the set. The master asks for that if a member, or the master
//! itself, cannot use the files of an object. Else one file would stop the whole group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_types::limits::{BLOCK_BYTES, DATA_FRAME_BYTES_MAX};
use ministry_types::stores::Replica;
use ministry_types::{Epoch, InodeId, NodeId, ObjectId, PgId, TruncateMark, encoding};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, Unfinished};
use tokio::time::{Instant, timeout_at};

use super::copies::Copies;
use super::failure::Failure;
use super::levelling::Levelling;
use super::purpose::Purpose;
use super::{Recovery, restart};
use crate::replication::history::ALLOCATION;
use crate::replication::loans::until_known;
use crate::replication::{Replication, effects};

/// Pause between two questions to a member.
const ASK_AGAIN: Duration = Duration::from_millis(10);
/// Files that are levelled at the same time.
const FILES_AT_ONCE: usize = 8;
/// Pause for a member that has just started, or has failed.
const VERIFY_AGAIN: Duration = Duration::from_millis(100);
/// Pause after a failed takeover.
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// Takes the group over, or levels the changes that this master gave up. Returns early if the node is
/// no longer its master.
pub(super) async fn take_over(recovery: &Recovery, pg: PgId, since: Epoch) {
    let replication = &recovery.replication;
    let begun = Instant::now();
    let mut interrupted = replication.changes.abandoned(pg);
    if !replication.groups.serves(pg, since) {
        replication.ranges.drained(replication.view.range(pg)).await;
        let Some(theirs) = settle_members(replication, pg, since).await else { return };
        if let Err(failure) = restart::verify(recovery, pg, since).await {
            tracing::debug!(%pg, reason = %failure, "the last writes are not verified yet");
            tokio::time::sleep(VERIFY_AGAIN).await;
            return;
        }
        interrupted = replication.changes.interrupted(pg);
        interrupted.changes.extend(theirs);
    }
    let files = by_file(&interrupted.changes).into_iter();
    let levelled = files.map(|(inode, (truncates, ranges))| async move {
        let object = ObjectId { inode, shard: replication.view.range(pg).shard };
        let purpose = Purpose::Interrupted { ranges: ranges.clone(), truncates };
        let members = || replication.groups.slaves_for_levelling(pg, since);
        // Its marks would create it at all members, and so use up the reserve of disks that have refused it.
        if inode.is_shadow() && is_nowhere(Copies { recovery, since, object }, &members()).await {
            return Ok(0);
        }
        let levelling = Levelling::new(recovery, since, object, purpose, None);
        let levelled = levelling.run(&ranges, members).await;
        levelled.map_err(|failure| (inode, failure))
    });
    let mut levelled = futures::stream::iter(levelled).buffer_unordered(FILES_AT_ONCE);
    while let Some(result) = levelled.next().await {
        match result {
            Ok(_) => {}
            Err((_, Failure::Replaced)) => return,
            Err((inode, failure)) => {
                tracing::warn!(%pg, %inode, reason = %failure,
                    "the members could not be made equal; retrying");
                if let Failure::Unusable(node, _) = failure {
                    replication.groups.exclude(pg, since, node);
                }
                tokio::time::sleep(TRY_AGAIN).await;
                return;
            }
        }
    }
    replication.changes.levelled(pg, &interrupted, replication.view.standing(pg));
    if !interrupted.changes.is_empty() {
        effects::share(replication, pg, since, &replication.view.in_sync_slaves(pg, since)).await;
    }
    if !replication.view.is_master_since(pg, since) {
        return;
    }
    replication.groups.serve(pg, since);
    tracing::debug!(%pg, epoch = %since, changes = interrupted.changes.len(),
        milliseconds = begun.elapsed().as_millis() as u64, "took over the placement group");
}

/// Returns whether neither this node nor these members have files of an object.
async fn is_nowhere(copies: Copies<'_>, members: &[NodeId]) -> bool {
    let is_absent = |(_, copy): &(NodeId, Replica)| *copy == Replica::Absent;
    !copies.recovery.replication.local.knows(copies.object)
        && Box::pin(copies.survey(members))
            .await
            .is_ok_and(|found| found.len() > members.len() && found.iter().all(is_absent))
}

/// Returns the interrupted byte ranges of each file, and the newest truncations that the requests had
/// with them. These include all that a member can lack. The range of a truncation or removal is empty.
fn by_file(
    changes: &BTreeSet<Unfinished>,
) -> BTreeMap<InodeId, (Vec<TruncateMark>, Vec<Range<u64>>)> {
    let mut files = BTreeMap::<InodeId, (Vec<TruncateMark>, Vec<Range<u64>>)>::new();
    for change in changes.iter().filter(|of| (of.start..of.end) != Unfinished::LISTED_PURGE) {
        let (truncates, ranges) = files.entry(change.inode).or_default();
        if truncates.last() < change.truncates.last() {
            truncates.clone_from(&change.truncates);
        }
        ranges.extend(Some(change.start..change.end).filter(|bytes| *bytes != ALLOCATION));
    }
    files.retain(|_, (_, ranges)| !ranges.is_empty());
    files
}

/// Makes the other members end their work for the previous master. Returns the changes that may be
/// incomplete. `None`: this node is no longer the master.
async fn settle_members(
    replication: &Arc<Replication>,
    pg: PgId,
    since: Epoch,
) -> Option<BTreeSet<Unfinished>> {
    let (members, version) = {
        let map = replication.view.map();
        (map.pgs.get(pg)?.members.clone(), map.version)
    };
    let others = members.iter().copied().filter(|node| *node != replication.view.me);
    let mut asked: FuturesUnordered<_> = others
        .map(|node| async move { (node, settle(replication, pg, since, node).await) })
        .collect();
    let mut map = replication.view.watch();
    let (mut answered, mut unfinished) = (BTreeSet::from([replication.view.me]), BTreeSet::new());
    let mut loans = BTreeMap::<NodeId, Instant>::new();
    let mut note = |given: Vec<(NodeId, Duration)>| {
        for (node, left) in given {
            let until = loans.entry(node).or_insert_with(Instant::now);
            *until = (*until).max(Instant::now() + left);
        }
    };
    while replication.loans.given().is_none() {
        tokio::time::sleep(ASK_AGAIN).await;
    }
    note(replication.loans.given().unwrap_or_default());
    loop {
        // With other members, the takeover begins again.
        if !replication.view.is_master_since(pg, since)
            || replication.view.map().pgs.get(pg)?.members != members
        {
            return None;
        }
        let slaves = replication.view.in_sync_slaves(pg, since);
        if slaves.iter().all(|node| answered.contains(node)) && answered.len() > members.len() / 2 {
            break;
        }
        tokio::select! {
            Some((node, (given, changes))) = asked.next() => {
                answered.insert(node);
                note(given);
                unfinished.extend(changes);
            }
            changed = map.changed() => {
                if changed.is_err() {
                    return None;
                }
            }
        }
    }
    // A loan does not name its groups. Most are those of masters of other groups, which are alive.
    let open = loans.into_iter().filter(|(node, _)| !answered.contains(node));
    join_all(open.map(|(node, until)| timeout_at(until, until_known(replication, node, version))))
        .await;
    Some(unfinished)
}

/// Asks a member until it has ended its work for the previous master. Returns its loans and the
/// changes that may be incomplete.
async fn settle(
    replication: &Replication,
    pg: PgId,
    since: Epoch,
    node: NodeId,
) -> (Vec<(NodeId, Duration)>, Vec<Unfinished>) {
    loop {
        match try_settle(replication, pg, since, node).await {
            Ok(settled) => return settled,
            Err(error) => {
                tracing::debug!(%pg, node = node.short(), %error, "not settled yet");
                tokio::time::sleep(ASK_AGAIN).await;
            }
        }
    }
}

async fn try_settle(
    replication: &Replication,
    pg: PgId,
    since: Epoch,
    node: NodeId,
) -> Result<(Vec<(NodeId, Duration)>, Vec<Unfinished>), String> {
    let address = replication.view.map().address(node).ok_or_else(|| "it is unknown".to_owned())?;
    let request = DataRequest::of_group(pg, since, DataAction::Settle);
    let asked =
        replication.streams.request(node, address, request, Bytes::new(), 2 * ANSWER_WITHIN);
    let (reply, payload) = asked.await.map_err(|error| error.to_string())?;
    let outcome = reply.result.map_err(|error| error.to_string())?;
    let DataOutcome::Settled { loans } = outcome else {
        return Err(format!("unexpected reply {outcome:?}"));
    };
    let changes = encoding::decode_first(&payload).map_err(|error| error.to_string())?;
    let left = |(node, millis)| (node, Duration::from_millis(u64::from(millis)));
    Ok((loans.into_iter().map(left).collect(), changes))
}

/// Encodes changes for a new master. If they exceed a frame, ranges are joined across ever larger gaps, which the master
/// then compares too.
fn encoded(mut changes: Vec<Unfinished>) -> Vec<u8> {
    let mut gap = 0;
    loop {
        changes = merged(changes, gap);
        let payload = postcard::to_vec(&changes).expect("plain data always encodes");
        if payload.len() <= DATA_FRAME_BYTES_MAX || gap == u64::MAX {
            return payload;
        }
        gap = gap.saturating_mul(4).max(BLOCK_BYTES as u64);
    }
}

/// Joins ranges with at most `gap` bytes between them. Truncations and removals, which have no bytes, stay separate.
fn merged(mut changes: Vec<Unfinished>, gap: u64) -> Vec<Unfinished> {
    changes.sort_by_key(|one| (one.inode, one.truncates.last().copied(), one.start, one.end));
    let mut merged: Vec<Unfinished> = Vec::new();
    for change in changes {
        match merged.last_mut() {
            Some(last)
                if last.inode == change.inode
                    && last.start < last.end
                    && last.truncates == change.truncates
                    && change.start <= last.end.saturating_add(gap) =>
            {
                last.end = last.end.max(change.end);
            }
            _ => merged.push(change),
        }
    }
    merged
}

/// Answers the request of a new master: waits for the work of the previous one.
pub async fn answer(
    replication: &Replication,
    pg: PgId,
    until: Instant,
) -> Result<(DataOutcome, Bytes), DataError> {
    let Some(given) = replication.loans.given() else { return Err(DataError::Busy) };
    if timeout_at(until, replication.ranges.drained(replication.view.range(pg))).await.is_err() {
        return Err(DataError::Busy);
    }
    let loans = given.into_iter().map(|(node, left)| (node, left.as_millis() as u32 + 1)).collect();
    let payload = encoded(replication.changes.interrupted(pg).changes.into_iter().collect());
    Ok((DataOutcome::Settled { loans }, payload.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_are_joined_unless_their_truncations_differ() {
        let change = |inode, start, end, sequence| {
            let truncates = (sequence > 0).then_some(TruncateMark { sequence, size: 0 });
            let (inode, truncates) = (InodeId(inode), truncates.into_iter().collect());
            Unfinished { inode, start, end, truncates }
        };
        let changes = [
            change(1, 0, 5, 0),
            change(1, 5, 9, 0),
            change(1, 8, 20, 2),
            change(2, 0, 0, 0),
            change(2, 0, 9, 0),
        ];
        let joined =
            [change(1, 0, 9, 0), change(1, 8, 20, 2), change(2, 0, 0, 0), change(2, 0, 9, 0)];
        assert_eq!(merged(changes.into(), 0), joined);
    }

    #[test]
    fn many_scattered_changes_fit_a_frame_and_stay_covered() {
        let change = |number: u64| Unfinished {
            inode: InodeId(1),
            start: number << 16,
            end: (number << 16) + 1,
            truncates: vec![TruncateMark { sequence: 1 + number % 2, size: 0 }],
        };
        let changes: Vec<_> = (0..100_000).map(change).collect();
        let payload = encoded(changes.clone());
        assert!(payload.len() <= DATA_FRAME_BYTES_MAX, "{} bytes", payload.len());
        let sent: Vec<Unfinished> = postcard::from_bytes(&payload).unwrap();
        let covers = |all: &Unfinished, one: &Unfinished| {
            all.truncates == one.truncates && all.start <= one.start && one.end <= all.end
        };
        assert!(changes.iter().all(|one| sent.iter().any(|all| covers(all, one))));
    }
}
