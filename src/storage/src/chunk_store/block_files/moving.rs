//! Makes the files of a live object fit to be those of a shadow.

use std::ops::Range;

use ministry_types::limits::BLOCK_BYTES;
use ring::digest::{Context, SHA256};

use super::super::checksums::{BLOCK, HOLE, SUM_BYTES, is_zero, sum_offset, zero_sum};
use super::super::{ChunkError, REGION_BYTES};
use super::BlockFiles;

/// The blocks whose checksums fill one block.
const PAGE_BLOCKS: u64 = BLOCK / SUM_BYTES;

impl BlockFiles {
    /// Calls `visit` with the first block and the checksums of each page that can have one.
    fn each_page(
        &self,
        mut visit: impl FnMut(u64, Vec<u32>) -> Result<(), ChunkError>,
    ) -> Result<(), ChunkError> {
        self.verify_unchanged()?;
        let mut at = 0;
        while let Some(first) = self.next_room(at)? {
            at = (first + 1).next_multiple_of(PAGE_BLOCKS);
            visit(first, self.read_sums(first, at)?)?;
        }
        Ok(())
    }

    /// Returns a hash of the checksums, in which zeros equal holes. Also returns where the other blocks end.
    pub(in super::super) fn fingerprint(&self) -> Result<(u64, u64), ChunkError> {
        let (mut hash, mut end) = (Context::new(&SHA256), 0);
        self.each_page(|first, sums| {
            for (block, sum) in (first..).zip(sums) {
                if sum != HOLE && sum != zero_sum() {
                    hash.update(&(u128::from(block) << 32 | u128::from(sum)).to_le_bytes());
                    end = (block + 1) * BLOCK;
                }
            }
            Ok(())
        })?;
        let first = *hash.finish().as_ref().first_chunk().expect("SHA-256 has 256 bits");
        Ok((u64::from_le_bytes(first), end))
    }

    /// Makes holes of the blocks of zeros. Replicas differ in which they have, and a shadow would take them for saved. No
    /// intent is needed, because zeros fit both checksums.
    pub(in super::super) fn punch_zeros(&self) -> Result<(), ChunkError> {
        self.counts.lock().blocks.clear();
        self.each_page(|mut at, sums| {
            for run in sums.chunk_by(|one, next| (*one == zero_sum()) == (*next == zero_sum())) {
                let blocks = at..at + run.len() as u64;
                at = blocks.end;
                if run[0] == zero_sum() {
                    self.punch_zeros_among(blocks)?;
                }
            }
            Ok(())
        })
    }

    /// Other data can have the checksum of zeros, so the blocks are read.
    fn punch_zeros_among(&self, blocks: Range<u64>) -> Result<(), ChunkError> {
        let mut are_zero = Vec::new();
        for first in blocks.clone().step_by((REGION_BYTES / BLOCK) as usize) {
            let bytes = REGION_BYTES.min((blocks.end - first) * BLOCK);
            let mut data = Vec::new();
            self.read_data(&mut data, first * BLOCK, bytes)?;
            data.resize(bytes as usize, 0);
            are_zero.extend(data.chunks(BLOCK_BYTES).map(is_zero));
        }
        let mut first = blocks.start;
        for run in are_zero.chunk_by(|one, next| one == next) {
            let count = run.len() as u64;
            if run[0] {
                let punched = self.data.punch(first * BLOCK, count * BLOCK);
                punched.map_err(self.data_failed("release space of"))?;
                let punched = self.sums.punch(sum_offset(first), count * SUM_BYTES);
                punched.map_err(self.sums_failed("release space of"))?;
            }
            first += count;
        }
        Ok(())
    }
}
