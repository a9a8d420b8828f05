//! The document of `upgrade status` and `upgrade finalize`.

use serde::Serialize;

/// The feature levels in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UpgradeOut {
    /// How far an upgrade is.
    pub state: UpgradeState,
    /// The level of the cluster.
    pub level: u32,
    /// The level that the upgrade leads to; without one, the present level.
    pub target_level: u32,
    /// When the president finalizes by itself.
    pub finalizes_at: Option<String>,
    /// The nodes that are not revoked.
    pub nodes: Vec<NodeLevelOut>,
    /// The ministries.
    pub ministries: Vec<MinistryLevelOut>,
    /// The connected mounts and other clients.
    pub mounts: Vec<MountLevelOut>,
}

/// How far an upgrade is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeState {
    /// No node supports a higher level.
    Current,
    /// Some nodes do. They can be rolled back.
    Rolling,
    /// All nodes do. They can be rolled back.
    Ready,
    /// There is no rollback, but the cluster or a ministry does not have the level yet.
    Finalizing,
}

/// The levels of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeLevelOut {
    /// Its id.
    pub id: String,
    /// The same, under the name that the other documents use.
    pub node: String,
    /// Its address.
    pub address: String,
    /// Version of its program.
    pub version: String,
    /// The highest level that it announces.
    pub max_level: u32,
    /// The level that its data folder demands, if it answers.
    pub folder_level: Option<u32>,
}

/// The level of a ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MinistryLevelOut {
    /// Its number.
    pub id: u64,
    /// Its level, if a minister answers.
    pub level: Option<u32>,
}

/// The level of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MountLevelOut {
    /// Its id.
    pub client: String,
    /// Address of its machine.
    pub address: String,
    /// Version of its program.
    pub version: String,
    /// The highest level that it announces.
    pub max_level: u32,
}
