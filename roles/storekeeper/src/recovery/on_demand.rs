//! The repairs and refills that the request of a client waits for.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::PlacementGroup;
use ministry_types::shadows::Shadow;
use ministry_types::{Epoch, ObjectId};
use ministry_wire::data::{DataAction, DataError, DataRequest, Extent};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Recovery;
use super::copies::Copies;
use super::failure::Failure;
use super::levelling::Levelling;
use super::purpose::Purpose;
use super::repair::{self, Repair};

/// Objects that are refilled for requests at the same time. Other requests are repeated.
const AT_ONCE: usize = 16;
/// Time for which requests get the error of a failed attempt.
const FAILED_FOR: Duration = Duration::from_secs(2);
const FAILURES_MAX: usize = 1024;

/// The refills that requests wait for.
#[derive(Debug, Default)]
pub(super) struct Refills(Mutex<BTreeMap<ObjectId, Option<(Instant, DataError)>>>);

/// Begins to refill an object for a request, and returns the error with which that is answered.
pub(super) fn refill(recovery: &Arc<Recovery>, since: Epoch, object: ObjectId) -> DataError {
    let mut all = recovery.refills.0.lock();
    all.retain(|_, failed| failed.as_ref().is_none_or(|(at, _)| at.elapsed() < FAILED_FOR));
    let running = all.values().filter(|failed| failed.is_none()).count();
    match all.get(&object) {
        Some(Some((_, error))) => return error.clone(),
        None if running < AT_ONCE => {
            all.insert(object, None);
            let here = Arc::clone(recovery);
            recovery.tasks.spawn(async move { run_refill(&here, since, object).await });
        }
        _ => {}
    }
    DataError::Waiting(format!("a replica of file {} is being replaced", object.inode))
}

async fn run_refill(recovery: &Recovery, since: Epoch, object: ObjectId) {
    let view = &recovery.replication.view;
    let error = match refill_alone(recovery, since, object).await {
        Err(Failure::NoSpace) => Some(DataError::NoSpace),
        // Otherwise a member that is not in sync may have a good copy.
        Err(Failure::Unusable(_, error))
            if view.map().pgs.get(view.group_of(object)).is_some_and(PlacementGroup::is_whole) =>
        {
            Some(error)
        }
        Err(failure @ Failure::Unusable(..)) => Some(DataError::Waiting(failure.to_string())),
        _ => None,
    };
    let mut all = recovery.refills.0.lock();
    match error.filter(|_| all.len() < FAILURES_MAX) {
        Some(error) => all.insert(object, Some((Instant::now(), error))),
        None => all.remove(&object),
    };
}

/// Takes the lock of an object, and refills it where that is needed.
pub(super) async fn refill_alone(
    recovery: &Recovery,
    since: Epoch,
    object: ObjectId,
) -> Result<(), Failure> {
    let levelling = Levelling::new(recovery, since, object, Purpose::Refill, None);
    let result = levelling.refill(None).await;
    if let Err(failure) = &result {
        tracing::warn!(inode = %object.inode, reason = %failure, "a replica could not be replaced");
    }
    result
}

/// As [`repair::block`], for the request of a client. Fails if no member has a good copy. The client must wait if a member
/// that is not in sync may have one. A list fails at once, so that its other extents are written without it.
///
/// If the whole object is unusable, it is refilled, and the client repeats its request.
pub async fn repair_block(
    recovery: &Arc<Recovery>,
    since: Epoch,
    request: &DataRequest,
    damaged: u64,
) -> Result<(), DataError> {
    let (replication, object) = (&recovery.replication, request.object());
    if replication.local.is_unusable(object).await {
        return Err(refill(recovery, since, object));
    }
    // Members can leave while they are asked.
    let before = unreadable(recovery, request, damaged);
    // The master may have yet to save what a truncation removes.
    let mut marks = &request.truncates[..];
    if Shadow::current(marks).is_some() {
        let made = replication.local.examine(object).await?.sequence().unwrap_or(0);
        marks = &marks[..marks.partition_point(|mark| mark.sequence <= made)];
    }
    match repair::block(Copies { recovery, since, object }, damaged, marks).await? {
        Repair::Done => Ok(()),
        _ if matches!(before, DataError::Waiting(_)) => Err(before),
        _ => Err(unreadable(recovery, request, damaged)),
    }
}

/// Returns the error for a request that needs a block of which the in-sync members have no good copy.
pub(super) fn unreadable(recovery: &Recovery, request: &DataRequest, block: u64) -> DataError {
    let map = recovery.replication.view.map();
    let is_whole = map.pgs.get(request.pg).is_none_or(PlacementGroup::is_whole);
    match is_whole || matches!(request.action, DataAction::WriteList { .. }) {
        true => DataError::Damaged { block },
        false => DataError::Waiting(format!(
            "block {block} is damaged, and a member that is not in sync may have a good copy"
        )),
    }
}

/// Repairs the blocks of which a request changes only a part, before it goes to a member that is not in sync. After the
/// change, the master could no longer confirm the copy of that member.
pub async fn before_change(
    recovery: &Arc<Recovery>,
    since: Epoch,
    request: &DataRequest,
    payload: usize,
) -> Result<(), DataError> {
    let (object, size) = (request.object(), BLOCK_BYTES as u64);
    let edges = written_ranges(&request.action, payload)
        .into_iter()
        .flat_map(|bytes| [bytes.start, bytes.end]);
    for edge in edges.filter(|edge| !edge.is_multiple_of(size)) {
        let first = edge / size * size;
        if let Err(DataError::Damaged { block }) =
            recovery.replication.local.read_blocks(object, first..first + size).await
        {
            Box::pin(repair_block(recovery, since, request, block)).await?;
        }
    }
    Ok(())
}

/// Returns the bytes that a write or a change of space replaces. Other requests have none.
pub fn written_ranges(action: &DataAction, payload: usize) -> Vec<Range<u64>> {
    let only = match action {
        DataAction::Write { offset, .. } => Some(*offset..offset + payload as u64),
        DataAction::Space { offset, length, .. } => Some(*offset..offset + length),
        DataAction::WriteList { extents, .. } => {
            return extents.iter().map(Extent::bytes).collect();
        }
        _ => None,
    };
    Vec::from_iter(only)
}
