//! What the caller of a stash can choose.

use std::time::Duration;

use ministry_types::Timestamp;

use super::excludes::Excludes;

/// The options of a stash.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// Tells its temporary names from those of other stashes.
    pub id: u64,
    /// The name of this machine, for conflict copies.
    pub host: String,
    /// Dates conflict copies and kept versions. It decides nothing else.
    pub clock: fn() -> Timestamp,
    /// Nothing changes in the cluster.
    pub pull_only: bool,
    /// What does not sync.
    pub excludes: Excludes,
    /// How long displaced local versions stay.
    pub keep: Duration,
    /// Above this size, the oldest of them go earlier.
    pub keep_bytes: u64,
    /// How many files a sync may remove. Without it, only mass removals wait.
    pub max_delete: Option<u64>,
    /// Reads all local files, whatever their times say.
    pub checksum: bool,
    /// The last sync has held removals, so all wait for that option.
    pub has_held_removals: bool,
}

impl Options {
    /// Returns the present time in UTC, in a format of `strftime`.
    pub(super) fn date(&self, format: &str) -> String {
        let now = jiff::Timestamp::from_nanosecond((self.clock)().0.into());
        now.unwrap_or_default().strftime(format).to_string()
    }
}
