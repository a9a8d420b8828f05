//! The two files of an object: its data, and the checksums of its blocks.
//!
//! The caller holds the lock of the object, and has added an intent for the region. Only
//! [`BlockFiles::cut`] and [`OpenFiles`] sync.
//!
//! # Invariants
//!
//! While the process runs, every block matches its checksum, unless the disk damaged it or it was spoiled. After a
//! partial write, each block has old or new data, and the checksum of what it has.

mod moving;
mod opening;
mod scan;
mod shadow;
mod space;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::InodeId;
use ministry_types::limits::BLOCK_BYTES;
use parking_lot::Mutex;

use super::ChunkError;
use super::checksums::{
    BLOCK, HEADER_BYTES, HEADER_USED, HOLE, Header, SUM_BYTES, crc_padded, decode_sums,
    encode_sums, fits, is_spoiled, is_zero, parts, spoil_mark, sum_offset, written_down, wrong_sum,
};
use super::intents::{REGION_BYTES, RegionSet, Regions};
use crate::disk::{Disk, DiskFile, SpaceReservation};
pub(super) use opening::Defect;
pub use scan::DamagedBlock;
pub(super) use scan::Scan;
pub use shadow::Placeholder;

/// Maximum number of chunks per file whose allocation is cached.
const COUNTED_CHUNKS_MAX: usize = 1024;
/// Parts of a sequential stream arrive concurrently. Writes within this distance belong together.
const STREAM_GAP: u64 = 2 << 20;
/// Number of checksums that are read at a time.
const COUNT_STEP: u64 = 16_384;

/// The open files of an object. See the module.
#[derive(Debug)]
pub(super) struct BlockFiles {
    path: String,
    data: Arc<dyn DiskFile>,
    sums: Arc<dyn DiskFile>,
    /// Size of the data file.
    data_bytes: u64,
    header: Header,
    /// Held while the header is written, because a sync writes it again without the lock of the object.
    header_lock: Arc<Mutex<()>>,
    /// Its number, if the object is a shadow.
    shadow: Option<InodeId>,
    defect: Option<Defect>,
    has_new_names: bool,
    counts: Mutex<Counts>,
    /// Range of recent sequential writes whose writeback has not started.
    stream: Range<u64>,
}

/// A range of sequential writes that is ready for writeback.
#[derive(Debug)]
pub(super) struct ToWriteOut {
    data: Arc<dyn DiskFile>,
    bytes: Range<u64>,
}

impl ToWriteOut {
    /// Starts the writeback. Blocks while a busy disk does not accept it, so no lock may be held.
    pub(super) fn start(self) {
        self.data.start_writing_out(self.bytes.start, self.bytes.end - self.bytes.start);
    }
}

/// Handles of both files, for syncs.
#[derive(Debug)]
pub(super) struct OpenFiles {
    path: String,
    data: Arc<dyn DiskFile>,
    sums: Arc<dyn DiskFile>,
    header_lock: Arc<Mutex<()>>,
}

/// Cached numbers of blocks with data, by chunk, for one chunk size at a time.
#[derive(Debug, Default)]
struct Counts {
    chunk_bytes: u64,
    blocks: BTreeMap<u64, u64>,
}

/// Verified data.
#[derive(Debug)]
pub(super) struct Verified {
    /// Whole blocks.
    pub(super) data: Vec<u8>,
    /// CRC-32C of each block.
    pub(super) crcs: Vec<u32>,
}

impl BlockFiles {
    /// Returns the sequence of the last truncation.
    pub(super) fn truncate_sequence(&self) -> u64 {
        self.header.truncate_sequence
    }

