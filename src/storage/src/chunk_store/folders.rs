//! The folders that this process has made durable.
//!
//! # Invariants
//!
//! One thread creates a folder. Only threads that need the same folder wait for it. After a failed
//! sync, all calls fail.

use std::collections::BTreeSet;

use ministry_types::InodeId;
use parking_lot::{Condvar, Mutex};

use super::ChunkError;
use super::object::{folder_parts, folder_path, sync_folder};
use crate::disk::{Disk, Job};

/// The set of durable folders. See the module.
#[derive(Debug, Default)]
pub(super) struct Folders {
    state: Mutex<State>,
    made: Condvar,
}

#[derive(Debug, Default)]
struct State {
    durable: BTreeSet<(u8, u8)>,
    being_made: BTreeSet<(u8, u8)>,
    failed: Option<ChunkError>,
}

impl Folders {
    /// Forgets all folders, because one of them is gone.
    pub(super) fn forget(&self) {
        self.state.lock().durable.clear();
    }

    /// Creates the folder of an inode's objects, and makes it durable. Does so once per process
    /// even if the folder exists, because an earlier process may have stopped before the sync.
    pub(super) fn make(&self, disk: &dyn Disk, inode: InodeId) -> Result<(), ChunkError> {
        let parts = folder_parts(inode);
        let mut state = self.state.lock();
        loop {
            if let Some(failed) = &state.failed {
                return Err(failed.clone());
            }
            if state.durable.contains(&parts) {
                return Ok(());
            }
            if state.being_made.insert(parts) {
                break;
            }
            self.made.wait(&mut state);
        }
        let upper_is_durable = state.durable.range((parts.0, 0)..=(parts.0, u8::MAX)).count() > 0;
        drop(state);
        let result = make_durable(disk, inode, upper_is_durable);
        let mut state = self.state.lock();
        state.being_made.remove(&parts);
        match &result {
            Ok(()) => drop(state.durable.insert(parts)),
            Err(error @ ChunkError::Fatal(_)) => state.failed = Some(error.clone()),
            Err(_) => {}
        }
        self.made.notify_all();
        result
    }
}

fn make_durable(disk: &dyn Disk, inode: InodeId, upper_is_durable: bool) -> Result<(), ChunkError> {
    let upper = format!("objects/{:02x}", folder_parts(inode).0);
    let folder = folder_path(inode);
    let mut unsynced = vec![&*upper];
    if !upper_is_durable {
        disk.create_dir(&upper).map_err(ChunkError::from_io("create", &upper))?;
        unsynced.push("objects");
    }
    disk.create_dir(&folder).map_err(ChunkError::from_io("create", &folder))?;
    let mut results = vec![Ok(()); unsynced.len()];
    let jobs = results
        .iter_mut()
        .zip(&unsynced)
        .map(|(result, path)| -> Job<'_> { Box::new(|| *result = sync_folder(disk, path)) });
    disk.do_at_once(jobs.collect());
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::memory_disk::MemoryDisk;

    #[test]
    fn a_folder_is_durable_once_it_is_made_and_costs_one_wait() {
        let disk = MemoryDisk::default();
        disk.create_dir("objects").unwrap();
        disk.sync_dir("").unwrap();
        for inode in [InodeId(0x1_0200), InodeId(0x1_0300)] {
            let folders = Folders::default();
            let waits = disk.sync_waits();
            folders.make(&disk, inode).unwrap();
            folders.make(&disk, inode).unwrap();
            assert_eq!(disk.sync_waits() - waits, 1);
            disk.crash(None);
            assert!(disk.exists(&folder_path(inode)).unwrap());
        }
    }

    #[test]
    fn threads_that_need_one_folder_wait_for_the_one_that_makes_it() {
        let disk = MemoryDisk::default();
        disk.create_dir("objects").unwrap();
        let folders = Arc::new(Folders::default());
        std::thread::scope(|scope| {
            for inode in 0..8 {
                let (folders, disk) = (Arc::clone(&folders), disk.clone());
                scope.spawn(move || folders.make(&disk, InodeId(inode)).unwrap());
            }
        });
        assert_eq!(disk.syncs(), 2, "the folder that holds it, and the one above");
    }

    #[test]
    fn a_failed_sync_is_final() {
        let disk = MemoryDisk::default();
        disk.create_dir("objects").unwrap();
        let folders = Folders::default();
        disk.fail_syncs_after(0);
        assert!(matches!(folders.make(&disk, InodeId(1)), Err(ChunkError::Fatal(_))));
        disk.fail_syncs_after(9);
        assert!(matches!(folders.make(&disk, InodeId(1)), Err(ChunkError::Fatal(_))));
    }
}
