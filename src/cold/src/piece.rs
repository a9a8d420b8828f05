//! The format of a piece.
//!
//! The blocks of a segment that are not zeros follow each other in *frames* of 64 KiB. Each frame is encrypted with
//! AES-256-GCM, and ends with its tag. Its nonce is its number, because a key is used for one piece alone. The format, the
//! inode, the segment's start and the attempt are associated data, so a frame opens in no other place.

use std::ops::Range;

use ministry_types::InodeId;
use ministry_types::cold::{Content, PieceKey, Segment};
use ministry_types::limits::BLOCK_BYTES;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const FORMAT: u8 = 1;
const BLOCK: u64 = BLOCK_BYTES as u64;
const FRAME_BLOCKS: u64 = 16;
const FRAME_BYTES: usize = FRAME_BLOCKS as usize * BLOCK_BYTES;
const TAG_BYTES: usize = 16;

/// Blocks that a reader fetches at a time.
pub const UNIT_BLOCKS: u64 = 16 * FRAME_BLOCKS;

/// The bytes from a shelf are not those that were stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the piece is damaged, or belongs to other data")]
pub struct Forged;

/// Returns what a piece of these whole blocks has.
pub fn describe(data: &[u8], key: PieceKey) -> Content {
    let bytes = data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut blocks = vec![0; bytes.div_ceil(8 * BLOCK_BYTES)];
    for (number, block) in data[..bytes].chunks(BLOCK_BYTES).enumerate() {
        blocks[number / 8] |= u8::from(block.iter().any(|byte| *byte != 0)) << (number % 8);
    }
    Content { bytes: bytes as u32, blocks, key }
}

/// The piece of a record. Its blocks are numbered without the holes between them.
pub struct Piece<'a> {
    content: &'a Content,
    key: LessSafeKey,
    place: Vec<u8>,
}

