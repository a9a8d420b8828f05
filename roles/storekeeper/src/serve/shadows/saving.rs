//! Saves the blocks that a change is about to replace or cut.
//!
//! # Failure modes
//!
//! The change fails before it has any effect: on a full disk, while the members differ in the old blocks, or with
//! [`DataError::Waiting`] if there is more to save than one attempt has time for. The next attempt goes on from there.

use std::ops::Range;

use bytes::Bytes;
use futures::future::try_join;
use ministry_storage::chunk_store::{Placeholder, REGION_BYTES, is_zero};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::mutant;
use ministry_types::regions::join_ranges;
use ministry_types::shadows::Shadow;
use ministry_types::{ObjectId, SpaceChange, TruncateMark};
use ministry_wire::data::{DataAction, DataError, DataRequest, Extent, SnapshotAction};
use tokio::time::Instant;

use super::blocks::{BLOCK, Blocks, runs, whole};
use super::saved::{Coverage, Key, Saved};
use crate::recovery::{confirmation, on_demand, presence};
use crate::replication::forwarding::{Missing, Share};
use crate::replication::range_locks::{Claim, Place};
use crate::serve::changes::change_all;

/// A write that continues so many saved bytes counts as sequential, and saves ahead.
const SEQUENTIAL_BYTES: u64 = 64 << 10;

/// Which blocks are copied into a shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Saving {
    All,
    /// All but the zeros.
    Data,
    /// The same, and their source is freed next.
    ToFree,
}

/// Changes shadows for a request that has its turn at the live object.
pub struct Saver<'a> {
    pub blocks: Blocks<'a>,
    pub saved: &'a Saved,
    /// The request's own, because a wait for further ones could last for ever.
    pub shares: &'a [Share],
    pub missing: &'a Missing,
    pub until: Instant,
    /// Returns the first cold byte from an offset on.
    pub hot_until: &'a (dyn Fn(u64) -> u64 + Sync),
}

