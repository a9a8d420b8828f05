//! Loads and changes the records of an object at its minister, and remembers them.
//!
//! # Invariants
//!
//! An object has one call at a time, so no reply replaces a newer one. A failed call never means that there are no records.
//!
//! Others change records too, without a word to this master. That does no harm: a cut comes with a higher truncate sequence,
//! an earlier master's attempt cannot begin and be committed, and each step names the stage that it expects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ministry_types::cold::{ColdChunk, LedgerRequest, Segment, SegmentChange, SegmentId};
use ministry_types::limits::{ATTEMPT_TIMEOUT, CHUNK_BYTES};
use ministry_types::{ChunkNumber, Epoch, ObjectId};
use ministry_wire::data::DataError;
use parking_lot::Mutex;

use super::master::{Master, waiting};

/// After so many new objects and chunks, all are forgotten. With four records in each chunk, they take 12 MiB.
const REMEMBERED_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Records {
    /// By object, and by the epoch since which this node is its master.
    objects: Mutex<BTreeMap<(ObjectId, Epoch), Arc<OfObject>>>,
    added: AtomicUsize,
}

#[derive(Default)]
struct OfObject {
    calling: tokio::sync::Mutex<()>,
    chunks: Mutex<BTreeMap<ChunkNumber, Arc<ColdChunk>>>,
}

impl Master {
    fn remembered(&self) -> Arc<OfObject> {
        let Records { objects, added } = &self.cold.records;
        let mut objects = objects.lock();
        if added.load(Ordering::Relaxed) >= REMEMBERED_MAX {
            added.store(0, Ordering::Relaxed);
            // An object with a call must keep its turn.
            objects.retain(|_, of| Arc::strong_count(of) > 1);
            objects.values().for_each(|of| of.chunks.lock().clear());
        }
        let new = || {
            added.fetch_add(1, Ordering::Relaxed);
            Arc::default()
        };
        Arc::clone(objects.entry((self.object, self.since)).or_insert_with(new))
    }

    /// Returns the records of a chunk, if they are known and have the cuts up to this sequence.
    pub(super) fn known(&self, chunk: ChunkNumber, sequence: u64) -> Option<Arc<ColdChunk>> {
        let known = self.remembered();
        let chunks = known.chunks.lock();
        let (nearest, found) =
            chunks.range(..=chunk).next_back().filter(|(_, of)| of.sequence >= sequence)?;
        if *nearest == chunk {
            return Some(Arc::clone(found));
        }
        // An earlier chunk can show that this one has no records.
        let is_empty = found.next.is_none_or(|next| next / CHUNK_BYTES > chunk);
        is_empty.then(|| Arc::new(ColdChunk { segments: Vec::new(), ..**found }))
    }

    /// As [`Master::known`], and asks the minister otherwise.
    pub(super) async fn load(
        &self,
        chunk: ChunkNumber,
        sequence: u64,
    ) -> Result<Arc<ColdChunk>, DataError> {
        let found = match self.known(chunk, sequence) {
            Some(known) => known,
            None => self.ask(chunk, None).await?.1,
        };
        // A revival has lost the marks of the request.
        let is_logged = found.sequence >= sequence;
        is_logged.then_some(found).ok_or(DataError::StaleTruncate { current: sequence })
    }

    /// Returns a record as it is now, if it exists.
    pub(super) async fn reload(
        &self,
        start: u64,
        id: SegmentId,
    ) -> Result<Option<Segment>, DataError> {
        Ok(self.ask(start / CHUNK_BYTES, None).await?.1.get(id).cloned())
    }

    /// Logs a step. Returns the record afterwards, unless the step is refused or has removed it.
    pub(super) async fn step(&self, change: SegmentChange) -> Result<Option<Segment>, DataError> {
        let (chunk, id) = (change.start / CHUNK_BYTES, change.id);
        let (is_changed, found) = self.ask(chunk, Some(change)).await?;
        Ok(found.get(id).filter(|_| is_changed).cloned())
    }

    async fn ask(
        &self,
        chunk: ChunkNumber,
        change: Option<SegmentChange>,
    ) -> Result<(bool, Arc<ColdChunk>), DataError> {
        const WHOM: &str = "the minister of the file";
        let known = self.remembered();
        let call = async {
            let _turn = known.calling.lock().await;
            self.check_serves()?;
            if change.is_some() {
                // Also those of earlier chunks, which say where the next record is.
                known.chunks.lock().clear();
            }
            let request = LedgerRequest { inode: self.object.inode, chunk, change };
            let reply = (self.cold.environment.ledger)(request).await;
            let reply = reply.ok_or_else(|| waiting(&format!("{WHOM} does not answer")))?;
            let mut chunks = known.chunks.lock();
            if reply.chunk.is_none() {
                chunks.clear();
            }
            let found = Arc::new(reply.chunk.ok_or(DataError::Purged)?);
            if chunks.insert(chunk, Arc::clone(&found)).is_none() {
                self.cold.records.added.fetch_add(1, Ordering::Relaxed);
            }
            Ok((reply.is_changed, found))
        };
        self.call(WHOM, 2 * ATTEMPT_TIMEOUT, call).await?
    }
}
