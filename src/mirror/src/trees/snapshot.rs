//! A directory in a snapshot. No client caches that, so the tree remembers what it has listed.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use ministry_client::{
    Attributes, Caller, FileKind, FsError, InodeId, OpenFlags, SnapshotFile, SnapshotView,
};
use ministry_types::coordination::EPHEMERAL_XATTR;
use ministry_types::limits::LISTING_ENTRIES_MAX;
use parking_lot::Mutex;

use super::cluster::{os_error, stat_of};
use super::tree::{Call, Changes, File, Identity, Moment, New, Open, Setting, Tree};
use crate::entry::{Entry, Stat, as_bytes, as_path, names};
use crate::path_list::PathList;

/// Number of names above which all are forgotten.
const NAMES_MAX: usize = 1 << 16;

/// A directory in a snapshot. It can only be read.
#[derive(Debug)]
pub struct SnapshotTree {
    identity: Identity,
    view: SnapshotView,
    caller: Caller,
    top: Attributes,
    known: Mutex<BTreeMap<(InodeId, Vec<u8>), Attributes>>,
}

struct OpenFile(SnapshotFile, Attributes);

/// The names of a deleted snapshot must not look absent, because their copies would be removed.
fn call<'a, T: 'a>(work: impl Future<Output = Result<T, FsError>> + Send + 'a) -> Call<'a, T> {
    let explain = |error| match error {
        FsError::Stale => {
            io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "the snapshot was deleted")
        }
        other => os_error(other),
    };
    work.map_err(explain).boxed()
}

fn refused<'a, T: 'a>() -> Call<'a, T> {
    call(async { Err(FsError::ReadOnly) })
}

impl SnapshotTree {
    /// Opens the directory at a path below the top of a snapshot. To a mirror's target, it is the same source as `live`.
    pub async fn new(
        view: SnapshotView,
        caller: Caller,
        below: &Path,
        live: &dyn Tree,
    ) -> io::Result<SnapshotTree> {
        let top = call(view.resolve(&caller, as_bytes(below))).await?;
        if top.kind != FileKind::Directory {
            return Err(os_error(FsError::NotDirectory));
        }
        let identity = Identity {
            name: format!("snapshot {}", view.snapshot().name),
            ..live.identity().clone()
        };
        Ok(SnapshotTree { identity, view, caller, top, known: Mutex::default() })
    }

    fn remember(&self, directory: InodeId, name: Vec<u8>, found: Attributes) {
        let mut known = self.known.lock();
        if known.len() == NAMES_MAX {
            known.clear();
        }
        known.insert((directory, name), found);
    }

    async fn holds_ephemerals(&self, directory: InodeId) -> Result<bool, FsError> {
        match self.view.getxattr(&self.caller, directory, EPHEMERAL_XATTR).await {
            Err(FsError::NoAttribute) => Ok(false),
            value => value.map(|_| true),
        }
    }

    async fn find(&self, path: &Path) -> Result<Attributes, FsError> {
        let mut at = self.top.clone();
        for name in names(path).map_err(|_| FsError::Invalid)? {
            let directory = at.inode;
            if let Some(known) = self.known.lock().get(&(directory, name.to_vec())) {
                at = known.clone();
                continue;
            }
            at = self.view.lookup(&self.caller, directory, name).await?;
            if at.kind != FileKind::Directory && self.holds_ephemerals(directory).await? {
                return Err(FsError::NotFound);
            }
            self.remember(directory, name.to_vec(), at.clone());
        }
        Ok(at)
    }
}

impl Tree for SnapshotTree {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn moment(&self) -> Option<Moment> {
        let snapshot = self.view.snapshot();
        Some(Moment { version: snapshot.id.0, snapshot: Some(snapshot.time) })
    }

    fn stat_all<'a>(&'a self, paths: &'a [PathBuf]) -> Call<'a, Vec<io::Result<Option<Stat>>>> {
        call(async move {
            let mut all = Vec::new();
            for path in paths {
                all.push(match self.find(path).await {
                    Ok(found) => Ok(Some(stat_of(&found))),
                    Err(FsError::NotFound | FsError::NotDirectory) => Ok(None),
                    Err(error @ (FsError::TimedOut | FsError::Stale)) => return Err(error),
                    Err(error) => Err(os_error(error)),
                });
            }
            Ok(all)
        })
    }

