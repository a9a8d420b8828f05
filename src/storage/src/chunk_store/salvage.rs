//! Reads the objects of a node that does not run. Changes nothing on its disk.
//!
//! `ministryd rescue` uses it. It returns each block together with what its checksum says, so that the
//! caller can choose between the replicas of several nodes.
//!
//! # Failure modes
//!
//! After a loss of power, the checksums of the last writes may be missing or outdated, while their data is
//! there. Such blocks are [`BlockTrust::Unverified`] or [`BlockTrust::Damaged`]. If the file with the
//! checksums is lost, all blocks are unverified, and truncations that the node has missed are not made up
//! for.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ministry_types::layout::cut_due;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{ObjectId, TruncateMark};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::checksums::{
    BLOCK, HEADER_BYTES, HOLE, Header, SUM_BYTES, decode_sums, fits, is_spoiled, is_zero,
    sum_offset,
};
use super::object::object_path;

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
    /// `None`: the file is lost or its header is damaged.
    sums: Option<File>,
    /// First byte that a truncation has removed which this node has not made.
    cut: Option<u64>,
}

impl SalvagedObject {
    /// Opens an object in the folder `chunks` of a node. `truncates`: the truncations that the file's
    /// layout names. `None`: the node does not have the object.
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
        let sums = open(sums).ok().flatten().and_then(|sums| {
            let header = read(&sums, 0, HEADER_BYTES as usize).ok()?;
            Some((sums, Header::decode(&header).ok()?))
        });
        let cut = |(_, header): &(File, Header)| cut_due(header.truncate_sequence, truncates);
        let cut = sums.as_ref().and_then(cut).map(|mark| mark.size);
        Ok(Some(SalvagedObject {
            path: object_path(object),
            data,
            sums: sums.map(|(sums, _)| sums),
            cut,
        }))
    }

    /// Returns the first block from `block` on that may have data. `None`: there is none.
    pub fn next_data(&self, block: u64) -> io::Result<Option<u64>> {
        match rustix::fs::seek(&self.data, SeekFrom::Data(block * BLOCK)) {
            Ok(offset) => Ok((!self.is_cut(offset / BLOCK)).then_some(offset / BLOCK)),
            Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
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
        assert_eq!((whole.next_data(0).unwrap(), whole.next_data(11).unwrap()), (Some(0), None));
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
