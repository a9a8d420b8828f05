//! The arguments of `volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `ministryctl volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Make a directory tree a volume. Renames and hard links across its border then fail with EXDEV.
    #[command(after_help = "\
Each inode of the tree gets a label. Some renames and links in it wait meanwhile, so make large
volumes while they are empty. The work goes on if this command is interrupted.

Examples:
  ministryctl volume create /mnt/ministry/team")]
    Create(VolumeArgs),
    /// List the volumes with their own quota, trash and change feed.
    #[command(after_help = "\
Examples:
  ministryctl volume list
  ministryctl volume list /mnt/ministry/team/src")]
    List {
        /// List only the volumes around this directory.
        path: Option<PathBuf>,
        /// PATH is a path from the root of the file system.
        #[arg(long, requires = "path")]
        fs_path: bool,
    },
    /// Return a tree to the volume around it, or cancel its creation. All files stay.
    #[command(after_help = "Examples:\n  ministryctl volume remove /mnt/ministry/team")]
    Remove(VolumeArgs),
}

/// `volume create` and `volume remove`.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// The top directory.
    pub path: PathBuf,
    /// PATH is a path from the root of the file system.
    #[arg(long)]
    pub fs_path: bool,
}
