//! The arguments of `hold`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::identity::IdentityArgs;

/// `hold`.
#[derive(Debug, Args)]
#[command(after_help = "\
Waits until it can create PATH, without a limit unless --timeout is given. COMMAND gets the fencing token
in MINISTRY_TOKEN. It is ended with all its descendants before the cluster can remove the file.

Exits with the code of COMMAND, or with 75 if it has ended COMMAND because the file was lost.

Examples:
  mkdir /mnt/ministry/locks; setfattr -n ministry.ephemeral -v 1 /mnt/ministry/locks
  ministryctl hold /mnt/ministry/locks/scheduler -- ./scheduler
  ministryctl hold --no-wait --fs-path /locks/backup -- ./backup")]
pub struct HoldArgs {
    /// The file to create, in a directory with the attribute ministry.ephemeral.
    pub path: PathBuf,
    /// PATH is a path from the root of the file system.
    #[arg(long)]
    pub fs_path: bool,
    /// Exit with 1 if the file exists, or a quota has no room for it.
    #[arg(long)]
    pub no_wait: bool,
    /// The line in the file [default: host name and process id].
    #[arg(long, value_name = "TEXT")]
    pub value: Option<String>,
    /// The credentials.
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}
