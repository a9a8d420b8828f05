//! The messages about quotas and recursive totals. None changes anything.

use std::collections::BTreeMap;

use ministry_types::quota::{QuotaStatus, Usage, VolumeUsage};
use ministry_types::totals::TreePart;
use ministry_types::volumes::VolumeId;
use ministry_types::{MapVersion, MinistryId, SessionId};
use serde::{Deserialize, Serialize};

/// A question about the room in a volume. Any minister answers it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct QuotaRequest {
    /// The ministry.
    pub ministry: MinistryId,
    /// The session.
    pub session: SessionId,
    /// The volume.
    pub volume: VolumeId,
    /// The client's [`crate::map_update::MapUpdate::quotas`]. The reply is not older.
    pub version: u64,
    /// The reply must include all that any minister has acknowledged. Otherwise it can be a second old.
    pub is_exact: bool,
}

/// The reply to a [`QuotaRequest`], if a quota applies.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct QuotaReply {
    /// Limits, usage and room.
    pub status: QuotaStatus,
    /// What the client may add without asking again.
    pub allowance: Usage,
    /// The further room if all orphans were freed.
    pub in_orphans: Usage,
}

/// A [`QuotaReply`] with what a client needs for nested volumes and removed trees.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RoomReply {
    /// The room now.
    pub quota: QuotaReply,
    /// The volume around this one, if a quota applies to that too.
    pub enclosing: Option<VolumeId>,
    /// The most room that removed trees can give beyond that of the orphans. Their sizes are unknown.
    pub in_trees: Usage,
}

/// What one ministry has of each volume.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct UsageReport {
    /// Each with its root, and without nested volumes.
    pub volumes: BTreeMap<VolumeId, VolumeUsage>,
    /// Whether all inodes of the root volume are counted.
    pub has_root: bool,
    /// The last change of the ownership map. Reports that agree in it count each inode once.
    pub ownership: MapVersion,
}

/// A request for the sums of trees.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TotalsRequest {
    /// The ministry.
    pub ministry: MinistryId,
    /// The session.
    pub session: SessionId,
    /// What to count.
    pub parts: Vec<TreePart>,
}
