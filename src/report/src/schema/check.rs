//! The output of `check`.

use serde::Serialize;

/// `check`.
#[derive(Debug, Serialize)]
pub struct CheckOut {
    /// The path in the file system.
    pub path: String,
    /// Number of inodes.
    pub inodes: u64,
    /// Number of names.
    pub names: u64,
    /// Number of objects at storage. Replicas count once.
    pub objects: u64,
    /// The kinds of damage that were found.
    pub kinds: Vec<DamageKindOut>,
    /// The defects, up to `--limit`.
    pub damage: Vec<DamageOut>,
    /// What could not be verified.
    pub unchecked: Vec<String>,
}

/// A kind of damage.
#[derive(Debug, Serialize)]
pub struct DamageKindOut {
    /// Its name.
    pub kind: &'static str,
    /// Number of defects, with those that are not listed.
    pub count: u64,
    /// What it means.
    pub meaning: &'static str,
    /// What to do.
    pub advice: &'static str,
}

/// One defect.
#[derive(Debug, Serialize)]
pub struct DamageOut {
    /// The name of its kind.
    pub kind: &'static str,
    /// The inode.
    pub inode: u64,
    /// A path of it, if it has one.
    pub path: Option<String>,
    /// What was found.
    pub detail: String,
}
