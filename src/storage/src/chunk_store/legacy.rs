//! Converts the chunk store of release 880a9c3, which has one pair of files for each inode: `<inode>.data` and `.sum`.
//!
//! Chunks are copied to the objects of their placement groups from the last one down, and the old files are shortened
//! after each. So this needs room for one chunk. What is left is chunk 0, which is usually just renamed.
//!
//! # Invariants
//!
//! An old file has each chunk that begins before its end. All others are durable in the new files. So the work can be
//! interrupted anywhere and repeated. Checksums are copied, so a damaged block stays damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::mix;
use ministry_types::{ChunkNumber, InodeId, ObjectId, ShardId, TruncateMark};

use super::checksums::{BLOCK, HEADER_USED, HOLE, SECTOR_BYTES, decode_sums, is_zero, sum_offset};
use super::intents::{REGION_BYTES, RegionSet, Regions};
use super::object::{folder_path, object_path};
use super::record_log::{self, RECORD_BYTES, Record};
use super::{ChunkError, SalvagedObject, intents, recovery, tombstones};
use crate::disk::{Disk, DiskFile};

/// The size of all chunks.
pub const CHUNK_BYTES: u64 = 64 << 20;
const GROUPS: u64 = 64;
/// The first record of a log.
const LOG_FORMAT: Record = [1, 0, 0];

/// One of the two files of an inode or object.
#[derive(Clone, Copy)]
enum Part {
    Data,
    Sums,
}

/// The data is shortened first, because its copy needs the checksums.
const PARTS: [Part; 2] = [Part::Data, Part::Sums];

impl Part {
    fn path(self, stem: &str) -> String {
        match self {
            Part::Data => format!("{stem}.data"),
            Part::Sums => format!("{stem}.sum"),
        }
    }

    fn start(self, chunk: ChunkNumber) -> u64 {
        match self {
            Part::Data => chunk * CHUNK_BYTES,
            Part::Sums => sum_offset(chunk * CHUNK_BYTES / BLOCK),
        }
    }

    fn chunk_at(self, offset: u64) -> ChunkNumber {
        (offset - self.start(0)) / (self.start(1) - self.start(0))
    }
}

fn old_stem(inode: InodeId) -> String {
    format!("{}/{:016x}", folder_path(inode), inode.0)
}

fn object_of(inode: InodeId, chunk: ChunkNumber) -> ObjectId {
    ObjectId { inode, shard: ShardId((mix(mix(inode.0) ^ chunk) % GROUPS) as u32) }
}

fn inode_of_file(name: &str) -> Option<InodeId> {
    let stem = name.strip_suffix(".data").or_else(|| name.strip_suffix(".sum"))?;
    u64::from_str_radix(stem, 16).ok().map(InodeId)
}

/// Converts the store, or what is left to convert. Durable on return.
pub fn convert(disk: &dyn Disk) -> Result<(), ChunkError> {
    let sync = || {
        disk.sync_all().map_err(|error| {
            recovery::leave_doubt(disk);
            ChunkError::sync("the data folder", &error)
        })
    };
    let in_doubt = recovery::is_in_doubt(disk)?;
    if let Some(records) = old_log(disk, intents::PATH, intents::KIND)? {
        recover(disk, &records, in_doubt)?;
        sync()?;
        // No region needs to be kept, because all replicas will be compared in full.
        record_log::replace(disk, intents::PATH, intents::KIND, &[])?;
    }
    if let Some(records) = old_log(disk, tombstones::PATH, tombstones::KIND)? {
        record_log::replace(disk, tombstones::PATH, tombstones::KIND, &records)?;
    }
    let list = |path: &str| disk.list(path).map_err(ChunkError::from_io("list", path));
    for high in list("objects")? {
        for low in list(&format!("objects/{high}"))? {
            let names = list(&format!("objects/{high}/{low}"))?;
            let inodes: BTreeSet<_> = names.iter().filter_map(|name| inode_of_file(name)).collect();
            for inode in inodes {
                let converted = OldFiles::open(disk, inode).and_then(|files| files.convert());
                converted.map_err(ChunkError::from_io("convert", &old_stem(inode)))?;
            }
        }
    }
    sync()
}

