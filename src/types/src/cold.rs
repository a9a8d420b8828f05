//! The records of cold data. See `docs/design/cold-data.md`.
//!
//! A *segment* is an aligned part of a chunk. While its ministry has a record of it, its bytes can be in a
//! [tier](crate::tiers) instead of the replicas.

mod stripe;

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::limits::BLOCK_BYTES;
use crate::tiers::TierId;
use crate::{ChunkNumber, InodeId, NodeId, TruncateMark};
pub use stripe::{Fragment, HolderRoom, Stripe, StripeStep};

/// The bit in the truncate sequence of a *marked* file, which can have cold segments. It stays set.
pub const MARKED: u64 = 1 << 63;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Returns whether a file with this truncate sequence is marked.
pub fn is_marked(sequence: u64) -> bool {
    sequence & MARKED != 0
}

/// Names one attempt to cool a segment, and the *piece* that it stores in the tier. It is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SegmentId(pub [u8; 16]);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The key with which one piece is encrypted.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceKey(pub [u8; 32]);

impl fmt::Debug for PieceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PieceKey")
    }
}

/// What a piece has of its segment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// All later bytes of the segment are zeros.
    pub bytes: u32,
    /// A bit for each block, the lowest first. The piece leaves out those without it, which are zeros.
    pub blocks: Vec<u8>,
    /// Its key.
    pub key: PieceKey,
}

impl Content {
    /// Returns whether the piece has the block with this number in the segment.
    pub fn has(&self, block: u64) -> bool {
        self.blocks.get((block / 8) as usize).is_some_and(|bits| bits & (1 << (block % 8)) != 0)
    }

    /// Returns how many blocks the piece has before this one.
    pub fn rank(&self, block: u64) -> u64 {
        let whole = self.blocks.iter().take((block / 8) as usize);
        let rest = (block / 8 * 8..block).filter(|block| self.has(*block));
        whole.map(|bits| u64::from(bits.count_ones())).sum::<u64>() + rest.count() as u64
    }

    /// Returns the bytes of the blocks in the piece.
    pub fn size(&self) -> u64 {
        self.count() * BLOCK
    }

    /// Returns the number of blocks in the piece.
    pub fn count(&self) -> u64 {
        self.rank(8 * self.blocks.len() as u64)
    }
}

/// Where the bytes of a segment are. A record never returns to an earlier stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// At the replicas. A master is copying them.
    Copying,
    /// In the tier.
    Cold {
        /// The replicas have freed their space.
        is_released: bool,
    },
    /// In the tier. A master is copying them back.
    Thawing {
        /// Counts the attempts. Only the newest one can end.
        round: u32,
    },
    /// At the replicas again, or cut off. Older snapshots may still read the piece.
    Retired {
        /// A member has missed the thaw, so the piece is kept for an operator.
        is_held: bool,
    },
}

/// The record of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// Its bytes in the file.
    pub bytes: Range<u64>,
    /// The attempt.
    pub id: SegmentId,
    /// The tier of its piece.
    pub tier: TierId,
    /// Where its bytes are.
    pub stage: Stage,
    /// The file's truncate sequence when the attempt began.
    pub sequence: u64,
    /// The later marks that have shortened it while it was in the tier, in order.
    pub cuts: Vec<TruncateMark>,
    /// Empty while it is being copied.
    pub content: Content,
    /// The fragments of its piece, if the tier has a code.
    pub stripe: Stripe,
}

impl Segment {
    /// Returns whether the present bytes of the file are in the tier.
    pub fn is_in_tier(&self) -> bool {
        matches!(self.stage, Stage::Cold { .. } | Stage::Thawing { .. })
    }

    /// Returns whether the file no longer uses it.
    pub fn is_retired(&self) -> bool {
        matches!(self.stage, Stage::Retired { .. })
    }

    /// Returns the sequence of its last cut, or 0.
    pub fn last_cut(&self) -> u64 {
        self.cuts.last().map_or(0, |cut| cut.sequence)
    }

    /// Returns whether this record alone has the bytes of the segment, for a reader with this truncate sequence.
    pub fn answers(&self, sequence: u64) -> bool {
        self.is_in_tier()
            || (sequence < self.last_cut() && !crate::mutant!("retired-record-answers-no-snapshot"))
    }

    /// Returns the offset from which on a reader with this truncate sequence gets zeros.
    pub fn end(&self, sequence: u64) -> u64 {
        let cuts = self.cuts.iter().filter(|cut| cut.sequence <= sequence);
        let whole = self.bytes.start + u64::from(self.content.bytes);
        cuts.map(|cut| cut.size).fold(whole, u64::min).max(self.bytes.start)
    }

    /// Returns the number in the segment of the block that has this offset of the file.
    pub fn block_of(&self, offset: u64) -> u64 {
        (offset - self.bytes.start) / BLOCK
    }

    /// Returns whether such a reader finds data in the block that has this offset.
    pub fn has_data(&self, offset: u64, sequence: u64) -> bool {
        offset / BLOCK * BLOCK < self.end(sequence) && self.content.has(self.block_of(offset))
    }

    /// Returns the bytes of the blocks in which such a reader finds data.
    pub fn allocated(&self, sequence: u64) -> u64 {
        self.content.rank((self.end(sequence) - self.bytes.start).div_ceil(BLOCK)) * BLOCK
    }

