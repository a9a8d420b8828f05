//! The lock and the sync state of each object, and the set of objects in use.
//!
//! An [`Object`] has the lock of an object, its open files, and what has changed since the last
//! sync. [`Objects`] keeps the files of recently used objects open.
//!
//! # Invariants
//!
//! An [`ObjectId`] has at most one [`Object`]. An object with unsynced changes never leaves the
//! set, because a new one would not know of them. Its files may be closed. Only [`Object::sync`]
//! waits for the disk.
//!
//! Code that needs both the turn and the lock of an object takes the turn first. A sync keeps the
//! turn while it waits for the disk, but must not hold the lock.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use ministry_types::{InodeId, ObjectId, ShardId};
use parking_lot::{Mutex, RwLock};

use super::ChunkError;
use super::block_files::{BlockFiles, OpenFiles};
use crate::disk::{Disk, Job};

/// Number of entries to search for a clean one.
const EVICTION_SCAN: usize = 32;
/// Maximum number of entries to close per new entry. More than one, so that a set above its
/// capacity shrinks.
const EVICTIONS_PER_USE: usize = 2;
/// Number of adjacent inodes whose objects share a folder, so that many new files of a directory
/// need few syncs of folders.
pub const FOLDER_INODES: u64 = 256;

/// Returns the two levels of folders for the objects of an inode.
pub(super) fn folder_parts(inode: InodeId) -> (u8, u8) {
    let [_, _, _, _, _, high, low, _] = inode.0.to_be_bytes();
    (high, low)
}

/// Returns the folder of an inode's objects.
pub(super) fn folder_path(inode: InodeId) -> String {
    let (high, low) = folder_parts(inode);
    format!("objects/{high:02x}/{low:02x}")
}

/// Returns the path of an object's files, without extension.
pub(super) fn object_path(object: ObjectId) -> String {
    let ObjectId { inode, shard } = object;
    format!("{}/{:016x}.{:04x}", folder_path(inode), inode.0, shard.0)
}

/// Returns the path of the file with an object's bytes, below the folder of the store.
pub fn data_path(object: ObjectId) -> String {
    format!("{}.data", object_path(object))
}

/// Makes the names in a folder durable.
pub(super) fn sync_folder(disk: &dyn Disk, path: &str) -> Result<(), ChunkError> {
    disk.sync_dir(path).map_err(|error| ChunkError::sync(path, &error))
}

/// Returns the object that a file belongs to.
pub fn object_of_file(name: &str) -> Option<ObjectId> {
    let name = name.strip_suffix(".data").or_else(|| name.strip_suffix(".sum"))?;
    let (inode, shard) = name.split_once('.')?;
    let inode = InodeId(u64::from_str_radix(inode, 16).ok()?);
    Some(ObjectId { inode, shard: ShardId(u32::from_str_radix(shard, 16).ok()?) })
}

/// Counts changes, and how many of them are synced.
#[derive(Debug, Default)]
struct Changes {
    made: AtomicU64,
    synced: AtomicU64,
}

impl Changes {
    fn add(&self) {
        self.made.fetch_add(1, Ordering::AcqRel);
    }

    fn made(&self) -> u64 {
        self.made.load(Ordering::Acquire)
    }

    fn note_synced(&self, made: u64) {
        self.synced.fetch_max(made, Ordering::AcqRel);
    }

    fn is_due(&self) -> bool {
        self.synced.load(Ordering::Acquire) < self.made()
    }
}

/// An object in use. See the module.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) id: ObjectId,
    pub(super) state: RwLock<ObjectState>,
    /// Changes of the data. Counted after each change, under the lock.
    bytes: Changes,
    /// Changes of data and checksums, for syncs of the whole disk.
    all: Changes,
    /// Changes of the header of the checksum file, which contains the truncate sequence.
    header: Changes,
    /// Changes of the file names.
    names: Changes,
    /// Whether the header is from an earlier process, whose sync may have failed. It must then be
    /// written again before a sync.
    header_is_old: AtomicBool,
    /// The count of `bytes` when the files were closed. Only a sync of the whole disk reports
    /// whether these changes could be written.
    closed_with: AtomicU64,
    /// Held during a sync, so that concurrent callers share one. Contains the error of a failed
    /// sync, because the kernel reports it only once.
    turn: Mutex<Option<ChunkError>>,
}

/// The state under the lock of an object.
#[derive(Debug, Default)]
pub(super) struct ObjectState {
    /// Whether the files were opened or are known to be missing.
    pub(super) loaded: bool,
    /// `None` if the files do not exist or are closed.
    pub(super) files: Option<BlockFiles>,
    /// Whether the object was purged.
    pub(super) purged: bool,
}

