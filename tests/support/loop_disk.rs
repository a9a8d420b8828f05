//! A real file system on a loop device that can fail or lose power.
//!
//! The fault is ext4's forced shutdown without a flush of its journal, which xfstests uses for the same
//! purpose. The kernel drops all pages and changes of names that it has not written, and answers further calls
//! with `EIO`. A volatile cache of the device itself is not simulated.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::{Program, needs};

/// Default size of the image. Only what is written takes space.
const BYTES: u64 = 4 << 30;
/// `EXT4_IOC_SHUTDOWN`, and its flag `EXT4_GOING_FLAGS_NOLOGFLUSH`.
const SHUTDOWN: (libc::Ioctl, u32) = (0x8004_587d, 2);

/// The file system of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
    /// btrfs, which copies on write.
    Btrfs,
}

impl FileSystem {
    fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
            FileSystem::Btrfs => "btrfs",
        }
    }
}

/// A mounted disk. The loop device ends with the mount.
#[derive(Debug)]
pub struct LoopDisk {
    path: PathBuf,
    file_system: FileSystem,
}

impl LoopDisk {
    /// Mounts an empty disk on a new folder. Its image lies beside the folder.
    pub fn create(path: &Path, file_system: FileSystem, bytes: Option<u64>) -> LoopDisk {
        needs::loop_devices(file_system.name());
        let disk = LoopDisk { path: path.to_owned(), file_system };
        let bytes = bytes.unwrap_or(BYTES);
        File::create_new(disk.image()).and_then(|image| image.set_len(bytes)).expect("an image");
        let flags: &[&str] = match file_system {
            FileSystem::Ext4 => &["-q", "-m", "0", "-E", "lazy_journal_init=1"],
            FileSystem::Xfs | FileSystem::Btrfs => &["-q"],
        };
        Program::new(format!("mkfs.{}", file_system.name())).args(flags).arg(disk.image()).ok();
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
        let options =
            if self.file_system == FileSystem::Ext4 { "loop,noinit_itable" } else { "loop" };
        Program::new("mount").args(["-o", options]).args([&self.image(), &self.path]).ok();
    }
}
