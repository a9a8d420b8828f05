//! The cluster map together with what only nodes and operators need. [`ClusterMap`] is part of the
//! Rust API, so it gets no further fields.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::balance::Spreads;
use crate::format::FeatureLevel;
use crate::government::ClusterMap;
use crate::migration::{BatchNumber, Migration, Remainder};
use crate::retention::Retention;
use crate::revival::Revival;
use crate::snapshots::Snapshots;
use crate::tiers::Tiers;
use crate::volumes::Volumes;
use crate::{InodeId, MinistryId, NodeId, Timestamp};

/// The decisions of the cluster log that ministries act on, all of one version.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Routing {
    /// The part that clients get.
    pub map: ClusterMap,
    /// The ranges from which each ministry numbers new inodes, in ascending order: first and end.
    pub ranges: BTreeMap<MinistryId, Vec<(InodeId, InodeId)>>,
    /// The running migrations, by their sources.
    pub migrations: BTreeMap<MinistryId, Migration>,
    /// The clerks that were added for reads. They do not vote.
    pub learners: BTreeMap<MinistryId, BTreeSet<NodeId>>,
    /// The newest ministry. Numbers are not used again.
    pub last_ministry: MinistryId,
    /// The feature level of the cluster. Ministries follow it.
    pub level: FeatureLevel,
    /// The level that data folders must demand. It is higher while an upgrade is being finalized.
    pub folder_level: FeatureLevel,
    /// The last revival that has concerned each ministry.
    pub revivals: BTreeMap<MinistryId, Revival>,
    /// The table of volumes.
    pub volumes: Arc<Volumes>,
    /// The spread directories.
    pub spreads: Arc<Spreads>,
    /// The table of snapshots.
    pub snapshots: Arc<Snapshots>,
    /// The bounds of trashes, and the holds on snapshots.
    pub retention: Arc<Retention>,
    /// The tiers, and the volumes that use them.
    pub tiers: Arc<Tiers>,
}

/// Why a migration has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationEnd {
    /// All that can move has moved.
    Finished(Remainder),
    /// The source of a merge is removed.
    Merged,
    /// It was cancelled. What has moved stays at the target.
    Cancelled,
}

/// A migration that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedMigration {
    /// Its last state.
    pub migration: Migration,
    /// Why it has ended.
    pub end: MigrationEnd,
    /// When it has ended.
    pub time: Timestamp,
}

impl Routing {
    /// Returns whether a ministry has existed, and does not any more.
    pub fn is_removed(&self, ministry: MinistryId) -> bool {
        ministry <= self.last_ministry && !self.ministries.contains_key(&ministry)
    }

    /// Returns whether a batch is committed or aborted. The ownership map then shows which.
    pub fn has_decided(&self, batch: BatchNumber) -> bool {
        (self.version.0 >= batch.0 || crate::mutant!("batch-is-finished-by-an-older-map"))
            && self.migrations.values().all(|migration| migration.batch != batch)
    }
}

impl Deref for Routing {
    type Target = ClusterMap;

    fn deref(&self) -> &ClusterMap {
        &self.map
    }
}
