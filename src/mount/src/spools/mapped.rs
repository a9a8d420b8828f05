//! A spool's file, mapped into memory. A store there needs no system call, and the kernel has it at once.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering, compiler_fence};

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::spool::{SPOOL_BYTES, SpoolMemory};
use rustix::fs::{FallocateFlags, IFlags};
use rustix::mm::{MapFlags, ProtFlags};

pub struct Mapped {
    file: Arc<File>,
    start: *mut u8,
}

// SAFETY: the mapping is only written, and a spool gives each byte to one thread at a time.
unsafe impl Send for Mapped {}
// SAFETY: as above.
unsafe impl Sync for Mapped {}

impl Mapped {
    /// Gives the file all its blocks first, because a store that finds the disk full would end the process.
    pub fn new(file: File) -> io::Result<Mapped> {
        // Btrfs would need new blocks for each write-back. Other file systems refuse the flag.
        let _or_it_is_not_needed = rustix::fs::ioctl_getflags(&file)
            .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW));
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, SPOOL_BYTES as u64)?;
        let (anywhere, access) = (std::ptr::null_mut(), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: the kernel chooses an unused address.
        let start =
            unsafe { rustix::mm::mmap(anywhere, SPOOL_BYTES, access, MapFlags::SHARED, &file, 0) }?;
        Ok(Mapped { file: Arc::new(file), start: start.cast() })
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
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the bytes are within the mapping, to which no reference exists.
        unsafe { self.start.add(offset).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        compiler_fence(Ordering::SeqCst);
    }

    fn sync(&self) -> BoxFuture<'static, io::Result<()>> {
        let file = Arc::clone(&self.file);
        async { tokio::task::spawn_blocking(move || file.sync_data()).await? }.boxed()
    }
}
