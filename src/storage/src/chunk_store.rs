//! File data on one node.
//!
//! The store keeps objects. An object is the part of a file that belongs to one shard.
//! Each object has a sparse file with its chunks at their natural offsets in the file. Chunks
//! of other shards are holes. Beside it, a second sparse file has a CRC-32C for each 4 KiB block:
//!
//! ```text
//! objects/ab/cd/<inode>.<shard>.data    the data
//! objects/ab/cd/<inode>.<shard>.sum     header (magic, format, truncate sequence, owner), then the checksums
//! spoiled/<inode>.<block>            former data of spoiled blocks, for the operator
//! spoiled/<inode>.<block>.<time>     intact blocks that were replaced, for a week
//! moves/                             objects that become shadows at their next cut (see that module)
//! intents                            regions whose checksums may be outdated (see that module)
//! tombstones                         inodes that were purged last
//! cluster                            the cluster that the store belongs to
//! processes                          the processes that have opened the store
//! generations                        how far they have come, and those of other nodes
//! dirty, disputed, present           lists of regions for the next process
//! scrub                              the progress of the periodic scrub
//! ```
//!
//! The storekeeper calls this module from blocking threads. Calls for one object may be concurrent,
//! and the caller decides their order. It must call [`ChunkStore::maintain`] every few seconds.
//!
//! A write waits for the disk only if its region is not in the intent log, if its folder is new, or
//! if a truncation is due. [`ChunkStore::sync`] waits once: it syncs the data and, if they changed,
//! the truncate sequence and the file names concurrently. [`ChunkStore::maintain`] syncs the
//! checksums, with the whole disk. `docs/reference/budgets.md` lists the numbers of syncs.
//!
//! # Invariants
//!
//! Data that does not match its checksum is never returned. After [`ChunkStore::sync`] has
//! returned, all writes acknowledged before it began survive a loss of power. After
//! [`ChunkStore::truncate`] has returned, the truncation of the object is permanent, and older
//! requests for it are rejected. A confirmed purge is permanent, and late writes to any object of
//! the inode are rejected while its tombstone lasts. An unclean stop never makes blocks look damaged.
//!
//! # Failure modes
//!
//! An unclean stop can lose unsynced writes, wholly or in part, down to a sector. Recovery then
//! trusts the data on disk in the regions of the intent log, and cannot detect damage there since
//! the last [`ChunkStore::maintain`]. [`ChunkStore::uncertain`] returns these regions, for a
//! comparison with the master.
//!
//! A failed sync, a failed device, or a failure that leaves data and checksums inconsistent, is
//! [`ChunkError::Fatal`]. All later calls return the same error, and the process must end. Syncs
//! are never retried. The next process writes the affected data again (see the recovery module). A
//! full disk is [`ChunkError::NoSpace`]; a prefix of the new data may then be written.

mod block_files;
mod checksums;
mod cluster_name;
mod damage;
mod folders;
mod generations;
mod index;
mod intents;
pub mod legacy;
mod levelling;
mod moves;
mod object;
mod processes;
mod purge;
mod record_log;
mod recovery;
mod region_lists;
mod replaced;
mod replica;
mod salvage;
mod scrub_state;
mod shadows;
mod space;
mod spoiled;
#[cfg(test)]
mod tests;
mod tombstones;

pub use block_files::{DamagedBlock, Placeholder};
pub use checksums::is_zero;
pub use cluster_name::read_cluster;
pub use damage::find_damage;
pub use generations::read_history;
pub use region_lists::RegionList;
pub use replaced::Replacement;
pub use scrub_state::ScrubState;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use ministry_types::layout::cut_due;
use ministry_types::limits::{BLOCK_BYTES, FILE_BYTES_MAX};
use ministry_types::{ChunkNumber, Incarnation, InodeId, ObjectId, TruncateMark, UncertainRegions};
use parking_lot::{Mutex, RwLockReadGuard, RwLockWriteGuard};

