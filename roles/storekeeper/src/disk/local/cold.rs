//! Calls for cold data.

use std::ops::Range;

use bytes::Bytes;
use ministry_storage::{ChunkError, ChunkStore};
use ministry_types::ObjectId;
use ministry_types::cold::Segment;
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{DataError, Extent};

use super::Local;

impl Local {
    pub(super) async fn change_for_tier(
        &self,
        object: ObjectId,
        action: ColdAction,
        payload: Bytes,
    ) -> Result<(), DataError> {
        let change = move |store: &ChunkStore| match action {
            ColdAction::Clear(bytes) => store.punch_as_is(object, bytes),
            ColdAction::Fill(extents) if !Extent::are_intact(&extents, &payload) => {
                Err(ChunkError::ChecksumMismatch)
            }
            ColdAction::Fill(extents) => {
                Extent::split(&extents, &payload).try_for_each(|(of, data)| {
                    store.admit_overwrite(object, of.length.into())?;
                    store.write_as_is(object, of.offset, data, Some(&of.checksums)).map(drop)
                })
            }
            ColdAction::Order { .. } => unreachable!("the master carries it out in other requests"),
        };
        self.run(&self.work, Some(object.inode), change).await
    }

    /// Fails if this disk lacks the room for a cold segment.
    pub async fn admit_thaw(&self, object: ObjectId, segment: &Segment) -> Result<(), DataError> {
        let present = self.allocated_in(object, vec![segment.bytes.clone()]).await?;
        let usage = self.run(&self.work, Some(object.inode), ChunkStore::usage).await?;
        let fits =
            segment.allocated(u64::MAX).saturating_sub(present) <= usage.available_for_files();
        fits.then_some(()).ok_or(DataError::NoSpace)
    }

    /// Returns the bytes of the blocks with data in these segments.
    pub async fn allocated_in(
        &self,
        object: ObjectId,
        segments: Vec<Range<u64>>,
    ) -> Result<u64, DataError> {
        let count = move |store: &ChunkStore| {
            let of =
                |Range { start, end }| store.allocated(object, start / (end - start), end - start);
            segments.into_iter().map(of).sum()
        };
        self.run(&self.work, Some(object.inode), count).await
    }
}
