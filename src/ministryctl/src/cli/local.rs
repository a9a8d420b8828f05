//! The arguments of `local`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `local`.
#[derive(Debug, Subcommand)]
pub enum LocalCommand {
    /// Start a cluster on this machine and mount it. It keeps its data between starts.
    Up(UpArgs),
    /// Unmount and stop that cluster.
    Down(DownArgs),
}

/// `--state`.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// Folder for data, keys and logs [default: ~/.local/state/ministry-local].
    #[arg(long, value_name = "DIR")]
    pub state: Option<PathBuf>,
}

/// `local up`.
#[derive(Debug, Args)]
#[command(
    args_override_self = true,
    after_help = "\
Later starts use the same nodes, ports, mount point, dashboards and CPU budget.

Examples:
  ministryctl local up
  ministryctl local up --nodes 3 --mount /mnt/ministry
  ministryctl local up --no-mount"
)]
pub struct UpArgs {
    /// Number of nodes, 3 to 50 [default: 5].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(3..=50))]
    pub nodes: Option<u16>,
    /// The mount point: an empty folder, which is created if it is missing [default: ~/ministry].
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,
    /// Mount nothing, and need no FUSE. Use the files with 'ls', 'cat', 'get' and 'put'.
    #[arg(long)]
    pub no_mount: bool,
    #[command(flatten)]
    pub state: StateArgs,
    /// Node I listens on BASE+I, and serves its page on BASE+100+I [default: 7400].
    #[arg(long, value_name = "BASE", value_parser = clap::value_parser!(u16).range(1024..=65000))]
    pub port: Option<u16>,
    /// Folder with the ministryd and ministryctl to run [default: that of this program].
    #[arg(long, value_name = "DIR")]
    pub bin: Option<PathBuf>,
    /// Also start Prometheus on BASE+100, and show the dashboards on the pages of the nodes.
    #[arg(long)]
    pub dashboards: bool,
    /// The balancer takes a node as fully loaded at this CPU use, for example 0.1. It is not enforced.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    pub cpu_budget: Option<f64>,
}

/// `local down`.
#[derive(Debug, Args)]
#[command(args_override_self = true, after_help = "Example:\n  ministryctl local down --wipe")]
pub struct DownArgs {
    #[command(flatten)]
    pub state: StateArgs,
    /// Remove the cluster with all its data.
    #[arg(long)]
    pub wipe: bool,
}

fn cores(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|cores| (0.01..1000.0).contains(cores)).ok_or("cores from 0.01 to 999")
}
