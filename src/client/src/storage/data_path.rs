//! Reads and writes the chunks of files on storage nodes.
//!
//! The client uses [`DataPath`] for all file data that is not inline in an inode. It splits a
//! request into pieces that fit a frame and do not cross a chunk, and sends several at once to the
//! masters of their placement groups. [`DataRouter`] retries each piece until it succeeds or the
//! deadline passes.
//!
//! # Invariants
//!
//! A write that returned successfully is at every in-sync member of its placement groups. No part
//! of a write that returned, successfully or not, takes effect after a later write of this process.
//! Checksums are computed here once, and verified when data is read. Concurrent writes to the same
//! bytes leave the data of one of them, the same at every member. The caller decides their order.
//!
//! # Failure modes
//!
//! A [`DataFailure`]. After a failed write, any of its pieces may be on storage.

mod syncs;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
pub use ministry_transport::data_stream::router::DataFailure;
use ministry_transport::data_stream::router::{DataAnswer, DataQuestion, DataRouter};
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES, DATA_FRAME_BYTES_MAX};
use ministry_types::{ChunkNumber, InodeId, ObjectId, ShardId, SpaceChange, TruncateMark};
use ministry_wire::data::{CopySource, DataAction, DataOutcome, Extent, SnapshotAction, checksums};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cluster::pauses;
use crate::losses::LossRecord;
use crate::storage::unsynced::UnsyncedObjects;

/// Maximum number of concurrent pieces of a call: enough to keep a network and some disks busy.
const PIECES_AT_ONCE: usize = 16;

/// Size of one piece of a write. Smaller than a frame, so that the master can send one piece to the
/// slaves while it receives the next.
pub(crate) const WRITE_PIECE_BYTES: u64 = 256 << 10;

/// Client of the storage nodes. Clones share the connections.
#[derive(Debug, Clone)]
pub struct DataPath {
    router: DataRouter,
    /// Learns of syncs that come too late.
    losses: Arc<LossRecord>,
    unsynced: Arc<Mutex<UnsyncedObjects>>,
    /// Signals changes that are to be synced in the background.
    has_due: Arc<Notify>,
    /// Set if it reads a snapshot: see [`SnapshotAction::Read`].
    shadow_slots: Option<u16>,
}

/// A part of a read or write, within a chunk and a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Piece {
    offset: u64,
    length: usize,
    chunk: ChunkNumber,
}

impl Piece {
    /// Returns the request for this piece of data that begins at the offset `first`.
    fn write(self, first: u64, data: &Bytes, chunk_bytes: u64, sync: bool) -> (DataAction, Bytes) {
        let Piece { offset, length, chunk } = self;
        let start = (offset - first) as usize;
        let payload = data.slice(start..start + length);
        let checksums = checksums(offset, &payload);
        (DataAction::Write { offset, chunk, chunk_bytes, checksums, sync }, payload)
    }
}

/// Splits a range of a file into pieces that fit a frame.
fn pieces(offset: u64, length: u64, chunk_bytes: u64) -> impl Iterator<Item = Piece> {
    pieces_of(offset, length, chunk_bytes, DATA_FRAME_BYTES_MAX as u64)
}

/// Splits a range of a file into pieces. They end at block borders where possible, because a
/// storage node must read a block again if it is written in two parts.
fn pieces_of(
    offset: u64,
    length: u64,
    chunk_bytes: u64,
    bytes_max: u64,
) -> impl Iterator<Item = Piece> {
    let (block, end) = (BLOCK_BYTES as u64, offset + length);
    let mut next = offset;
    std::iter::from_fn(move || {
        let offset = next;
        let chunk = offset / chunk_bytes;
        let most = offset + bytes_max;
        let aligned = if most < end { most / block * block } else { end };
        let piece_end = aligned.min((chunk + 1).saturating_mul(chunk_bytes));
        next = piece_end;
        let length = (piece_end - offset) as usize;
        (offset < end).then_some(Piece { offset, length, chunk })
    })
}

fn check(offset: u64, length: u64, chunk_bytes: u64) -> Result<(), DataFailure> {
    let is_chunk = chunk_bytes.is_power_of_two() && chunk_bytes >= BLOCK_BYTES as u64;
    if !is_chunk || offset.checked_add(length).is_none_or(|end| end > i64::MAX as u64) {
        return Err(DataFailure::Invalid("invalid range or chunk size".to_owned()));
    }
    Ok(())
}

