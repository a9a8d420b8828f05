//! The disk interface of the chunk store, and its implementation on a real file system.
//!
//! The trait is small so that [`crate::memory_disk::MemoryDisk`] can implement it for simulations.
//! All calls block.
//!
//! # Invariants
//!
//! File data is durable only after [`DiskFile::sync`]. A created, removed or renamed name is
//! durable only after [`Disk::sync_dir`] of its folder. [`Disk::sync_all`] makes both durable. A
//! failed sync must not be retried, because the kernel may have marked pages clean that it could
//! not write.
//!
//! Paths are relative to the root of the disk, with `/` as separator.

mod file_system;

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ministry_types::limits::{DISK_RESERVE_BYTES_MAX, DISK_RESERVE_PART};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;

use file_system::{FileSystem, Unsynced};

/// Number of inodes that file data leaves free, because the logs and the state need new files too.
const RESERVED_INODES_MAX: u64 = 1024;

/// Disk usage of the file system that contains a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Size of the file system in bytes.
    pub total: u64,
    /// Free bytes, including those reserved for the super-user.
    pub free: u64,
    /// Bytes that this process may still allocate. If few inodes are left, that is at most the reserve.
    pub available: u64,
    /// Device number. Folders with the same number share their space.
    pub device: u64,
}

impl Usage {
    /// Returns the bytes that file data leaves free for the logs and the state of the node.
    pub fn reserve(&self) -> u64 {
        (self.total / DISK_RESERVE_PART).min(DISK_RESERVE_BYTES_MAX)
    }

    /// Returns the bytes that file data may still use.
    pub fn available_for_files(&self) -> u64 {
        self.available.saturating_sub(self.reserve())
    }

    /// Returns the bytes that a step may use which frees file data. They include a quarter of the reserve.
    pub fn available_for_freeing(&self) -> u64 {
        self.available.saturating_sub(self.reserve() / 4 * 3)
    }
}

/// A function that waits for the disk.
pub type Job<'a> = Box<dyn FnOnce() + Send + 'a>;

/// A folder tree on one disk.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Opens a regular file for reading and writing. If it is missing, creates it if `create` is
    /// set, and returns `None` otherwise.
    fn open(&self, path: &str, create: bool) -> io::Result<Option<Arc<dyn DiskFile>>>;

    /// Creates a folder, if it does not exist.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// Removes a file and frees its space, even if it has other hard links. Returns `false` if it did not exist.
    fn remove(&self, path: &str) -> io::Result<bool>;

    /// Renames a file within its folder, and replaces the target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Returns the sorted names in a folder, or no names if the folder does not exist.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;

    /// Returns whether a file or folder exists.
    fn exists(&self, path: &str) -> io::Result<bool>;

    /// Makes the names in a folder durable. `""` is the root.
    fn sync_dir(&self, path: &str) -> io::Result<()>;

    /// Syncs the whole file system: data, sizes and names, written by any program before the call.
    /// Fails if a write has failed since the last call, even to a file that is closed by now.
    fn sync_all(&self) -> io::Result<()>;

    /// Runs jobs concurrently, and returns when all are done.
    fn do_at_once(&self, jobs: Vec<Job<'_>>);

    /// Returns the disk usage.
    fn usage(&self) -> io::Result<Usage>;

    /// Reserves space for file data, beside the reserve of the disk and earlier reservations.
    /// Returns `None` if there is not enough. Another program can still use the space first. Then the
    /// write itself fails.
    fn reserve_space(&self, bytes: u64) -> io::Result<Option<SpaceReservation>>;

    /// Returns whether an overwrite needs new space.
    fn copies_on_write(&self) -> bool {
        false
    }
}

/// Space for a planned write. It counts as used until this value is dropped.
#[derive(Debug)]
pub struct SpaceReservation {
    claims: Arc<Claims>,
    bytes: u64,
}

/// All reservations on a disk.
#[derive(Debug, Default)]
struct Claims {
    bytes: AtomicU64,
    /// Held by the one caller that waits for the others.
    waiting: Mutex<()>,
}

/// Pause between two looks of a caller that waits for other reservations.
const CLAIM_PAUSE: Duration = Duration::from_millis(1);
/// How long a caller waits for other reservations. A busy disk needs seconds to allocate a chunk, and is not full therefore.
const CLAIM_PATIENCE: Duration = Duration::from_secs(30);

