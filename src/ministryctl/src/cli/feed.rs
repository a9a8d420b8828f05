//! The arguments of `watch`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ministry_types::units::timeout;

use super::identity::IdentityArgs;

/// `watch`.
#[derive(Debug, Args)]
#[command(after_help = "\
Events are created, removed, moved_from, moved_to, modified and attributes. The first watch switches
the change feed of the enclosing volume on. Exits with 1 if events are missing, if the directory is
removed, or if PROGRAM fails.

Examples:
  ministryctl watch /mnt/ministry/inbox
  ministryctl watch /mnt/ministry/inbox --cursor inbox.cursor --exec ./import
  ministryctl watch /mnt/ministry/app.conf --cursor app.cursor --count 1")]
pub struct FeedArgs {
    /// A directory, with all below it; or any other name, which need not exist.
    pub path: PathBuf,
    /// PATH is a path from the root of the file system.
    #[arg(long)]
    pub fs_path: bool,
    /// Leave out the changes inside subdirectories.
    #[arg(long)]
    pub shallow: bool,
    /// Show the user and the client of each change, as --json always does.
    #[arg(long)]
    pub who: bool,
    /// Resume at the position in FILE if it exists, and keep it up to date.
    #[arg(long, value_name = "FILE")]
    pub cursor: Option<PathBuf>,
    /// Run PROGRAM for each event, which it finds in the variables MINISTRY_EVENT_ID, _KIND, _PATH, _NAME,
    /// _TYPE, _INODE, _UID and _CLIENT.
    #[arg(long, value_name = "PROGRAM")]
    pub exec: Option<PathBuf>,
    /// End after N events. 0 only takes a cursor.
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// End when no event has come for this time.
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    pub wait: Option<Duration>,
    /// As an operator: switch the change feed of the directory's volume off, and end its watches.
    #[arg(long, conflicts_with_all = ["shallow", "cursor", "exec", "count", "wait"])]
    pub off: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}
