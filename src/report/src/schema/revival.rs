//! The output of `revive`.

use serde::Serialize;

use super::{CheckOut, DamageOut};

/// `revive`.
#[derive(Debug, Default, Serialize)]
pub struct RevivalOut {
    /// What is revived. Absent with `--resume`.
    pub plan: Option<RevivalPlanOut>,
    /// Files whose newest truncate marks were lost. They are readable again, and may end with zeros.
    pub repaired: Vec<DamageOut>,
    /// Bytes of cold data that have lost too many fragments. Absent without tiers, and in a dry run.
    pub unreadable_cold_bytes: Option<u64>,
    /// The check afterwards. Absent in a dry run.
    pub check: Option<CheckOut>,
}

/// What a revival may lose.
#[derive(Debug, Serialize)]
pub struct RevivalPlanOut {
    /// The nodes that are revoked.
    pub lost_nodes: Vec<LostNodeOut>,
    /// The logs without a majority.
    pub logs: Vec<RevivedLogOut>,
    /// Placement groups that go on from a replica that was in sync.
    pub groups_in_sync: Vec<u32>,
    /// Those that go on from an outdated replica.
    pub groups_outdated: Vec<u32>,
    /// Those that begin empty.
    pub groups_lost: Vec<u32>,
    /// The tiers whose codes survive fewer nodes than are lost.
    pub tiers_at_risk: Vec<String>,
    /// The migrations under way between these ministries, as source and target.
    pub migrations: Vec<(u64, u64)>,
}

/// A node that is declared lost.
#[derive(Debug, Serialize)]
pub struct LostNodeOut {
    /// Its id.
    pub node: String,
    /// Its last address.
    pub address: Option<String>,
}

/// A log that goes on from one node.
#[derive(Debug, Serialize)]
pub struct RevivedLogOut {
    /// Its ministry. Absent for the cluster log.
    pub ministry: Option<u64>,
    /// The label of that ministry.
    pub path: Option<String>,
    /// The node.
    pub survivor: String,
    /// The last entry that it has. Absent if no copy is left.
    pub last_entry: Option<u64>,
    /// The newest time in its last entries. Later changes may be lost.
    pub last_change: Option<String>,
}