/// What a sync covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum Scope {
    /// The truncate sequence and the file names.
    Header,
    /// The same, and the data.
    Bytes,
    /// The same, and the checksums. The recovery then recomputes none of an intact block.
    Checksums,
}

/// The counts of changes at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    bytes: u64,
    all: u64,
    header: Option<u64>,
    names: u64,
}

impl Object {
    fn new(id: ObjectId) -> Object {
        Object {
            id,
            state: RwLock::default(),
            bytes: Changes::default(),
            all: Changes::default(),
            header: Changes::default(),
            names: Changes::default(),
            header_is_old: AtomicBool::new(false),
            closed_with: AtomicU64::new(0),
            turn: Mutex::default(),
        }
    }

    /// Records a change of the files. The caller holds the lock.
    pub(super) fn changed(&self) {
        self.bytes.add();
        self.all.add();
    }

    /// Records a change of the truncate sequence. The caller holds the lock.
    pub(super) fn header_changed(&self) {
        self.header_is_old.store(false, Ordering::Release);
        self.header.add();
        self.changed();
    }

    /// Records that a file was created, or is about to be.
    pub(super) fn made(&self) {
        self.names.add();
        self.changed();
    }

    /// Records that an opened file has a header, whose sync may have failed in an earlier process.
    /// Only the next sync of this object writes it again. The object may leave the set before that,
    /// because the next one finds the same.
    pub(super) fn found_header(&self) {
        self.header_is_old.store(true, Ordering::Release);
        self.header.add();
    }

    /// Returns whether this process has made no unsynced changes.
    pub(super) fn is_clean(&self) -> bool {
        !self.all.is_due()
    }

    fn is_due(&self, scope: Scope) -> bool {
        let bytes = scope >= Scope::Bytes && self.bytes.is_due();
        bytes || self.are_sums_due(scope) || self.names.is_due()
    }

    fn are_sums_due(&self, scope: Scope) -> bool {
        self.header.is_due() || (scope == Scope::Checksums && self.all.is_due())
    }

    /// Returns the present counts. Take them before a sync, because it may not cover later changes.
    fn now(&self) -> Moment {
        let header = self.header.made();
        Moment {
            bytes: self.bytes.made(),
            all: self.all.made(),
            header: (!self.header_is_old.load(Ordering::Acquire)).then_some(header),
            names: self.names.made(),
        }
    }

    /// Records a sync of the whole disk that began after `since`.
    fn disk_synced(&self, since: Moment) {
        self.bytes.note_synced(since.bytes);
        self.all.note_synced(since.all);
        self.names.note_synced(since.names);
        if let Some(header) = since.header {
            self.header.note_synced(header);
        }
    }

    /// Makes earlier changes durable. The caller has opened the files, if they exist.
    pub(super) fn sync(&self, disk: &dyn Disk, scope: Scope) -> Result<(), ChunkError> {
        if !self.is_due(scope) {
            return Ok(());
        }
        // Separate handles, so that writers need not wait for the disk behind this lock. They are taken in the turn,
        // because files are replaced in it.
        let files = || self.state.read().files.as_ref().map(BlockFiles::handles);
        self.in_turn(|| match files() {
            // The previous sync may have covered these changes.
            Some(files) if self.is_due(scope) => self.sync_files(disk, scope, &files),
            Some(_) => Ok(()),
            // The object was never written, or was purged.
            None => {
                self.disk_synced(self.now());
                Ok(())
            }
        })
    }

    /// Runs an action that syncs files of this object or changes its header. Only one runs at a
    /// time, and none after a failure. The caller does not hold the lock.
    pub(super) fn in_turn<T>(
        &self,
        action: impl FnOnce() -> Result<T, ChunkError>,
    ) -> Result<T, ChunkError> {
        let mut turn = self.turn.lock();
        if let Some(failed) = &*turn {
            return Err(failed.clone());
        }
        let result = action();
        if let Err(error @ ChunkError::Fatal(_)) = &result {
            *turn = Some(error.clone());
        }
        result
    }

    /// Syncs the files and their folder concurrently, because their order does not matter.
    fn sync_files(
        &self,
        disk: &dyn Disk,
        scope: Scope,
        files: &OpenFiles,
    ) -> Result<(), ChunkError> {
        if self.bytes.synced.load(Ordering::Acquire) < self.closed_with.load(Ordering::Acquire) {
            let now = self.now();
            disk.sync_all().map_err(|error| ChunkError::sync("the data folder", &error))?;
            self.disk_synced(now);
        }
        let now = self.now();
        let header = self.header.made();
        let folder = folder_path(self.id.inode);
        let (mut bytes_result, mut header_result, mut names_result) = (Ok(()), Ok(()), Ok(()));
        let mut jobs: Vec<Job<'_>> = Vec::new();
        if scope >= Scope::Bytes && self.bytes.is_due() {
            jobs.push(Box::new(|| bytes_result = files.sync_data()));
        }
        if self.header.is_due() {
            files.touch_header()?;
        }
        if self.are_sums_due(scope) {
            jobs.push(Box::new(|| header_result = files.sync_sums()));
        }
        if self.names.is_due() {
            jobs.push(Box::new(|| names_result = sync_folder(disk, &folder)));
        }
        disk.do_at_once(jobs);
        bytes_result.and(header_result).and(names_result)?;
        if scope >= Scope::Bytes {
            self.bytes.note_synced(now.bytes);
        }
        self.header.note_synced(header);
        self.names.note_synced(now.names);
        Ok(())
    }
}