impl DataPath {
    /// Creates a data path that finds storage nodes with this router.
    pub fn new(router: DataRouter) -> DataPath {
        let (losses, unsynced, has_due) = Default::default();
        DataPath { router, losses, unsynced, has_due, shadow_slots: None }
    }

    /// As [`DataPath::new`]. It reads and searches a file as it was under the marks of each call.
    pub(crate) fn for_snapshot(router: DataRouter, slots: u16) -> DataPath {
        DataPath { shadow_slots: Some(slots), ..DataPath::new(router) }
    }

    /// As [`DataPath::new`]. It records the changes for which a sync comes too late.
    pub(crate) fn reporting_to(router: DataRouter, losses: Arc<LossRecord>) -> DataPath {
        DataPath { losses, ..DataPath::new(router) }
    }

    /// Returns whether storage may have unsynced changes of a file from this client.
    pub(crate) fn has_unsynced(&self, inode: InodeId) -> bool {
        self.unsynced.lock().has(inode)
    }

    /// Returns whether storage may have unsynced changes of a file from an earlier process of this client.
    pub(crate) fn has_inherited(&self, inode: InodeId) -> bool {
        self.unsynced.lock().has_inherited(inode)
    }

    /// Writes data. Returns the allocated bytes of each chunk that was written to.
    ///
    /// # Cancel safety
    ///
    /// If dropped, any piece may or may not be written, but not after data that is written later.
    pub async fn write(
        &self,
        inode: InodeId,
        offset: u64,
        data: Bytes,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Vec<(ChunkNumber, u64)>, DataFailure> {
        check(offset, data.len() as u64, chunk_bytes)?;
        let write = |piece: Piece| piece.write(offset, &data, chunk_bytes, false);
        let pieces = pieces_of(offset, data.len() as u64, chunk_bytes, WRITE_PIECE_BYTES);
        self.change(inode, pieces, write, truncates, deadline).await
    }

    /// Writes extents of one chunk in one request: see [`DataAction::WriteList`]. Returns as [`DataPath::write`].
    ///
    /// # Errors
    ///
    /// [`DataFailure::Invalid`] if they do not form a list, or do not fit a frame.
    ///
    /// # Cancel safety
    ///
    /// As [`DataPath::write`].
    pub async fn write_list(
        &self,
        inode: InodeId,
        list: &[(u64, Bytes)],
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Vec<(ChunkNumber, u64)>, DataFailure> {
        let Some(&(offset, _)) = list.first() else { return Ok(Vec::new()) };
        let length: usize = list.iter().map(|(_, data)| data.len()).sum();
        check(offset, length as u64, chunk_bytes)?;
        if length > DATA_FRAME_BYTES_MAX {
            return Err(DataFailure::Invalid("a list must not exceed one frame".to_owned()));
        }
        let write = |Piece { chunk, .. }| {
            let extents = list.iter().map(|(offset, data)| Extent::new(*offset, data)).collect();
            let mut payload = BytesMut::with_capacity(length);
            list.iter().for_each(|(_, data)| payload.extend_from_slice(data));
            (DataAction::WriteList { extents, chunk, chunk_bytes }, payload.freeze())
        };
        let only = Piece { offset, length, chunk: offset / chunk_bytes };
        self.change(inode, std::iter::once(only), write, truncates, deadline).await
    }

    /// Writes data, and lets the members sync its chunks in the same request. Returns whether all have done that.
    ///
    /// # Cancel safety
    ///
    /// As [`DataPath::write`].
    pub async fn write_and_sync(
        &self,
        inode: InodeId,
        offset: u64,
        data: Bytes,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<bool, DataFailure> {
        check(offset, data.len() as u64, chunk_bytes)?;
        let write = async |piece: Piece| {
            let (action, payload) = piece.write(offset, &data, chunk_bytes, true);
            let answer = self.ask(inode, piece.chunk, truncates, action, &payload, deadline);
            Ok(answer.await?.0 == DataOutcome::Synced)
        };
        let pieces = pieces_of(offset, data.len() as u64, chunk_bytes, WRITE_PIECE_BYTES);
        let mut are_synced = true;
        all(pieces.map(write), PIECES_AT_ONCE, |is_synced| are_synced &= is_synced).await?;
        Ok(are_synced)
    }

    /// Changes the space of a range. Returns the allocated bytes of each chunk that was changed.
    ///
    /// # Cancel safety
    ///
    /// As [`DataPath::write`].
    pub async fn space(
        &self,
        inode: InodeId,
        bytes: Range<u64>,
        change: SpaceChange,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Vec<(ChunkNumber, u64)>, DataFailure> {
        let length = bytes.end.saturating_sub(bytes.start);
        check(bytes.start, length, chunk_bytes)?;
        let action = |piece: Piece| {
            let (offset, length, chunk) = (piece.offset, piece.length as u64, piece.chunk);
            (DataAction::Space { offset, length, chunk, chunk_bytes, change }, Bytes::new())
        };
        let pieces = pieces_of(bytes.start, length, chunk_bytes, CHUNK_BYTES);
        self.change(inode, pieces, action, truncates, deadline).await
    }

    /// Makes the storage nodes copy a range from another file. Returns the allocated bytes of each
    /// chunk that was written to.
    ///
    /// # Cancel safety
    ///
    /// As [`DataPath::write`].
    pub async fn copy(
        &self,
        inode: InodeId,
        bytes: Range<u64>,
        source: &CopySource,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Vec<(ChunkNumber, u64)>, DataFailure> {
        let length = bytes.end.saturating_sub(bytes.start);
        check(bytes.start, length, chunk_bytes)?;
        check(source.offset, length, source.chunk_bytes)?;
        // Split at the chunk borders of the source, then at those of the target.
        let delta = |piece: &Piece| piece.offset - source.offset;
        let parts = pieces(source.offset, length, source.chunk_bytes).flat_map(|piece| {
            let from = bytes.start + delta(&piece);
            pieces(from, piece.length as u64, chunk_bytes)
        });
        let action = |piece: Piece| {
            let from = source.offset + (piece.offset - bytes.start);
            let action = DataAction::Copy {
                offset: piece.offset,
                length: piece.length as u32,
                chunk: piece.chunk,
                chunk_bytes,
                source: CopySource { offset: from, ..source.clone() },
            };
            (action, Bytes::new())
        };
        self.change(inode, parts, action, truncates, deadline).await
    }

    /// Executes a change piece by piece, several at once.
    async fn change(
        &self,
        inode: InodeId,
        pieces: impl Iterator<Item = Piece>,
        action: impl Fn(Piece) -> (DataAction, Bytes),
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Vec<(ChunkNumber, u64)>, DataFailure> {
        let change = async |piece: Piece| {
            let (action, payload) = action(piece);
            let outcome = self.ask(inode, piece.chunk, truncates, action, &payload, deadline);
            match outcome.await?.0 {
                DataOutcome::Written { allocated_bytes } => Ok((piece.chunk, allocated_bytes)),
                other => Err(unexpected(&other)),
            }
        };
        let mut allocated = BTreeMap::new();
        let count = |(chunk, bytes): (ChunkNumber, u64)| {
            // Replies arrive in any order. The largest value is the latest, because writes only add
            // space, and changes that free space use one piece per chunk.
            let most = allocated.entry(chunk).or_insert(bytes);
            *most = bytes.max(*most);
        };
        all(pieces.map(change), PIECES_AT_ONCE, count).await?;
        Ok(allocated.into_iter().collect())
    }

    /// Reads `length` bytes. Bytes that were never written are zeros, also beyond the end.
    pub async fn read(
        &self,
        inode: InodeId,
        offset: u64,
        length: u64,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Bytes, DataFailure> {
        check(offset, length, chunk_bytes)?;
        let read = async |piece: Piece| {
            let (offset, length) = (piece.offset, piece.length as u32);
            let action = match self.shadow_slots {
                Some(slots) => DataAction::Snapshot(SnapshotAction::Read { offset, length, slots }),
                None => DataAction::Read { offset, length },
            };
            let nothing = Bytes::new();
            let answer = self.ask(inode, piece.chunk, truncates, action, &nothing, deadline);
            Ok::<Bytes, DataFailure>(answer.await?.1)
        };
        let mut pieces = pieces(offset, length, chunk_bytes);
        let (first, second) = (pieces.next(), pieces.next());
        match (first, second) {
            (None, _) => Ok(Bytes::new()),
            // The usual case, without a copy.
            (Some(only), None) => read(only).await,
            (Some(first), Some(second)) => {
                let all = stream::iter([first, second].into_iter().chain(pieces));
                let mut parts = all.map(read).buffered(PIECES_AT_ONCE);
                let mut whole = BytesMut::with_capacity(length as usize);
                while let Some(part) = parts.try_next().await? {
                    whole.extend_from_slice(&part);
                }
                Ok(whole.freeze())
            }
        }
    }

    /// As [`DataPath::read`], from any in-sync member. The result counts only if nobody has written meanwhile.
    pub async fn read_any(
        &self,
        inode: InodeId,
        offset: u64,
        length: u64,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Bytes, DataFailure> {
        check(offset, length, chunk_bytes)?;
        let Some(only) = pieces(offset, length, chunk_bytes)
            .next()
            .filter(|piece| piece.length as u64 == length)
        else {
            return self.read(inode, offset, length, chunk_bytes, truncates, deadline).await;
        };
        let shard = self.router.shard_of(inode, only.chunk, deadline).await?;
        let action = DataAction::Read { offset, length: only.length as u32 };
        self.router
            .read_any(
                &DataQuestion { shard, inode, truncates: truncates.to_vec(), action },
                deadline,
            )
            .await
    }

    /// Sums [`SnapshotAction::Measure`] over the objects of a file with so many chunks.
    pub(crate) async fn measure(
        &self,
        inode: InodeId,
        chunks: u64,
        truncates: &[TruncateMark],
        until: Option<u64>,
        deadline: Instant,
    ) -> Result<u64, DataFailure> {
        let (slots, mut sum) = (self.shadow_slots.unwrap_or(0), 0);
        self.router.shard_of(inode, 0, deadline).await?;
        for ObjectId { shard, .. } in self.router.objects_of(inode, 0..chunks.max(1)) {
            let action = DataAction::Snapshot(SnapshotAction::Measure { until, slots });
            let question = DataQuestion { shard, inode, truncates: truncates.to_vec(), action };
            match self.send(&question, &Bytes::new(), deadline).await?.0 {
                DataOutcome::Measured(bytes) => sum += bytes,
                other => return Err(unexpected(&other)),
            }
        }
        Ok(sum)
    }

    /// Finds the first data, or the first hole, in a range. Returns `None` if there is none.
    pub async fn seek(
        &self,
        inode: InodeId,
        bytes: Range<u64>,
        hole: bool,
        chunk_bytes: u64,
        truncates: &[TruncateMark],
        deadline: Instant,
    ) -> Result<Option<u64>, DataFailure> {
        check(bytes.start, bytes.end.saturating_sub(bytes.start), chunk_bytes)?;
        let search = async |shard: ShardId, bytes: Range<u64>| {
            let (offset, end) = (bytes.start, bytes.end);
            let action = match self.shadow_slots {
                Some(slots) => {
                    DataAction::Snapshot(SnapshotAction::Seek { bytes, chunk_bytes, hole, slots })
                }
                None => DataAction::Seek { offset, end, chunk_bytes, hole },
            };
            let question = DataQuestion { shard, inode, truncates: truncates.to_vec(), action };
            match self.send(&question, &Bytes::new(), deadline).await?.0 {
                DataOutcome::Searched { at, found } => Ok((at.min(end), found)),
                other => Err(unexpected(&other)),
            }
        };
        let mut at = bytes.start;
        let mut alone = true;
        while at < bytes.end {
            // Usually the first chunk has the answer. All others are queried only if it does not.
            let chunk = at / chunk_bytes;
            let end = if alone { (chunk + 1).saturating_mul(chunk_bytes) } else { bytes.end };
            let part = at..end.min(bytes.end);
            self.router.shard_of(inode, chunk, deadline).await?;
            let objects = self.router.objects_of(inode, chunk..part.end.div_ceil(chunk_bytes));
            let answers = stream::iter(objects).map(|object| search(object.shard, part.clone()));
            let answers: Vec<(u64, bool)> =
                answers.buffer_unordered(PIECES_AT_ONCE).try_collect().await?;
            // Each group reports on its own chunks. Before the smallest position there is no match.
            let nearest = answers.into_iter().min_by_key(|(place, found)| (*place, !found));
            let (place, found) = nearest.unwrap_or((part.end, false));
            if found && place < part.end {
                return Ok(Some(place));
            }
            if place <= at {
                return Err(DataFailure::Invalid("a seek made no progress".to_owned()));
            }
            alone = alone && place < part.end;
            at = place;
        }
        Ok(None)
    }

    async fn ask(
        &self,
        inode: InodeId,
        chunk: ChunkNumber,
        truncates: &[TruncateMark],
        action: DataAction,
        payload: &Bytes,
        deadline: Instant,
    ) -> Result<(DataOutcome, Bytes), DataFailure> {
        let shard = self.router.shard_of(inode, chunk, deadline).await?;
        let question = DataQuestion { shard, inode, truncates: truncates.to_vec(), action };
        self.send(&question, payload, deadline).await
    }

    async fn send(
        &self,
        question: &DataQuestion,
        payload: &Bytes,
        deadline: Instant,
    ) -> Result<(DataOutcome, Bytes), DataFailure> {
        let changes = self.unsynced.lock().changes();
        let answer = self.send_covering(question, payload, changes, deadline).await?;
        Ok((answer.outcome, answer.payload))
    }

    /// Sends a request, and records the write verifier of its reply. If it syncs, that covers so many `changes`.
    async fn send_covering(
        &self,
        question: &DataQuestion,
        payload: &Bytes,
        changes: u64,
        deadline: Instant,
    ) -> Result<DataAnswer, DataFailure> {
        let answer = loop {
            let until = pauses::extended(deadline);
            match self.router.ask(question, payload, until).await {
                Err(DataFailure::TimedOut(_)) if pauses::extended(deadline) > until => {}
                answer => break answer?,
            }
        };
        self.note_answer(question, &answer, changes);
        Ok(answer)
    }
}

/// Runs changes, `at_once` at a time. After a failure, starts no other change, but waits for those
/// in progress: dropping a change breaks its connection for all other requests on it.
pub(crate) async fn all<T, E>(
    mut changes: impl Iterator<Item = impl Future<Output = Result<T, E>>>,
    at_once: usize,
    mut take: impl FnMut(T),
) -> Result<(), E> {
    let mut under_way = FuturesUnordered::new();
    let mut failure = None;
    loop {
        while failure.is_none() && under_way.len() < at_once {
            let Some(change) = changes.next() else { break };
            under_way.push(change);
        }
        match under_way.next().await {
            Some(Ok(done)) => take(done),
            Some(Err(error)) => _ = failure.get_or_insert(error),
            None => return failure.map_or(Ok(()), Err),
        }
    }
}

fn unexpected(outcome: &DataOutcome) -> DataFailure {
    DataFailure::Invalid(format!("unexpected type of reply from a storage node: {outcome:?}"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const FRAME: u64 = DATA_FRAME_BYTES_MAX as u64;

    fn cut(offset: u64, length: u64, chunk_bytes: u64) -> Vec<(u64, u64, u64)> {
        pieces(offset, length, chunk_bytes)
            .map(|piece| (piece.offset, piece.length as u64, piece.chunk))
            .collect()
    }

    #[test]
    fn a_piece_crosses_no_chunk_and_fits_a_frame() {
        assert_eq!(cut(5, 0, 1 << 20), []);
        assert_eq!(cut(5, FRAME, 1 << 26), [(5, FRAME, 0)]);
        assert_eq!(cut(4000, 200, 4096), [(4000, 96, 0), (4096, 104, 1)]);
        let pieces = cut(100, 3 * FRAME, 2 * FRAME);
        let whole: u64 = pieces.iter().map(|piece| piece.1).sum();
        assert_eq!(whole, 3 * FRAME);
        let mut next = 100;
        for (offset, length, chunk) in pieces {
            assert_eq!(offset, next);
            assert!(length <= FRAME && offset / (2 * FRAME) == chunk);
            assert_eq!((offset + length - 1) / (2 * FRAME), chunk);
            next += length;
        }
    }

    #[test]
    fn inner_borders_of_pieces_are_borders_of_blocks() {
        let pieces = cut(100, 5 * FRAME, 1 << 26);
        for (offset, _, _) in &pieces[1..] {
            assert_eq!(offset % BLOCK_BYTES as u64, 0);
        }
    }

    /// Dropping a change would break its connection.
    #[tokio::test]
    async fn a_failure_drops_no_change_that_is_under_way() {
        let (begun, ended) = (Cell::new(0), Cell::new(0));
        let change = async |number: u32| {
            begun.set(begun.get() + 1);
            for _ in 0..number {
                tokio::task::yield_now().await;
            }
            ended.set(ended.get() + 1);
            if number == 1 { Err("no room") } else { Ok(number) }
        };
        let mut done = Vec::new();
        let result = all((0..100).map(change), 8, |number| done.push(number)).await;
        assert_eq!(result, Err("no room"));
        assert_eq!(begun.get(), ended.get());
        assert!(begun.get() < 20 && done.len() as u32 == ended.get() - 1);
    }

    #[test]
    fn bytes_that_no_file_can_have_are_refused() {
        assert!(check(u64::MAX, 2, 4096).is_err());
        assert!(check(i64::MAX as u64, 1, 4096).is_err());
        assert!(check(0, 1, 5000).is_err());
        assert!(check(0, 1, 4096).is_ok());
    }
}
