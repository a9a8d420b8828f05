//! The errors of the file system and their errno values.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $errno:ident, $text:literal;)*) => {
        /// The error of a file-system operation. It is part of replicated state, because replies
        /// are kept for retries: only append variants.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
        pub enum FsError {
            $($(#[$doc])* #[error($text)] $name,)*
        }

        impl FsError {
            /// Returns the errno that a program sees.
            pub fn errno(self) -> Errno {
                Errno(match self { $(FsError::$name => libc::$errno,)* })
            }

            /// Every error with its symbolic errno, for the documentation and its test.
            pub const ALL: &'static [(FsError, &'static str)] =
                &[$((FsError::$name, stringify!($errno)),)*];
        }
    };
}

errors! {
    /// The name or the inode does not exist.
    NotFound = ENOENT, "no such file or directory";
    /// The name exists.
    Exists = EEXIST, "file exists";
    /// The operation needs a directory.
    NotDirectory = ENOTDIR, "not a directory";
    /// The operation is not possible on a directory.
    IsDirectory = EISDIR, "is a directory";
    /// The directory has entries.
    NotEmpty = ENOTEMPTY, "directory not empty";
    /// The mode bits deny the access.
    PermissionDenied = EACCES, "permission denied";
    /// Only the owner or the super-user may do this.
    NotPermitted = EPERM, "operation not permitted";
    /// An argument is invalid.
    Invalid = EINVAL, "invalid argument";
    /// The name is too long.
    NameTooLong = ENAMETOOLONG, "file name too long";
    /// The object has the maximum number of names.
    TooManyLinks = EMLINK, "too many links";
    /// The file would be too large.
    FileTooLarge = EFBIG, "file too large";
    /// There is no disk space left.
    NoSpace = ENOSPC, "no space left";
    /// The two names lie in different pools or volumes.
    CrossMinistry = EXDEV, "the two names lie in different pools or volumes";
    /// The directory is the root of a ministry, or is in use for another reason.
    Busy = EBUSY, "the directory is the root of a ministry";
    /// The extended attribute does not exist.
    NoAttribute = ENODATA, "no such extended attribute";
    /// The result does not fit into the buffer.
    Range = ERANGE, "result does not fit";
    /// The value is too large.
    TooLarge = E2BIG, "argument too large";
    /// The operation is not supported.
    NotSupported = EOPNOTSUPP, "operation not supported";
    /// The object with this inode number was deleted.
    Stale = ESTALE, "stale file handle";
    /// The data is damaged and there is no good copy.
    Damaged = EIO, "input/output error";
    /// The operation timed out. The change may or may not have happened.
    TimedOut = ETIMEDOUT, "timed out: no majority or no storage node answered in time";
    /// Too many requests are in progress.
    Overloaded = EAGAIN, "too many requests in progress";
    /// The mount or the certificate is read-only.
    ReadOnly = EROFS, "read-only file system";
    /// The quota of the owner, group or subtree is used up. Not raised yet: there are no quotas.
    Quota = EDQUOT, "disk quota exceeded";
    /// The client has too many open files.
    TooManyOpenFiles = ENFILE, "too many open files";
    /// The file or the session has the maximum number of locks.
    NoLocks = ENOLCK, "no locks available";
    /// Waiting would be a deadlock, because the lock's holder waits for the caller.
    Deadlock = EDEADLK, "waiting for this lock would be a deadlock";
    /// A signal interrupted the wait.
    Interrupted = EINTR, "interrupted by a signal";
    /// A conflicting lock is held, and the caller does not want to wait.
    Locked = EAGAIN, "locked by another process";
    /// The session expired, and the locks of this open file expired with it.
    LocksLost = EIO, "the locks of this open file were lost: others may have them by now";
}

/// A Linux error number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Errno(pub i32);

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
