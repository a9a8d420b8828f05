//! Fetches pieces from their tiers, and keeps the newest units for readers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_cold::{Piece, Shelf, ShelfError};
use ministry_types::cold::{Segment, SegmentId};
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::tiers::{Tier, TierId};
use ministry_wire::data::DataError;
use parking_lot::Mutex;

use super::master::{Master, waiting};

const CACHED_BYTES_MAX: usize = 64 << 20;
/// Time limit of a call to a tier.
pub(super) const TIER_TIMEOUT: Duration = Duration::from_secs(60);

/// A piece, and the number of one of its units.
pub(super) type UnitId = (SegmentId, u64);

/// The opened units. A piece never changes, so none becomes outdated.
#[derive(Default)]
pub(super) struct Units(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    units: BTreeMap<UnitId, Bytes>,
    /// The oldest first.
    order: VecDeque<UnitId>,
    bytes: usize,
}

impl Units {
    pub(super) fn get(&self, id: UnitId) -> Option<Bytes> {
        self.0.lock().units.get(&id).cloned()
    }

    fn insert(&self, id: UnitId, blocks: Bytes) {
        let Cached { units, order, bytes } = &mut *self.0.lock();
        if units.contains_key(&id) {
            return;
        }
        *bytes += blocks.len();
        units.insert(id, blocks);
        order.push_back(id);
        while *bytes > CACHED_BYTES_MAX
            && let Some(oldest) = order.pop_front()
        {
            *bytes -= units.remove(&oldest).map_or(0, |blocks| blocks.len());
        }
    }
}

impl Master {
    pub(super) fn shelf(&self, id: TierId) -> Result<(Tier, Arc<dyn Shelf>), DataError> {
        let (environment, unknown) = (&self.cold.environment, "this node does not know the tier");
        let tier = (environment.tiers)().get(id).cloned().ok_or_else(|| waiting(unknown))?;
        let shelf = (environment.shelves)(&tier).map_err(|why| unavailable(&tier, &why))?;
        Ok((tier, shelf))
    }

    /// Returns blocks of a piece. The inner error says why the tier has lost them.
    pub(super) async fn try_fetch(
        &self,
        segment: &Segment,
        blocks: Range<u64>,
    ) -> Result<Result<Bytes, String>, DataError> {
        let ((tier, shelf), inode) = (self.shelf(segment.tier)?, self.object.inode);
        let bytes = Piece::of(inode, segment).sealed_bytes(&blocks);
        let sealed = match self.call("the tier", TIER_TIMEOUT, shelf.get(segment.id, bytes)).await?
        {
            Ok(sealed) => sealed,
            Err(missing @ ShelfError::Missing) => return Ok(Err(missing.to_string())),
            Err(ShelfError::Unavailable(why)) => return Err(unavailable(&tier, &why)),
        };
        let segment = segment.clone();
        let opened =
            self.compute(move || Piece::of(inode, &segment).open(&blocks, &sealed)).await?;
        Ok(opened.map(Bytes::from).map_err(|forged| forged.to_string()))
    }

    /// Returns blocks of a piece. `None`: the piece was deleted after its record.
    pub(super) async fn fetch(
        &self,
        segment: &Segment,
        blocks: Range<u64>,
    ) -> Result<Option<Bytes>, DataError> {
        let why = match self.try_fetch(segment, blocks).await? {
            Ok(blocks) => return Ok(Some(blocks)),
            Err(why) => why,
        };
        let start = segment.bytes.start;
        if self.reload(start, segment.id).await?.is_none_or(|now| now.stage != segment.stage) {
            return Ok(None);
        }
        tracing::error!(inode = %self.object.inode, start, piece = %segment.id, why, "cold data cannot be read");
        Err(DataError::Damaged { block: start / BLOCK_BYTES as u64 })
    }

    /// Puts a unit into the cache, unless its record is gone.
    pub(super) async fn fetch_unit(
        &self,
        start: u64,
        id: SegmentId,
        unit: u64,
    ) -> Result<(), DataError> {
        let _turn = self.cold.fetching.acquire().await;
        let chunk = self.load(start / CHUNK_BYTES, 0).await?;
        let Some(segment) = chunk.get(id) else { return Ok(()) };
        let blocks = Piece::of(self.object.inode, segment).unit(unit);
        if let Some(blocks) = self.fetch(segment, blocks).await? {
            self.cold.units.insert((id, unit), blocks);
        }
        Ok(())
    }
}

fn unavailable(tier: &Tier, why: &str) -> DataError {
    DataError::Waiting(format!("the tier {} is not available: {why}", tier.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_units_make_room() {
        let (units, blocks) = (Units::default(), Bytes::from(vec![1; CACHED_BYTES_MAX / 4]));
        let id = |unit| (SegmentId([1; 16]), unit);
        [0, 1, 1, 2, 3, 4].into_iter().for_each(|unit| units.insert(id(unit), blocks.clone()));
        assert_eq!([0, 1, 4].map(|unit| units.get(id(unit)).is_some()), [false, true, true]);
    }
}
