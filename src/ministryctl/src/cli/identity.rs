//! The argument of commands that need only a client's credentials.

use std::path::PathBuf;

use clap::Args;

/// `--identity`.
#[derive(Debug, Args)]
pub struct IdentityArgs {
    /// Folder with a client's credentials [default: use the operator's].
    #[arg(long, value_name = "DIR", env = "MINISTRY_IDENTITY")]
    pub identity: Option<PathBuf>,
}
