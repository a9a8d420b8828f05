//! Copies a frozen batch to the target, and carries out what the cluster log has decided about it.

use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use ministry_namespace::{FrozenBatch, MigrationStep};
use ministry_types::MinistryId;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::routing::Routing;
use ministry_wire::migration::ImportRequest;
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, timeout};

use super::Migrations;
use super::entry_copy::EntryCopy;
use crate::minister::reign::ranges::take_ranges;
use crate::minister::state::leases::busy;
use crate::runner::{Backoff, Failure, Job, JobGauge, Step, until};

/// Pause between two attempts to finish a batch.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns the number of inodes, when the target's log has all records.
pub(super) async fn export(
    migrations: &Migrations,
    target: MinistryId,
    batch: BatchNumber,
    numbers: &InodeSet,
    copy: Option<EntryCopy>,
) -> Result<u64, Refusal> {
    migrations.feed.drain_before_export().await?;
    let has_entries = copy.is_some();
    if let Some(copy) = copy {
        copy.complete(migrations, numbers).await?;
    }
    let (namespace, mut view) =
        (*migrations.member.machine.namespace(), migrations.member.machine.view());
    let (mut next, mut part, mut inodes) = (Some(Vec::new()), u32::from(has_entries), 0);
    while let Some(from) = next {
        let all = numbers.clone();
        let read = move || match has_entries {
            true => (namespace.export_without_entries(&*view, &all, &from), view),
            false => (namespace.export_part(&*view, &all, &from), view),
        };
        let exported;
        (exported, view) = migrations.member.context.threads.call(read).await.ok_or_else(busy)?;
        let exported = exported.map_err(|error| migrations.member.unreadable(&error))?;
        let (numbers, records) = (numbers.clone(), exported.records);
        let is_last = exported.next.is_none();
        let volumes = migrations.member.machine.volumes.borrow().version;
        let request = ImportRequest {
            target,
            batch,
            numbers,
            part,
            records,
            is_last,
            level: migrations.reign.level()?,
            volumes,
        };
        migrations
            .reign
            .call_minister(
                target,
                |node, context| async move { node.import(context, request).await },
            )
            .await?;
        (next, part, inodes) = (exported.next, part + 1, inodes + exported.inodes);
    }
    Ok(inodes)
}

impl Migrations {
    /// Logs a part of a batch for this ministry. Cancel safe: the source then has the batch aborted.
    pub(crate) async fn import(&self, request: ImportRequest) -> Result<(), Refusal> {
        let ImportRequest { batch, numbers, part, records, is_last, level, volumes, .. } = request;
        self.admit_records()?;
        self.reign.reach_level(level).await?;
        self.reign.await_volumes(volumes).await?;
        if part == 0 {
            self.reign.await_thaw().await?;
        }
        let step = MigrationStep::Import { batch, numbers, part, records, is_last };
        let is_stored = self.log_migration(step).await?;
        (is_stored && self.has_numbers().await?).then_some(()).ok_or_else(busy)
    }

    /// Fails unless this ministry can take records from another one.
    pub(super) fn admit_records(&self) -> Result<(), Refusal> {
        // The clients of the batch would wait for the reclaim.
        if !self.reign.is_open() || self.member.context.disk.is_short() {
            return Err(busy());
        }
        Ok(())
    }

    /// Returns whether files can be created here. A merge that is cancelled in its last step leaves a ministry
    /// without numbers, until the president grants new ones.
    async fn has_numbers(&self) -> Result<bool, Refusal> {
        take_ranges(&self.member, self.reign.epoch).await?;
        Ok(self.reign.read(|state| self.member.machine.namespace().ranges(state))?.left_unused > 0)
    }
}

/// Finishes each frozen batch when it is decided.
pub struct Finisher<'a> {
    migrations: &'a Migrations,
    seen: Option<(BatchNumber, Instant)>,
    age: JobGauge<'a>,
}

impl Job for Finisher<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(RETRY_PAUSE));

    async fn step(&mut self) -> Result<Step, Failure> {
        let batch = self.migrations.member.machine.frozen.borrow().clone();
        self.seen = batch.as_ref().map(|batch| {
            self.seen.filter(|of| of.0 == batch.number).unwrap_or((batch.number, Instant::now()))
        });
        let age = self.seen.map(|(_, since)| since.elapsed());
        self.migrations.reign.unfinished.lock().frozen = age;
        self.age.set(age.unwrap_or_default().as_secs_f64());
        let Some(batch) = batch else { return Ok(Step::Done) };
        let maps = &self.migrations.member.context.map;
        let decided = until(maps.clone(), |map| map.has_decided(batch.number));
        if timeout(RETRY_PAUSE, decided).await.is_err() {
            return Ok(Step::Again(Duration::ZERO));
        }
        let map = Arc::clone(&maps.borrow());
        self.finish_batch(&batch, map).await?;
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        let batches = self.migrations.member.machine.frozen.subscribe();
        until(batches, |batch| batch.is_some() || self.seen.is_some()).await;
    }
}

impl<'a> Finisher<'a> {
    pub fn new(migrations: &'a Migrations, age: &'a Gauge) -> Self {
        Finisher { migrations, seen: None, age: JobGauge(age) }
    }

    /// Keeps or deletes a batch, by a map that has the decision. Any later map gives the same answer,
    /// because the next batch of this ministry begins only afterwards. Cancel safe.
    async fn finish_batch(&self, batch: &FrozenBatch, map: Arc<Routing>) -> Result<(), Refusal> {
        let step = match map.ownership.owns_all(self.migrations.member.ministry, &batch.numbers) {
            true => {
                // Its records must be versioned for all snapshots, and not be read for one that the source has deleted.
                self.migrations.reign.await_snapshots(map.snapshots.version).await?;
                self.migrations.reign.leases.note_arrival(&batch.numbers);
                MigrationStep::Keep(batch.number)
            }
            false => MigrationStep::Discard(batch.number),
        };
        while !self.migrations.log_migration(step.clone()).await? {}
        self.migrations.reached("finished", batch.number);
        Ok(())
    }
}
