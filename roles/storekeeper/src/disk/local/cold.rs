//! Calls for cold data.

use std::ops::Range;

use bytes::Bytes;
use ministry_storage::{ChunkError, ChunkStore, Usage};
use ministry_types::ObjectId;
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

    /// Returns the space of the disk.
    pub async fn disk_usage(&self) -> Result<Usage, DataError> {
        self.run(&self.work, None, ChunkStore::usage).await
    }

    /// Returns the bytes of the blocks with data in these segments. A damaged object has none: the change that follows has it refilled.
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
        match self.run(&self.work, Some(object.inode), count).await {
            Err(DataError::Damaged { .. }) => Ok(0),
            counted => counted,
        }
    }
}
