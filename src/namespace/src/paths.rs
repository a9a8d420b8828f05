//! Finds the path of an inode, for operators.

use ministry_types::InodeId;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::paths::{PathCursor, PathSuffix};

use crate::Namespace;

/// Depth from which on a directory is not found. No system call takes a longer path.
const DEPTH_MAX: usize = 2048;

impl Namespace {
    /// Returns the part of a directory's path that this ministry has. `None`: the object has no name.
    pub fn directory_path(
        &self,
        state: &dyn KvRead,
        mut at: PathCursor,
    ) -> Result<Option<PathSuffix>, KvError> {
        let (records, mut names) = (self.records(state), String::new());
        for _ in 0..DEPTH_MAX {
            let Some(record) = records.inode_here(at.inode)? else {
                let is_remote = self.is_remote(state, at.inode)?;
                return Ok(is_remote.then_some(PathSuffix { names, above: Some(at) }));
            };
            if record.is_orphan() {
                break;
            }
            if let Some(cookie) = at.cookie {
                let Some(dentry) = records.dentry(at.inode, cookie)? else { break };
                names.insert_str(0, &format!("/{}", String::from_utf8_lossy(&dentry.name)));
            }
            if at.inode == InodeId::ROOT {
                return Ok(Some(PathSuffix { names, above: None }));
            }
            let Some(parent) = self.parents(state, at.inode)?.pop() else { break };
            at = PathCursor { inode: parent, cookie: record.directory.map(|of| of.cookie) };
        }
        Ok(None)
    }
}
