//! Files that are lost, exchanged or older, behind the back of the store.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use ministry_types::Timestamp;
use ministry_types::stores::Replica;

use super::*;
use crate::disk::DiskFile;

const OTHER: ObjectId = ObjectId { inode: InodeId(INODE.0 + 1), ..OBJECT };
const LENGTH: usize = 20_000;
const MARKS: &[TruncateMark] = &[TruncateMark { sequence: 3, size: 0 }];

fn file(disk: &MemoryDisk, id: ObjectId, ending: &str) -> Arc<dyn DiskFile> {
    disk.open(&format!("{}.{ending}", object_path(id)), false).unwrap().unwrap()
}

fn open_as(disk: &MemoryDisk, process: u64) -> ChunkStore {
    let options = ChunkStoreOptions { process: Incarnation(process), ..OPTIONS };
    ChunkStore::open(Arc::new(disk.clone()), options).unwrap()
}

/// Returns a store with two objects at rest.
fn filled(disk: &MemoryDisk) -> ChunkStore {
    let store = open_as(disk, 1);
    for id in [OBJECT, OTHER] {
        store.write(id, 0, &pattern(LENGTH, id.inode.0), None, MARKS).unwrap();
    }
    (0..3).for_each(|_| store.maintain().unwrap());
    store
}

fn assert_refused(store: &ChunkStore, what: &str) {
    let is_damage = |error| matches!(error, ChunkError::Damaged { .. });
    assert!(store.read(OBJECT, 16_384, 100, MARKS).is_err_and(is_damage), "{what}: a read");
    assert!(
        store.write(OBJECT, 20_480, b"more", None, MARKS).is_err_and(is_damage),
        "{what}: a write"
    );
    let searched = store.seek(OBJECT, 16_384..20_000, false, 1 << 20, |_| true, MARKS);
    assert!(searched.is_err_and(is_damage), "{what}: a search");
    assert_eq!(store.examine(OBJECT).unwrap().sequence(), None, "{what}");
}

#[test]
fn an_object_without_its_own_header_or_checksums_is_unusable_and_keeps_its_data() {
    type Harm = fn(&MemoryDisk);
    let harms: [(&str, Harm); 5] = [
        ("zeroed", |disk| assert!(file(disk, OBJECT, "sum").write_at(&[0; 512], 0).is_ok())),
        ("empty", |disk| file(disk, OBJECT, "sum").set_size(0).unwrap()),
        ("cut", |disk| file(disk, OBJECT, "sum").set_size(4_100).unwrap()),
        ("removed", |disk| assert!(disk.remove(&format!("{}.sum", object_path(OBJECT))).unwrap())),
        ("swapped", |disk| {
            for ending in ["data", "sum"] {
                let [one, other] =
                    [OBJECT, OTHER].map(|id| format!("{}.{ending}", object_path(id)));
                disk.swap(&one, &other);
            }
        }),
    ];
    for (what, harm) in harms {
        let disk = MemoryDisk::default();
        filled(&disk).close().unwrap();
        harm(&disk);
        assert_refused(&open_as(&disk, 2), what);
        assert_eq!(file(&disk, OBJECT, "data").size().unwrap(), LENGTH as u64, "{what}");
    }
}

#[test]
fn files_that_are_emptied_or_removed_while_the_store_runs_are_no_holes() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    ["data", "sum"].into_iter().for_each(|ending| file(&disk, OBJECT, ending).set_size(0).unwrap());
    assert_refused(&store, "emptied");

    let disk = MemoryDisk::default();
    let store = filled(&disk);
    disk.put_back(&MemoryDisk::default(), |path| path.starts_with("objects"));
    assert_eq!(store.examine(OBJECT), Ok(Replica::Lost));
    assert_refused(&store, "removed");
    store.write(ObjectId { inode: InodeId(INODE.0 + 2), ..OBJECT }, 0, b"new", None, &[]).unwrap();
}

#[test]
fn a_search_takes_no_block_without_a_checksum_for_a_hole() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    assert!(file(&disk, OBJECT, "sum").write_at(&[0; 8], 4_096).is_ok());
    for hole in [false, true] {
        let searched = store.seek(OBJECT, 0..20_000, hole, 1 << 20, |_| true, MARKS);
        assert_eq!(searched, Err(ChunkError::Damaged { block: 0 }));
    }
}

#[test]
fn after_an_orderly_stop_damage_in_a_kept_region_is_found() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    store.keep(UncertainRegions { objects: vec![(OBJECT, 0..100)], inodes: Vec::new() });
    store.close().unwrap();
    assert!(disk.damage(&data_path(OBJECT), 5_000, 1));
    let store = open_as(&disk, 2);
    assert_eq!(store.uncertain().objects.len(), 1);
    assert_eq!(store.read(OBJECT, 0, LENGTH, MARKS), Err(ChunkError::Damaged { block: 1 }));
}

#[test]
fn an_object_is_unusable_until_its_replacement_is_complete() {
    for seed in 0..20 {
        let disk = MemoryDisk::default();
        let store = filled(&disk);
        store.reset(OBJECT).unwrap();
        store.write_as_is(OBJECT, 0, &[7; 8_192], None).unwrap();
        disk.crash(Some(seed));
        let store = open_as(&disk, 2);
        assert_refused(&store, "interrupted");
        store.reset(OBJECT).unwrap();
        store.write_as_is(OBJECT, 4_096, &[8; 4_096], None).unwrap();
        store.reinstate(OBJECT, 3).unwrap();
        disk.crash(Some(seed));
        let read = open_as(&disk, 3).read(OBJECT, 0, 12_288, MARKS).unwrap();
        assert!(read.data == [[0; 4_096], [8; 4_096], [0; 4_096]].concat(), "seed {seed}");
    }
}

