//! The chunk store of a killed node, on a disk that loses power.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_storage::chunk_store::legacy::convert;
use ministry_storage::{ChunkStore, ChunkStoreOptions, Disk, MemoryDisk, RealDisk};
use ministry_tests::{Program, sizes};
use ministry_types::government::ClusterMap;
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::placement::{PgMap, PlacementGroup};
use ministry_types::{Epoch, Incarnation, InodeId, NodeId, TruncateMark};

use crate::release::Release;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The space that the sparse file has reserved.
const RESERVED: std::ops::Range<u64> = CHUNK_BYTES + (2 << 20)..CHUNK_BYTES + (2 << 20) + 8 * BLOCK;

/// The blocks of each file by their offsets.
type Files = BTreeMap<String, BTreeMap<u64, Vec<u8>>>;

fn fixture() -> Files {
    let top = Release::legacy().unpack("killed");
    let folder = top.path().join("nodes/2/chunks");
    let blocks = |path: &str| {
        let file = RealDisk::new(&folder).open(path, false).unwrap().unwrap();
        let (mut blocks, mut next) = (BTreeMap::new(), 0);
        while let Some(offset) = file.next_data(next).unwrap().map(|at| at / BLOCK * BLOCK) {
            file.read_into(blocks.entry(offset).or_default(), offset, BLOCK_BYTES).unwrap();
            next = offset + BLOCK;
        }
        (path.to_owned(), blocks)
    };
    Program::script("find * -type f").dir(&folder).ok().lines().map(blocks).collect()
}

/// Returns the path of the sparse file without its extension.
fn sparse(files: &Files) -> &str {
    let (path, _) = files.iter().find(|(_, blocks)| blocks.contains_key(&CHUNK_BYTES)).unwrap();
    path.strip_suffix(".data").unwrap()
}

fn disk_with(files: &Files) -> MemoryDisk {
    let disk = MemoryDisk::default();
    for (path, blocks) in files {
        path.match_indices('/').for_each(|(end, _)| disk.create_dir(&path[..end]).unwrap());
        let file = disk.open(path, true).unwrap().unwrap();
        blocks.iter().for_each(|(offset, block)| file.write_at(block, *offset).unwrap());
    }
    disk.sync_all().unwrap();
    // The checksum of the last write has not reached the disk. The intent log names it.
    let checksum = BLOCK + (CHUNK_BYTES + 100_000) / BLOCK * 4;
    assert!(disk.damage(&format!("{}.sum", sparse(files)), checksum, 0xff));
    disk
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().unwrap())
}

fn assert_converted(disk: &MemoryDisk, files: &Files) {
    let options = ChunkStoreOptions::new(Incarnation(1));
    let store = ChunkStore::open(Arc::new(disk.clone()), options).unwrap();
    let group = PlacementGroup::new(Epoch(1), vec![(NodeId([1; 32]), Incarnation(1))]).unwrap();
    let map = ClusterMap { pgs: PgMap { groups: vec![group; 64] }, ..ClusterMap::default() };
    for (path, blocks) in files.iter().filter(|(path, _)| path.starts_with("objects")) {
        assert!(!disk.exists(path).unwrap(), "{path} is left");
        let Some(stem) = path.strip_suffix(".data") else { continue };
        let inode = InodeId(u64::from_str_radix(&stem[stem.len() - 16..], 16).unwrap());
        let object = |at| map.object_of(inode, at / CHUNK_BYTES).unwrap();
        // An object that has lost its truncate sequence is emptied by this mark.
        let sequence = number(&files[&format!("{stem}.sum")][&0][12..]);
        let marks = [TruncateMark { sequence, size: 0 }];
        for (offset, block) in blocks {
            let read = store.read(object(*offset), *offset, block.len(), &marks).unwrap();
            assert!(read.data == block[..], "{path} at {offset}");
        }
        if stem == sparse(files) {
            assert_eq!(object(0), object(2 * CHUNK_BYTES));
            let second = blocks.range(CHUNK_BYTES..2 * CHUNK_BYTES).map(|(offset, _)| *offset);
            let used: BTreeSet<u64> = second.chain(RESERVED.step_by(BLOCK_BYTES)).collect();
            let (bytes, object) = (used.len() as u64 * BLOCK, object(CHUNK_BYTES));
            assert_eq!(store.allocated(object, 1, CHUNK_BYTES), Ok(bytes));
            let file = disk.open(&ministry_storage::chunk_store::data_path(object), false);
            assert_eq!(file.unwrap().unwrap().allocated().unwrap(), bytes);
        }
    }
    let tombstone = &files["tombstones"][&0][32..];
    let purged = number(tombstone) * 64 + u64::from(number(&tombstone[8..]).trailing_zeros());
    assert!(store.is_purged(InodeId(purged)));
}

#[test]
fn a_loss_of_power_at_any_sync_loses_nothing() {
    let files = fixture();
    let disk = disk_with(&files);
    let before = disk.syncs();
    convert(&disk).unwrap();
    let seeds = if sizes::is_long() { 100 } else { 4 };
    for syncs in 0..disk.syncs() - before {
        for seed in (0..seeds).map(Some).chain([None]) {
            println!("power is lost after {syncs} syncs, seed {seed:?}");
            let disk = disk_with(&files);
            disk.fail_syncs_after(syncs);
            convert(&disk).unwrap_err();
            disk.crash(seed);
            convert(&disk).unwrap();
            disk.crash(None);
            assert_converted(&disk, &files);
        }
    }
}
