//! The progress of a rolling upgrade, as the cluster log has it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;
use crate::format::FeatureLevel;

/// How long all nodes must have supported a level before the president finalizes it by itself.
pub const FINALIZE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// The way to the next feature level. Empty when the cluster has the highest one that it can have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// A higher level that all nodes support, and since when.
    pub available: Option<(FeatureLevel, Timestamp)>,
    /// The level that the nodes are writing into their data folders. There is no rollback any more.
    pub prepared: Option<FeatureLevel>,
}

impl Upgrade {
    /// Returns when the president finalizes by itself.
    pub fn due(&self) -> Option<Timestamp> {
        let (_, since) = self.available.filter(|_| self.prepared.is_none())?;
        Some(Timestamp(since.0.saturating_add(FINALIZE_AFTER.as_nanos() as i64)))
    }
}
