//! How file systems differ in what a write costs, and in what `syncfs` proves.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_types::limits::BLOCK_BYTES;
use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

const ZFS: u32 = 0x2fc1_2fc1;
const BTRFS: u32 = 0x9123_683e;
const BCACHEFS: u32 = 0xca45_1a4e;
const NILFS: u32 = 0x3434;

/// The type of a file system, as `statfs` names it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FileSystem(u32);

impl FileSystem {
    pub(super) fn of(folder: &File) -> FileSystem {
        FileSystem(rustix::fs::fstatfs(folder).map_or(0, |found| found.f_type as u32))
    }

    pub(super) fn copies_on_write(self) -> bool {
        matches!(self.0, BTRFS | ZFS | BCACHEFS | NILFS)
    }

    /// Syncs the whole file system of a folder.
    pub(super) fn sync(self, folder: &File) -> io::Result<()> {
        // Linux reports writeback errors here since 5.8.
        rustix::fs::syncfs(folder)?;
        if self.0 == ZFS {
            // Older versions skip a suspended pool, and report success. A change fails there, or waits until it resumes.
            touch(folder)?;
            rustix::fs::syncfs(folder)?;
        }
        // Older kernels report a failed journal only to `fsync`.
        folder.sync_all()
    }
}

fn touch(folder: &File) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    match rustix::fs::futimens(folder, &times).map_err(io::Error::from) {
        // ZFS looks for space only in a pool that works.
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        result => result,
    }
}

/// The blocks written since the last sync of a disk that copies on write. `statfs` may still call their space free.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    written: AtomicU64,
    synced: AtomicU64,
}

impl Unsynced {
    pub(super) fn add(&self, offset: u64, length: u64) {
        let block = BLOCK_BYTES as u64;
        self.written.fetch_add((offset % block + length).next_multiple_of(block), Ordering::AcqRel);
    }

    pub(super) fn bytes(&self) -> u64 {
        let synced = self.synced.load(Ordering::Acquire);
        self.written.load(Ordering::Acquire) - synced
    }

    /// Runs a sync, and forgets what was written before it.
    pub(super) fn cover(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let written = self.written.load(Ordering::Acquire);
        sync()?;
        self.synced.fetch_max(written, Ordering::AcqRel);
        Ok(())
    }
}
