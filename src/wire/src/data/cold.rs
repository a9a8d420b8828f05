//! The data requests for cold segments. Only nodes send them.

use std::ops::Range;

use ministry_types::cold::SegmentId;
use ministry_types::tiers::TierId;
use serde::{Deserialize, Serialize};

use super::Extent;

/// The action of [`crate::data::DataAction::Cold`]. It ignores truncate marks, and saves nothing for snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColdAction {
    /// From a minister. The reply is [`crate::data::DataOutcome::Pending`] while the master works on it.
    Order {
        /// The first byte of the segment.
        start: u64,
        /// What to do with it.
        order: ColdOrder,
    },
    /// From a master: makes holes of these whole blocks, because a tier has them.
    Clear(Range<u64>),
    /// From a master: writes the whole blocks in the payload, which come from a tier.
    Fill(Vec<Extent>),
}

/// What a minister asks a master to do with a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ColdOrder {
    /// Copies it to a tier, unless it has a record or too little data.
    Cool {
        /// The tier.
        tier: TierId,
        /// The file's truncate sequence.
        sequence: u64,
    },
    /// Frees it at the replicas. All members of the ministry have its record.
    Release(SegmentId),
    /// Brings it back to the replicas.
    Thaw(SegmentId),
}

impl ColdAction {
    /// Returns the name of the action in metrics and traces.
    pub fn word(&self) -> &'static str {
        match self {
            ColdAction::Order { order: ColdOrder::Cool { .. }, .. } => "cool",
            ColdAction::Order { order: ColdOrder::Release(_), .. } => "release",
            ColdAction::Order { order: ColdOrder::Thaw(_), .. } => "thaw",
            ColdAction::Clear(_) => "clear",
            ColdAction::Fill(_) => "fill",
        }
    }

    /// Returns the bytes that it changes. An order changes none by itself.
    pub fn bytes(&self) -> Option<Range<u64>> {
        match self {
            ColdAction::Order { .. } => None,
            ColdAction::Clear(bytes) => Some(bytes.clone()),
            ColdAction::Fill(extents) => Some(extents.first()?.offset..extents.last()?.bytes().end),
        }
    }
}
