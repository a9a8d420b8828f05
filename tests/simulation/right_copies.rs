//! Checks that no node destroys the last right copy of a block, at the call of its disk that would do so.
//!
//! A scenario *promises* the bytes of a file when they are synced or in a snapshot. From then on, each of their blocks
//! must be in the file's object or in one of its shadows, at some node. The folder `spoiled` does not count, because
//! no read finds it.

use std::backtrace::Backtrace;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use ministry_storage::chunk_store::{data_path, is_zero, object_of_file};
use ministry_storage::disk::{Job, WriteFailure};
use ministry_storage::{Disk, DiskFile, MemoryDisk, SpaceReservation, Usage};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{InodeId, ObjectId};
use parking_lot::Mutex;

use crate::trace;

const EVERYTHING: Range<u64> = 0..u64::MAX;

struct Promise {
    object: ObjectId,
    name: String,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct State {
    disks: BTreeMap<usize, MemoryDisk>,
    promises: BTreeMap<InodeId, Vec<Promise>>,
    /// The paths of the fragments that nodes have deleted since the last look.
    deleted_fragments: Vec<String>,
}

/// The promised bytes, and the disks that must have them. Clones share both.
#[derive(Clone, Default)]
pub struct RightCopies(Arc<Mutex<State>>);

impl fmt::Debug for RightCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RightCopies")
    }
}

impl RightCopies {
    /// Returns the disk that the store of a node must use.
    pub fn watch(&self, node: usize, disk: &MemoryDisk) -> Arc<dyn Disk> {
        self.0.lock().disks.insert(node, disk.clone());
        Arc::new(WatchedDisk { inner: disk.clone(), copies: self.clone() })
    }

    pub fn take_deleted_fragments(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().deleted_fragments)
    }

    /// Promises the bytes of a file that has only this object.
    pub fn promise(&self, object: ObjectId, name: &str, bytes: &[u8]) {
        let promise = Promise { object, name: name.to_owned(), bytes: bytes.to_vec() };
        self.0.lock().promises.entry(object.inode).or_default().push(promise);
        self.check(object.inode, EVERYTHING, "the sync");
    }

    /// Withdraws a promise, before its bytes are changed or their snapshot is deleted.
    pub fn withdraw(&self, inode: InodeId, name: &str) {
        self.0.lock().promises.entry(inode).or_default().retain(|promise| promise.name != name);
    }

    /// Checks all promises.
    pub fn check_all(&self, cause: &str) {
        let inodes = Vec::from_iter(self.0.lock().promises.keys().copied());
        inodes.into_iter().for_each(|inode| self.check(inode, EVERYTHING, cause));
    }

    fn check_path(&self, path: &str, bytes: Range<u64>, call: &str) {
        let name = path.rsplit('/').next().filter(|name| name.ends_with(".data"));
        if let Some(object) = name.and_then(object_of_file) {
            let kind = if object.inode.is_shadow() { "a shadow" } else { "the object" };
            self.check(object.inode.file(), bytes, format_args!("{call} of {kind}"));
        }
    }

    fn check(&self, inode: InodeId, bytes: Range<u64>, cause: impl fmt::Display) {
        let State { disks, promises, .. } = &mut *self.0.lock();
        let Some(promises) = promises.get_mut(&inode) else { return };
        let Some(object) = promises.first().map(|promise| promise.object) else { return };
        let live = open_all(disks, |_| vec![object]);
        // To list the folders takes long.
        let shadows = LazyCell::new(|| open_all(disks, |disk| shadows_of(disk, object).collect()));
        promises.retain(|Promise { name, bytes: promised, .. }| {
            let mut blocks = (0..).step_by(BLOCK_BYTES).zip(promised.chunks(BLOCK_BYTES));
            let Some((offset, _)) = blocks.find(|(offset, block)| {
                (*offset < bytes.end && bytes.start < offset + BLOCK_BYTES as u64)
                    && !is_zero(block)
                    && !has_copy(&live, *offset, block)
                    && !has_copy(&shadows, *offset, block)
            }) else {
                return true;
            };
            let (block, host) = (offset / BLOCK_BYTES as u64, trace::host());
            trace::breach(format_args!(
                "{name} loses its last right copy by {cause} ({host}, inode {inode}, block {block})"
            ));
            note_callers();
            false
        });
    }
}

