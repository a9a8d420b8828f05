//! The arguments of `ls`, `cat`, `get` and `put`.

use std::path::PathBuf;

use clap::Args;

use super::identity::IdentityArgs;

/// `ls`.
#[derive(Debug, Args)]
#[command(after_help = "\
With --json, each name is one document on one line.

Example:
  ministryctl ls -l :/team")]
pub struct ListArgs {
    /// :/PATH, CLUSTER:/PATH as for 'mount', or a path on a mount.
    #[arg(value_name = "PATH", default_value = ":/")]
    pub paths: Vec<PathBuf>,
    /// Also show the mode, owner, group, size and time.
    #[arg(long, short)]
    pub long: bool,
    /// Also list all directories below.
    #[arg(long, short, short_alias = 'R')]
    pub recursive: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// `cat`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  ministryctl cat :/team/notes.txt")]
pub struct CatArgs {
    /// :/PATH, CLUSTER:/PATH as for 'mount', or a path on a mount.
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// `get` and `put`.
#[derive(Debug, Args)]
#[command(after_help = "\
Write a path of the cluster as :/PATH, or as CLUSTER:/PATH as for 'mount'. Each file appears whole or
not at all. Exits with 1 if a path was left out.

Examples:
  ministryctl put report.odt :/team/
  ministryctl put -r src docs :/team
  ministryctl get -r :/team/src copy")]
pub struct CopyArgs {
    /// What to copy. DIRECTORY/. stands for the content of a directory.
    #[arg(value_name = "SOURCE", required = true)]
    pub sources: Vec<PathBuf>,
    /// The directory to copy into, or the name of a single copy.
    pub target: PathBuf,
    /// Copy directories with everything in them.
    #[arg(long, short, short_alias = 'R')]
    pub recursive: bool,
    #[command(flatten)]
    pub identity: IdentityArgs,
}
