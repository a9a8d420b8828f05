//! What the president's tasks get from their node.

use std::sync::Arc;

use ministry_types::ClusterId;
use ministry_types::settings::RecoverySettings;

use super::balance::Balancer;
use super::failure_detector::FailureDetector;
use super::snapshots::SnapshotManager;
use super::volumes::VolumeManager;
use crate::cluster_log::ClusterLog;
use crate::node_calls::NodeCalls;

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
pub(crate) struct PresidentContext {
    pub log: ClusterLog,
    pub calls: Arc<NodeCalls>,
    pub failure_detector: Arc<FailureDetector>,
    pub balancer: Arc<Balancer>,
    pub volumes: Arc<VolumeManager>,
    pub snapshots: Arc<SnapshotManager>,
    /// Set if this node was started to found a cluster.
    pub founding: Option<Founding>,
    pub recovery: RecoverySettings,
}
