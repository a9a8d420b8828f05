//! The blocks of shadows.

use super::*;
use crate::chunk_store::is_zero;

const MARKS: &[TruncateMark] = &[TruncateMark { sequence: 1, size: 0 }];

#[test]
fn a_saved_block_never_changes() {
    let (store, shadow) = (open(&MemoryDisk::default()), OBJECT.shadow(0));
    let (first, mut second) = (pattern(BLOCK_BYTES, 1), pattern(3 * BLOCK_BYTES, 2));
    store.save(shadow, BLOCK, &first, MARKS).unwrap();
    store.save(shadow, 0, &second, MARKS).unwrap();
    second[BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(&first);
    assert!(store.read(shadow, 0, second.len(), MARKS).unwrap().data == second);
}

#[test]
fn a_saved_block_is_whole_or_absent_after_a_loss_of_power() {
    let (shadow, data) = (OBJECT.shadow(0), pattern(8 * BLOCK_BYTES, 1));
    for seed in 0..100 {
        let disk = MemoryDisk::default();
        let store = open(&disk);
        store.save(shadow, 0, &data, MARKS).unwrap();
        disk.crash(Some(seed));
        drop(store);
        let found = open(&disk).read(shadow, 0, data.len(), MARKS).unwrap().data;
        let mut blocks = found.chunks(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES));
        assert!(blocks.all(|(found, saved)| found == saved || is_zero(found)), "seed {seed}");
    }
}
