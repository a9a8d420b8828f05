use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use ministry_types::{InodeId, ObjectId, ShardId, TruncateMark};
use tempfile::TempDir;

use super::Currency::{Current, NotInSync, WentBack};
use super::*;
use crate::chunk_store::object::object_path;
use crate::{ChunkStore, ChunkStoreOptions, RealDisk};

const OBJECT: ObjectId = ObjectId { inode: InodeId(7), shard: ShardId(3) };
/// The file was emptied before it was written.
const MARKS: [TruncateMark; 1] = [TruncateMark { sequence: 1, size: 0 }];
const OLD: u8 = 1;
const NEW: u8 = 2;

/// A store whose object is one block.
struct Store(TempDir);

impl Store {
    fn with(byte: u8) -> Store {
        let folder = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk::new(folder.path()));
        let store = ChunkStore::open(disk, ChunkStoreOptions::new(Incarnation(1))).unwrap();
        store.write(OBJECT, 0, &[byte; BLOCK_BYTES], None, &MARKS).unwrap();
        store.close().unwrap();
        Store(folder)
    }

    fn empty() -> Store {
        Store(tempfile::tempdir().unwrap())
    }

    fn path(&self, ending: &str) -> PathBuf {
        self.0.path().join(object_path(OBJECT)).with_added_extension(ending)
    }

    fn overwritten(self, ending: &str, bytes: &[u8]) -> Store {
        let file = File::options().write(true).open(self.path(ending)).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        self
    }
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// Returns the byte that fills the chosen block, and the doubts.
fn rescue(stores: &[(u8, Currency, &Store)]) -> (u8, Doubts) {
    let replicas = stores.iter().map(|(number, currency, store)| SalvagedReplica {
        node: node(*number),
        currency: *currency,
        object: SalvagedObject::open(store.0.path(), OBJECT, &MARKS),
    });
    let mut doubts = Doubts::default();
    let chunk = SalvagedChunk::new(replicas.collect(), 0..1, &mut doubts);
    let byte = chunk.next_data(0..1).map_or(0, |first| chunk.read(first, 1, &mut doubts).0[100]);
    (byte, Doubts { found_blocks: 0, ..doubts })
}

fn passed_over(number: u8) -> Doubts {
    Doubts { passed_over: [node(number)].into(), ..Doubts::default() }
}

#[test]
fn the_majority_wins_and_a_tie_is_told() {
    let (old, new) = (&Store::with(OLD), &Store::with(NEW));
    assert_eq!(rescue(&[(1, Current, new), (2, Current, new)]), (NEW, Doubts::default()));
    assert_eq!(
        rescue(&[(1, Current, old), (2, Current, new), (3, Current, new)]),
        (NEW, passed_over(1))
    );
    let tie = (OLD, Doubts { disputed_blocks: 1, ..passed_over(2) });
    assert_eq!(rescue(&[(1, Current, old), (2, Current, new)]), tie);
    assert_eq!(rescue(&[(1, Current, old), (1, Current, old), (2, Current, new)]), tie);
    // The data is new, and the checksums are not.
    let torn = &Store::with(OLD).overwritten("data", &[NEW; BLOCK_BYTES]);
    assert_eq!(rescue(&[(1, Current, torn), (2, Current, new)]), (NEW, Doubts::default()));
    let (_, doubts) = rescue(&[(1, Current, old), (2, Current, torn), (3, Current, torn)]);
    assert_eq!(doubts.disputed_blocks, 1);
}

#[test]
fn an_older_store_has_no_vote() {
    let process = Incarnation(5);
    let at = |generation| StoreHistory {
        processes: vec![(process, generation)],
        ..StoreHistory::default()
    };
    let witness = StoreHistory { witnessed: [(process, 4)].into(), ..StoreHistory::default() };
    let of = |store: &StoreHistory, other: &StoreHistory| {
        Currency::of(store, process, [other].into_iter())
    };
    assert_eq!([of(&at(4), &witness), of(&at(4), &at(3))], [Current; 2]);
    let before_the_process = StoreHistory::default();
    assert_eq!(
        [of(&at(3), &witness), of(&at(3), &at(4)), of(&before_the_process, &at(0))],
        [WentBack; 3]
    );

    let (old, new) = (&Store::with(OLD), &Store::with(NEW));
    assert_eq!(
        rescue(&[(1, WentBack, old), (2, NotInSync, old), (3, Current, new)]),
        (NEW, passed_over(1))
    );
    assert_eq!(
        rescue(&[(1, WentBack, old)]),
        (OLD, Doubts { outdated_chunks: 1, ..Doubts::default() })
    );
}

#[test]
fn an_absent_object_is_no_hole() {
    let (old, new, empty) = (&Store::with(OLD), &Store::with(NEW), &Store::empty());
    assert_eq!(rescue(&[(1, Current, empty), (2, Current, new)]), (NEW, passed_over(1)));
    let outdated = Doubts { outdated_chunks: 1, ..passed_over(1) };
    assert_eq!(rescue(&[(1, Current, empty), (2, NotInSync, old)]), (OLD, outdated));
    assert_eq!(
        rescue(&[(1, Current, empty)]),
        (0, Doubts { absent_chunks: 1, ..Doubts::default() })
    );
    let hole = rescue(&[(1, Current, empty), (2, Current, empty), (3, NotInSync, old)]);
    assert_eq!(hole, (0, Doubts::default()));
    let cut = &Store::with(NEW);
    fs::write(cut.path("data"), b"").unwrap();
    assert_eq!(
        rescue(&[(1, Current, cut)]),
        (0, Doubts { damaged_blocks: 1, ..Doubts::default() })
    );
}

#[test]
fn a_zeroed_header_truncates_only_if_all_replicas_have_one() {
    let (new, zeroed) = (&Store::with(NEW), &Store::with(NEW).overwritten("sum", &[0; 512]));
    assert_eq!(rescue(&[(1, Current, zeroed), (2, Current, new)]), (NEW, Doubts::default()));
    let unverified = Doubts { unverified_blocks: 1, ..Doubts::default() };
    assert_eq!(rescue(&[(1, Current, zeroed)]), (NEW, unverified));
    assert_eq!(rescue(&[(1, Current, zeroed), (2, Current, zeroed)]), (0, Doubts::default()));
}
