//! Fetches pieces from their tiers, and keeps the newest units for readers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_cold::{PIECE_TIMEOUT, Piece, ShelfError};
use ministry_types::cold::{Fragment, Segment, SegmentId};
use ministry_types::government::NodeCondition;
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::tiers::{Tier, TierId};
use ministry_wire::data::DataError;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::master::{Master, waiting};

const CACHED_BYTES_MAX: usize = 64 << 20;
/// A unit is forgotten if nobody has read it for one whole such interval.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// A piece, and the number of one of its units.
pub(super) type UnitId = (SegmentId, u64);

/// The opened units. A piece never changes, so none becomes outdated.
#[derive(Default)]
pub(super) struct Units(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    /// With whether each was used in this interval.
    units: BTreeMap<UnitId, (Bytes, bool)>,
    /// The oldest first.
    order: VecDeque<UnitId>,
    bytes: usize,
}

impl Units {
    pub(super) fn get(&self, id: UnitId) -> Option<Bytes> {
        let mut cached = self.0.lock();
        let (blocks, is_used) = cached.units.get_mut(&id)?;
        *is_used = true;
        Some(blocks.clone())
    }

    /// Returns whether it is the first unit. Then the caller runs [`Units::expire`].
    fn insert(&self, id: UnitId, blocks: Bytes) -> bool {
        let Cached { units, order, bytes } = &mut *self.0.lock();
        if units.contains_key(&id) {
            return false;
        }
        let is_first = units.is_empty();
        *bytes += blocks.len();
        units.insert(id, (blocks, true));
        order.push_back(id);
        while *bytes > CACHED_BYTES_MAX
            && let Some(oldest) = order.pop_front()
        {
            *bytes -= units.remove(&oldest).map_or(0, |(blocks, _)| blocks.len());
        }
        is_first
    }

    /// Forgets the units that nobody reads, until none is left.
    async fn expire(&self) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let Cached { units, order, bytes } = &mut *self.0.lock();
            units.retain(|_, (_, is_used)| std::mem::take(is_used));
            order.retain(|id| units.contains_key(id));
            *bytes = units.values().map(|(blocks, _)| blocks.len()).sum();
            if units.is_empty() {
                return;
            }
        }
    }
}

impl Master {
    pub(super) fn tier(&self, id: TierId) -> Result<Tier, DataError> {
        let tier = (self.cold.environment.tiers)().get(id).cloned();
        tier.ok_or_else(|| waiting("this node does not know the tier"))
    }

    /// Returns blocks of a piece. The inner error is that of the tier.
    pub(super) async fn try_fetch(
        &self,
        segment: &Segment,
        blocks: Range<u64>,
    ) -> Result<Result<Bytes, ShelfError>, DataError> {
        let (tier, pieces) = (self.tier(segment.tier)?, &self.cold.environment.pieces);
        self.call(
            "the tier",
            PIECE_TIMEOUT,
            pieces.open(&tier, (self.object.inode, segment), blocks),
        )
        .await
    }

    /// Returns blocks of a piece. `None`: its record has changed, so the caller must look at it again.
    pub(super) async fn fetch(
        &self,
        segment: &Segment,
        blocks: Range<u64>,
    ) -> Result<Option<Bytes>, DataError> {
        let (fetched, start) = (self.try_fetch(segment, blocks).await?, segment.bytes.start);
        let (map, fragments) = (self.replication().view.map(), &segment.stripe.fragments);
        // The minister moves fragments without telling the master.
        let may_have_moved = |of: &Fragment| {
            fetched.is_err()
                || map
                    .nodes
                    .get(&of.holder)
                    .is_none_or(|node| node.draining || node.condition != NodeCondition::Alive)
        };
        let is_doubtful =
            fetched == Err(ShelfError::Missing) || fragments.iter().any(may_have_moved);
        let now = if is_doubtful {
            self.reload(start, segment.id).await
        } else {
            Ok(Some(segment.clone()))
        };
        let is_same =
            |now: Segment| now.stage == segment.stage && now.stripe.fragments == *fragments;
        match fetched {
            Ok(blocks) => Ok(Some(blocks)),
            Err(_) if !now?.is_some_and(is_same) => Ok(None),
            Err(ShelfError::Unavailable(why)) => {
                // The caller keeps its turn, so a tier that is overloaded gets few requests.
                sleep(FAILURE_PAUSE).await;
                Err(unavailable(&self.tier(segment.tier)?, &why))
            }
            Err(ShelfError::Missing) => {
                tracing::error!(inode = %self.object.inode, start, piece = %segment.id, "a piece of cold data is missing or damaged");
                Err(DataError::Damaged { block: start / BLOCK_BYTES as u64 })
            }
        }
    }

    /// Puts a unit into the cache, unless its record is gone.
    pub(super) async fn fetch_unit(
        &self,
        start: u64,
        id: SegmentId,
        unit: u64,
    ) -> Result<(), DataError> {
        let chunk = self.load(start / CHUNK_BYTES, 0).await?;
        let Some(segment) = chunk.get(id) else { return Ok(()) };
        let _turn = self.cold.fetching.take(segment.tier).await;
        let blocks = Piece::of(self.object.inode, segment).unit(unit);
        if let Some(blocks) = self.fetch(segment, blocks).await?
            && self.cold.units.insert((id, unit), blocks)
        {
            let cold = Arc::clone(&self.cold);
            self.cold.tasks.spawn(async move { cold.units.expire().await });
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
        [0, 1, 1, 2, 3, 4].into_iter().for_each(|unit| _ = units.insert(id(unit), blocks.clone()));
        assert_eq!([0, 1, 4].map(|unit| units.get(id(unit)).is_some()), [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_unit_stays_only_while_it_is_read() {
        let (units, id) = (Units::default(), |unit| (SegmentId([1; 16]), unit));
        let insert = |unit| units.insert(id(unit), Bytes::from_static(b"blocks"));
        assert_eq!([0, 1].map(insert), [true, false]);
        let read = async {
            for _ in 0..5 {
                sleep(EXPIRY_INTERVAL * 2 / 3).await;
                assert!(units.get(id(1)).is_some());
            }
            assert!(units.get(id(0)).is_none());
        };
        tokio::join!(units.expire(), read);
        assert_eq!(units.0.lock().bytes, 0);
        assert!(insert(1));
    }
}
