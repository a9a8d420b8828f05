//! The output of `backup` and `settings`.

use serde::Serialize;

/// `backup list`, and the other commands of `backup`.
#[derive(Debug, Serialize)]
pub struct BackupsOut {
    /// The volumes of which backups are expected.
    pub backups: Vec<BackupOut>,
}

/// The last backup of a volume.
#[derive(Debug, Serialize)]
pub struct BackupOut {
    /// The path of the volume.
    pub path: String,
    /// When it was recorded.
    pub time: String,
    /// The time within which the next one is expected.
    pub next_within_seconds: u64,
    /// That time has passed.
    pub overdue: bool,
}

/// `settings apply`.
#[derive(Debug, Serialize)]
pub struct AppliedOut {
    /// The changes, in their order.
    pub changes: Vec<String>,
    /// A command for each limited client of the file that this cluster does not know.
    pub invitations: Vec<String>,
    /// Nothing was changed.
    pub dry_run: bool,
}
