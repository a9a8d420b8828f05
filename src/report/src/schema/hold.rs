//! The output of `hold`.

use serde::Serialize;

/// Printed before the command starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HeldOut {
    /// The path as it was given.
    pub path: String,
    /// Inode of the file.
    pub inode: u64,
    /// Its fencing token, as text, because many parsers would round the number.
    pub token: String,
}