impl SpaceReservation {
    /// Reserves `bytes`, if `look` returns enough available space. Bytes that others have reserved
    /// and already written count twice. So if the space is missing only because of them, waits until
    /// they are done.
    fn make(
        claims: &Arc<Claims>,
        bytes: u64,
        look: impl Fn() -> io::Result<u64>,
    ) -> io::Result<Option<SpaceReservation>> {
        if let Ok(claim) = SpaceReservation::try_make(claims, bytes, &look)? {
            return Ok(Some(claim));
        }
        let _only_one_waits = claims.waiting.lock();
        let begun = Instant::now();
        loop {
            match SpaceReservation::try_make(claims, bytes, &look)? {
                Ok(claim) => return Ok(Some(claim)),
                Err(others) if others == 0 || begun.elapsed() > CLAIM_PATIENCE => return Ok(None),
                Err(_) if bytes > look()? => return Ok(None),
                Err(_) => std::thread::sleep(CLAIM_PAUSE),
            }
        }
    }

    /// Returns the bytes that others have reserved if there is not enough space.
    fn try_make(
        claims: &Arc<Claims>,
        bytes: u64,
        look: impl Fn() -> io::Result<u64>,
    ) -> io::Result<Result<SpaceReservation, u64>> {
        // Before the look, so that concurrent calls see each other.
        let others = claims.bytes.fetch_add(bytes, Ordering::AcqRel);
        let claim = SpaceReservation { claims: Arc::clone(claims), bytes };
        let fits = others.saturating_add(bytes) <= look()?;
        Ok(if fits { Ok(claim) } else { Err(others) })
    }

    /// Returns a reservation on a disk without a limit.
    pub(crate) fn unbounded() -> SpaceReservation {
        SpaceReservation { claims: Arc::default(), bytes: 0 }
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.claims.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// A partial write.
#[derive(Debug)]
pub struct WriteFailure {
    /// Bytes that were written.
    pub written: usize,
    /// Why the write stopped.
    pub error: io::Error,
}

/// An open regular file. Ranges without data are holes.
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Appends `length` bytes from `offset` to `buffer`. Appends fewer only at the end of the file.
    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64, length: usize) -> io::Result<()>;

    /// Writes all of `data` at `offset`.
    fn write_at(&self, data: &[u8], offset: u64) -> Result<(), WriteFailure>;

    /// Returns the size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Truncates or extends the file. The extension reads as zeros.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Allocates space for a range, so that later writes to it need none. Existing data stays, and
    /// the rest reads as zeros. Extends the file to the end of the range. After a failure, a part
    /// of the range may be allocated.
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Fills a range with zeros, and releases its space where possible. The size stays.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Starts writeback of a range, without waiting. This is only a hint: durability still needs a
    /// sync, which also reports errors.
    fn start_writing_out(&self, _offset: u64, _length: u64) {}

    /// Makes content and size durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;

    /// Returns the offset of the first data at or after `from`, or `None`.
    fn next_data(&self, from: u64) -> io::Result<Option<u64>>;

    /// Returns the allocated bytes.
    fn allocated(&self) -> io::Result<u64>;
}

/// Returns the folder of a path, or `""` at the root.
pub(crate) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// A folder of a real file system.
#[derive(Debug, Clone)]
pub struct RealDisk {
    root: PathBuf,
    /// The root folder, open since the start: for each open file, the kernel tracks which errors it
    /// has already reported.
    root_folder: Option<Arc<File>>,
    /// Sum of all reservations.
    claims: Arc<Claims>,
    file_system: FileSystem,
    unsynced: Arc<Unsynced>,
}

impl RealDisk {
    /// Returns a disk with the existing folder `root` as its root.
    pub fn new(root: &Path) -> RealDisk {
        let root_folder = File::open(root).ok().map(Arc::new);
        let file_system = root_folder.as_deref().map(FileSystem::of).unwrap_or_default();
        RealDisk {
            root: root.to_owned(),
            root_folder,
            claims: Arc::default(),
            file_system,
            unsynced: Arc::default(),
        }
    }

