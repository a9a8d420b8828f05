//! Copies bytes from the master of one placement group to the master of another.
//!
//! [`super::job`] calls [`fetch`] for a [`DataAction::Copy`] before the request is queued for the
//! byte range that it writes. After that it is an ordinary write: it is ordered by its place in the
//! queue, its connection is checked again, and it is sent to the slaves with its bytes. So an
//! abandoned copy never overwrites later data.
//!
//! # Invariants
//!
//! During the fetch, the request holds nothing that another request waits for, so copies in
//! opposite directions cannot deadlock. Memory is bounded ([`super::memory`]). The fetched bytes
//! match the checksums from their master.
//!
//! # Failure modes
//!
//! The request fails with an error and changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_transport::data_stream::router::{DataFailure, DataQuestion};
use ministry_types::cold::is_marked;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::mutant;
use ministry_types::placement::PlacementGroup;
use ministry_types::{ObjectId, PgId};
use ministry_wire::data::{CopySource, DataAction, DataError, DataOutcome, DataRequest, checksums};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::Serving;
use super::answer::Answer;
use super::cold::gate::Passage;
use super::cold::reading;
use super::shadows::Blocks;
use crate::replication::loans::confirm;
use crate::replication::range_locks::claim;

/// A copy whose bytes have been fetched.
pub(super) struct Fetched {
    /// The equivalent write.
    pub(super) action: DataAction,
    pub(super) payload: Bytes,
    /// The memory of the payload.
    pub(super) room: OwnedSemaphorePermit,
    /// When the reply to the write is due.
    pub(super) until: Instant,
}

/// Fetches the bytes that a request copies. `None`: the request is not a copy.
pub(super) async fn fetch(
    serving: &Serving,
    request: &DataRequest,
    answer: &Answer,
    mut until: Instant,
) -> Result<Option<Fetched>, DataError> {
    let DataAction::Copy { offset, length, chunk, chunk_bytes, source } = &request.action else {
        return Ok(None);
    };
    let may_be_cold = source.truncates.last().is_some_and(|mark| is_marked(mark.sequence));
    let memory = if may_be_cold { &serving.memory.cold_copies } else { &serving.memory.copies };
    let room = Arc::clone(memory).acquire_many_owned(*length);
    let room = timeout_at(until, room).await.map_err(|_| DataError::Busy)?;
    let room = room.expect("the room stays open");
    let limit = until + serving.replication.local.health.call_limit();
    let mut reading = std::pin::pin!(read(serving, source, *length, limit));
    let mut read = timeout_at(until, &mut reading).await;
    if read.is_err() {
        let late = timeout_at(limit, answer.keep_alive(reading)).await;
        // The write counts as a request that arrives now. So a client that was disconnected cannot make it.
        if answer.is_connected() {
            answer.send_heartbeat();
            (read, until) = (late, Instant::now() + ANSWER_WITHIN);
        }
    }
    let text =
        "the bytes to copy could not be read in time: their master is slow, or a write to them";
    let (sums, payload) = read.map_err(|_| DataError::Waiting(text.to_owned()))??;
    let same_blocks = offset % BLOCK_BYTES as u64 == source.offset % BLOCK_BYTES as u64;
    let checksums = if same_blocks { sums } else { checksums(*offset, &payload) };
    let (offset, chunk, chunk_bytes) = (*offset, *chunk, *chunk_bytes);
    let action = DataAction::Write { offset, chunk, chunk_bytes, checksums, sync: false };
    Ok(Some(Fetched { action, payload, room, until }))
}

/// Reads the bytes with their checksums, from the disk here or from another master.
async fn read(
    serving: &Serving,
    source: &CopySource,
    length: u32,
    until: Instant,
) -> Result<(Vec<u32>, Bytes), DataError> {
    let replication = &serving.replication;
    let map = replication.view.map();
    let pg = map.group_of(source.inode, source.offset / source.chunk_bytes);
    let known = pg.and_then(|pg| Some((pg, map.pgs.get(pg)?)));
    let Some((pg, group)) = known else {
        return Err(DataError::Waiting("there are no placement groups yet".to_owned()));
    };
    let object = map.pools.object(pg, source.inode);
    let action = DataAction::Read { offset: source.offset, length };
    let is_here = replication.view.is_master(group);
    let (outcome, bytes) = if is_here {
        read_here(serving, pg, group, source, action, until).await?
    } else {
        let truncates = source.truncates.clone();
        let question = DataQuestion { shard: object.shard, inode: source.inode, truncates, action };
        let asked = serving.router.ask(&question, &Bytes::new(), until).await;
        asked.map(|answer| (answer.outcome, answer.payload)).map_err(as_error)?
    };
    match outcome {
        DataOutcome::Data { checksums } => Ok((checksums, bytes)),
        other => Err(DataError::Disk(format!("unexpected reply {other:?} to a read"))),
    }
}

/// Reads like any other request to this master: waits for conflicting changes first.
async fn read_here(
    serving: &Serving,
    pg: PgId,
    group: &PlacementGroup,
    source: &CopySource,
    action: DataAction,
    until: Instant,
) -> Result<(DataOutcome, Bytes), DataError> {
    let (Serving { replication, recovery, cold, .. }, since) = (serving, group.master_since);
    if !replication.groups.serves(pg, since) {
        return Err(DataError::Waiting("the source is being taken over".to_owned()));
    }
    let object = ObjectId { inode: source.inode, shard: replication.view.range(pg).shard };
    let truncates = source.truncates.clone();
    let request = DataRequest { truncates, ..DataRequest::new(pg, object, group.epoch, action) };
    let claim = claim(&request, 0).expect("a read has bytes to read");
    let mut place = replication.ranges.enter(object, claim)?;
    place.granted().await;
    let (mut place, mut passage) = (Some(place), Passage::default());
    if cold.concerns(&request) && !mutant!("copy-reads-a-cold-hole") {
        passage = Box::pin(cold.admit((&request, 0), since, &mut place, until)).await?;
    }
    let read = reading::answer(Blocks { recovery, since, request: &request }, &passage).await?;
    confirm(replication, pg, group.epoch, until).await?;
    Ok(read)
}

/// Converts the failure of a read at another master into the reply for the copy.
fn as_error(failure: DataFailure) -> DataError {
    match failure {
        DataFailure::StaleTruncate { current } => DataError::StaleTruncate { current },
        DataFailure::Purged => DataError::Purged,
        DataFailure::NoSpace => DataError::NoSpace,
        DataFailure::TimedOut(text) => DataError::Waiting(text),
        DataFailure::Invalid(text) => DataError::Invalid(text),
        DataFailure::Denied(text) => DataError::Denied(text),
        failure @ DataFailure::Damaged(_) => DataError::Disk(failure.to_string()),
    }
}