    fn describe<'a>(&'a self, path: &'a Path) -> Call<'a, Entry> {
        let SnapshotTree { view, caller, .. } = self;
        call(async move {
            let found = self.find(path).await?;
            let mut entry = Entry::bare(path.to_owned(), stat_of(&found));
            if found.kind == FileKind::Symlink {
                entry.target = view.readlink(caller, found.inode).await?;
            }
            for name in view.listxattr(caller, found.inode).await? {
                let value = view.getxattr(caller, found.inode, &name).await?;
                entry.xattrs.insert(name, value.into());
            }
            Ok(entry)
        })
    }

    fn list<'a>(&'a self, path: &'a Path) -> Call<'a, PathList> {
        call(async move {
            let (inode, mut list, mut after) =
                (self.find(path).await?.inode, PathList::default(), 0);
            let mut is_done = self.holds_ephemerals(inode).await?;
            while !is_done {
                let page =
                    self.view.list(&self.caller, inode, after, LISTING_ENTRIES_MAX as u32).await?;
                for entry in page.entries {
                    if !names(as_path(&entry.name)).is_ok_and(|names| names.len() == 1) {
                        return Err(FsError::Damaged);
                    }
                    list.push(as_path(&entry.name));
                    self.remember(inode, entry.name, entry.attributes.ok_or(FsError::Damaged)?);
                    after = entry.cookie;
                }
                is_done = page.end;
            }
            Ok(list.sorted())
        })
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> Call<'a, Box<dyn File>> {
        let flags = if how == Open::Read { OpenFlags::READ } else { OpenFlags::READ_WRITE };
        call(async move {
            let found = self.find(path).await?;
            Ok(Box::new(OpenFile(self.view.open(&self.caller, found.inode, flags).await?, found))
                as Box<dyn File>)
        })
    }

    fn create<'a>(&'a self, _: &'a Path, _: New) -> Call<'a, ()> {
        refused()
    }

    fn set<'a>(&'a self, _: &'a Path, _: Vec<Setting>) -> Call<'a, ()> {
        refused()
    }

    fn link<'a>(&'a self, _: &'a Path, _: &'a Path) -> Call<'a, ()> {
        refused()
    }

    fn rename<'a>(&'a self, _: &'a Path, _: &'a Path) -> Call<'a, ()> {
        refused()
    }

    fn remove<'a>(&'a self, _: &'a Path) -> Call<'a, ()> {
        refused()
    }

    fn sync<'a>(&'a self, _: &'a [PathBuf]) -> Call<'a, ()> {
        refused()
    }

    fn watch(&self) -> Call<'_, Changes> {
        refused()
    }
}

impl File for OpenFile {
    fn stat(&self) -> Call<'_, Stat> {
        call(async { Ok(stat_of(&self.1)) })
    }

    fn data(&self, offset: u64) -> Call<'_, Option<Range<u64>>> {
        let Attributes { size, allocated_bytes, .. } = self.1;
        call(async move {
            if allocated_bytes >= size {
                return Ok((offset < size).then_some(offset..size));
            }
            let Some(start) = self.0.seek(offset, false).await? else { return Ok(None) };
            Ok(self.0.seek(start, true).await?.map(|end| start..end))
        })
    }

    fn read(&self, range: Range<u64>) -> Call<'_, Bytes> {
        call(self.0.read(range.start, (range.end - range.start) as usize))
    }

    fn write(&self, _: u64, _: Bytes) -> Call<'_, ()> {
        refused()
    }

    fn copy<'a>(&'a self, _: &'a dyn File, _: Range<u64>) -> Call<'a, ()> {
        refused()
    }

    fn resize(&self, _: u64) -> Call<'_, ()> {
        refused()
    }

    fn flush(&self) -> Call<'_, ()> {
        refused()
    }

    fn try_lock(&self) -> Call<'_, bool> {
        refused()
    }

    fn unlock(&self) -> Call<'_, ()> {
        refused()
    }
}
