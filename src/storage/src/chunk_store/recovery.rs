//! Recovery after an unclean stop: recomputes the checksums of the regions that were being written.
//!
//! # Invariants
//!
//! After an orderly stop, nothing is recomputed. The log then has only regions that may differ from other replicas.
//!
//! Intents are dropped only after their data and checksums were synced, because after a process
//! failure both may be only in the page cache. One sync of the disk covers all objects. An earlier
//! sync, at the start, makes all file names of earlier processes durable.
//!
//! A failed sync needs more. The kernel has marked the pages clean, returns their content to the
//! next process, and never writes them. So a process that sees a failed sync creates the file
//! `sync-failed`. The next process then writes both logs and all data with intents again. After a
//! reboot the page cache is correct, and the file does no harm. The kernel can also fail to write
//! pages after the process has ended. The first sync of the next process then fails, which creates
//! the same file.
//!
//! # Failure modes
//!
//! If the files of an object cannot be read, the error is logged and other objects are served. The
//! existing checksums of that object stay valid.

use std::collections::BTreeMap;

use ministry_types::{InodeId, ObjectId};

use super::ChunkError;
use super::block_files::{BlockFiles, Defect};
use super::checksums::BLOCK;
use super::intents::{Declared, REGION_BYTES, RegionSet, Regions};
use super::object::{FOLDER_INODES, folder_path, object_of_file, object_path};
use super::tombstones::Tombstones;
use crate::disk::Disk;

const DOUBT: &str = "sync-failed";
const REGION_BLOCKS: u64 = REGION_BYTES / BLOCK;

/// The blocks whose checksums did not fit at the start. Each had a write under way, or is damaged.
#[derive(Debug, Default)]
pub(super) struct Recomputed(BTreeMap<ObjectId, RegionSet>);

impl Recomputed {
    pub(super) fn contains(&self, object: ObjectId, block: u64) -> bool {
        let block = Regions { first: block, end: block + 1 };
        self.0.get(&object).is_some_and(|blocks| blocks.covering(block).is_some())
    }
}

/// Records that a sync failed. The record need not be durable, because only a process before the
/// next reboot needs it. Errors are only logged.
pub(super) fn leave_doubt(disk: &dyn Disk) {
    if let Err(error) = disk.open(DOUBT, true) {
        tracing::error!(%error, "cannot record that a sync failed: reboot the machine");
    }
}

/// Returns whether a sync failed since the last recovery: in the previous process, or now.
pub(super) fn is_in_doubt(disk: &dyn Disk) -> Result<bool, ChunkError> {
    if let Err(error) = disk.sync_all() {
        tracing::error!(%error, "data from before this start was not written to the disk");
        // Record this first, because the kernel reports the error only once.
        leave_doubt(disk);
        return Ok(true);
    }
    disk.exists(DOUBT).map_err(ChunkError::from_io("check for", DOUBT))
}

/// Removes the record of a failed sync, after everything was written again.
pub(super) fn end_doubt(disk: &dyn Disk) -> Result<(), ChunkError> {
    disk.remove(DOUBT).map(drop).map_err(ChunkError::from_io("remove", DOUBT))
}

/// Recomputes the checksums of the regions, and syncs the disk.
pub(super) fn recover(
    disk: &dyn Disk,
    tombstones: &Tombstones,
    mut left: Declared,
    in_doubt: bool,
) -> Result<Recomputed, ChunkError> {
    for object in made_among(disk, &left.new_files)? {
        left.regions.entry(object).or_default().insert(Regions::WHOLE_FILE);
    }
    if left.regions.is_empty() && !in_doubt {
        return Ok(Recomputed::default());
    }
    let mut objects = BTreeMap::new();
    for (object, regions) in left.regions {
        if tombstones.contains(object.inode) {
            continue;
        }
        let is_new = regions.iter().eq([Regions::WHOLE_FILE]);
        match recover_one(disk, &object_path(object), &regions, is_new, in_doubt) {
            Ok(found) => objects.extend(found.map(|blocks| (object, blocks))),
            Err(
                error @ (ChunkError::Damaged { .. } | ChunkError::Device(_) | ChunkError::Io(_)),
            ) => {
                tracing::error!(%object, %error, "cannot recompute the checksums of an object");
            }
            Err(error) => return Err(error),
        }
    }
    disk.sync_all().map_err(|error| {
        leave_doubt(disk);
        ChunkError::sync("the data folder", &error)
    })?;
    tracing::info!(
        objects = objects.len(),
        "recomputed the checksums of the regions in the intent log"
    );
    Ok(Recomputed(objects))
}

/// Returns the objects that have files and whose inodes are in these ranges.
fn made_among(disk: &dyn Disk, numbers: &RegionSet) -> Result<Vec<ObjectId>, ChunkError> {
    let mut found = Vec::new();
    for Regions { first, end } in numbers.iter() {
        for folder in first / FOLDER_INODES..end.div_ceil(FOLDER_INODES) {
            let path = folder_path(InodeId(folder * FOLDER_INODES));
            let names = disk.list(&path).map_err(ChunkError::from_io("list", &path))?;
            let objects = names.iter().filter_map(|name| object_of_file(name));
            found.extend(objects.filter(|object| (first..end).contains(&object.inode.0)));
        }
    }
    Ok(found)
}

/// Returns the blocks with new checksums, if the object has files. `is_new`: it may have been created without a sync.
pub(super) fn recover_one(
    disk: &dyn Disk,
    path: &str,
    regions: &RegionSet,
    is_new: bool,
    in_doubt: bool,
) -> Result<Option<RegionSet>, ChunkError> {
    let Some(mut files) = BlockFiles::open(disk, path)? else {
        return Ok(None);
    };
    if is_new && files.defect() == Some(Defect::Headerless) {
        files.set_truncate_sequence(0)?;
    }
    let mut changed = RegionSet::default();
    for Regions { first, end } in regions.iter() {
        let blocks = |region: u64| region.saturating_mul(REGION_BLOCKS);
        let more = files.make_sums_anew(blocks(first), blocks(end), in_doubt)?;
        more.iter().for_each(|blocks| changed.insert(blocks));
    }
    // Always, because a header in the page cache may be from a sync that failed two processes ago.
    files.handles().touch_header()?;
    Ok(Some(changed))
}
