//! What a cluster holds, for `status`, `doctor` and the pages.

use std::collections::BTreeMap;

use ministry_types::quota::Usage;
use ministry_types::snapshots::Schedule;
use ministry_types::volumes::Volume;
use ministry_types::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::hello::Subject;
use crate::register::{Registered, Sighting};
use crate::tiers::ColdStatus;

/// The volumes, and what the register says about nodes and mounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// When it was taken, by the clock of the cluster.
    pub time: Timestamp,
    /// All volumes.
    pub volumes: Vec<VolumeFacts>,
    /// The names of the nodes' machines.
    pub hosts: BTreeMap<NodeId, String>,
    /// What only snapshots keep, on one replica. `None`: a node has not measured its part.
    pub snapshot_bytes: Option<u64>,
    /// Whether the authority is being replaced.
    pub is_rotating: bool,
    /// Some of the callers that this node has just refused as unknown or blocked.
    pub refused: Vec<(Subject, Sighting)>,
    /// The certificates with the newest losses, the newest first.
    pub losses: Vec<Registered>,
    /// Some of the machines that still trust an authority whose key was stolen.
    pub exposed: Vec<Registered>,
    /// The tiers.
    pub cold: ColdStatus,
}

/// A volume with its sizes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFacts {
    /// Its row of the table.
    pub volume: Volume,
    /// What counts against its quota. `None`: a minister has not answered, or it is the root and is not counted.
    pub used: Option<Usage>,
    /// The bytes in its own trash.
    pub trash_bytes: u64,
    /// The number of its snapshots.
    pub snapshots: u32,
    /// When the newest one was taken.
    pub newest_snapshot: Option<Timestamp>,
    /// Its schedule of snapshots.
    pub schedule: Option<Schedule>,
}
