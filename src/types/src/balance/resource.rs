//! What a node or a ministry can run short of.

use serde::{Deserialize, Serialize};

/// A resource that the balancer watches. It is logged, so it only grows at its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// The cores, quota or budget of a node.
    Cpu,
    /// One thread: a worker, or the one that applies a ministry's log.
    Thread,
    /// The time of the disk that has a node's log.
    LogDisk,
    /// The space on that disk.
    Space,
    /// The inodes and bytes that one ministry should have at most.
    Size,
}

impl Resource {
    /// Returns its name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Cpu => "cpu",
            Resource::Thread => "thread",
            Resource::LogDisk => "log-disk",
            Resource::Space => "space",
            Resource::Size => "size",
        }
    }

    /// Returns its name in sentences.
    pub fn text(self) -> &'static str {
        match self {
            Resource::Cpu => "CPU",
            Resource::Thread => "one thread",
            Resource::LogDisk => "the log's disk",
            Resource::Space => "space",
            Resource::Size => "the size of a ministry",
        }
    }
}
