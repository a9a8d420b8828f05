//! The files of a chunk store: objects, checksums, intents, tombstones, processes, scrub state, shadows, generations.

use std::path::Path;
use std::sync::Arc;

use ministry_storage::chunk_store::ScrubState;
use ministry_storage::{ChunkError, ChunkStore, ChunkStoreOptions, RealDisk};
use ministry_tests::{Program, sandbox};
use ministry_types::shadows::Shadow;
use ministry_types::{Incarnation, InodeId, ObjectId, ShardId, Timestamp, TruncateMark};

use crate::release::Release;

const KEPT: ObjectId = ObjectId { inode: InodeId(0x0123_4567_89ab), shard: ShardId(17) };
const PURGED: ObjectId = ObjectId { inode: InodeId(70_001), shard: ShardId(3) };
const SPOILED: ObjectId = ObjectId { inode: InodeId(900_002), shard: ShardId(64) };
const UNSYNCED: ObjectId = ObjectId { inode: InodeId(5_000_003), shard: ShardId(5) };
const MARKS: &[TruncateMark] = &[TruncateMark { sequence: 1 << 60, size: 15_000 }];
const SCRUB: ScrubState =
    ScrubState { verified: Timestamp(1 << 59), running: Some((Timestamp(1 << 60), 300)) };
const SHADOW: Shadow = Shadow { sequence: 1 << 61, slot: 700, end: 20_000 };

fn open(folder: &Path, process: u64) -> ChunkStore {
    let options = ChunkStoreOptions::new(Incarnation(process));
    ChunkStore::open(Arc::new(RealDisk::new(folder)), options).unwrap()
}

/// One process closes the store, and the next does not.
fn fill(folder: &Path) {
    let store = open(folder, 11);
    for object in [KEPT, PURGED, SPOILED] {
        store.write(object, 5_000, &[7; 20_000], None, &[]).unwrap();
    }
    store.truncate(KEPT, MARKS).unwrap();
    store.purge(PURGED).unwrap();
    store.spoil(SPOILED, 2, 0x1234_5678).unwrap();
    store.set_scrub_state(SCRUB).unwrap();
    store.close().unwrap();
    drop(store);
    let store = open(folder, 12);
    store.write(KEPT, 6_000, &[7; 10], None, MARKS).unwrap();
    store.write(UNSYNCED, 0, b"unsynced", None, &[]).unwrap();
}

/// Adds what is stored from feature level 3 on.
fn fill_shadows(folder: &Path) {
    let store = open(folder, 21);
    store.witness(Incarnation(99), 1 << 40);
    store.advance().unwrap();
    store.write(KEPT, 0, &[7; 20_000], None, &[]).unwrap();
    store.fence(KEPT, &[SHADOW.mark()]).unwrap();
    store.save(KEPT.shadow(SHADOW.slot), 4_096, &[7; 4_096], &[SHADOW.own_mark()]).unwrap();
    store.write(KEPT, 5_000, &[8; 10], None, &[SHADOW.mark()]).unwrap();
    store.close().unwrap();
}

#[test]
fn shadows_and_generations_keep_their_files_and_their_meaning() {
    let now = sandbox::folder();
    fill_shadows(now.path());
    for release in Release::with_snapshots() {
        let old = release.unpack("shadow-store");
        Program::new("diff").arg("-r").args([old.path(), now.path()]).ok();
        let (store, shadow) = (open(old.path(), 22), KEPT.shadow(SHADOW.slot));
        assert_eq!(store.shadow_with(shadow, 0..1).unwrap(), None);
        assert_eq!(store.shadow_with(shadow, 1..2).unwrap(), Some(SHADOW.sequence));
        assert!(store.read(shadow, 5_000, 10, &[SHADOW.own_mark()]).unwrap().data == [7; 10][..]);
        assert!(store.read(KEPT, 5_000, 10, &[SHADOW.mark()]).unwrap().data == [8; 10][..]);
        let history = store.history();
        assert!(history.processes[0].0 == Incarnation(21) && history.processes[0].1 > 0);
        assert_eq!(history.witnessed[&Incarnation(99)], 1 << 40);
    }
}

#[test]
fn the_same_calls_write_the_same_files() {
    let now = sandbox::folder();
    fill(now.path());
    for release in Release::all() {
        let old = release.unpack("chunk-store");
        Program::new("diff").arg("-r").args([old.path(), now.path()]).ok();
    }
}

#[test]
fn each_record_keeps_its_meaning() {
    for release in Release::all() {
        let folder = release.unpack("chunk-store");
        let store = open(folder.path(), 13);
        let expected = [[0; 5_000], [7; 5_000], [7; 5_000], [0; 5_000]].concat();
        assert!(store.read(KEPT, 0, 20_000, MARKS).unwrap().data == expected);
        assert!(store.write(KEPT, 0, b"from before the truncation", None, &[]).is_err());
        assert_eq!(store.read(UNSYNCED, 0, 8, &[]).unwrap().data, "unsynced");
        assert!(matches!(store.read(SPOILED, 8192, 1, &[]), Err(ChunkError::Damaged { .. })));
        assert!(store.is_purged(PURGED.inode) && !store.is_purged(KEPT.inode));
        assert_eq!(store.scrub_state(), Some(SCRUB));
        assert_eq!(store.earlier_processes(), [Incarnation(11), Incarnation(12)]);
        assert_eq!(store.closed_by(), Some(Incarnation(11)));
        let uncertain = store.uncertain();
        assert!(uncertain.objects.iter().any(|(id, bytes)| *id == KEPT && bytes.contains(&6_000)));
        assert!(uncertain.inodes.iter().any(|inodes| inodes.contains(&UNSYNCED.inode.0)));
    }
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    let folder = sandbox::folder();
    fill(folder.path());
    Release::next().pack("chunk-store", folder.path(), &["."]);
    let folder = sandbox::folder();
    fill_shadows(folder.path());
    Release::next().pack("shadow-store", folder.path(), &["."]);
}
