//! The orders about snapshots.

use ministry_types::snapshots::{Schedule, SnapshotId};
use ministry_types::volumes::VolumeId;
use ministry_types::{Epoch, MinistryId};
use serde::{Deserialize, Serialize};

/// A change of the table of snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotOrder {
    /// Numbers a snapshot, and begins to take it.
    Begin {
        /// The volume.
        volume: VolumeId,
        /// Its name.
        name: String,
        /// A schedule wants it.
        is_scheduled: bool,
    },
    /// Makes it readable, and deletes those that its schedule no longer keeps.
    Complete {
        /// The snapshot.
        id: SnapshotId,
        /// The newest ministry that was asked. A later one has not taken part.
        last_ministry: MinistryId,
        /// The newest write verifier before the hold. Under a later one, unsynced data may be lost.
        verifier: Option<Epoch>,
    },
    /// Gives it up, for this reason.
    Abandon(SnapshotId, String),
    /// Deletes a snapshot. The ministries then free its space.
    Delete(SnapshotId),
    /// Sets whether it is pinned.
    Pin(SnapshotId, bool),
    /// Sets or removes the schedule of a volume.
    Schedule(VolumeId, Option<Schedule>),
}