    /// Reads and verifies the blocks from `first` to `end` (excluded).
    pub(super) fn read(&self, first: u64, end: u64) -> Result<Verified, ChunkError> {
        let sums = self.read_sums(first, end)?;
        if sums.contains(&HOLE) {
            self.verify_unchanged()?;
        }
        let bytes = (sums.len() * BLOCK_BYTES) as u64;
        let mut data = Vec::with_capacity(sums.len() * BLOCK_BYTES);
        self.read_data(&mut data, first * BLOCK, bytes)?;
        let mut crcs = Vec::with_capacity(sums.len());
        for (at, sum) in sums.iter().enumerate() {
            let from = (at * BLOCK_BYTES).min(data.len());
            let to = (from + BLOCK_BYTES).min(data.len());
            let block = data.get(from..to).unwrap_or(&[]);
            match fits(block, *sum) {
                Some(crc) => crcs.push(crc),
                None => return Err(ChunkError::Damaged { block: first + at as u64 }),
            }
        }
        data.resize(sums.len() * BLOCK_BYTES, 0);
        let mut verified = Verified { data, crcs };
        if let Some(inode) = self.shadow {
            verified.show_saved_zeros(inode, first, &sums);
        }
        Ok(verified)
    }

    /// Returns the stored checksum of a block.
    pub(super) fn sum(&self, block: u64) -> Result<u32, ChunkError> {
        Ok(self.read_sums(block, block + 1)?.first().copied().unwrap_or(HOLE))
    }

    /// Returns whether a block was made unreadable on purpose.
    pub(super) fn is_spoiled(&self, block: u64) -> Result<bool, ChunkError> {
        Ok(is_spoiled(&self.unverified(block)?, &self.path, block))
    }

    /// Returns the data of a block, without verifying it. It is empty if the disk cannot read it.
    fn unverified(&self, block: u64) -> Result<Vec<u8>, ChunkError> {
        let mut data = Vec::with_capacity(BLOCK_BYTES);
        match self.read_data(&mut data, block * BLOCK, BLOCK) {
            Err(ChunkError::Damaged { .. }) => return Ok(Vec::new()),
            result => result?,
        }
        data.resize(BLOCK_BYTES, 0);
        Ok(data)
    }

    /// Returns whether a copy has the content that a damaged block had: it fits the checksum, apart from at most one bit. Another
    /// block does so with a probability of 33 in 2³². Equal data alone may be outdated at both nodes, after a lost write.
    pub(super) fn was(&self, block: u64, copy: &[u8]) -> Result<bool, ChunkError> {
        let sum = self.sum(block)?;
        let is_near = |bit: u32| fits(copy, sum ^ (1 << bit)).is_some();
        if (sum != HOLE && fits(copy, sum).is_some()) || (0..u32::BITS).any(is_near) {
            return Ok(true);
        }
        let data = self.unverified(block)?;
        if data.is_empty() {
            return Ok(false);
        }
        // A lost checksum looks like that of a hole too.
        let is_hole = sum == HOLE && data.iter().map(|byte| byte.count_ones()).sum::<u32>() <= 1;
        Ok(is_hole && is_zero(copy))
    }

    /// Gives a block the checksum of another replica, and data that does not fit it. A wrong checksum alone is not
    /// enough, because recovery would correct it.
    pub(super) fn spoil(&mut self, block: u64, sum: u32) -> Result<(), ChunkError> {
        let mark = spoil_mark(&self.path, block);
        let data = mark.repeat(BLOCK_BYTES / mark.len());
        self.counts.lock().blocks.clear();
        self.write_sums(block, &[if fits(&data, sum).is_some() { wrong_sum(&data) } else { sum }])?;
        let written = self.data.write_at(&data, block * BLOCK);
        self.data_bytes = self.data_size()?;
        written.map_err(|failure| self.data_failed("write")(failure.error))
    }

    /// Writes `data` at `offset`, if the disk has space for the holes that it fills. Returns the
    /// number of blocks that were holes before. Without `disk`, the caller has found that space.
    pub(super) fn write(
        &mut self,
        disk: Option<&dyn Disk>,
        offset: u64,
        data: &[u8],
        given: Option<&[u32]>,
    ) -> Result<u64, ChunkError> {
        match self.shadow {
            Some(inode) => self.write_shadow(disk, (inode, offset), data, given),
            None => self.write_plain(disk, offset, data, given),
        }
    }