use crate::disk::{Disk, Usage};
use block_files::BlockFiles;
use checksums::BLOCK;
use folders::Folders;
pub use intents::REGION_BYTES;
use intents::Regions;
use intents::{IntentGuard, Intents};
pub use levelling::{
    DAMAGED_DIGEST, Described, Digest, HOLE_DIGEST, Listed, digest_of, folder_number,
};
pub use object::{FOLDER_INODES, Scope, data_path, object_of_file};
use object::{Object, ObjectState, Objects, folder_path, object_path};
pub use salvage::{BlockTrust, Currency, Doubts, SalvagedChunk, SalvagedObject, SalvagedReplica};
pub use space::Searched;
use tombstones::Tombstones;

/// Maximum size of a read or write in bytes. Much larger than a frame.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Why a call to the store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The request lacks a truncation that was applied here.
    #[error("the file was truncated since (truncation {current})")]
    StaleTruncate {
        /// Sequence of the newest truncation here.
        current: u64,
    },
    /// The inode was purged.
    #[error("the inode was removed")]
    Purged,
    /// The data does not match the checksums in the request. Nothing was written.
    #[error("the data does not match the checksums in the request")]
    ChecksumMismatch,
    /// The stored data does not match its checksum and is not returned.
    #[error("block {block} is damaged")]
    Damaged {
        /// Number of the 4 KiB block in its file.
        block: u64,
    },
    /// The object has not been copied here yet. Callers of the store get `Damaged`, but no alert is raised.
    #[error("the object has not been copied here yet")]
    Expected,
    /// The disk is full. A prefix of the data may be written. Nothing else was changed.
    #[error("no space left on the disk")]
    NoSpace,
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A file of the store itself is damaged.
    #[error("the data folder is damaged: {0}")]
    DamagedStore(String),
    /// The device or its file system has failed. An open store returns [`ChunkError::Fatal`]
    /// instead, so that other nodes take over.
    #[error("the disk failed: {0}")]
    Device(String),
    /// An operation failed for another reason, such as the limit of open files.
    #[error("the disk failed: {0}")]
    Io(String),
    /// The content of the disk is unknown. The process must end. The next start recovers.
    #[error("the disk failed, and the process must end: {0}")]
    Fatal(String),
}

impl ChunkError {
    fn io(action: &str, path: &str, error: &io::Error) -> ChunkError {
        match error.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => ChunkError::NoSpace,
            Some(libc::EFBIG) => {
                ChunkError::Invalid(format!("{path} would exceed the file size limit of the disk"))
            }
            Some(libc::EIO | libc::EROFS | libc::ESHUTDOWN | libc::EUCLEAN | libc::ENODEV) => {
                ChunkError::Device(format!("cannot {action} {path}: {error}"))
            }
            _ => ChunkError::Io(format!("cannot {action} {path}: {error}")),
        }
    }

    fn from_io<'a>(
        action: &'a str,
        path: &'a str,
    ) -> impl FnOnce(io::Error) -> ChunkError + use<'a> {
        move |error| ChunkError::io(action, path, &error)
    }

    fn sync(path: &str, error: &io::Error) -> ChunkError {
        ChunkError::Fatal(format!("cannot sync {path}: {error}"))
    }

    /// Converts errors that leave data and checksums inconsistent.
    fn into_fatal(self) -> ChunkError {
        match self {
            ChunkError::Fatal(_) => self,
            other => ChunkError::Fatal(other.to_string()),
        }
    }
}

/// Options of a store.
#[derive(Debug, Clone, Copy)]
pub struct ChunkStoreOptions {
    /// Number of objects whose two files stay open.
    pub open_objects_max: usize,
    /// The process that opens the store.
    pub process: Incarnation,
}

impl ChunkStoreOptions {
    /// Keeps up to a quarter of the process's file limit open, at most 4,096 files.
    pub fn new(process: Incarnation) -> ChunkStoreOptions {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let files = limit.map_or(16_384, |limit| limit.min(16_384)) as usize;
        ChunkStoreOptions { open_objects_max: (files / 8).max(16), process }
    }
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// Bytes in blocks that were holes before. [`ChunkStore::allocated`] is cheap after a write.
    pub newly_allocated: u64,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOut {
    /// The requested number of bytes. Holes and the range behind the end are zeros.
    pub data: Bytes,
    /// CRC-32C of each part of `data`, split at multiples of 4 KiB of the file.
    pub checksums: Vec<u32>,
}

/// Who sends a request.
#[derive(Debug, Clone, Copy)]
enum Sender<'a> {
    /// A client that knows these truncations. Due ones are applied first.
    Knows(&'a [TruncateMark]),
    /// The reader of a snapshot with these marks. It accepts any truncate sequence.
    Remembers(&'a [TruncateMark]),
    /// A master that levels this node. It accepts any truncate sequence.
    Levels,
    /// The same, when it replaces blocks. It also accepts an unusable object.
    Refills,
}

impl Sender<'_> {
    /// Returns after how many bytes its sequential writes start their writeback.
    fn writeback_bytes(self) -> u64 {
        match self {
            Sender::Knows(_) | Sender::Remembers(_) => 8 << 20,
            // The syncs of clients wait behind each batch.
            Sender::Levels | Sender::Refills => REGION_BYTES,
        }
    }
}

/// The space that a write uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    AboveReserve,
    /// The caller has found it.
    Granted,
}

