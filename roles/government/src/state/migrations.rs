//! The orders that begin, advance and end migrations. See `docs/design/migration.md`.
//!
//! # Invariants
//!
//! A ministry takes part in one migration or in handovers, never in both. A batch is decided once, by the first
//! order with its number. Both ministries of a migration exist, and have the same pool.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use ministry_types::inode_set::InodeSet;
use ministry_types::limits::{
    BATCH_INODES_MAX, BATCH_INTERVALS_MAX, MINISTRY_MEMBERS, OWNERSHIP_INTERVALS_MAX,
};
use ministry_types::migration::{BatchNumber, Migration, MigrationKind, ROOTS_MAX, Remainder};
use ministry_types::routing::{EndedMigration, MigrationEnd};
use ministry_types::{InodeId, MapVersion, MinistryId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Government, Ministry};
use crate::order::NewMigration;

/// Ended migrations that are kept for operators who wait for them.
const ENDED_MAX: usize = 64;
/// Labels of further subtrees that a ministry keeps.
const LABELS_MAX: usize = 16;
/// Bytes of a label, which is part of each cluster map.
const LABEL_BYTES_MAX: usize = 8192;

/// The running migrations, by their sources.
pub(super) type Running = BTreeMap<MinistryId, Migration>;

/// What is remembered of earlier migrations. It does not change with each batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MigrationHistory {
    /// Oldest first.
    ended: VecDeque<EndedMigration>,
    /// The ministries that have got subtrees outside the directory for which they were made, with a few of them.
    other_subtrees: BTreeMap<MinistryId, BTreeMap<InodeId, String>>,
}

pub(super) fn check_label(path: &str) -> Result<(), String> {
    match path.len() > LABEL_BYTES_MAX {
        true => Err(format!("the path is longer than {LABEL_BYTES_MAX} bytes")),
        false => Ok(()),
    }
}

impl Government {
    /// Returns the running migrations, by their sources.
    pub fn migrations(&self) -> &BTreeMap<MinistryId, Migration> {
        &self.migrations
    }

    /// Returns a migration, if it is running.
    pub fn migration(&self, id: MapVersion) -> Option<&Migration> {
        self.migrations.values().find(|one| one.id == id)
    }

    /// Returns the migration of which a ministry is the source or the target.
    pub fn migration_of(&self, ministry: MinistryId) -> Option<&Migration> {
        self.migrations.values().find(|one| [one.source, one.target].contains(&ministry))
    }

    /// Returns the last migrations that have ended, oldest first.
    pub fn ended_migrations(&self) -> impl DoubleEndedIterator<Item = &EndedMigration> {
        self.migration_history.ended.iter()
    }

    /// Returns whether a ministry is being merged into another one.
    pub fn is_merging(&self, ministry: MinistryId) -> bool {
        self.migrations.get(&ministry).is_some_and(|one| one.kind == MigrationKind::Merge)
    }

    /// Returns whether a ministry was made for this directory, and has nothing outside it.
    pub fn is_only_root(&self, ministry: MinistryId, directory: InodeId) -> bool {
        self.ministries.get(&ministry).is_some_and(|known| known.root == directory)
            && !self.other_subtrees().contains_key(&ministry)
    }

    /// Returns labels of the subtrees that ministries have got outside the directories for which they were made.
    pub fn other_subtrees(&self) -> &BTreeMap<MinistryId, BTreeMap<InodeId, String>> {
        &self.migration_history.other_subtrees
    }

    /// Returns a ministry, unless no merge may remove it.
    pub fn mergeable(&self, id: MinistryId) -> Result<&Ministry, String> {
        if id == MinistryId::ROOT {
            return Err("ministry 1 has the root directory, and cannot be merged".to_owned());
        }
        let ministry = self.ministry(id)?;
        let pool = ministry.pool();
        if self.ministries.values().filter(|one| one.pool() == pool).count() == 1 {
            return Err(format!(
                "ministry {id} is the last of pool {pool}, and a file never changes its pool"
            ));
        }
        Ok(ministry)
    }

    /// Returns whether the ownership map has room for a batch of this many intervals. Each can cut another one in
    /// two. A migration without roots is never held up, because it is what makes room.
    pub fn has_room_for_batch(&self, roots: &[InodeId], intervals: usize) -> bool {
        roots.is_empty()
            || self.ownership.intervals().len() + 2 * intervals <= OWNERSHIP_INTERVALS_MAX
    }

    pub(super) fn check_parties(&self, new: &NewMigration) -> Result<(), String> {
        let NewMigration { kind, source, target, .. } = *new;
        if kind == MigrationKind::Merge {
            self.mergeable(source)?;
        }
        let pool = self.idle_ministry(source)?.pool();
        if kind == MigrationKind::Split {
            self.check_members(&new.members)?;
            if target != self.next_ministry() {
                return Err("another ministry was created at the same time; try again".to_owned());
            }
        } else if source == target {
            return Err(format!("ministry {source} cannot be both source and target"));
        } else if self.idle_ministry(target)?.pool() != pool {
            return Err(format!(
                "ministries {source} and {target} have different pools, and a file never changes \
                 its pool"
            ));
        }
        Ok(())
    }

