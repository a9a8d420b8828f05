//! Allocation, hole punching, and search for holes.
//!
//! An allocated block that was never written has the checksum of zeros. A hole has none ([`HOLE`]).
//! Both read as zeros, and so does unwritten space on the disk. So an unclean stop always leaves
//! blocks that match their checksums. It can only lose the allocation.
//!
//! # Invariants
//!
//! Same as in the parent module. On a full disk, only data that was to become zeros can be lost.

use std::ops::Range;

use super::super::checksums::{BLOCK, HEADER_BYTES, HOLE, SUM_BYTES, sum_offset, zero_sum};
use super::super::{ChunkError, REGION_BYTES};
use super::{BlockFiles, COUNT_STEP};
use crate::disk::Disk;

impl BlockFiles {
    /// Allocates the blocks that these bytes touch. Allocated blocks do not change.
    pub(in super::super) fn allocate(
        &mut self,
        disk: &dyn Disk,
        bytes: Range<u64>,
    ) -> Result<(), ChunkError> {
        let (first, old) = self.sums_of(&bytes)?;
        let _room = self.find_room(disk, &old)?;
        self.allocate_among(first, &old)
    }

    /// Fills a range with zeros and allocates it. Reserves the space first, so that allocated
    /// blocks stay allocated even on a full disk.
    pub(in super::super) fn zero(
        &mut self,
        disk: &dyn Disk,
        bytes: Range<u64>,
    ) -> Result<(), ChunkError> {
        let (_, old) = self.sums_of(&bytes)?;
        let _room = self.find_room(disk, &old)?;
        self.punch(disk, bytes.clone())?;
        let (first, old) = self.sums_of(&bytes)?;
        self.allocate_among(first, &old)
    }

    /// Returns the first block that these bytes touch, and the checksums of all of them.
    fn sums_of(&self, bytes: &Range<u64>) -> Result<(u64, Vec<u32>), ChunkError> {
        let first = bytes.start / BLOCK;
        Ok((first, self.read_sums(first, bytes.end.div_ceil(BLOCK))?))
    }

    fn allocate_among(&mut self, first: u64, old: &[u32]) -> Result<(), ChunkError> {
        for run in runs(first, old, |sum| sum == HOLE) {
            self.allocate_holes(run)?;
        }
        Ok(())
    }

    fn allocate_holes(&mut self, blocks: Range<u64>) -> Result<(), ChunkError> {
        let (offset, bytes) = (blocks.start * BLOCK, (blocks.end - blocks.start) * BLOCK);
        let reserved = self.data.reserve(offset, bytes);
        self.data_bytes = self.data_size()?;
        if let Err(error) = reserved {
            // A part may be allocated. Release it, because the disk is full.
            if let Err(error) = self.data.punch(offset, bytes) {
                tracing::warn!(%error, path = self.data_path(), "cannot release allocated space");
            }
            return Err(ChunkError::io("allocate space in", &self.data_path(), &error));
        }
        let count = (blocks.end - blocks.start) as usize;
        if let Err(error) = self.write_sums(blocks.start, &vec![zero_sum(); count]) {
            // Both the written and the missing checksums match zeros.
            self.counts.lock().blocks.clear();
            return Err(error);
        }
        self.count_new(blocks.start, &vec![HOLE; count]);
        Ok(())
    }

    /// Fills a range with zeros, and releases the space of whole blocks.
    pub(in super::super) fn punch(
        &mut self,
        disk: &dyn Disk,
        bytes: Range<u64>,
    ) -> Result<(), ChunkError> {
        // Holes are skipped, and without their checksums all blocks look like holes.
        if self.data_bytes > 0 {
            self.verify_unchanged()?;
        }
        let whole = bytes.start.div_ceil(BLOCK)..bytes.end / BLOCK;
        if whole.start > whole.end {
            // The range is within one block.
            return self.zero_part(disk, bytes);
        }
        self.zero_part(disk, bytes.start..whole.start * BLOCK)?;
        self.zero_part(disk, whole.end * BLOCK..bytes.end)?;
        let old = self.read_sums(whole.start, whole.end)?;
        for run in runs(whole.start, &old, |sum| sum != HOLE) {
            self.punch_blocks(run)?;
        }
        Ok(())
    }

    /// Writes zeros within one block, unless it is a hole.
    fn zero_part(&mut self, disk: &dyn Disk, bytes: Range<u64>) -> Result<(), ChunkError> {
        let block = bytes.start / BLOCK;
        if bytes.is_empty() || self.read_sums(block, block + 1)? == [HOLE] {
            return Ok(());
        }
        let zeros = vec![0; (bytes.end - bytes.start) as usize];
        self.write(Some(disk), bytes.start, &zeros, None).map(drop)
    }

