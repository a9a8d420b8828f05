//! A Bloom filter over the hashes of a directory's names. It proves that a name is free.

use serde::{Deserialize, Serialize};

/// With these two, a full filter contains one in 150 absent names.
const BITS_PER_NAME: u64 = 12;
const PROBES: u64 = 4;

/// A superset of the hashes that were inserted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameFilter {
    words: Vec<u64>,
    room: u64,
}

impl NameFilter {
    /// Creates an empty filter for so many names.
    pub fn new(room: u64) -> NameFilter {
        NameFilter { words: vec![0; (room * BITS_PER_NAME).div_ceil(64) as usize], room }
    }

    /// Adds a hash, also to a full filter.
    pub fn insert(&mut self, hash: u64) {
        self.room = self.room.saturating_sub(1);
        probes(hash, self.words.len()).for_each(|(word, bit)| self.words[word] |= bit);
    }

    /// Returns `false` only if the hash was never inserted.
    pub fn may_contain(&self, hash: u64) -> bool {
        probes(hash, self.words.len()).all(|(word, bit)| self.words[word] & bit != 0)
    }

    /// Returns whether it has as many names as it was made for.
    pub fn is_full(&self) -> bool {
        self.room == 0
    }
}

/// Returns the bits of a hash, by double hashing. A filter without words has none, and so contains everything.
fn probes(hash: u64, words: usize) -> impl Iterator<Item = (usize, u64)> {
    (0..PROBES).filter_map(move |probe| {
        let bit = hash.wrapping_add(probe * (hash >> 24 | 1)).checked_rem(64 * words as u64)?;
        Some(((bit / 64) as usize, 1 << (bit % 64)))
    })
}
