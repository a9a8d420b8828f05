//! A shelf in memory, for tests.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::Timestamp;
use ministry_types::cold::SegmentId;
use ministry_types::tiers::BeatName;
use parking_lot::Mutex;

use crate::{Item, Shelf, ShelfCall, ShelfError};

/// Its calls take no time.
pub struct MemoryShelf {
    items: Mutex<BTreeMap<Item, (Timestamp, Bytes)>>,
    clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
}

impl MemoryShelf {
    /// Returns an empty shelf with a clock.
    pub fn new(clock: impl Fn() -> Timestamp + Send + Sync + 'static) -> MemoryShelf {
        MemoryShelf { items: Mutex::default(), clock: Arc::new(clock) }
    }

    /// Returns all pieces.
    pub fn pieces(&self) -> BTreeMap<SegmentId, Bytes> {
        let piece = |(item, (_, sealed)): (&Item, &(_, Bytes))| match item {
            Item::Piece(id) => Some((*id, sealed.clone())),
            Item::Beat(_) => None,
        };
        self.items.lock().iter().filter_map(piece).collect()
    }

    /// Stores, replaces or removes an item.
    pub fn set(&self, item: Item, bytes: Option<Bytes>) {
        match bytes {
            Some(bytes) => self.items.lock().insert(item, ((self.clock)(), bytes)),
            None => self.items.lock().remove(&item),
        };
    }
}

impl Shelf for MemoryShelf {
    fn put(&self, item: Item, bytes: Bytes) -> ShelfCall<'_, ()> {
        self.set(item, Some(bytes));
        Box::pin(ready(Ok(())))
    }

    fn get(&self, id: SegmentId, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        let part = |(_, sealed): &(_, Bytes)| {
            let within = |offset: u64| sealed.len().min(offset as usize);
            sealed.slice(within(bytes.start)..within(bytes.end))
        };
        Box::pin(ready(
            self.items.lock().get(&Item::Piece(id)).map(part).ok_or(ShelfError::Missing),
        ))
    }

    fn delete(&self, item: Item) -> ShelfCall<'_, ()> {
        self.set(item, None);
        Box::pin(ready(Ok(())))
    }

    fn beats(&self) -> ShelfCall<'_, BTreeMap<BeatName, Timestamp>> {
        let beat = |(item, (time, _)): (&Item, &(Timestamp, _))| match item {
            Item::Beat(name) => Some((*name, *time)),
            Item::Piece(_) => None,
        };
        Box::pin(ready(Ok(self.items.lock().iter().filter_map(beat).collect())))
    }
}
