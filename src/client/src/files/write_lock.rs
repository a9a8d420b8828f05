//! Decides which writes of this client to one file may run at the same time.
//!
//! A write within the size of the file locks its own bytes ([`WriteLock::range`]). A write that
//! extends the file, or changes more than the given bytes, locks the whole file
//! ([`WriteLock::whole`]).
//!
//! # Invariants
//!
//! Overlapping ranges are held one after the other, in the order of their requests. A lock of the
//! whole file excludes all others, and later requests cannot starve it. A range that waits for
//! another one may be granted after a lock of the whole file that was requested later. That is
//! allowed, because concurrent writes of a program have no order.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, watch};

/// The lock of one file.
#[derive(Debug, Default)]
pub(crate) struct WriteLock {
    /// Held for reading by locks of a range.
    whole: RwLock<()>,
    ranges: Mutex<Ranges>,
}

#[derive(Debug, Default)]
struct Ranges {
    next: u64,
    /// Held or waiting, in the order of their requests.
    taken: BTreeMap<u64, Taken>,
}

#[derive(Debug)]
struct Taken {
    bytes: Range<u64>,
    /// Closed when the range is released.
    released: watch::Receiver<()>,
}

/// Permission to write. It is released when dropped.
#[derive(Debug)]
pub(crate) enum WriteGuard<'a> {
    /// To some bytes.
    Range { _place: RangePlace<'a>, _shared: RwLockReadGuard<'a, ()> },
    /// To all of the file.
    Whole { _alone: RwLockWriteGuard<'a, ()> },
}

/// A range that is held or waited for.
#[derive(Debug)]
pub(crate) struct RangePlace<'a> {
    lock: &'a WriteLock,
    number: u64,
    // Dropped after the range is no longer in the table.
    _released: watch::Sender<()>,
}

impl WriteLock {
    /// Waits until no earlier write holds any of these bytes, and none holds the whole file.
    /// Cancel-safe, but a dropped call loses its place in the queue.
    pub async fn range(&self, bytes: Range<u64>) -> WriteGuard<'_> {
        let (place, earlier) = self.enter(bytes);
        // The last one first, because it usually waits for the others itself.
        for mut released in earlier.into_iter().rev() {
            // No value is ever sent: this ends when the sender is dropped.
            let _closed = released.changed().await;
        }
        // Acquired last, so that no holder of this lock waits for a call that does not hold it.
        WriteGuard::Range { _place: place, _shared: self.whole.read().await }
    }

    /// Waits until no other write is in progress. Cancel-safe, as [`WriteLock::range`].
    pub async fn whole(&self) -> WriteGuard<'_> {
        WriteGuard::Whole { _alone: self.whole.write().await }
    }

    /// Registers a range. Returns the earlier ranges that it must wait for.
    fn enter(&self, bytes: Range<u64>) -> (RangePlace<'_>, Vec<watch::Receiver<()>>) {
        let (sender, released) = watch::channel(());
        let mut ranges = self.ranges.lock();
        let overlaps =
            |taken: &&Taken| taken.bytes.start < bytes.end && bytes.start < taken.bytes.end;
        let earlier = ranges.taken.values().filter(overlaps);
        let earlier = earlier.map(|taken| taken.released.clone()).collect();
        let number = ranges.next;
        ranges.next += 1;
        ranges.taken.insert(number, Taken { bytes, released });
        (RangePlace { lock: self, number, _released: sender }, earlier)
    }
}

impl Drop for RangePlace<'_> {
    fn drop(&mut self) {
        self.lock.ranges.lock().taken.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    type Coming<'a> = BoxFuture<'a, WriteGuard<'a>>;

    fn range(lock: &WriteLock, bytes: Range<u64>) -> Coming<'_> {
        lock.range(bytes).boxed()
    }

    fn holds<'a>(coming: Coming<'a>) -> WriteGuard<'a> {
        coming.now_or_never().expect("nobody is in the way")
    }

    fn waits(coming: &mut Coming<'_>) -> bool {
        coming.as_mut().now_or_never().is_none()
    }

    #[tokio::test]
    async fn ranges_that_overlap_are_held_in_the_order_in_which_they_came() {
        let lock = WriteLock::default();
        let (first, apart) = (holds(range(&lock, 0..10)), holds(range(&lock, 10..20)));
        let (mut second, mut third) = (range(&lock, 5..15), range(&lock, 12..13));
        assert!(waits(&mut second) && waits(&mut third));
        drop(apart);
        assert!(waits(&mut second) && waits(&mut third), "the second came first, and waits");
        drop(first);
        let second = holds(second);
        assert!(waits(&mut third));
        drop(second);
        drop(holds(third));
        assert!(lock.ranges.lock().taken.is_empty());
    }

    #[tokio::test]
    async fn the_whole_file_is_held_alone_and_who_waits_for_it_is_not_overtaken() {
        let lock = WriteLock::default();
        let held = holds(range(&lock, 0..10));
        let (mut whole, mut late) = (lock.whole().boxed(), range(&lock, 20..30));
        assert!(waits(&mut whole) && waits(&mut late));
        drop(held);
        let whole = holds(whole);
        assert!(waits(&mut late));
        drop(whole);
        drop(holds(late));
    }

    #[tokio::test]
    async fn who_gives_up_waiting_lets_nobody_through_too_early() {
        let lock = WriteLock::default();
        let held = holds(range(&lock, 0..10));
        let (mut given_up, mut next) = (range(&lock, 0..10), range(&lock, 0..10));
        assert!(waits(&mut given_up) && waits(&mut next));
        drop(given_up);
        assert!(waits(&mut next));
        drop(held);
        drop(holds(next));
    }
}
