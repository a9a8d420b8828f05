//! The output of `local up` and `local down`.

use serde::Serialize;

/// `local up`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LocalClusterOut {
    /// The folder with its data, keys and logs.
    pub state: String,
    /// The folder with the operator's credentials.
    pub admin_folder: String,
    /// The mount point, if it is mounted.
    pub mount: Option<String>,
    /// The number of nodes.
    pub nodes: u16,
    /// The address of the first node's status page.
    pub page: String,
}

/// `local down`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoppedOut {
    /// The number of nodes that were running.
    pub stopped_nodes: u64,
    /// Whether a cluster was removed with its data.
    pub wiped: bool,
}
