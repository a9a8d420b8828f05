//! Reads the records of segments, with the cuts that they lack.

use std::ops::{ControlFlow, Range};

use ministry_types::cold::{ColdChunk, Segment, is_marked};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::mutant;
use ministry_types::{ChunkNumber, InodeId, TruncateMark};

use crate::Namespace;
use crate::state::records::{InodeRecord, Records, read_value};

/// Retired records that [`Namespace::has_cold_data`] looks at.
const RETIRED_SEEN_MAX: usize = 64;

/// What the records of a file depend on.
pub(super) struct History {
    pub(super) marks: Vec<TruncateMark>,
    /// The sequences of its shadows.
    pub(super) shadows: Vec<u64>,
    /// Storage has the marks up to this one.
    pub(super) confirmed: u64,
}

impl History {
    pub(super) fn sequence(&self) -> u64 {
        self.marks.last().map_or(0, |mark| mark.sequence)
    }

    /// Returns a stored record as it is now.
    pub(super) fn update(&self, mut segment: Segment) -> Segment {
        segment.cut(&self.marks, &self.shadows);
        segment
    }

    /// Returns whether nobody can read a record: no snapshot from before a cut, and no request that storage would still accept.
    pub(super) fn has_outlived(&self, segment: &Segment) -> bool {
        let cut = segment.last_cut();
        segment.is_retired()
            && cut <= self.confirmed
            && (self.shadows.iter().all(|of| *of > cut) || mutant!("drop-ignores-a-shadow"))
    }
}

impl Records<'_> {
    pub(super) fn history(&self, file: &InodeRecord) -> Result<History, KvError> {
        Ok(History {
            marks: file.attributes.layout.marks().to_vec(),
            shadows: self.shadow_sequences(file.attributes.inode)?,
            confirmed: file.cuts_confirmed,
        })
    }

    /// Visits the stored records of a file that begin in a range.
    pub(super) fn each_segment(
        &self,
        inode: InodeId,
        starts: Range<u64>,
        mut visit: impl FnMut(Segment) -> ControlFlow<()>,
    ) -> Result<(), KvError> {
        let range = (self.keys.segment(inode, starts.start), self.keys.segment(inode, starts.end));
        self.each(&range, |key, value| Ok(visit(read_value(key, value)?)))
    }

    /// Returns the allocated bytes of a chunk that are in a tier.
    pub(crate) fn cold_bytes(
        &self,
        file: &InodeRecord,
        chunk: ChunkNumber,
    ) -> Result<u64, KvError> {
        let segments = self.cold_chunk(file, chunk)?.segments;
        Ok(segments.iter().filter(|of| of.is_in_tier()).map(|of| of.allocated(u64::MAX)).sum())
    }

    pub(super) fn cold_chunk(
        &self,
        file: &InodeRecord,
        chunk: ChunkNumber,
    ) -> Result<ColdChunk, KvError> {
        let sequence = file.attributes.layout.truncate_sequence();
        let mut found = ColdChunk { sequence, segments: Vec::new(), next: None };
        if is_marked(sequence) {
            let (history, first) = (self.history(file)?, chunk.saturating_mul(CHUNK_BYTES));
            self.each_segment(file.attributes.inode, first..u64::MAX, |segment| {
                if segment.bytes.start / CHUNK_BYTES > chunk {
                    found.next = Some(segment.bytes.start);
                    return ControlFlow::Break(());
                }
                found.segments.push(history.update(segment));
                ControlFlow::Continue(())
            })?;
        }
        Ok(found)
    }
}

impl Namespace {
    /// Returns the records of a chunk. `None`: the file is not here.
    pub fn cold_chunk(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
        chunk: ChunkNumber,
    ) -> Result<Option<ColdChunk>, KvError> {
        let records = self.records(state);
        records.inode_here(inode)?.map(|file| records.cold_chunk(&file, chunk)).transpose()
    }

    /// Returns whether a write to a file may have to wait for a tier.
    pub fn has_cold_data(&self, state: &dyn KvRead, inode: InodeId) -> Result<bool, KvError> {
        let records = self.records(state);
        let Some(file) = records.inode_here(inode)? else { return Ok(false) };
        let (mut is_found, mut seen) = (false, 0);
        if is_marked(file.attributes.layout.truncate_sequence()) {
            let history = records.history(&file)?;
            records.each_segment(inode, 0..u64::MAX, |segment| {
                seen += 1;
                is_found = !history.update(segment).is_retired() || seen > RETIRED_SEEN_MAX;
                if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(is_found)
    }
}
