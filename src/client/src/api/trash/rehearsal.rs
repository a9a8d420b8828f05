//! Takes the place of the ministers when a restore is only previewed. The restore itself decides as always.

use std::collections::BTreeMap;

use ministry_types::{FileKind, InodeId};
use parking_lot::Mutex;

type Names = BTreeMap<Vec<u8>, (InodeId, FileKind)>;

/// The names that would be back, in the directories that the restore has not left yet.
#[derive(Default)]
pub(super) struct Rehearsal(Mutex<BTreeMap<InodeId, Names>>);

impl Rehearsal {
    pub fn lookup(&self, parent: InodeId, name: &[u8]) -> Option<(InodeId, FileKind)> {
        self.0.lock().get(&parent)?.get(name).copied()
    }

    pub fn add(&self, parent: InodeId, name: Vec<u8>, inode: InodeId, kind: FileKind) {
        self.0.lock().entry(parent).or_default().insert(name, (inode, kind));
    }

    /// Returns the directories that would be back in one, and forgets its names.
    pub fn leave(&self, directory: InodeId) -> impl Iterator<Item = (Vec<u8>, InodeId)> + use<> {
        let names = self.0.lock().remove(&directory).unwrap_or_default().into_iter();
        let directories = names.filter(|(_, (_, kind))| *kind == FileKind::Directory);
        directories.map(|(name, (inode, _))| (name, inode))
    }
}
