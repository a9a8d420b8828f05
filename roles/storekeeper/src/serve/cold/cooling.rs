//! Copies a segment to its tier, and later frees it at the replicas.

use std::fmt::Display;
use std::ops::Range;

use bytes::Bytes;
use ministry_cold::{PIECE_TIMEOUT, Piece, describe};
use ministry_storage::chunk_store::{REGION_BYTES, is_zero};
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_types::cold::{
    Content, PieceKey, Segment, SegmentChange, SegmentId, SegmentStep, Stage,
};
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::mutant;
use ministry_types::tiers::{Code, Tier, TierId};
use ministry_wire::data::DataError;
use tokio::time::Instant;

use super::master::{Master, waiting};
use crate::disk::proof::Proof;
use crate::recovery::{agreement, destruction};
use crate::replication::loans::confirm;

/// Returns the bytes of a range by regions.
pub(super) fn regions(bytes: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = bytes.end;
    bytes.step_by(REGION_BYTES as usize).map(move |start| start..end.min(start + REGION_BYTES))
}

impl Master {
    /// Carries out [`ministry_wire::data::cold::ColdOrder::Cool`]. It fails with [`DataError::Disk`] if the tier is to blame.
    pub(super) async fn cool(
        &self,
        start: u64,
        id: TierId,
        sequence: u64,
    ) -> Result<(), DataError> {
        let _turn = self.cold.cooling.take(id).await;
        let tier = self.tier(id)?;
        let bytes = start..start + tier.segment_bytes;
        self.check_whole()?;
        if !self.has_enough(&bytes, &tier).await {
            return Ok(());
        }
        let mut attempt = SegmentId([0; 16]);
        (self.cold.environment.pieces.entropy)(&mut attempt.0);
        let width = tier.code().map_or(0, Code::width);
        let holders = self.cold.environment.pieces.place(&tier, &[], width, false).await;
        let holders = holders.map_err(|why| waiting(&why.to_string()))?;
        let step = SegmentStep::Begin { end: bytes.end, tier: id, sequence, holders };
        // The writes that have passed the gate end first. Each later one abandons the attempt.
        let place = self.lock(&bytes).await?;
        let Some(segment) = self.step(SegmentChange { start, id: attempt, step }).await? else {
            return Err(waiting("the file is in use"));
        };
        drop(place);
        let copied = self.copy(segment.clone()).await;
        if let Ok(content) = &copied
            && self
                .step(SegmentChange::of(&segment, SegmentStep::Commit(content.clone())))
                .await?
                .is_some()
        {
            return Ok(());
        }
        self.abandon(start, attempt).await.and(copied.map(drop))
    }

    pub(super) async fn abandon(&self, start: u64, id: SegmentId) -> Result<(), DataError> {
        self.step(SegmentChange { start, id, step: SegmentStep::Abandon }).await.map(drop)
    }

    fn check_whole(&self) -> Result<(), DataError> {
        let is_whole = self.replication().view.standing(self.pg()).is_whole;
        is_whole.then_some(()).ok_or_else(|| waiting("not all members are in sync"))
    }

    /// What cannot be read counts as data, so that the vote repairs it.
    async fn has_enough(&self, bytes: &Range<u64>, tier: &Tier) -> bool {
        let (local, mut found) = (&self.replication().local, 0);
        for region in regions(bytes.clone()) {
            let Ok(data) = local.read_under(self.object, region, &[]).await else { return true };
            found += data.chunks(BLOCK_BYTES).filter(|block| !is_zero(block)).count() * BLOCK_BYTES;
            if found as u64 >= tier.data_bytes_min() {
                return true;
            }
        }
        false
    }

    /// Returns the bytes of a segment on which the members agree, also those behind the logged size, which can lag.
    async fn read_agreed(&self, segment: &Segment) -> Result<Vec<u8>, DataError> {
        let (replication, object) = (self.replication(), self.object);
        if !mutant!("cooling-believes-the-master") {
            agreement::prove(&self.cold.recovery, self.since, object, segment.bytes.clone())
                .await?
                .ok_or_else(|| waiting("the master's copy has just been repaired"))?;
        }
        self.check_whole()?;
        let mut data = Vec::with_capacity((segment.bytes.end - segment.bytes.start) as usize);
        for region in regions(segment.bytes.clone()) {
            data.extend_from_slice(&replication.local.read_under(object, region, &[]).await?);
        }
        if replication.local.position(object, 0).await?.0 != segment.sequence {
            return Err(waiting("the object has other truncations than its file"));
        }
        // So each later master has loaded the record before its first write.
        let (pg, until) = (self.pg(), Instant::now() + ANSWER_WITHIN);
        confirm(replication, pg, replication.view.standing(pg).epoch, until).await?;
        self.check_serves().map(|()| data)
    }

    /// Stores the piece of a record, and reads it back.
    async fn copy(&self, mut segment: Segment) -> Result<Content, DataError> {
        let (data, inode, mut key) =
            (self.read_agreed(&segment).await?, self.object.inode, PieceKey::default());
        (self.cold.environment.pieces.entropy)(&mut key.0);
        let seal = move || {
            segment.content = describe(&data, key);
            let sealed = Bytes::from(Piece::of(inode, &segment).seal(&data));
            (segment, data, sealed)
        };
        let (segment, data, sealed) = self.compute(seal).await?;
        if segment.content.bytes == 0 {
            return Err(waiting("the segment has no data any more"));
        }
        let tier = self.tier(segment.tier)?;
        let put = self.cold.environment.pieces.put(&tier, &segment, sealed);
        let put = self.call("the tier", PIECE_TIMEOUT, put).await;
        put.map_err(of_tier)?.map_err(|why| failure(&tier, why))?;
        if mutant!("piece-is-not-read-back") {
            return Ok(segment.content);
        }
        let all = 0..segment.content.count();
        let stored = self.try_fetch(&segment, all).await.map_err(of_tier)?;
        let stored = stored.map_err(|why| failure(&tier, why))?;
        let blocks = data.chunks(BLOCK_BYTES).filter(|block| !is_zero(block));
        match blocks.eq(stored.chunks(BLOCK_BYTES)) {
            true => Ok(segment.content),
            false => Err(failure(&tier, "the piece has other bytes")),
        }
    }

    /// Carries out [`ministry_wire::data::cold::ColdOrder::Release`].
    pub(super) async fn release(&self, start: u64, id: SegmentId) -> Result<(), DataError> {
        let Some(known) = self.reload(start, id).await? else { return Ok(()) };
        let place = self.lock(&known.bytes).await?;
        // Only this master thaws, so the stage that it knows under the lock is safe.
        let now = self.load(start / CHUNK_BYTES, 0).await?;
        let is_due = |of: &&Segment| of.stage == Stage::Cold { is_released: false };
        let proof = now.get(id).filter(is_due).and_then(|of| Proof::of_cold(self.object, of));
        let Some(proof) = proof else { return Ok(()) };
        self.change(destruction::clear_cold(proof, known.bytes.clone()), Bytes::new()).await?;
        drop(place);
        self.sync().await?;
        self.step(SegmentChange::of(&known, SegmentStep::Released)).await.map(drop)
    }
}

/// A minister pauses its cooling after such an error.
fn failure(tier: &Tier, why: impl Display) -> DataError {
    tracing::warn!(tier = tier.name, %why, "a segment cannot be copied to its tier");
    DataError::Disk(format!("the tier {}: {why}", tier.name))
}

/// Blames the tier for a call that has got no answer.
fn of_tier(error: DataError) -> DataError {
    match error {
        DataError::Waiting(text) => DataError::Disk(text),
        other => other,
    }
}
