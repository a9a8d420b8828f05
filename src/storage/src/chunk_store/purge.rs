//! Removes the objects of removed files.

use std::collections::BTreeSet;

use ministry_types::{InodeId, ObjectId};

use super::object::{ObjectState, folder_path, object_path, sync_folder};
use super::{ChunkError, ChunkStore};

impl ChunkStore {
    /// Removes an object permanently. From now on, rejects requests for all objects of the inode,
    /// whose files stay until they are purged too. May be repeated.
    pub fn purge(&self, id: ObjectId) -> Result<(), ChunkError> {
        self.purge_all(&[id])
    }

    /// Purges objects with one sync for their tombstones, and one for each of their folders.
    pub fn purge_all(&self, ids: &[ObjectId]) -> Result<(), ChunkError> {
        self.watched(|| {
            let inodes = || ids.iter().map(|id| id.inode);
            // The tombstones come first, so that late writes cannot create the files again.
            match self.tombstones.insert(inodes()) {
                Err(ChunkError::NoSpace) => {
                    inodes().try_for_each(|inode| self.empty_objects(inode))?;
                    self.tombstones.insert(inodes())?;
                }
                result => result?,
            }
            ids.iter().try_for_each(|id| self.remove_purged(*id))?;
            // Even if no file was left: an earlier purge may have stopped before its sync.
            for folder in inodes().map(folder_path).collect::<BTreeSet<_>>() {
                if self.disk.exists(&folder).map_err(ChunkError::from_io("check for", &folder))? {
                    sync_folder(&*self.disk, &folder)?;
                }
            }
            ids.iter().for_each(|id| self.intents.forget(*id));
            Ok(())
        })
    }

    /// Drops all tombstones, because they may be those of another cluster.
    pub fn drop_tombstones(&self) -> Result<(), ChunkError> {
        self.watched(|| self.tombstones.clear())
    }

    /// The same if that of this object is false. If it has no files, it counts as lost.
    pub fn forget_removals(&self, id: ObjectId) -> Result<(), ChunkError> {
        self.drop_tombstones()?;
        self.objects.get(id).state.write().purged = false;
        self.expect(id);
        Ok(())
    }

    fn remove_purged(&self, id: ObjectId) -> Result<(), ChunkError> {
        let object = self.objects.get(id);
        let mut state = object.state.write();
        state.purged = true;
        self.remove_files(id, &mut state)
    }

    /// Frees the blocks of all objects of a removed inode, to make space for its tombstone. The
    /// data is not needed any more, even if the tombstone fails.
    fn empty_objects(&self, inode: InodeId) -> Result<(), ChunkError> {
        let objects = self.objects_in(&folder_path(inode))?;
        for id in objects.into_iter().filter(|id| id.inode == inode) {
            let object = self.objects.get(id);
            // The lock keeps other calls out. The next one opens the files again.
            let mut state = object.state.write();
            *state = ObjectState::default();
            for ending in ["data", "sum"] {
                let path = format!("{}.{ending}", object_path(id));
                let file = self.disk.open(&path, false);
                if let Some(file) = file.map_err(ChunkError::from_io("open", &path))? {
                    file.set_size(0).map_err(ChunkError::from_io("truncate", &path))?;
                }
            }
        }
        Ok(())
    }
}
