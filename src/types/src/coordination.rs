//! Conditional changes and ephemeral files. See `docs/design/coordination.md`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::errors::FsError;
use crate::ids::InodeId;
use crate::inode::{Attributes, Timestamp};

/// Attributes with this prefix have rules of their own, and are never listed.
pub const VIRTUAL_XATTR_PREFIX: &[u8] = b"ministry.";
/// Shows the [`Version`] of an object.
pub const VERSION_XATTR: &[u8] = b"ministry.version";
/// Shows `CLUSTER:INODE` of an object, whatever the source and the grant of its mount are.
pub const ID_XATTR: &[u8] = b"ministry.id";
/// Setting it to `VERSION NAME` on a mount renames a file over that sibling.
pub const REPLACE_XATTR: &[u8] = b"ministry.replace";
/// Is `1` on a directory whose files are ephemeral.
pub const EPHEMERAL_XATTR: &[u8] = b"ministry.ephemeral";
/// Shows the fencing token of an ephemeral file, in decimal.
pub const SEQUENCE_XATTR: &[u8] = b"ministry.sequence";

/// So many bytes at the start of a session id are the same for all sessions of one running client.
pub const INSTANCE_BYTES: usize = 8;

/// Identifies one state of one object. Its text is opaque, and has no spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    inode: InodeId,
    ctime: Timestamp,
    /// The later `ctime` of a concurrent link or rename hides that of an unlogged write.
    mtime: Timestamp,
}

impl Version {
    /// Returns the version that these attributes show.
    #[doc(hidden)]
    pub fn of(attributes: &Attributes) -> Version {
        let Attributes { inode, ctime, mtime, .. } = *attributes;
        Version { inode, ctime, mtime }
    }

    /// Returns the version of an object with these times.
    #[doc(hidden)]
    pub fn new(inode: InodeId, ctime: Timestamp, mtime: Timestamp) -> Version {
        Version { inode, ctime, mtime }
    }

    /// Returns a version that no object has.
    #[doc(hidden)]
    pub fn removed(inode: InodeId) -> Version {
        Version { inode, ctime: Timestamp(i64::MIN), mtime: Timestamp(0) }
    }

    /// Returns the object.
    pub fn inode(self) -> InodeId {
        self.inode
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{:x}-{:x}-{:x}", self.inode.0, self.ctime.0, self.mtime.0)
    }
}

impl FromStr for Version {
    type Err = FsError;

    fn from_str(text: &str) -> Result<Version, FsError> {
        let parts = text.strip_prefix('v').ok_or(FsError::Invalid)?.splitn(3, '-');
        let numbers = Vec::from_iter(parts.map(|part| u64::from_str_radix(part, 16)));
        let [Ok(inode), Ok(ctime), Ok(mtime)] = numbers[..] else { return Err(FsError::Invalid) };
        let [ctime, mtime] = [ctime, mtime].map(|time| Timestamp(time.cast_signed()));
        Ok(Version { inode: InodeId(inode), ctime, mtime })
    }
}

/// An ordinary operation with a condition. If that does not hold, the outcome is `Mismatch`. No journal has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Coordination {
    /// Renames an object over another one.
    RenameIf {
        /// Directory and name of the source.
        from: (InodeId, Vec<u8>),
        /// Those of the target.
        to: (InodeId, Vec<u8>),
        /// The version of the target.
        expected: Version,
    },
    /// Removes a name.
    UnlinkIf {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Vec<u8>,
        /// The version of its object.
        expected: Version,
    },
    /// Replaces the content of an inline file.
    WriteIf {
        /// The file and its version.
        expected: Version,
        /// The new content.
        data: bytes::Bytes,
    },
    /// Sets whether the future files of an empty directory are ephemeral.
    SetEphemeral {
        /// The directory.
        directory: InodeId,
        /// Whether they are.
        is_on: bool,
    },
    /// Removes an ephemeral file whose owner has no session. The minister makes this change, without a session.
    Expire {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Vec<u8>,
    },
}

impl Coordination {
    /// Returns the version that it compares.
    pub fn expected(&self) -> Option<Version> {
        match self {
            Coordination::RenameIf { expected, .. }
            | Coordination::UnlinkIf { expected, .. }
            | Coordination::WriteIf { expected, .. } => Some(*expected),
            Coordination::SetEphemeral { .. } | Coordination::Expire { .. } => None,
        }
    }

    /// Returns its name in metrics and traces.
    pub fn word(&self) -> &'static str {
        match self {
            Coordination::RenameIf { .. } => "replace_if",
            Coordination::UnlinkIf { .. } => "unlink_if",
            Coordination::WriteIf { .. } => "write_if",
            Coordination::SetEphemeral { .. } => "set_ephemeral",
            Coordination::Expire { .. } => "expire",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_of_a_version_reads_as_one() {
        let version =
            Version { inode: InodeId(u64::MAX), ctime: Timestamp(7), mtime: Timestamp(-1) };
        assert_eq!(version.to_string().parse(), Ok(version));
        for text in
            ["", "v", "1-2-3", "v1-2", "v1-2-3-4", "v1--3", "v1-2-3 ", "v1-2-10000000000000000"]
        {
            assert_eq!(text.parse::<Version>(), Err(FsError::Invalid), "{text}");
        }
    }
}
