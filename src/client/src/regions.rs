//! Leases on regions: several clients write to one file, and none of them waits for storage.
//!
//! A client that finds other writers confines its right to the bytes that it expects to write. If no other right
//! has these bytes, it may write them later, as in a file that it has for itself. [`crate::write`] calls this
//! module before a write that could not be kept. This follows the byte-range tokens of GPFS (Schmuck and Haskin,
//! FAST 2002). See `docs/decisions/0021-leases-on-regions.md`.
//!
//! # Invariants
//!
//! A client narrows its right only while it keeps no data of the file and has no write under way.
//!
//! Owners do not wait for each other in a circle. To write its kept data, a client only extends the file and
//! reports writes, and these take no regions back. While it requests a right, it keeps no data of that file.
//!
//! # Failure modes
//!
//! Where rights overlap, each write waits for storage, which orders them. `stat`, `fsync`, and a read without a
//! lease take the regions of all other clients back. They ask again with their next writes.

use std::ops::Range;
use std::sync::Arc;

use ministry_types::limits::FILE_BYTES_MAX;
use ministry_types::operations::{Operation, Outcome};
use ministry_types::{Attributes, Caller, FsError, InodeId};
use tokio::time::Instant;

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::open_files::FileHandle;
use crate::retry::Backoff;
use crate::write_pattern::RegionAccess;
use crate::write_rights::WHOLE_FILE;

/// Bytes of a file that a program has announced to write. Dropping it withdraws that.
#[derive(Debug)]
pub struct Region {
    handle: FileHandle,
    bytes: Range<u64>,
}

impl Region {
    /// Returns the bytes.
    pub fn bytes(&self) -> &Range<u64> {
        &self.bytes
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        self.handle.file().pattern.lock().withdraw(&self.bytes);
    }
}

impl Client {
    /// Announces that this client will write these bytes. A write to them then requests a lease on the announced
    /// regions, and the client does not guess. It is no lock: others can still read and write there.
    ///
    /// # Errors
    ///
    /// [`FsError::Invalid`] if the handle cannot write, or the range is empty or beyond the largest file.
    /// [`FsError::NoSpace`] with [`ministry_types::limits::REGIONS_MAX`] regions of the file.
    pub fn open_region(&self, handle: &FileHandle, bytes: Range<u64>) -> Result<Region, FsError> {
        if !handle.flags.write || bytes.is_empty() || bytes.end > FILE_BYTES_MAX {
            return Err(FsError::Invalid);
        }
        let is_announced = handle.file().pattern.lock().announce(&bytes);
        is_announced.then(|| Region { handle: handle.clone(), bytes }).ok_or(FsError::NoSpace)
    }
}

impl ClientInner {
    /// Requests regions for a write, if that is likely to help. The caller has paused the write-behind of the file.
    pub(crate) async fn request_regions(self: &Arc<Self>, handle: &FileHandle, bytes: &Range<u64>) {
        let (inode, file) = (handle.inode(), handle.file());
        let is_chunked = file.known().is_some_and(|known| known.layout.is_chunked());
        let session = self.open_session_of(inode).filter(|session| !session.journal.has(inode));
        let Some(session) = session.filter(|_| is_chunked && self.may_keep(handle)) else { return };
        let standing = session.write_rights.standing(inode, bytes);
        let Some(wanted) = file.pattern.lock().wanted(bytes, standing, Instant::now()) else {
            return;
        };
        let _no_writes = file.write_lock.whole().await;
        if let Some(asked) = session.write_rights.confine(inode, wanted) {
            // Without an answer, the write requests the right to the whole file.
            let _answered =
                session.ask_for_rights(&self.ministries, asked, true, &mut Backoff::new()).await;
        }
    }

    /// Returns whether this client may write only some regions of a file.
    pub(crate) fn is_confined(&self, inode: InodeId) -> bool {
        self.open_session_of(inode).is_some_and(|session| {
            session.write_rights.standing(inode, &WHOLE_FILE) == RegionAccess::Outside
        })
    }

    /// Returns the attributes of a file without the data that others keep. A query would wait for that data.
    pub(crate) async fn attributes_beside_regions(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<Attributes, FsError> {
        match self.change(caller, Operation::Extend { inode, size: 0 }).await? {
            Outcome::Attributes(attributes) => Ok(self.learned(attributes)),
            other => Err(unexpected("extend", &other)),
        }
    }
}