impl Saver<'_> {
    /// Returns when the request can be applied without a loss for any snapshot.
    pub async fn before_change(self, payload: usize) -> Result<(), DataError> {
        let DataRequest { truncates: marks, action, .. } = self.blocks.request;
        let Some(shadow) = Shadow::current(marks) else { return Ok(()) };
        if marks.len() > 1 {
            self.save_tails().await?;
        }
        let mut ranges = on_demand::written_ranges(action, payload);
        ranges.retain(|bytes| bytes.start < shadow.end);
        match (action, ranges.first()) {
            (_, None) | (DataAction::Space { change: SpaceChange::Allocate, .. }, _) => Ok(()),
            (DataAction::Space { change, .. }, Some(bytes)) => {
                let early = (*change == SpaceChange::Punch).then_some(&marks[..]);
                self.save_data(shadow, bytes.clone(), early).await
            }
            _ => self.save_all(shadow, ranges).await,
        }
    }

    /// Returns the sequence of the live object. Fails if the request lacks a mark, because it would save into an old shadow.
    pub(super) async fn live_sequence(&self) -> Result<u64, DataError> {
        let request = self.blocks.request;
        let (current, _) = self.blocks.position(request.object(), 0).await?;
        match request.truncates.last() {
            Some(newest) if newest.sequence < current => Err(DataError::StaleTruncate { current }),
            _ => Ok(current),
        }
    }

    fn key(&self, shadow: Shadow, coverage: Coverage) -> Key {
        (self.blocks.request.object(), shadow.sequence, self.blocks.since, coverage)
    }

    /// Saves the blocks of a range that are not zeros. With `freeing`, each region but the last is then freed under these
    /// marks, so that only one is stored twice.
    pub(super) async fn save_data(
        &self,
        shadow: Shadow,
        bytes: Range<u64>,
        freeing: Option<&[TruncateMark]>,
    ) -> Result<(), DataError> {
        let (key, live) = (self.key(shadow, Coverage::Data), self.blocks.request.object());
        let Range { start: mut at, end } = whole(bytes.start..bytes.end.min(shadow.end));
        self.live_sequence().await?;
        let (mut copied, began) = (None::<Range<u64>>, self.saved.around(key, at).end);
        loop {
            at = self.saved.around(key, at).end;
            let Some(start) = self.next_data(at..end).await? else { return Ok(()) };
            if let Some((marks, step)) = freeing.zip(copied.take()) {
                let step = step.start.max(bytes.start).next_multiple_of(BLOCK)..step.end;
                self.free(marks, step).await?;
            }
            if at > began && Instant::now() >= self.until {
                let text = "the old data is being saved for a snapshot";
                return Err(DataError::Waiting(text.to_owned()));
            }
            let step = start..end.min(start + REGION_BYTES);
            let purpose = if freeing.is_some() { Saving::ToFree } else { Saving::Data };
            let has_copied = self.copy(live, shadow, std::slice::from_ref(&step), purpose).await?;
            self.saved.add(key, at..step.end);
            at = step.end;
            copied = has_copied.then_some(step);
        }
    }

    /// Returns the first of these bytes at which any in-sync member may have live data.
    pub(super) async fn next_data(&self, bytes: Range<u64>) -> Result<Option<u64>, DataError> {
        let Blocks { recovery, since, request } = self.blocks;
        if bytes.is_empty() {
            return Ok(None);
        }
        let mine = self.blocks.position(request.object(), bytes.start).await?.1;
        let theirs = match mine == Some(bytes.start) {
            true => None,
            false => confirmation::next_data(recovery, since, request, bytes.start).await?,
        };
        Ok(mine.into_iter().chain(theirs).min().filter(|next| *next < bytes.end))
    }

    /// Saves all blocks of these ranges.
    async fn save_all(&self, shadow: Shadow, ranges: Vec<Range<u64>>) -> Result<(), DataError> {
        let (key, live) = (self.key(shadow, Coverage::All), self.blocks.request.object());
        // A disputed block must not fail a write that leaves it alone.
        let may_save_ahead = ![live, live.shadow(shadow.slot)]
            .iter()
            .any(|of| self.blocks.recovery.disputes.contains(*of));
        let unsaved = |bytes: Range<u64>| {
            let bytes = whole(bytes.start..bytes.end.min(shadow.end));
            let before = self.saved.around(key, bytes.start);
            let ahead = Some(before.end - before.start)
                .filter(|run| *run >= SEQUENTIAL_BYTES && may_save_ahead);
            let reach = (before.end + ahead.unwrap_or(0).min(REGION_BYTES)).min(shadow.end);
            let hot = (!mutant!("cold-hole-is-saved-ahead")).then(|| (self.hot_until)(bytes.start));
            let reach = reach.min(hot.unwrap_or(u64::MAX));
            (before.end < bytes.end).then(|| whole(before.end..bytes.end.max(reach)))
        };
        let mut ranges = Vec::from_iter(ranges.into_iter().filter_map(unsaved));
        if !ranges.is_empty() {
            self.live_sequence().await?;
        }
        join_ranges(&mut ranges);
        while !ranges.is_empty() {
            let batch = take_batch(&mut ranges);
            self.copy(live, shadow, &batch, Saving::All).await?;
            batch.into_iter().for_each(|bytes| self.saved.add(key, bytes));
        }
        Ok(())
    }

    /// Gives a shadow the blocks of another object that it lacks, and returns whether there were any. The ranges ascend, and
    /// fit one frame.
    ///
    /// No request changes a live block that is not saved. So the lock on the shadow also covers those beyond this request.
    pub(super) async fn copy(
        &self,
        source: ObjectId,
        shadow: Shadow,
        ranges: &[Range<u64>],
        saving: Saving,
    ) -> Result<bool, DataError> {
        let Some((first, last)) = ranges.first().zip(ranges.last()) else { return Ok(false) };
        let Blocks { recovery, since, request } = self.blocks;
        let target = request.object().shadow(shadow.slot);
        let _place = self.lock(target, Claim::of_region(first.start..last.end)).await?;
        let members = Vec::from_iter(self.shares.iter().map(Share::node));
        presence::before_change(recovery, since, target, &members).await?;
        let bytes: u64 = ranges.iter().map(|bytes| bytes.end - bytes.start).sum();
        let _memory = self.saved.memory.acquire_many(bytes as u32).await;
        let mut unsaved = Vec::new();
        for bytes in ranges {
            let present =
                self.blocks.read_undisputed(target, bytes.clone(), &[shadow.own_mark()]).await?;
            unsaved.extend(runs(bytes.start, &present, true));
        }
        // The members have voted on a shadow before it is merged.
        if source == request.object() {
            // The shadow too: if this change is given up, the members get the master's blocks of it.
            let confirm = |object, of| confirmation::blocks(recovery, since, request, object, of);
            // Before a cut, also what it has: the master may be the only member that has made a move.
            let of_shadow = if saving == Saving::All { &unsaved[..] } else { ranges };
            Box::pin(try_join(confirm(source, &unsaved), confirm(target, of_shadow))).await?;
        }
        let (mut extents, mut payload) = (Vec::new(), Vec::new());
        for lacking in unsaved {
            let mut data = self.blocks.read_undisputed(source, lacking.clone(), &[]).await?;
            for (number, block) in (lacking.start / BLOCK..).zip(data.chunks_mut(BLOCK_BYTES)) {
                if saving == Saving::All && is_zero(block) {
                    Placeholder::Zeros.fill(source.inode, number, block);
                }
            }
            for run in runs(lacking.start, &data, false) {
                let part =
                    &data[(run.start - lacking.start) as usize..(run.end - lacking.start) as usize];
                extents.push(Extent::new(run.start, part));
                payload.extend_from_slice(part);
            }
        }
        if extents.is_empty() {
            return Ok(false);
        }
        metrics::counter!("ministry_storekeeper_saved_bytes_total").increment(payload.len() as u64);
        let action = DataAction::Snapshot(match saving {
            Saving::All | Saving::Data => SnapshotAction::Save(extents),
            Saving::ToFree => SnapshotAction::SaveToFree(extents),
        });
        self.change(target, &[shadow.own_mark()], action, payload.into()).await.map(|()| true)
    }

    /// Waits for the turn at a shadow. Fails if this master may have blocks there that other members lack.
    pub(super) async fn lock(&self, shadow: ObjectId, claim: Claim) -> Result<Place, DataError> {
        let replication = &self.blocks.recovery.replication;
        let mut place = replication.ranges.enter(shadow, claim)?;
        place.granted().await;
        if replication.changes.has_given_up_of(shadow) {
            return Err(DataError::Waiting("not all members have the saved blocks yet".to_owned()));
        }
        Ok(place)
    }

    /// Frees saved blocks of the live object.
    async fn free(&self, marks: &[TruncateMark], bytes: Range<u64>) -> Result<(), DataError> {
        // Durably, because a reader with earlier marks would see the holes.
        if Some(self.live_sequence().await?) < marks.last().map(|mark| mark.sequence) {
            self.truncate(marks).await?;
        }
        if bytes.is_empty() {
            return Ok(());
        }
        self.change_live(marks, DataAction::Snapshot(SnapshotAction::Free(bytes))).await
    }

    /// Applies the first marks of the request durably.
    pub(super) async fn truncate(&self, marks: &[TruncateMark]) -> Result<(), DataError> {
        let (DataAction::Write { chunk, chunk_bytes, .. }
        | DataAction::WriteList { chunk, chunk_bytes, .. }
        | DataAction::Space { chunk, chunk_bytes, .. }
        | DataAction::Truncate { chunk, chunk_bytes }
        | DataAction::Snapshot(SnapshotAction::Fence { chunk, chunk_bytes })) =
            self.blocks.request.action
        else {
            return Ok(());
        };
        self.change_live(marks, DataAction::Truncate { chunk, chunk_bytes }).await
    }

    /// Changes the live object at all members, under the first marks of the request.
    pub(super) async fn change_live(
        &self,
        marks: &[TruncateMark],
        action: DataAction,
    ) -> Result<(), DataError> {
        match self.change(self.blocks.request.object(), marks, action, Bytes::new()).await {
            // That does not hold for the request, whose later cuts may still need saving.
            Err(DataError::StaleTruncate { .. }) => {
                Err(DataError::Waiting("the master has caught up with a truncation".to_owned()))
            }
            done => done,
        }
    }

    /// Makes a change at all members.
    pub(super) async fn change(
        &self,
        object: ObjectId,
        marks: &[TruncateMark],
        action: DataAction,
        payload: Bytes,
    ) -> Result<(), DataError> {
        let Blocks { recovery, since, request: DataRequest { pg, epoch, trace, .. } } = self.blocks;
        let view = &recovery.replication.view;
        if !view.is_master_since(*pg, since) {
            return Err(DataError::WrongEpoch { current: view.standing(*pg).epoch });
        }
        let request = DataRequest {
            truncates: marks.to_vec(),
            trace: *trace,
            ..DataRequest::new(*pg, object, *epoch, action)
        };
        Box::pin(change_all(recovery, &request, &payload, since, self.shares, self.missing))
            .await
            .map(drop)
    }
}

/// Removes as many of the first bytes as one change can have.
pub(super) fn take_batch(ranges: &mut Vec<Range<u64>>) -> Vec<Range<u64>> {
    let (mut batch, mut room) = (Vec::new(), REGION_BYTES);
    ranges.retain_mut(|bytes| {
        let taken = room.min(bytes.end - bytes.start);
        batch.extend((taken > 0).then_some(bytes.start..bytes.start + taken));
        (bytes.start, room) = (bytes.start + taken, room - taken);
        bytes.start < bytes.end
    });
    batch
}
