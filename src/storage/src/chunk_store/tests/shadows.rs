//! The blocks of shadows.

use ministry_types::shadows::{NOTICE_SIZE, Shadow};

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

#[test]
fn a_prepared_move_leaves_the_data_in_one_place_whenever_power_is_lost() {
    let shadow = Shadow { sequence: 2, slot: 3, end: 8 * BLOCK };
    let marks = [shadow.mark(), mark(3, NOTICE_SIZE), mark(4, 0)];
    let data = pattern(8 * BLOCK_BYTES, 1);
    let read = |store: &ChunkStore, id| store.read_as_is(id, 0, data.len()).unwrap().data;
    let mut states = BTreeSet::new();
    for (syncs, seed) in (0..12).flat_map(|syncs| (0..30).map(move |seed| (syncs, seed))) {
        let disk = MemoryDisk::default();
        let store = open(&disk);
        store.write(OBJECT, 0, &data, None, MARKS).unwrap();
        store.prepare_move(OBJECT, &marks[..2], 4).unwrap();
        disk.fail_syncs_after(syncs);
        let was_cut = store.truncate(OBJECT, &marks).is_ok();
        disk.crash(Some(seed));
        drop(store);
        let store = open(&disk);
        let is_moved = store.describe(OBJECT).unwrap().unwrap().truncate_sequence == 4;
        assert!(is_moved || (!was_cut && read(&store, OBJECT) == data), "{syncs}, {seed}");
        states.insert((was_cut, is_moved));
        store.truncate(OBJECT, &marks).unwrap();
        assert!(is_zero(&read(&store, OBJECT)), "{syncs}, {seed}");
        assert!(read(&store, OBJECT.shadow(3)) == data, "{syncs}, {seed}");
        assert_eq!(store.shadow_with(OBJECT.shadow(3), 0..1).unwrap(), Some(2));
        assert!(disk.list("moves").unwrap().is_empty());
    }
    assert_eq!(states.len(), 3);
}

#[test]
fn a_prepared_move_only_adds_to_the_blocks_that_are_saved() {
    let shadow = Shadow { sequence: 2, slot: 0, end: 8 * BLOCK };
    let marks = [shadow.mark(), mark(3, NOTICE_SIZE), mark(4, 0)];
    let (store, saved) = (open(&MemoryDisk::default()), pattern(BLOCK_BYTES, 2));
    let mut data = pattern(8 * BLOCK_BYTES, 1);
    store.write(OBJECT, 0, &data, None, MARKS).unwrap();
    store.prepare_move(OBJECT, &marks[..2], 4).unwrap();
    store.save(OBJECT.shadow(0), 0, &saved, &[shadow.own_mark()]).unwrap();
    store.truncate(OBJECT, &marks).unwrap();
    data[..BLOCK_BYTES].copy_from_slice(&saved);
    assert!(store.read_as_is(OBJECT.shadow(0), 0, data.len()).unwrap().data == data);
}

#[test]
fn many_moves_leave_most_of_the_reserve() {
    let shadow = Shadow { sequence: 2, slot: 0, end: BLOCK };
    let (disk, marks) = (MemoryDisk::default(), [shadow.mark(), mark(3, NOTICE_SIZE), mark(4, 0)]);
    let store = open(&disk);
    for inode in 0..100 {
        store.write(object(inode), 0, &pattern(BLOCK_BYTES, 1), None, MARKS).unwrap();
    }
    let usage = disk.usage().unwrap();
    disk.set_capacity(Some((usage.total - usage.free) * 10 / 9));
    disk.keep_reserve();
    let movable =
        (0..100).map(object).filter(|id| store.fingerprint(*id, shadow).unwrap().is_some());
    let moved = movable.inspect(|id| {
        store.prepare_move(*id, &marks[..2], 4).unwrap();
        store.truncate(*id, &marks).unwrap();
    });
    assert!(moved.count() > 2);
    let usage = disk.usage().unwrap();
    assert!(usage.available > usage.reserve() / 2, "{usage:?}");
}
