//! Announces which parts of a shared file a program will write.
//!
//! Clients that write different regions of one file need not wait for storage.

use std::ops::Range;

use ministry_types::FsError;
use ministry_types::limits::FILE_BYTES_MAX;

use super::client::Client;
use crate::files::open_files::FileHandle;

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
    /// regions, and the client does not guess. It is no lock: others can still read and write there. For that, use
    /// [`Client::lock_region`].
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
