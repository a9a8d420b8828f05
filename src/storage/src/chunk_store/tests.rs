//! Compares the chunk store with a vector of bytes, with crashes, damage, truncations and full
//! disks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ministry_types::limits::BLOCK_BYTES;
use ministry_types::{Incarnation, InodeId, ObjectId, ShardId, SpaceChange, TruncateMark};

use super::checksums::parts;
use super::object::object_path;
use super::*;
use crate::disk::{Disk, RealDisk};
use crate::memory_disk::MemoryDisk;

mod against_model;
mod bad_disk;
mod durability;
mod levelling;
mod returning_member;
mod shadows;
mod space;

const INODE: InodeId = InodeId(0x1_0203);
const OBJECT: ObjectId = ObjectId { inode: INODE, shard: ShardId(5) };
const OPTIONS: ChunkStoreOptions =
    ChunkStoreOptions { open_objects_max: 4, process: Incarnation(1) };

/// Returns the object of an inode in group 0.
fn object(inode: u64) -> ObjectId {
    ObjectId { inode: InodeId(inode), shard: ShardId(0) }
}

/// Returns all objects that have files.
fn listed(store: &ChunkStore) -> Vec<ObjectId> {
    let mut found = Vec::new();
    let mut next = Some(0);
    while let Some(listed) = next.and_then(|folder| store.list(folder, |_| true).unwrap()) {
        found.extend(listed.objects);
        next = listed.folder.checked_add(1);
    }
    found
}

fn open(disk: &MemoryDisk) -> ChunkStore {
    ChunkStore::open(Arc::new(disk.clone()), OPTIONS).unwrap()
}

fn mark(sequence: u64, size: u64) -> TruncateMark {
    TruncateMark { sequence, size }
}

fn pattern(length: usize, seed: u64) -> Vec<u8> {
    (0..length as u64)
        .map(|i| (ministry_types::placement::mix(seed ^ (i / 8)) >> 3) as u8)
        .collect()
}

fn crcs(offset: u64, data: &[u8]) -> Vec<u32> {
    parts(offset, data).map(crc32c::crc32c).collect()
}

fn read(store: &ChunkStore, offset: u64, length: usize) -> Vec<u8> {
    let out = store.read(OBJECT, offset, length, &[]).unwrap();
    assert_eq!(out.checksums, crcs(offset, &out.data));
    out.data.to_vec()
}

#[test]
fn bytes_read_back_with_zeros_in_holes_and_behind_the_end() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(10_000, 1);
    let written =
        store.write(OBJECT, 5_000_000, &data, Some(&crcs(5_000_000, &data)), &[]).unwrap();
    assert_eq!(written.newly_allocated, 4 * BLOCK);
    let mut wanted = vec![0; 100];
    wanted.extend(&data);
    wanted.extend([0; 200]);
    assert_eq!(read(&store, 5_000_000 - 100, 10_300), wanted);
    assert_eq!(read(&store, 0, 8192), vec![0; 8192]);
    let nothing = store.read(object(99), 3, 5000, &[]).unwrap();
    assert_eq!(nothing.data, vec![0; 5000]);
    assert_eq!(nothing.checksums, crcs(3, &nothing.data));
    assert!(store.read(OBJECT, 7, 0, &[]).unwrap().data.is_empty());
}

#[test]
fn wrong_checksums_of_the_sender_are_refused_and_nothing_is_written() {
    let store = open(&MemoryDisk::default());
    let data = pattern(9000, 2);
    let mut wrong = crcs(100, &data);
    wrong[2] ^= 1;
    let refused = store.write(OBJECT, 100, &data, Some(&wrong), &[]);
    assert_eq!(refused, Err(ChunkError::ChecksumMismatch));
    let refused = store.write(OBJECT, 100, &data, Some(&wrong[..2]), &[]);
    assert_eq!(refused, Err(ChunkError::ChecksumMismatch));
    assert_eq!(read(&store, 0, 12_000), vec![0; 12_000]);
}

