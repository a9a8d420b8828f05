//! The files of a chunk store: objects, checksums, intents, tombstones, processes, scrub state, shadows, generations,
//! prepared moves, fragments and the name of the cluster.

use std::path::Path;
use std::sync::Arc;

use ministry_storage::chunk_store::ScrubState;
use ministry_storage::{ChunkError, ChunkStore, ChunkStoreOptions, FragmentStore, RealDisk};
use ministry_tests::{Program, sandbox};
use ministry_types::cold::SegmentId;
use ministry_types::shadows::{NOTICE_SIZE, Shadow};
use ministry_types::{ClusterId, Incarnation, InodeId, ObjectId, ShardId, Timestamp, TruncateMark};

use crate::release::Release;

const KEPT: ObjectId = ObjectId { inode: InodeId(0x0123_4567_89ab), shard: ShardId(17) };
const PURGED: ObjectId = ObjectId { inode: InodeId(70_001), shard: ShardId(3) };
const SPOILED: ObjectId = ObjectId { inode: InodeId(900_002), shard: ShardId(64) };
const UNSYNCED: ObjectId = ObjectId { inode: InodeId(5_000_003), shard: ShardId(5) };
const MARKS: &[TruncateMark] = &[TruncateMark { sequence: 1 << 60, size: 15_000 }];
const SCRUB: ScrubState =
    ScrubState { verified: Timestamp(1 << 59), running: Some((Timestamp(1 << 60), 300)) };
const SHADOW: Shadow = Shadow { sequence: 1 << 61, slot: 700, end: 20_000 };
/// The cut to zero that moves an object into its shadow.
const CUT: TruncateMark = TruncateMark { sequence: SHADOW.sequence + 2, size: 0 };
const CLUSTER: ClusterId = ClusterId(*b"sixteen bytes id");
const FRAGMENT: (SegmentId, u32) = (SegmentId([0xab; 16]), 5);

type Fill = fn(&Path);
/// The name of each fixture, and the calls that write it.
const STORES: [(&str, Fill); 3] =
    [("chunk-store", fill), ("shadow-store", fill_shadows), ("moving-store", fill_moves)];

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

fn move_marks() -> [TruncateMark; 3] {
    [SHADOW.mark(), TruncateMark { sequence: CUT.sequence - 1, size: NOTICE_SIZE }, CUT]
}

fn fragment_store(folder: &Path) -> FragmentStore {
    FragmentStore::new(Arc::new(RealDisk::new(folder)))
}

/// Adds what is stored from feature level 4 on. The move still waits for its cut.
fn fill_moves(folder: &Path) {
    let store = open(folder, 31);
    store.name_cluster(CLUSTER).unwrap();
    store.write(KEPT, 0, &[7; 20_000], None, &[]).unwrap();
    store.prepare_move(KEPT, &move_marks()[..2], CUT.sequence).unwrap();
    store.close().unwrap();
    fragment_store(folder).write(FRAGMENT, 0, b"fragment", true).unwrap();
}

#[test]
fn prepared_moves_fragments_and_the_name_of_the_cluster_keep_their_meaning() {
    for release in Release::since_level(4) {
        let old = release.unpack("moving-store");
        let (store, shadow) = (open(old.path(), 32), KEPT.shadow(SHADOW.slot));
        assert_eq!(store.cluster(), Some(CLUSTER));
        store.truncate(KEPT, &move_marks()).unwrap();
        assert!(
            store.read(shadow, 0, 20_000, &[SHADOW.own_mark()]).unwrap().data == [7; 20_000][..]
        );
        assert_eq!(fragment_store(old.path()).read(FRAGMENT, 0, 8).unwrap().unwrap(), b"fragment");
    }
}

#[test]
fn shadows_and_generations_keep_their_meaning() {
    for release in Release::since_level(3) {
        let old = release.unpack("shadow-store");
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
fn the_same_calls_write_the_same_files_as_in_the_last_release() {
    for (name, fill) in STORES {
        let (old, now) = (Release::last().unpack(name), sandbox::folder());
        fill(now.path());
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
    for (name, fill) in STORES {
        let folder = sandbox::folder();
        fill(folder.path());
        Release::next().pack(name, folder.path(), &["."]);
    }
}
