//! Copies a frozen batch to the target, and carries out what the cluster log has decided about it.

use std::sync::Arc;

use ministry_namespace::{FrozenBatch, MigrationStep};
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::routing::Routing;
use ministry_types::{MinistryId, mutant};
use ministry_wire::migration::ImportRequest;
use ministry_wire::minister::Refusal;

use crate::ministry::minister::Minister;
use crate::ministry::minister::accession::take_ranges;
use crate::ministry::minister::state::leases::busy;

impl Minister {
    /// Returns the number of inodes, when the target's log has all records.
    pub(super) async fn export(
        &self,
        target: MinistryId,
        batch: BatchNumber,
        numbers: &InodeSet,
    ) -> Result<u64, Refusal> {
        self.drain_before_export().await?;
        let (namespace, mut view) = (*self.member.machine.namespace(), self.member.machine.view());
        let (mut next, mut part, mut inodes) = (Some(Vec::new()), 0, 0);
        while let Some(from) = next {
            let all = numbers.clone();
            let read = move || (namespace.export_part(&*view, &all, &from), view);
            let exported;
            (exported, view) = self.member.context.threads.call(read).await.ok_or_else(busy)?;
            let exported = exported.map_err(|error| self.member.unreadable(&error))?;
            let (numbers, records) = (numbers.clone(), exported.records);
            let is_last = exported.next.is_none();
            let volumes = self.member.machine.volumes.borrow().version;
            let request = ImportRequest {
                target,
                batch,
                numbers,
                part,
                records,
                is_last,
                level: self.level()?,
                volumes,
            };
            self.call_minister(target, |node, context| async move {
                node.import(context, request).await
            })
            .await?;
            (next, part, inodes) = (exported.next, part + 1, inodes + exported.inodes);
        }
        Ok(inodes)
    }

    /// Logs a part of a batch for this ministry. Cancel safe: the source then has the batch aborted.
    pub(in crate::ministry) async fn import(&self, request: ImportRequest) -> Result<(), Refusal> {
        let ImportRequest { batch, numbers, part, records, is_last, level, volumes, .. } = request;
        // The clients of the batch would wait for the reclaim.
        if !self.is_open() || self.member.context.disk.is_short() {
            return Err(busy());
        }
        self.reach_level(level).await?;
        self.await_volumes(volumes).await?;
        if part == 0 {
            self.await_thaw().await?;
        }
        let step = MigrationStep::Import { batch, numbers, part, records, is_last };
        let is_stored = self.log_migration(step).await?;
        (is_stored && self.has_numbers().await?).then_some(()).ok_or_else(busy)
    }

    /// Returns whether files can be created here. A merge that is cancelled in its last step leaves a ministry
    /// without numbers, until the president grants new ones.
    async fn has_numbers(&self) -> Result<bool, Refusal> {
        if mutant!("target-needs-no-numbers") {
            return Ok(true);
        }
        take_ranges(&self.member, self.epoch).await?;
        Ok(self.read(|state| self.member.machine.namespace().ranges(state))?.left_unused > 0)
    }

    /// Keeps or deletes a batch, by a map that has the decision. Any later map gives the same answer,
    /// because the next batch of this ministry begins only afterwards. Cancel safe.
    pub(in crate::ministry) async fn finish_batch(
        &self,
        batch: &FrozenBatch,
        map: Arc<Routing>,
    ) -> Result<(), Refusal> {
        let step = match map.ownership.owns_all(self.member.ministry, &batch.numbers) {
            true => {
                self.state.leases.note_arrival(&batch.numbers);
                MigrationStep::Keep(batch.number)
            }
            false => MigrationStep::Discard(batch.number),
        };
        while !self.log_migration(step.clone()).await? {}
        self.reached("finished", batch.number);
        Ok(())
    }
}