    /// Returns the bytes that file data can surely use. Before it answers less than `wanted`, it lets the file system
    /// count the unsynced writes, because they may have freed as much as they took.
    fn room(&self, wanted: u64) -> io::Result<u64> {
        let look = || {
            let unsynced = self.unsynced.bytes();
            self.usage().map(|usage| usage.available_for_files().saturating_sub(unsynced))
        };
        let room = look()?;
        if room >= wanted || self.unsynced.bytes() == 0 {
            return Ok(room);
        }
        // With its own descriptor, so that `sync_all` learns of a failure too.
        let root = File::open(&self.root)?;
        count_sync();
        // A failed sync has lost data whatever its reason, so it must not look like a full disk.
        self.unsynced.cover(|| Ok(rustix::fs::syncfs(root).map_err(|_| Errno::IO)?))?;
        look()
    }

    fn full(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(path) }
    }
}

/// Returns the disk usage of the file system that contains `folder`, from `statvfs`.
pub fn usage_of(folder: &Path) -> io::Result<Usage> {
    let room = rustix::fs::statvfs(folder)?;
    let device = rustix::fs::stat(folder)?.st_dev;
    let mut usage = Usage {
        total: room.f_blocks.saturating_mul(room.f_frsize),
        free: room.f_bfree.saturating_mul(room.f_frsize),
        available: room.f_bavail.saturating_mul(room.f_frsize),
        device,
    };
    // A file system without a limit of inodes reports a total of 0.
    let reserved_inodes = (room.f_files / DISK_RESERVE_PART).min(RESERVED_INODES_MAX);
    if room.f_favail < reserved_inodes / 4 * 3 {
        usage.available -= usage.available_for_freeing();
    } else if room.f_favail < reserved_inodes {
        usage.available -= usage.available_for_files();
    }
    Ok(usage)
}

