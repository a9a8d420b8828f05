//! Answers reads and searches in a snapshot. Each block comes from the first later shadow that has it, else from the live object.
//!
//! The request's lock keeps pruning away. It does not stop a truncation, so the shadows are asked after the live object.

use std::ops::Range;

use bytes::Bytes;
use ministry_storage::Searched;
use ministry_storage::chunk_store::{Placeholder, is_zero};
use ministry_types::ObjectId;
use ministry_types::limits::BLOCK_BYTES;
use ministry_wire::data::{DataError, DataOutcome, SnapshotAction, checksums};

use super::blocks::{BLOCK, Blocks, whole};

/// Rounds after which the search for a hole leaves the rest to the next request.
const HOLE_ROUNDS: usize = 16;

impl Blocks<'_> {
    pub async fn answer(self, action: &SnapshotAction) -> Result<(DataOutcome, Bytes), DataError> {
        self.check_presence(self.request.object()).await?;
        match *action {
            SnapshotAction::Read { offset, length, slots } => {
                let blocks = self.compose(whole(offset..offset + u64::from(length)), slots).await?;
                let start = (offset % BLOCK) as usize;
                let data = Bytes::from(blocks).slice(start..start + length as usize);
                Ok((DataOutcome::Data { checksums: checksums(offset, &data) }, data))
            }
            SnapshotAction::Seek { ref bytes, chunk_bytes, hole, slots } => {
                let Searched { at, found } =
                    self.search(bytes.clone(), chunk_bytes, hole, slots).await?;
                Ok((DataOutcome::Searched { at, found }, Bytes::new()))
            }
            SnapshotAction::Measure { until, slots } => {
                let bytes =
                    self.local().measure(self.request.object(), slots, self.taken(), until).await?;
                Ok((DataOutcome::Measured(bytes), Bytes::new()))
            }
            _ => unreachable!("only reads are answered"),
        }
    }

    /// Returns the sequence of the file in the snapshot.
    fn taken(&self) -> u64 {
        self.request.truncates.last().map_or(0, |mark| mark.sequence)
    }

    /// Returns the shadows that have begun after the snapshot and have any of these bytes, the oldest first.
    async fn later_shadows(
        &self,
        slots: u16,
        bytes: &Range<u64>,
    ) -> Result<Vec<ObjectId>, DataError> {
        let taken = self.taken();
        let all = self.shadows_with(0..slots, bytes).await?;
        Ok(all.into_iter().filter(|(sequence, _)| *sequence > taken).map(|(_, id)| id).collect())
    }

    async fn compose(&self, bytes: Range<u64>, slots: u16) -> Result<Vec<u8>, DataError> {
        let live = self.request.object();
        let mut data = self.read(live, bytes.clone(), &self.request.truncates).await?;
        let mut open = Vec::from_iter(data.chunks_mut(BLOCK_BYTES).enumerate());
        for shadow in self.later_shadows(slots, &bytes).await? {
            if open.is_empty() {
                break;
            }
            let saved = self.read(shadow, bytes.clone(), &[]).await?;
            let saved = |at: usize| &saved[at * BLOCK_BYTES..][..BLOCK_BYTES];
            for (at, block) in open.extract_if(.., |(at, _)| !is_zero(saved(*at))) {
                block.copy_from_slice(saved(at));
            }
        }
        for (number, block) in (bytes.start / BLOCK..).zip(data.chunks_mut(BLOCK_BYTES)) {
            if Placeholder::Damaged.is_in(live.inode, number, block) {
                return Err(DataError::Damaged { block: number });
            } else if Placeholder::Zeros.is_in(live.inode, number, block) {
                block.fill(0);
            }
        }
        Ok(data)
    }

    /// A hole is a block that none of the objects has.
    async fn search(
        &self,
        mut bytes: Range<u64>,
        chunk_bytes: u64,
        hole: bool,
        slots: u16,
    ) -> Result<Searched, DataError> {
        let view = &self.recovery.replication.view;
        for _ in 0..HOLE_ROUNDS {
            let seek = |object, marks| {
                let wanted = (bytes.clone(), chunk_bytes, hole);
                self.repairing(object, move || {
                    self.local().seek_under(object, wanted.clone(), marks, view.map())
                })
            };
            let mut best = seek(self.request.object(), &self.request.truncates[..]).await?;
            let mut are_agreed = true;
            for shadow in self.later_shadows(slots, &bytes).await? {
                let other = seek(shadow, &[]).await?;
                are_agreed &= other == best;
                if ((other.at, !other.found) > (best.at, !best.found)) == hole {
                    best = other;
                }
            }
            if !hole || are_agreed || !best.found {
                return Ok(best);
            }
            bytes.start = best.at;
        }
        Ok(Searched { at: bytes.start, found: false })
    }
}
