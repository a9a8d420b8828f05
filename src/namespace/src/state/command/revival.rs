//! The commands of a revival.

use ministry_types::inode_set::InodeSet;
use ministry_types::{InodeId, MapVersion, Timestamp};
use serde::{Deserialize, Serialize};

/// The last revival that a ministry has completed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revived {
    /// Its order.
    pub version: MapVersion,
    /// No new inode gets a number below this one.
    pub first_number: InodeId,
}

/// A step of a revival in a ministry's log. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevivalStep {
    /// Gives up what lost entries may have used: the inode numbers below this one, and the next lock numbers.
    Abandon(InodeId),
    /// Freezes numbers of another ministry as the newest batch, so that they can be discarded.
    Disown(InodeSet),
    /// Takes numbers whose records are lost.
    Own(InodeSet),
    /// Ends the revival.
    Complete(Revived),
    /// Fences a file with a truncate mark above all that were made before this time.
    Fence(InodeId, Timestamp),
    /// The same, and marks the file, because the lost marks can be those of a marked one.
    FenceMarked(InodeId, Timestamp),
}
