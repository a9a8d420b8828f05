//! Types of advisory locks: `flock`, and the byte ranges of `fcntl`.
//!
//! They are part of the requests in [`crate::operations`] and of the records in `namespace`.
//!
//! # Invariants
//!
//! The two kinds do not conflict with each other, as on Linux. A lock owner is identified by its
//! session and the number from its kernel, because two mounts can use the same number.

use serde::{Deserialize, Serialize};

use crate::ids::SessionId;

/// How long a minister expects the locks of a file to end, after a holder has announced a close.
pub const CLOSING_FOR: std::time::Duration = std::time::Duration::from_secs(2);

/// The kind of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockKind {
    /// `flock`: belongs to an open file and covers the whole file.
    Flock,
    /// `fcntl`: belongs to a process or an open file (`F_OFD_SETLK`) and covers a range of bytes.
    Posix,
    /// A [`LockLease`]. No program can request this kind.
    Lease,
}

/// The mode of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockMode {
    /// Allows other shared locks (`F_RDLCK`, `LOCK_SH`).
    Shared,
    /// Allows no other locks (`F_WRLCK`, `LOCK_EX`).
    Exclusive,
}

impl LockMode {
    /// Returns whether locks of these modes conflict.
    pub fn conflicts(self, other: LockMode) -> bool {
        self == LockMode::Exclusive || other == LockMode::Exclusive
    }
}

/// A range of bytes, including the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockRange {
    /// First byte.
    pub first: u64,
    /// Last byte; [`LockRange::LAST`] means the end of the file, even if the file grows.
    pub last: u64,
}

impl LockRange {
    /// The largest possible offset in a file.
    pub const LAST: u64 = i64::MAX as u64;
    /// The whole file.
    pub const WHOLE: LockRange = LockRange { first: 0, last: LockRange::LAST };

    /// Returns whether the range is valid.
    pub fn is_valid(self) -> bool {
        self.first <= self.last && self.last <= LockRange::LAST
    }

    /// Returns whether the ranges overlap.
    pub fn overlaps(self, other: LockRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// The owner of a lock or lock request, within a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockOwner {
    /// The kernel's number for the open file or the process.
    pub number: u64,
    /// The kind of its locks.
    pub kind: LockKind,
}

/// A held lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    /// Session of the owner.
    pub session: SessionId,
    /// Process id, on the machine of that session.
    pub pid: u32,
    /// Its mode.
    pub mode: LockMode,
    /// Its range.
    pub range: LockRange,
}

/// A held lock of a known session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedLock {
    /// Its owner.
    pub owner: LockOwner,
    /// Process id, on the machine of the session.
    pub pid: u32,
    /// Its mode.
    pub mode: LockMode,
    /// Its range.
    pub range: LockRange,
}

/// The right of one client to grant the locks of a file itself. It follows the delegations of NFSv4 (RFC 8881, 10.4.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockLease {
    /// Session of the client.
    pub session: SessionId,
    /// Chosen by the client. No other lease or lock request of the session has it.
    pub number: u64,
}

/// State of a lock request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockProgress {
    /// A held lock conflicts with the request.
    Waiting,
    /// No held lock conflicts, but an earlier waiting request goes first.
    WaitingForTurn,
    /// The request no longer waits: it was granted, or its client cancelled it.
    Settled,
}
