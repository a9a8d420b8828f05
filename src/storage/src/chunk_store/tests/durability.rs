//! Number of syncs per call, and which calls wait for them.

use super::*;

/// Returns a store with a large file, without unsynced changes or intents.
fn with_large_file(disk: &MemoryDisk) -> ChunkStore {
    let store = open(disk);
    for part in 0..64 {
        store.write(OBJECT, part << 20, &pattern(1 << 20, part), None, &[mark(1, 0)]).unwrap();
    }
    store.sync(OBJECT).unwrap();
    store.maintain().unwrap();
    store.maintain().unwrap();
    store
}

/// Returns the numbers of a row in the budgets page: syncs, and how many run one after the other.
fn promised(row: &str) -> (u64, u64) {
    let page = include_str!("../../../../../docs/reference/budgets.md");
    let line = page.lines().find(|line| line.starts_with(&format!("| {row} |")));
    let line = line.unwrap_or_else(|| panic!("the page has no row '{row}'"));
    let cells: Vec<&str> = line.split('|').map(str::trim).collect();
    let [.., syncs, waits, ""] = cells[..] else { panic!("two numbers end the row: {line}") };
    (syncs.parse().unwrap(), waits.parse().unwrap())
}

fn assert_costs(disk: &MemoryDisk, row: &str, calls: u64, mut call: impl FnMut(u64)) {
    let (syncs, waits) = (disk.syncs(), disk.sync_waits());
    (0..calls).for_each(&mut call);
    let cost = (disk.syncs() - syncs, disk.sync_waits() - waits);
    let (syncs, waits) = promised(row);
    assert_eq!(cost, (syncs * calls, waits * calls), "{row}: {calls} calls");
}

#[test]
fn an_fsync_costs_the_synced_writes_that_the_page_says() {
    let disk = MemoryDisk::default();
    let store = with_large_file(&disk);
    let marks = [mark(1, 0)];
    let data = pattern(2 * BLOCK_BYTES, 1);
    let overwrite = |number: u64| {
        let block = ministry_types::placement::mix(number) % (64 << 8);
        store.write(OBJECT, block * BLOCK, &data[..BLOCK_BYTES], None, &marks).unwrap();
        store.sync(OBJECT).unwrap();
    };
    assert_costs(&disk, "4 KiB over a file at rest, fsync", 1, overwrite);
    // Until the intents cover the neighbouring regions.
    (1..10).for_each(overwrite);
    assert_costs(&disk, "4 KiB over any part of a file in use, fsync", 500, overwrite);
    let create = |number: u64| {
        let inode = object(0x5_0000 + number);
        store.write(inode, 0, &data, None, &marks).unwrap();
        store.sync(inode).unwrap();
    };
    create(0);
    assert_costs(&disk, "first of 256 new files, fsync", 1, |_| create(256));
    let next = |number| create(257 + number);
    assert_costs(&disk, "new file, fsync", 255, next);
    store.maintain().unwrap();
    assert_costs(&disk, "maintenance, every three seconds", 1, |_| store.maintain().unwrap());
}

#[test]
fn no_read_or_write_syncs_what_others_have_written() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(BLOCK_BYTES, 1);
    store.write(object(1), 0, &data, None, &[]).unwrap();
    let syncs = disk.syncs();
    // Many more files than may be open, in one folder and without a sync.
    for inode in (2..200).map(object) {
        store.write(inode, 0, &data, None, &[]).unwrap();
        store.read(object(1), 0, 10, &[]).unwrap();
    }
    assert_eq!(disk.syncs(), syncs);
    // A file that was closed without a sync can still be synced.
    store.sync(object(7)).unwrap();
    disk.crash(None);
    assert_eq!(open(&disk).read(object(7), 0, BLOCK_BYTES, &[]).unwrap().data, data);
}

#[test]
fn a_failed_write_back_of_closed_files_is_noticed_by_their_sync() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    for inode in (1..20).map(object) {
        store.write(inode, 0, b"bytes", None, &[]).unwrap();
    }
    disk.fail_write_back();
    assert!(matches!(store.sync(object(1)), Err(ChunkError::Fatal(_))));
}

#[test]
fn reads_go_on_while_a_cut_waits_for_a_sync() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    store.write(OBJECT, 0, b"bytes", None, &[]).unwrap();
    disk.hold_syncs(true);
    std::thread::scope(|scope| {
        let syncing = scope.spawn(|| store.sync(OBJECT));
        disk.wait_for_held_syncs(1);
        let cutting = scope.spawn(|| store.write(OBJECT, 9, b"more", None, &[mark(1, 2)]));
        for _ in 0..1000 {
            assert_eq!(store.read(OBJECT, 0, 5, &[]).unwrap().data[..], *b"bytes");
            std::thread::yield_now();
        }
        assert!(!cutting.is_finished());
        disk.hold_syncs(false);
        syncing.join().unwrap().unwrap();
        cutting.join().unwrap().unwrap();
    });
    let now = store.read(OBJECT, 0, 13, &[mark(1, 2)]).unwrap().data;
    assert_eq!(now[..], *b"by\0\0\0\0\0\0\0more");
}

#[test]
fn files_are_made_while_a_folder_of_others_waits_for_its_sync() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let write = |inode| store.write(object(inode), 0, b"bytes", None, &[]);
    write(1).unwrap();
    disk.hold_syncs(true);
    std::thread::scope(|scope| {
        let elsewhere = scope.spawn(|| write(0x1_0000));
        disk.wait_for_held_syncs(1);
        write(2).unwrap();
        disk.hold_syncs(false);
        elsewhere.join().unwrap().unwrap();
    });
}

#[test]
fn a_process_that_follows_a_failed_write_back_writes_everything_again() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(3 * BLOCK_BYTES, 5);
    store.write(OBJECT, 0, &data, None, &[]).unwrap();
    // The process is killed. The kernel then fails to write its pages, and reports this once.
    drop(store);
    disk.fail_write_back();
    let store = open(&disk);
    store.sync(OBJECT).unwrap();
    disk.crash(None);
    assert_eq!(read(&open(&disk), 0, data.len()), data);
}

#[test]
fn recovery_from_a_failed_sync_needs_no_space_for_holes() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(BLOCK_BYTES, 1);
    let offsets = [0, REGION_BYTES - BLOCK, 3 * REGION_BYTES];
    for offset in offsets {
        store.write(OBJECT, offset, &data, None, &[]).unwrap();
    }
    disk.fail_syncs_after(0);
    assert!(matches!(store.sync(OBJECT), Err(ChunkError::Fatal(_))));
    drop(store);
    disk.fail_syncs_after(u64::MAX);
    let Usage { total, free, .. } = disk.usage().unwrap();
    // One block is for the new copies of the logs.
    disk.set_capacity(Some(total - free + BLOCK));
    drop(open(&disk));
    disk.crash(None);
    let store = open(&disk);
    for offset in offsets {
        assert_eq!(read(&store, offset, BLOCK_BYTES), data);
    }
}
