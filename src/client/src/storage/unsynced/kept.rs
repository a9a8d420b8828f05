//! Copies the records of unsynced changes to memory that outlives the process of a mount.
//!
//! A running mount hands these words to its next program, so a change of the layout needs a conversion.

use std::sync::atomic::{AtomicU64, Ordering};

use ministry_types::{Epoch, GroupRange, InodeId, ObjectId, ShardId};

use super::RECORDS_MAX;

/// The number of slots that were ever used, and the oldest verifier of the records of whole groups.
const HEAD_WORDS: usize = 2;
/// A slot has a verifier, an inode, a shard and the range of a group.
const SLOT_WORDS: usize = 4;
/// Size of the memory.
pub const UNSYNCED_WORDS: usize = HEAD_WORDS + RECORDS_MAX * SLOT_WORDS;

/// Stores one more than the verifier, so that fresh memory has none.
fn store(word: &AtomicU64, verifier: Option<Epoch>) {
    word.store(verifier.map_or(0, |verifier| verifier.0.saturating_add(1)), Ordering::Release);
}

fn load(word: &AtomicU64) -> Option<Epoch> {
    word.load(Ordering::Acquire).checked_sub(1).map(Epoch)
}

/// The place of the record of one object. It is free if it has no verifier.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot(&'static [AtomicU64; SLOT_WORDS]);

impl Slot {
    pub fn set_verifier(self, verifier: Epoch) {
        store(&self.0[0], Some(verifier));
    }

    pub fn read(self) -> Option<(ObjectId, GroupRange, Epoch)> {
        let [_, inode, shard, range] = self.0.each_ref().map(|word| word.load(Ordering::Acquire));
        let (inode, shard) = (InodeId(inode), ShardId(shard as u32));
        let group = GroupRange { shard, first: (range >> 32) as u32, last: range as u32 };
        Some((ObjectId { inode, shard }, group, load(&self.0[0])?))
    }
}

/// The memory for all records.
#[derive(Debug)]
pub(super) struct KeptRecords {
    used: &'static AtomicU64,
    of_groups: &'static AtomicU64,
    slots: &'static [[AtomicU64; SLOT_WORDS]],
    free: Vec<Slot>,
}

impl KeptRecords {
    /// Also returns the slots that an earlier process has left filled.
    pub fn new(words: &'static [AtomicU64]) -> (KeptRecords, Vec<Slot>) {
        let (used, of_groups) = (&words[0], &words[1]);
        let slots = words[HEAD_WORDS..UNSYNCED_WORDS].as_chunks().0;
        let ever_used = slots.iter().take(used.load(Ordering::Acquire) as usize).map(Slot);
        let (filled, free) = ever_used.partition(|slot| slot.read().is_some());
        (KeptRecords { used, of_groups, slots, free }, filled)
    }

    /// Takes a slot. At most [`RECORDS_MAX`] may be taken.
    pub fn fill(&mut self, inode: InodeId, group: GroupRange, verifier: Epoch) -> Slot {
        let unused = || Slot(&self.slots[self.used.fetch_add(1, Ordering::AcqRel) as usize]);
        let slot = self.free.pop().unwrap_or_else(unused);
        let range = u64::from(group.first) << 32 | u64::from(group.last);
        for (word, value) in slot.0[1..].iter().zip([inode.0, group.shard.0.into(), range]) {
            word.store(value, Ordering::Release);
        }
        // The verifier comes last, because it makes the slot valid.
        slot.set_verifier(verifier);
        slot
    }

    pub fn release(&mut self, slot: Slot) {
        store(&slot.0[0], None);
        self.free.push(slot);
    }

    /// Returns the oldest verifier of the changes that are recorded only by their group. `None`: there are none.
    pub fn of_groups(&self) -> Option<Epoch> {
        load(self.of_groups)
    }

    pub fn set_of_groups(&self, verifier: Option<Epoch>) {
        store(self.of_groups, verifier);
    }
}
