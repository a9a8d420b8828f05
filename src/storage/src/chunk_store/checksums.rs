//! Checksums of blocks, and their format on disk.
//!
//! # Invariants
//!
//! A stored checksum of 0 means that the block is a hole, which reads as zeros. If the CRC-32C of a
//! block is 0, another constant is stored.

use ministry_types::format::CHECKSUM_FORMAT;
use ministry_types::limits::BLOCK_BYTES;

/// Block size as an offset.
pub(super) const BLOCK: u64 = BLOCK_BYTES as u64;
/// Size of the header before the checksums. One block, so that the checksums are page-aligned.
pub(super) const HEADER_BYTES: u64 = 4096;
/// Size of a stored checksum.
pub(super) const SUM_BYTES: u64 = 4;
/// Stored for a hole.
pub(super) const HOLE: u32 = 0;

/// The unit that a disk writes as a whole when it loses power.
pub(super) const SECTOR_BYTES: usize = 512;
const MAGIC: &[u8; 8] = b"MINSUMS\0";
/// Magic, format, truncate sequence, and their checksum.
const COPY_BYTES: usize = 24;
/// The header is stored twice, because the whole object must be replaced without it.
pub(super) const HEADER_USED: usize = 2 * COPY_BYTES;
/// The stamp of the owner follows the header. The objects of old releases lack it.
pub(super) const STAMP_BYTES: usize = 8;
/// Replaces header and stamp while an object is replaced. Every release takes it for a damaged header.
pub(super) const RESET_MARK: &[u8; HEADER_USED + STAMP_BYTES] =
    b"This object is being replaced by that of another node. \n";
/// Stored for a block whose CRC-32C is 0, because 0 means a hole.
const ZERO_CRC: u32 = 0xffff_ffff;
/// The CRC-32C of a block of zeros.
const CRC_OF_ZEROS: u32 = 0x98f9_4189;

/// Returns the stored form of a CRC-32C.
pub(super) fn written_down(crc: u32) -> u32 {
    if crc == HOLE { ZERO_CRC } else { crc }
}

/// Returns the stored checksum of an allocated block of zeros.
pub(super) fn zero_sum() -> u32 {
    written_down(CRC_OF_ZEROS)
}

/// Returns a stored checksum that a block does not fit, also after a flipped bit.
pub(super) fn wrong_sum(block: &[u8]) -> u32 {
    written_down(crc_padded(block) ^ 0x5555_5555)
}

/// Returns what replaces the data of a spoiled block, again and again. It depends on the place, so that a file that
/// contains a copy of such a block is not taken for spoiled. `path`: that of the object.
pub(super) fn spoil_mark(path: &str, block: u64) -> [u8; 16] {
    let place = ministry_types::placement::mix(u64::from(crc32c::crc32c(path.as_bytes())) ^ block);
    (u128::from(u64::from_be_bytes(*b"SPOILED ")) << 64 | u128::from(place)).to_be_bytes()
}

/// Returns what shows that files belong to the object at this path: a hash of it, and the checksum of that.
pub(super) fn owner_stamp(path: &str) -> [u8; STAMP_BYTES] {
    stamp_of(crc32c::crc32c(path.as_bytes()).to_le_bytes())
}

fn stamp_of(owner: [u8; 4]) -> [u8; STAMP_BYTES] {
    let check = crc32c::crc32c_append(crc32c::crc32c(MAGIC), &owner);
    (u64::from(check) << 32 | u64::from(u32::from_le_bytes(owner))).to_le_bytes()
}

/// Returns whether any sector of a block is spoiled. A write that replaces the block can be torn.
pub(super) fn is_spoiled(data: &[u8], path: &str, block: u64) -> bool {
    let mark = spoil_mark(path, block);
    data.chunks(SECTOR_BYTES).any(|sector| sector.starts_with(&mark))
}

/// Returns the CRC-32C of a block if it matches the stored checksum. `block` may be short at the
/// end of the file. The rest counts as zeros.
pub(super) fn fits(block: &[u8], sum: u32) -> Option<u32> {
    if sum == HOLE {
        return is_zero(block).then_some(CRC_OF_ZEROS);
    }
    let crc = crc_padded(block);
    (written_down(crc) == sum).then_some(crc)
}

/// Returns the CRC-32C of a block, padded with zeros.
pub(super) fn crc_padded(block: &[u8]) -> u32 {
    const ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let crc = crc32c::crc32c(block);
    match ZEROS.get(block.len()..) {
        Some([]) | None => crc,
        Some(rest) => crc32c::crc32c_append(crc, rest),
    }
}

/// Returns whether all bytes are zero.
pub fn is_zero(bytes: &[u8]) -> bool {
    // The compiler compares chunks of 16 bytes in registers.
    let (chunks, rest) = bytes.as_chunks::<16>();
    chunks.iter().all(|chunk| *chunk == [0; 16]) && rest.iter().all(|byte| *byte == 0)
}

/// Splits `data`, which begins at `offset` of its file, at block boundaries.
pub(super) fn parts(offset: u64, data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = BLOCK_BYTES - (offset % BLOCK) as usize;
    let (head, rest) = data.split_at(first.min(data.len()));
    std::iter::once(head).filter(|head| !head.is_empty()).chain(rest.chunks(BLOCK_BYTES))
}

