//! The tier that all nodes share, and what the ministries have logged about its pieces.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ministry_namespace::{GarbageRow, Namespace, SegmentRow};
use ministry_roles_node::cold::{
    Entropy, Item, MemoryShelf, Pieces, Shelf, ShelfCall, ShelfError, Shelves,
};
use ministry_storage::fragments::fragment_path;
use ministry_types::cold::{Fragment, Segment, SegmentId};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::tiers::{BeatName, Bucket, Place};
use ministry_types::{InodeId, Timestamp};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::fragments::Disks;
use crate::run::Run;
use crate::trace;

/// A shelf that can be slow or down, or lose what it gets.
pub struct SharedTier {
    pub items: MemoryShelf,
    /// Milliseconds before and after each call takes effect.
    pub delay: AtomicU64,
    pub is_down: AtomicBool,
    /// It acknowledges pieces, and stores them with a wrong bit.
    pub is_careless: AtomicBool,
    /// The pieces that were deleted since the last look.
    pub deleted: Mutex<Vec<SegmentId>>,
}

impl Default for SharedTier {
    fn default() -> SharedTier {
        let (delay, is_down, is_careless, deleted) = Default::default();
        let items = MemoryShelf::new(|| Timestamp(trace::tick().cast_signed() * 1_000_000));
        SharedTier { items, delay, is_down, is_careless, deleted }
    }
}

impl SharedTier {
    pub fn shelves(self: &Arc<Self>) -> Shelves {
        let shelf = Arc::clone(self) as Arc<dyn Shelf>;
        Arc::new(move |_| Ok(Arc::clone(&shelf)))
    }

    async fn travel(&self) -> Result<(), ShelfError> {
        tokio::time::sleep(Duration::from_millis(self.delay.load(Relaxed))).await;
        match self.is_down.load(Relaxed) {
            true => Err(ShelfError::Unavailable("it is down".to_owned())),
            false => Ok(()),
        }
    }
}

impl SharedTier {
    fn call<'a, T: Send + 'a>(
        &'a self,
        call: impl FnOnce() -> ShelfCall<'a, T> + Send + 'a,
    ) -> ShelfCall<'a, T> {
        Box::pin(async move {
            self.travel().await?;
            let result = call().await;
            self.travel().await.and(result)
        })
    }
}

impl Shelf for SharedTier {
    fn put(&self, item: Item, bytes: Bytes) -> ShelfCall<'_, ()> {
        let mut bytes = bytes.to_vec();
        if let Some(first) = bytes.first_mut() {
            *first ^= u8::from(self.is_careless.load(Relaxed));
        }
        self.call(move || self.items.put(item, bytes.into()))
    }

    fn get(&self, id: SegmentId, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        self.call(move || self.items.get(id, bytes))
    }

    fn delete(&self, item: Item) -> ShelfCall<'_, ()> {
        self.call(move || {
            if let Item::Piece(id) = item {
                self.deleted.lock().push(id);
            }
            self.items.delete(item)
        })
    }

    fn beats(&self) -> ShelfCall<'_, BTreeMap<BeatName, Timestamp>> {
        self.call(|| self.items.beats())
    }
}

/// Returns access to all pieces, which takes no time.
pub fn pieces(run: &Run) -> Pieces {
    let shelf = Arc::new(MemoryShelf::new(Timestamp::default));
    for (id, bytes) in run.world.tier.items.pieces() {
        shelf.set(Item::Piece(id), Some(bytes));
    }
    let shelves: Shelves = Arc::new(move |_| Ok(Arc::clone(&shelf) as Arc<dyn Shelf>));
    Pieces { holders: Arc::new(Disks::of(&run.world)), ..Pieces::of_buckets(shelves) }
}

