//! Exclusive regions: a lock on a range of a file, with a handle that reaches only that range.
//!
//! # Invariants
//!
//! A task holds the lock. It releases it only after all writes through the handle have ended and storage has them, whatever
//! futures the program drops. So no write reaches into the time of the next holder.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::limits::FILE_BYTES_MAX;
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::{FsError, mutant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client::Client;
use crate::files::open_files::FileHandle;
use crate::locks::request::{LockRequest, WaitFor};

/// What the holder of a region does with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegionMode {
    /// It reads. Others may lock the same bytes for reading.
    Read,
    /// It reads and writes. Nobody else may lock these bytes.
    Write,
}

/// A locked range of a file. Offsets count from the beginning of the file. Dropping it unlocks in the background.
pub struct RegionLock {
    held: Arc<Held>,
    bytes: Range<u64>,
    mode: RegionMode,
    holder: JoinHandle<Result<(), FsError>>,
}

/// The lock lasts as long as this.
struct Held {
    client: Client,
    file: FileHandle,
    _release: DropGuard,
}

impl fmt::Debug for RegionLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegionLock({}, {:?}, {:?})", self.held.file.inode(), self.bytes, self.mode)
    }
}

impl Client {
    /// Waits until it has locked a range of a file. The range may reach beyond the end of the file.
    ///
    /// It conflicts with the other region locks, also of this client, and with the `fcntl` locks of mounts. Like these it is
    /// advisory. Deadlocks are not detected, so take several locks in a fixed order.
    ///
    /// # Errors
    ///
    /// [`FsError::Invalid`] if the handle is not open for that mode, or the range is empty or beyond the largest file.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future withdraws the request. So a timeout can limit the wait.
    pub async fn lock_region(
        &self,
        handle: &FileHandle,
        bytes: Range<u64>,
        mode: RegionMode,
    ) -> Result<RegionLock, FsError> {
        let (is_open, lock_mode) = match mode {
            RegionMode::Read => (handle.flags.read, LockMode::Shared),
            RegionMode::Write if mutant!("region-lock-is-shared") => (true, LockMode::Shared),
            RegionMode::Write => (handle.flags.write, LockMode::Exclusive),
        };
        if !is_open || bytes.is_empty() || bytes.end > FILE_BYTES_MAX {
            return Err(FsError::Invalid);
        }
        // From the top, because programs choose the numbers of their other owners.
        let number = u64::MAX - self.core.sessions.files.locks.next_request();
        let request = LockRequest {
            inode: handle.inode(),
            handle: handle.id(),
            owner: LockOwner { number, kind: LockKind::Posix },
            pid: 0,
            range: LockRange { first: bytes.start, last: bytes.end - 1 },
            mode: lock_mode,
            wait: WaitFor::Lock { find_deadlock: false },
        };
        let (release, (granted, grant)) = (CancellationToken::new(), oneshot::channel());
        let holder = tokio::spawn(hold_lock(
            self.clone(),
            handle.clone(),
            request,
            granted,
            release.clone(),
        ));
        let held = Arc::new(Held {
            client: self.clone(),
            file: handle.clone(),
            _release: release.drop_guard(),
        });
        grant.await.map_err(|_| FsError::Interrupted)??;
        Ok(RegionLock { held, bytes, mode, holder })
    }
}

async fn hold_lock(
    client: Client,
    file: FileHandle,
    request: LockRequest,
    granted: oneshot::Sender<Result<(), FsError>>,
    release: CancellationToken,
) -> Result<(), FsError> {
    let locked = client.lock(&file.caller, &request, &release).await;
    let _was_awaited = granted.send(locked).is_ok();
    release.cancelled().await;
    let flushed = match (locked, request.mode) {
        (Ok(()), LockMode::Exclusive) => client.flush(&file).await,
        _ => Ok(()),
    };
    // Also after a timeout, which may hide a grant.
    let released = client.release_owner(&file.caller, request.inode, request.owner.number).await;
    if client.locks_lost(file.id()) { Err(FsError::LocksLost) } else { flushed.and(released) }
}

impl RegionLock {
    /// Returns the locked range.
    pub fn bytes(&self) -> &Range<u64> {
        &self.bytes
    }

    /// Returns what it was locked for.
    pub fn mode(&self) -> RegionMode {
        self.mode
    }

    fn check(&self, offset: u64, length: usize) -> Result<(), FsError> {
        let is_within =
            self.bytes.start <= offset && offset.saturating_add(length as u64) <= self.bytes.end;
        is_within.then_some(()).ok_or(FsError::Invalid)
    }

    /// As [`Client::read`]. Fails with [`FsError::Invalid`] unless all bytes are in the range.
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, FsError> {
        self.check(offset, length)?;
        self.held.client.read(&self.held.file, offset, length).await
    }

    /// As [`Client::write_at`]. Fails with [`FsError::Invalid`], and writes nothing, unless all bytes are in a range that is
    /// locked for writing. If the future is dropped, the write goes on.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<u64, FsError> {
        self.check(offset, data.len())?;
        let held = (self.mode == RegionMode::Write)
            .then(|| Arc::clone(&self.held))
            .ok_or(FsError::Invalid)?;
        let write =
            tokio::spawn(async move { held.client.write_at(&held.file, offset, data).await });
        write.await.map_err(|_| FsError::Interrupted)?
    }

    /// Waits until storage has all writes, and unlocks. They are durable only after [`Client::fsync`].
    ///
    /// # Errors
    ///
    /// Those of [`Client::flush`]. [`FsError::LocksLost`] if the lock has ended with its session: open the file again.
    pub async fn unlock(self) -> Result<(), FsError> {
        drop(self.held);
        self.holder.await.map_err(|_| FsError::Interrupted)?
    }
}
