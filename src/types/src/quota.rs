//! Quotas of volumes, and what counts against them.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a client may spend an allowance.
pub const ALLOWANCE_LIFETIME: Duration = Duration::from_secs(1);

/// The limits of a volume, with its nested ones. `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The limit of [`Usage::bytes`].
    pub bytes: Option<u64>,
    /// The limit of [`Usage::files`].
    pub files: Option<u64>,
}

impl Quota {
    /// Returns a quota with these limits.
    pub fn new(bytes: Option<u64>, files: Option<u64>) -> Quota {
        Quota { bytes, files }
    }

    /// Returns what still fits. That is `u64::MAX` where there is no limit.
    pub fn room(self, used: Usage) -> Usage {
        let left = |limit: Option<u64>, used| limit.map_or(u64::MAX, |of| of.saturating_sub(used));
        Usage::new(left(self.bytes, used.bytes), left(self.files, used.files))
    }
}

/// An amount that counts against a quota. Its arithmetic saturates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// Sizes of regular files, with their holes.
    pub bytes: u64,
    /// Inodes of all kinds.
    pub files: u64,
}

impl Usage {
    /// The room without a quota.
    pub const UNLIMITED: Usage = Usage::new(u64::MAX, u64::MAX);

    /// Returns this amount.
    pub const fn new(bytes: u64, files: u64) -> Usage {
        Usage { bytes, files }
    }

    /// Returns whether neither number exceeds that of `room`.
    pub fn fits(self, room: Usage) -> bool {
        self.bytes <= room.bytes && self.files <= room.files
    }

    /// Returns the smaller of each number.
    #[must_use]
    pub fn min(self, other: Usage) -> Usage {
        Usage::new(self.bytes.min(other.bytes), self.files.min(other.files))
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage::new(self.bytes.saturating_add(other.bytes), self.files.saturating_add(other.files))
    }
}

impl Sub for Usage {
    type Output = Usage;

    fn sub(self, other: Usage) -> Usage {
        Usage::new(self.bytes.saturating_sub(other.bytes), self.files.saturating_sub(other.files))
    }
}

/// What a volume holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUsage {
    /// Inodes with a name.
    pub named: Usage,
    /// Inodes that are freed as soon as no client has them open.
    pub orphans: Usage,
}

impl VolumeUsage {
    /// Returns what counts against the quota.
    pub fn all(self) -> Usage {
        self.named + self.orphans
    }
}

/// The state of a volume to which a quota applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuotaStatus {
    /// Its own limits.
    pub quota: Quota,
    /// What is below its root, also in nested volumes.
    pub used: Usage,
    /// What still fits, also into the enclosing volumes. `u64::MAX` is no limit.
    pub room: Usage,
    /// `false`: a ministry does not answer, or is still counting.
    pub is_complete: bool,
}

impl QuotaStatus {
    #[doc(hidden)]
    pub fn new(quota: Quota, used: Usage, room: Usage, is_complete: bool) -> QuotaStatus {
        QuotaStatus { quota, used, room, is_complete }
    }
}
