//! Remembers what this master has saved, so that further changes of these bytes read nothing.

use std::collections::BTreeMap;
use std::ops::Range;

use ministry_types::{Epoch, ObjectId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Number of ranges above which all are forgotten, about 10 MiB of memory.
const RANGES_MAX: usize = 1 << 17;
/// Bytes that are being saved at the same time.
const SAVING_BYTES_MAX: usize = 8 << 20;

/// What is saved of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Coverage {
    /// All blocks, so that it can be written.
    All,
    /// All but the zeros, so that it can be cut or punched.
    Data,
}

/// A live object, the sequence of its shadow, and the epoch since which this node is its master.
pub(super) type Key = (ObjectId, u64, Epoch, Coverage);

/// See the module.
pub struct Saved {
    /// The end of each range, by its start. They do not touch.
    ranges: Mutex<BTreeMap<(Key, u64), u64>>,
    pub(super) memory: Semaphore,
}

impl Default for Saved {
    fn default() -> Saved {
        Saved { ranges: Mutex::default(), memory: Semaphore::new(SAVING_BYTES_MAX) }
    }
}

impl Saved {
    /// Returns the saved range that reaches an offset. If there is none, it is empty.
    pub(super) fn around(&self, key: Key, offset: u64) -> Range<u64> {
        let ranges = self.ranges.lock();
        let before = ranges.range((key, 0)..=(key, offset)).next_back();
        before
            .filter(|(_, end)| **end >= offset)
            .map_or(offset..offset, |((_, start), end)| *start..*end)
    }

    /// Forgets what is saved of an object, because holes of it have become data without a write.
    pub fn forget(&self, object: ObjectId) {
        self.ranges.lock().retain(|((of, ..), _), _| *of != object);
    }

    pub(super) fn add(&self, key: Key, mut bytes: Range<u64>) {
        let mut ranges = self.ranges.lock();
        while let Some((&(_, start), &end)) = ranges.range((key, 0)..=(key, bytes.end)).next_back()
            && end >= bytes.start
        {
            ranges.remove(&(key, start));
            bytes = bytes.start.min(start)..bytes.end.max(end);
        }
        if ranges.len() >= RANGES_MAX {
            ranges.clear();
        }
        ranges.insert((key, bytes.start), bytes.end);
    }
}