/// The store. See the module.
#[derive(Debug)]
pub struct ChunkStore {
    disk: Arc<dyn Disk>,
    intents: Intents,
    tombstones: Tombstones,
    objects: Objects,
    folders: Folders,
    index: index::Index,
    maintenance: Mutex<()>,
    failed: OnceLock<ChunkError>,
    processes: processes::Processes,
    generations: generations::Generations,
    replaced: replaced::Replaced,
    lists: region_lists::RegionLists,
    uncertain: UncertainRegions,
    recomputed: recovery::Recomputed,
    kept: Mutex<UncertainRegions>,
    moves: moves::Moves,
    /// Held during a write into the reserve of the disk.
    borrowing: Mutex<()>,
}

impl ChunkStore {
    /// Opens the store, or creates it on an empty disk. After an unclean stop, reads the regions
    /// that were being written.
    pub fn open(disk: Arc<dyn Disk>, options: ChunkStoreOptions) -> Result<ChunkStore, ChunkError> {
        disk.create_dir("objects").map_err(ChunkError::from_io("create", "objects"))?;
        disk.sync_dir("").map_err(|error| ChunkError::sync("the data folder", &error))?;
        let in_doubt = recovery::is_in_doubt(&*disk)?;
        let moves = moves::Moves::open(&*disk)?;
        let tombstones = Tombstones::open(Arc::clone(&disk), in_doubt)?;
        let has_intents = disk.exists(intents::PATH);
        if !has_intents.map_err(ChunkError::from_io("check for", intents::PATH))? {
            processes::forget(&*disk)?;
        }
        let (intents, left) = Intents::open(Arc::clone(&disk))?;
        if in_doubt {
            intents.rewrite()?;
        }
        let uncertain = left.uncertain();
        let mut recomputed = recovery::Recomputed::default();
        if in_doubt || !processes::was_closed(&disk)? {
            recomputed = recovery::recover(&*disk, &tombstones, left, in_doubt)?;
        }
        if in_doubt {
            recovery::end_doubt(&*disk)?;
        }
        let processes = processes::Processes::open(Arc::clone(&disk), options.process)?;
        Ok(ChunkStore {
            recomputed,
            generations: generations::Generations::open(&disk)?,
            replaced: replaced::Replaced::default(),
            lists: region_lists::RegionLists::read(&*disk),
            disk,
            intents,
            tombstones,
            objects: Objects::new(options.open_objects_max),
            folders: Folders::default(),
            index: index::Index::default(),
            maintenance: Mutex::default(),
            failed: OnceLock::new(),
            processes,
            uncertain,
            kept: Mutex::default(),
            moves,
            borrowing: Mutex::default(),
        })
    }

    /// Returns the store of the fragments on the same disk.
    pub fn fragments(&self) -> crate::FragmentStore {
        crate::FragmentStore::new(Arc::clone(&self.disk))
    }

    /// Returns the process that opened the store.
    pub fn process(&self) -> Incarnation {
        self.processes.current
    }

    /// Returns the earlier processes whose data the store has, the newest last.
    pub fn earlier_processes(&self) -> &[Incarnation] {
        &self.processes.earlier
    }

    /// Returns the newest earlier process that [closed](ChunkStore::close) the store. None of its
    /// changes is lost.
    pub fn closed_by(&self) -> Option<Incarnation> {
        self.processes.closed
    }

