//! The answers of `manifest` and `mirror`.

use serde::Serialize;

/// `manifest create`, `mirror`, and each round of `mirror --follow`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MirrorOut {
    /// Names that were looked at.
    pub entries: u64,
    /// Names that were created or changed in the target, without directories.
    pub updated: u64,
    /// Names that were removed from the target.
    pub removed: u64,
    /// File data that was read, from either side.
    pub read_bytes: u64,
    /// File data that was sent to the target.
    pub sent_bytes: u64,
    /// File data that the target copied from older versions.
    pub reused_bytes: u64,
    /// The number of paths that were left out.
    pub failed: u64,
    /// The reasons for the first of them.
    pub problems: Vec<String>,
}

/// One line of `manifest diff` and `manifest verify`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DifferenceOut {
    /// The path below the top, which itself is `.`.
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// What has changed: `kind`, `content`, `mode`, `owner`, `mtime`, `xattrs` or `links`.
    pub fields: Vec<&'static str>,
}
