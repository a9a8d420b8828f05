//! The format of fragments.
//!
//! A sealed piece is padded with zeros, and cut into equal *shards* of whole blocks. So a small read needs one disk. The parity
//! shards follow. A fragment has the blocks of one shard, each before a CRC-32C. That also covers the names of the fragment and
//! of the block, so a block is intact in no other place.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use ministry_types::cold::SegmentId;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::tiers::Code;

const BLOCK: u64 = BLOCK_BYTES as u64;
const STORED: usize = BLOCK_BYTES + 4;

/// The bytes of a block in a fragment, with its checksum.
pub const FRAGMENT_BLOCK_BYTES: u64 = STORED as u64;

/// Returns the number of blocks in each shard of a piece with this size.
pub(crate) fn shard_blocks(code: Code, sealed_bytes: u64) -> u64 {
    sealed_bytes.div_ceil(BLOCK * u64::from(code.data))
}

/// Returns all shards of a piece, one after the other.
pub(crate) fn encode(code: Code, sealed: &[u8]) -> Vec<u8> {
    let (data, parity) = (usize::from(code.data), usize::from(code.parity));
    let size = (shard_blocks(code, sealed.len() as u64) * BLOCK) as usize;
    let mut shards = Vec::with_capacity(code.width() * size);
    shards.extend_from_slice(sealed);
    shards.resize(data * size, 0);
    let further = reed_solomon_simd::encode(data, parity, shards.chunks(size));
    further
        .expect("a code is checked, and a piece has bytes")
        .iter()
        .for_each(|of| shards.extend(of));
    shards
}

/// Adds the data shards that are missing. All must have the same blocks of their shards, and there must be enough.
pub(crate) fn decode(code: Code, shards: &mut BTreeMap<usize, Vec<u8>>) {
    let (data, parity) = (usize::from(code.data), usize::from(code.parity));
    let known = shards.range(..data).map(|(place, shard)| (*place, shard));
    let further = shards.range(data..).map(|(place, shard)| (place - data, shard));
    let restored = reed_solomon_simd::decode(data, parity, known, further);
    shards.extend(restored.expect("the caller has enough shards of one size"));
}

/// Returns these blocks of all data shards. `stored`: the name of each fragment, and what it has of them. The error is the largest
/// number of intact copies that any block lacks.
pub(crate) fn salvage(
    code: Code,
    stored: &[((SegmentId, u32), Bytes)],
    blocks: Range<u64>,
) -> Result<BTreeMap<usize, Vec<u8>>, usize> {
    let part = |place: usize, run: &Range<u64>| {
        let Range { start, end } =
            stored_range(&(run.start - blocks.start..run.end - blocks.start));
        stored[place].1.get(start as usize..end as usize).unwrap_or_default()
    };
    let intact = |number: u64| {
        let block = number..number + 1;
        let is_good = |place: &usize| {
            is_intact(stored[*place].0, &stored_range(&block), part(*place, &block))
        };
        (number, Vec::from_iter((0..stored.len()).filter(is_good).take(code.data.into())))
    };
    let places = Vec::from_iter(blocks.clone().map(intact));
    if let Some(lacking @ 1..) =
        places.iter().map(|(_, of)| usize::from(code.data) - of.len()).max()
    {
        return Err(lacking);
    }
    let mut all = BTreeMap::<usize, Vec<u8>>::new();
    for same in places.chunk_by(|one, other| one.1 == other.1) {
        let run = same[0].0..same[0].0 + same.len() as u64;
        let mut shards =
            same[0].1.iter().map(|place| (*place, unframe(part(*place, &run)))).collect();
        decode(code, &mut shards);
        shards
            .range(..usize::from(code.data))
            .for_each(|(place, of)| all.entry(*place).or_default().extend(of));
    }
    Ok(all)
}

fn checksum((id, serial): (SegmentId, u32), number: u64, block: &[u8]) -> [u8; 4] {
    let parts = [&id.0[..], &serial.to_le_bytes(), &number.to_le_bytes(), block];
    parts.into_iter().fold(0, crc32c::crc32c_append).to_le_bytes()
}

/// Returns the fragment with this name for a shard.
pub(crate) fn frame(name: (SegmentId, u32), shard: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(shard.len() / BLOCK_BYTES * STORED);
    for (number, block) in (0..).zip(shard.chunks(BLOCK_BYTES)) {
        stored.extend_from_slice(block);
        stored.extend(checksum(name, number, block));
    }
    stored
}

/// Returns where a fragment has these blocks.
pub(crate) fn stored_range(blocks: &Range<u64>) -> Range<u64> {
    blocks.start * FRAGMENT_BLOCK_BYTES..blocks.end * FRAGMENT_BLOCK_BYTES
}

/// Returns whether `stored` has the whole, right blocks for these bytes of a fragment.
pub fn is_intact(name: (SegmentId, u32), bytes: &Range<u64>, stored: &[u8]) -> bool {
    let (blocks, rest) = stored.as_chunks::<STORED>();
    let is_right = |(number, block): (u64, &[u8; STORED])| {
        block[BLOCK_BYTES..] == checksum(name, number, &block[..BLOCK_BYTES])
    };
    stored.len() as u64 == bytes.end - bytes.start
        && rest.is_empty()
        && (bytes.start / FRAGMENT_BLOCK_BYTES..).zip(blocks).all(is_right)
}

/// Returns intact blocks without their checksums.
pub(crate) fn unframe(stored: &[u8]) -> Vec<u8> {
    let mut shard = Vec::with_capacity(stored.len());
    stored.chunks(STORED).for_each(|block| shard.extend_from_slice(&block[..BLOCK_BYTES]));
    shard
}