impl Disk for RealDisk {
    fn open(&self, path: &str, create: bool) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(create).truncate(false);
        let unsynced = self.copies_on_write().then(|| Arc::clone(&self.unsynced));
        match options.open(self.full(path)) {
            Ok(file) => Ok(Some(Arc::new(RealFile { file, unsynced }))),
            Err(error) if !create && error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        match std::fs::create_dir(self.full(path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    fn remove(&self, path: &str) -> io::Result<bool> {
        use std::os::unix::fs::MetadataExt;
        let path = self.full(path);
        let is_linked = path.metadata().is_ok_and(|file| file.nlink() > 1);
        let linked =
            is_linked.then(|| std::fs::File::options().write(true).open(&path)).transpose()?;
        match std::fs::remove_file(path) {
            Ok(()) => linked.map_or(Ok(()), |file| file.set_len(0)).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.full(from), self.full(to))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let entries = match std::fs::read_dir(self.full(path)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut names = Vec::new();
        for entry in entries {
            // Names that are not UTF-8 are not from Ministry.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.full(path).try_exists()
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        count_sync();
        File::open(self.full(path))?.sync_all()
    }

    fn sync_all(&self) -> io::Result<()> {
        count_sync();
        let root = self.root_folder.as_ref().ok_or(io::ErrorKind::NotFound)?;
        self.unsynced.cover(|| self.file_system.sync(root))
    }

    /// Uses one thread per job, so that one journal commit of the file system covers all of them.
    fn do_at_once(&self, jobs: Vec<Job<'_>>) {
        let others = jobs.len().saturating_sub(1);
        let jobs = Mutex::new(jobs);
        let work = || {
            loop {
                let Some(job) = jobs.lock().pop() else { return };
                job();
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..others {
                let thread = std::thread::Builder::new().stack_size(JOB_STACK_BYTES);
                // If the thread cannot start, this one runs its job too.
                let _ = thread.spawn_scoped(scope, work);
            }
            work();
        });
    }

    fn usage(&self) -> io::Result<Usage> {
        usage_of(&self.root)
    }

    fn reserve_space(&self, bytes: u64) -> io::Result<Option<SpaceReservation>> {
        SpaceReservation::make(&self.claims, bytes, || self.room(bytes))
    }

    fn copies_on_write(&self) -> bool {
        self.file_system.copies_on_write()
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    /// Only if the disk copies on write.
    unsynced: Option<Arc<Unsynced>>,
}

/// Counts a sync.
fn count_sync() {
    metrics::counter!("ministry_storage_syncs_total").increment(1);
}

/// A sync needs little stack.
const JOB_STACK_BYTES: usize = 256 << 10;
/// Bytes per step of a long operation.
const STEP_BYTES: usize = 1 << 20;

impl RealFile {
    fn in_steps(
        &self,
        offset: u64,
        length: u64,
        mut step: impl FnMut(u64, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < length {
            let count = (length - done).min(STEP_BYTES as u64);
            step(offset + done, count as usize)?;
            done += count;
        }
        Ok(())
    }
}

/// Calls `fallocate`, and repeats it after `EINTR`.
fn fallocate(file: &File, flags: FallocateFlags, offset: u64, length: u64) -> Result<(), Errno> {
    loop {
        match rustix::fs::fallocate(file, flags, offset, length) {
            Err(Errno::INTR) => {}
            result => return result,
        }
    }
}

impl DiskFile for RealFile {
    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64, length: usize) -> io::Result<()> {
        let target = buffer.len() + length;
        buffer.reserve_exact(length);
        let mut offset = offset;
        while buffer.len() < target {
            let wanted = target - buffer.len();
            // The spare capacity may be larger than `wanted`. Excess bytes are truncated below.
            let room = rustix::buffer::spare_capacity(buffer);
            let got = match rustix::io::pread(&self.file, room, offset) {
                Ok(0) => return Ok(()),
                Ok(got) => got,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            if got > wanted {
                buffer.truncate(target);
            }
            offset += got as u64;
        }
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> Result<(), WriteFailure> {
        let mut written = 0;
        while let Some(rest) = data.get(written..).filter(|rest| !rest.is_empty()) {
            match rustix::io::pwrite(&self.file, rest, offset + written as u64) {
                Ok(0) => {
                    return Err(WriteFailure { written, error: io::ErrorKind::WriteZero.into() });
                }
                Ok(count) => written += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(WriteFailure { written, error: error.into() }),
            }
        }
        if let Some(unsynced) = &self.unsynced {
            unsynced.add(offset, data.len() as u64);
        }
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstat(&self.file)?.st_size.max(0) as u64)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        Ok(rustix::fs::ftruncate(&self.file, size)?)
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        match fallocate(&self.file, FallocateFlags::empty(), offset, length) {
            Err(Errno::OPNOTSUPP) => {
                // Without `fallocate`, write back what the range contains, which allocates its
                // space.
                let mut bytes = Vec::new();
                self.in_steps(offset, length, |at, count| {
                    bytes.clear();
                    self.read_into(&mut bytes, at, count)?;
                    bytes.resize(count, 0);
                    self.write_at(&bytes, at).map_err(|failure| failure.error)
                })
            }
            result => Ok(result?),
        }
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match fallocate(&self.file, flags, offset, length) {
            Err(Errno::OPNOTSUPP) => {
                // Without hole punching, write zeros and keep the space.
                let length = self.size()?.saturating_sub(offset).min(length);
                let zeros = vec![0; STEP_BYTES.min(length as usize)];
                self.in_steps(offset, length, |at, count| {
                    let zeros = zeros.get(..count).unwrap_or(&zeros);
                    self.write_at(zeros, at).map_err(|failure| failure.error)
                })
            }
            result => Ok(result?),
        }
    }

    fn start_writing_out(&self, offset: u64, length: u64) {
        let flags = libc::SYNC_FILE_RANGE_WRITE;
        let (offset, length) = (offset.cast_signed(), length.cast_signed());
        // SAFETY: the descriptor is open, and the call gets no memory. Without the flags that wait,
        // it neither reports nor clears writeback errors.
        let _ = unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset, length, flags) };
    }

    fn sync(&self) -> io::Result<()> {
        // Not retried after an interruption. Linux does not interrupt fdatasync, and a second call
        // could succeed although the first lost data.
        count_sync();
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    fn next_data(&self, from: u64) -> io::Result<Option<u64>> {
        // No code uses the position of the file, because all reads and writes pass an offset.
        match rustix::fs::seek(&self.file, SeekFrom::Data(from)) {
            Ok(offset) => Ok(Some(offset)),
            Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstat(&self.file)?.st_blocks.max(0) as u64 * 512)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_a_disk_is_kept_from_files_and_no_more_than_a_gibibyte() {
        let disk = |total: u64, available| Usage { total, free: available, available, device: 1 };
        let small = disk(1000 << 20, 300 << 20);
        assert_eq!((small.reserve(), small.available_for_files()), (100 << 20, 200 << 20));
        let large = disk(1 << 40, 3 << 30);
        assert_eq!((large.reserve(), large.available_for_files()), (1 << 30, 2 << 30));
        assert_eq!(disk(1 << 40, 1 << 29).available_for_files(), 0);
    }

    #[test]
    fn what_is_claimed_counts_as_taken_until_it_is_done() {
        let claims = Arc::default();
        let claim = |bytes| SpaceReservation::make(&claims, bytes, || Ok(100)).unwrap();
        let first = claim(60).unwrap();
        let begun = Instant::now();
        assert!(claim(101).is_none());
        assert!(begun.elapsed() < CLAIM_PATIENCE, "nobody waits for what never fits");
        std::thread::scope(|scope| {
            let second = scope.spawn(|| claim(41));
            std::thread::sleep(Duration::from_millis(20));
            drop(first);
            assert!(second.join().unwrap().is_some(), "it waits for the first one");
        });
        assert_eq!(claims.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn more_than_the_disk_has_finds_no_room() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        let usage = disk.usage().unwrap();
        assert!(disk.reserve_space(usage.available_for_files() / 2).unwrap().is_some());
        assert!(disk.reserve_space(usage.total).unwrap().is_none());
    }

    #[test]
    fn a_sparse_file_reads_zeros_in_its_holes_and_ends_where_it_was_cut() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        assert!(disk.open("a", false).unwrap().is_none());
        let file = disk.open("a", true).unwrap().unwrap();
        file.write_at(b"tail", 1 << 20).unwrap();
        let mut buffer = vec![9];
        file.read_into(&mut buffer, (1 << 20) - 2, 100).unwrap();
        assert_eq!(buffer, [9, 0, 0, b't', b'a', b'i', b'l']);
        assert!(file.next_data(0).unwrap().unwrap() > 0);
        file.set_size(10).unwrap();
        assert_eq!(file.size().unwrap(), 10);
        assert_eq!(file.next_data(10).unwrap(), None);
        let mut buffer = Vec::with_capacity(4096);
        file.write_at(&[7; 64], 0).unwrap();
        file.read_into(&mut buffer, 0, 16).unwrap();
        assert_eq!(buffer, [7; 16]);
        file.sync().unwrap();
        disk.sync_dir("").unwrap();
    }

    #[test]
    fn room_is_kept_and_given_back_without_touching_what_is_there() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        let file = disk.open("a", true).unwrap().unwrap();
        file.write_at(&[7; 10_000], 0).unwrap();
        file.reserve(4_096, 1 << 20).unwrap();
        assert_eq!(file.size().unwrap(), (1 << 20) + 4_096);
        assert!(file.allocated().unwrap() > 1 << 20);
        file.punch(5_000, 100).unwrap();
        file.punch(8_192, 2 << 20).unwrap();
        assert_eq!(file.size().unwrap(), (1 << 20) + 4_096);
        let mut buffer = Vec::new();
        file.read_into(&mut buffer, 0, 12_000).unwrap();
        let expected = [vec![7; 5_000], vec![0; 100], vec![7; 3_092], vec![0; 3_808]].concat();
        assert!(buffer == expected);
    }

    #[test]
    fn a_slow_allocation_does_not_make_the_disk_look_full() {
        let claims = Arc::default();
        let slow = SpaceReservation::make(&claims, 60, || Ok(100)).unwrap();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| SpaceReservation::make(&claims, 40, || Ok(40)).unwrap());
            std::thread::sleep(Duration::from_millis(1_500));
            drop(slow);
            assert!(next.join().unwrap().is_some());
        });
    }

    #[test]
    fn jobs_are_done_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(folder.path());
        let meeting = std::sync::Barrier::new(3);
        let job = || -> Job<'_> {
            Box::new(|| {
                meeting.wait();
            })
        };
        disk.do_at_once(vec![job(), job(), job()]);
        disk.do_at_once(Vec::new());
        disk.sync_all().unwrap();
    }

    #[test]
    fn room_is_asked_of_the_file_system() {
        let folder = tempfile::tempdir().unwrap();
        let usage = usage_of(folder.path()).unwrap();
        assert!(usage.total >= usage.free && usage.free >= usage.available && usage.total > 0);
    }
}