    /// Fails with the cause if a migration cannot begin now.
    pub fn check_migration(&self, new: &NewMigration) -> Result<(), String> {
        self.check_parties(new)?;
        self.check_roots(new)?;
        let allowed = 1..=BATCH_INODES_MAX as u32;
        if new.options.batch_inodes.is_some_and(|inodes| !allowed.contains(&inodes)) {
            return Err(format!("a batch must have 1 to {BATCH_INODES_MAX} inodes"));
        }
        if !self.has_room_for_batch(&new.roots, BATCH_INTERVALS_MAX) {
            return Err(format!(
                "the ownership map is full, with {} of {OWNERSHIP_INTERVALS_MAX} intervals: merge \
                 ministries first",
                self.ownership.intervals().len()
            ));
        }
        Ok(())
    }

    fn check_members(&self, members: &[NodeId]) -> Result<(), String> {
        members.iter().try_for_each(|node| self.check_new_member(*node))?;
        if [members.len(), BTreeSet::from_iter(members).len()] != [MINISTRY_MEMBERS; 2] {
            return Err(format!("a ministry needs {MINISTRY_MEMBERS} different nodes"));
        }
        Ok(())
    }

    fn check_roots(&self, new: &NewMigration) -> Result<(), String> {
        if new.kind == MigrationKind::Merge {
            return new.roots.is_empty().then_some(()).ok_or("a merge takes all subtrees".into());
        }
        if !(1..=ROOTS_MAX).contains(&new.roots.len()) {
            return Err(format!("a split or move takes 1 to {ROOTS_MAX} directories"));
        }
        check_label(&new.path)?;
        if new.source == MinistryId::ROOT && new.roots.contains(&InodeId::ROOT) {
            return Err("the root directory stays with ministry 1: name one below it".to_owned());
        }
        for root in &new.roots {
            let owner = self.ownership.owner(*root).ok_or("no ministry owns that directory")?;
            // A move also collects the source's inodes in directories of others.
            if new.kind == MigrationKind::Split && owner != new.source {
                return Err(format!("directory {root} belongs to ministry {owner}"));
            }
        }
        Ok(())
    }

    /// Fails if a ministry takes part in a migration. A chore does not count, because it gives way.
    pub(super) fn check_not_migrating(&self, id: MinistryId) -> Result<(), String> {
        let running = self.migration_of(id).filter(|one| !self.is_chore(one));
        let Some(Migration { source, target, .. }) = running else { return Ok(()) };
        Err(format!(
            "ministry {id} is migrating already (from {source} to {target}): wait for that, or \
             end it with 'ministryctl ministry cancel {id}'"
        ))
    }

    /// Returns a ministry that takes part in no handover, and in no migration except a chore.
    fn idle_ministry(&self, id: MinistryId) -> Result<&Ministry, String> {
        let ministry = self.ministry(id)?;
        self.check_not_migrating(id)?;
        let mut handovers = self.ministries.values().filter_map(|one| one.handover.as_ref());
        if ministry.handover.is_some() || handovers.any(|handover| handover.from == id) {
            return Err(format!("ministry {id} is migrating a directory to a new pool; try again"));
        }
        Ok(ministry)
    }

    pub(super) fn begin_migration(
        &mut self,
        new: &NewMigration,
        began: Timestamp,
    ) -> Result<Migration, String> {
        self.check_migration(new)?;
        self.end_chores(&[new.source, new.target]);
        if new.kind == MigrationKind::Merge {
            self.bequeath_buckets(new.source, new.target);
        }
        Ok(self.start_migration(new, began))
    }

    pub(super) fn start_migration(&mut self, new: &NewMigration, began: Timestamp) -> Migration {
        let NewMigration { kind, source, target, members, roots, path, options } = new.clone();
        if kind == MigrationKind::Split {
            let pool = self.ministries[&source].pool();
            self.add_ministry(Ministry::new(members, roots[0], path.clone()), pool);
        }
        let (id, batch) = (self.map_version, BatchNumber(self.map_version.0));
        let (moved, left) = (0, 0);
        let migration =
            Migration { id, kind, source, target, roots, path, options, began, batch, moved, left };
        self.migrations.insert(source, migration.clone());
        migration
    }

    pub(super) fn commit_batch(
        &mut self,
        batch: BatchNumber,
        numbers: &InodeSet,
        inodes: u64,
        left: u64,
    ) -> Result<(), String> {
        let Migration { source, target, .. } = *self.with_open_batch(batch)?;
        if !self.ownership.owns_all(source, numbers) || numbers.contains(InodeId::ROOT) {
            return Err(format!("ministry {source} cannot give all numbers of the batch away"));
        }
        if !self.has_room_for_batch(&self.migrations[&source].roots, numbers.intervals().len()) {
            return Err("the ownership map is full".to_owned());
        }
        let migration = self.close_batch(batch)?;
        (migration.moved, migration.left) = (migration.moved.saturating_add(inodes), left);
        self.ownership.transfer(numbers, target, self.map_version.0);
        Ok(())
    }

