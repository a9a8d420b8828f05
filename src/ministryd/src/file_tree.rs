//! Keeps the folder `files`: hard links to the node's file data, under the names of the files.
//!
//! An operator can copy files from there when no program of Ministry is at hand. [`crate::run`] runs this beside the
//! node. Each pass walks the whole name space and takes about a twentieth of the time.
//!
//! # Invariants
//!
//! The node never reads data through these links. A file in several objects is a folder of parts, so that a part is not
//! mistaken for the file. Links use no space after a removal, because the store empties a file that it removes.
//!
//! # Failure modes
//!
//! A directory that cannot be listed or updated stays as it is until the next pass. The links are not synced.

use std::collections::HashSet;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use ministry_roles::node::Node;
use ministry_storage::chunk_store::data_path;
use ministry_storage::disk::usage_of;
use ministry_types::operations::Entry;
use ministry_types::placement::PgMap;
use ministry_types::settings::NodeSettings;
use ministry_types::{Attributes, FileKind, InodeId, Layout, NodeId, ObjectId};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::folder::DataFolder;

/// A step is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 19;
/// The longest such pause, for example after a request that was not answered.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// With less available space, no links are added, because the logs need the rest.
const ROOM_MIN: u64 = 1 << 30;

/// Updates the folder until dropped, which is always safe.
pub async fn run(node: &Node, folder: &DataFolder, settings: &NodeSettings) -> Infallible {
    let (top, every) = (folder.store("files"), settings.link_files_every.get());
    if every.is_zero() || settings.storage_weight == 0.0 {
        if let Err(error) = blocking(move || remove(&top)).await {
            tracing::warn!(%error, "the folder 'files' could not be removed");
        }
        return std::future::pending().await;
    }
    let linker = Linker { me: folder.node, chunks: folder.store("chunks") };
    loop {
        sleep(every).await;
        let (mut directories, mut failure) = (vec![(InodeId::ROOT, top.clone())], None);
        // States of different ages can show a moved directory twice, or below itself.
        let mut visited = HashSet::new();
        while let Some((inode, path)) = directories.pop() {
            if !visited.insert(inode) {
                continue;
            }
            match linker.update(node, inode, &path).await {
                Ok(below) => directories.extend(below),
                Err(error) => failure = Some((path, error)),
            }
        }
        if let Some((path, error)) = failure {
            tracing::warn!(?path, %error, "the folder 'files' is not complete");
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

/// Does a step of a pass, and then pauses.
async fn paced<T>(step: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = step.await;
    sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
    result
}

#[derive(Clone)]
struct Linker {
    me: NodeId,
    /// The folder of the chunk store.
    chunks: PathBuf,
}

impl Linker {
    /// Updates the links of one directory. Returns its subdirectories.
    async fn update(
        &self,
        node: &Node,
        directory: InodeId,
        path: &Path,
    ) -> io::Result<Vec<(InodeId, PathBuf)>> {
        let (mut below, mut names, mut next) = (Vec::new(), HashSet::new(), Some(0));
        while let Some(after) = next {
            let Some(page) = paced(node.list(directory, after)).await else { return Ok(below) };
            next = page.entries.last().filter(|_| !page.end).map(|entry| entry.cookie);
            let directories = page.entries.iter().filter(|entry| entry.kind == FileKind::Directory);
            below.extend(directories.map(|entry| (entry.inode, path.join(name_of(entry)))));
            let (linker, map, path) = (self.clone(), node.map().borrow().clone(), path.to_owned());
            names.extend(
                paced(blocking(move || linker.link_all(&map.pgs, &page.entries, &path))).await?,
            );
        }
        let path = path.to_owned();
        paced(blocking(move || remove_others(&path, &names))).await?;
        Ok(below)
    }

    /// Links the files among these entries. Returns the names that must stay in the folder.
    fn link_all(&self, pgs: &PgMap, entries: &[Entry], folder: &Path) -> io::Result<Vec<OsString>> {
        if usage_of(&self.chunks)?.available < ROOM_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut names = Vec::new();
        for entry in entries {
            let path = folder.join(name_of(entry));
            let stays = match &entry.attributes {
                _ if entry.kind == FileKind::Directory => path.is_dir(),
                Some(file) => self.link_file(pgs, file, &path)?,
                // The ministry of a remote inode has not answered.
                None => entry.kind == FileKind::Regular,
            };
            names.extend(stays.then(|| name_of(entry).to_owned()));
        }
        Ok(names)
    }

    /// Links the objects of a file. Returns whether this node has any.
    fn link_file(&self, pgs: &PgMap, file: &Attributes, path: &Path) -> io::Result<bool> {
        let Layout::Chunked { chunk_bytes, .. } = file.layout else { return Ok(false) };
        let groups = pgs.groups_of(file.inode, 0..file.size.div_ceil(chunk_bytes));
        let is_whole = groups.len() == 1;
        if !is_whole && path.is_file() {
            remove(path)?;
        }
        let mut parts = HashSet::new();
        // Objects of a group that this node has left are outdated.
        let is_mine = |pg: &_| pgs.get(*pg).is_some_and(|group| group.members.contains(&self.me));
        for pg in groups.into_iter().filter(is_mine) {
            let object = self.chunks.join(data_path(ObjectId { inode: file.inode, pg }));
            if is_whole {
                return link(&object, path);
            }
            let part = OsString::from(format!("ministry-part-{pg}"));
            parts.extend(link(&object, &path.join(&part))?.then_some(part));
        }
        if !parts.is_empty() {
            remove_others(path, &parts)?;
        }
        Ok(!parts.is_empty())
    }
}

fn name_of(entry: &Entry) -> &OsStr {
    OsStr::from_bytes(entry.name.as_ref())
}

/// Returns `None` instead of the error for a missing file.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Makes `path` a link to an object. Returns whether the object exists.
fn link(object: &Path, path: &Path) -> io::Result<bool> {
    let Some(wanted) = if_present(object.metadata())? else { return Ok(false) };
    if path.symlink_metadata().is_ok_and(|found| found.ino() == wanted.ino()) {
        return Ok(true);
    }
    remove(path)?;
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    Ok(if_present(fs::hard_link(object, path))?.is_some())
}

fn remove(path: &Path) -> io::Result<()> {
    match if_present(path.symlink_metadata())? {
        Some(found) if found.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

fn remove_others(folder: &Path, names: &HashSet<OsString>) -> io::Result<()> {
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        if !names.contains(&entry.file_name()) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_whose_ministry_does_not_answer_keeps_its_link() {
        let folder = tempfile::tempdir().unwrap();
        let linker = Linker { me: NodeId::default(), chunks: folder.path().to_owned() };
        let entries =
            [("file", FileKind::Regular), ("fifo", FileKind::Fifo)].map(|(name, kind)| Entry {
                cookie: 1,
                name: name.into(),
                inode: InodeId(7),
                kind,
                attributes: None,
            });
        assert_eq!(linker.link_all(&PgMap::default(), &entries, folder.path()).unwrap(), ["file"]);
    }
}
