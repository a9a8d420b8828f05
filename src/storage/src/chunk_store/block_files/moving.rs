//! Makes the files of a live object fit to be those of a shadow.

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

    /// Gives the blocks of zeros the checksum of a hole. Replicas differ in which they have, and a shadow would take them for
    /// saved. No intent is needed, because zeros fit both checksums.
    pub(in super::super) fn punch_zeros(&self) -> Result<(), ChunkError> {
        self.counts.lock().blocks.clear();
        self.each_page(|first, mut sums| {
            let (mut at, mut has_changed) = (first, false);
            for run in sums.chunk_by_mut(|one, next| (*one == zero_sum()) == (*next == zero_sum()))
            {
                if run[0] == zero_sum() {
                    has_changed |= self.clear_zeros(at, run)?;
                }
                at += run.len() as u64;
            }
            if !has_changed {
                Ok(())
            } else if sums.iter().all(|sum| *sum == HOLE) {
                let punched = self.sums.punch(sum_offset(first), (at - first) * SUM_BYTES);
                punched.map_err(self.sums_failed("release space of"))
            } else {
                self.write_sums(first, &sums[..sums.len().min((self.sums_end()? - first) as usize)])
            }
        })
    }

    /// Clears the checksums of those blocks that are zeros, and returns whether there are any. Other data can have the same
    /// checksum, so the blocks are read. Only long runs are punched, because each call takes its time.
    fn clear_zeros(&self, first: u64, sums: &mut [u32]) -> Result<bool, ChunkError> {
        let (offset, bytes) = (first * BLOCK, sums.len() as u64 * BLOCK);
        let mut data = Vec::new();
        self.read_data(&mut data, offset, bytes)?;
        data.resize(bytes as usize, 0);
        for (sum, _) in sums.iter_mut().zip(data.chunks(BLOCK_BYTES)).filter(|of| is_zero(of.1)) {
            *sum = HOLE;
        }
        if bytes >= REGION_BYTES && sums.iter().all(|sum| *sum == HOLE) {
            self.data.punch(offset, bytes).map_err(self.data_failed("release space of"))?;
        }
        Ok(sums.contains(&HOLE))
    }
}
