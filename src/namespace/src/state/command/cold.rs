//! The commands for cold data.

use ministry_types::cold::{SegmentChange, SegmentId};
use ministry_types::{MapVersion, Timestamp};
use serde::{Deserialize, Serialize};

/// A step of [`crate::Command::Cold`]. One that is refused gets [`crate::CommandReply::Retry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColdStep {
    /// Fences the file, and sets [`ministry_types::cold::MARKED`] in its truncate sequence.
    Mark,
    /// Changes the record of a segment.
    Segment(SegmentChange, Moment),
    /// Removes the row of a piece that is deleted.
    Deleted(SegmentId),
}

/// The time of a step, from which the age of garbage counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The minister's version of the cluster map.
    pub version: MapVersion,
    /// Its clock.
    pub time: Timestamp,
}