    /// Returns the regions that were being written at an unclean stop, and those that the last
    /// process [kept](ChunkStore::keep). Replicas may differ there.
    pub fn uncertain(&self) -> &UncertainRegions {
        &self.uncertain
    }

    /// Returns whether a block did not match its checksum after an unclean stop, and has got a new one.
    pub fn was_recomputed(&self, object: ObjectId, block: u64) -> bool {
        self.recomputed.contains(object, block)
    }

    /// Sets the regions that the next process must find in [`ChunkStore::uncertain`], even if it
    /// starts after a clean stop. Takes effect with the next [`ChunkStore::maintain`] or
    /// [`ChunkStore::close`]. Call it again before each of them.
    pub fn keep(&self, regions: UncertainRegions) {
        *self.kept.lock() = regions;
    }

    /// Applies due truncations, then writes. `block_checksums` may contain a CRC-32C for each part
    /// of `data`, split at multiples of 4 KiB of the file.
    pub fn write(
        &self,
        object: ObjectId,
        offset: u64,
        data: &[u8],
        block_checksums: Option<&[u32]>,
        truncates: &[TruncateMark],
    ) -> Result<Written, ChunkError> {
        let sender = Sender::Knows(truncates);
        self.write_from(object, offset, data, block_checksums, sender, Room::AboveReserve)
    }

    fn write_from(
        &self,
        id: ObjectId,
        offset: u64,
        data: &[u8],
        block_checksums: Option<&[u32]>,
        sender: Sender<'_>,
        room: Room,
    ) -> Result<Written, ChunkError> {
        let disk = (room == Room::AboveReserve).then_some(&*self.disk);
        self.watched(|| {
            check_range(offset, data.len())?;
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let is_new = !self.has_files(&object)?;
            if is_new && disk.is_some() {
                self.refuse_when_full(id, BLOCK)?;
            }
            let wanted = Regions::of_bytes(offset, data.len() as u64);
            // Before the lock, so that readers do not wait for the log. Dropped after the lock.
            let _intent = self.begin_write(id, wanted, is_new)?;
            let mut state = self.settled_to_change(&object, sender, true)?;
            let Some(files) = &mut state.files else {
                unreachable!("loading with `create` opens the files");
            };
            if data.is_empty() {
                return Ok(Written { newly_allocated: 0 });
            }
            if disk.is_some() {
                self.admit_change(id, data.len() as u64, sender)?;
            }
            let result = files.write(disk, offset, data, block_checksums);
            // Even after a failure, because a part may be written.
            object.changed();
            let newly_allocated = result? * BLOCK;
            let to_write_out = files.streamed(offset, data.len() as u64, sender.writeback_bytes());
            drop(state);
            if let Some(part) = to_write_out {
                part.start();
            }
            metrics::counter!("ministry_storage_write_bytes_total").increment(data.len() as u64);
            Ok(Written { newly_allocated })
        })
    }

    /// Applies due truncations, then reads and verifies every block.
    pub fn read(
        &self,
        object: ObjectId,
        offset: u64,
        length: usize,
        truncates: &[TruncateMark],
    ) -> Result<ReadOut, ChunkError> {
        self.read_for(object, offset, length, Sender::Knows(truncates))
    }

    fn read_for(
        &self,
        id: ObjectId,
        offset: u64,
        length: usize,
        sender: Sender<'_>,
    ) -> Result<ReadOut, ChunkError> {
        self.watched(|| {
            check_range(offset, length)?;
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let (state, hidden) = self.visible(&object, sender)?;
            let out = match &state.files {
                _ if length == 0 => ReadOut { data: Bytes::new(), checksums: Vec::new() },
                _ if hidden <= offset => zeros(offset, length),
                Some(files) if hidden < offset + length as u64 => {
                    let verified = files.read(offset / BLOCK, hidden.div_ceil(BLOCK))?;
                    padded(
                        offset,
                        verified.part(offset, (hidden - offset) as usize).0.into(),
                        length,
                    )
                }
                Some(files) => {
                    let end = (offset + length as u64).div_ceil(BLOCK);
                    let verified = files.read(offset / BLOCK, end)?;
                    drop(state);
                    let (data, checksums) = verified.part(offset, length);
                    ReadOut { data, checksums }
                }
                None => zeros(offset, length),
            };
            metrics::counter!("ministry_storage_read_bytes_total").increment(length as u64);
            Ok(out)
        })
    }

