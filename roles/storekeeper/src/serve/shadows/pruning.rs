//! Removes a shadow with which no snapshot begins. Older snapshots read through it, so the shadow before it first gets the
//! blocks that it lacks. No live data is written.
//!
//! The master reads both shadows from its own disk, and all other copies of the first one are then removed. So the in-sync
//! members vote on each part before it is merged. A merged part is freed at once, so that a full disk does not stop this.

use std::ops::Range;

use bytes::Bytes;
use ministry_storage::chunk_store::REGION_BYTES;
use ministry_types::ObjectId;
use ministry_types::shadows::Shadow;
use ministry_wire::data::{DataError, DataOutcome};

use super::blocks::{BLOCK, runs};
use super::saving::{Saver, Saving, take_batch};
use crate::disk::proof::Proof;
use crate::recovery::{agreement, destruction};
use crate::replication::range_locks::Claim;

/// Regions that one step looks at. Requests for the live object wait meanwhile.
const STEP_REGIONS: usize = 16;

/// How far a merge has come.
enum Merged {
    Until(u64),
    /// The heir has all blocks on which the members agree.
    All(Proof),
}

impl Saver<'_> {
    /// Carries out [`ministry_wire::data::SnapshotAction::Prune`].
    pub async fn prune(
        self,
        shadow: Shadow,
        heir: Option<Shadow>,
        offset: u64,
    ) -> Result<DataOutcome, DataError> {
        let merged = match heir {
            Some(heir) => self.merge(shadow, heir, offset).await?,
            None => Merged::All(Proof::of_order(self.blocks.request)),
        };
        let proof = match merged {
            Merged::Until(at) => return Ok(DataOutcome::Searched { at, found: false }),
            Merged::All(proof) => proof,
        };
        let object = self.blocks.request.object().shadow(shadow.slot);
        let _place = self.lock(object, Claim::of_everything()).await?;
        let action = destruction::discard_shadow(proof, shadow);
        self.change(object, &[], action, Bytes::new()).await.map(|()| DataOutcome::Done)
    }

    /// Copies the next blocks.
    async fn merge(&self, shadow: Shadow, heir: Shadow, offset: u64) -> Result<Merged, DataError> {
        let (source, end) =
            (self.blocks.request.object().shadow(shadow.slot), heir.end.next_multiple_of(BLOCK));
        self.blocks.check_presence(source).await?;
        let (mut next, mut ranges) = (Some(offset), Vec::new());
        for _ in 0..STEP_REGIONS {
            let (sequence, data) = self.blocks.position(source, next.unwrap_or(end)).await?;
            next = data.filter(|start| sequence == shadow.sequence && *start < end);
            let Some(start) = next else { break };
            let region = start..end.min(start + REGION_BYTES);
            next = Some(region.end);
            ranges.extend(runs(start, &self.blocks.read(source, region, &[]).await?, false));
            if ranges.iter().map(|bytes| bytes.end - bytes.start).sum::<u64>() >= REGION_BYTES {
                break;
            }
        }
        let batch = take_batch(&mut ranges);
        let next = ranges.first().map(|rest| rest.start).or(next);
        // After a repair of the master's copy, the step begins again.
        let Some(proof) = self.agree(source, offset..next.unwrap_or(end)).await? else {
            return Ok(Merged::Until(offset));
        };
        if let Some((first, last)) = batch.first().zip(batch.last()) {
            self.agree(self.blocks.request.object().shadow(heir.slot), first.start..last.end)
                .await?;
        }
        let has_copied = self.copy(source, heir, &batch, Saving::ToFree).await?;
        if let Some(end) = next.filter(|_| has_copied) {
            let _place = self.lock(source, Claim::of_region(offset..end)).await?;
            let action = destruction::free_merged(proof, offset..end);
            self.change(source, &[shadow.own_mark()], action, Bytes::new()).await?;
        }
        Ok(next.map_or(Merged::All(proof), Merged::Until))
    }

    async fn agree(&self, shadow: ObjectId, bytes: Range<u64>) -> Result<Option<Proof>, DataError> {
        Box::pin(agreement::prove(self.blocks.recovery, self.blocks.since, shadow, bytes)).await
    }
}
