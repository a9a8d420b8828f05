//! Copies the entries of a large directory ahead of its batch, so that its pause does not grow with its size.
//!
//! The source sends all entries while it serves them, and then those that have changed meanwhile. It freezes the
//! directory only for the last of these.
//!
//! # Failure modes
//!
//! The changed entries are known only in memory, and no part is sent twice. So after any failure the batch is aborted, and
//! the next one begins anew.

use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{Command, MigrationStep};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::BATCH_INODES_MAX;
use ministry_types::migration::{BatchNumber, CopiedEntries, EntriesPart, Migration};
use ministry_types::{InodeId, MinistryId};
use ministry_wire::minister::Refusal;
use tokio::time::sleep;

use super::Migrations;
use crate::member::entry_changes::ChangedEntries;
use crate::minister::state::leases::busy;
use crate::runner::{Failure, Job, Step, until};

/// With the longest names, so many entries fill half of a log entry.
const PART_ENTRIES: usize = 1536;
/// Pause between two looks whether the batch of a copy has ended.
const CLEANUP_PAUSE: Duration = Duration::from_millis(200);

/// The copy of one directory, at the source.
pub(super) struct EntryCopy {
    pub batch: BatchNumber,
    target: MinistryId,
    changed: Arc<ChangedEntries>,
    /// The cookie at which the first pass goes on.
    next: Option<u64>,
    parts: u32,
    /// Parts that may follow the first pass before the freeze. Changes could otherwise put that off for ever.
    spare_parts: u32,
}

impl EntryCopy {
    /// Begins a copy, if an inode is a directory with more entries than a batch has inodes.
    pub async fn begin(
        migrations: &Migrations,
        migration: &Migration,
        batch: BatchNumber,
        inode: InodeId,
    ) -> Result<Option<EntryCopy>, Refusal> {
        let machine = &migrations.member.machine;
        let entries =
            migrations.reign.read(|state| machine.namespace().entry_count(state, inode))?;
        let limit = migration.options.batch_inodes.map_or(BATCH_INODES_MAX as u64, u64::from);
        if entries <= Some(limit) {
            return Ok(None);
        }
        let changed = machine.entry_changes.record(inode);
        // The store then has each change that the recording has missed.
        migrations.member.command(&Command::barrier(migrations.reign.epoch)).await?;
        let target = migration.target;
        Ok(Some(EntryCopy { batch, target, changed, next: Some(0), parts: 0, spare_parts: 0 }))
    }

    pub fn directory(&self) -> InodeId {
        self.changed.directory
    }

    /// Returns whether it is time to freeze the directory.
    pub fn has_caught_up(&self) -> bool {
        self.next.is_none() && (self.changed.count() <= PART_ENTRIES || self.spare_parts == 0)
    }

    /// Sends the next part.
    pub async fn advance(&mut self, migrations: &Migrations) -> Result<(), Refusal> {
        let directory = self.directory();
        let entries = match self.next {
            Some(from) => {
                let page = migrations.reign.scan(move |namespace, state| {
                    namespace.export_entries(state, directory, from, PART_ENTRIES)
                });
                let page = page.await?;
                self.next = page.get(PART_ENTRIES - 1).map(|(last, _)| last + 1);
                self.spare_parts += 2;
                page
            }
            None => {
                self.spare_parts = self.spare_parts.saturating_sub(1);
                self.take_changed(migrations).await?
            }
        };
        self.send(migrations, entries, None).await
    }

    /// Sends the last changes of the directory, which is frozen with these numbers.
    pub async fn complete(
        mut self,
        migrations: &Migrations,
        numbers: &InodeSet,
    ) -> Result<(), Refusal> {
        while self.changed.count() > PART_ENTRIES {
            self.advance(migrations).await?;
        }
        let entries = self.take_changed(migrations).await?;
        self.send(migrations, entries, Some(numbers.clone())).await
    }

    async fn take_changed(&self, migrations: &Migrations) -> Result<CopiedEntries, Refusal> {
        let (directory, cookies) =
            (self.directory(), self.changed.take(PART_ENTRIES).ok_or_else(busy)?);
        migrations
            .reign
            .scan(move |namespace, state| namespace.export_cookies(state, directory, &cookies))
            .await
    }

    async fn send(
        &mut self,
        migrations: &Migrations,
        entries: CopiedEntries,
        frozen: Option<InodeSet>,
    ) -> Result<(), Refusal> {
        let (batch, target) = (self.batch, self.target);
        let part =
            EntriesPart { batch, directory: self.directory(), part: self.parts, entries, frozen };
        self.parts += 1;
        let sent = migrations.reign.call_minister(target, |node, context| async move {
            node.copy_entries(context, target, part).await
        });
        sent.await?;
        migrations.reached("copied", batch);
        Ok(())
    }
}

impl Migrations {
    /// Logs entries for this ministry. Cancel safe: the source then has the batch aborted.
    pub(crate) async fn copy_entries(&self, part: EntriesPart) -> Result<(), Refusal> {
        self.admit_records()?;
        self.reign.await_thaw().await?;
        self.log_migration(MigrationStep::CopyEntries(part)).await?.then_some(()).ok_or_else(busy)
    }
}

/// Deletes the entries that were copied here for a batch that has ended without them.
pub struct CopyCleaner<'a> {
    pub migrations: &'a Migrations,
}

impl Job for CopyCleaner<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let member = &self.migrations.member;
        let batch = *member.machine.entry_copy.borrow();
        let ended = batch.filter(|batch| member.context.map.borrow().has_decided(*batch));
        if let Some(batch) = ended {
            self.migrations.log_migration(MigrationStep::DropCopy(batch)).await?;
        }
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        until(self.migrations.member.machine.entry_copy.subscribe(), Option::is_some).await;
        sleep(CLEANUP_PAUSE).await;
    }
}
