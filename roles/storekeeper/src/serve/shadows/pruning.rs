//! Removes a shadow with which no snapshot begins. Older snapshots read through it, so the shadow before it first gets the
//! blocks that it lacks. No live data is written.

use bytes::Bytes;
use ministry_storage::chunk_store::REGION_BYTES;
use ministry_types::mutant;
use ministry_types::shadows::Shadow;
use ministry_wire::data::{DataAction, DataError, DataOutcome, SnapshotAction};

use super::blocks::{BLOCK, runs};
use super::saved::Coverage;
use super::saving::{Saver, take_batch};
use crate::replication::range_locks::Claim;

/// Regions that one step looks at. Requests for the live object wait meanwhile.
const STEP_REGIONS: usize = 16;

impl Saver<'_> {
    /// Carries out [`SnapshotAction::Prune`].
    pub async fn prune(
        self,
        shadow: Shadow,
        heir: Option<Shadow>,
        offset: u64,
    ) -> Result<DataOutcome, DataError> {
        if let Some(heir) = heir.filter(|_| !mutant!("shadow-is-removed-unmerged"))
            && let Some(at) = self.merge(shadow, heir, offset).await?
        {
            return Ok(DataOutcome::Searched { at, found: false });
        }
        let object = self.blocks.request.object().shadow(shadow.slot);
        let _place = self.lock(object, Claim::of_everything()).await?;
        let action = DataAction::Snapshot(SnapshotAction::Discard(shadow));
        self.change(object, &[], action, Bytes::new()).await.map(|()| DataOutcome::Done)
    }

    /// Copies the next blocks. Returns where to go on, unless they were the last.
    async fn merge(
        &self,
        shadow: Shadow,
        heir: Shadow,
        offset: u64,
    ) -> Result<Option<u64>, DataError> {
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
        self.copy(source, heir, &take_batch(&mut ranges), Coverage::Data).await?;
        Ok(ranges.first().map(|rest| rest.start).or(next))
    }
}
