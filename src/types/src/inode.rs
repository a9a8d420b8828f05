//! Attributes of a file-system object.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::fencing::Epoch;
use crate::ids::InodeId;
use crate::layout::Layout;

/// A point in time, in nanoseconds since 1970, as `stat` shows it. It comes with the command,
/// because state machines do not read a clock.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Converts seconds and nanoseconds, as the kernel passes them. Times outside the years 1677 to
    /// 2262 become the nearest time that fits.
    pub fn new(seconds: i64, nanoseconds: u32) -> Timestamp {
        Timestamp(seconds.saturating_mul(1_000_000_000).saturating_add(i64::from(nanoseconds)))
    }

    /// Returns whole seconds, rounded down.
    pub fn seconds(self) -> i64 {
        self.0.div_euclid(1_000_000_000)
    }

    /// Returns the time that has passed since an earlier moment, or zero.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0).max(0) as u64)
    }

    /// Returns the nanoseconds within the second.
    pub fn nanoseconds(self) -> u32 {
        self.0.rem_euclid(1_000_000_000) as u32
    }

    /// Returns the time of a record after a change: the command's time, but always later than the
    /// record's last one, so that readers who compare times see every change.
    pub fn advance(self, command: Timestamp) -> Timestamp {
        command.max(Timestamp(self.0.saturating_add(1)))
    }
}

impl From<Timestamp> for SystemTime {
    fn from(time: Timestamp) -> SystemTime {
        let distance = Duration::from_nanos(time.0.unsigned_abs());
        if time.0 >= 0 { UNIX_EPOCH + distance } else { UNIX_EPOCH - distance }
    }
}

/// Time and epoch of a write. A minister assigns them when it acknowledges the write. The client
/// sends them when it reclaims the write from a later minister.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct ChangeStamp {
    /// Time by the minister's clock, later than every earlier write to the same file. It identifies
    /// the write within the file.
    pub time: Timestamp,
    /// Epoch of that minister.
    pub epoch: Epoch,
}

/// The kind of a file-system object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileKind {
    /// An ordinary file.
    Regular,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A UNIX socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl FileKind {
    /// Returns the `S_IFMT` bits of `st_mode`.
    pub fn mode_bits(self) -> u32 {
        match self {
            FileKind::Regular => libc::S_IFREG,
            FileKind::Directory => libc::S_IFDIR,
            FileKind::Symlink => libc::S_IFLNK,
            FileKind::Fifo => libc::S_IFIFO,
            FileKind::Socket => libc::S_IFSOCK,
            FileKind::CharDevice => libc::S_IFCHR,
            FileKind::BlockDevice => libc::S_IFBLK,
        }
    }

    /// Returns the kind for an `st_mode`, if it is valid.
    pub fn from_mode(mode: u32) -> Option<FileKind> {
        Some(match mode & libc::S_IFMT {
            libc::S_IFREG => FileKind::Regular,
            libc::S_IFDIR => FileKind::Directory,
            libc::S_IFLNK => FileKind::Symlink,
            libc::S_IFIFO => FileKind::Fifo,
            libc::S_IFSOCK => FileKind::Socket,
            libc::S_IFCHR => FileKind::CharDevice,
            libc::S_IFBLK => FileKind::BlockDevice,
            _ => return None,
        })
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FileKind::Regular => "file",
            FileKind::Directory => "directory",
            FileKind::Symlink => "symbolic link",
            FileKind::Fifo => "fifo",
            FileKind::Socket => "socket",
            FileKind::CharDevice => "character device",
            FileKind::BlockDevice => "block device",
        })
    }
}

/// What `stat` shows for an object, and the layout of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// Inode number.
    pub inode: InodeId,
    /// Its kind.
    pub kind: FileKind,
    /// Permission bits, setuid, setgid and sticky: the low twelve bits of `st_mode`.
    pub permissions: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Number of names; for a directory 2 plus the number of its subdirectories.
    pub links: u32,
    /// Size in bytes.
    pub size: u64,
    /// Allocated bytes on one replica, in whole 4 KiB blocks; for an inline file, its size.
    /// `st_blocks` is this in units of 512 bytes.
    pub allocated_bytes: u64,
    /// Time of last access.
    pub atime: Timestamp,
    /// Time of the last content change (then equal to `ctime`), or a time that a program has set
    /// since, which may be in the future.
    pub mtime: Timestamp,
    /// Time of the last change of content or attributes. Grows strictly.
    pub ctime: Timestamp,
    /// Time of creation.
    pub btime: Timestamp,
    /// Device number of a device node, else 0.
    pub device: u64,
    /// Location of an ordinary file's data.
    pub layout: Layout,
}
