//! Finds the path of an inode, for operators.

use ministry_types::kv::{KvError, KvRead};
use ministry_types::paths::{PathCursor, PathSuffix};
use ministry_types::{InodeId, text};

use crate::Namespace;

/// Depth from which on a directory is not found. No system call takes a longer path.
const DEPTH_MAX: usize = 2048;

impl Namespace {
    /// Returns a directory that names an inode, and the number of entries if the inode is a directory. The root and
    /// a detached directory are their own parents. `None`: the inode is not here, or has no name.
    pub fn locate(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<Option<(InodeId, Option<u64>)>, KvError> {
        let record = self.records(state).inode_here(inode)?;
        let Some(record) = record.filter(|record| !record.is_orphan()) else { return Ok(None) };
        Ok(match record.directory {
            Some(directory) => Some((directory.parent, Some(directory.entries))),
            None => self.parents(state, inode)?.pop().map(|parent| (parent, None)),
        })
    }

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
            if record.is_removed() {
                break;
            }
            if let Some(cookie) = at.cookie {
                let Some(dentry) = records.dentry(at.inode, cookie)? else { break };
                names.insert_str(0, &format!("/{}", text::from_bytes(&dentry.name)));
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
