//! The [plain modes](crate::acl) of this machine, for copies that have no ACLs. These calls block.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use ministry_types::limits::XATTR_VALUE_BYTES_MAX;
use rustix::fs::{self as sys, Gid, Mode, Uid, XattrFlags};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use crate::acl::{ACCESS, Acl, DEFAULT, for_other_group, group_of};

const SET_GID: u32 = 0o2000;

/// Returns a path for calls that refuse an `O_PATH` descriptor. It leads to that very object, even to a symbolic link.
pub fn by_number(object: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", object.as_raw_fd()).into()
}

fn acl(object: &fs::File, name: &[u8]) -> io::Result<Option<Acl>> {
    let path = by_number(object);
    // Most objects have none, and need no large buffer.
    if let Err(Errno::NODATA | Errno::OPNOTSUPP) = sys::getxattr(&path, name, &mut [0_u8; 0][..]) {
        return Ok(None);
    }
    let mut value = vec![0_u8; XATTR_VALUE_BYTES_MAX];
    let length = sys::getxattr(&path, name, &mut value[..])?;
    value.truncate(length);
    Ok(Some(Acl(value)))
}

/// Returns the plain mode of anything but a symbolic link.
pub fn plain(object: &fs::File, mode: u32) -> io::Result<u32> {
    let acl = if group_of(mode) == 0 { None } else { acl(object, ACCESS)? };
    Ok(acl.map_or(mode, |acl| acl.plain(mode)))
}

/// Replaces the ACL, and sets the mode that `prepare` returns for it.
fn store(
    object: &fs::File,
    acl: Option<Acl>,
    plain: u32,
    prepare: fn(&mut Acl, u32) -> u32,
) -> io::Result<()> {
    let (path, mut mode) = (by_number(object), plain);
    match acl {
        Some(mut acl) => {
            mode = prepare(&mut acl, plain);
            sys::setxattr(&path, ACCESS, &acl.0, XattrFlags::empty())?;
        }
        None => match sys::removexattr(&path, ACCESS) {
            Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
            removed => removed?,
        },
    }
    Ok(sys::chmod(&path, Mode::from_raw_mode(mode))?)
}

pub fn set(object: &fs::File, plain: u32) -> io::Result<()> {
    store(object, acl(object, ACCESS)?, plain, |acl, plain| acl.prepare(plain).0)
}

/// Sets the mode of an object that is new in a directory.
pub fn set_first(object: &fs::File, directory: &fs::File, plain: u32) -> io::Result<()> {
    store(object, acl(directory, DEFAULT)?, plain, Acl::inherit)
}

/// Gives a draft the owners and the ACL of the file that it replaces, or else those of a new file in its directory.
pub fn adopt(
    draft: &fs::File,
    old: Option<&fs::File>,
    directory: &fs::File,
    mut plain: u32,
) -> io::Result<()> {
    let of = old.unwrap_or(directory).metadata()?;
    let uid = (old.is_some() && geteuid().is_root()).then(|| Uid::from_raw(of.uid()));
    let inherits = old.is_some() || of.mode() & SET_GID != 0;
    let gid = if inherits { Gid::from_raw(of.gid()) } else { getegid() };
    if (uid.is_some() || draft.metadata()?.gid() != gid.as_raw())
        && let Err(error) = sys::chown(by_number(draft), uid, Some(gid))
    {
        matches!(error, Errno::PERM | Errno::INVAL).then_some(()).ok_or(error)?;
        // A file system without owners shows one group for all files.
        if draft.metadata()?.gid() != of.gid() {
            plain = for_other_group(plain);
        }
    }
    match old {
        Some(old) => store(draft, acl(old, ACCESS)?, plain, |acl, plain| acl.prepare(plain).0),
        None => set_first(draft, directory, plain),
    }
}
