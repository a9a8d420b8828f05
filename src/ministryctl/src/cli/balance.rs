//! The arguments of `balance`, `ministry spread`, `pin` and `unpin`.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use ministry_balance::Workload;
use ministry_types::balance::{Assignment, Rule};

use super::migration::MinistryName;

/// `ministryctl balance`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl balance                  loads, limits, and why an overloaded node gets no relief
  ministryctl balance advise           show orders instead of giving them
  ministryctl balance set rest=5m")]
pub struct BalanceArgs {
    /// What to do instead of showing the loads.
    #[command(subcommand)]
    pub command: Option<BalanceCommand>,
}

/// The subcommands of `balance`.
#[derive(Debug, Subcommand)]
pub enum BalanceCommand {
    /// Let the president balance the load. This is the default.
    #[command(after_help = "Examples:\n  ministryctl balance on")]
    On,
    /// Give no further balancing orders. Those under way go on.
    #[command(after_help = "Examples:\n  ministryctl balance off")]
    Off,
    /// Give no balancing orders, and show them in 'ministryctl balance' instead.
    #[command(after_help = "Examples:\n  ministryctl balance advise")]
    Advise,
    /// Change limits of the policy.
    Set(SetArgs),
    /// Run the policy again on its recorded inputs, and show where it decides otherwise.
    Replay(ReplayArgs),
    /// Run the policy on a model of a cluster. Needs no cluster.
    Simulate(SimulateArgs),
}

/// `ministryctl balance set`.
#[derive(Debug, Args)]
#[command(after_help = "\
Limits:
  overloaded       utilization above which a node is overloaded
  overloaded-for   how long a high load must last
  gain             points by which an order must lower the highest utilization
  rest             time without orders for a ministry after its last one
  split-share      part of an overloaded node that a ministry must use to be split
  move-below       an existing ministry takes the subtrees of a split if it stays below this
  grow-above       utilization of the clerks above which one is added
  shrink-below     a clerk is removed if the others stay below this
  shrink-after     how long that must hold
  merge-below      load of two ministries below which they are merged
  merge-after      how long that must hold; if it is set, no order is reversed sooner

Examples:
  ministryctl balance set overloaded-for=10s rest=20s merge-after=1m
  ministryctl balance set overloaded=75
  ministryctl balance set overloaded=default")]
pub struct SetArgs {
    /// Limits with their values: percent, a time such as 30s, 10m or 1h, or 'default'.
    #[arg(value_name = "NAME=VALUE", required = true)]
    pub limits: Vec<Assignment>,
}

/// `ministryctl balance replay`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl balance replay                       fails if a decision differs
  ministryctl balance replay --set overloaded=70   what a lower limit would have ordered")]
pub struct ReplayArgs {
    /// Use this limit in place of the recorded one, as in 'balance set'.
    #[arg(long, value_name = "NAME=VALUE", num_args = 1..)]
    pub set: Vec<Assignment>,
}

/// `ministryctl balance simulate`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl balance simulate --nodes 1000 --load daily
  ministryctl balance simulate --load alternating --hours 6 --set rest=2m")]
pub struct SimulateArgs {
    /// Number of nodes, 3 to 10000.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(3..=10_000))]
    pub nodes: u32,
    /// The pattern of load: zipf, alternating, daily, one-directory, slow-disks, growing, bursts, renames,
    /// late-renames, homes, jobs or content-store.
    #[arg(long, value_name = "PATTERN", default_value = "zipf")]
    pub load: Workload,
    /// Modelled time: 1 to 720 hours, or a time such as 7d.
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = hours)]
    pub hours: u32,
    /// Seed of the loads and of the noise in the reports.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Use this limit in place of its default, as in 'balance set'.
    #[arg(long, value_name = "NAME=VALUE", num_args = 1..)]
    pub set: Vec<Assignment>,
}

/// `ministryctl ministry spread`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl ministry spread /mnt/ministry/home
  ministryctl ministry spread /mnt/ministry/scratch --ministries 6
  ministryctl ministry spread /mnt/ministry/scratch --off")]
pub struct SpreadArgs {
    /// The directory: on a mount, or from the root of the file system.
    pub path: PathBuf,
    /// Number of ministries, with the owner of the directory, 2 to 64 [default: as before, or a third of the nodes, from 3 to 16].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..=64))]
    pub ministries: Option<u32>,
    /// Stop spreading. The subdirectories stay where they are.
    #[arg(long, conflicts_with = "ministries")]
    pub off: bool,
    /// Take the path from the root of the file system, even if it leads into a mount.
    #[arg(long)]
    pub fs_path: bool,
}

/// `ministryctl ministry pin` and `unpin`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl ministry pin /mnt/ministry/db
  ministryctl ministry pin 3 --rules split,merge
  ministryctl ministry unpin 3")]
pub struct PinArgs {
    /// The ministry: its number, or a directory that it owns.
    pub ministry: MinistryName,
    /// Only these rules: lead, grow, member, split, shrink, merge [default: all].
    #[arg(long, value_name = "RULE", value_delimiter = ',')]
    pub rules: Vec<Rule>,
    /// Take the path from the root of the file system, even if it leads into a mount.
    #[arg(long)]
    pub fs_path: bool,
}

fn hours(text: &str) -> Result<u32, String> {
    let hours = ministry_types::units::time_in(text, std::time::Duration::from_secs(3600))?;
    (1..=720).contains(&hours).then_some(hours).ok_or_else(|| "give 1 to 720 hours".to_owned())
}