#[test]
fn a_flipped_bit_on_the_disk_is_never_served() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(5 * BLOCK_BYTES, 3);
    store.write(OBJECT, 0, &data, None, &[]).unwrap();
    // Damage a byte of a block, a byte of a checksum, and a byte in a hole.
    store.write(OBJECT, 20 * BLOCK, &[1], None, &[]).unwrap();
    let path = object_path(OBJECT);
    assert!(disk.damage(&format!("{path}.data"), 2 * BLOCK + 77, 4));
    assert!(disk.damage(&format!("{path}.sum"), 4096 + 4 * 4, 4));
    assert!(disk.damage(&format!("{path}.data"), 10 * BLOCK, 4));
    for (offset, block) in [(2 * BLOCK + 5, 2), (4 * BLOCK, 4), (10 * BLOCK, 10), (0, 2)] {
        let error = store.read(OBJECT, offset, 4 * BLOCK_BYTES, &[]).unwrap_err();
        assert_eq!(error, ChunkError::Damaged { block });
    }
    assert_eq!(read(&store, 0, 2 * BLOCK_BYTES), data[..2 * BLOCK_BYTES]);
    // A partial write to a damaged block fails, because it would give the block a valid checksum.
    let error = store.write(OBJECT, 2 * BLOCK, &[1, 2, 3], None, &[]).unwrap_err();
    assert_eq!(error, ChunkError::Damaged { block: 2 });
    // A whole block from a replica repairs it.
    let good = &data[2 * BLOCK_BYTES..3 * BLOCK_BYTES];
    store.write(OBJECT, 2 * BLOCK, good, None, &[]).unwrap();
    assert_eq!(read(&store, 2 * BLOCK, BLOCK_BYTES), good);
}

#[test]
fn a_cut_is_made_first_and_older_senders_are_refused() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(20_000, 4);
    store.write(OBJECT, 0, &data, None, &[]).unwrap();
    store.truncate(OBJECT, &[mark(1, 5_000), mark(2, 9_000)]).unwrap();
    disk.crash(None);
    let store = open(&disk);
    let stale = Err(ChunkError::StaleTruncate { current: 2 });
    assert_eq!(store.write(OBJECT, 0, b"x", None, &[mark(1, 5_000)]).map(|_| ()), stale);
    assert_eq!(store.read(OBJECT, 0, 10, &[]).map(|_| ()), stale);
    assert_eq!(store.truncate(OBJECT, &[mark(1, 0)]), stale);
    let marks = [mark(2, 9_000)];
    let out = store.read(OBJECT, 0, 20_000, &marks).unwrap().data;
    assert_eq!(out[..5_000], data[..5_000]);
    assert!(out[5_000..].iter().all(|byte| *byte == 0));
    // After the truncation, a longer file has zeros there, even in the truncated block.
    store.write(OBJECT, 9_999, b"end", None, &[mark(2, 9_000), mark(3, 100)]).unwrap();
    let out = store.read(OBJECT, 0, 10_002, &[mark(3, 100)]).unwrap().data;
    assert_eq!(out[..100], data[..100]);
    assert!(out[100..9_999].iter().all(|byte| *byte == 0));
    assert_eq!(&out[9_999..], b"end");
}

#[test]
fn a_cut_of_nothing_is_remembered() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    store.truncate(OBJECT, &[mark(7, 100)]).unwrap();
    disk.crash(None);
    let store = open(&disk);
    let refused = store.write(OBJECT, 0, b"late", None, &[mark(6, 0)]);
    assert_eq!(refused, Err(ChunkError::StaleTruncate { current: 7 }));
}

#[test]
fn a_synced_write_behind_a_cut_is_not_cut_again_after_a_crash() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let marks = [mark(1, 0)];
    store.write(OBJECT, 0, b"kept", None, &marks).unwrap();
    store.sync(OBJECT).unwrap();
    disk.crash(None);
    let out = open(&disk).read(OBJECT, 0, 4, &marks).unwrap();
    assert_eq!(&out.data[..], b"kept");
}