    /// Applies due truncations, and makes them and their sequence durable. Records the sequence
    /// even if there is nothing to truncate, so that older requests are rejected.
    pub fn truncate(&self, id: ObjectId, truncates: &[TruncateMark]) -> Result<(), ChunkError> {
        self.watched(|| {
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            self.apply_marks(&object, truncates)?;
            self.timed_sync(&object, Scope::Header)
        })
    }

    /// Applies due marks. An object without files gets them, to record the sequence.
    fn apply_marks(&self, object: &Object, marks: &[TruncateMark]) -> Result<(), ChunkError> {
        let create = newest(marks) > 0;
        // A loss of power can keep the names of new files without the header. Only an intent tells that from damage.
        let _intent = match create && !self.has_files(object)? {
            true => Some(self.begin_write(object.id, Regions::WHOLE_FILE, true)?),
            false => None,
        };
        self.settled_to_change(object, Sender::Knows(marks), create).map(drop)
    }

    /// Makes all earlier writes to the object durable.
    pub fn sync(&self, id: ObjectId) -> Result<(), ChunkError> {
        self.sync_scope(id, Scope::Bytes)
    }

    /// As [`ChunkStore::sync`], for more or less than the data.
    pub fn sync_scope(&self, id: ObjectId, scope: Scope) -> Result<(), ChunkError> {
        self.watched(|| {
            self.refuse_purged(id)?;
            // Objects leave the set only after they are synced, so an object outside the set needs
            // no sync.
            let Some(object) = self.objects.get_held(id) else { return Ok(()) };
            // Its files may have been closed. Lost ones have nothing to sync.
            match self.has_files(&object) {
                Ok(_) | Err(ChunkError::Damaged { .. } | ChunkError::Expected) => {}
                Err(error) => return Err(error),
            }
            self.timed_sync(&object, scope)
        })
    }

    fn remove_files(&self, id: ObjectId, state: &mut ObjectState) -> Result<(), ChunkError> {
        self.moves.cancel(&*self.disk, id)?;
        *state = ObjectState { loaded: true, files: None, purged: state.purged };
        for ending in ["data", "sum"] {
            let path = format!("{}.{ending}", object_path(id));
            self.disk.remove(&path).map_err(ChunkError::from_io("remove", &path))?;
        }
        self.index.remove(id);
        Ok(())
    }

    /// Removes the files of an object that belongs to other nodes now. Unlike after a purge, it can be
    /// written again.
    pub fn discard(&self, id: ObjectId) -> Result<(), ChunkError> {
        self.watched(|| {
            let object = self.objects.get(id);
            let mut state = object.state.write();
            self.remove_files(id, &mut state)?;
            drop(state);
            self.intents.forget(id);
            // There is nothing left to sync.
            self.timed_sync(&object, Scope::Bytes)
        })
    }

    /// Returns the objects that have files in a folder.
    fn objects_in(&self, folder: &str) -> Result<BTreeSet<ObjectId>, ChunkError> {
        let names = self.disk.list(folder).map_err(ChunkError::from_io("list", folder))?;
        Ok(names.iter().filter_map(|name| object_of_file(name)).collect())
    }

    /// Fails if an overwrite of so many bytes would use the reserve, because the disk copies on write. Each change of a
    /// client is checked so. For a copy from another member, the caller decides.
    pub fn admit_overwrite(&self, id: ObjectId, bytes: u64) -> Result<(), ChunkError> {
        if self.disk.copies_on_write() {
            self.refuse_when_full(id, bytes.next_multiple_of(BLOCK))?;
        }
        Ok(())
    }

    fn admit_change(&self, id: ObjectId, bytes: u64, sender: Sender<'_>) -> Result<(), ChunkError> {
        if matches!(sender, Sender::Knows(_)) { self.admit_overwrite(id, bytes) } else { Ok(()) }
    }

    /// Fails if the disk has no space for so many bytes of file data.
    fn refuse_when_full(&self, id: ObjectId, bytes: u64) -> Result<(), ChunkError> {
        let path = format!("{}.data", object_path(id));
        let room = self.disk.reserve_space(bytes).map_err(ChunkError::from_io("grow", &path));
        if room?.is_some() { Ok(()) } else { Err(ChunkError::NoSpace) }
    }

