//! What a node needs from outside for cold data in buckets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_types::Timestamp;
use ministry_types::cold::SegmentId;
use ministry_types::tiers::{BeatName, Tier};
use ring::rand::{SecureRandom, SystemRandom};

/// What a shelf stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// The bytes of a segment.
    Piece(SegmentId),
    /// The empty object of a beat.
    Beat(BeatName),
}

/// A call of a [`Shelf`]. It can take any time, so its caller sets a limit.
pub type ShelfCall<'a, T> = BoxFuture<'a, Result<T, ShelfError>>;

/// Stores the items of one tier in a bucket.
pub trait Shelf: Send + Sync {
    /// Stores a new item durably.
    fn put(&self, item: Item, bytes: Bytes) -> ShelfCall<'_, ()>;

    /// Returns these bytes of a piece, as far as it has them.
    fn get(&self, id: SegmentId, bytes: Range<u64>) -> ShelfCall<'_, Bytes>;

    /// Deletes an item, if it exists.
    fn delete(&self, item: Item) -> ShelfCall<'_, ()>;

    /// Lists the beats, each with the time at which it was stored.
    fn beats(&self) -> ShelfCall<'_, BTreeMap<BeatName, Timestamp>>;
}

/// Why a call of a [`Shelf`] has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShelfError {
    /// The tier answers, and lacks the piece or has other bytes.
    #[error("the piece is missing or damaged")]
    Missing,
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
}

/// Returns the shelf of a tier, or why this node cannot use it.
pub type Shelves = Arc<dyn Fn(&Tier) -> Result<Arc<dyn Shelf>, String> + Send + Sync>;

/// Returns the shelves of a node that reaches no bucket.
pub fn no_shelves() -> Shelves {
    Arc::new(|_| Err("this node has no access to it".to_owned()))
}

/// Fills a buffer with random bytes, for ids and keys.
pub type Entropy = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// Returns the random bytes of the operating system.
pub fn system_entropy() -> Entropy {
    let random = SystemRandom::new();
    Arc::new(move |bytes| random.fill(bytes).expect("the kernel has random bytes"))
}

/// Runs work that computes for long, on another thread if there is one.
pub type Compute = Arc<dyn Fn(Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns a [`Compute`] that uses the calling thread.
pub fn in_place() -> Compute {
    Arc::new(|work| Box::pin(async move { work() }))
}
