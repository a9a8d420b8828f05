//! Advisory locks, as for `flock` and `fcntl`.

use ministry_types::locks::{HeldLock, LockOwner, LockRange};
use ministry_types::{Caller, FsError, InodeId};
use tokio_util::sync::CancellationToken;

use super::client::Client;
use crate::files::open_files::FileHandle;
use crate::locks::request::{LockConflict, LockRequest};

impl Client {
    /// Acquires a lock. The wait has no deadline; `interrupted` ends it with
    /// [`FsError::Interrupted`], unless the lock was granted first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. The lock is released at close at the latest.
    pub async fn lock(
        &self,
        caller: &Caller,
        request: &LockRequest,
        interrupted: &CancellationToken,
    ) -> Result<(), FsError> {
        self.core.locks.lock(caller, request, interrupted).await
    }

    /// Releases a byte range.
    pub async fn unlock(
        &self,
        caller: &Caller,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), FsError> {
        self.core.locks.unlock(caller, inode, owner, range).await
    }

    /// Returns the lock that conflicts with a request. Its process id is set only for locks of this
    /// client (else 0), because the id of another machine would mean another process here.
    pub async fn test_lock(
        &self,
        caller: &Caller,
        request: &LockRequest,
    ) -> Result<Option<HeldLock>, FsError> {
        Ok(self.lock_conflict(caller, request).await?.map(|conflict| conflict.held))
    }

    /// As [`Client::test_lock`], and says whether the lock may end in a moment.
    pub async fn lock_conflict(
        &self,
        caller: &Caller,
        request: &LockRequest,
    ) -> Result<Option<LockConflict>, FsError> {
        self.core.locks.lock_conflict(caller, request).await
    }

    /// Tells other clients that locks on a file may be released in a moment, so that they can wait before they
    /// refuse one. A mount needs this, because it learns of the last close only after that has returned.
    pub async fn announce_close(&self, inode: InodeId) -> Result<(), FsError> {
        self.core.locks.announce_close(inode).await
    }

    /// Releases all locks of a process on a file: POSIX requires this when it closes any
    /// descriptor.
    pub async fn release_owner(
        &self,
        caller: &Caller,
        inode: InodeId,
        number: u64,
    ) -> Result<(), FsError> {
        self.core.locks.release_owner(caller, inode, number).await
    }

    /// Releases the locks of an open file when its last user closes it, and locks of processes that
    /// could not be released before. Bytes that an owner has locked through another open file since stay locked.
    pub async fn release_handle(&self, caller: &Caller, file: &FileHandle) {
        self.core.locks.release_handle(caller, file).await;
    }

    /// Returns whether the locks of an open file were lost with their session. `handle` is its [`FileHandle::id`].
    pub fn locks_lost(&self, handle: u64) -> bool {
        self.core.sessions.files.locks.is_lost(handle)
    }

    /// Returns whether locks may be held through an open file.
    pub fn has_locks(&self, file: &FileHandle) -> bool {
        self.core.locks.has_locks(file)
    }

    /// Waits until pending releases of locks on a file are complete. Cancel-safe.
    pub async fn locks_given_back(&self, inode: InodeId) {
        self.core.locks.locks_given_back(inode).await;
    }

    /// Lets a writable handle rely on the locks of all handles of its file, except those that are lost already. A program
    /// can lock through one descriptor and write through another.
    #[doc(hidden)]
    pub fn share_locks(&self, file: &crate::files::open_files::FileHandle) {
        if file.flags.write {
            let now = self.core.sessions.files.locks.next_request();
            file.opened.shares_locks_since.store(now, std::sync::atomic::Ordering::Relaxed);
        }
    }
}