#[test]
fn what_a_killed_process_left_unsynced_is_synced_by_the_next() {
    // A truncation without data. The first process did not sync its sequence and the file names.
    for confirmed_by_read in [false, true] {
        let disk = MemoryDisk::default();
        let marks = [mark(1, 0)];
        let store = open(&disk);
        disk.fail_syncs_after(if confirmed_by_read { 100 } else { 3 });
        if confirmed_by_read {
            store.truncate(OBJECT, &[]).unwrap();
            store.write(OBJECT, 0, b"", None, &marks).unwrap();
        } else {
            assert!(matches!(store.truncate(OBJECT, &marks), Err(ChunkError::Fatal(_))));
        }
        drop(store);
        disk.fail_syncs_after(u64::MAX);
        let store = open(&disk);
        assert_eq!(store.read(OBJECT, 0, 4, &marks).unwrap().data[..], [0; 4]);
        store.write(OBJECT, 0, b"kept", None, &marks).unwrap();
        store.sync(OBJECT).unwrap();
        disk.crash(None);
        let out = open(&disk).read(OBJECT, 0, 4, &marks).unwrap();
        assert_eq!(&out.data[..], b"kept");
    }
}

#[test]
fn a_purge_of_many_objects_syncs_the_tombstones_and_each_folder_once() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let ids: Vec<ObjectId> = (0..2 * FOLDER_INODES).step_by(16).map(object).collect();
    for id in &ids {
        store.write(*id, 0, b"data", None, &[]).unwrap();
    }
    store.flush().unwrap();
    let before = disk.syncs();
    store.purge_all(&ids[1..]).unwrap();
    assert_eq!(disk.syncs() - before, 3);
    disk.crash(None);
    let store = open(&disk);
    assert_eq!(listed(&store), ids[..1]);
    assert!(ids[1..].iter().all(|id| store.is_purged(id.inode)));
}

#[test]
fn a_purge_is_for_good() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    store.write(OBJECT, 0, &pattern(9000, 5), None, &[]).unwrap();
    store.purge(OBJECT).unwrap();
    store.purge(OBJECT).unwrap();
    disk.crash(None);
    let store = open(&disk);
    assert_eq!(store.write(OBJECT, 0, b"late", None, &[]), Err(ChunkError::Purged));
    assert_eq!(store.read(OBJECT, 0, 1, &[]), Err(ChunkError::Purged));
    assert_eq!(store.truncate(OBJECT, &[mark(1, 0)]), Err(ChunkError::Purged));
    assert_eq!(store.sync(OBJECT), Err(ChunkError::Purged));
    store.purge(OBJECT).unwrap();
    assert!(store.is_purged(INODE));
    assert_eq!(listed(&store), []);
    let folder = object_path(OBJECT).rsplit_once('/').unwrap().0.to_owned();
    assert!(disk.list(&folder).unwrap().is_empty());
}

#[test]
fn allocation_counts_blocks_with_data_and_follows_writes_and_cuts() {
    let store = open(&MemoryDisk::default());
    let chunk_bytes = 1 << 20;
    let chunk = |number| store.allocated(OBJECT, number, chunk_bytes).unwrap();
    assert_eq!(chunk(0), 0);
    store.write(OBJECT, 0, &pattern(BLOCK_BYTES + 1, 6), None, &[]).unwrap();
    assert_eq!((chunk(0), chunk(1)), (2 * BLOCK, 0));
    store.write(OBJECT, chunk_bytes - 1, &[1, 2], None, &[]).unwrap();
    store.write(OBJECT, 0, &[3; 100], None, &[]).unwrap();
    assert_eq!((chunk(0), chunk(1)), (3 * BLOCK, BLOCK));
    store.truncate(OBJECT, &[mark(1, BLOCK)]).unwrap();
    assert_eq!((chunk(0), chunk(1)), (BLOCK, 0));
    assert!(matches!(store.allocated(OBJECT, 0, 1000), Err(ChunkError::Invalid(_))));
}

