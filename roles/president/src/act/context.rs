//! What the president's tasks get from their node.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ministry_cold::{Entropy, Shelves};
use ministry_roles_government::cluster_log::ClusterLog;
use ministry_types::ClusterId;
use ministry_types::settings::RecoverySettings;

use super::snapshots::SnapshotManager;
use super::volumes::VolumeManager;
use crate::act::nodes::Nodes;
use crate::observe::failure_detector::FailureDetector;
use crate::plan::balance::Balancer;

/// What a new cluster is founded with. The founding node keeps it until it is in the cluster log.
#[derive(Debug, Clone)]
pub struct Founding {
    /// The new cluster.
    pub cluster: ClusterId,
    /// Certificate and key of its certificate authority, PEM.
    pub authority: String,
    /// Number of nodes to wait for before the first ministry is created.
    pub initial_nodes: u32,
}

/// What the president needs from its node.
pub struct PresidentContext {
    /// The replica of the cluster log.
    pub log: ClusterLog,
    /// The calls to the nodes.
    pub calls: Arc<dyn Nodes>,
    /// Their reports.
    pub failure_detector: Arc<FailureDetector>,
    /// The balancing policy.
    pub balancer: Arc<Balancer>,
    /// Decides about volumes.
    pub volumes: Arc<VolumeManager>,
    /// Decides about snapshots.
    pub snapshots: Arc<SnapshotManager>,
    /// The tiers of cold data.
    pub shelves: Shelves,
    /// Gives the names of their beats.
    pub entropy: Entropy,
    /// The space that they save. `df` adds it to the total, so that cooling leaves the used space as it is.
    pub saved_bytes: Arc<AtomicU64>,
    /// Set if this node was started to found a cluster.
    pub founding: Option<Founding>,
    /// How long to wait for nodes that are away.
    pub recovery: RecoverySettings,
}
