//! Moves inodes to another ministry, in batches. See `docs/design/migration.md`.
//!
//! | file | job |
//! |---|---|
//! | `gate` | holds the requests for a batch back |
//! | `walk` | finds the inodes of the subtrees |
//! | `vacancies` | finds the intervals without inodes |
//! | `plan` | decides which inodes are next |
//! | `batch_size` | decides how many |
//! | `entry_copy` | copies the entries of a large directory ahead |
//! | `freeze` | takes a batch away from the clients |
//! | `transfer` | copies it, and carries the decision out |
//! | `waiting` | tells what the migration waits for |
//! | `source` | runs these for the president |
//!
//! # Invariants
//!
//! A frozen inode has no lease, write right, append turn or unlogged write, and is in no journal.
//!
//! # Failure modes
//!
//! Only frozen batches are in the log, so a new minister walks again. Without a majority of the
//! electors, a frozen batch stays frozen.

mod batch_size;
mod entry_copy;
mod freeze;
mod gate;
mod plan;
mod source;
mod transfer;
pub(super) mod vacancies;
mod waiting;
mod walk;

use ministry_namespace::{Command, CommandReply, MigrationStep};
use ministry_types::migration::{BatchNumber, Migration};
use ministry_wire::minister::Refusal;

use super::Minister;
use super::state::leases::busy;
pub(super) use entry_copy::CopyCleaner;
pub(super) use source::Migrator;
pub(super) use transfer::Finisher;

impl Minister {
    /// Looks at the migration of which this ministry is the source.
    pub(super) fn with_migration<T>(&self, look: impl FnOnce(&Migration) -> T) -> Option<T> {
        self.member.context.map.borrow().migrations.get(&self.member.ministry).map(look)
    }

    /// Fails if the reign or the migration has ended.
    fn check_running(&self, migration: &Migration) -> Result<(), Refusal> {
        self.check_serves()?;
        (self.with_migration(|present| present.id) == Some(migration.id))
            .then_some(())
            .ok_or_else(busy)
    }

    /// Returns whether the step is done.
    async fn log_migration(&self, step: MigrationStep) -> Result<bool, Refusal> {
        let (_, reply) =
            self.member.command(&Command::Migration { epoch: self.epoch, step }).await?;
        Ok(reply == CommandReply::Done)
    }

    fn reached(&self, phase: &'static str, batch: BatchNumber) {
        tracing::debug!(ministry = %self.member.ministry, phase, batch = batch.0, "migration");
    }
}