#[test]
fn what_was_synced_survives_and_maintenance_leaves_nothing_to_recover() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let data = pattern(3 << 20, 7);
    store.write(OBJECT, 0, &data, None, &[]).unwrap();
    store.sync(OBJECT).unwrap();
    disk.crash(None);
    let store = open(&disk);
    assert!(!store.uncertain().is_empty());
    assert_eq!(read(&store, 0, data.len()), data);
    store.write(OBJECT, 1 << 20, b"new", None, &[]).unwrap();
    store.maintain().unwrap();
    store.maintain().unwrap();
    disk.crash(None);
    let store = open(&disk);
    assert!(store.uncertain().is_empty());
    assert_eq!(read(&store, 1 << 20, 3), b"new");
    store.write(OBJECT, 0, b"last", None, &[]).unwrap();
    store.close().unwrap();
    disk.crash(None);
    let store = open(&disk);
    assert!(store.uncertain().is_empty());
    assert_eq!(read(&store, 0, 4), b"last");
}

#[test]
fn kept_regions_are_known_to_the_next_process_until_they_are_given_up() {
    const FEW: Range<u64> = 40..60;
    let disk = MemoryDisk::default();
    let kept = UncertainRegions {
        objects: vec![(object(3), 5 << 20..6 << 20), (object(9), 0..u64::MAX)],
        inodes: Vec::from([FEW]),
    };
    let mut store = open(&disk);
    store.write(object(3), 5 << 20, b"written", None, &[]).unwrap();
    for round in 0..6 {
        store.keep(kept.clone());
        match round % 3 {
            0 => store.close().unwrap(),
            1 => (0..4).for_each(|_| store.maintain().unwrap()),
            // The process is killed at once, and has kept nothing itself.
            _ => {}
        }
        disk.crash(None);
        store = open(&disk);
        let found = store.uncertain();
        let has = |(object, bytes): &(ObjectId, Range<u64>)| {
            let mut objects = found.objects.iter();
            objects
                .any(|(id, all)| id == object && all.start <= bytes.start && bytes.end <= all.end)
        };
        assert!(kept.objects.iter().all(has) && found.inodes.contains(&FEW), "{found:?}");
    }
    store.close().unwrap();
    assert!(open(&disk).uncertain().is_empty());
}

#[test]
fn damage_outside_the_regions_being_written_is_noticed_also_after_a_crash() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    store.write(OBJECT, 0, &pattern(3 << 20, 8), None, &[]).unwrap();
    store.close().unwrap();
    let store = open(&disk);
    store.write(OBJECT, 0, b"x", None, &[]).unwrap();
    assert!(disk.damage(&format!("{}.data", object_path(OBJECT)), 2 << 20, 1));
    disk.crash(Some(1));
    let error = open(&disk).read(OBJECT, 2 << 20, 10, &[]).unwrap_err();
    assert_eq!(error, ChunkError::Damaged { block: (2 << 20) / BLOCK });
}

#[test]
fn a_failed_sync_is_fatal_wherever_it_happens_and_is_never_tried_again() {
    let data = pattern(9000, 9);
    let work = |store: &ChunkStore| -> Result<(), ChunkError> {
        store.write(OBJECT, 0, &data, None, &[])?;
        store.sync(OBJECT)?;
        store.write(OBJECT, 2 << 20, &data, None, &[mark(1, 5_000)])?;
        store.truncate(OBJECT, &[mark(2, 3_000)])?;
        store.maintain()?;
        store.maintain()?;
        store.purge(OBJECT)
    };
    let mut failed = 0;
    for count in 0..40 {
        let disk = MemoryDisk::default();
        let store = open(&disk);
        disk.fail_syncs_after(count);
        let Err(error) = work(&store) else { continue };
        assert!(matches!(error, ChunkError::Fatal(_)), "{error}");
        failed += 1;
        let syncs = disk.syncs();
        assert_eq!(store.write(OBJECT, 0, &data, None, &[]), Err(error.clone()));
        assert_eq!(store.sync(OBJECT), Err(error.clone()));
        assert_eq!(store.maintain(), Err(error));
        assert_eq!(disk.syncs(), syncs);
    }
    assert!(failed >= 12, "only {failed} syncs were reached");
}