/// Returns the offset of a block's checksum.
pub(super) fn sum_offset(block: u64) -> u64 {
    HEADER_BYTES + block * SUM_BYTES
}

/// Encodes checksums.
pub(super) fn encode_sums(sums: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(sums.len() * SUM_BYTES as usize);
    for sum in sums {
        bytes.extend_from_slice(&sum.to_le_bytes());
    }
    bytes
}

/// Decodes `count` checksums. Those missing at the end are holes.
pub(super) fn decode_sums(bytes: &[u8], count: usize) -> Vec<u32> {
    let (words, _) = bytes.as_chunks::<4>();
    let mut sums: Vec<u32> = words.iter().map(|word| u32::from_le_bytes(*word)).collect();
    sums.resize(count, HOLE);
    sums
}

/// The header of a checksum file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Header {
    /// Sequence of the last truncation.
    pub(super) truncate_sequence: u64,
}

/// Why a header cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeaderError {
    /// The format is of a newer version.
    #[error("its format {0} is newer than {CHECKSUM_FORMAT}: start a newer version of ministryd")]
    Newer(u32),
    /// The header is damaged.
    #[error("its header is damaged")]
    Damaged,
    /// The header is zeros, or absent.
    #[error("it has no header")]
    Missing,
    /// The file belongs to another object.
    #[error("it belongs to another object")]
    Foreign,
}

impl Header {
    /// Encodes the header. It fits into one sector, so that a write replaces all or nothing.
    pub(super) fn encode(&self) -> [u8; HEADER_USED] {
        let mut bytes = [0; HEADER_USED];
        let (body, check) = bytes[..COPY_BYTES].split_at_mut(COPY_BYTES - 4);
        body[..8].copy_from_slice(MAGIC);
        body[8..12].copy_from_slice(&CHECKSUM_FORMAT.to_le_bytes());
        body[12..20].copy_from_slice(&self.truncate_sequence.to_le_bytes());
        check.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
        bytes.copy_within(..COPY_BYTES, COPY_BYTES);
        bytes
    }

    /// Decodes the header of the object at this path. A stamp that is absent or damaged says nothing.
    pub(super) fn read(bytes: &[u8], path: &str) -> Result<Header, HeaderError> {
        let (header, rest) = bytes.split_at(HEADER_USED.min(bytes.len()));
        if is_zero(header) {
            return Err(HeaderError::Missing);
        }
        let is_foreign =
            rest.first_chunk().zip(rest.first_chunk()).is_some_and(|(stamp, owner)| {
                *stamp == stamp_of(*owner) && *stamp != owner_stamp(path)
            });
        if is_foreign {
            return Err(HeaderError::Foreign);
        }
        Header::decode(header)
    }

    /// Decodes a header. An empty or zero header belongs to a file whose creation did not finish.
    pub(super) fn decode(bytes: &[u8]) -> Result<Header, HeaderError> {
        if is_zero(bytes) {
            return Ok(Header::default());
        }
        match Header::decode_copy(bytes) {
            Err(HeaderError::Damaged) => {
                Header::decode_copy(bytes.get(COPY_BYTES..).unwrap_or_default())
            }
            first => first,
        }
    }

    fn decode_copy(bytes: &[u8]) -> Result<Header, HeaderError> {
        let bytes: &[u8; COPY_BYTES] = bytes.first_chunk().ok_or(HeaderError::Damaged)?;
        let (body, check) = bytes.split_at(COPY_BYTES - 4);
        if body.get(..8) != Some(MAGIC) || check != crc32c::crc32c(body).to_le_bytes() {
            return Err(HeaderError::Damaged);
        }
        let (Some(format), Some(sequence)) = (
            body.get(8..12).and_then(|part| part.first_chunk()),
            body.get(12..20).and_then(|part| part.first_chunk()),
        ) else {
            return Err(HeaderError::Damaged);
        };
        let format = u32::from_le_bytes(*format);
        if format > CHECKSUM_FORMAT {
            return Err(HeaderError::Newer(format));
        }
        Ok(Header { truncate_sequence: u64::from_le_bytes(*sequence) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_reads_back_until_both_copies_are_damaged() {
        let header = Header { truncate_sequence: 77 };
        let bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Ok(header));
        assert_eq!(Header::decode(&[]), Ok(Header::default()));
        for bit in 0..HEADER_USED * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&damaged), Ok(header));
            damaged[(bit / 8 + COPY_BYTES) % HEADER_USED] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&damaged), Err(HeaderError::Damaged));
        }
    }

    #[test]
    fn a_short_block_counts_as_filled_with_zeros() {
        let mut whole = vec![3; BLOCK_BYTES];
        whole[100..].fill(0);
        assert_eq!(crc_padded(&[]), CRC_OF_ZEROS);
        assert_eq!(crc_padded(&whole[..100]), crc32c::crc32c(&whole));
        assert!(fits(&whole[..100], written_down(crc32c::crc32c(&whole))).is_some());
        assert!(fits(&[], HOLE).is_some() && fits(&[0; 17], HOLE).is_some());
        assert!(fits(&[0, 1], HOLE).is_none());
    }
}
