//! The messages about snapshots.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::capabilities::Capability;
use ministry_types::operations::{Answer, Query};
use ministry_types::snapshots::{
    InodeChange, NamePlace, Schedule, Snapshot, SnapshotId, Snapshots,
};
use ministry_types::volumes::VolumeId;
use ministry_types::{Caller, InodeId, MapVersion, MinistryId};
use serde::{Deserialize, Serialize};

/// A request of an operator to the president. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Only returns the table.
    List,
    /// Waits a moment for the attempt that is under way, and then for the ministries.
    Await,
    /// Begins to take a snapshot, unless one has this name or is being taken.
    Create(VolumeId, String),
    /// Deletes a snapshot.
    Delete(SnapshotId),
    /// Sets whether it is pinned.
    Pin(SnapshotId, bool),
    /// Sets or removes a schedule.
    Schedule(VolumeId, Option<Schedule>),
}

/// The reply to a [`SnapshotRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotStatus {
    /// The table afterwards.
    pub table: Arc<Snapshots>,
    /// Ministries that have not confirmed it. Only `Await` asks them.
    pub lagging: Vec<MinistryId>,
}

/// A request of the president to a minister. Each round ends at all ministries before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotTask {
    /// Succeeds when the ministry has logged this version of the table, or a later one.
    Await(MapVersion),
    /// Takes back what clients keep of the volume. Only this round can be repeated.
    Drain(SnapshotId),
    /// Holds its changes back, for at most this time.
    Hold(SnapshotId, Duration),
    /// Logs the snapshot, and fences the files that are being written.
    Take(SnapshotId),
    /// Lets the changes go on. Fails if the hold has had a break.
    Release(SnapshotId),
}

/// A question of a client to a minister. It needs no session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotQuery {
    /// Returns [`SnapshotAnswer::List`] for the volume with this root.
    List(InodeId),
    /// Returns [`SnapshotAnswer::At`].
    At(SnapshotId, Caller, Query),
    /// Returns [`SnapshotAnswer::Slots`]. It also confirms that the snapshot still exists.
    Slots(SnapshotId, InodeId),
    /// Returns [`SnapshotAnswer::Capability`].
    Capability(SnapshotId, InodeId),
    /// Returns [`SnapshotAnswer::Changes`] from an inode on: those up to a later snapshot of the volume, or up to now.
    Changes(SnapshotId, Option<SnapshotId>, InodeId),
    /// Returns [`SnapshotAnswer::Name`].
    Name {
        /// The snapshot.
        id: SnapshotId,
        /// Asks its live volume instead.
        is_live: bool,
        /// Who must be allowed to list the directory.
        caller: Caller,
        /// The place.
        place: NamePlace,
    },
    /// Keeps the snapshot from its schedule, or ends that. Returns [`SnapshotAnswer::Held`].
    Hold {
        /// The snapshot.
        id: SnapshotId,
        /// The top of its volume.
        root: InodeId,
        /// Tells this reader from others.
        holder: u64,
        /// Whether it still reads.
        is_held: bool,
    },
}

impl SnapshotQuery {
    /// Returns the inode whose owner answers.
    pub fn routing_inode(&self) -> InodeId {
        match self {
            SnapshotQuery::List(inode)
            | SnapshotQuery::Slots(_, inode)
            | SnapshotQuery::Capability(_, inode)
            | SnapshotQuery::Changes(_, _, inode)
            | SnapshotQuery::Hold { root: inode, .. }
            | SnapshotQuery::Name { place: (inode, _), .. } => *inode,
            SnapshotQuery::At(_, _, query) => query.routing_inode(),
        }
    }
}

/// The reply to a [`SnapshotQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// The snapshots of a volume, the oldest first.
    List(Vec<Snapshot>),
    /// The answer that the query had then.
    At(Answer),
    /// All shadows of the file have lower slots.
    Slots(u16),
    /// Lets a limited client read the data that the file had then.
    Capability(Capability),
    /// Some changes, and the inode with which the next page begins.
    Changes(Vec<InodeChange>, Option<InodeId>),
    /// The name at a place, and the place of its directory.
    Name(Vec<u8>, NamePlace),
    /// The cluster log has the hold, or its end.
    Held,
}