#[test]
fn an_older_copy_of_a_store_has_a_lower_generation_and_ends_a_running_process() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    assert_eq!((store.advance(), store.advance()), (Ok(1), Ok(1)), "only changes count");
    let earlier = disk.copy();
    store.write(OBJECT, 0, b"later", None, MARKS).unwrap();
    store.witness(Incarnation(77), 5);
    assert_eq!(store.advance(), Ok(2));
    let history = open_as(&disk.copy(), 2).history();
    assert_eq!(history.processes, [(Incarnation(1), 2), (Incarnation(2), 0)]);
    assert_eq!(history.witnessed, [(Incarnation(77), 5)].into());
    assert_eq!(open_as(&earlier.copy(), 2).history().processes[0], (Incarnation(1), 1));
    disk.put_back(&earlier, |_| true);
    assert!(matches!(store.advance(), Err(ChunkError::Fatal(_))));
}

#[test]
fn a_store_without_its_intent_log_claims_no_earlier_process() {
    let disk = MemoryDisk::default();
    drop(filled(&disk));
    assert!(disk.remove("intents").unwrap());
    assert_eq!(open_as(&disk, 2).earlier_processes(), []);
}

#[test]
fn replaced_blocks_are_kept_for_a_week() {
    let (disk, day) = (MemoryDisk::default(), |number: i64| Timestamp(number * 86_400_000_000_000));
    let store = filled(&disk);
    assert!(disk.damage(&data_path(OBJECT), 5_000, 1));
    store
        .keep_replaced(OBJECT, 0..40_960, crate::chunk_store::Replacement::Outvoted, day(1))
        .unwrap();
    let names = [0, 2].map(|block| format!("{}.{block}.86400", INODE.0));
    let mut kept = Vec::new();
    disk.open(&format!("spoiled/{}", names[1]), false)
        .unwrap()
        .unwrap()
        .read_into(&mut kept, 0, LENGTH)
        .unwrap();
    assert!(kept.starts_with(&pattern(LENGTH, INODE.0)[8_192..]));
    store.spoil(OTHER, 0, 1).unwrap();
    let store = open_as(&disk, 2);
    store.expire_replaced(day(8)).unwrap();
    assert!(disk.list("spoiled").unwrap().starts_with(&names));
    store.expire_replaced(day(9)).unwrap();
    assert_eq!(disk.list("spoiled").unwrap(), [format!("{}.0", OTHER.inode.0)]);
}

#[test]
fn a_list_of_regions_is_read_whole_or_not_at_all() {
    let (disk, list) = (MemoryDisk::default(), RegionList::Dirty);
    let regions =
        UncertainRegions { objects: vec![(OBJECT, 1..9), (OTHER, 0..7)], inodes: vec![3..4, 8..9] };
    open_as(&disk, 2).set_regions(list, Some(regions.clone())).unwrap();
    disk.crash(None);
    assert_eq!(open_as(&disk, 3).regions(list), Some(regions));
    for offset in (32..8 * 32).step_by(32) {
        let (flipped, cut) = (disk.copy(), disk.copy());
        assert!(flipped.damage("dirty", offset, 1));
        cut.open("dirty", false).unwrap().unwrap().set_size(offset).unwrap();
        assert_eq!([flipped, cut].map(|disk| open_as(&disk, 4).regions(list)), [None, None]);
    }
}

/// Counts what the alert for damaged blocks sees.
#[derive(Default)]
struct Alert(Arc<AtomicU64>);

impl Recorder for Alert {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "ministry_storage_damaged_blocks_total" => Counter::from_arc(self.0.clone()),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn an_object_that_is_yet_to_be_copied_raises_no_alert() {
    let disk = MemoryDisk::default();
    let (store, new) = (filled(&disk), ObjectId { inode: InodeId(INODE.0 + 2), ..OBJECT });
    store.expect(new);
    assert!(disk.damage(&data_path(OBJECT), 0, 1));
    for (object, count) in [(new, 0), (OBJECT, 1)] {
        let alert = Alert::default();
        let read = metrics::with_local_recorder(&alert, || store.read(object, 0, 9, MARKS));
        assert_eq!(read, Err(ChunkError::Damaged { block: 0 }));
        assert_eq!(alert.0.load(Ordering::Relaxed), count);
    }
}

#[test]
fn a_refill_shares_no_file_with_an_object_that_it_was_swapped_with() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    let read = |id| store.read(id, 0, LENGTH, MARKS).unwrap().data;
    let (own, other) = (read(OBJECT), read(OTHER));
    for ending in ["data", "sum"] {
        let [one, two] = [OBJECT, OTHER].map(|id| format!("{}.{ending}", object_path(id)));
        disk.swap(&one, &two);
    }
    store.reset(OBJECT).unwrap();
    store.write_as_is(OBJECT, 0, &own, None).unwrap();
    store.reinstate(OBJECT, 3).unwrap();
    assert!(read(OTHER) == other);
    store.write(OTHER, 0, &[7; 4096], None, MARKS).unwrap();
    assert!(read(OBJECT) == own);
}

#[test]
fn no_hole_is_confirmed_in_open_files_that_have_lost_their_checksums() {
    let disk = MemoryDisk::default();
    let store = filled(&disk);
    file(&disk, OBJECT, "sum").set_size(0).unwrap();
    let punched = store.change_space(OBJECT, 100..9_000, ministry_types::SpaceChange::Punch, MARKS);
    assert_eq!(punched, Err(ChunkError::Damaged { block: 0 }));
}
