//! Errors for the user: one line on standard error and an exit code.

use std::fmt;

use ministry_types::text::printable;

/// Kind of a failure; its number is the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The command failed.
    Failed = 1,
    /// Wrong command line or settings.
    Usage = 2,
    /// The data folder is not usable by this node.
    Folder = 3,
}

/// A failure with its kind.
#[derive(Debug)]
pub struct Failure {
    /// Its kind.
    pub kind: Kind,
    /// What failed and what to do next.
    pub error: anyhow::Error,
}

impl Failure {
    /// Creates a failure for wrong usage or settings.
    pub fn usage(error: impl Into<anyhow::Error>) -> Failure {
        Failure { kind: Kind::Usage, error: error.into() }
    }

    /// Creates a failure for an unusable data folder.
    pub fn folder(error: impl Into<anyhow::Error>) -> Failure {
        Failure { kind: Kind::Folder, error: error.into() }
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure { kind: Kind::Failed, error: error.into() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The alternate format prints the error and its causes on one line.
        f.write_str(&printable(&format!("{:#}", self.error)))
    }
}
