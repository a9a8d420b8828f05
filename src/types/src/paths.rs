//! The search for the path of an inode. It goes upwards, and each ministry knows only a part.

use serde::{Deserialize, Serialize};

use crate::InodeId;

/// Where a search begins or continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PathCursor {
    /// A directory, or a file, which stands for one of its directories.
    pub inode: InodeId,
    /// If set, the path ends with this entry of the directory.
    pub cookie: Option<u64>,
}

impl From<InodeId> for PathCursor {
    fn from(inode: InodeId) -> PathCursor {
        PathCursor { inode, cookie: None }
    }
}

/// The end of a path, as far as one ministry has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathSuffix {
    /// The names, each after a slash.
    pub names: String,
    /// Where another ministry continues. `None`: the names begin at the root.
    pub above: Option<PathCursor>,
}