    /// Writes the checksums first, so that a full disk is detected before any data changes.
    fn write_plain(
        &mut self,
        disk: Option<&dyn Disk>,
        offset: u64,
        data: &[u8],
        given: Option<&[u32]>,
    ) -> Result<u64, ChunkError> {
        let first = offset / BLOCK;
        let end = (offset + data.len() as u64).div_ceil(BLOCK);
        let old = self.read_sums(first, end)?;
        let _room = match disk {
            Some(disk) => self.find_room(disk, &old)?,
            None => self.verify_unchanged().map(|()| None)?,
        };
        let new = self.sums_of_write(offset, data, given, &old)?;
        if let Err(error) = self.write_sums(first, &new) {
            // The old checksums are allocated, so writing them again needs no space.
            self.restore(first, &old)?;
            return Err(error);
        }
        if let Err(failure) = self.data.write_at(data, offset) {
            self.data_bytes = self.data_size()?;
            let reached = (offset + failure.written as u64) / BLOCK;
            let kept = usize::try_from(reached.saturating_sub(first)).unwrap_or(usize::MAX);
            self.restore(reached, old.get(kept..).unwrap_or(&[]))?;
            if failure.written > 0 {
                self.make_sums_anew(reached, reached + 1, false).map_err(ChunkError::into_fatal)?;
            }
            self.counts.lock().blocks.clear();
            return Err(ChunkError::io("write", &self.data_path(), &failure.error));
        }
        self.data_bytes = self.data_bytes.max(offset + data.len() as u64);
        Ok(self.count_new(first, &old))
    }

    /// Reserves space for the holes in `old`. Fails if this would use the reserve of the disk.
    fn find_room(
        &self,
        disk: &dyn Disk,
        old: &[u32],
    ) -> Result<Option<SpaceReservation>, ChunkError> {
        let holes = old.iter().filter(|sum| **sum == HOLE).count() as u64;
        if holes == 0 {
            return Ok(None);
        }
        if self.data_bytes > 0 {
            self.verify_unchanged()?;
        }
        let found = disk.reserve_space(holes * BLOCK).map_err(self.data_failed("grow"))?;
        found.map_or(Err(ChunkError::NoSpace), |claim| Ok(Some(claim)))
    }

    /// Tracks sequential writes. Returns a range for writeback once it has `batch` bytes. Without
    /// this, the kernel collects gigabytes of dirty pages, and the final sync has to wait for them.
    pub(super) fn streamed(&mut self, offset: u64, length: u64, batch: u64) -> Option<ToWriteOut> {
        let end = offset + length;
        let (from, to) =
            (self.stream.start.saturating_sub(STREAM_GAP), self.stream.end + STREAM_GAP);
        let goes_on = offset <= to && end >= from;
        self.stream = if goes_on {
            self.stream.start.min(offset)..self.stream.end.max(end)
        } else {
            offset..end
        };
        if self.stream.end - self.stream.start < batch {
            return None;
        }
        let bytes = std::mem::replace(&mut self.stream, end..end);
        Some(ToWriteOut { data: Arc::clone(&self.data), bytes })
    }

    /// Returns the new checksums of the blocks of a write, after verifying the sender's.
    fn sums_of_write(
        &self,
        offset: u64,
        data: &[u8],
        given: Option<&[u32]>,
        old: &[u32],
    ) -> Result<Vec<u32>, ChunkError> {
        let first = offset / BLOCK;
        let mut sums = Vec::with_capacity(old.len());
        for (at, (part, old)) in parts(offset, data).zip(old).enumerate() {
            let crc = crc32c::crc32c(part);
            if given.is_some_and(|given| given.get(at) != Some(&crc)) {
                return Err(ChunkError::ChecksumMismatch);
            }
            sums.push(written_down(if part.len() == BLOCK_BYTES {
                crc
            } else {
                let start = if at == 0 { (offset % BLOCK) as usize } else { 0 };
                self.crc_merged(first + at as u64, *old, start, part)?
            }));
        }
        assert_eq!(sums.len(), old.len(), "each written block has a checksum");
        Ok(sums)
    }

