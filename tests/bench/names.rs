//! Name changes, and small files with a sync each.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::Result;
use rustix::fs::{AtFlags, CWD, linkat};

use crate::sizes::PAGE;
use crate::timing::shuffled;
use crate::work::Work;

const CALLERS: usize = 8;

pub fn create(path: PathBuf) -> Result<()> {
    Ok(File::create_new(path).map(drop)?)
}

pub fn stat(path: PathBuf) -> Result<()> {
    Ok(fs::metadata(path).map(drop)?)
}

/// Measures single changes and lookups by one caller in one folder.
pub fn one_by_one(work: &mut Work<'_>) -> Result<()> {
    let path = |word, number: usize| work.here.join(format!("{word}-{number}"));
    let created = work.limit.each(work.sizes.names, |at| create(path("file", at)))?;
    let order = shuffled(work.line("create, empty", "file", created));
    let path = |word, at: usize| path(word, order[at]);
    work.line("stat", "file", work.limit.each(order.len(), |at| stat(path("file", at)))?);
    let rename = |at| Ok(fs::rename(path("file", at), path("moved", at))?);
    let renamed = work.line("rename", "file", work.limit.each(order.len(), rename)?);
    let unlink = |at| Ok(fs::remove_file(path(if at < renamed { "moved" } else { "file" }, at))?);
    work.line("unlink", "file", work.limit.each(order.len(), unlink)?);
    Ok(())
}

/// Creates a folder for each caller. Returns the paths of their files.
fn folders(work: &Work<'_>) -> Result<impl Fn(usize, usize) -> PathBuf> {
    (0..CALLERS).try_for_each(|caller| fs::create_dir(work.here.join(caller.to_string())))?;
    Ok(|caller, number| work.here.join(format!("{caller}/{number}")))
}

/// Measures creates, stats and removals by eight callers.
pub fn by_eight(work: &mut Work<'_>) -> Result<()> {
    let (path, mut counts) = (folders(work)?, [work.sizes.names_by_eight / CALLERS; CALLERS]);
    let side = work.limit.at_once(&mut counts, |caller, at| create(path(caller, at)))?;
    work.line("create, empty, by 8", "file", side);
    let side = work.limit.at_once(&mut counts, |caller, at| stat(path(caller, at)))?;
    work.line("stat, by 8", "file", side);
    let unlink = |caller, at| Ok(fs::remove_file(path(caller, at))?);
    work.line("unlink, by 8", "file", work.limit.at_once(&mut counts, unlink)?);
    Ok(())
}

/// Measures files that get their name after they are written, if the system has them.
pub fn temporary(work: &mut Work<'_>) -> Result<()> {
    let open = || File::options().write(true).custom_flags(libc::O_TMPFILE).open(&work.here);
    if open().is_err_and(|error| error.raw_os_error() == Some(libc::EOPNOTSUPP)) {
        return Ok(());
    }
    let write = || open().and_then(|mut file| file.write_all(&[b't'; PAGE]).map(|()| file));
    let closed = work.limit.each(work.sizes.small, |_| Ok(write().map(drop)?))?;
    work.line("O_TMPFILE, 4 KiB, close", "file", closed);
    let linked = work.limit.each(work.sizes.small, |at| {
        let (file, name) = (write()?, work.here.join(at.to_string()));
        let open = format!("/proc/self/fd/{}", file.as_raw_fd());
        Ok(linkat(CWD, open, CWD, name, AtFlags::SYMLINK_FOLLOW)?)
    })?;
    work.line("O_TMPFILE, 4 KiB, link", "file", linked);
    Ok(())
}

/// Creates a file of 4 KiB and syncs it.
fn synced_file(path: PathBuf) -> Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(&[b'm'; PAGE])?;
    Ok(file.sync_all()?)
}

/// Measures synced files by one caller.
pub fn synced_by_one(work: &mut Work<'_>) -> Result<()> {
    let side =
        work.limit.each(work.sizes.small, |at| synced_file(work.here.join(at.to_string())))?;
    work.line("create 4 KiB, fsync", "file", side);
    Ok(())
}

/// Measures synced files by eight callers, each in its own folder.
pub fn synced_by_eight(work: &mut Work<'_>) -> Result<()> {
    let (path, mut counts) = (folders(work)?, [work.sizes.names_by_eight / CALLERS; CALLERS]);
    let side = work.limit.at_once(&mut counts, |caller, at| synced_file(path(caller, at)))?;
    work.line("create 4 KiB, fsync, by 8", "file", side);
    Ok(())
}
