//! Small lists of regions that a process leaves to the next one. Each is a file that is replaced as a whole.
//!
//! # Invariants
//!
//! A list is read whole or not at all. One that cannot be replaced is removed.

use std::collections::BTreeMap;

use ministry_types::{InodeId, ObjectId, ShardId, UncertainRegions};
use parking_lot::Mutex;

use super::object::sync_folder;
use super::record_log::{self, RECORD_BYTES, Record};
use super::{ChunkError, ChunkStore};
use crate::disk::Disk;

/// A longer file counts as damaged.
const BYTES_MAX: usize = 16 << 20;

/// The name of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegionList {
    /// What has changed while another member was not in sync.
    Dirty,
    /// Where the replicas differ without a majority.
    Disputed,
    /// Those of the [kept](ChunkStore::keep) regions whose objects had files at an orderly stop.
    Present,
}

impl RegionList {
    const ALL: [RegionList; 3] = [RegionList::Dirty, RegionList::Disputed, RegionList::Present];

    /// Returns its path, and the seed of its checksums.
    fn file(self) -> (&'static str, u32) {
        match self {
            RegionList::Dirty => ("dirty", 0x6469_7274),
            RegionList::Disputed => ("disputed", 0x6469_7370),
            RegionList::Present => ("present", 0x7072_6573),
        }
    }

    fn read(self, disk: &dyn Disk) -> Option<UncertainRegions> {
        let ((path, kind), mut bytes) = (self.file(), Vec::new());
        let file = disk.open(path, false).ok()??;
        let size = usize::try_from(file.size().ok()?).ok()?;
        file.read_into(&mut bytes, 0, size.min(BYTES_MAX)).ok()?;
        let slots = bytes.as_chunks::<RECORD_BYTES>().0.iter().skip(1);
        decode(&slots.map(|slot| record_log::decode(kind, slot)).collect::<Option<Vec<_>>>()?)
    }
}

/// The lists as they are on the disk.
#[derive(Debug)]
pub(super) struct RegionLists(Mutex<BTreeMap<RegionList, UncertainRegions>>);

impl RegionLists {
    pub(super) fn read(disk: &dyn Disk) -> RegionLists {
        let found = RegionList::ALL.into_iter().filter_map(|list| Some((list, list.read(disk)?)));
        RegionLists(Mutex::new(found.collect()))
    }
}

/// The two lengths come first, then a record for each span of inodes, and two for each range of an object.
fn encode(regions: &UncertainRegions) -> Vec<Record> {
    let mut records = vec![[regions.inodes.len() as u64, regions.objects.len() as u64, 0]];
    records.extend(regions.inodes.iter().map(|span| [span.start, span.end, 0]));
    for (object, bytes) in &regions.objects {
        records.extend([[object.inode.0, object.shard.0.into(), 0], [bytes.start, bytes.end, 0]]);
    }
    records
}

fn decode(records: &[Record]) -> Option<UncertainRegions> {
    let (&[spans, ranges, _], rest) = records.split_first()?;
    let (inodes, objects) = rest.split_at_checked(spans.try_into().ok()?)?;
    let range = |&[[inode, shard, _], [start, end, _]]: &[Record; 2]| {
        let object = ObjectId { inode: InodeId(inode), shard: ShardId(shard.try_into().ok()?) };
        Some((object, start..end))
    };
    let objects: Vec<_> = objects.as_chunks().0.iter().map(range).collect::<Option<_>>()?;
    let inodes = inodes.iter().map(|&[start, end, _]| start..end).collect();
    (objects.len() as u64 == ranges).then_some(UncertainRegions { objects, inodes })
}

impl ChunkStore {
    /// Returns a list. `None`: it was never stored, or is damaged.
    pub fn regions(&self, list: RegionList) -> Option<UncertainRegions> {
        self.lists.0.lock().get(&list).cloned()
    }

    /// Replaces or removes a list, if it has changed. Durable on return.
    pub fn set_regions(
        &self,
        list: RegionList,
        regions: Option<UncertainRegions>,
    ) -> Result<(), ChunkError> {
        self.watched(|| {
            let ((path, kind), mut stored) = (list.file(), self.lists.0.lock());
            if stored.get(&list) == regions.as_ref() {
                return Ok(());
            }
            if let Some(regions) = regions {
                match record_log::replace(&*self.disk, path, kind, &encode(&regions)) {
                    Ok(_) => {
                        stored.insert(list, regions);
                        return Ok(());
                    }
                    Err(ChunkError::NoSpace | ChunkError::Io(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            self.disk.remove(path).map_err(ChunkError::from_io("remove", path))?;
            sync_folder(&*self.disk, "")?;
            stored.remove(&list);
            Ok(())
        })
    }
}
