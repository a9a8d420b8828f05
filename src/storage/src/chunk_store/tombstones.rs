//! The inodes that were purged.
//!
//! Inode numbers are never reused, and adjacent inodes are often removed together. So the set
//! consists of 64-bit words, in memory and in a log of (word, bits) records.
//!
//! # Invariants
//!
//! A confirmed purge survives every restart. If damage loses a tombstone, a late write can create
//! files for a removed inode. This wastes space until the inode is purged again, but no name refers
//! to the data.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_types::InodeId;
use parking_lot::RwLock;

use super::ChunkError;
use super::record_log::{Record, RecordLog};
use crate::disk::Disk;

pub(super) const PATH: &str = "tombstones";
pub(super) const KIND: u32 = 0x746f_6d62;
/// The log is compacted if it has this many records above twice the number of words.
const SLACK: usize = 4096;

/// The set of purged inodes. See the module.
#[derive(Debug)]
pub(super) struct Tombstones {
    words: RwLock<BTreeMap<u64, u64>>,
    log: RecordLog,
}

fn place(inode: InodeId) -> (u64, u64) {
    (inode.0 / 64, 1 << (inode.0 % 64))
}

impl Tombstones {
    /// Reads the tombstones, and compacts the log if necessary. With `rewrite`, always writes it
    /// again: see the recovery module.
    pub(super) fn open(disk: Arc<dyn Disk>, rewrite: bool) -> Result<Tombstones, ChunkError> {
        let (log, records) = RecordLog::open(disk, PATH, KIND)?;
        let mut words = BTreeMap::new();
        for [word, bits, _] in &records {
            *words.entry(*word).or_insert(0) |= *bits;
        }
        if rewrite || records.len() > 2 * words.len() + SLACK {
            log.rewrite(|| words.iter().map(|(word, bits)| [*word, *bits, 0]).collect())?;
        }
        Ok(Tombstones { words: RwLock::new(words), log })
    }

    /// Returns whether the inode was purged.
    pub(super) fn contains(&self, inode: InodeId) -> bool {
        let (word, bit) = place(inode);
        self.words.read().get(&word).is_some_and(|bits| bits & bit != 0)
    }

    /// Adds an inode. Durable on return.
    pub(super) fn insert(&self, inode: InodeId) -> Result<(), ChunkError> {
        if self.contains(inode) {
            return Ok(());
        }
        let (word, bit) = place(inode);
        let record: Record = [word, bit, 0];
        self.log.append(&[record])?;
        *self.words.write().entry(word).or_insert(0) |= bit;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_disk::MemoryDisk;

    #[test]
    fn a_tombstone_survives_a_loss_of_power() {
        let disk = MemoryDisk::default();
        let tombstones = Tombstones::open(Arc::new(disk.clone()), false).unwrap();
        for inode in [1, 63, 64, 1 << 40] {
            tombstones.insert(InodeId(inode)).unwrap();
        }
        disk.crash(None);
        let tombstones = Tombstones::open(Arc::new(disk), true).unwrap();
        for inode in [1, 63, 64, 1 << 40] {
            assert!(tombstones.contains(InodeId(inode)));
            assert!(!tombstones.contains(InodeId(inode + 1)) || inode == 63);
        }
    }
}
