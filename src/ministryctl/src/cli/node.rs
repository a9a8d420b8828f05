//! The arguments that maintain nodes and their disks.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ministry_types::Address;

/// `ministryctl upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the feature levels of nodes, ministries and mounts, and whether a rollback is possible.
    #[command(after_help = "Examples:\n  ministryctl upgrade status")]
    Status,
    /// Raise the cluster to the level that all nodes support. There is no rollback afterwards.
    #[command(after_help = "Examples:\n  ministryctl upgrade finalize")]
    Finalize,
}

/// `ministryctl rescue`.
#[derive(Debug, Args)]
#[command(after_help = "\
Two of three nodes have all files. With more nodes than that, name all folders that you have.

Example:
  ministryctl rescue --from /disk1/ministry /disk2/ministry --to /srv/rescued")]
pub struct RescueArgs {
    /// Data folders of nodes that do not run, or copies of them.
    #[arg(long, value_name = "DIR", num_args = 1.., required = true)]
    pub from: Vec<PathBuf>,
    /// Folder for the files; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// Rescue the volume of the snapshot with this name or number, as it is there.
    #[arg(long, value_name = "NAME")]
    pub snapshot: Option<String>,
    /// Folder with the keys of the buckets: a file for each tier, under its name.
    #[arg(long, value_name = "DIR", default_value = ministry_types::settings::TIER_KEYS)]
    pub tier_keys: PathBuf,
}

/// `ministryctl node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes: address, state, free space.
    List,
    /// Exit with 0 if a node may stop now, and with 1 if programs would have to wait.
    #[command(after_help = "\
Ask again before each node: one that has just returned must first catch up.

Example:
  ministryctl node ok-to-stop node2 && ssh node2 reboot")]
    OkToStop {
        /// The node: its host, its address, or the first digits of its id.
        node: String,
    },
    /// Move the data and roles of a node to other nodes.
    Drain(NodeDrainArgs),
    /// Remove a drained node from the cluster and revoke its certificate.
    Remove(NodeRemoveArgs),
    /// Replace a node with a new one that has joined: drain it, wait, remove it.
    Replace(NodeReplaceArgs),
    /// Tell running nodes one another's addresses, after most of them have changed.
    Introduce(NodeIntroduceArgs),
    /// Go on with the older file data of a node, where no node has the current data.
    Trust(NodeTrustArgs),
}

/// `ministryctl node trust`.
#[derive(Debug, Args)]
#[command(after_help = "\
Only for placement groups that wait for a current store; `ministryctl doctor` names them and the nodes to
choose from. The other replicas are overwritten, and changes that this node lacks are lost for good.

Example:
  ministryctl node trust 4c1e02ab")]
pub struct NodeTrustArgs {
    /// The node: its host, its address, or the first digits of its id.
    pub node: String,
}

/// `ministryctl node introduce`.
#[derive(Debug, Args)]
#[command(after_help = "\
Needs no president. Waits until the cluster has logged the new addresses, and saves them in the
admin folder.

Example:
  ministryctl node introduce node1:7410 node2:7410 node3:7410")]
pub struct NodeIntroduceArgs {
    /// Present addresses of the nodes, HOST:PORT.
    #[arg(value_name = "ADDR", required = true, value_delimiter = ',')]
    pub nodes: Vec<Address>,
}

/// `ministryctl node drain`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl node drain 4c1e02ab --wait
  ministryctl node drain 4c1e02ab --undo
  ministryctl node drain 4c1e02ab --lost --wait

The node may be down. At least three other nodes must be able to take its data.")]
pub struct NodeDrainArgs {
    /// The node: its host, its address, or the first digits of its id.
    pub node: String,
    /// The node is down and will never return: revoke its certificate. If it had the only complete
    /// replica of some data, an older replica takes its place, and the changes since are lost.
    #[arg(long, conflicts_with = "undo")]
    pub lost: bool,
    /// Cancel the drain. What was moved stays where it is, except for the node's share.
    #[arg(long, conflicts_with = "wait")]
    pub undo: bool,
    /// Wait until the node is empty, at most --timeout, and print the progress.
    #[arg(long)]
    pub wait: bool,
}

/// `ministryctl node remove`.
#[derive(Debug, Args)]
pub struct NodeRemoveArgs {
    /// The node: its host, its address, or the first digits of its id.
    pub node: String,
}

/// `ministryctl node replace`.
#[derive(Debug, Args)]
#[command(after_help = "\
Let the new node join first: `ministryctl invite --node`, then `ministryd join` on its machine.
The old node may be down.

Example:
  ministryctl node replace 4c1e02ab --by 77d0a9c3

If the command ends early, the drain goes on. Run the same command again to finish.")]
pub struct NodeReplaceArgs {
    /// The node that leaves: its host, its address, or the first digits of its id.
    pub node: String,
    /// The new node: its host, its address, or the first digits of its id. It must be alive.
    #[arg(long, value_name = "NODE")]
    pub by: String,
}

/// `ministryctl scrub`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each node verifies the placement groups that it is master of, with all their replicas. It does so
once a week by itself. The members of each ministry also compare their states, as they do every
minute.

Where intact replicas differ, the majority wins. Without one, nothing is replaced until --prefer
chooses.

A scrub that waits exits with 1 if it names files, or if it could not verify all replicas, as while
a node is down. It begins again if placement groups change meanwhile, up to three times.

Examples:
  ministryctl scrub --wait
  ministryctl scrub --prefer 4c1e02ab /mnt/ministry/home/ann/thesis.tex
  ministryctl scrub /mnt/ministry/home/ann
  ministryctl scrub --node 4c1e02ab
  ministryctl scrub --progress")]
pub struct ScrubArgs {
    /// Verify only this file or directory of a mount, and wait for the end.
    #[arg(conflicts_with_all = ["node", "progress"])]
    pub path: Option<PathBuf>,
    /// PATH is a path from the root of the file system.
    #[arg(long, requires = "path")]
    pub fs_path: bool,
    /// Verify only the data of which this node has a replica, and wait for the end.
    #[arg(long, value_name = "NODE", conflicts_with = "progress")]
    pub node: Option<String>,
    /// Where the replicas of PATH differ without a majority, replace the others by that of this node.
    #[arg(long, value_name = "NODE", requires = "path", conflicts_with_all = ["node", "progress"])]
    pub prefer: Option<String>,
    /// Wait until the end, at most --timeout.
    #[arg(long)]
    pub wait: bool,
    /// Show the progress of the last scrub, and start none.
    #[arg(long)]
    pub progress: bool,
}
