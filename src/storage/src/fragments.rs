//! The files in which a node holds fragments of cold data. To this store they are plain bytes.
//!
//! # Invariants
//!
//! Only a caller deletes a fragment. Its name is used once, and it counts only after it has been read back. So a failed
//! write or sync spoils that fragment alone, and needs no recovery.

use std::io;
use std::sync::Arc;

use ministry_types::cold::{HolderRoom, SegmentId};

use crate::Disk;

/// The folder of the fragments, in that of the chunk store.
const TOP: &str = "fragments";
/// Moves of fragments leave one part in so many of a disk to the programs, beside its reserve.
const KEPT_PART: u64 = 10;

/// See the module.
#[derive(Debug, Clone)]
pub struct FragmentStore {
    disk: Arc<dyn Disk>,
}

/// Returns the path of a fragment in the folder of the chunk store.
pub fn fragment_path(id: SegmentId, serial: u32) -> String {
    format!("{}/{id}.{serial}", folder(id))
}

fn folder(id: SegmentId) -> String {
    format!("{TOP}/{:02x}", id.0[0])
}

impl FragmentStore {
    /// Returns the store in the folder of a chunk store. It creates nothing before its first fragment.
    pub fn new(disk: Arc<dyn Disk>) -> FragmentStore {
        FragmentStore { disk }
    }

    /// Writes a part of a fragment, without using the reserve of the disk. The last part makes all durable.
    pub fn write(
        &self,
        (id, serial): (SegmentId, u32),
        offset: u64,
        bytes: &[u8],
        is_last: bool,
    ) -> io::Result<()> {
        let (disk, folder) = (&self.disk, folder(id));
        let _space = disk.reserve_space(bytes.len() as u64)?.ok_or(io::ErrorKind::StorageFull)?;
        [TOP, &folder].into_iter().try_for_each(|path| disk.create_dir(path))?;
        let file = disk.open(&fragment_path(id, serial), offset == 0)?;
        let file = file.ok_or(io::ErrorKind::NotFound)?;
        file.write_at(bytes, offset).map_err(|failure| failure.error)?;
        if is_last {
            file.sync()?;
            [&folder, TOP, ""].into_iter().try_for_each(|path| disk.sync_dir(path))?;
        }
        Ok(())
    }

    /// Returns bytes of a fragment, as far as it has them. `None`: it is absent.
    pub fn read(
        &self,
        (id, serial): (SegmentId, u32),
        offset: u64,
        length: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.disk.open(&fragment_path(id, serial), false)? else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        file.read_into(&mut bytes, offset, length).map(|()| Some(bytes))
    }

    /// Deletes a fragment durably, if it exists.
    pub fn delete(&self, (id, serial): (SegmentId, u32)) -> io::Result<()> {
        self.disk.remove(&fragment_path(id, serial))?;
        // Also if it is absent, because an earlier attempt can have ended before this sync.
        if self.disk.exists(&folder(id))? { self.disk.sync_dir(&folder(id)) } else { Ok(()) }
    }

    /// Returns the space that new fragments may use.
    pub fn room(&self) -> io::Result<HolderRoom> {
        let usage = self.disk.usage()?;
        let bytes = usage.available_for_files();
        Ok(HolderRoom { bytes, spare_bytes: bytes.saturating_sub(usage.total / KEPT_PART) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn a_fragment_outlasts_a_loss_of_power_and_leaves_the_reserve() {
        let disk = MemoryDisk::default();
        disk.set_capacity(Some(10 << 20));
        disk.keep_reserve();
        let (store, id) = (|| FragmentStore::new(Arc::new(disk.clone())), SegmentId([1; 16]));
        let bytes = vec![7; store().room().unwrap().bytes as usize - (64 << 10)];
        store().write((id, 0), 0, &bytes, true).unwrap();
        let refused = store().write((id, 1), 0, &bytes[..128 << 10], true).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        disk.crash(None);
        assert!(store().read((id, 0), 0, bytes.len()).unwrap() == Some(bytes));
    }
}