#[test]
fn a_failed_device_is_fatal_and_a_lack_of_descriptors_is_not() {
    for (errno, is_fatal) in [(libc::EIO, true), (libc::EROFS, true), (libc::EMFILE, false)] {
        let disk = MemoryDisk::default();
        let store = open(&disk);
        disk.fail_opens(Some(errno));
        let error = store.write(OBJECT, 0, b"data", None, &[]).unwrap_err();
        assert_eq!(matches!(error, ChunkError::Fatal(_)), is_fatal, "{error}");
        disk.fail_opens(None);
        assert_eq!(store.write(OBJECT, 0, b"data", None, &[]).is_err(), is_fatal);
    }
}

#[test]
fn a_full_disk_refuses_writes_and_leaves_what_was_there() {
    for room in 0..12u64 {
        let disk = MemoryDisk::default();
        let store = open(&disk);
        let data = pattern(6 * BLOCK_BYTES, 10);
        store.write(OBJECT, 0, &data, None, &[]).unwrap();
        let taken = (1 << 40) - disk.usage().unwrap().free;
        disk.set_capacity(Some(taken + room * BLOCK));
        let more = pattern(8 * BLOCK_BYTES + 100, 11);
        let offset = 5 * BLOCK + 1000;
        let result = store.write(OBJECT, offset, &more, None, &[]);
        // Each byte is old or new, and matches its checksum.
        let mut new = data.clone();
        new.truncate(offset as usize);
        new.extend(&more);
        let mut old = data.clone();
        old.resize(new.len(), 0);
        let now = read(&store, 0, new.len());
        match result {
            Ok(_) => assert_eq!(now, new),
            Err(error) => assert_eq!(error, ChunkError::NoSpace),
        }
        let bytes = now.iter().zip(&old).zip(&new);
        assert!(bytes.clone().all(|((now, old), new)| now == old || now == new));
        disk.set_capacity(None);
        store.write(OBJECT, offset, &more, None, &[]).unwrap();
        assert_eq!(read(&store, 0, new.len()), new);
    }
}

#[test]
fn many_inodes_share_few_open_files_and_none_loses_its_sync() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    for number in 0..50 {
        store.write(object(number), 0, &pattern(5000, number), None, &[]).unwrap();
    }
    for number in 0..50 {
        store.sync(object(number)).unwrap();
    }
    disk.crash(None);
    let store = open(&disk);
    for number in 0..50 {
        let out = store.read(object(number), 0, 5000, &[]).unwrap();
        assert_eq!(out.data, pattern(5000, number));
    }
    assert_eq!(listed(&store), (0..50).map(object).collect::<Vec<_>>());
}

#[test]
fn an_unreadable_header_does_not_harm_other_inodes() {
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let write = |number| store.write(object(number), 0, &pattern(5000, number), None, &[]);
    // Not synced, and no longer open when it is damaged.
    (0..10).for_each(|number| _ = write(number).unwrap());
    let sums = format!("{}.sum", object_path(object(0)));
    disk.open(&sums, false).unwrap().unwrap().write_at(&[0xff; BLOCK_BYTES], 0).unwrap();
    for number in 1..50 {
        assert!(matches!(store.read(object(0), 0, 1, &[]), Err(ChunkError::Damaged { .. })));
        write(number).unwrap();
        store.sync(object(number)).unwrap();
        assert_eq!(store.read(object(number), 0, 5000, &[]).unwrap().data, pattern(5000, number));
    }
}

