//! The arguments of `manifest` and `mirror`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ministry_types::{Address, units};

/// `mirror`.
#[derive(Debug, Args)]
#[command(after_help = "\
A tree is a local folder, CLUSTER:/PATH as for 'mount', or :/PATH with the operator's credentials.
TARGET must be new, empty, or a mirror of SOURCE. What SOURCE lacks is removed from it. An interrupted
run can be repeated. Exits with 1 if a path was left out.

Examples:
  ministryctl mirror /srv/old :/imported --dry-run
  ministryctl mirror home:/team /backup/team --follow --delete-limit 10000
  ministryctl mirror :/team far:/team --snapshots --follow
  ministryctl mirror home:/data far:/data --manifest data.jsonl --from /mnt/usb/data")]
pub struct MirrorArgs {
    /// The tree to copy.
    pub source: PathBuf,
    /// The tree that becomes equal to it.
    pub target: PathBuf,
    /// List what would be added, changed and removed in TARGET, and change nothing.
    #[arg(long, conflicts_with_all = ["follow", "checksum"])]
    pub dry_run: bool,
    /// Copy and remove nothing below the mount points in SOURCE.
    #[arg(long, conflicts_with = "manifest")]
    pub one_file_system: bool,
    /// Keep running, and copy each change.
    #[arg(long, conflicts_with = "manifest")]
    pub follow: bool,
    /// Copy the newest snapshot around SOURCE instead of its live files; with --follow, each time there is a newer one.
    #[arg(long, conflicts_with = "manifest")]
    pub snapshots: bool,
    /// Operator's credentials for the cluster of TARGET, which then gets a snapshot of the same name. :/PATH needs none.
    #[arg(long, value_name = "DIR", requires = "snapshots")]
    pub target_admin: Option<PathBuf>,
    /// TARGET keeps so many copies of scheduled snapshots [default: 64].
    #[arg(long, value_name = "COUNT", requires = "snapshots", value_parser = clap::value_parser!(u8).range(1..128))]
    pub keep_snapshots: Option<u8>,
    /// Fail if the newest snapshot is older than this. Without it, one that is older than 25h gives a warning.
    #[arg(long, value_name = "TIME", requires = "snapshots", value_parser = units::timeout)]
    pub max_age: Option<Duration>,
    /// Copy the snapshot even if TARGET has a later state, and so take TARGET back.
    #[arg(long, requires = "snapshots", conflicts_with = "follow")]
    pub allow_older: bool,
    /// With --follow, also pass over the whole tree this often [default: 1d].
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = units::timeout)]
    pub rescan: Option<Duration>,
    /// Copy what this manifest describes, and verify each block against it.
    #[arg(long, value_name = "FILE")]
    pub manifest: Option<PathBuf>,
    /// Require that this key has signed the manifest, and that it is not older than the last one. Nothing changes
    /// until all new content is verified.
    #[arg(long, value_name = "PUBLIC_KEY", requires = "manifest")]
    pub trust: Option<PathBuf>,
    /// Another tree with files of the manifest; can be repeated.
    #[arg(long, value_name = "TREE", requires = "manifest")]
    pub from: Vec<PathBuf>,
    /// Fail rather than delete more files than this; with --follow, between two rescans.
    #[arg(long, value_name = "COUNT")]
    pub delete_limit: Option<u64>,
    /// The same, but it also lets an empty SOURCE empty TARGET.
    #[arg(long, value_name = "COUNT")]
    pub max_delete: Option<u64>,
    /// Remove what SOURCE lacks before anything is copied, to free space. Moved files are then copied again.
    #[arg(long, conflicts_with = "manifest")]
    pub delete_before: bool,
    /// Remove the copies of file systems that are no longer mounted below SOURCE.
    #[arg(long, conflicts_with = "follow")]
    pub forget_unmounted: bool,
    /// Do not count it as a failure if TARGET refuses an owner, a mode, a time or an attribute.
    #[arg(long)]
    pub ignore_refused_attributes: bool,
    /// Read all files on both sides, whatever their times say.
    #[arg(long)]
    pub checksum: bool,
    /// Use a TARGET that is no mirror of SOURCE. Everything in it is replaced or removed.
    #[arg(long)]
    pub adopt: bool,
    /// Folder with a client's credentials for SOURCE.
    #[arg(long, value_name = "DIR")]
    pub source_identity: Option<PathBuf>,
    /// Folder with a client's credentials for TARGET.
    #[arg(long, value_name = "DIR")]
    pub target_identity: Option<PathBuf>,
    /// Serve /metrics at HOST:PORT.
    #[arg(long, value_name = "ADDR", requires = "follow")]
    pub metrics: Option<Address>,
}

/// `manifest`.
#[derive(Debug, Subcommand)]
pub enum ManifestCommand {
    /// Write the names, attributes and hashes of a tree to a file.
    #[command(after_help = "Example:\n  ministryctl manifest create :/team --output team.jsonl")]
    Create {
        #[command(flatten)]
        tree: TreeArgs,
        /// The file to write. It is replaced at the end.
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
        /// An earlier manifest of this tree, so that only changed files are read.
        #[arg(long, value_name = "FILE")]
        previous: Option<PathBuf>,
        /// Sign it with this private key, from 'ministryctl key create'.
        #[arg(long, value_name = "KEY")]
        sign: Option<PathBuf>,
    },
    /// List the differences between two manifests. Exits with 1 if there are any.
    #[command(after_help = "Example:\n  ministryctl manifest diff monday.jsonl tuesday.jsonl")]
    Diff {
        /// The earlier manifest.
        old: PathBuf,
        /// The later manifest.
        new: PathBuf,
    },
    /// Read all of a tree, and list its differences from a manifest. Exits with 1 if there are any.
    #[command(after_help = "Example:\n  ministryctl manifest verify team.jsonl /backup/team")]
    Verify {
        /// The manifest.
        manifest: PathBuf,
        /// Require that this key has signed it.
        #[arg(long, value_name = "PUBLIC_KEY")]
        trust: Option<PathBuf>,
        #[command(flatten)]
        tree: TreeArgs,
    },
}

/// The tree of a manifest.
#[derive(Debug, Args)]
pub struct TreeArgs {
    /// A local folder, CLUSTER:/PATH as for 'mount', or :/PATH with the operator's credentials.
    pub tree: PathBuf,
    /// Folder with a client's credentials for TREE.
    #[arg(long, value_name = "DIR")]
    pub identity: Option<PathBuf>,
}