    /// Returns the bytes in 4 KiB blocks of a chunk that have data.
    pub fn allocated(
        &self,
        id: ObjectId,
        chunk: ChunkNumber,
        chunk_bytes: u64,
    ) -> Result<u64, ChunkError> {
        self.watched(|| {
            if chunk_bytes == 0 || !chunk_bytes.is_multiple_of(BLOCK) {
                return Err(ChunkError::Invalid(format!(
                    "a chunk of {chunk_bytes} bytes is not a multiple of {BLOCK_BYTES}-byte blocks"
                )));
            }
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            self.has_files(&object)?;
            let state = object.state.read();
            state.files.as_ref().map_or(Ok(0), |files| files.allocated(chunk, chunk_bytes))
        })
    }

    /// Returns whether the inode was purged here.
    pub fn is_purged(&self, inode: InodeId) -> bool {
        self.tombstones.contains(inode)
    }

    /// Returns the disk usage.
    pub fn usage(&self) -> Result<Usage, ChunkError> {
        self.disk.usage().map_err(ChunkError::from_io("read the disk usage of", "the data folder"))
    }

    /// Syncs the disk once, and drops the intents of older writes. Must be called every few
    /// seconds. After an unclean stop, only regions written since the last two calls are read
    /// again. No other call does this work or waits for it.
    pub fn maintain(&self) -> Result<(), ChunkError> {
        self.watched(|| {
            let Some(_one) = self.maintenance.try_lock() else { return Ok(()) };
            let kept = self.kept.lock().clone();
            self.intents.keep(&kept)?;
            if self.intents.is_ready() {
                if self.intents.needs_sync() {
                    self.objects.sync_all(&*self.disk)?;
                }
                self.intents.drop_old();
            }
            self.intents.rotate();
            self.intents.shorten()?;
            self.tombstones.shorten()?;
            metrics::gauge!("ministry_storage_intents").set(self.intents.objects() as f64);
            Ok(())
        })
    }

    /// Syncs everything and drops all intents except the [kept](ChunkStore::keep) ones, so that the
    /// next start needs no recovery. No other call may run at the same time or afterwards.
    pub fn close(&self) -> Result<(), ChunkError> {
        self.watched(|| self.objects.sync_all(&*self.disk))?;
        // The first call makes the intents old, and the second drops them.
        self.maintain()?;
        self.maintain()?;
        match self.advance() {
            Ok(_) | Err(ChunkError::NoSpace) => self.watched(|| self.processes.close()),
            Err(error) => Err(error),
        }
    }

    /// Runs a call, unless the store has failed. Records a fatal error.
    fn watched<T>(&self, call: impl FnOnce() -> Result<T, ChunkError>) -> Result<T, ChunkError> {
        if let Some(failed) = self.failed.get() {
            return Err(failed.clone());
        }
        let result = call().map_err(|error| match error {
            ChunkError::Device(reason) => ChunkError::Fatal(reason),
            other => other,
        });
        match &result {
            Err(error @ ChunkError::Fatal(_)) => {
                tracing::error!(%error, "the chunk store failed and rejects all requests");
                self.failed.get_or_init(|| error.clone());
                // A refused write has lost no pages, and the next start would have no space to write them all again.
                if *error != ChunkError::NoSpace.into_fatal() {
                    recovery::leave_doubt(&*self.disk);
                }
            }
            Err(ChunkError::Expected) => return Err(ChunkError::Damaged { block: 0 }),
            Err(ChunkError::Damaged { block }) => report_damage(*block),
            _ => {}
        }
        result
    }

    fn refuse_purged(&self, id: ObjectId) -> Result<(), ChunkError> {
        if self.tombstones.contains(id.inode) { Err(ChunkError::Purged) } else { Ok(()) }
    }

