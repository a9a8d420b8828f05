//! The requests that make all changes of the mount durable.
//!
//! They are `FUSE_SYNCFS`, an `fsync` of the root, and an `ioctl`. Most kernels do not send the first, and their `syncfs`
//! waits for nothing that the mount could delay. So `sync -f PATH` is served when it opens its path.

use fuser::{INodeNo, OpenFlags, Request};
use ministry_types::{FsError, InodeId};

use crate::adapter::Adapter;
use crate::callers::caller_thread;
use crate::kernel::profile::Call;
use crate::requests::service::MinistryFilesystem;

/// The name of all of them in metrics and logs.
pub(crate) const SYNCFS: &str = "syncfs";

impl MinistryFilesystem {
    /// Describes an `open` or `opendir`. That of `sync -f` counts as [`SYNCFS`].
    pub(crate) fn opening_call(
        &self,
        operation: &'static str,
        req: &Request,
        number: INodeNo,
        flags: OpenFlags,
    ) -> Call {
        // These flags spare most other programs the look at `/proc`.
        let telling = flags.0 & (libc::O_NONBLOCK | libc::O_DIRECTORY | libc::O_NOFOLLOW);
        let syncs = telling == libc::O_NONBLOCK && caller_thread::is_file_system_sync(req.pid());
        self.call(if syncs { SYNCFS } else { operation }, req, number)
    }
}

impl Adapter {
    /// Fails once if changes were lost, also in an earlier process.
    pub(crate) async fn sync_all(&self) -> Result<(), FsError> {
        let (since, synced) = (self.shared.now(), self.client.sync_all().await);
        synced.map(|()| self.shared.all_secured(since))
    }

    /// As [`Adapter::sync_all`], for the changes of names.
    pub(crate) async fn sync_directory(&self, inode: InodeId) -> Result<(), FsError> {
        let (since, synced) = (self.shared.now(), self.client.fsync_directory(inode).await);
        synced.map(|()| self.shared.secured(inode, since))
    }

    /// Syncs everything, if [`MinistryFilesystem::opening_call`] has found `sync -f`.
    pub(crate) async fn sync_before_open(
        &self,
        call: Call,
        flags: OpenFlags,
    ) -> Result<(), FsError> {
        match (call.operation, flags.0 & libc::O_ACCMODE) {
            (SYNCFS, libc::O_RDONLY) => Box::pin(self.sync_all()).await,
            // sync(1) tries this after an error, which a success would hide.
            (SYNCFS, _) => Err(FsError::PermissionDenied),
            _ => Ok(()),
        }
    }
}
