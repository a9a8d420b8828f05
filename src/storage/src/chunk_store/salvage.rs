//! Reads the objects of a node that does not run. Changes nothing on its disk.
//!
//! `ministryd rescue` uses it. It returns each block together with what its checksum says, so that
//! [`choice`] can choose between the replicas of several nodes.
//!
//! # Failure modes
//!
//! After a loss of power, the checksums of the last writes may be missing or outdated, while their data is
//! there. Such blocks are [`BlockTrust::Unverified`] or [`BlockTrust::Damaged`]. If the header of the
//! checksums is lost, all blocks are unverified, and truncations that the node has missed are not made up
//! for.

mod choice;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ministry_types::layout::cut_due;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{ObjectId, TruncateMark};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::checksums::{
    BLOCK, HEADER_BYTES, HOLE, Header, HeaderError, SUM_BYTES, decode_sums, fits, is_spoiled,
    is_zero, sum_offset, zero_sum,
};
use super::object::object_path;
pub use choice::{Currency, Doubts, SalvagedChunk, SalvagedReplica};

/// Number of checksums that a search reads at a time.
const SUMS_AT_ONCE: u64 = 1024;

/// What the checksum says about a block. A larger value is a better choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockTrust {
    /// The block has no data and reads as zeros.
    Hole,
    /// The node has discarded its copy, because it may have been outdated. It reads as zeros.
    Spoiled,
    /// The data does not match the checksum.
    Damaged,
    /// There is data and no checksum.
    Unverified,
    /// The data matches the checksum.
    Good,
}

/// An object of a node that does not run.
#[derive(Debug)]
pub struct SalvagedObject {
    /// Its path below the folder of the store.
    path: String,
    data: File,
    /// `None`: the file is lost or has no valid header.
    sums: Option<File>,
    /// The checksums behind a header of zeros, and the cut that is due if that means no truncation.
    behind_zeros: Option<(File, Option<u64>)>,
    /// First byte that a truncation has removed which this node has not made.
    cut: Option<u64>,
    /// In a shadow, the checksum of zeros stands for a saved block.
    is_shadow: bool,
}

impl SalvagedObject {
    /// Opens an object in the folder `chunks` of a node. `truncates`: the truncations that the file's
    /// layout names. `None`: the node does not have the object. Fails if its files are those of another object.
    pub fn open(
        chunks: &Path,
        object: ObjectId,
        truncates: &[TruncateMark],
    ) -> io::Result<Option<SalvagedObject>> {
        let path = chunks.join(object_path(object));
        let paths = ["data", "sum"].map(|extension| path.with_added_extension(extension));
        SalvagedObject::open_files(&paths, object, truncates)
    }

    pub(super) fn open_files(
        [data, sums]: &[PathBuf; 2],
        object: ObjectId,
        truncates: &[TruncateMark],
    ) -> io::Result<Option<SalvagedObject>> {
        let open = |path| match File::open(path) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        let Some(data) = open(data)? else { return Ok(None) };
        let path = object_path(object);
        let mut found = SalvagedObject {
            path,
            data,
            sums: None,
            behind_zeros: None,
            cut: None,
            is_shadow: object.inode.is_shadow(),
        };
        let Ok(Some(sums)) = open(sums) else { return Ok(Some(found)) };
        let cut = |sequence| cut_due(sequence, truncates).map(|mark| mark.size);
        let header = read(&sums, 0, HEADER_BYTES as usize);
        match header.map(|header| Header::read(&header, &found.path)) {
            Ok(Ok(header)) => (found.sums, found.cut) = (Some(sums), cut(header.truncate_sequence)),
            Ok(Err(HeaderError::Missing)) => found.behind_zeros = Some((sums, cut(0))),
            Ok(Err(HeaderError::Foreign)) => {
                return Err(io::Error::other("its files are those of another object"));
            }
            Ok(Err(_)) | Err(_) => {}
        }
        Ok(Some(found))
    }

    /// Returns whether the checksums count, and the truncations that the node has made are known.
    fn has_header(&self) -> bool {
        self.sums.is_some()
    }

    /// Takes a header of zeros for that of an object that was never truncated. `may_cut`: also if data is lost by that.
    fn accept_zeroed_header(&mut self, may_cut: bool) {
        if let Some((sums, cut)) = self.behind_zeros.take_if(|(_, cut)| may_cut || cut.is_none()) {
            (self.sums, self.cut) = (Some(sums), cut);
        }
    }

    /// Returns the first of these blocks that may have data, or should have by its checksum. `None`: there is none.
    pub fn next_data(&self, blocks: Range<u64>) -> io::Result<Option<u64>> {
        let in_data = seek_data(&self.data, blocks.start * BLOCK)?.map(|offset| offset / BLOCK);
        let end = in_data.map_or(blocks.end, |block| block.min(blocks.end));
        let found = self.next_sum(blocks.start..end)?.or(in_data);
        Ok(found.filter(|block| *block < blocks.end && !self.is_cut(*block)))
    }