    /// Follows the marks of its file, and returns whether one shortens it. `shadows`: the sequences of the file's shadows.
    pub fn cut(&mut self, marks: &[TruncateMark], shadows: &[u64]) -> bool {
        let mut is_shortened = false;
        for mark in marks.iter().filter(|mark| mark.sequence > self.sequence) {
            if !self.is_in_tier() || mark.size >= self.end(u64::MAX) {
                continue;
            }
            // Each snapshot between two cuts has a shadow between them. Without one, nobody reads the earlier length.
            let between = self.last_cut()..mark.sequence;
            if !shadows.iter().any(|shadow| between.contains(shadow)) {
                self.cuts.pop();
            }
            self.cuts.push(*mark);
            if mark.size <= self.bytes.start {
                self.stage = Stage::Retired { is_held: false };
            }
            is_shortened = true;
        }
        is_shortened
    }
}

/// A step of one record. It is refused unless the record has the id, and the stage that the step follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentChange {
    /// The first byte of the segment.
    pub start: u64,
    /// The attempt.
    pub id: SegmentId,
    /// The step.
    pub step: SegmentStep,
}

/// See [`SegmentChange`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SegmentStep {
    /// Adds a record. The file must be marked, and have no shadow.
    Begin {
        /// The first byte after the segment.
        end: u64,
        /// Its tier.
        tier: TierId,
        /// The file's truncate sequence, which storage has confirmed.
        sequence: u64,
        /// The nodes for its fragments.
        holders: Vec<NodeId>,
    },
    /// The tier has the bytes. Refused if the file has got another mark.
    Commit(Content),
    /// Removes a record that was not committed. Its piece becomes garbage.
    Abandon,
    /// The replicas have freed their space.
    Released,
    /// Begins the next attempt to copy the bytes back.
    Thaw {
        /// Its number.
        round: u32,
    },
    /// All in-sync members have the bytes durably.
    Thawed {
        /// The attempt.
        round: u32,
        /// See [`Stage::Retired`].
        is_held: bool,
    },
    /// Removes a record that nobody can read any more. Its piece becomes garbage.
    Drop,
    /// Replaces a fragment of a committed piece.
    Repair(StripeStep),
}

impl SegmentChange {
    /// Returns a step of a record.
    pub fn of(segment: &Segment, step: SegmentStep) -> SegmentChange {
        SegmentChange { start: segment.bytes.start, id: segment.id, step }
    }
}

/// The records of one chunk, after all cuts that are logged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdChunk {
    /// The file's truncate sequence.
    pub sequence: u64,
    /// In the order of their bytes.
    pub segments: Vec<Segment>,
    /// The start of the file's next record behind the chunk.
    pub next: Option<u64>,
}

impl ColdChunk {
    /// Returns the record of an attempt.
    pub fn get(&self, id: SegmentId) -> Option<&Segment> {
        self.segments.iter().find(|segment| segment.id == id)
    }
}

/// What a master of file data asks of the minister of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerRequest {
    /// The file.
    pub inode: InodeId,
    /// The chunk whose records the reply has.
    pub chunk: ChunkNumber,
    /// It is logged first.
    pub change: Option<SegmentChange>,
}

/// The reply to a [`LedgerRequest`]. It has all that was logged before the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerReply {
    /// The request has a change, and that was not refused.
    pub is_changed: bool,
    /// `None`: the file is removed.
    pub chunk: Option<ColdChunk>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks 0, 2 and 9 of the second segment, which ends 100 bytes into the last of them.
    fn cold() -> Segment {
        Segment {
            bytes: 16 * BLOCK..32 * BLOCK,
            id: SegmentId([1; 16]),
            tier: TierId(1),
            stage: Stage::Cold { is_released: true },
            sequence: 10,
            stripe: Stripe::default(),
            cuts: Vec::new(),
            content: Content {
                bytes: 9 * BLOCK as u32 + 100,
                blocks: vec![0b101, 0b10],
                key: PieceKey([7; 32]),
            },
        }
    }

    fn mark(sequence: u64, blocks: u64) -> TruncateMark {
        TruncateMark { sequence, size: blocks * BLOCK }
    }

    #[test]
    fn each_reader_sees_the_cuts_up_to_its_own() {
        let mut segment = cold();
        assert!(!segment.cut(&[mark(10, 0), mark(11, 26)], &[]));
        assert!(segment.cut(&[mark(13, 20), mark(14, 19), mark(16, 17)], &[12, 15]));
        assert_eq!(segment.cuts, [mark(14, 19), mark(16, 17)]);
        assert_eq!([11, 14, 16].map(|at| segment.end(at) / BLOCK), [25, 19, 17]);
        assert_eq!([11, 14, 16].map(|at| segment.allocated(at) / BLOCK), [3, 2, 1]);
        assert_eq!(
            [16, 17, 18, 25].map(|at| segment.has_data(at * BLOCK, 14)),
            [true, false, true, false]
        );
    }

    #[test]
    fn a_record_that_is_cut_off_answers_only_earlier_readers() {
        let mut segment = cold();
        assert!(segment.cut(&[mark(12, 16), mark(13, 0)], &[11]));
        assert_eq!((segment.is_retired(), segment.last_cut()), (true, 12));
        assert_eq!([10, 12].map(|at| segment.answers(at)), [true, false]);
        assert_eq!([10, 12].map(|at| segment.allocated(at) / BLOCK), [3, 0]);
    }

    #[test]
    fn no_text_about_a_record_has_its_key() {
        assert!(!format!("{:?}", cold()).contains("7, 7"));
    }
}
