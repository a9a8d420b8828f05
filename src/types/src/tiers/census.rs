//! What the ministers have counted of cold data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TierId;
use crate::volumes::VolumeId;
use crate::{InodeId, NodeId};

/// Files with lost pieces that a census names for each tier.
pub const LOST_FILES_MAX: usize = 1000;

/// Why bytes that are old enough are still hot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// Their file has changed since a snapshot.
    Snapshot,
    /// A mount may write to their file.
    Open,
    /// The tier is paused, or has yet to count a beat.
    Paused,
    /// A node is away, a migration runs, or the tier fails.
    Unavailable,
}

impl Obstacle {
    /// All obstacles.
    pub const ALL: [Obstacle; 4] =
        [Obstacle::Snapshot, Obstacle::Open, Obstacle::Paused, Obstacle::Unavailable];

    /// Returns its name in JSON and in metrics.
    pub fn word(self) -> &'static str {
        match self {
            Obstacle::Snapshot => "snapshot",
            Obstacle::Open => "open",
            Obstacle::Paused => "paused",
            Obstacle::Unavailable => "unavailable",
        }
    }
}

/// What one tier has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierUsage {
    /// Records and rows of garbage.
    pub pieces: u64,
    /// The records among those.
    pub records: u64,
    /// Bytes of files that are read from it.
    pub cold_bytes: u64,
    /// Bytes of pieces that only snapshots read.
    pub snapshot_bytes: u64,
    /// Bytes of pieces that wait for their deletion.
    pub garbage_bytes: u64,
    /// The part of those that waits for an operator.
    pub held_bytes: u64,
    /// The space of all pieces, with their parity.
    pub stored_bytes: u64,
    /// Bytes of pieces that lack a fragment, and can be read.
    pub degraded_bytes: u64,
    /// The part of those with a damaged fragment, which has not been replaced.
    pub damaged_bytes: u64,
    /// Bytes of pieces that lack too many fragments, or that the last check has found missing or damaged.
    pub unreadable_bytes: u64,
    /// Some of their files.
    pub unreadable_files: BTreeSet<InodeId>,
    /// Bytes of pieces about which the last check has got no answer.
    pub unchecked_bytes: u64,
    /// The number of fragments that records expect at each node.
    pub fragments: BTreeMap<NodeId, u64>,
}

/// How far the policy of one volume is carried out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyProgress {
    /// Bytes of files that are read from a tier.
    pub cold_bytes: u64,
    /// The part of those that the replicas have yet to free.
    pub unreleased_bytes: u64,
    /// The part that is on its way back.
    pub returning_bytes: u64,
    /// What the last search has had to leave hot.
    pub waiting_bytes: BTreeMap<Obstacle, u64>,
}

impl PolicyProgress {
    /// Adds that of another ministry or volume.
    pub fn add(&mut self, other: &PolicyProgress) {
        self.cold_bytes += other.cold_bytes;
        self.unreleased_bytes += other.unreleased_bytes;
        self.returning_bytes += other.returning_bytes;
        add_all(&mut self.waiting_bytes, &other.waiting_bytes);
    }
}

/// The count of one ministry, or the sum of all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdCensus {
    /// It has all that was logged so long ago.
    pub age: Duration,
    /// The last [request](super::Requests::searches) for which all files have been searched.
    pub searched: u64,
    /// The last [request](super::Requests::checks) for which all pieces have been checked.
    pub checked: u64,
    /// Bytes of pieces that the ministers have checked since they serve.
    pub checked_bytes: u64,
    /// The tiers with pieces.
    pub tiers: BTreeMap<TierId, TierUsage>,
    /// The volumes with cold or waiting bytes, without those inside them.
    pub volumes: BTreeMap<VolumeId, PolicyProgress>,
}

impl ColdCensus {
    /// Returns the sum with that of another ministry.
    pub fn plus(mut self, other: ColdCensus) -> ColdCensus {
        self.age = self.age.max(other.age);
        self.searched = self.searched.min(other.searched);
        self.checked = self.checked.min(other.checked);
        self.checked_bytes += other.checked_bytes;
        for (id, part) in other.tiers {
            let sum = self.tiers.entry(id).or_default();
            sum.pieces += part.pieces;
            sum.records += part.records;
            sum.cold_bytes += part.cold_bytes;
            sum.snapshot_bytes += part.snapshot_bytes;
            sum.garbage_bytes += part.garbage_bytes;
            sum.held_bytes += part.held_bytes;
            sum.stored_bytes += part.stored_bytes;
            sum.degraded_bytes += part.degraded_bytes;
            sum.damaged_bytes += part.damaged_bytes;
            sum.unreadable_bytes += part.unreadable_bytes;
            sum.unchecked_bytes += part.unchecked_bytes;
            let room = LOST_FILES_MAX.saturating_sub(sum.unreadable_files.len());
            sum.unreadable_files.extend(part.unreadable_files.into_iter().take(room));
            add_all(&mut sum.fragments, &part.fragments);
        }
        other.volumes.iter().for_each(|(id, part)| self.volumes.entry(*id).or_default().add(part));
        self
    }

    /// Returns the number of fragments that records expect at a node.
    pub fn fragments_at(&self, node: NodeId) -> u64 {
        self.tiers.values().filter_map(|of| of.fragments.get(&node)).sum()
    }
}

fn add_all<K: Ord + Copy>(sums: &mut BTreeMap<K, u64>, parts: &BTreeMap<K, u64>) {
    parts.iter().for_each(|(key, part)| *sums.entry(*key).or_default() += part);
}