    /// Returns the CRC-32C of a block after a partial write. Verifies the old data first, because
    /// damaged data must not get a valid checksum.
    fn crc_merged(
        &self,
        block: u64,
        old: u32,
        start: usize,
        part: &[u8],
    ) -> Result<u32, ChunkError> {
        let mut bytes = Vec::with_capacity(BLOCK_BYTES);
        if block * BLOCK < self.data_bytes {
            self.read_data(&mut bytes, block * BLOCK, BLOCK)?;
        }
        if fits(&bytes, old).is_none() {
            return Err(ChunkError::Damaged { block });
        }
        if bytes.len() < start + part.len() {
            bytes.resize(start + part.len(), 0);
        }
        if let Some(place) = bytes.get_mut(start..start + part.len()) {
            place.copy_from_slice(part);
        }
        Ok(crc_padded(&bytes))
    }

    /// Restores checksums after a failed write. If this fails too, only recovery after a restart
    /// can correct them.
    fn restore(&self, first: u64, sums: &[u32]) -> Result<(), ChunkError> {
        // Checksums behind the end of the file were never written. Skipping them needs no space.
        let there = self.sums_end()?.saturating_sub(first).min(sums.len() as u64) as usize;
        match sums.get(..there) {
            Some(sums) if !sums.is_empty() => {
                self.write_sums(first, sums).map_err(ChunkError::into_fatal)
            }
            _ => Ok(()),
        }
    }

    /// Truncates at `size` and records `sequence`. The truncation is durable on return. The
    /// sequence is durable after the next sync of the checksums, and never before the truncation.
    /// The region needs an intent, because the two files are truncated one after the other.
    pub(super) fn cut(&mut self, size: u64, sequence: u64) -> Result<(), ChunkError> {
        if self.data_bytes > 0 {
            self.verify_unchanged()?;
        }
        if self.reaches_beyond(size)? {
            let tail = (size % BLOCK) as usize;
            let sum = if tail > 0 { self.sum_after_cut(size / BLOCK, tail)? } else { None };
            // A partial truncation is fatal. Recovery after a restart corrects the checksums.
            self.cut_both(size, sum).map_err(ChunkError::into_fatal)?;
        }
        self.set_truncate_sequence(sequence)
    }

    /// Sets the truncate sequence and truncates nothing. That makes the object usable.
    pub(super) fn set_truncate_sequence(&mut self, sequence: u64) -> Result<(), ChunkError> {
        let header = Header { truncate_sequence: sequence };
        self.write_header(header)?;
        (self.header, self.defect) = (header, None);
        Ok(())
    }

    fn cut_both(&mut self, size: u64, boundary_sum: Option<u32>) -> Result<(), ChunkError> {
        if self.data_bytes > size {
            self.data.set_size(size).map_err(self.data_failed("truncate"))?;
            self.data_bytes = size;
        }
        if self.sums_end()? > size.div_ceil(BLOCK) {
            let sums_bytes = sum_offset(size.div_ceil(BLOCK));
            self.sums.set_size(sums_bytes).map_err(self.sums_failed("truncate"))?;
        }
        if let Some(sum) = boundary_sum {
            self.write_sums(size / BLOCK, &[sum])?;
        }
        *self.counts.lock() = Counts::default();
        // The data must be durable before the header contains the new sequence.
        self.sync_data()
    }

    /// Returns the length of the data file.
    pub(super) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Shortens the data file to `size`, if that removes only zeros from its last block. No read changes by that.
    pub(super) fn trim(&mut self, size: u64) -> Result<(), ChunkError> {
        if size >= self.data_bytes || size.div_ceil(BLOCK) != self.data_bytes.div_ceil(BLOCK) {
            return Ok(());
        }
        let last = self.read(size / BLOCK, size / BLOCK + 1)?.data;
        if last.get((size % BLOCK) as usize..).is_some_and(is_zero) {
            self.data.set_size(size).map_err(self.data_failed("truncate"))?;
            self.data_bytes = size;
        }
        Ok(())
    }

