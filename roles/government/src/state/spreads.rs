//! Spread directories, and the chores that move their subdirectories. See `docs/design/balancing.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_types::balance::{Holder, Spreads};
use ministry_types::format::FeatureLevel;
use ministry_types::migration::{Migration, MigrationKind};
use ministry_types::{InodeId, MapVersion, MinistryId, Timestamp};
use serde::{Deserialize, Serialize};

use super::Government;
use super::migrations::check_label;
use crate::order::NewMigration;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spreading {
    table: Arc<Spreads>,
    /// The running migrations that are chores.
    pub chores: BTreeSet<MapVersion>,
}

impl Spreading {
    pub fn table(&mut self) -> &mut Spreads {
        Arc::make_mut(&mut self.table)
    }
}

impl Government {
    /// Returns whether the level has spread directories and chores.
    pub fn can_spread(&self) -> bool {
        self.level >= FeatureLevel::ADAPTIVE_BALANCING
    }

    /// Returns the spread directories.
    pub fn spreads(&self) -> &Arc<Spreads> {
        &self.spreading.table
    }

    /// Returns whether a running migration is a chore.
    pub fn is_chore(&self, migration: &Migration) -> bool {
        self.spreading.chores.contains(&migration.id)
    }

    pub(super) fn spread(
        &mut self,
        directory: InodeId,
        path: &str,
        ministries: Option<u32>,
    ) -> Result<(), String> {
        check_label(path)?;
        self.ownership.owner(directory).ok_or("no ministry owns that directory")?;
        match ministries {
            Some(parts) => self.spreading.table().divide(directory, path, parts as usize),
            None if self.spreading.table().remove(directory) => Ok(()),
            None => Err(format!("{path} is not spread")),
        }
    }

    pub(super) fn create_holder(
        &mut self,
        directory: InodeId,
        holder: Holder,
        split: &NewMigration,
        time: Timestamp,
    ) -> Result<(), String> {
        let spread = self.spreads().all().get(&directory);
        if !spread.is_some_and(|spread| spread.holders(split.source).contains(&holder)) {
            return Err("the directory needs no such ministry any more".to_owned());
        }
        self.begin_migration(split, time)?;
        self.spreading.table().realize(directory, holder, split.target);
        Ok(())
    }

    /// Fails with the cause if a chore cannot begin now.
    pub fn check_chore(&self, new: &NewMigration) -> Result<(), String> {
        if new.kind != MigrationKind::Move
            || [new.source, new.target].iter().any(|id| self.migration_of(*id).is_some())
        {
            return Err("a chore is a move between ministries that are not migrating".to_owned());
        }
        // Intervals without inodes make room in the map, so they move even if it is full.
        if new.roots.is_empty() { self.check_parties(new) } else { self.check_migration(new) }
    }

    pub(super) fn begin_chore(
        &mut self,
        new: &NewMigration,
        time: Timestamp,
    ) -> Result<(), String> {
        self.check_chore(new)?;
        let id = self.start_migration(new, time).id;
        self.spreading.chores.insert(id);
        Ok(())
    }

    /// Cancels the chores of these ministries. That aborts their open batches.
    pub(super) fn end_chores(&mut self, ministries: &[MinistryId]) {
        self.migrations.retain(|_, one| {
            let is_meant = ministries.contains(&one.source) || ministries.contains(&one.target);
            !(is_meant && self.spreading.chores.remove(&one.id))
        });
    }

    /// Hands the buckets of a ministry that is about to end to another one.
    pub(super) fn bequeath_buckets(&mut self, from: MinistryId, heir: MinistryId) {
        let owns =
            |directory| self.ownership.owner(directory).is_some_and(|of| of == heir || of == from);
        self.spreading.table().bequeath(from, heir, owns);
    }
}
