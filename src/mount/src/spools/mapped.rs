//! A spool's file, mapped into memory. A store there needs no system call, and the kernel has it at once.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::spool::{SPOOL_BYTES, SpoolMemory};
use rustix::fs::{FallocateFlags, IFlags};
use rustix::mm::{MapFlags, ProtFlags};

use super::bus_errors;

/// Shortest interval between two checks of the disk.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Mapped {
    file: Arc<File>,
    start: *mut u8,
    has_failed: Arc<AtomicBool>,
    mapped_at: Instant,
    /// The number of the last [`PROBE_INTERVAL`] with a check.
    probed: AtomicU64,
}

fn report_failure() {
    tracing::error!(
        "the disk of the spool has failed or is full, so each close now waits for the cluster"
    );
}

fn give_up(has_failed: &AtomicBool) {
    if !has_failed.swap(true, Ordering::SeqCst) {
        report_failure();
    }
}

// SAFETY: the mapping is only written, and a spool gives each byte to one thread at a time.
unsafe impl Send for Mapped {}
// SAFETY: as above.
unsafe impl Sync for Mapped {}

impl Mapped {
    /// Gives the file all its blocks first, because a store that finds the disk full would fail.
    pub fn new(file: File) -> io::Result<Mapped> {
        // Btrfs would need new blocks for each write-back. Other file systems refuse the flag.
        let _or_it_is_not_needed = rustix::fs::ioctl_getflags(&file)
            .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW));
        // On a full disk, XFS also refuses blocks that the file already has.
        let found = file.metadata()?;
        if found.len().min(found.blocks() * 512) < SPOOL_BYTES as u64 {
            rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, SPOOL_BYTES as u64)?;
        }
        bus_errors::install_handler();
        let (anywhere, access) = (std::ptr::null_mut(), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: the kernel chooses an unused address.
        let start =
            unsafe { rustix::mm::mmap(anywhere, SPOOL_BYTES, access, MapFlags::SHARED, &file, 0) }?;
        Ok(Mapped {
            file: Arc::new(file),
            start: start.cast(),
            has_failed: Arc::default(),
            mapped_at: Instant::now(),
            probed: AtomicU64::new(0),
        })
    }

    /// A store to a page that is already dirty succeeds on a failed file system too. A change of the file's times does not.
    fn probe(&self) {
        let interval = self.mapped_at.elapsed().div_duration_f64(PROBE_INTERVAL) as u64;
        let is_due = self.probed.fetch_max(interval, Ordering::Relaxed) < interval;
        if is_due && !self.has_failed() && self.file.set_modified(SystemTime::now()).is_err() {
            give_up(&self.has_failed);
        }
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: nothing else refers to the mapping.
        let _cannot_fail = unsafe { rustix::mm::munmap(self.start.cast(), SPOOL_BYTES) };
    }
}

impl SpoolMemory for Mapped {
    fn write(&self, offset: usize, bytes: &[u8]) {
        assert!(offset <= SPOOL_BYTES && bytes.len() <= SPOOL_BYTES - offset);
        // SAFETY: the bytes are within the mapping, to which no reference exists.
        let is_stored = unsafe {
            bus_errors::store((self.start, SPOOL_BYTES), offset, bytes, &self.has_failed)
        };
        if !is_stored {
            report_failure();
        }
        self.probe();
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::SeqCst)
    }

    fn sync(&self) -> BoxFuture<'static, io::Result<()>> {
        let (file, has_failed) = (Arc::clone(&self.file), Arc::clone(&self.has_failed));
        let sync = move || file.sync_data().inspect_err(|_| give_up(&has_failed));
        async { tokio::task::spawn_blocking(sync).await? }.boxed()
    }
}