    fn punch_blocks(&mut self, blocks: Range<u64>) -> Result<(), ChunkError> {
        let (offset, bytes) = (blocks.start * BLOCK, (blocks.end - blocks.start) * BLOCK);
        if let Err(error) = self.data.punch(offset, bytes) {
            // A part may already be zeros.
            self.make_sums_anew(blocks.start, blocks.end, false).map_err(ChunkError::into_fatal)?;
            return Err(ChunkError::io("release space of", &self.data_path(), &error));
        }
        let count = (blocks.end - blocks.start) as usize;
        // These checksums are allocated, so writing them needs no space.
        self.write_sums(blocks.start, &vec![HOLE; count]).map_err(ChunkError::into_fatal)?;
        let mut counts = self.counts.lock();
        let chunk_blocks = counts.chunk_bytes / BLOCK;
        for block in blocks {
            let Some(chunk) = block.checked_div(chunk_blocks) else { break };
            match counts.blocks.get_mut(&chunk) {
                // The checksum of a hole can be damaged after the count.
                Some(0) => _ = counts.blocks.remove(&chunk),
                Some(count) => *count -= 1,
                None => {}
            }
        }
        Ok(())
    }

    /// Returns for each block in a range whether it is a hole.
    pub(in super::super) fn holes(&self, blocks: Range<u64>) -> Result<Vec<bool>, ChunkError> {
        let sums = self.read_sums(blocks.start, blocks.end)?;
        Ok(sums.into_iter().map(|sum| sum == HOLE).collect())
    }

    /// Returns the first block in a range that is a hole, or the first that is not.
    pub(in super::super) fn find(
        &self,
        blocks: Range<u64>,
        hole: bool,
    ) -> Result<Option<u64>, ChunkError> {
        let end = blocks.end.min(self.sums_end()?);
        let mut at = blocks.start;
        while at < end {
            let to = (at + COUNT_STEP).min(end);
            let sums = self.read_sums(at, to)?;
            if let Some(found) = sums.iter().position(|sum| (*sum == HOLE) == hole) {
                return Ok(Some(at + found as u64));
            }
            at = to;
        }
        // Blocks behind the last checksum are holes.
        Ok((hole && at < blocks.end).then_some(at))
    }

    /// Returns whether any block is allocated.
    pub(in super::super) fn has_data(&self) -> Result<bool, ChunkError> {
        let mut at = 0;
        while let Some(next) = self.next_room(at)? {
            // One block of checksums.
            at = next + BLOCK / SUM_BYTES;
            if self.find(next..at, false)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails if one of these holes has data, because a lost checksum looks like that of a hole.
    pub(in super::super) fn verify_holes(&self, blocks: Range<u64>) -> Result<(), ChunkError> {
        if !blocks.is_empty() {
            self.verify_unchanged()?;
        }
        let mut at = blocks.start;
        while let Some(next) =
            self.data.next_data(at * BLOCK).map_err(self.data_failed("search"))?
            && next / BLOCK < blocks.end
        {
            at = (next / BLOCK + REGION_BYTES / BLOCK).min(blocks.end);
            self.read(next / BLOCK, at)?;
        }
        Ok(())
    }

    /// Returns the next block that may be allocated. All blocks before it are holes.
    pub(in super::super) fn next_room(&self, block: u64) -> Result<Option<u64>, ChunkError> {
        let next = self.sums.next_data(sum_offset(block)).map_err(self.sums_failed("search"))?;
        Ok(next.map(|offset| (offset.saturating_sub(HEADER_BYTES) / SUM_BYTES).max(block)))
    }
}

/// Returns the runs of blocks whose checksums match `wanted`. `sums` starts at block `first`.
fn runs(
    first: u64,
    sums: &[u32],
    wanted: impl Fn(u32) -> bool + Copy,
) -> impl Iterator<Item = Range<u64>> {
    let mut at = first;
    sums.chunk_by(move |one, other| wanted(*one) == wanted(*other)).filter_map(move |run| {
        let blocks = at..at + run.len() as u64;
        at = blocks.end;
        run.first().is_some_and(|sum| wanted(*sum)).then_some(blocks)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_cut_where_the_checksums_change_their_kind() {
        let sums = [0, 0, 7, 9, 0, 8];
        let holes: Vec<_> = runs(10, &sums, |sum| sum == HOLE).collect();
        assert_eq!(holes, [10..12, 14..15]);
        let used: Vec<_> = runs(10, &sums, |sum| sum != HOLE).collect();
        assert_eq!(used, [12..14, 15..16]);
        assert_eq!(runs(0, &[], |_| true).count(), 0);
    }
}