/// Puts the bytes of the segments that are in the tier over those of a replica. `None`: a piece is lost.
pub fn overlay(run: &Run, inode: InodeId, records: &[Segment], bytes: &mut [u8]) -> Option<()> {
    let (pieces, map) = (pieces(run), run.routing());
    for segment in records.iter().filter(|of| of.is_in_tier()) {
        let read =
            pieces.open(map.tiers.get(segment.tier)?, (inode, segment), 0..segment.content.count());
        let blocks = block_on(read).ok()?;
        let mut plain = Vec::new();
        let numbers = (0..).filter(|at| segment.content.has(*at));
        for (block, at) in blocks.chunks(BLOCK_BYTES).zip(numbers) {
            plain.resize(at as usize * BLOCK_BYTES, 0);
            plain.extend_from_slice(block);
        }
        plain.truncate((segment.end(u64::MAX) - segment.bytes.start) as usize);
        let [start, end] =
            [segment.bytes.start, segment.bytes.end].map(|at| bytes.len().min(at as usize));
        plain.resize(end - start, 0);
        bytes[start..end].copy_from_slice(&plain);
    }
    Some(())
}

/// Checks that no minister has a record of a piece or fragment that has just been deleted.
pub fn check_deletions(run: &Run) {
    let deleted = std::mem::take(&mut *run.world.tier.deleted.lock());
    let fragments = run.world.right_copies.take_deleted_fragments();
    if deleted.is_empty() && fragments.is_empty() {
        return;
    }
    for (id, ministry) in &run.map().ministries {
        let Some(state) =
            ministry.minister.and_then(|node| run.world.state(run.world.number(node)?))
        else {
            continue;
        };
        let rules = Namespace::new(id.0, *id);
        let rows = rules
            .segment_page(&**state, Default::default(), usize::MAX)
            .expect("memory can be read");
        let is_lost = |row: &&SegmentRow| {
            let Segment { id: piece, stripe, .. } = &row.segment;
            let is_deleted = |of: &Fragment| fragments.contains(&fragment_path(*piece, of.serial));
            (deleted.contains(piece) || stripe.fragments.iter().any(is_deleted))
                && run.map().ownership.owner(row.inode) == Some(*id)
        };
        if let Some(row) = rows.iter().find(is_lost) {
            trace::breach(format_args!("the piece of {row:?} is deleted"));
        }
    }
}

/// Runs a call of [`pieces`], which never waits for anything.
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    let (mut call, mut context) = (std::pin::pin!(call), Context::from_waker(Waker::noop()));
    loop {
        if let Poll::Ready(result) = call.as_mut().poll(&mut context) {
            return result;
        }
    }
}

pub fn bucket() -> Place {
    Place::Bucket(Bucket::parse("s3://simulated", None, None).expect("a bucket"))
}

pub fn entropy(seed: u64) -> Entropy {
    let rng = Mutex::new(SmallRng::seed_from_u64(seed));
    Arc::new(move |bytes| rng.lock().fill_bytes(bytes))
}

/// Reads the newest state of each ministry, and keeps the rows of the inodes that it owns.
fn rows<T>(
    run: &Run,
    read: impl Fn(Namespace, &dyn KvRead) -> Result<Vec<(InodeId, T)>, KvError>,
) -> Vec<(InodeId, T)> {
    let (world, map, mut all) = (&run.world, run.map(), Vec::new());
    for (id, ministry) in &map.ministries {
        let states = ministry.members.iter().filter_map(|node| world.state(world.number(*node)?));
        if let Some(state) = states.max_by_key(|state| state.state(id.0).map(|(at, _)| at.index)) {
            let rows = read(Namespace::new(id.0, *id), &**state).expect("memory can be read");
            all.extend(
                rows.into_iter().filter(|(inode, _)| map.ownership.owner(*inode) == Some(*id)),
            );
        }
    }
    all
}

/// Returns the rows of garbage.
pub fn garbage(run: &Run) -> Vec<GarbageRow> {
    let all = rows(run, |rules, state| {
        Ok(rules
            .garbage(state, None, usize::MAX)?
            .into_iter()
            .map(|row| (row.inode, row))
            .collect())
    });
    all.into_iter().map(|(_, row)| row).collect()
}

/// Returns all records of segments.
pub fn all_records(run: &Run) -> Vec<(InodeId, Segment)> {
    rows(run, |rules, state| {
        let page = rules.segment_page(state, Default::default(), usize::MAX)?;
        Ok(page.into_iter().map(|row| (row.inode, row.segment)).collect())
    })
}

/// The same for one file.
pub fn records(run: &Run, file: InodeId) -> Vec<Segment> {
    all_records(run).into_iter().filter(|(inode, _)| *inode == file).map(|(_, of)| of).collect()
}