#[test]
fn threads_at_work_on_one_inode_and_maintenance_leave_whole_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(RealDisk::new(folder.path()));
    let store = ChunkStore::open(disk.clone(), OPTIONS).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..4u64 {
            let store = &store;
            scope.spawn(move || {
                for round in 0..60 {
                    let offset = (round % 20) * 100_000 + thread * 1_000;
                    let data = vec![thread as u8 + 1; 1_000];
                    store.write(OBJECT, offset, &data, None, &[]).unwrap();
                    store.read(OBJECT, offset, 50_000, &[]).unwrap();
                    store.write(object(1_000 + round), 0, &data, None, &[]).unwrap();
                    if round % 8 == 0 {
                        store.sync(OBJECT).unwrap();
                        store.maintain().unwrap();
                    }
                }
            });
        }
    });
    for round in 0..20 {
        let data = read(&store, round * 100_000, 4_000);
        let wanted: Vec<u8> = (1..=4).flat_map(|thread| [thread; 1_000]).collect();
        assert_eq!(data, wanted);
    }
    drop(store);
    // The process ended without `close`, so the intents and the data are still there.
    let store = ChunkStore::open(disk, OPTIONS).unwrap();
    assert!(!store.uncertain().is_empty());
    assert_eq!(read(&store, 0, 1_000), [1; 1_000]);
    store.close().unwrap();
    assert!(store.usage().unwrap().total > 0);
}

#[test]
fn nonsense_is_refused() {
    let store = open(&MemoryDisk::default());
    let invalid = |result: Result<(), ChunkError>| matches!(result, Err(ChunkError::Invalid(_)));
    assert!(invalid(store.write(OBJECT, u64::MAX, b"xx", None, &[]).map(|_| ())));
    assert!(invalid(store.read(OBJECT, i64::MAX as u64, 1, &[]).map(|_| ())));
    assert!(invalid(store.read(OBJECT, 0, 1 << 30, &[]).map(|_| ())));
}

#[test]
fn only_the_former_content_is_confirmed_as_a_copy_of_a_damaged_block() {
    let disk = MemoryDisk::default();
    let (store, path) = (open(&disk), object_path(OBJECT));
    let (data, other, zeros) =
        (pattern(BLOCK_BYTES, 3), pattern(BLOCK_BYTES, 4), vec![0; BLOCK_BYTES]);
    for block in [0, 1, 2, 4] {
        store.write(OBJECT, block * BLOCK, &data, None, &[]).unwrap();
    }
    // A bit of data, a bit of a checksum, a whole checksum, and a bit in a hole.
    assert!(disk.damage(&format!("{path}.data"), 77, 4));
    assert!(disk.damage(&format!("{path}.sum"), 4096 + 4, 4));
    let lost = store.stored_checksum(OBJECT, 2).unwrap().to_le_bytes();
    assert!((0..).zip(lost).all(|(at, byte)| disk.damage(
        &format!("{path}.sum"),
        4096 + 8 + at,
        byte
    )));
    assert!(disk.damage(&format!("{path}.data"), 3 * BLOCK, 4));
    assert_eq!(store.stored_checksum(OBJECT, 2).unwrap(), 0);
    let confirmed =
        |block| [&data, &other, &zeros].map(|copy| store.is_original(OBJECT, block, copy).unwrap());
    assert_eq!([0, 1].map(confirmed), [[true, false, false]; 2]);
    assert_eq!([2, 3].map(confirmed), [[false; 3], [false, false, true]]);
    assert!(disk.damage(&format!("{path}.data"), BLOCK + 77, 4));
    assert_eq!(confirmed(1), [true, false, false], "both its data and its checksum are damaged");

    for checksum in [store.stored_checksum(OBJECT, 4).unwrap(), crc32c::crc32c(&other)] {
        store.spoil(OBJECT, 4, checksum).unwrap();
        assert!(matches!(
            store.read(OBJECT, 4 * BLOCK, 1, &[]),
            Err(ChunkError::Damaged { block: 4 })
        ));
    }
    assert_eq!(confirmed(4), [false, true, false], "the checksum of the master is kept");

    store.truncate(OBJECT, &[TruncateMark { sequence: 1, size: 100 }]).unwrap();
    assert_eq!(confirmed(0), [false; 3], "truncated bytes must not come back");
}
