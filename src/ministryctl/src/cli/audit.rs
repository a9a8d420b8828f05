//! The arguments of `audit` and `key`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ministry_types::units;

use super::identity::IdentityArgs;

/// `audit`.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Append the changes below a directory, and the orders of the president, to a log.
    #[command(after_help = "\
It goes on where the log ends, and prints the last hash after each write. Keep that elsewhere. Orders
need an operator's credentials.

Example:
  ministryctl audit record :/team team.audit --sign audit.key")]
    Record(RecordArgs),
    /// Name the first line of a log that was changed, removed or reordered. Exits with 1 if there is one.
    #[command(after_help = "Example:\n  ministryctl audit verify team.audit --trust audit.key.pub")]
    Verify(VerifyArgs),
}

/// `audit record`.
#[derive(Debug, Args)]
pub struct RecordArgs {
    /// The directory.
    pub path: PathBuf,
    /// The file of the log, outside that directory.
    pub log: PathBuf,
    /// PATH is a path from the root of the file system.
    #[arg(long)]
    pub fs_path: bool,
    /// Sign the checkpoints with this private key, from 'ministryctl key create'.
    #[arg(long, value_name = "KEY")]
    pub sign: Option<PathBuf>,
    /// End when no change has come for this time.
    #[arg(long, value_name = "TIME", value_parser = units::timeout)]
    pub wait: Option<Duration>,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// `audit verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The file of the log.
    pub log: PathBuf,
    /// Require that this key has signed all of it.
    #[arg(long, value_name = "PUBLIC_KEY")]
    pub trust: Option<PathBuf>,
    /// Require a line with this hash, which proves all lines up to it.
    #[arg(long, value_name = "HASH", value_parser = hash)]
    pub last_hash: Option<String>,
}

fn hash(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_valid.then(|| text.to_lowercase()).ok_or("write 64 hexadecimal digits")
}

/// `key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Write a new private Ed25519 key to FILE, and its public key to FILE.pub.
    Create {
        /// Neither file may exist.
        file: PathBuf,
    },
}
