//! The errors of a watch.

use ministry_types::FsError;
use ministry_types::feed::Gap;

/// Why a watch cannot begin or go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// Events are missing. Begin a new watch without a cursor, and then read the tree again.
    #[error("events are missing, because {0}")]
    Gap(Gap),
    /// The cursor is of another cluster, of another directory, or of a watch with other options.
    #[error("the cursor belongs to another cluster, path or kind of watch")]
    ForeignCursor,
    /// The text is no cursor.
    #[error("the cursor is damaged")]
    DamagedCursor,
    /// The directory was removed. All its events have been delivered.
    #[error("the watched directory was removed")]
    Removed,
    /// The directory cannot be watched.
    #[error(transparent)]
    Fs(#[from] FsError),
}
