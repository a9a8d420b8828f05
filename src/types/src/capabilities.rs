//! What a limited client shows to storage nodes. See `docs/design/capabilities.md`.

use serde::{Deserialize, Serialize};

use crate::fencing::MapVersion;
use crate::grants::Grant;
use crate::ids::InodeId;
use crate::inode::Timestamp;
use crate::layout::TruncateMark;
use crate::snapshots::SnapshotId;

/// The grant of a client, as the cluster log has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedGrant {
    /// The version of the map at its last change.
    pub version: MapVersion,
    /// The rights.
    pub grant: Grant,
}

/// What a client may do with the data of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataAccess {
    /// Read, search and sync it.
    Read {
        /// Its requests must have exactly these marks, because storage carries them out.
        truncates: Vec<TruncateMark>,
    },
    /// Also change it, with any marks but those of shadows. It is void while a snapshot has files of the grant.
    Write,
    /// Also change it, until a later snapshot has files of the grant.
    WriteAfter {
        /// The newest snapshot that the minister has taken into account.
        snapshot: SnapshotId,
        /// If the file has a shadow, its requests must have exactly these marks.
        truncates: Option<Vec<TruncateMark>>,
    },
}

impl DataAccess {
    /// Returns the marks that requests must have, if they cannot choose.
    pub fn marks(&self) -> Option<&Vec<TruncateMark>> {
        match self {
            DataAccess::Read { truncates } => Some(truncates),
            DataAccess::Write => None,
            DataAccess::WriteAfter { truncates, .. } => truncates.as_ref(),
        }
    }

    /// Returns whether it allows no change.
    pub fn is_read_only(&self) -> bool {
        matches!(self, DataAccess::Read { .. })
    }
}

/// A minister's statement that a client may use the data of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capability {
    /// The file.
    pub inode: InodeId,
    /// What is allowed.
    pub access: DataAccess,
    /// See [`IssuedGrant::version`].
    pub grant_version: MapVersion,
    /// When it ends, by the minister's clock.
    pub expires: Timestamp,
    /// HMAC-SHA-256 of the client's id and the other fields.
    pub tag: [u8; 32],
}
