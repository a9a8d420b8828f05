//! What a program asks for when it locks a file.

use ministry_types::InodeId;
use ministry_types::locks::{HeldLock, LockMode, LockOwner, LockRange};

/// Request for a lock.
#[derive(Debug, Clone)]
pub struct LockRequest {
    /// The file.
    pub inode: InodeId,
    /// The open file through which the lock is requested ([`FileHandle::id`]).
    pub handle: u64,
    /// Owner of the lock.
    pub owner: LockOwner,
    /// Process id, for others that query who holds the lock.
    pub pid: u32,
    /// Byte range.
    pub range: LockRange,
    /// Shared or exclusive.
    pub mode: LockMode,
    /// What to do if another lock conflicts.
    pub wait: WaitFor,
}

/// What a lock request does if another lock conflicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// Fails with [`FsError::Locked`].
    Nothing,
    /// Waits without a deadline.
    Lock {
        /// Fails with [`FsError::Deadlock`] if the wait would never end.
        find_deadlock: bool,
    },
}

/// A lock that conflicts with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockConflict {
    /// The lock.
    pub held: HeldLock,
    /// The minister expects that it may end in a moment: see [`crate::Client::announce_close`].
    pub is_closing: bool,
}
