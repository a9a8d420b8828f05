//! Location of a file's data.
//!
//! A file of up to [`crate::limits::INLINE_BYTES_MAX`] bytes is stored in its inode, in the
//! ministry. When it grows beyond that, its content moves to storage nodes and never back. Chunk
//! `n` then holds the bytes from `n × chunk size`. [`crate::placement`] computes the placement
//! group of each chunk, so no location is stored per file.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::ObjectId;

/// Number of a chunk within its file, from 0.
pub type ChunkNumber = u64;

/// A truncation that storage has not confirmed: at `sequence`, the file was truncated to `size`
/// bytes.
///
/// Every data operation carries the marks that its sender knows. A storage node first makes the
/// truncations that are due. It rejects a sender whose newest mark is older than one it has seen.
/// So truncated bytes do not reappear when the file grows again, even if a process fails in
/// between.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct TruncateMark {
    /// Number of the truncation; grows with each truncation of the inode.
    pub sequence: u64,
    /// Size in bytes after the truncation. From 2^63 on, it cuts nothing: see [`TruncateMark::shadow`].
    pub size: u64,
}

/// Merges the truncations that a storage node has not made yet, when `seen` is its newest sequence.
/// Returns their smallest size with their newest sequence, or `None` if the node is up to date.
pub fn cut_due(seen: u64, marks: &[TruncateMark]) -> Option<TruncateMark> {
    let due = marks.iter().filter(|mark| mark.sequence > seen);
    let size = due.clone().map(|mark| mark.size).min()?;
    let sequence = due.map(|mark| mark.sequence).max()?;
    Some(TruncateMark { sequence, size })
}

/// Parts of the data of one node that may differ from the other replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct UncertainRegions {
    /// Byte ranges of objects.
    pub objects: Vec<(ObjectId, Range<u64>)>,
    /// Ranges of inodes, all of whose objects may differ, also those that the node lacks.
    pub inodes: Vec<Range<u64>>,
}

impl UncertainRegions {
    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.inodes.is_empty()
    }
}

/// What `fallocate` does to a range of a file, apart from the size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SpaceChange {
    /// Reserves disk space for the range. Existing bytes stay, and holes still read as zeros.
    Allocate,
    /// Fills the range with zeros and reserves its disk space (`FALLOC_FL_ZERO_RANGE`).
    Zero,
    /// Fills the range with zeros and releases its disk space (`FALLOC_FL_PUNCH_HOLE`).
    Punch,
}

impl SpaceChange {
    /// Returns the name of the change in metrics and traces.
    pub fn word(self) -> &'static str {
        match self {
            SpaceChange::Allocate => "allocate",
            SpaceChange::Zero => "zero",
            SpaceChange::Punch => "punch",
        }
    }
}

/// Location of an object's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// No data: the object is not an ordinary file.
    None,
    /// In the inode.
    Inline,
    /// In chunks on storage nodes.
    Chunked {
        /// Size of a chunk; a power of two.
        chunk_bytes: u64,
        /// The truncations that storage has not confirmed, in order, and always the newest one.
        /// The mark of the current shadow stays too. Empty if the file was never truncated. At most [`crate::limits::TRUNCATE_MARKS_MAX`].
        truncates: Vec<TruncateMark>,
    },
}

impl Layout {
    /// Returns whether the data is on storage nodes.
    pub fn is_chunked(&self) -> bool {
        matches!(self, Layout::Chunked { .. })
    }

    /// Returns its marks.
    pub fn marks(&self) -> &[TruncateMark] {
        if let Layout::Chunked { truncates, .. } = self { truncates } else { &[] }
    }

    /// Returns the sequence of the newest truncation, or 0 if there was none.
    pub fn truncate_sequence(&self) -> u64 {
        match self {
            Layout::Chunked { truncates, .. } => truncates.last().map_or(0, |mark| mark.sequence),
            Layout::None | Layout::Inline => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_cuts_at_the_smallest_size_among_the_cuts_it_has_not_made() {
        let mark = |sequence, size| TruncateMark { sequence, size };
        let marks = [mark(1, 100), mark(2, 300), mark(3, 700)];
        assert_eq!(cut_due(0, &marks), Some(mark(3, 100)));
        assert_eq!(cut_due(1, &marks), Some(mark(3, 300)));
        assert_eq!(cut_due(3, &marks), None);
    }
}
