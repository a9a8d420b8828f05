//! The files in which the kernel offers control over a connection.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};

/// Opens one for writing. It stays with this connection, even if a later one gets its number. `device`: that of the mount, as
/// `major:minor`.
pub(super) fn open(device: &str, name: &str) -> io::Result<OwnedFd> {
    let connection = device.strip_prefix("0:").ok_or(io::ErrorKind::NotFound)?;
    let (file, flags) = (format!("{connection}/{name}"), OFlags::WRONLY | OFlags::CLOEXEC);
    let opened = rustix::fs::open(format!("/sys/fs/fuse/connections/{file}"), flags, Mode::empty());
    let opened = opened.or_else(|_| {
        // Containers lack that folder. Root can have it without a mount point.
        let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rustix::mount::fsconfig_create(&context)?;
        let root = rustix::mount::fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?;
        rustix::fs::openat(root, &file, flags, Mode::empty())
    });
    Ok(opened?)
}