/// Opens the files that have a chunk, in a store that is converted in part or not at all. See [`SalvagedObject::open`].
pub fn salvage(
    chunks: &Path,
    inode: InodeId,
    chunk: ChunkNumber,
    truncates: &[TruncateMark],
) -> io::Result<Option<SalvagedObject>> {
    let object = object_of(inode, chunk);
    let paths = PARTS.map(|part| {
        let [old, new] =
            [old_stem(inode), object_path(object)].map(|stem| chunks.join(part.path(&stem)));
        let is_in_old = old.metadata().is_ok_and(|file| file.len() > part.start(chunk));
        if is_in_old || !new.exists() { old } else { new }
    });
    SalvagedObject::open_files(&paths, object, truncates)
}

/// Returns the records of a log. `None`: it does not have the old format.
fn old_log(disk: &dyn Disk, path: &str, kind: u32) -> Result<Option<Vec<Record>>, ChunkError> {
    let bytes = disk.open(path, false).and_then(|file| read(file.as_ref(), 0..u64::MAX));
    let bytes = bytes.map_err(ChunkError::from_io("read", path))?;
    let (slots, _) = bytes.as_chunks::<RECORD_BYTES>();
    let mut records = slots.iter().map(|slot| record_log::decode(kind, slot));
    match records.next() {
        Some(Some(LOG_FORMAT)) => Ok(Some(records.flatten().collect())),
        Some(None) => {
            Err(ChunkError::DamagedStore(format!("the first record of {path} is damaged")))
        }
        _ => Ok(None),
    }
}

