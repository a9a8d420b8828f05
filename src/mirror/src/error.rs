//! Errors that end a run, and those that concern only one path.

use std::io;
use std::path::{Path, PathBuf};

use ministry_types::text::PathText;

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call failed: the name of the tree, the path in it, and the cause.
    #[error("{}: {}", located(.0, .1), .2)]
    Io(String, PathBuf, io::Error),
    /// An object changed or vanished while it was read.
    #[error("{}: kept changing while it was read", .0.text())]
    Changed(PathBuf),
    /// No source has what the manifest describes. The text says what is wrong with each.
    #[error("{}: no source has the content of the manifest ({})", .0.text(), .1)]
    NoContent(PathBuf, String),
    /// A local file cannot be used: a manifest, or the working copy of the index.
    #[error("{0}: {1}")]
    File(String, io::Error),
    /// A manifest is invalid: its name, the line, and the reason.
    #[error("the manifest {0} is damaged in line {1}: {2}")]
    Damaged(String, u64, String),
    /// The target is not a mirror of this source.
    #[error(
        "the target {0}: choose an empty one, or give --adopt, which replaces or removes everything in it"
    )]
    Foreign(String),
    /// The state in the target cannot be trusted or read.
    #[error("{0} is not the state of a mirror by this user and release: remove it")]
    ForeignState(String),
    /// One tree contains the other.
    #[error("the source and the target overlap: choose a target beside the source")]
    Overlap,
    /// Another run has locked the target.
    #[error("another mirror is running on {0}")]
    Busy(String),
    /// The lock of the target has expired.
    #[error("the lock on the target is lost: {0}")]
    LockLost(io::Error),
    /// The top of a tree was removed.
    #[error("{0} no longer exists")]
    Gone(String),
    /// The path of a tree leads to another directory by now, or to none.
    #[error("{0} was moved or replaced")]
    Replaced(String),
    /// A file system is missing at this path of the source.
    #[error(
        "{}: the file system that was mounted here is gone or empty, so its copy stays: mount it, or give --forget-unmounted",
        .0.text()
    )]
    Unmounted(PathBuf),
    /// This directory of the target is a mount point, or the target of another mirror.
    #[error("{}: the target has a mounted disk or another mirror here, so that stays: move it out of the target", .0.text())]
    Nested(PathBuf),
    /// A disk that is mounted within the target has something here that the mirror has not written.
    #[error(
        "{}: lies on a disk that is mounted in the target, and this mirror has not written it, so it stays: move it away, or unmount that disk",
        .0.text()
    )]
    Unwritten(PathBuf),
    /// The target takes the first path for the second one.
    #[error("{}: the target ignores case, and has {} in its place", .0.text(), .1.text())]
    Collision(PathBuf, PathBuf),
    /// The content is copied, but the target has refused the attribute that the text names.
    #[error("{}: copied without its {} (see --ignore-refused-attributes)", .0.text(), .1)]
    Refused(PathBuf, String),
    /// More files would be deleted than is allowed.
    #[error("{0} files would be deleted: check the source, then repeat with --max-delete {0}")]
    TooManyDeletions(u64),
    /// The target has a later state than this snapshot.
    #[error(
        "the target has a later state than the {0}: take a new snapshot, or give --allow-older"
    )]
    Older(String),
    /// The changes of the source cannot be followed.
    #[error("cannot follow the source: {0}")]
    Feed(io::Error),
    /// A manifest or its content fails a check that a signature requires.
    #[error("{0}")]
    Untrusted(String),
    /// A folder cannot be used as a stash: its name, and the reason.
    #[error("{0} {1}")]
    Stash(String, String),
}

impl Error {
    /// Returns whether a cluster was unreachable, so that a later attempt may succeed.
    pub fn is_outage(&self) -> bool {
        match self {
            Error::Io(_, _, error) | Error::Feed(error) => error.kind() == io::ErrorKind::TimedOut,
            other => matches!(other, Error::LockLost(_)),
        }
    }

    /// Returns whether a tree has no room.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::Io(_, _, error) if matches!(error.kind(), StorageFull | QuotaExceeded))
    }

    /// Names the path that the user knows in place of a temporary one.
    pub(crate) fn about(self, path: &Path) -> Error {
        match self {
            Error::Io(tree, _, error) => Error::Io(tree, path.to_owned(), error),
            other => other,
        }
    }

    /// Returns the affected path if the run can continue with the others.
    pub(crate) fn path(&self) -> Option<&Path> {
        use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull, TimedOut};
        match self {
            Error::Io(_, path, error) => match error.kind() {
                TimedOut | StorageFull | QuotaExceeded | ReadOnlyFilesystem => None,
                _ => Some(path),
            },
            Error::Changed(path)
            | Error::NoContent(path, _)
            | Error::Unmounted(path)
            | Error::Nested(path)
            | Error::Unwritten(path)
            | Error::Collision(path, _)
            | Error::Refused(path, _) => Some(path),
            _ => None,
        }
    }
}

pub fn located(tree: &str, path: &Path) -> String {
    match path.as_os_str().is_empty() {
        true => tree.to_owned(),
        false => format!("{}/{}", tree.trim_end_matches('/'), path.text()),
    }
}

/// Returns whether a path leads nowhere, or to another kind of object than before.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP | libc::ESTALE))
}

/// Adds the name of a tree and a path to an error.
pub trait Locate<T> {
    fn at(self, tree: &str, path: &Path) -> Result<T>;

    /// For a tree that others change: what has vanished is [`Error::Changed`].
    fn at_live(self, tree: &str, path: &Path) -> Result<T>;
}

impl<T> Locate<T> for io::Result<T> {
    fn at(self, tree: &str, path: &Path) -> Result<T> {
        self.map_err(|error| Error::Io(tree.to_owned(), path.to_owned(), error))
    }

    fn at_live(self, tree: &str, path: &Path) -> Result<T> {
        match self {
            Err(error) if is_absent(&error) || error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(Error::Changed(path.to_owned()))
            }
            other => other.at(tree, path),
        }
    }
}
