//! A real ext4 on a loop device that can fail or lose power.
//!
//! The fault is ext4's forced shutdown without a flush of its journal, which xfstests uses for the same
//! purpose. The kernel drops all pages and changes of names that it has not written, and answers further calls
//! with `EIO`. A volatile cache of the device itself is not simulated.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::Program;

/// Size of the image. Only what is written takes space.
const BYTES: u64 = 4 << 30;
/// `EXT4_IOC_SHUTDOWN`, and its flag `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const SHUTDOWN: (libc::Ioctl, u32) = (0x8004_587d, 2);

/// A mounted disk. The loop device ends with the mount.
#[derive(Debug)]
pub struct LoopDisk {
    path: PathBuf,
}

impl LoopDisk {
    /// Returns whether this machine has loop devices. Containers often have none.
    pub fn is_possible() -> bool {
        File::open("/dev/loop-control").is_ok()
    }

    /// Mounts an empty disk on a new folder. Its image lies beside the folder.
    pub fn create(path: &Path) -> LoopDisk {
        let disk = LoopDisk { path: path.to_owned() };
        File::create_new(disk.image()).and_then(|image| image.set_len(BYTES)).expect("an image");
        Program::new("mkfs.ext4").args(["-q", "-E", "lazy_journal_init=1"]).arg(disk.image()).ok();
        std::fs::create_dir(path).expect("a mount point");
        disk.mount();
        disk
    }

    /// Loses everything that is not written, and fails all further calls.
    pub fn fail(&self) {
        let folder = File::open(&self.path).expect("the mount point");
        let (request, flags) = SHUTDOWN;
        // SAFETY: the kernel reads one `u32` from the pointer.
        let result = unsafe { libc::ioctl(folder.as_raw_fd(), request, &raw const flags) };
        assert_eq!(result, 0, "shutdown of ext4: {}", std::io::Error::last_os_error());
    }

    /// Mounts the disk again, as a boot does. No process may use it.
    pub fn recover(&self) {
        Program::new("umount").arg(&self.path).ok();
        self.mount();
    }

    fn image(&self) -> PathBuf {
        self.path.with_extension("image")
    }

    fn mount(&self) {
        Program::new("mount")
            .args(["-o", "loop,noinit_itable"])
            .args([&self.image(), &self.path])
            .ok();
    }
}
