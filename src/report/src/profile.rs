//! The answer of `ministryctl profile`. The mount sends it in this form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Seconds by what was waited for. Waits for different things can overlap.
pub type WaitsOut = BTreeMap<String, f64>;

/// The calls that a mount has answered within some time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProfileOut {
    /// Duration of the recording.
    pub seconds: f64,
    /// The operations, those with the most time first.
    pub operations: Vec<OperationOut>,
    /// The slowest calls, slowest first.
    pub slowest: Vec<CallOut>,
    /// The leases of the mount at the end.
    #[serde(default)]
    pub leases: LeaseCountsOut,
}

/// Numbers of objects, by what a mount may do with them. An object can count more than once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCountsOut {
    /// Objects whose attributes are cached.
    pub read: usize,
    /// Files with a right to change their data.
    pub write: usize,
    /// Objects that the mount changes before it tells the minister.
    pub own: usize,
}

/// All calls of one operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OperationOut {
    /// Its name in the FUSE protocol.
    pub operation: String,
    /// Number of calls.
    pub calls: u64,
    /// Calls that failed, also with an ordinary answer such as `ENOENT`.
    pub errors: u64,
    /// Sum of the durations.
    pub seconds: f64,
    /// Median of the durations.
    pub p50_seconds: f64,
    /// Their 99th percentile.
    pub p99_seconds: f64,
    /// Sum of the waits.
    pub waits: WaitsOut,
}

/// One call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CallOut {
    /// Its name in the FUSE protocol.
    pub operation: String,
    /// The object, or the directory of the name.
    pub inode: u64,
    /// The thread that made it.
    pub thread: u32,
    /// Its duration.
    pub seconds: f64,
    /// Its errno, if it failed.
    pub errno: Option<i32>,
    /// Its waits.
    pub waits: WaitsOut,
}
