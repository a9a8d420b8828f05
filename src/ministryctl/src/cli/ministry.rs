//! The arguments of `ministry` and `pool`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Subcommand};

use super::balance::{PinArgs, SpreadArgs};
use super::inspect::WatchArgs;
use super::migration::{CancelArgs, ClerksArgs, MergeArgs, MoveArgs, SplitArgs};

/// `ministryctl ministry`.
#[derive(Debug, Subcommand)]
pub enum MinistryCommand {
    /// List the ministries, as `ministryctl ministries` does.
    List(WatchArgs),
    /// Give a directory and everything below it to a new ministry.
    Split(SplitArgs),
    /// Give a directory and everything below it to an existing ministry.
    Move(MoveArgs),
    /// Give all that a ministry has to another one, and remove it.
    Merge(MergeArgs),
    /// End a split, move or merge. What has moved stays where it is.
    Cancel(CancelArgs),
    /// Create a ministry for a directory, by a split or with a pool of its own.
    Create(MinistryCreateArgs),
    /// Set how many clerks are added to a ministry to answer reads.
    Clerks(ClerksArgs),
    /// Deal the subdirectories of a directory out to several ministries, also future ones.
    Spread(SpreadArgs),
    /// Exempt a ministry from automatic balancing.
    Pin(PinArgs),
    /// Let the president balance a pinned ministry again.
    Unpin(PinArgs),
}

/// `ministryctl ministry create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  mkdir /mnt/ministry/builds && ministryctl ministry create --subtree /builds --wait")]
pub struct MinistryCreateArgs {
    /// Absolute path of the directory: on a mount, or from the root of the file system.
    #[arg(long, value_name = "PATH", value_parser = PathBufValueParser::new().try_map(fs_path))]
    pub subtree: PathBuf,
    /// Store its files in a new pool with this many replicas, 3 to 7; the directory must be empty [default: the pool of its parent].
    #[arg(long, value_name = "N")]
    pub replicas: Option<usize>,
    /// Writes wait while fewer replicas are available [default: 2].
    #[arg(long, value_name = "N", requires = "replicas")]
    pub min_replicas: Option<usize>,
    /// Wait until the new ministry serves the whole tree, at most --timeout.
    #[arg(long)]
    pub wait: bool,
}

/// `ministryctl pool`.
#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// List the pools, as `ministryctl pools` does.
    List,
    /// Change the number of replicas of a pool, also for its existing files.
    Set(PoolSetArgs),
}

/// `ministryctl pool set`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  ministryctl pool set 0 --replicas 5 --min-replicas 3")]
pub struct PoolSetArgs {
    /// Number of the pool, as 'ministryctl pools' shows it.
    pub pool: u8,
    /// Number of replicas if there are enough nodes, 3 to 7.
    #[arg(long, value_name = "N", required_unless_present = "min_replicas")]
    pub replicas: Option<usize>,
    /// Writes wait while fewer replicas are available.
    #[arg(long, value_name = "N")]
    pub min_replicas: Option<usize>,
}

pub(super) fn fs_path(path: PathBuf) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    if !text.starts_with('/') && !text.starts_with(":/") {
        return Err("give a path from the root '/' of the file system".to_owned());
    }
    if text.split('/').any(|part| part == "." || part == "..") {
        return Err("give a path without '.' and '..'".to_owned());
    }
    match path.parent().is_none() {
        true => {
            Err("the root always belongs to the root ministry: give a directory below it".into())
        }
        false => Ok(path.components().collect()),
    }
}
