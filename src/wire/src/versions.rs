//! The wire versions that a program speaks.

use std::fmt;

use ministry_types::format::{FeatureLevel, WIRE_VERSION, WIRE_VERSION_MIN};
use serde::{Deserialize, Serialize};

/// A range of wire versions, with both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireVersions {
    /// The lowest.
    pub min: u32,
    /// The highest.
    pub max: u32,
}

impl WireVersions {
    /// Those of this release.
    pub const SUPPORTED: WireVersions = WireVersions { min: WIRE_VERSION_MIN, max: WIRE_VERSION };

    /// Returns those of a program that announces this level.
    pub fn at(level: FeatureLevel) -> WireVersions {
        let max = WIRE_VERSION + u32::from(level == FeatureLevel::TRIAL);
        WireVersions { max, ..WireVersions::SUPPORTED }
    }

    /// Returns a range of one version.
    pub fn only(version: u32) -> WireVersions {
        WireVersions { min: version, max: version }
    }

    /// Returns the highest version that both ranges have.
    pub fn common(self, other: WireVersions) -> Option<u32> {
        Some(self.max.min(other.max)).filter(|version| *version >= self.min.max(other.min))
    }
}

impl fmt::Display for WireVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            WireVersions { min, max } if min == max => write!(f, "wire version {max}"),
            WireVersions { min, max } => write!(f, "wire versions {min} to {max}"),
        }
    }
}
