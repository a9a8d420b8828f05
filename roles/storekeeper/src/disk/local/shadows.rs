//! Calls for snapshots.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ministry_storage::{ChunkError, ChunkStore, Searched};
use ministry_types::government::ClusterMap;
use ministry_types::shadows::Shadow;
use ministry_types::{ObjectId, TruncateMark};
use ministry_wire::data::{DataError, DataOutcome, DataRequest, Extent, SnapshotAction};

use super::{BLOCK, Local, destruction};
use crate::disk::proof::Proof;

/// A damaged block of an object.
pub type DamageAt = (ObjectId, u64);

impl Local {
    pub(super) async fn change_for_snapshot(
        &self,
        request: &DataRequest,
        action: SnapshotAction,
        payload: Bytes,
    ) -> Result<DataOutcome, DataError> {
        let (object, marks) = (request.object(), request.truncates.clone());
        let syncs =
            matches!(action, SnapshotAction::Discard(_) | SnapshotAction::PrepareMove { .. });
        let permits = if syncs { &self.syncs } else { &self.work };
        let order = Proof::of_order(request);
        let change = move |store: &ChunkStore| match action {
            SnapshotAction::Fence { .. } => store.fence(object, &marks),
            SnapshotAction::Save(extents) | SnapshotAction::SaveToFree(extents)
                if !Extent::are_intact(&extents, &payload) =>
            {
                Err(ChunkError::ChecksumMismatch)
            }
            SnapshotAction::Save(extents) => Extent::split(&extents, &payload)
                .try_for_each(|(extent, data)| store.save(object, extent.offset, data, &marks)),
            SnapshotAction::SaveToFree(extents) => Extent::split(&extents, &payload)
                .try_for_each(|(of, data)| store.save_to_free(object, of.offset, data, &marks)),
            SnapshotAction::PrepareMove { cut } => store.prepare_move(object, &marks, cut),
            SnapshotAction::Free(bytes) => store.free(object, bytes, &marks),
            SnapshotAction::Discard(shadow) => destruction::discard_shadow(store, order, shadow),
            SnapshotAction::Read { .. }
            | SnapshotAction::Seek { .. }
            | SnapshotAction::Prune { .. }
            | SnapshotAction::Fingerprint(_)
            | SnapshotAction::Measure { .. } => {
                unreachable!("the master carries these out in other requests")
            }
        };
        self.run(permits, Some(object.inode), change).await.map(|()| DataOutcome::Done)
    }

    /// Answers [`SnapshotAction::Fingerprint`].
    pub async fn fingerprint(
        &self,
        object: ObjectId,
        shadow: Shadow,
    ) -> Result<DataOutcome, DataError> {
        let hash = move |store: &ChunkStore| match store.fingerprint(object, shadow) {
            Err(ChunkError::Damaged { .. }) => Ok(None),
            hash => hash,
        };
        let hash = self.run(&self.work, Some(object.inode), hash).await?;
        Ok(hash.map_or(DataOutcome::Done, DataOutcome::Measured))
    }

    /// Returns the truncate sequence of an object, and where data may begin next from an offset on.
    pub async fn position(
        &self,
        object: ObjectId,
        offset: u64,
    ) -> Result<(u64, Option<u64>), DataError> {
        let position = move |store: &ChunkStore| {
            let sequence = store.describe(object)?.map_or(0, |found| found.truncate_sequence);
            Ok((sequence, store.next_data(object, offset)?))
        };
        self.run(&self.work, Some(object.inode), position).await
    }

    /// Returns those shadows of an object that have any of these bytes, by their sequences.
    pub async fn shadows_with(
        &self,
        object: ObjectId,
        slots: Range<u16>,
        bytes: Range<u64>,
    ) -> Result<Result<Vec<(u64, ObjectId)>, DamageAt>, DataError> {
        let find = move |store: &ChunkStore| {
            let mut found = Vec::new();
            for id in slots.map(|slot| object.shadow(slot)) {
                match store.shadow_with(id, bytes.start / BLOCK..bytes.end.div_ceil(BLOCK)) {
                    Err(ChunkError::Damaged { block }) => return Ok(Err((id, block))),
                    sequence => found.extend(sequence?.map(|sequence| (sequence, id))),
                }
            }
            found.sort_unstable();
            Ok(Ok(found))
        };
        self.run(&self.work, Some(object.inode), find).await
    }

    /// Answers [`SnapshotAction::Measure`] for a snapshot with the sequence `taken`.
    pub async fn measure(
        &self,
        object: ObjectId,
        slots: u16,
        taken: u64,
        until: Option<u64>,
    ) -> Result<u64, DataError> {
        let measure = move |store: &ChunkStore| {
            let live = until.is_none().then(|| store.measure(object, ..));
            let shadows = (0..slots).map(|slot| {
                store.measure(
                    object.shadow(slot),
                    taken.saturating_add(1)..=until.unwrap_or(u64::MAX),
                )
            });
            shadows.chain(live).sum()
        };
        self.run(&self.work, Some(object.inode), measure).await
    }

    /// Returns what these objects take on the disk. One that is removed meanwhile, or damaged, counts as empty.
    pub async fn disk_bytes(&self, objects: Vec<ObjectId>) -> Result<u64, DataError> {
        let measure = move |store: &ChunkStore| {
            Ok(objects.iter().map(|object| store.measure(*object, ..).unwrap_or(0)).sum())
        };
        self.run(&self.work, None, measure).await
    }

    /// See [`ChunkStore::read_under`].
    pub async fn read_under(
        &self,
        object: ObjectId,
        bytes: Range<u64>,
        marks: &[TruncateMark],
    ) -> Result<Bytes, DataError> {
        let (marks, length) = (marks.to_vec(), (bytes.end - bytes.start) as usize);
        let read = move |store: &ChunkStore| store.read_under(object, bytes.start, length, &marks);
        Ok(self.run(&self.reads, Some(object.inode), read).await?.data)
    }

    /// See [`ChunkStore::seek_under`].
    pub async fn seek_under(
        &self,
        object: ObjectId,
        (bytes, chunk_bytes, hole): (Range<u64>, u64, bool),
        marks: &[TruncateMark],
        map: Arc<ClusterMap>,
    ) -> Result<Searched, DataError> {
        let (marks, live) = (marks.to_vec(), ObjectId { inode: object.inode.file(), ..object });
        let seek = move |store: &ChunkStore| {
            let belongs = |chunk| map.object_of(live.inode, chunk) == Some(live);
            store.seek_under(object, bytes, hole, chunk_bytes, belongs, &marks)
        };
        self.run(&self.work, Some(object.inode), seek).await
    }
}
