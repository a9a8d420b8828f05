//! The arguments of `check`.

use std::path::PathBuf;

use clap::Args;

/// The default of `--limit`.
pub const LISTED: usize = 1000;

/// `check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Programs can work meanwhile, and nothing is changed. No blocks are read: 'scrub' does that. A part that
does not answer is left out after --timeout, by default 30s.

Exits with 1 if there is damage, and otherwise with 5 if a part was left out.

Examples:
  ministryctl check
  ministryctl check /mnt/ministry/home/ann
  ministryctl check --json --limit 100000")]
pub struct CheckArgs {
    /// Verify only this file or directory. Unreachable inodes are then not found.
    pub path: Option<PathBuf>,
    /// PATH is a path from the root of the file system.
    #[arg(long, requires = "path")]
    pub fs_path: bool,
    /// List at most this many defects, and only count the others.
    #[arg(long, value_name = "COUNT", default_value_t = LISTED)]
    pub limit: usize,
}