/// All objects with unsynced changes, and the most recently used ones.
#[derive(Debug)]
pub(super) struct Objects {
    capacity: usize,
    held: Mutex<Held>,
}

#[derive(Debug)]
struct Entry {
    object: Arc<Object>,
    /// Time of the last use. `None` if the files were closed since.
    age: Option<u64>,
}

#[derive(Debug, Default)]
struct Held {
    by_id: HashMap<ObjectId, Entry>,
    by_age: BTreeMap<u64, ObjectId>,
    age: u64,
}

impl Held {
    fn used(&mut self, id: ObjectId) -> Arc<Object> {
        self.age += 1;
        let entry = self
            .by_id
            .entry(id)
            .or_insert_with(|| Entry { object: Arc::new(Object::new(id)), age: None });
        if let Some(before) = entry.age.replace(self.age) {
            self.by_age.remove(&before);
        }
        self.by_age.insert(self.age, id);
        Arc::clone(&entry.object)
    }

    /// Closes the files of an unused object. Prefers a clean one among the oldest, and removes it
    /// from the set. The caller drops the result outside of the lock.
    fn close_one(&mut self) -> Option<(Option<BlockFiles>, Option<Entry>)> {
        let idle = |(age, id): (&u64, &ObjectId)| {
            let object = &self.by_id.get(id)?.object;
            (Arc::strong_count(object) == 1).then(|| (*age, *id, object.is_clean()))
        };
        let mut oldest = self.by_age.iter().take(EVICTION_SCAN).filter_map(idle);
        let first = oldest.next()?;
        let clean = std::iter::once(first).chain(oldest).find(|(_, _, is_clean)| *is_clean);
        let (age, id, is_clean) = clean.unwrap_or(first);
        self.by_age.remove(&age);
        if is_clean {
            return Some((None, self.by_id.remove(&id)));
        }
        let entry = self.by_id.get_mut(&id)?;
        entry.age = None;
        let object = &entry.object;
        // No other code has a reference, and the set is locked.
        let mut state = object.state.write();
        state.loaded = false;
        object.closed_with.store(object.bytes.made(), Ordering::Release);
        Some((state.files.take(), None))
    }
}

impl Objects {
    /// Returns a set that keeps the files of about `capacity` objects open. Objects in use may
    /// exceed it.
    pub(super) fn new(capacity: usize) -> Objects {
        Objects { capacity: capacity.max(1), held: Mutex::default() }
    }

    /// Returns an object.
    pub(super) fn get(&self, id: ObjectId) -> Arc<Object> {
        let object = self.held.lock().used(id);
        for _ in 0..EVICTIONS_PER_USE {
            let mut held = self.held.lock();
            if held.by_age.len() <= self.capacity {
                break;
            }
            let closed = held.close_one();
            drop(held);
            if closed.is_none() {
                break;
            }
        }
        object
    }

    /// Returns an object, if it is in the set. Others have nothing to sync.
    pub(super) fn get_held(&self, id: ObjectId) -> Option<Arc<Object>> {
        let is_held = self.held.lock().by_id.contains_key(&id);
        is_held.then(|| self.get(id))
    }

    /// Syncs the disk, and records what it covers for each object.
    pub(super) fn sync_all(&self, disk: &dyn Disk) -> Result<(), ChunkError> {
        // Weak references, so that files can be closed during the sync.
        let unclean: Vec<(Weak<Object>, Moment)> = {
            let held = self.held.lock();
            let objects = held.by_id.values().map(|entry| &entry.object);
            let unclean = objects.filter(|object| !object.is_clean());
            unclean.map(|object| (Arc::downgrade(object), object.now())).collect()
        };
        disk.sync_all().map_err(|error| ChunkError::sync("the data folder", &error))?;
        for (object, moment) in unclean {
            if let Some(object) = object.upgrade() {
                object.disk_synced(moment);
            }
        }
        let is_needed = |entry: &mut Entry| {
            entry.age.is_some() || Arc::strong_count(&entry.object) > 1 || !entry.object.is_clean()
        };
        self.held.lock().by_id.retain(|_, entry| is_needed(entry));
        Ok(())
    }
}
