//! Writes files, and makes them durable.
//!
//! When a write has returned, later reads of all clients see it. It is durable after
//! [`Client::fsync`]. [`FsError::TimedOut`] may leave a write done in part.

use std::ops::Range;

use bytes::Bytes;
use ministry_types::FsError;

use super::client::Client;
use crate::files::open_files::FileHandle;
use crate::pending::write_rights::WHOLE_FILE;

impl Client {
    /// Writes all of `data` at `offset`, or at the end if the file was opened for appending.
    /// Returns the number of written bytes, which is always all.
    pub async fn write(
        &self,
        handle: &FileHandle,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, FsError> {
        let offset = (!handle.flags.append).then_some(offset);
        self.core.writer.write(handle, offset, data, false).await
    }

    /// Writes all of `data` at `offset`, even if the file was opened for appending.
    pub async fn write_at(
        &self,
        handle: &FileHandle,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, FsError> {
        self.core.writer.write(handle, Some(offset), data, false).await
    }

    /// Returns whether a file certainly ends at an offset, because nobody else can have written it.
    #[doc(hidden)]
    pub fn surely_ends_at(&self, handle: &FileHandle, offset: u64) -> bool {
        let (sessions, inode) = (&self.core.sessions, handle.inode());
        sessions.owns(inode)
            || sessions
                .pending
                .behind
                .ends_at(inode, offset, || sessions.alone_since(inode, &WHOLE_FILE))
    }

    /// Writes back the dirty pages of a memory map. As [`Client::write_at`], but drops the bytes
    /// beyond the end of the file, where another client has truncated it.
    pub async fn write_back(
        &self,
        handle: &FileHandle,
        offset: u64,
        pages: Bytes,
    ) -> Result<u64, FsError> {
        self.core.writer.write(handle, Some(offset), pages, true).await
    }

    /// As [`Client::write_back`], but writes only the `changed` ranges of `pages`, which must ascend. What
    /// other clients write between them with this call is kept.
    pub async fn write_changes(
        &self,
        handle: &FileHandle,
        offset: u64,
        pages: Bytes,
        changed: Vec<Range<usize>>,
    ) -> Result<(), FsError> {
        let borders = changed.iter().flat_map(|run| [run.start, run.end]);
        if !handle.flags.write || !borders.chain([pages.len()]).is_sorted() {
            return Err(FsError::Invalid);
        }
        self.core.writer.write_changes(handle, offset, pages, changed).await
    }

    /// Makes everything that any client has written to the file durable, with its size, times and
    /// mode. With `data_only`, the times of writes may be missing, as for `fdatasync(2)`; a write
    /// over existing bytes then needs no commit of the log. Takes as long as the disks of the
    /// storage nodes need, even beyond the time of an operation. Fails once with
    /// [`FsError::Damaged`] if acknowledged writes of this client were lost.
    pub async fn fsync(&self, handle: &FileHandle, data_only: bool) -> Result<(), FsError> {
        self.core.writer.fsync(handle, data_only).await
    }

    /// Makes all earlier changes of this client durable, also those of closed files, as `syncfs(2)` does. Waits as
    /// [`Client::fsync`]. Fails once if changes were lost since the last call.
    pub async fn sync_all(&self) -> Result<(), FsError> {
        self.core.writer.sync_all().await
    }

    /// As [`Client::sync_all`], but file data may stay unsynced on the storage nodes. So it needs no
    /// cluster if everything was sent before.
    pub async fn flush_all(&self) -> Result<(), FsError> {
        self.core.writer.flush_all().await
    }
}