    /// Adds an intent for a write, or for the first write of a new object.
    fn begin_write(
        &self,
        id: ObjectId,
        wanted: Regions,
        is_new: bool,
    ) -> Result<IntentGuard<'_>, ChunkError> {
        self.generations.note_change();
        if is_new {
            self.intents.begin_new(id, || self.next_with_files(id.inode))
        } else {
            self.intents.begin(id, wanted)
        }
    }

    /// Returns the number of the first inode, from this one on, that has files in the same folder.
    /// If there is none, returns the first number that belongs to another folder.
    fn next_with_files(&self, inode: InodeId) -> Result<u64, ChunkError> {
        let objects = self.objects_in(&folder_path(inode))?;
        let next = objects.into_iter().map(|id| id.inode.0).find(|other| *other >= inode.0);
        let end = (inode.0 / FOLDER_INODES + 1).saturating_mul(FOLDER_INODES);
        Ok(next.map_or(end, |next| next.min(end)))
    }

    /// Opens the object's files if necessary, and returns whether it has any.
    fn has_files(&self, object: &Object) -> Result<bool, ChunkError> {
        let state = object.state.read();
        if state.loaded {
            return Ok(state.files.is_some());
        }
        drop(state);
        let mut state = object.state.write();
        self.load(object, &mut state, false)?;
        Ok(state.files.is_some())
    }

    /// Opens the object's files, if they exist or `create` is set. Fails if they are lost.
    fn load(
        &self,
        object: &Object,
        state: &mut ObjectState,
        create: bool,
    ) -> Result<(), ChunkError> {
        if state.purged || self.tombstones.contains(object.id.inode) {
            return Err(ChunkError::Purged);
        }
        if state.files.is_some() || (state.loaded && !create) {
            return Ok(());
        }
        let (id, path) = (object.id, object_path(object.id));
        let mut files = None;
        if !state.loaded {
            // Even if one of the two files was created before a failure.
            files = BlockFiles::open(&*self.disk, &path).inspect_err(|_| object.made())?;
        }
        if files.is_none() && self.index.contains(id) {
            state.loaded = false;
            if self.index.is_expected(id) {
                return Err(ChunkError::Expected);
            }
            return Err(ChunkError::Damaged { block: 0 });
        }
        if files.is_none() && create {
            files = Some(self.create(object, state)?);
        }
        match &files {
            Some(files) if files.has_new_names() => object.made(),
            Some(_) => object.found_header(),
            None => {}
        }
        if files.is_some() {
            self.index.insert(id);
        }
        (state.files, state.loaded) = (files, true);
        Ok(())
    }

    /// Creates the files of an object. After a failure it has none, because they would be unusable.
    fn create(&self, object: &Object, state: &mut ObjectState) -> Result<BlockFiles, ChunkError> {
        let create = || BlockFiles::create(&*self.disk, &object_path(object.id));
        self.folders.make(&*self.disk, object.id.inode)?;
        let created = match create() {
            // The folder may have been removed.
            Err(ChunkError::Io(_)) => self.make_folder(object.id).and_then(|()| create()),
            created => created,
        };
        if created.is_err() {
            object.made();
            self.remove_files(object.id, state)?;
        }
        created
    }

    /// Makes the folder of an object durable, also if it has been removed since it was.
    fn make_folder(&self, id: ObjectId) -> Result<(), ChunkError> {
        let folder = folder_path(id.inode);
        if !self.disk.exists(&folder).map_err(ChunkError::from_io("check for", &folder))? {
            self.folders.forget();
            self.disk.create_dir("objects").map_err(ChunkError::from_io("create", "objects"))?;
            object::sync_folder(&*self.disk, "")?;
        }
        self.folders.make(&*self.disk, id.inode)
    }

    /// Returns the due truncation. Fails if the request lacks the last one.
    fn due_cut(
        &self,
        state: &ObjectState,
        sender: Sender<'_>,
    ) -> Result<Option<TruncateMark>, ChunkError> {
        let (Some(files), Sender::Knows(truncates)) = (&state.files, sender) else {
            return Ok(None);
        };
        let current = files.truncate_sequence();
        if newest(truncates) < current {
            return Err(ChunkError::StaleTruncate { current });
        }
        Ok(cut_due(current, truncates))
    }

    /// Locks an object for a change, opens its files (creates them if `create` is set), and applies
    /// due truncations.
    fn settled_to_change<'a>(
        &self,
        object: &'a Object,
        sender: Sender<'_>,
        create: bool,
    ) -> Result<RwLockWriteGuard<'a, ObjectState>, ChunkError> {
        let lock = || -> Result<_, ChunkError> {
            let mut state = object.state.write();
            self.load(object, &mut state, create)?;
            refuse_unusable(&state, sender)?;
            let cut = self.due_cut(&state, sender)?;
            Ok((state, cut))
        };
        match lock()? {
            (state, None) => return Ok(state),
            // It cuts nothing. A snapshot must not wait for a sync.
            (mut state, Some(cut)) if cut.shadow().is_some() && !self.moves.has(object.id) => {
                return self.cut(object, &mut state, cut).map(|()| state);
            }
            _ => {}
        }
        // Take the turn before the lock, so that calls without a due truncation do not wait for a
        // sync.
        object.in_turn(|| {
            let (mut state, cut) = lock()?;
            if let Some(cut) = cut {
                self.cut(object, &mut state, cut)?;
            }
            Ok(state)
        })
    }

    /// Truncates an object. The caller has its turn, unless the mark cuts nothing.
    fn cut(
        &self,
        object: &Object,
        state: &mut ObjectState,
        cut: TruncateMark,
    ) -> Result<(), ChunkError> {
        let Some(files) = &mut state.files else { return Ok(()) };
        let end = files.end()?;
        let _intent = if files.reaches_beyond(cut.size)? {
            let wanted = Regions::of_bytes(cut.size, end.saturating_sub(cut.size));
            Some(self.intents.begin(object.id, wanted)?)
        } else {
            None
        };
        self.generations.note_change();
        self.move_if_prepared(object, state, cut.sequence)?;
        let Some(files) = &mut state.files else { return Ok(()) };
        let result = files.cut(cut.size, cut.sequence);
        object.header_changed();
        result
    }

    /// Locks an object for reading, and applies due truncations.
    fn settled<'a>(
        &self,
        object: &'a Object,
        sender: Sender<'_>,
    ) -> Result<RwLockReadGuard<'a, ObjectState>, ChunkError> {
        let mut state = object.state.read();
        let sequence = state.files.as_ref().map_or(0, |files| files.truncate_sequence());
        let is_settled = match sender {
            Sender::Knows(truncates) => newest(truncates) == sequence,
            Sender::Remembers(_) | Sender::Levels | Sender::Refills => true,
        };
        if !state.loaded || !is_settled {
            drop(state);
            state = RwLockWriteGuard::downgrade(self.settled_to_change(object, sender, false)?);
        }
        refuse_unusable(&state, sender)?;
        if state.purged { Err(ChunkError::Purged) } else { Ok(state) }
    }

    fn timed_sync(&self, object: &Object, scope: Scope) -> Result<(), ChunkError> {
        let begun = Instant::now();
        let result = object.sync(&*self.disk, scope);
        metrics::histogram!("ministry_storage_sync_seconds").record(begun.elapsed());
        result
    }
}