/// Recomputes the checksums of the regions that were being written.
fn recover(disk: &dyn Disk, intents: &[Record], in_doubt: bool) -> Result<(), ChunkError> {
    let mut inodes = BTreeMap::<InodeId, RegionSet>::new();
    for &[inode, first, end] in intents {
        inodes.entry(InodeId(inode)).or_default().insert(Regions { first, end });
    }
    for (inode, regions) in inodes {
        match recovery::recover_one(disk, &old_stem(inode), &regions, true, in_doubt) {
            Ok(_) => {}
            Err(error @ ChunkError::Damaged { .. }) => {
                tracing::error!(%inode, %error, "cannot recompute the checksums of a file");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns what a file has of a range.
fn read(file: Option<&Arc<dyn DiskFile>>, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(file) = file {
        let length = range.end.min(file.size()?).saturating_sub(range.start);
        file.read_into(&mut bytes, range.start, length as usize)?;
    }
    Ok(bytes)
}

/// Returns the byte ranges below `length` in which consecutive units are wanted.
fn runs(wanted: impl Iterator<Item = bool>, unit: usize, length: usize) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (start, _) in (0..length).step_by(unit).zip(wanted).filter(|(_, is_wanted)| *is_wanted) {
        let first = runs.pop_if(|last| last.end == start).map_or(start, |last| last.start);
        runs.push(first..length.min(start + unit));
    }
    runs
}

/// Skips sectors of zeros. So holes stay, and an old file whose truncation was torn does not destroy its copy.
fn write_sparse(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let has_data = bytes.chunks(SECTOR_BYTES).map(|sector| !is_zero(sector));
    for run in runs(has_data, SECTOR_BYTES, bytes.len()) {
        let at = offset + run.start as u64;
        file.write_at(&bytes[run], at).map_err(|failure| failure.error)?;
    }
    Ok(())
}

/// The old files of an inode. After a crash, one of them may be missing.
struct OldFiles<'a> {
    disk: &'a dyn Disk,
    inode: InodeId,
    data: Option<Arc<dyn DiskFile>>,
    sums: Option<Arc<dyn DiskFile>>,
}

impl OldFiles<'_> {
    fn open(disk: &dyn Disk, inode: InodeId) -> io::Result<OldFiles<'_>> {
        let [data, sums] = PARTS.map(|part| disk.open(&part.path(&old_stem(inode)), false));
        Ok(OldFiles { disk, inode, data: data?, sums: sums? })
    }

    fn present(&self) -> impl Iterator<Item = (Part, &Arc<dyn DiskFile>)> {
        let files = PARTS.into_iter().zip([&self.data, &self.sums]);
        files.filter_map(|(part, file)| Some((part, file.as_ref()?)))
    }

    fn convert(&self) -> io::Result<()> {
        for chunk in self.later_chunks()?.into_iter().rev() {
            self.copy(chunk)?;
            self.shorten(chunk)?;
        }
        self.shorten(1)?;
        let (old, new) = (old_stem(self.inode), object_path(object_of(self.inode, 0)));
        for (part, _) in self.present() {
            // A later chunk is in the same group.
            if self.disk.exists(&part.path(&new))? {
                self.copy(0)?;
                let remove = |(part, _): (Part, _)| self.disk.remove(&part.path(&old)).map(drop);
                return self.present().try_for_each(remove);
            }
        }
        self.present()
            .try_for_each(|(part, _)| self.disk.rename(&part.path(&old), &part.path(&new)))
    }

    /// Returns the chunks after the first that may have data or checksums.
    fn later_chunks(&self) -> io::Result<BTreeSet<ChunkNumber>> {
        let mut chunks = BTreeSet::new();
        for (part, file) in self.present() {
            let mut last = 0;
            while let Some(offset) = file.next_data(part.start(last + 1))? {
                last = part.chunk_at(offset);
                chunks.insert(last);
            }
        }
        Ok(chunks)
    }

    /// Removes this chunk and all later ones.
    fn shorten(&self, chunk: ChunkNumber) -> io::Result<()> {
        for (part, file) in self.present() {
            if file.size()? > part.start(chunk) {
                file.set_size(part.start(chunk))?;
                file.sync()?;
            }
        }
        Ok(())
    }

    /// Copies a chunk and the truncate sequence to its object. Durable on return.
    fn copy(&self, chunk: ChunkNumber) -> io::Result<()> {
        let stem = object_path(object_of(self.inode, chunk));
        let create = |part: Part| -> io::Result<_> {
            Ok(self.disk.open(&part.path(&stem), true)?.ok_or(io::ErrorKind::NotFound)?)
        };
        let (data, sums) = (create(Part::Data)?, create(Part::Sums)?);
        write_sparse(&*sums, 0, &read(self.sums.as_ref(), 0..HEADER_USED as u64)?)?;
        let bytes = Part::Data.start(chunk)..Part::Data.start(chunk + 1);
        for start in bytes.step_by(REGION_BYTES as usize) {
            let end = start + REGION_BYTES;
            let place = sum_offset(start / BLOCK)..sum_offset(end / BLOCK);
            let checksums = read(self.sums.as_ref(), place.clone())?;
            let next = self.data.as_ref().map_or(Ok(None), |file| file.next_data(start))?;
            if is_zero(&checksums) && next.is_none_or(|next| next >= end) {
                continue;
            }
            let decoded = decode_sums(&checksums, (REGION_BYTES / BLOCK) as usize);
            let content = read(self.data.as_ref(), start..end)?;
            for run in runs(decoded.iter().map(|sum| *sum != HOLE), BLOCK_BYTES, content.len()) {
                data.reserve(start + run.start as u64, run.len() as u64)?;
            }
            write_sparse(&*data, start, &content)?;
            write_sparse(&*sums, place.start, &checksums)?;
        }
        data.sync()?;
        sums.sync()?;
        self.disk.sync_dir(&folder_path(self.inode))
    }
}