    /// Returns whether there is data or a checksum behind `size`.
    pub(super) fn reaches_beyond(&self, size: u64) -> Result<bool, ChunkError> {
        Ok(self.data_bytes > size || self.sums_end()? > size.div_ceil(BLOCK))
    }

    /// Verifies the first block with a checksum behind the end of the data file. Only zeros may be there.
    pub(super) fn verify_length(&self) -> Result<(), ChunkError> {
        let length = self.data.size().map_err(self.data_failed("stat"))?;
        let Some(next) = self.next_room(length.div_ceil(BLOCK))? else { return Ok(()) };
        // One block of checksums.
        let found = self.find(next..next + BLOCK / SUM_BYTES, false)?;
        found.map_or(Ok(()), |block| self.read(block, block + 1).map(drop))
    }

    /// Returns the end of the range that may have data or checksums.
    pub(super) fn end(&self) -> Result<u64, ChunkError> {
        Ok(self.data_bytes.max(self.sums_end()?.saturating_mul(BLOCK)))
    }

    /// Returns the new checksum of the block that is truncated at `tail`. Returns `None` if the block is a hole. A
    /// damaged block must not get a valid checksum. Its old one would confirm a copy that was not truncated.
    fn sum_after_cut(&self, block: u64, tail: usize) -> Result<Option<u32>, ChunkError> {
        let old = self.sum(block)?;
        if old == HOLE {
            return Ok(None);
        }
        let mut bytes = self.unverified(block)?;
        let is_intact = !bytes.is_empty() && fits(&bytes, old).is_some();
        bytes.truncate(tail);
        Ok(Some(if is_intact { written_down(crc_padded(&bytes)) } else { wrong_sum(&bytes) }))
    }

    /// Recomputes checksums from `first` to `end` that do not match the data, after an unclean stop
    /// or a failed write. With `rewrite`, writes data and checksums again even if they match: see
    /// the recovery module. Returns the numbers of the blocks that have got another checksum.
    pub(super) fn make_sums_anew(
        &self,
        first: u64,
        end: u64,
        rewrite: bool,
    ) -> Result<RegionSet, ChunkError> {
        let mut changed = RegionSet::default();
        let end = end.min(self.end()?.div_ceil(BLOCK));
        let step = REGION_BYTES / BLOCK;
        let mut at = first;
        while at < end {
            let Some(used) = self.next_used(at)? else { break };
            at = used.max(at);
            if at >= end {
                break;
            }
            let to = (at + step).min(end);
            let old = self.read_sums(at, to)?;
            let mut data = Vec::new();
            self.read_data(&mut data, at * BLOCK, (to - at) * BLOCK)?;
            let (mut blocks, mut torn) = (data.chunks(BLOCK_BYTES), Vec::new());
            let new: Vec<u32> = (at..)
                .zip(&old)
                .map(|(number, old)| {
                    let block = blocks.next().unwrap_or(&[]);
                    match fits(block, *old) {
                        Some(_) => *old,
                        None if is_spoiled(block, &self.path, number) => {
                            // Data behind the last checksum would make the whole object unusable.
                            if *old == HOLE { wrong_sum(block) } else { *old }
                        }
                        None if is_zero(block) => HOLE,
                        // Its saving has not ended, so the file still has the block.
                        None if self.shadow.is_some() => {
                            torn.push(number);
                            HOLE
                        }
                        None => written_down(crc_padded(block)),
                    }
                })
                .collect();
            if rewrite {
                self.write_again(at, &data, &new)?;
            }
            torn.into_iter().try_for_each(|block| self.drop_data(block * BLOCK, BLOCK))?;
            if rewrite || new != old {
                self.write_sums(at, &new)?;
            }
            for (block, _) in (at..).zip(old.iter().zip(&new)).filter(|(_, (old, new))| old != new)
            {
                changed.insert(Regions { first: block, end: block + 1 });
            }
            at = to;
        }
        *self.counts.lock() = Counts::default();
        Ok(changed)
    }

