//! Brings a segment back from its tier to all members.

use futures::future::join_all;
use ministry_types::cold::{Segment, SegmentChange, SegmentId, SegmentStep, Stage};
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::mutant;
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{DataAction, DataError, Extent};

use super::cooling::regions;
use super::master::Master;
use crate::disk::proof::Proof;
use crate::recovery::{agreement, destruction};
use crate::replication::announcements;

const BLOCK: u64 = BLOCK_BYTES as u64;

impl Master {
    /// Retires a record. It also succeeds if the record has changed meanwhile, so the caller looks at it again.
    pub(super) async fn thaw(&self, start: u64, id: SegmentId) -> Result<(), DataError> {
        let mut record = self.load(start / CHUNK_BYTES, 0).await?.get(id).cloned();
        // A commit that had no answer can have been logged since the last load.
        if !record.as_ref().is_some_and(Segment::is_in_tier) {
            record = self.reload(start, id).await?;
        }
        let Some(Segment { tier, .. }) = record else { return Ok(()) };
        let _turn = self.cold.thawing.take(tier).await;
        let chunk = self.load(start / CHUNK_BYTES, 0).await?;
        let Some(known) = chunk.get(id).filter(|of| of.is_in_tier()) else { return Ok(()) };
        self.check_room(known, false).await?;
        let Some(blocks) = self.fetch(known, 0..known.content.count()).await? else {
            return Ok(());
        };
        // Other thaws can have taken the room meanwhile.
        self.check_room(known, false).await?;
        let round = if let Stage::Thawing { round } = known.stage { round + 1 } else { 1 };
        let (view, place) = (&self.replication().view, self.lock(&known.bytes).await?);
        let before = view.standing(self.pg());
        // The object makes no cut under the lock, so the reply has all that it has made.
        let thawing = self.step(SegmentChange::of(known, SegmentStep::Thaw { round })).await?;
        let Some((proof, segment)) =
            thawing.and_then(|of| Some((Proof::of_cold(self.object, &of)?, of)))
        else {
            return Ok(());
        };
        if !mutant!("thaw-keeps-saved-ranges") {
            self.cold.saved.forget(self.object);
        }
        // Also where the replicas still have data, because nobody has looked after that.
        self.change(destruction::clear_cold(proof, segment.bytes.clone()), Default::default())
            .await?;
        self.fill(&segment, &blocks).await?;
        agreement::forget_dispute(
            &self.cold.recovery,
            self.since,
            self.object,
            segment.bytes.clone(),
        )
        .await;
        drop((place, blocks));
        self.sync().await?;
        // Otherwise the next master would copy its own bytes of these changes, whatever its disk has made of them.
        announcements::await_complete(self.replication(), self.pg(), self.since).await?;
        let is_held = !before.is_whole || view.standing(self.pg()) != before;
        self.step(SegmentChange::of(&segment, SegmentStep::Thawed { round, is_held }))
            .await
            .map(drop)
    }

    /// Fails unless the members have room for a segment, because no thaw can be taken back. One that no program waits for
    /// `is_modest`: it leaves them as much again as the reserve of a disk.
    pub(super) async fn check_room(
        &self,
        segment: &Segment,
        is_modest: bool,
    ) -> Result<(), DataError> {
        let (local, map) = (&self.replication().local, self.replication().view.map());
        let (usage, present) = (
            local.disk_usage().await?,
            local.allocated_in(self.object, vec![segment.bytes.clone()]).await?,
        );
        let size = segment.allocated(u64::MAX);
        let mut rooms = vec![(size.saturating_sub(present), usage.available_for_files())];
        let mut margin = 0;
        if segment.stage != (Stage::Cold { is_released: false }) {
            let holders = &self.cold.environment.pieces.holders;
            let slaves = map
                .pgs
                .get(self.pg())
                .into_iter()
                .flat_map(|group| group.in_sync.keys().filter(|node| **node != group.master));
            // An earlier round can have filled the master alone.
            let found = join_all(Vec::from_iter(slaves.map(|node| holders.room(*node)))).await;
            rooms.extend(found.into_iter().flatten().map(|room| (size, room.bytes)));
            margin = if is_modest { usage.reserve() } else { 0 };
        }
        let fits = rooms.into_iter().all(|(needed, room)| needed + margin <= room);
        fits.then_some(()).ok_or(DataError::NoSpace)
    }

    /// Writes the blocks of a piece, as far as the cuts have left them.
    async fn fill(&self, segment: &Segment, blocks: &[u8]) -> Result<(), DataError> {
        let (end, mut blocks) = (segment.end(u64::MAX), blocks.chunks(BLOCK_BYTES));
        for region in regions(segment.bytes.start..end.next_multiple_of(BLOCK)) {
            let (mut extents, mut payload) = (Vec::<Extent>::new(), Vec::new());
            let offsets = region.step_by(BLOCK_BYTES).filter(|at| segment.has_data(*at, u64::MAX));
            for (at, block) in offsets.zip(&mut blocks) {
                let (first, length) = (payload.len(), BLOCK.min(end - at) as usize);
                payload.extend_from_slice(&block[..length]);
                let next = Extent::new(at, &payload[first..]);
                match extents.last_mut().filter(|last| last.bytes().end == at) {
                    Some(last) => {
                        last.length += next.length;
                        last.checksums.extend(next.checksums);
                    }
                    None => extents.push(next),
                }
            }
            if !extents.is_empty() {
                self.change(DataAction::Cold(ColdAction::Fill(extents)), payload.into()).await?;
            }
        }
        Ok(())
    }
}
