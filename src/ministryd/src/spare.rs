//! Space and inodes that a node holds back for a start on a full disk.
//!
//! A start writes files, and only a node that runs can remove file data. The folder `spare` has no content of value, and
//! older releases ignore it.
//!
//! # Failure modes
//!
//! A program that still fills the disk takes the released space too. A snapshot of the file system keeps it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ministry_storage::Usage;
use ministry_storage::disk::usage_of;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use tokio::task::spawn_blocking;

const FOLDER: &str = "spare";
/// A start creates fewer files than this before it removes old ones.
const INODES: u64 = 32;
/// The spare is this part of the disk, within [`BYTES`].
const DISK_PART: u64 = 4096;
const BYTES: (u64, u64) = (32 << 20, 128 << 20);
/// Interval between two looks at a disk that has no room for the spare.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure, because an attempt may write the whole spare.
const FAILURE_PAUSE: Duration = Duration::from_secs(600);

/// The spare of a data folder. The caller holds the lock of that folder.
#[derive(Debug, Clone)]
pub struct Spare {
    data: PathBuf,
}

impl Spare {
    /// Changes nothing yet.
    pub fn of(data: &Path) -> Spare {
        Spare { data: data.to_owned() }
    }

    /// Removes the spare if less than half of the reserve is free, or hardly an inode. Blocks.
    pub fn release_if_short(&self) {
        let is_short = usage_of(&self.data).is_ok_and(|disk| disk.available < disk.reserve() / 2);
        if !is_short && self.has_inodes(INODES) {
            return;
        }
        match self.remove() {
            Ok(()) => tracing::warn!("the disk is full: starting on the spare space; remove files"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "cannot release the spare space"),
        }
    }

    /// Waits until the disk has room, and sets the spare aside.
    pub async fn hold_when_possible(self) {
        loop {
            let spare = self.clone();
            let pause = match spawn_blocking(move || spare.hold()).await {
                Ok(Ok(true)) | Err(_) => return,
                Ok(Ok(false)) => LOOK_INTERVAL,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot set space aside for a start on a full disk");
                    FAILURE_PAUSE
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Sets the spare aside, unless that would make the disk short. Returns whether it is complete. Blocks.
    pub fn hold(&self) -> io::Result<bool> {
        let (disk, folder) = (usage_of(&self.data)?, self.data.join(FOLDER));
        let (bytes, space) = (size(&disk), folder.join("space"));
        // The size of some file systems varies.
        if space.metadata().is_ok_and(|file| file.blocks() * 512 >= bytes / 8 * 7) {
            return Ok(true);
        }
        if disk.available < bytes + disk.reserve() / 4 * 3 || !self.has_inodes(4 * INODES) {
            return Ok(false);
        }
        if !folder.try_exists()? {
            fs::create_dir(&folder)?;
        }
        for number in 0..INODES {
            File::create(folder.join(number.to_string()))?;
        }
        allocate(&File::create(space)?, bytes).map(|()| true)
    }

    fn remove(&self) -> io::Result<()> {
        let folder = self.data.join(FOLDER);
        // XFS frees the blocks of a removed file only later. If this fails, the removal still frees them.
        let _ = File::options().write(true).truncate(true).open(folder.join("space"));
        fs::remove_dir_all(folder)?;
        // `syncfs` would take the report of an earlier failed write away from the chunk store.
        File::open(&self.data)?.sync_all()
    }

    fn has_inodes(&self, count: u64) -> bool {
        // A file system without a limit of inodes reports a total of 0.
        !rustix::fs::statvfs(&self.data).is_ok_and(|disk| disk.f_files > 0 && disk.f_favail < count)
    }
}

fn size(disk: &Usage) -> u64 {
    (disk.total / DISK_PART).clamp(BYTES.0, BYTES.1).min(disk.reserve() / 2)
}

/// The space lies behind the end of the empty file, so that copies and archives of the folder do not grow.
fn allocate(mut file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Ok(()) if file.metadata()?.blocks() * 512 >= bytes => return Ok(()),
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(error) => return Err(error.into()),
    }
    // ZFS only pretends to allocate, and would compress zeros.
    let mut part = vec![0_u8; 64 << 10];
    for _ in 0..bytes.div_ceil(part.len() as u64) {
        rand::fill(&mut part[..]);
        file.write_all(&part)?;
    }
    file.sync_data()
}