    /// Opens the next batch in place of this one.
    pub(super) fn close_batch(&mut self, batch: BatchNumber) -> Result<&mut Migration, String> {
        let next = BatchNumber(self.map_version.0);
        let migration = self.with_open_batch(batch)?;
        migration.batch = next;
        Ok(migration)
    }

    fn with_open_batch(&mut self, batch: BatchNumber) -> Result<&mut Migration, &'static str> {
        self.migrations.values_mut().find(|one| one.batch == batch).ok_or("the batch is not open")
    }

    pub(super) fn end_migration(
        &mut self,
        id: MapVersion,
        remainder: Option<Remainder>,
        time: Timestamp,
    ) -> Result<(), String> {
        let migration = self.migration(id).ok_or("the migration has ended")?.clone();
        let source = migration.source;
        if migration.kind == MigrationKind::Merge && !self.ownership.has_owner(source) {
            return Err(format!(
                "everything has moved: ministry {source} is removed when its mounts have left it"
            ));
        }
        // Its first subdirectories may be gone, but others follow.
        let is_needed = remainder.is_some() && self.spreads().has_holder(migration.target);
        self.record_end(
            source,
            remainder.map_or(MigrationEnd::Cancelled, MigrationEnd::Finished),
            time,
        );
        if migration.kind == MigrationKind::Split && migration.moved == 0 && !is_needed {
            self.undo_empty_split(migration, time);
        }
        Ok(())
    }

    /// Gets rid of the target of a split that has moved no inode.
    fn undo_empty_split(&mut self, split: Migration, began: Timestamp) {
        let (empty, origin) = (split.target, split.source);
        self.bequeath_buckets(empty, origin);
        let ranges = self.ministries[&empty].ranges.clone();
        let unused: InodeSet = ranges.iter().map(|(first, end)| *first..*end).collect();
        if self.ownership.numbers_of(empty) != unused {
            // It has numbers of removed inodes. Clients may ask for them, and only a batch returns them.
            let merge = Migration {
                id: self.map_version,
                kind: MigrationKind::Merge,
                source: empty,
                target: origin,
                roots: Vec::new(),
                began,
                batch: BatchNumber(self.map_version.0),
                left: 0,
                ..split
            };
            self.migrations.insert(empty, merge);
            return;
        }
        self.forget_ministry(empty);
        // The ranges of a ministry ascend. If these do not fit, they are never used.
        if let Some(heir) = self.ministries.get_mut(&origin)
            && heir.ranges.last() < ranges.first()
        {
            heir.ranges.extend(ranges);
            self.ownership.transfer(&unused, origin, self.map_version.0);
        }
    }

    pub(super) fn remove_ministry(
        &mut self,
        id: MinistryId,
        time: Timestamp,
    ) -> Result<(), String> {
        if !self.is_merging(id) {
            return Err(format!("ministry {id} is not being merged"));
        }
        if self.ownership.has_owner(id) {
            return Err(format!("ministry {id} still owns inode numbers"));
        }
        self.record_end(id, MigrationEnd::Merged, time);
        self.forget_ministry(id);
        Ok(())
    }

    fn record_end(&mut self, source: MinistryId, end: MigrationEnd, time: Timestamp) {
        let Some(migration) = self.migrations.remove(&source) else { return };
        if self.spreading.chores.remove(&migration.id) {
            return;
        }
        if migration.moved > 0 {
            self.move_labels(&migration);
        }
        let ended = &mut Arc::make_mut(&mut self.migration_history).ended;
        if ended.len() == ENDED_MAX {
            ended.pop_front();
        }
        ended.push_back(EndedMigration { migration, end, time });
    }

    /// Notes the subtrees that the target of a migration has got.
    fn move_labels(&mut self, Migration { kind, source, target, roots, path, .. }: &Migration) {
        let all = &mut Arc::make_mut(&mut self.migration_history).other_subtrees;
        let first = roots.first().unwrap_or(&self.ministries[source].root);
        let mut moved = vec![(*first, path.clone())];
        if let Some(labels) = all.get_mut(source) {
            let goes = |root: &InodeId| *kind == MigrationKind::Merge || roots.contains(root);
            moved.extend(labels.clone().into_iter().filter(|(root, _)| goes(root)));
            labels.retain(|root, _| !goes(root));
        }
        moved.retain(|(_, path)| !Path::new(path).starts_with(&self.ministries[target].path));
        if *target != MinistryId::ROOT && (roots.len() > 1 || !moved.is_empty()) {
            let labels = all.entry(*target).or_default();
            moved.truncate(LABELS_MAX - labels.len());
            labels.extend(moved.into_iter().rev());
        }
    }

    /// Removes a ministry with all that is recorded about it.
    pub(super) fn forget_ministry(&mut self, id: MinistryId) {
        self.revivals.remove(&id);
        self.ministries.remove(&id);
        self.diverged.remove(&id);
        self.learners.remove(&id);
        Arc::make_mut(&mut self.migration_history).other_subtrees.remove(&id);
    }
}
