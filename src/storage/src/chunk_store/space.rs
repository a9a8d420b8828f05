//! Space of an object's blocks: allocation, hole punching, and search.
//!
//! Invariants and failure modes are those of the parent module.

use std::ops::Range;

use ministry_types::limits::{CHUNK_BYTES, FILE_BYTES_MAX};
use ministry_types::{ChunkNumber, ObjectId, SpaceChange, TruncateMark};

use super::block_files::BlockFiles;
use super::checksums::BLOCK;
use super::intents::Regions;
use super::{ChunkError, ChunkStore, Sender};

/// Maximum size of one change in bytes: a chunk.
const SPACE_BYTES_MAX: u64 = CHUNK_BYTES;
/// Maximum number of chunks whose checksums one search reads.
const SEARCH_CHUNKS_MAX: usize = 64;
/// Maximum number of chunks that one search skips.
const SEARCH_STEPS_MAX: usize = 8192;

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Searched {
    /// Where the searched data or hole begins. If `found` is false, it does not begin before this
    /// offset.
    pub at: u64,
    /// Whether the search was successful.
    pub found: bool,
}

impl ChunkStore {
    /// Applies due truncations, then allocates, zeroes or punches a range.
    pub fn change_space(
        &self,
        object: ObjectId,
        bytes: Range<u64>,
        change: SpaceChange,
        truncates: &[TruncateMark],
    ) -> Result<(), ChunkError> {
        self.change_space_for(object, bytes, change, Sender::Knows(truncates))
    }

    pub(super) fn change_space_for(
        &self,
        id: ObjectId,
        bytes: Range<u64>,
        change: SpaceChange,
        sender: Sender<'_>,
    ) -> Result<(), ChunkError> {
        self.watched(|| {
            if bytes.is_empty() || bytes.end > FILE_BYTES_MAX {
                return Err(ChunkError::Invalid("the range is empty or too large".to_owned()));
            }
            let length = bytes.end - bytes.start;
            if length > SPACE_BYTES_MAX {
                return Err(ChunkError::Invalid(format!("{length} bytes exceed the limit")));
            }
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let is_new = !self.has_files(&object)?;
            if is_new && change == SpaceChange::Punch {
                return Ok(());
            }
            if is_new {
                self.refuse_when_full(id, BLOCK)?;
            }
            // As for a write, because data and checksums change one after the other.
            let wanted = Regions::of_bytes(bytes.start, length);
            let _intent = self.begin_write(id, wanted, is_new)?;
            let create = change != SpaceChange::Punch;
            let mut state = self.settled_to_change(&object, sender, create)?;
            let Some(files) = &mut state.files else { return Ok(()) };
            if change == SpaceChange::Zero {
                self.admit_change(id, length, sender)?;
            }
            let disk = &*self.disk;
            let result = match change {
                SpaceChange::Allocate => files.allocate(disk, bytes),
                SpaceChange::Punch => files.punch(disk, bytes),
                SpaceChange::Zero => files.zero(disk, bytes),
            };
            // Even after a failure, because a part may be done.
            object.changed();
            result
        })
    }

    /// Applies due truncations, then searches a range for the first data or hole. Searches only
    /// chunks for which `belongs` returns true. The work per call is limited.
    pub fn seek(
        &self,
        id: ObjectId,
        bytes: Range<u64>,
        hole: bool,
        chunk_bytes: u64,
        belongs: impl Fn(ChunkNumber) -> bool,
        truncates: &[TruncateMark],
    ) -> Result<Searched, ChunkError> {
        self.seek_for(id, bytes, hole, chunk_bytes, belongs, Sender::Knows(truncates))
    }

    /// As [`ChunkStore::seek`], with marks as for [`ChunkStore::read_under`].
    pub fn seek_under(
        &self,
        id: ObjectId,
        bytes: Range<u64>,
        hole: bool,
        chunk_bytes: u64,
        belongs: impl Fn(ChunkNumber) -> bool,
        marks: &[TruncateMark],
    ) -> Result<Searched, ChunkError> {
        self.seek_for(id, bytes, hole, chunk_bytes, belongs, Sender::Remembers(marks))
    }

    fn seek_for(
        &self,
        id: ObjectId,
        bytes: Range<u64>,
        hole: bool,
        chunk_bytes: u64,
        belongs: impl Fn(ChunkNumber) -> bool,
        sender: Sender<'_>,
    ) -> Result<Searched, ChunkError> {
        self.watched(|| {
            if !chunk_bytes.is_power_of_two() || chunk_bytes < BLOCK || bytes.end > FILE_BYTES_MAX {
                return Err(ChunkError::Invalid("invalid range or chunk size".to_owned()));
            }
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let (state, hidden) = self.visible(&object, sender)?;
            let hidden = hidden.min(FILE_BYTES_MAX).next_multiple_of(BLOCK);
            if bytes.start >= hidden {
                return search(None, bytes, hole, chunk_bytes, belongs);
            }
            let bytes = bytes.start..bytes.end.min(hidden);
            let first = bytes.start / BLOCK;
            let searched = search(state.files.as_ref(), bytes, hole, chunk_bytes, belongs)?;
            let holes = match (hole, searched.found) {
                (true, true) => searched.at / BLOCK..searched.at / BLOCK + 1,
                (true, false) => first..first,
                (false, true) => first..searched.at / BLOCK,
                (false, false) => first..searched.at.div_ceil(BLOCK),
            };
            state.files.as_ref().map_or(Ok(()), |files| files.verify_holes(holes))?;
            Ok(searched)
        })
    }
}

/// Implements [`ChunkStore::seek`].
fn search(
    files: Option<&BlockFiles>,
    bytes: Range<u64>,
    hole: bool,
    chunk_bytes: u64,
    belongs: impl Fn(ChunkNumber) -> bool,
) -> Result<Searched, ChunkError> {
    let nothing = Searched { at: bytes.end, found: false };
    let mut at = bytes.start;
    let (mut steps, mut chunks) = (0, 0);
    while at < bytes.end {
        if !hole {
            let next = files.map_or(Ok(None), |files| files.next_room(at / BLOCK))?;
            let Some(next) = next else { return Ok(nothing) };
            at = at.max(next * BLOCK);
        }
        steps += 1;
        if at >= bytes.end || steps > SEARCH_STEPS_MAX || chunks >= SEARCH_CHUNKS_MAX {
            return Ok(Searched { at: at.min(bytes.end), found: false });
        }
        let chunk = at / chunk_bytes;
        let chunk_end = (chunk + 1).saturating_mul(chunk_bytes).min(bytes.end);
        if belongs(chunk) {
            chunks += 1;
            let blocks = at / BLOCK..chunk_end.div_ceil(BLOCK);
            let found = match files {
                Some(files) => files.find(blocks, hole)?,
                None => hole.then_some(blocks.start),
            };
            if let Some(block) = found {
                return Ok(Searched { at: at.max(block * BLOCK), found: true });
            }
        }
        at = chunk_end;
    }
    Ok(nothing)
}
