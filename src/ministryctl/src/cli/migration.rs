//! The arguments of the commands that divide and join the name space.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, value_parser};
use ministry_types::limits::{BATCH_INODES_MAX, LEARNERS_MAX};

/// A ministry, as an operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MinistryName {
    /// By its number.
    Number(u64),
    /// By a directory that it owns.
    Path(PathBuf),
}

impl From<OsString> for MinistryName {
    fn from(text: OsString) -> MinistryName {
        let number = text.to_str().and_then(|text| text.parse().ok());
        number.map_or_else(|| MinistryName::Path(text.into()), MinistryName::Number)
    }
}

/// The flags of `split`, `move` and `merge`.
#[derive(Debug, Args)]
pub struct MigrationFlags {
    /// Wait until the end, at most --timeout, and show the progress.
    #[arg(long)]
    pub wait: bool,
    /// Count what would move, and change nothing.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Accepted, and ignored: directories of any size move.
    #[arg(long = "large-directories", hide = true)]
    _large_directories: bool,
    /// Inodes that pause and move together, at most 4096.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=BATCH_INODES_MAX as i64))]
    pub batch_inodes: Option<u32>,
    /// Take paths from the root of the file system, even if they lead into a mount.
    #[arg(long)]
    pub fs_path: bool,
}

/// `ministryctl ministry split`.
#[derive(Debug, Args)]
#[command(after_help = "\
Programs can go on using the tree. Files that are locked or being written stay behind.

Examples:
  ministryctl ministry split /mnt/ministry/home --dry-run
  ministryctl ministry split /home --nodes 4c1e,77d0,a913 --wait")]
pub struct SplitArgs {
    /// A directory, on a mount or from the root of the file system.
    pub path: PathBuf,
    /// The three members; the first becomes minister [default: the president chooses].
    #[arg(long, value_name = "A,B,C", value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// How it migrates.
    #[command(flatten)]
    pub flags: MigrationFlags,
}

/// `ministryctl ministry move`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl ministry move /home/ann --to 3 --wait
  ministryctl ministry move /home --from 1 --to 2      collect what a split or mv has left in 1")]
pub struct MoveArgs {
    /// A directory, on a mount or from the root of the file system.
    pub path: PathBuf,
    /// The ministry that gets it: its number, or a directory that it owns.
    #[arg(long, value_name = "MINISTRY")]
    pub to: MinistryName,
    /// The ministry whose inodes below PATH move [default: the owner of PATH].
    #[arg(long, value_name = "MINISTRY")]
    pub from: Option<MinistryName>,
    /// How it migrates.
    #[command(flatten)]
    pub flags: MigrationFlags,
}

/// `ministryctl ministry merge`.
#[derive(Debug, Args)]
#[command(after_help = "\
If files are locked or being written, the ministry remains with them, and --wait exits with 1.

Examples:
  ministryctl ministry merge /home --wait
  ministryctl ministry merge 3 --into 2")]
pub struct MergeArgs {
    /// The ministry to remove: its number, or the top directory of one of its subtrees.
    pub ministry: MinistryName,
    /// The ministry that gets everything [default: the owner of the directory above].
    #[arg(long, value_name = "MINISTRY")]
    pub into: Option<MinistryName>,
    /// How it migrates.
    #[command(flatten)]
    pub flags: MigrationFlags,
}

/// `ministryctl ministry cancel`.
#[derive(Debug, Args)]
pub struct CancelArgs {
    /// The source or the target: its number, or a directory that it owns.
    pub ministry: MinistryName,
    /// Take the path from the root of the file system, even if it leads into a mount.
    #[arg(long)]
    pub fs_path: bool,
}

/// `ministryctl ministry clerks`.
#[derive(Debug, Args)]
#[command(after_help = "\
Balancing removes added clerks that have little to do, unless you pin the ministry.

Example:
  ministryctl ministry clerks /software 2 --wait")]
pub struct ClerksArgs {
    /// The ministry: its number, or a directory that it owns.
    pub ministry: MinistryName,
    /// Number of clerks beside its three voting members, 0 to 6.
    #[arg(value_parser = value_parser!(u32).range(0..=LEARNERS_MAX as i64))]
    pub count: u32,
    /// Wait until they have the ministry's state, at most --timeout.
    #[arg(long)]
    pub wait: bool,
    /// Take the path from the root of the file system, even if it leads into a mount.
    #[arg(long)]
    pub fs_path: bool,
}

/// `ministryctl rm`.
#[derive(Debug, Args)]
#[command(after_help = "\
This checks no permissions and only a trash can undo it. The space is freed in the background. Open files
and files with a hard link elsewhere survive. A path that could mean two places is refused.

Examples:
  ministryctl rm /mnt/ministry/builds/old
  ministryctl rm :/builds/old --dry-run")]
pub struct RemoveArgs {
    /// A directory, on a mount or from the root of the file system.
    pub path: PathBuf,
    /// Take PATH from the root of the file system, whatever this machine has there.
    #[arg(long)]
    pub fs_path: bool,
    /// Only say which tree would be removed, and how large it is.
    #[arg(long)]
    pub dry_run: bool,
}
