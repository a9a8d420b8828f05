//! Makes and removes the links. All calls block.

use std::fs::{self, ReadDir};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ministry_storage::disk::usage_of;

use super::pass_log::{PassLog, fingerprint};

/// With less available space, no links are added, because the logs need the rest.
const ROOM_MIN: u64 = 1 << 30;
/// Entries in one step of a sweep.
const STEP_ENTRIES: usize = 1024;

/// The links that an object should have.
pub struct Wanted {
    pub object: PathBuf,
    pub links: Vec<PathBuf>,
    /// It may have further names, so its other links stay.
    pub is_unknown: bool,
}

/// Makes links, and confirms them in the log. Returns the error of one that could not be made.
pub fn update(store: &Path, wanted: &[Wanted], log: &PassLog) -> io::Result<Option<io::Error>> {
    if usage_of(store)?.available < ROOM_MIN {
        return Err(ErrorKind::StorageFull.into());
    }
    let (mut confirmed, mut failure) = (Vec::new(), None);
    for Wanted { object, links, is_unknown } in wanted {
        let Some(inode) = if_present(object.metadata())?.map(|of| of.ino()) else { continue };
        let mut keeps_all = *is_unknown;
        for path in links {
            confirmed.push(fingerprint(inode, path));
            if let Err(error) = link(object, inode, path) {
                (keeps_all, failure) = (true, Some(io::Error::other(format!("{path:?}: {error}"))));
            }
        }
        confirmed.extend(keeps_all.then(|| fingerprint(inode, Path::new(""))));
    }
    log.append(&confirmed).map(|()| failure)
}

fn link(object: &Path, inode: u64, path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.ino() == inode => return Ok(()),
        // A directory has taken the name of a file.
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            path.ancestors().find(|above| above.is_file()).map_or(Ok(()), remove)?;
        }
        _ => remove(path)?,
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    if_present(fs::hard_link(object, path)).map(drop)
}

/// Returns `None` instead of the error for a missing file.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub fn remove(path: &Path) -> io::Result<()> {
    match if_present(path.symlink_metadata())? {
        Some(found) if found.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

/// Removes the links that a pass has not confirmed, and empty folders.
pub struct Sweep {
    /// Fingerprints, in ascending order.
    confirmed: Vec<u64>,
    open: Vec<(PathBuf, ReadDir)>,
}

impl Sweep {
    pub fn new(top: &Path, confirmed: Vec<u64>) -> io::Result<Sweep> {
        let open = if_present(fs::read_dir(top))?.map(|entries| (top.to_owned(), entries));
        Ok(Sweep { confirmed, open: Vec::from_iter(open) })
    }

    /// Returns what is left to do.
    pub fn step(mut self) -> io::Result<Option<Sweep>> {
        for _ in 0..STEP_ENTRIES {
            let Some((folder, entries)) = self.open.last_mut() else { return Ok(None) };
            let Some(entry) = entries.next().transpose()? else {
                let _stays_unless_empty = fs::remove_dir(folder);
                self.open.pop();
                continue;
            };
            let (path, found) = (entry.path(), entry.metadata()?);
            let has = |path| self.confirmed.binary_search(&fingerprint(found.ino(), path)).is_ok();
            if found.is_dir() {
                self.open.push((path.clone(), fs::read_dir(&path)?));
            } else if !has(&path) && !has(Path::new("")) {
                remove(&path)?;
            }
        }
        Ok(Some(self))
    }
}