/// Opens the data files of some objects of each disk.
fn open_all(
    disks: &BTreeMap<usize, MemoryDisk>,
    objects: impl Fn(&MemoryDisk) -> Vec<ObjectId>,
) -> Vec<Arc<dyn DiskFile>> {
    let all = disks.values().flat_map(|disk| objects(disk).into_iter().map(move |of| (disk, of)));
    all.filter_map(|(disk, object)| disk.open(&data_path(object), false).ok()?).collect()
}

fn has_copy(files: &[Arc<dyn DiskFile>], offset: u64, block: &[u8]) -> bool {
    files.iter().any(|file| {
        let mut found = Vec::new();
        drop(file.read_into(&mut found, offset, block.len()));
        found.resize(block.len(), 0);
        found == block
    })
}

/// Returns the shadows of an object that have a file of data on a disk.
pub fn shadows_of(disk: &MemoryDisk, object: ObjectId) -> impl Iterator<Item = ObjectId> + use<> {
    let path = data_path(object);
    let (folder, _) = path.rsplit_once('/').expect("an object is in a folder");
    let names = disk.list(folder).expect("a disk in memory can be listed").into_iter();
    let all = names.filter(|name| name.ends_with(".data")).filter_map(|name| object_of_file(&name));
    all.filter(move |other| other.inode.is_shadow() && other.inode.file() == object.inode)
}

/// Adds the functions of the product that have led here to the trace.
fn note_callers() {
    let stack = Backtrace::force_capture().to_string();
    let functions = stack.lines().filter_map(|line| Some(line.split_once(": ")?.1));
    for function in functions.filter(|name| name.trim_start_matches('<').starts_with("ministry")) {
        trace::note(format_args!("called by {function}"));
    }
}

#[derive(Debug)]
struct WatchedDisk {
    inner: MemoryDisk,
    copies: RightCopies,
}

impl Disk for WatchedDisk {
    fn open(&self, path: &str, create: bool) -> io::Result<Option<Arc<dyn DiskFile>>> {
        Ok(self.inner.open(path, create)?.map(|inner| -> Arc<dyn DiskFile> {
            Arc::new(WatchedFile { inner, path: path.to_owned(), copies: self.copies.clone() })
        }))
    }

    fn remove(&self, path: &str) -> io::Result<bool> {
        let result = self.inner.remove(path);
        self.copies.check_path(path, EVERYTHING, "a removal");
        if path.starts_with("fragments/") {
            self.copies.0.lock().deleted_fragments.push(path.to_owned());
        }
        result
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let result = self.inner.rename(from, to);
        for path in [from, to] {
            self.copies.check_path(path, EVERYTHING, "a rename");
        }
        result
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }

    fn do_at_once(&self, jobs: Vec<Job<'_>>) {
        self.inner.do_at_once(jobs);
    }

    fn usage(&self) -> io::Result<Usage> {
        self.inner.usage()
    }

    fn reserve_space(&self, bytes: u64) -> io::Result<Option<SpaceReservation>> {
        self.inner.reserve_space(bytes)
    }
}

#[derive(Debug)]
struct WatchedFile {
    inner: Arc<dyn DiskFile>,
    path: String,
    copies: RightCopies,
}

impl DiskFile for WatchedFile {
    fn write_at(&self, data: &[u8], offset: u64) -> Result<(), WriteFailure> {
        let result = self.inner.write_at(data, offset);
        self.copies.check_path(&self.path, offset..offset + data.len() as u64, "an overwrite");
        result
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        let result = self.inner.set_size(size);
        self.copies.check_path(&self.path, size..u64::MAX, "a cut");
        result
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        let result = self.inner.punch(offset, length);
        self.copies.check_path(&self.path, offset..offset.saturating_add(length), "a punch");
        result
    }

    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64, length: usize) -> io::Result<()> {
        self.inner.read_into(buffer, offset, length)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.inner.reserve(offset, length)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn next_data(&self, from: u64) -> io::Result<Option<u64>> {
        self.inner.next_data(from)
    }

    fn allocated(&self) -> io::Result<u64> {
        self.inner.allocated()
    }
}
