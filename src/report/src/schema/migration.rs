//! The documents of the commands that divide and join the name space.

use serde::Serialize;

use crate::text::counted;

/// How far a migration is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MigrationState {
    /// It is under way.
    Running,
    /// Everything has moved. The source of a merge is removed.
    Done,
    /// It has ended, and something has stayed at the source.
    Incomplete,
    /// It was cancelled.
    Cancelled,
}

/// `ministry split`, `move`, `merge`, `cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MigrationOut {
    /// Index of the order that began it.
    pub migration: u64,
    /// `split`, `move` or `merge`.
    pub kind: String,
    /// The ministry that loses inodes.
    pub source: u64,
    /// The ministry that gets them.
    pub target: u64,
    /// The path of the tree when it began.
    pub path: String,
    /// When it began.
    pub began: String,
    /// How far it is.
    pub state: MigrationState,
    /// Inodes that have moved.
    pub moved_inodes: u64,
    /// Estimated inodes that will follow.
    pub left_inodes: u64,
    /// Set if it is incomplete.
    pub stayed: Option<StayedOut>,
}

impl MigrationOut {
    /// Returns its name in a sentence.
    pub fn title(&self) -> String {
        let MigrationOut { kind, path, source, target, .. } = self;
        format!("{kind} of {path} from ministry {source} to {target}")
    }

    /// Returns how far it is, in words.
    pub fn progress(&self) -> String {
        match (self.moved_inodes, self.left_inodes) {
            (0, _) => "preparing the first batch".to_owned(),
            (moved, 0) => format!("{} moved", counted(moved, "inode", "inodes")),
            (moved, left) => {
                format!("{moved} of about {} inodes moved", moved.saturating_add(left))
            }
        }
    }
}

/// What a migration has left at its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StayedOut {
    /// Inodes that were locked, being written, or too new.
    pub in_use: u64,
    /// Directories with too many entries. Their files have stayed too.
    pub large_directories: u64,
    /// Whether the rest would have needed too many intervals of the ownership map.
    pub map_full: bool,
    /// A few of these files and directories; `inode N` for one without a known path.
    pub paths: Vec<String>,
}

/// `--dry-run`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PreviewOut {
    /// `split`, `move` or `merge`.
    pub kind: String,
    /// The ministry that would lose inodes.
    pub source: u64,
    /// The ministry that would get them; `null`: a new one.
    pub target: Option<u64>,
    /// Its members.
    pub members: Vec<String>,
    /// The path of the tree.
    pub path: String,
    /// Inodes that would move.
    pub inodes: u64,
    /// Intervals of the ownership map that they form.
    pub intervals: u64,
    /// Directories that would stay because of their size.
    pub large_directories: u64,
    /// Whether the count has stopped at a limit.
    pub partial: bool,
}

/// `ministry clerks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClerksOut {
    /// Number of the ministry.
    pub ministry: u64,
    /// Its clerks that do not vote.
    pub added_clerks: Vec<String>,
}

/// `rm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemovedOut {
    /// The path that the tree had inside the file system.
    pub path: String,
    /// Inode of its top directory.
    pub inode: u64,
    /// Whether this was only a `--dry-run`.
    pub dry_run: bool,
}
