//! How the files of a shadow differ from those of other objects.
//!
//! In a shadow, zeros mean that a block is not saved. So replication can copy, compare and repair it like any file, also
//! where it does not tell holes from zeros. A saved block of zeros reads as a [`Placeholder`]. On the disk it is only a
//! checksum.

use ministry_types::InodeId;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::mix;

use super::super::ChunkError;
use super::super::checksums::{BLOCK, HOLE, is_zero, zero_sum};
use super::{BlockFiles, Verified};
use crate::disk::Disk;

/// What a shadow has in the place of a block's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placeholder {
    /// The block was zeros.
    Zeros,
    /// The block was damaged at all members.
    Damaged,
}

impl Placeholder {
    /// It depends on the place, so that a file that contains a copy of a shadow is not mistaken.
    fn pattern(self, inode: InodeId, block: u64) -> [u8; 16] {
        let word = match self {
            Placeholder::Zeros => b"WAS ZERO",
            Placeholder::Damaged => b"WAS LOST",
        };
        let place = mix(mix(inode.file().0) ^ block);
        (u128::from(u64::from_be_bytes(*word)) << 64 | u128::from(place)).to_be_bytes()
    }

    /// Replaces the bytes of a block.
    pub fn fill(self, inode: InodeId, block: u64, bytes: &mut [u8]) {
        bytes.as_chunks_mut().0.fill(self.pattern(inode, block));
    }

    /// Returns whether a whole block has these bytes.
    pub fn is_in(self, inode: InodeId, block: u64, bytes: &[u8]) -> bool {
        let pattern = self.pattern(inode, block);
        bytes.as_chunks().0.iter().all(|part| *part == pattern)
    }
}

impl Verified {
    /// Fills the saved blocks of zeros in, from the block `first` on.
    pub(super) fn show_saved_zeros(&mut self, inode: InodeId, first: u64, sums: &[u32]) {
        let blocks = self.data.chunks_mut(BLOCK_BYTES).zip(&mut self.crcs);
        for ((number, sum), (bytes, crc)) in (first..).zip(sums).zip(blocks) {
            if *sum == zero_sum() && is_zero(bytes) {
                Placeholder::Zeros.fill(inode, number, bytes);
                *crc = crc32c::crc32c(bytes);
            }
        }
    }
}

impl BlockFiles {
    /// As [`BlockFiles::write`], for whole blocks of a shadow.
    pub(super) fn write_shadow(
        &mut self,
        disk: Option<&dyn Disk>,
        (inode, mut offset): (InodeId, u64),
        mut data: &[u8],
        given: Option<&[u32]>,
    ) -> Result<u64, ChunkError> {
        if !offset.is_multiple_of(BLOCK) || !data.len().is_multiple_of(BLOCK_BYTES) {
            return Err(ChunkError::Invalid("a shadow has only whole blocks".to_owned()));
        }
        let crcs = data.chunks(BLOCK_BYTES).map(crc32c::crc32c);
        if given.is_some_and(|given| !crcs.eq(given.iter().copied())) {
            return Err(ChunkError::ChecksumMismatch);
        }
        let sum_alone = |(number, bytes): (u64, &[u8])| match is_zero(bytes) {
            true => Some(HOLE),
            false => Placeholder::Zeros.is_in(inode, number, bytes).then(zero_sum),
        };
        let forms = Vec::from_iter((offset / BLOCK..).zip(data.chunks(BLOCK_BYTES)).map(sum_alone));
        let mut allocated = 0;
        for run in forms.chunk_by(|one, next| one == next) {
            let (part, rest) = data.split_at(run.len() * BLOCK_BYTES);
            match run[0] {
                Some(sum) => {
                    self.drop_data(offset, part.len() as u64)?;
                    self.write_sums(offset / BLOCK, &vec![sum; run.len()])?;
                }
                None => allocated += self.write_plain(disk, offset, part, None)?,
            }
            (offset, data) = (offset + part.len() as u64, rest);
        }
        Ok(allocated)
    }

    pub(in crate::chunk_store) fn disk_bytes(&self) -> Result<u64, ChunkError> {
        self.data.allocated().map_err(self.data_failed("measure"))
    }

    /// Removes the bytes of blocks, and leaves their checksums.
    pub(super) fn drop_data(&self, offset: u64, length: u64) -> Result<(), ChunkError> {
        let next = self.data.next_data(offset).map_err(self.data_failed("search"))?;
        if next.is_some_and(|next| next < offset + length) {
            self.data.punch(offset, length).map_err(self.data_failed("release space of"))?;
        }
        Ok(())
    }
}
