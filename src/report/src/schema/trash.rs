//! The output of `trash`.

use serde::Serialize;

/// `trash set`.
#[derive(Debug, Serialize)]
pub struct TrashPolicyOut {
    /// The path in the file system.
    pub path: String,
    /// How long removed names are kept. `null`: as in the enclosing volume.
    pub keep_seconds: Option<u64>,
    /// The space that they may take on one replica. `null`: its own trash has no bound.
    pub max_bytes: Option<u64>,
}

/// `trash list`, `trash restore` and `trash purge`.
#[derive(Debug, Default, Serialize)]
pub struct TrashOut {
    /// The path in the file system.
    pub path: String,
    /// Number of names that were found, restored or purged.
    pub names: u64,
    /// The sizes of their files. A hard link counts under each name.
    pub size_bytes: u64,
    /// The newest of them, up to `--limit`.
    pub entries: Vec<TrashEntryOut>,
    /// Number of paths that were left out.
    pub failed: u64,
    /// These paths, up to `--limit`.
    pub failures: Vec<TrashFailureOut>,
    /// Number of names that a restore has left in the trash, because they belong to an earlier state.
    pub skipped: u64,
    /// Whether this was only a `--dry-run`.
    pub dry_run: bool,
}

/// A removed name.
#[derive(Debug, Serialize)]
pub struct TrashEntryOut {
    /// Its path.
    pub path: String,
    /// Number of its object.
    pub inode: u64,
    /// Kind of the object.
    pub kind: String,
    /// Size of the object.
    pub size_bytes: u64,
    /// The user who has removed it.
    pub uid: u32,
    /// When it was removed.
    pub removed: String,
    /// When it leaves the trash.
    pub expires: String,
}

/// A path that was left out, with all below it.
#[derive(Debug, Serialize)]
pub struct TrashFailureOut {
    /// The path.
    pub path: String,
    /// Why.
    pub error: String,
}
