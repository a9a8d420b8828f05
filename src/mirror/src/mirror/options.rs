//! What the caller of a mirror can choose.

use std::time::Duration;

/// The options of a mirror.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// Uses a target that has other content, or is the mirror of another source.
    pub adopt: bool,
    /// Passes over the whole tree read all files on both sides, whatever their times say.
    pub checksum: bool,
    /// How many files a run may delete. Without it, only a source that is empty from the start is refused.
    pub max_delete: Option<u64>,
    /// As [`Options::max_delete`], but an empty source is still refused.
    pub delete_limit: Option<u64>,
    /// Copies a snapshot although the target has a later state.
    pub allows_older: bool,
    /// The interval at which a mirror that follows passes over the whole tree, and begins to count deletions again.
    pub rescan: Duration,
    /// Before the first pass, removes what a live source lacks. That frees space, but moved files are copied again.
    pub deletes_first: bool,
    /// Removes the copies of file systems that are no longer mounted in the source.
    pub forgets_unmounted: bool,
    /// An owner, a mode, a time or an attribute that the target refuses is no problem.
    pub ignores_refused_attributes: bool,
    /// Below the mount points in a live source, nothing is copied or removed.
    pub one_file_system: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            adopt: false,
            checksum: false,
            max_delete: None,
            delete_limit: None,
            allows_older: false,
            rescan: Duration::from_hours(24),
            deletes_first: false,
            forgets_unmounted: false,
            ignores_refused_attributes: false,
            one_file_system: false,
        }
    }
}
