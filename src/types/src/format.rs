//! Version numbers of the formats on disk and on the wire.
//!
//! A record on disk begins with the number of its format. A node that finds a larger number than it
//! supports stops with an error.
//!
//! Stored encodings are append-only, so the numbers of their formats stay. `postcard` encodes by
//! position: no field is added, removed or moved.
//!
//! | need | do |
//! |---|---|
//! | a new command, order or outcome | append a variant |
//! | a new field of a record | store it under a new key |
//! | another rule in `apply`, also a fix | branch on the [`FeatureLevel`], and keep the old branch |

use serde::{Deserialize, Serialize};

/// Version of the wire protocol. The handshake rejects all others.
pub const WIRE_VERSION: u32 = 29;
/// Format of a node's data folder, stored in its marker file.
pub const DATA_FOLDER_FORMAT: u32 = 4;
/// Oldest format of a data folder that this version opens.
pub const DATA_FOLDER_FORMAT_MIN: u32 = 3;
/// Format of one record of the log.
pub const LOG_RECORD_FORMAT: u8 = 2;
/// Format of a ministry's commands and state. The digest of a journal step includes this byte: with
/// another one, a replay of the log would drop committed changes.
pub const NAMESPACE_FORMAT: u8 = 8;
/// Format of the cluster log's commands and state.
pub const GOVERNMENT_FORMAT: u8 = 7;
/// Format of a snapshot.
pub const SNAPSHOT_FORMAT: u8 = 1;
/// Format of a chunk file's checksums.
pub const CHECKSUM_FORMAT: u32 = 1;
/// Highest feature level of this version. Leaders log it without asking the other nodes, so
/// [`WIRE_VERSION`] and [`DATA_FOLDER_FORMAT`] must keep out all versions with a lower one.
pub const FEATURE_LEVEL: u32 = 2;

/// Selects the rules by which a log is applied. Each state machine has its own, and only an entry of
/// its log raises it. So all members switch at one index, and earlier entries keep their effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The highest level of this version.
    pub const SUPPORTED: FeatureLevel = FeatureLevel(FEATURE_LEVEL);

    /// From this level on, a change of names can span ministries.
    pub const TRANSACTIONS: FeatureLevel = FeatureLevel(2);

    /// Fails if this version does not have the rules of the level.
    pub fn check(self) -> Result<(), UnsupportedLevel> {
        if self <= FeatureLevel::SUPPORTED { Ok(()) } else { Err(UnsupportedLevel(self.0)) }
    }
}

impl Default for FeatureLevel {
    /// Returns the level of a state that has no record of one.
    fn default() -> FeatureLevel {
        FeatureLevel(1)
    }
}

/// A log or a state needs the rules of a newer version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {0}; this version of ministryd supports levels up to \
     {max}: start a newer version",
    max = FEATURE_LEVEL
)]
pub struct UnsupportedLevel(u32);
