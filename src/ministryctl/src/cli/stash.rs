//! The arguments of `stash` and `edit`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ministry_types::units;

use super::identity::IdentityArgs;

/// `stash`.
#[derive(Debug, Subcommand)]
pub enum StashCommand {
    /// Pair a local folder with a directory, and merge what both have. Deletes nothing.
    #[command(
        after_help = "Example:\n  ministryctl stash create home:/team/paper ~/paper --exclude '*.aux'"
    )]
    Create(CreateArgs),
    /// Pass on the changes of both sides. Exits with 1 while conflict copies or failed paths remain.
    #[command(after_help = "Example:\n  ministryctl stash sync ~/paper --follow")]
    Sync(SyncArgs),
    /// Show unsent changes, conflict copies and the last sync. Needs no network.
    Status {
        /// The local folder.
        folder: PathBuf,
    },
    /// End the pairing. All files stay on both sides, and so do the excluded patterns.
    Forget {
        /// The local folder.
        folder: PathBuf,
    },
}

/// `stash create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// CLUSTER:/PATH as for 'mount', or :/PATH with --identity or the operator's credentials.
    pub directory: String,
    /// The local folder. One of the two is created if it is missing.
    pub folder: PathBuf,
    /// Do not sync what matches, as in .gitignore and with braces; can be repeated.
    #[arg(long, value_name = "GLOB")]
    pub exclude: Vec<String>,
    /// Change nothing in the cluster. Local edits stay local.
    #[arg(long)]
    pub pull_only: bool,
    /// Push although the directory has no trash. Late writes to a replaced file are then lost.
    #[arg(long)]
    pub no_trash: bool,
    /// Keep the local versions that a sync replaces or removes for this time.
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = units::timeout)]
    pub keep: Duration,
    /// Above this size, the oldest of them go earlier. A number without a unit means bytes.
    #[arg(long, value_name = "SIZE", default_value = "10G", value_parser = |text: &str| units::size(text, 1))]
    pub keep_size: u64,
    /// Folder with a client's credentials for DIRECTORY.
    #[arg(long, value_name = "DIR")]
    pub identity: Option<PathBuf>,
}

/// `stash sync`.
#[derive(Debug, Default, Args)]
pub struct SyncArgs {
    /// The local folder.
    pub folder: PathBuf,
    /// Keep running, sync each change, and wait through outages.
    #[arg(long)]
    pub follow: bool,
    /// List what would be done, and change nothing.
    #[arg(long, conflicts_with = "follow")]
    pub dry_run: bool,
    /// Remove up to so many files [default: 100 or a tenth of all, and none if a side is empty].
    #[arg(long, value_name = "COUNT")]
    pub max_delete: Option<u64>,
    /// Read all local files, whatever their times say.
    #[arg(long)]
    pub checksum: bool,
}

/// `edit`.
#[derive(Debug, Args)]
#[command(after_help = "\
COMMAND gets the path of the copy in place of each argument {}, or else as its last argument, and in
MINISTRY_FILE. If it succeeds, the copy replaces FILE. Exits with 6 if somebody else has changed FILE
meanwhile, and with 1 if COMMAND fails. A changed copy is then kept, and its path is printed.
So is its folder if COMMAND leaves other files there, or may still be running.

Examples:
  ministryctl edit /mnt/ministry/app.conf -- vi
  ministryctl edit home:/team/stock.db -- sqlite3 {} 'delete from orders'")]
pub struct EditArgs {
    /// A path on a mount, CLUSTER:/PATH as for 'mount', or :/PATH. The file need not exist.
    pub file: PathBuf,
    /// FILE is a path from the root of the file system.
    #[arg(long)]
    pub fs_path: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}
