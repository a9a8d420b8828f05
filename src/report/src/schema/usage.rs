//! The output of `quota` and `du`.

use serde::Serialize;

/// `quota list`.
#[derive(Debug, Serialize)]
pub struct QuotasOut {
    /// The volumes with a quota, by path.
    pub quotas: Vec<QuotaOut>,
}

/// `quota set` and `quota remove`, or one volume of `quota list`.
#[derive(Debug, Default, Serialize)]
pub struct QuotaOut {
    /// The path in the file system.
    pub path: String,
    /// The inode number of the volume's root.
    pub volume: u64,
    /// The limit of the sizes.
    pub limit_bytes: Option<u64>,
    /// The limit of the inodes.
    pub limit_files: Option<u64>,
    /// Sizes of the regular files, if they are known.
    pub used_bytes: Option<u64>,
    /// Number of inodes, if it is known.
    pub used_files: Option<u64>,
    /// Whether the usage is the present one of all ministries.
    pub complete: bool,
}

/// `du`.
#[derive(Debug, Serialize)]
pub struct TotalsOut {
    /// The path in the file system.
    pub path: String,
    /// Sizes of the regular files.
    pub bytes: u64,
    /// Number of names below it that are no directories.
    pub files: u64,
    /// Number of directories below it.
    pub directories: u64,
    /// The newest `ctime`.
    pub changed: String,
    /// With `--depth`: the subdirectories, the largest first.
    pub children: Vec<TotalsOut>,
}
