//! Revival: logs that have lost their majority go on from one survivor. See `docs/design/revival.md`.

use serde::{Deserialize, Serialize};

use crate::inode_set::InodeSet;
use crate::{InodeId, MapVersion, Term};

/// What a ministry must do after a revival, before it serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revival {
    /// The order. The ministry makes its inodes match a map of this version or a later one.
    pub version: MapVersion,
    /// Directories on their way to a new pool. The map does not say who has them.
    pub handovers: InodeSet,
    /// The last time that its own log was revived.
    pub fork: Option<Fork>,
}

/// The point from which a ministry's log goes on without its lost entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// Above the terms of the lost entries.
    pub term: Term,
    /// Above their inode numbers.
    pub first_number: InodeId,
}
