//! Has a slave confirm blocks of the master, before these replace the copies of all members.
//!
//! That happens when blocks are saved for a snapshot and then overwritten, and when a change that was given up is levelled.
//! A vote needs the lock of the region, and the request has a part of that. So a difference is left to a
//! [repair](super::scrub::repair), and the sender repeats its request.
//!
//! # Failure modes
//!
//! A master without slaves is believed. So is any master in the blocks of a change that is not complete, as in a takeover.

use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use ministry_storage::{DAMAGED_DIGEST, Digest};
use ministry_types::limits::{BLOCK_BYTES, FILE_BYTES_MAX};
use ministry_types::shadows::Shadow;
use ministry_types::{Epoch, NodeId, ObjectId};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, SnapshotAction};

use super::copies::{self, Ballot, Copies};
use super::failure::Failure;
use super::majority::reads_same;
use super::walk::{region_end, span};
use super::{Recovery, on_demand, recount, scrub};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Ranges of one request that are compared at the same time.
const RANGES_AT_ONCE: usize = 32;
/// Bytes that are repaired behind a difference. Each further one would cost the sender another attempt.
const REPAIRED_AHEAD: u64 = 64 << 20;

/// Fails if the members are known to differ in these bytes. A dispute also covers the blocks between those that differ, so it
/// does not tell which of them a shadow has.
pub fn undisputed(
    recovery: &Arc<Recovery>,
    request: &DataRequest,
    object: ObjectId,
    ranges: &[Range<u64>],
) -> Result<(), DataError> {
    let refusal = |error| match (error, &request.action) {
        // A minister would hold back the other files of the group while it waits.
        (error, DataAction::Truncate { .. } | DataAction::Snapshot(_)) => error,
        (DataError::Damaged { block }, _) => on_demand::unreadable(recovery, request, block),
        (error, _) => error,
    };
    for bytes in ranges {
        recount::before_read(recovery, object, bytes.clone()).map_err(refusal)?;
    }
    Ok(())
}

/// Fails if slaves have other bytes in one of these whole blocks, and none has those of the master.
pub async fn blocks(
    recovery: &Arc<Recovery>,
    since: Epoch,
    request: &DataRequest,
    object: ObjectId,
    ranges: &[Range<u64>],
) -> Result<(), DataError> {
    let copies = Copies { recovery, since, object };
    undisputed(recovery, request, object, ranges)?;
    let compare = |bytes: Range<u64>| async move {
        is_contradicted(copies, &bytes).await.map(|differs| differs.then_some(bytes))
    };
    let compared = stream::iter(ranges.to_vec()).map(compare).buffered(RANGES_AT_ONCE);
    let found: Vec<Option<Range<u64>>> = compared.try_collect().await?;
    let Some(Range { start, end }) = found.into_iter().fold(None, span) else { return Ok(()) };
    scrub::repair(recovery, copies.object, start..(end + REPAIRED_AHEAD).min(FILE_BYTES_MAX));
    Err(DataError::Waiting("the replicas differ, and are being compared".to_owned()))
}

/// Returns whether the master's bytes may be copied to the members, in the range of an allocation that has failed. It has
/// changed no byte, so a difference there is damage.
pub async fn allocation(
    recovery: &Arc<Recovery>,
    since: Epoch,
    request: &DataRequest,
    bytes: Range<u64>,
) -> bool {
    let (mut start, end) = (bytes.start / BLOCK * BLOCK, bytes.end.next_multiple_of(BLOCK));
    let mut regions = Vec::new();
    while start < end {
        regions.push(start..region_end(start).min(end));
        start = region_end(start);
    }
    blocks(recovery, since, request, request.object(), &regions).await.is_ok()
}

/// Returns where data may begin next at any slave. The master can have holes in place of it.
pub async fn next_data(
    recovery: &Recovery,
    since: Epoch,
    request: &DataRequest,
    offset: u64,
) -> Result<Option<u64>, DataError> {
    let (copies, bytes) = (Copies { recovery, since, object: request.object() }, offset..offset);
    let slaves = recovery.replication.view.in_sync_slaves(request.pg, since);
    let ballots = try_join_all(slaves.iter().map(|node| ballot(copies, *node, &bytes))).await?;
    Ok(ballots.iter().filter_map(|ballot| ballot.next).min())
}

/// Returns whether the object can become this shadow at each in-sync member, and has the same checksums at all.
pub async fn is_movable(
    recovery: &Recovery,
    since: Epoch,
    request: &DataRequest,
    shadow: Shadow,
) -> Result<bool, DataError> {
    let (replication, object) = (&recovery.replication, request.object());
    let mine = replication.local.fingerprint(object, shadow).await?;
    if mine == DataOutcome::Done {
        return Ok(false);
    }
    let action = DataAction::Snapshot(SnapshotAction::Fingerprint(shadow));
    let question = DataRequest::new(request.pg, object, since, action);
    let slaves = replication.view.in_sync_slaves(request.pg, since);
    let asked = slaves.iter().map(|node| copies::ask(replication, since, *node, question.clone()));
    let replies = try_join_all(asked).await?;
    Ok(replies.into_iter().all(|reply| reply.is_some_and(|(theirs, _)| theirs == mine)))
}

/// Asks one slave after the other, until each block is confirmed.
async fn is_contradicted(copies: Copies<'_>, bytes: &Range<u64>) -> Result<bool, DataError> {
    let view = &copies.recovery.replication.view;
    let mut slaves = view.in_sync_slaves(copies.pg(), copies.since).into_iter();
    let Some(first) = slaves.next() else { return Ok(false) };
    let (mine, theirs) =
        tokio::try_join!(ballot(copies, copies.me(), bytes), ballot(copies, first, bytes))?;
    let (mine, mut others) = (mine.digests, vec![theirs]);
    let agrees = |others: &[Ballot], at: usize| {
        others.iter().any(|other| reads_same(other.digests[at], mine[at]))
    };
    while !(0..mine.len()).all(|at| agrees(&others, at))
        && let Some(node) = slaves.next()
    {
        others.push(ballot(copies, node, bytes).await?);
    }
    // A damaged copy has no vote. That of the master is repaired when it is read.
    let is_intact = |digest: Digest| digest != DAMAGED_DIGEST;
    let unfinished = copies.recovery.replication.changes.given_up_of(copies.object);
    let is_settled = |at: usize| {
        let start = bytes.start + at as u64 * BLOCK;
        !unfinished.iter().any(|of| of.start < start + BLOCK && start < of.end)
    };
    Ok((0..mine.len()).any(|at| {
        is_settled(at)
            && is_intact(mine[at])
            && others.iter().any(|other| is_intact(other.digests[at]))
            && !agrees(&others, at)
    }))
}

/// Fails if the node leaves. If it cannot use the object, all its blocks count as damaged.
async fn ballot(copies: Copies<'_>, node: NodeId, bytes: &Range<u64>) -> Result<Ballot, DataError> {
    match copies.ballots(&[node], bytes).await {
        Ok(mut ballots) => ballots
            .pop()
            .ok_or_else(|| DataError::Waiting(format!("node {} has left", node.short()))),
        Err(Failure::Unusable(..) | Failure::Removed) => {
            let digests = vec![DAMAGED_DIGEST; (bytes.end - bytes.start) as usize / BLOCK_BYTES];
            Ok(Ballot { node, digests, tied: Default::default(), next: None })
        }
        Err(Failure::Replaced) => {
            let view = &copies.recovery.replication.view;
            Err(DataError::WrongEpoch { current: view.standing(copies.pg()).epoch })
        }
        Err(failure) => Err(DataError::Waiting(failure.to_string())),
    }
}