fn refuse_unusable(state: &ObjectState, sender: Sender<'_>) -> Result<(), ChunkError> {
    match state.files.as_ref().and_then(BlockFiles::defect) {
        Some(_) if !matches!(sender, Sender::Refills) => Err(ChunkError::Damaged { block: 0 }),
        _ => Ok(()),
    }
}

fn newest(truncates: &[TruncateMark]) -> u64 {
    truncates.iter().map(|mark| mark.sequence).max().unwrap_or(0)
}

fn report_damage(block: u64) {
    metrics::counter!("ministry_storage_damaged_blocks_total").increment(1);
    tracing::error!(block, "a block is damaged and cannot be read");
}

fn check_range(offset: u64, length: usize) -> Result<(), ChunkError> {
    if length > REQUEST_BYTES_MAX {
        return Err(ChunkError::Invalid(format!("{length} bytes exceed the limit")));
    }
    match offset.checked_add(length as u64) {
        Some(end) if end <= FILE_BYTES_MAX => Ok(()),
        _ => Err(ChunkError::Invalid(format!("no file can have {length} bytes at {offset}"))),
    }
}

fn zeros(offset: u64, length: usize) -> ReadOut {
    padded(offset, Vec::new(), length)
}

fn padded(offset: u64, mut data: Vec<u8>, length: usize) -> ReadOut {
    data.resize(length, 0);
    let checksums = checksums::parts(offset, &data).map(crc32c::crc32c).collect();
    ReadOut { data: Bytes::from(data), checksums }
}