    /// Returns the first of these blocks whose checksum is not that of zeros.
    fn next_sum(&self, mut blocks: Range<u64>) -> io::Result<Option<u64>> {
        let Some(file) = &self.sums else { return Ok(None) };
        while !blocks.is_empty() {
            let Some(offset) = seek_data(file, sum_offset(blocks.start))? else { break };
            let first = (offset - HEADER_BYTES) / SUM_BYTES;
            let count = SUMS_AT_ONCE.min(blocks.end.saturating_sub(first));
            let bytes = read(file, sum_offset(first), (count * SUM_BYTES) as usize)?;
            let sums = decode_sums(&bytes, count as usize);
            if let Some(at) =
                sums.iter().position(|sum| *sum != HOLE && (self.is_shadow || *sum != zero_sum()))
            {
                return Ok(Some(first + at as u64));
            }
            blocks.start = first + count;
        }
        Ok(None)
    }

    /// Reads `count` blocks. Returns their bytes, and what the checksum says about each.
    pub fn read(&self, first: u64, count: usize) -> io::Result<(Vec<u8>, Vec<BlockTrust>)> {
        let mut data = read(&self.data, first * BLOCK, count * BLOCK_BYTES)?;
        data.resize(count * BLOCK_BYTES, 0);
        let sums = match &self.sums {
            Some(sums) => read(sums, sum_offset(first), count * SUM_BYTES as usize)?,
            None => Vec::new(),
        };
        let sums = decode_sums(&sums, count);
        let mut trust = Vec::with_capacity(count);
        for (at, (block, sum)) in data.chunks_mut(BLOCK_BYTES).zip(sums).enumerate() {
            let number = first + at as u64;
            trust.push(match sum {
                _ if self.is_cut(number) => BlockTrust::Hole,
                _ if is_spoiled(block, &self.path, number) => {
                    block.fill(0);
                    BlockTrust::Spoiled
                }
                HOLE if is_zero(block) => BlockTrust::Hole,
                HOLE => BlockTrust::Unverified,
                sum if fits(block, sum).is_some() => BlockTrust::Good,
                _ => BlockTrust::Damaged,
            });
            let kept = self.cut.map_or(BLOCK, |cut| cut.saturating_sub(number * BLOCK).min(BLOCK));
            block[kept as usize..].fill(0);
        }
        Ok((data, trust))
    }

    fn is_cut(&self, block: u64) -> bool {
        self.cut.is_some_and(|cut| block * BLOCK >= cut)
    }
}

/// Returns the first offset from this one on that is in no hole.
fn seek_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(offset) => Ok(Some(offset)),
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads up to `length` bytes; fewer only at the end of the file.
fn read(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(more) => filled += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ministry_types::{Incarnation, InodeId, ShardId};

    use super::*;
    use crate::{ChunkStore, ChunkStoreOptions, RealDisk};

    #[test]
    fn blocks_are_read_as_they_are_and_truncations_are_made_up_for() {
        use BlockTrust::{Damaged, Good, Hole, Unverified};
        let folder = tempfile::tempdir().unwrap();
        let object = ObjectId { inode: InodeId(7), shard: ShardId(3) };
        let disk = Arc::new(RealDisk::new(folder.path()));
        let store = ChunkStore::open(disk, ChunkStoreOptions::new(Incarnation(1))).unwrap();
        store.write(object, 0, &[7; 10_000], None, &[]).unwrap();
        store.write(object, 40_960, &[8; 4096], None, &[]).unwrap();
        store.close().unwrap();
        let open = |marks: &[TruncateMark]| {
            SalvagedObject::open(folder.path(), object, marks).unwrap().unwrap()
        };
        let whole = open(&[]);
        assert_eq!(whole.read(1, 4).unwrap().1, [Good, Good, Hole, Hole]);
        assert_eq!(whole.read(10, 1).unwrap(), (vec![8; BLOCK_BYTES], vec![Good]));
        assert_eq!([0..20, 11..20].map(|blocks| whole.next_data(blocks).unwrap()), [Some(0), None]);
        let cut = open(&[TruncateMark { sequence: 1, size: 4100 }]);
        let (data, trust) = cut.read(1, 2).unwrap();
        assert_eq!(trust, [Good, Hole]);
        assert!(data[..4].iter().all(|byte| *byte == 7) && data[4..].iter().all(|byte| *byte == 0));
        let path = folder.path().join(object_path(object)).with_added_extension("data");
        let data = std::fs::OpenOptions::new().write(true).open(path).unwrap();
        data.write_at(b"x", 5).unwrap();
        data.write_at(b"x", 5 * BLOCK).unwrap();
        assert_eq!(open(&[]).read(0, 1).unwrap().1, [Damaged]);
        assert_eq!(open(&[]).read(5, 1).unwrap().1, [Unverified]);
        let sums = folder.path().join(object_path(object)).with_added_extension("sum");
        std::fs::remove_file(sums).unwrap();
        let (data, trust) = open(&[]).read(1, 3).unwrap();
        assert_eq!((data[0], trust), (7, vec![Unverified, Unverified, Hole]));
        let other = ObjectId { inode: InodeId(8), ..object };
        assert!(SalvagedObject::open(folder.path(), other, &[]).unwrap().is_none());
    }
}
