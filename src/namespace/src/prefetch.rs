//! Reads the records that a client wants before a program asks for them.
//!
//! No permissions are checked here. The client checks them when it answers from these records.

use std::ops::ControlFlow;

use ministry_types::kv::{KvError, KvRead};
use ministry_types::leases::LeasedRecords;
use ministry_types::limits::LISTING_ENTRIES_MAX;
use ministry_types::{FileKind, InodeId};

use crate::records::{DentryRecord, InodeRecord, read_number, read_value};
use crate::{Namespace, Recorder};

impl Namespace {
    /// Reads inodes, and the names of a directory from a key on.
    pub fn prefetch(
        &self,
        state: &dyn KvRead,
        inodes: &[InodeId],
        directory: InodeId,
        names_from: Option<&[u8]>,
    ) -> Result<LeasedRecords, KvError> {
        let (recorder, (first, end)) = (Recorder::new(state), self.name_keys(directory));
        if let Some(from) = names_from.filter(|from| (&first[..]..&end[..]).contains(from)) {
            let mut left = LISTING_ENTRIES_MAX;
            recorder.scan(from, &end, &mut |_, _| {
                left -= 1;
                if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        let mut read = recorder.into_records();
        for inode in inodes {
            let key = self.keys.inode(*inode);
            // An orphan is purged without a recall.
            if let Some(value) = state.get(&key)?
                && !read_value::<InodeRecord>(&key, &value)?.is_removed()
            {
                read.records.push((key.into(), Some(value.into())));
            }
        }
        Ok(read)
    }

    /// Returns the range of keys that a whole listing reads.
    pub fn name_keys(&self, directory: InodeId) -> (Vec<u8>, Vec<u8>) {
        (self.keys.dentry(directory, 1), self.keys.dentry(directory, u64::MAX))
    }

    /// Returns the number of names in a directory.
    pub fn name_count(&self, state: &dyn KvRead, directory: InodeId) -> Result<u64, KvError> {
        Ok(self.records(state).inode_here(directory)?.map_or(0, |record| record.entries()))
    }

    /// Calls `visit` with the cookie and the object of each name, from a cookie on.
    pub fn visit_children(
        &self,
        state: &dyn KvRead,
        directory: InodeId,
        from: u64,
        mut visit: impl FnMut(u64, InodeId, FileKind) -> ControlFlow<()>,
    ) -> Result<(), KvError> {
        let range = (self.keys.dentry(directory, from), self.keys.dentry(directory, u64::MAX));
        self.records(state).each(&range, |key, value| {
            let DentryRecord { inode, kind, .. } = read_value(key, value)?;
            Ok(visit(read_number(key)?, inode, kind))
        })
    }
}