    /// Writes the data that was read from the block `first` on. Skips holes, because the disk may have no space for them.
    fn write_again(&self, first: u64, data: &[u8], sums: &[u32]) -> Result<(), ChunkError> {
        for ((number, block), sum) in (first..).zip(data.chunks(BLOCK_BYTES)).zip(sums) {
            let offset = number * BLOCK;
            if *sum == HOLE {
                let next = self.data.next_data(offset).map_err(self.data_failed("search"))?;
                if next.is_none_or(|next| next >= offset + BLOCK) {
                    continue;
                }
            }
            let written = self.data.write_at(block, offset);
            written.map_err(|failure| self.data_failed("write")(failure.error))?;
        }
        Ok(())
    }

    /// Returns the next block at or after `block` that has data or a checksum.
    pub(super) fn next_used(&self, block: u64) -> Result<Option<u64>, ChunkError> {
        let data = self.data.next_data(block * BLOCK);
        let data = data.map_err(self.data_failed("search"))?;
        let sum = self.sums.next_data(sum_offset(block));
        let sum = sum.map_err(self.sums_failed("search"))?;
        let data = data.map(|offset| offset / BLOCK);
        let sum = sum.map(|offset| offset.saturating_sub(HEADER_BYTES) / SUM_BYTES);
        Ok(data.into_iter().chain(sum).min().map(|next| next.max(block)))
    }

    /// Returns the bytes in blocks of a chunk that have data.
    pub(super) fn allocated(&self, chunk: u64, chunk_bytes: u64) -> Result<u64, ChunkError> {
        let mut counts = self.counts.lock();
        if counts.chunk_bytes != chunk_bytes || counts.blocks.len() >= COUNTED_CHUNKS_MAX {
            *counts = Counts { chunk_bytes, blocks: BTreeMap::new() };
        }
        if let Some(blocks) = counts.blocks.get(&chunk) {
            return Ok(blocks * BLOCK);
        }
        let mut at = chunk.saturating_mul(chunk_bytes / BLOCK);
        let end = at.saturating_add(chunk_bytes / BLOCK).min(self.sums_end()?);
        let mut blocks = 0;
        while at < end {
            let to = (at + COUNT_STEP).min(end);
            blocks += self.read_sums(at, to)?.iter().filter(|sum| **sum != HOLE).count() as u64;
            at = to;
        }
        counts.blocks.insert(chunk, blocks);
        Ok(blocks * BLOCK)
    }

    /// Returns the number of holes in `old`, and updates the cached counts.
    fn count_new(&self, first: u64, old: &[u32]) -> u64 {
        let mut counts = self.counts.lock();
        let Counts { chunk_bytes, blocks } = &mut *counts;
        let mut new = 0;
        for (block, _) in (first..).zip(old).filter(|(_, sum)| **sum == HOLE) {
            new += 1;
            let chunk = (block * BLOCK).checked_div(*chunk_bytes);
            if let Some(count) = chunk.and_then(|chunk| blocks.get_mut(&chunk)) {
                *count += 1;
            }
        }
        new
    }

    /// Returns the open files, for a sync without the lock of the object.
    pub(super) fn handles(&self) -> OpenFiles {
        OpenFiles {
            path: self.path.clone(),
            data: Arc::clone(&self.data),
            sums: Arc::clone(&self.sums),
            header_lock: Arc::clone(&self.header_lock),
        }
    }

    fn sync_data(&self) -> Result<(), ChunkError> {
        self.data.sync().map_err(|error| ChunkError::sync(&self.data_path(), &error))
    }