impl<'a> Piece<'a> {
    /// Returns the piece of a segment of this file.
    pub fn of(inode: InodeId, segment: &'a Segment) -> Piece<'a> {
        let key = UnboundKey::new(&AES_256_GCM, &segment.content.key.0).expect("it has 256 bits");
        let numbers = [inode.0, segment.bytes.start].map(u64::to_be_bytes);
        let place = [&[FORMAT][..], &numbers[0], &numbers[1], &segment.id.0].concat();
        Piece { content: &segment.content, key: LessSafeKey::new(key), place }
    }

    /// Returns all its blocks.
    pub fn blocks(&self) -> Range<u64> {
        0..self.content.count()
    }

    /// Returns the blocks of a unit.
    pub fn unit(&self, number: u64) -> Range<u64> {
        number * UNIT_BLOCKS..self.content.count().min((number + 1) * UNIT_BLOCKS)
    }

    /// Returns where it has a unit, or all its blocks.
    pub fn sealed_bytes(&self, blocks: &Range<u64>) -> Range<u64> {
        sealed_size(blocks.start)..sealed_size(blocks.end)
    }

    /// Returns the piece. `data` has the whole blocks that the record [describes](describe).
    pub fn seal(&self, data: &[u8]) -> Vec<u8> {
        let blocks = (0..).zip(data.chunks(BLOCK_BYTES)).filter(|(at, _)| self.content.has(*at));
        let blocks = Vec::from_iter(blocks.map(|(_, block)| block));
        let mut sealed = Vec::with_capacity(self.sealed_bytes(&self.blocks()).end as usize);
        for (number, frame) in (0..).zip(blocks.chunks(FRAME_BLOCKS as usize)) {
            let start = sealed.len();
            frame.iter().for_each(|block| sealed.extend_from_slice(block));
            let place = Aad::from(&self.place);
            let tag =
                self.key.seal_in_place_separate_tag(nonce(number), place, &mut sealed[start..]);
            sealed.extend_from_slice(tag.expect("a frame is short").as_ref());
        }
        sealed
    }

    /// Returns the blocks that are stored at [`Piece::sealed_bytes`], one after the other.
    pub fn open(&self, blocks: &Range<u64>, sealed: &[u8]) -> Result<Vec<u8>, Forged> {
        let expected = self.sealed_bytes(blocks);
        if sealed.len() as u64 != expected.end - expected.start {
            return Err(Forged);
        }
        let mut data = Vec::with_capacity(sealed.len());
        let frames = sealed.chunks(FRAME_BYTES + TAG_BYTES);
        for (number, frame) in (blocks.start / FRAME_BLOCKS..).zip(frames) {
            let (start, place) = (data.len(), Aad::from(&self.place));
            data.extend_from_slice(frame);
            self.key.open_in_place(nonce(number), place, &mut data[start..]).map_err(|_| Forged)?;
            data.truncate(data.len() - TAG_BYTES);
        }
        Ok(data)
    }
}

/// Returns the bytes that so many blocks take in a piece.
pub(crate) fn sealed_size(blocks: u64) -> u64 {
    blocks * BLOCK + blocks.div_ceil(FRAME_BLOCKS) * TAG_BYTES as u64
}

fn nonce(frame: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&frame.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use ministry_types::cold::{SegmentId, Stage};
    use ministry_types::tiers::{SEGMENT_BYTES, TierId};

    use super::*;

    const FILE: InodeId = InodeId(7);

    /// 600 blocks, of which each third is a hole.
    fn sample() -> (Segment, Vec<u8>) {
        let byte = |block: usize| if block % 3 == 1 { 0 } else { (block % 255) as u8 + 1 };
        let mut data = Vec::from_iter((0..600 * BLOCK_BYTES).map(|at| byte(at / BLOCK_BYTES)));
        data[599 * BLOCK_BYTES + 5..].fill(0);
        let segment = Segment {
            stripe: Default::default(),
            bytes: SEGMENT_BYTES..2 * SEGMENT_BYTES,
            id: SegmentId([1; 16]),
            tier: TierId(1),
            stage: Stage::Copying,
            sequence: 0,
            cuts: Vec::new(),
            content: describe(&data, PieceKey([2; 32])),
        };
        (segment, data)
    }

    #[test]
    fn each_unit_opens_alone_and_has_no_holes() {
        let (segment, data) = sample();
        assert_eq!((segment.content.bytes, segment.content.count()), (599 * 4096 + 5, 400));
        let piece = Piece::of(FILE, &segment);
        let sealed = piece.seal(&data);
        let open = |blocks: Range<u64>| {
            let bytes = piece.sealed_bytes(&blocks);
            piece.open(&blocks, &sealed[bytes.start as usize..bytes.end as usize]).unwrap()
        };
        let dense = data.chunks(BLOCK_BYTES).filter(|block| block[0] != 0).flatten().copied();
        assert_eq!(open(piece.blocks()), Vec::from_iter(dense));
        assert_eq!([open(piece.unit(0)), open(piece.unit(1))].concat(), open(piece.blocks()));
        assert!(!sealed.windows(16).any(|bytes| bytes.iter().all(|byte| *byte == bytes[0])));
    }

    #[test]
    fn a_piece_opens_only_whole_and_in_its_place() {
        let (segment, data) = sample();
        let sealed = Piece::of(FILE, &segment).seal(&data);
        let opens = |inode, segment: &Segment, sealed: &[u8]| {
            let piece = Piece::of(inode, segment);
            piece.open(&piece.blocks(), sealed).is_ok()
        };
        assert!(opens(FILE, &segment, &sealed));
        assert!(!opens(InodeId(8), &segment, &sealed));
        assert!(!opens(FILE, &Segment { bytes: 0..SEGMENT_BYTES, ..segment.clone() }, &sealed));
        assert!(!opens(FILE, &Segment { id: SegmentId([3; 16]), ..segment.clone() }, &sealed));
        let frame = FRAME_BYTES + TAG_BYTES;
        assert!(!opens(FILE, &segment, &sealed[..sealed.len() - frame]));
        let (mut flipped, mut swapped) = (sealed.clone(), sealed);
        flipped[5 * frame] ^= 1;
        swapped[..2 * frame].rotate_left(frame);
        assert!(!opens(FILE, &segment, &flipped) && !opens(FILE, &segment, &swapped));
    }
}
