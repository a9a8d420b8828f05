//! The output of `stash` and `edit`.

use serde::Serialize;

/// A path below the top of a stash.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct RemarkOut {
    /// The path.
    pub path: String,
    /// What is to say about it, or nothing.
    pub remark: String,
}

/// Paths of one kind.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct PathsOut {
    /// Their number.
    pub count: u64,
    /// The first thousand.
    pub paths: Vec<RemarkOut>,
}

/// `stash create`, `stash sync`, and one line of `stash sync --follow`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct StashSyncOut {
    /// Files that were created or changed in the folder.
    pub pulled: u64,
    /// Files that were created or changed in the cluster.
    pub pushed: u64,
    /// Files and directories that were renamed on either side.
    pub renamed: u64,
    /// Files that were removed from the folder.
    pub removed_local: u64,
    /// Files that were removed from the cluster.
    pub removed_in_cluster: u64,
    /// File data that was read, from either side.
    pub read_bytes: u64,
    /// File data that was written, to either side.
    pub sent_bytes: u64,
    /// Removals that wait for `--max-delete`.
    pub held_removals: u64,
    /// The conflict copies in the folder.
    pub conflicts: PathsOut,
    /// The paths that have failed, each with its error.
    pub failed: PathsOut,
    /// The paths that cannot sync, each with the reason.
    pub skipped: PathsOut,
    /// The local changes of a stash that only pulls.
    pub unsent: PathsOut,
}

/// `stash status`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct StashStatusOut {
    /// The directory in the cluster.
    pub directory: String,
    /// Whether it only pulls.
    pub pull_only: bool,
    /// When the last sync has ended.
    pub last_sync: Option<String>,
    /// The errors of that sync.
    pub last_problems: Vec<String>,
    /// Removals that wait for `--max-delete`.
    pub held_removals: u64,
    /// The conflict copies in the folder.
    pub conflicts: PathsOut,
    /// The paths that have failed, each with its error.
    pub failed: PathsOut,
    /// The paths that cannot sync, each with the reason.
    pub skipped: PathsOut,
    /// The local changes since then: `new`, `changed`, `mode` or `removed`.
    pub unsent: PathsOut,
    /// The size of the kept versions.
    pub kept_bytes: u64,
}

/// `stash forget`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ForgottenOut {
    /// The directory with which it was paired.
    pub directory: String,
    /// The folder in which kept versions stay.
    pub kept: Option<String>,
    /// The file with the excluded patterns, which apply again to the next pairing.
    pub exclude: Option<String>,
}

/// `edit`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct EditOut {
    /// The file.
    pub file: String,
    /// `published`, `unchanged`, `conflict` or `failed`.
    pub outcome: &'static str,
    /// The local path of a copy that was kept.
    pub copy: Option<String>,
    /// The folder of the copy, if that was kept.
    pub folder: Option<String>,
}