    /// Reads data. A sector that the disk cannot read is a damaged block: another member has it.
    fn read_data(&self, buffer: &mut Vec<u8>, offset: u64, bytes: u64) -> Result<(), ChunkError> {
        let before = buffer.len();
        let Err(error) = self.data.read_into(buffer, offset, bytes as usize) else { return Ok(()) };
        if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) {
            tracing::error!(
                path = self.data_path(),
                offset,
                "the disk cannot read a part of a file"
            );
            let read = (buffer.len() - before) as u64;
            return Err(ChunkError::Damaged { block: (offset + read) / BLOCK });
        }
        Err(self.data_failed("read")(error))
    }

    fn read_sums(&self, first: u64, end: u64) -> Result<Vec<u32>, ChunkError> {
        assert!(first <= end, "the range of blocks is valid");
        let count = (end - first) as usize;
        let mut bytes = Vec::new();
        self.sums
            .read_into(&mut bytes, sum_offset(first), count * SUM_BYTES as usize)
            .map_err(self.sums_failed("read"))?;
        Ok(decode_sums(&bytes, count))
    }

    fn write_sums(&self, first: u64, sums: &[u32]) -> Result<(), ChunkError> {
        self.sums
            .write_at(&encode_sums(sums), sum_offset(first))
            .map_err(|failure| ChunkError::io("write", &self.sums_path(), &failure.error))
    }

    /// Returns the number of blocks that the checksum file covers.
    fn sums_end(&self) -> Result<u64, ChunkError> {
        let size = self.sums.size().map_err(self.sums_failed("stat"))?;
        Ok(size.saturating_sub(HEADER_BYTES) / SUM_BYTES)
    }

    fn data_size(&self) -> Result<u64, ChunkError> {
        self.data.size().map_err(self.data_failed("stat"))
    }

    /// Formats the path only after a failure.
    fn data_failed(&self, action: &'static str) -> impl FnOnce(io::Error) -> ChunkError {
        move |error| ChunkError::io(action, &self.data_path(), &error)
    }

    fn sums_failed(&self, action: &'static str) -> impl FnOnce(io::Error) -> ChunkError {
        move |error| ChunkError::io(action, &self.sums_path(), &error)
    }

    fn data_path(&self) -> String {
        format!("{}.data", self.path)
    }

    fn sums_path(&self) -> String {
        format!("{}.sum", self.path)
    }
}

impl OpenFiles {
    /// Syncs the data, but not the checksums.
    pub(super) fn sync_data(&self) -> Result<(), ChunkError> {
        self.data.sync().map_err(|error| ChunkError::sync(&format!("{}.data", self.path), &error))
    }

    /// Writes the header again. After a failed sync in an earlier process, the kernel may cache a
    /// header that is not on the disk and never will be, unless it is written again. The caller has
    /// the turn of the object.
    pub(super) fn touch_header(&self) -> Result<(), ChunkError> {
        let _only_writer = self.header_lock.lock();
        let path = || format!("{}.sum", self.path);
        let mut bytes = Vec::new();
        self.sums
            .read_into(&mut bytes, 0, HEADER_USED)
            .map_err(|error| ChunkError::io("read", &path(), &error))?;
        self.sums
            .write_at(&bytes, 0)
            .map_err(|failure| ChunkError::io("write", &path(), &failure.error))
    }

    /// Syncs the checksums and the header.
    pub(super) fn sync_sums(&self) -> Result<(), ChunkError> {
        self.sums.sync().map_err(|error| ChunkError::sync(&format!("{}.sum", self.path), &error))
    }
}

impl Verified {
    /// Returns `length` bytes from `offset`, without a copy, and a CRC-32C for each part of them,
    /// split at block boundaries.
    pub(super) fn part(self, offset: u64, length: usize) -> (Bytes, Vec<u32>) {
        let start = (offset % BLOCK) as usize;
        let mut crcs = self.crcs;
        let data = Bytes::from(self.data).slice(start..start + length);
        let last = crcs.len().saturating_sub(1);
        for (at, (part, crc)) in parts(offset, &data).zip(&mut crcs).enumerate() {
            if (at == 0 || at == last) && part.len() < BLOCK_BYTES {
                *crc = crc32c::crc32c(part);
            }
        }
        (data, crcs)
    }
}
