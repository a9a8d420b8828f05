//! Takes the place of the ministers when a restore is only previewed. The restore itself decides as always.

use std::collections::BTreeMap;

use ministry_types::{FileKind, FsError, InodeId};
use parking_lot::Mutex;

use super::walk::{Directory, Removed, Walk};

/// The permissions to change and to search a directory, as in access(2).
const CHANGE_AND_SEARCH: u32 = 3;

type Names = BTreeMap<Vec<u8>, (InodeId, FileKind)>;

/// The names that would be back, in the directories that the restore has not left yet.
#[derive(Default)]
pub(super) struct Rehearsal(Mutex<BTreeMap<InodeId, Names>>);

impl Rehearsal {
    pub fn lookup(&self, parent: InodeId, name: &[u8]) -> Option<(InodeId, FileKind)> {
        self.0.lock().get(&parent)?.get(name).copied()
    }

    /// Returns the directories that would be back in one, and forgets its names.
    pub fn leave(&self, directory: &Directory) -> Vec<Directory> {
        let names = self.0.lock().remove(&directory.inode).unwrap_or_default().into_iter();
        let directories = names.filter(|(_, (_, kind))| *kind == FileKind::Directory);
        directories
            .map(|(name, (inode, _))| Directory::at(inode, &directory.path_of(&name)))
            .collect()
    }

    /// Fails as a minister would for a name in use, and for a lack of permission.
    pub async fn restore(
        &self,
        walk: &Walk<'_>,
        removed: &Removed,
        parent: InodeId,
    ) -> Result<(), FsError> {
        let (Walk { client, caller, .. }, Removed { id, record, .. }) = (walk, removed);
        for directory in [parent, id.directory] {
            match client.access(caller, directory, CHANGE_AND_SEARCH).await {
                Err(FsError::NotFound | FsError::Stale) => {}
                allowed => allowed?,
            }
        }
        if walk.lookup(parent, &record.name).await?.is_some() {
            return Err(FsError::Exists);
        }
        let acting =
            client.core.metadata.sessions.ministries.grant().ids.caller(caller).into_owned();
        if !acting.is_root() && (acting.uid, parent) != (record.uid, id.directory) {
            let ids = client.core.metadata.sessions.ministries.grant().ids;
            let owner = walk.attributes(id.inode).await?.ok_or(FsError::NotFound)?.uid;
            (owner == ids.local_uid(acting.uid)).then_some(()).ok_or(FsError::NotPermitted)?;
        }
        self.0
            .lock()
            .entry(parent)
            .or_default()
            .insert(record.name.clone(), (id.inode, record.kind));
        Ok(())
    }
}
