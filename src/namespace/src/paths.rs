//! Finds the path of an inode, for operators.

use ministry_types::InodeId;
use ministry_types::kv::{KvError, KvRead};

use crate::Namespace;

/// Depth from which on a directory is not found. No system call takes a longer path.
const DEPTH_MAX: usize = 2048;

impl Namespace {
    /// Returns the path of a directory, or of a directory that has this file, below the root of the ministry.
    /// `None`: the object has no name here.
    pub fn directory_path(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<Option<Vec<u8>>, KvError> {
        let (records, mut at, mut names) = (self.records(state), inode, Vec::<Vec<u8>>::new());
        for _ in 0..DEPTH_MAX {
            let Some(record) = records.inode_here(at)? else { break };
            let Some(directory) = record.directory else {
                let Some(parent) = self.parents(state, at)?.pop() else { break };
                at = parent;
                continue;
            };
            if directory.ministry_root || at == InodeId::ROOT {
                names.reverse();
                return Ok(Some(names.join(&b'/')));
            }
            let dentry = records.dentry(directory.parent, directory.cookie)?;
            let Some(dentry) = dentry.filter(|dentry| dentry.inode == at) else { break };
            names.push(dentry.name);
            at = directory.parent;
        }
        Ok(None)
    }
}
