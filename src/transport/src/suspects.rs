//! Nodes that have not answered a request of this process.
//!
//! The routers of requests add nodes, and a task of the client takes them and finds out whether it reaches them.

use std::collections::BTreeSet;

use ministry_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A set of nodes, at most those of the cluster.
#[derive(Debug, Default)]
pub struct Suspects {
    nodes: Mutex<BTreeSet<NodeId>>,
    added: Notify,
}

impl Suspects {
    /// Adds a node.
    pub fn add(&self, node: NodeId) {
        self.nodes.lock().insert(node);
        self.added.notify_one();
    }

    /// Removes and returns all nodes.
    pub fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.nodes.lock())
    }

    /// Waits until a node is added, or was since the last call. For one caller. Cancel safe.
    pub async fn added(&self) {
        self.added.notified().await;
    }
}
