//! The command line of `ministryctl`.

pub mod balance;
pub mod check;
pub mod feed;
pub mod grants;
pub mod help;
pub mod hold;
pub mod identity;
pub mod migration;
pub mod mirror;
pub mod revive;
pub mod trash;
pub mod usage;
pub mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};
use ministry_types::Address;
use ministry_types::settings::NodeSettings;
pub use ministry_types::units::timeout as time;

use crate::mount::{MountArgs, UmountArgs};
use balance::{BalanceArgs, PinArgs};
pub use migration::MinistryName;
use migration::{CancelArgs, ClerksArgs, MergeArgs, MoveArgs, RemoveArgs, SplitArgs};

const EXAMPLES: &str = "\
Examples:
  ministryctl network create --data /var/lib/ministry --listen 10.0.0.1:7400 --nodes 3
  ministryctl invite --node --count 2       print join tokens for two more nodes
  ministryctl status                        health of the cluster, its nodes and ministries
  ministryctl doctor                        what needs you, and the command to type
  ministryctl where /mnt/ministry/src       minister and storage nodes of a path
  ministryctl balance                       load of nodes and ministries, and what is done about it
  ministryctl events --follow               log of control-plane decisions and their reasons
  ministryctl help mount                    the options of a command

Exit codes: 0 success, 1 failed, 2 usage error, 3 no node or no president answers,
4 credentials rejected, 5 timeout or unknown outcome.";

/// Command-line administration tool of Ministry, a distributed POSIX file system.
#[derive(Debug, Parser)]
#[command(name = "ministryctl", version, after_help = EXAMPLES, max_term_width = help::COLUMNS)]
pub struct Cli {
    /// Options common to all commands.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Options common to all commands.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// Folder with the operator's credentials [default: ~/.config/ministry].
    #[arg(long, global = true, help_heading = help::GLOBAL, value_name = "DIR", env = "MINISTRY_ADMIN")]
    pub admin: Option<PathBuf>,
    /// Node to contact, HOST:PORT; can be repeated [default: the addresses in the admin folder].
    #[arg(long, global = true, help_heading = help::GLOBAL, value_name = "ADDR")]
    pub address: Vec<Address>,
    /// Print JSON with a stable schema instead of tables.
    #[arg(long, global = true, help_heading = help::GLOBAL)]
    pub json: bool,
    /// Timeout of the command, for example 30s [default: 10s; 1 day while data is moved or verified].
    #[arg(long, global = true, help_heading = help::GLOBAL, value_name = "TIME", value_parser = time)]
    pub timeout: Option<Duration>,
}

impl Global {
    /// Returns the timeout of a command that ends soon.
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(10))
    }

    /// Returns the timeout for waiting until data was moved or verified.
    pub fn long_timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(24 * 3600))
    }
}

/// The subcommands of `ministryctl`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a new cluster.
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Print one-time join tokens for nodes, clients or operators, one per line.
    Invite(InviteArgs),
    /// Manage the credentials of a client that mounts the file system.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Manage the credentials of an operator.
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Show the state of the cluster and its problems.
    Status(StatusArgs),
    /// Show what needs a person, what heals by itself, and the command to type.
    Doctor(WatchArgs),
    /// Show the roles of each node.
    Roles(WatchArgs),
    /// Show the busiest clients, users, ministries or subtrees.
    Top(TopArgs),
    /// Record the calls of a mount on this machine, and show where their time went.
    Profile(ProfileArgs),
    /// Show the orders in the cluster log with their reasons, oldest first.
    Events(EventsArgs),
    /// Show the ministries (metadata shards): subtrees, state, load, members, migrations.
    Ministries(WatchArgs),
    /// List the ministries, or split, move and merge them by hand.
    #[command(subcommand)]
    Ministry(MinistryCommand),
    /// Show the load, and control how the president balances it.
    Balance(BalanceArgs),
    /// Remove a directory with everything in it, at once.
    Rm(RemoveArgs),
    /// Make a tree equal to another, between clusters and local folders.
    Mirror(mirror::MirrorArgs),
    /// Describe a tree with hashes, and compare trees by that.
    #[command(subcommand)]
    Manifest(mirror::ManifestCommand),
    /// Keep removed files for a time, and restore them.
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// Manage volumes: the trees that have quotas, a trash or limited clients.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Report the changes that any mount makes at a path, or run a program for each.
    Watch(feed::FeedArgs),
    /// List the pools of file data, with their replicas and directories.
    Pools,
    /// List or change the pools of file data.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Show the placement groups: master, slaves, in-sync members.
    Pgs(WatchArgs),
    /// Show the ministry of a path, the storage nodes of its data, and its leases.
    Where(WhereArgs),
    /// Show which clients have a file open, cache it, write to it without asking, or have locks on it.
    #[command(visible_alias = "who")]
    Leases(LeasesArgs),
    /// Show the orders that led to the present state of a path, ministry, node or earlier order.
    Why(WhyArgs),
    /// Show the nodes, and take nodes out of the cluster.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Follow and finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Connect Prometheus with the cluster.
    #[command(subcommand)]
    Monitoring(MonitoringCommand),
    /// Run a command while it alone holds a file, as a leader or under a lock.
    Hold(hold::HoldArgs),
    /// Limit the bytes and files below directories.
    #[command(subcommand)]
    Quota(usage::QuotaCommand),
    /// Show the bytes and files below a directory.
    Du(usage::DuArgs),
    /// Verify names, link counts and backlinks, and that storage has the files.
    Check(check::CheckArgs),
    /// Verify stored file data, and repair damaged blocks.
    Scrub(ScrubArgs),
    /// Go on from the surviving nodes, if a ministry or the cluster log has lost its majority for good.
    Revive(revive::ReviveArgs),
    /// Copy all files out of the data folders of nodes that do not run.
    Rescue(RescueArgs),
    /// Write man pages and shell completion into a folder.
    #[command(hide = true)]
    Generate {
        /// The folder.
        folder: PathBuf,
    },
    /// Mount the file system.
    Mount(MountArgs),
    /// Unmount the file system.
    #[command(visible_alias = "unmount")]
    Umount(UmountArgs),
    /// Make all changes of a mount durable, as fsync does for one file.
    ///
    /// Needs no credentials. Waits while the cluster makes progress, unless --timeout is given.
    Sync {
        /// A file or directory in the mount [default: all mounts that this user can access].
        path: Option<PathBuf>,
    },
}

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

/// `ministryctl top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// What each row is. JSON has all of them.
    #[arg(long, value_enum, default_value = "client")]
    pub by: TopBy,
    /// Number of names in the path of a subtree.
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub depth: usize,
}

/// The rows of `top`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum TopBy {
    /// A mount, with its requests and its file data.
    Client,
    /// A user id, with its requests on all mounts.
    User,
    /// A ministry, with the requests for its names and their data.
    Ministry,
    /// A directory, with everything in it.
    Subtree,
}

/// `ministryctl profile`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  ministryctl profile /mnt/ministry --for 30s

A call can wait for several things at once:
  minister        the answer of a minister, with its log and the recall of leases
  storage         the answer of a storage node, with its disk and the other replicas
  write-behind    earlier writes and changes of this mount that were not sent yet
  retry           the next attempt, after a failover or a conflict")]
pub struct ProfileArgs {
    /// Mount point.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// How long to record.
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = time)]
    pub time: Duration,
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
}

/// `ministryctl network`.
#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// Create a cluster: its certificate authority, first data folder and operator credentials.
    Create(CreateArgs),
}

/// `ministryctl network create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Next steps: run `ministryd run --data DIR` here. Add the other nodes with tokens from
`ministryctl invite --node --count N` and `ministryd join TOKEN …`. The first ministry is created
when --nodes nodes have joined. DIR holds the authority's private key until the first start has
written it into the cluster log.")]
pub struct CreateArgs {
    /// Data folder to create for the first node; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Address on which the first node listens, HOST:PORT.
    #[arg(long, value_name = "ADDR")]
    pub listen: Address,
    /// Address at which other machines reach the node, HOST:PORT [default: the listen address].
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<Address>,
    /// Address for /metrics and /health, HOST:PORT [default: not served].
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<Address>,
    /// Failure domain of the node, for example rack1/host3 [default: the host name].
    #[arg(long, value_name = "LABEL", value_parser = label)]
    pub failure_domain: Option<String>,
    /// Refuse a data folder that is not on dm-crypt (LUKS).
    #[arg(long)]
    pub require_encryption: bool,
    /// Share of the file data that the node stores, relative to other nodes; 0 stores none [default: by the size of its disk].
    #[arg(long, value_name = "N", value_parser = weight)]
    pub weight: Option<f64>,
    /// Number of nodes that must join before the first ministry is created.
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(3..=10_000))]
    pub nodes: u32,
}

/// `ministryctl invite`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl invite --node
  ministryctl invite --client --for 1d --count 10
  ministryctl invite --client --path /team --read-only --root-squash
  ministryctl invite --operator --data /var/lib/ministry")]
pub struct InviteArgs {
    /// Role that the tokens admit.
    #[command(flatten)]
    pub role: InviteRoleFlags,
    /// How long the tokens are valid, for example 30m.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = time)]
    pub life: Duration,
    /// Number of tokens.
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub count: u32,
    /// Use the credentials of the node with this data folder, if no operator has valid ones.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// The limits of a client.
    #[command(flatten)]
    pub grant: grants::GrantArgs,
}

/// The role that a token admits; exactly one flag must be given.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct InviteRoleFlags {
    /// For a node: `ministryd join TOKEN`.
    #[arg(long)]
    pub node: bool,
    /// For a client that mounts: `ministryctl client join TOKEN`.
    #[arg(long)]
    pub client: bool,
    /// For an operator: `ministryctl operator join TOKEN`.
    #[arg(long)]
    pub operator: bool,
}

/// `ministryctl client`.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create a key, get a certificate with a token, and save both for `ministryctl mount`.
    Join(ClientJoinArgs),
    /// Renew the certificate of a client now. A mount does that by itself.
    Renew {
        /// Folder with its credentials.
        #[arg(long, value_name = "DIR")]
        identity: PathBuf,
    },
    /// Revoke the certificate of a client for ever. Its mounts end.
    Revoke(RevokeArgs),
    /// List the limited clients with their grants.
    List,
    /// Replace the grant of a limited client. Limits that are not given again are lifted.
    Limit(grants::LimitArgs),
}

/// `ministryctl client join`.
#[derive(Debug, Args)]
pub struct ClientJoinArgs {
    /// The token that `ministryctl invite --client` printed.
    pub token: String,
    /// Folder to create for the key, the certificates and the node addresses.
    #[arg(long, value_name = "DIR")]
    pub identity: PathBuf,
}

/// `ministryctl client revoke`, `ministryctl operator revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Id of its key, or the first digits if it is connected: see `ministryctl top`.
    pub id: String,
}

/// `ministryctl operator`.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create a key, get a certificate with a token, and save both in the admin folder.
    Join(OperatorJoinArgs),
    /// Renew the certificate in the admin folder now. Other commands do that every 30 days.
    Renew,
    /// Revoke the certificate of an operator for ever.
    Revoke(RevokeArgs),
}

/// `ministryctl operator join`.
#[derive(Debug, Args)]
pub struct OperatorJoinArgs {
    /// The token that `ministryctl invite --operator` printed.
    pub token: String,
}

/// `ministryctl status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until there is a president and all ministries serve, at most --timeout.
    #[arg(long, conflicts_with = "watch")]
    pub wait: bool,
    /// Show it on the whole terminal.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// `--watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Show it on the whole terminal, always up to date. Press q to end.
    #[arg(long)]
    pub watch: bool,
}

/// `ministryctl events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Index in the cluster log of the first order to show.
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    pub from: u64,
    /// Continue with new orders as they are committed, until interrupted.
    #[arg(long)]
    pub follow: bool,
}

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

/// `ministryctl where`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl where /mnt/ministry/data.bin           a path inside a mount
  ministryctl where --fs-path /data.bin              the same file by its path inside")]
pub struct WhereArgs {
    /// Path to look up: on a mount, or from the root of the file system.
    pub path: PathBuf,
    /// Take PATH as a path from the root of the file system; no mount is needed.
    #[arg(long)]
    pub fs_path: bool,
    /// Maximum number of chunks to list.
    #[arg(long, value_name = "N", default_value_t = 16)]
    pub chunks: u64,
}

/// `ministryctl leases`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl leases /mnt/ministry/log.txt           a path inside a mount
  ministryctl leases --fs-path /log.txt              the same file by its path inside

Leases:
  cache            answers from its cache; a change waits until it has dropped that
  write            writes to the storage nodes; others do not cache the data
  write-later      writes later; others wait until it has written
  own-directory    changes the directory, and tells the minister later
  own-name         removes or renames the file, and tells the minister later")]
pub struct LeasesArgs {
    /// Path to look up: on a mount, or from the root of the file system.
    pub path: PathBuf,
    /// Take PATH as a path from the root of the file system; no mount is needed.
    #[arg(long)]
    pub fs_path: bool,
}

/// `ministryctl why`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ministryctl why /mnt/ministry/src          orders about the ministry of a path
  ministryctl why --ministry 2               orders about a ministry, also a removed one
  ministryctl why --node 4c1e02ab            orders that name a node
  ministryctl why --order 310                an order, its result, and earlier ones about the same")]
#[command(group = ArgGroup::new("subject").required(true).args(["path", "ministry", "node", "order"]))]
pub struct WhyArgs {
    /// A path on a mount, or from the root of the file system.
    pub path: Option<PathBuf>,
    /// Number of a ministry.
    #[arg(long, value_name = "N")]
    pub ministry: Option<u64>,
    /// Id of a node, or its first digits.
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Index of an order in the cluster log.
    #[arg(long, value_name = "INDEX")]
    pub order: Option<u64>,
    /// Number of orders to show.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub last: usize,
}

/// `ministryctl monitoring`.
#[derive(Debug, Subcommand)]
pub enum MonitoringCommand {
    /// Print the nodes as targets for `file_sd_configs` of Prometheus.
    Targets(MonitoringTargetsArgs),
}

/// `ministryctl monitoring targets`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  ministryctl monitoring targets --output /etc/prometheus/nodes.json

Run it again when nodes were added or removed, for example each hour. Prometheus notices the change.")]
pub struct MonitoringTargetsArgs {
    /// Replace this file instead of printing.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// `ministryctl node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes: address, state, free space.
    List,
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
    /// Id of the node, or its first digits.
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
    /// Id of the node, or its first digits.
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
    /// Id of the node, or its first digits.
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
    /// Id of the node that leaves, or its first digits.
    pub node: String,
    /// Id of the new node, or its first digits. It must be alive.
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

fn label(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("give a label, for example rack1/host3".to_owned());
    }
    let settings = NodeSettings {
        listen: ([127, 0, 0, 1], 1).into(),
        failure_domain: text.to_owned(),
        ..NodeSettings::default()
    };
    settings.check().map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn weight(text: &str) -> Result<f64, String> {
    let weight = text.parse::<f64>().ok().filter(|weight| (0.0..=1e6).contains(weight));
    weight.ok_or_else(|| "give a number from 0 to 1000000".to_owned())
}

fn fs_path(path: PathBuf) -> Result<PathBuf, String> {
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(std::iter::once("ministryctl").chain(line.split(' ')))
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn why_takes_one_subject_and_a_number_of_orders() {
        parse("why --node 4c --last 3").unwrap();
        parse("why --last 3").unwrap_err();
        parse("why --node 4c --order 3").unwrap_err();
    }

    #[test]
    fn every_flag_refuses_a_wrong_value() {
        for line in [
            "status --timeout 5",
            "status --timeout 0s",
            "status --timeout 99999999999999999999s",
            "status --timeout 400d",
            "status --address 10.0.0.1",
            "status --address host",
            "status --admin",
            "status --unknown",
            "network create --data d --listen 10.0.0.1",
            "network create --data d --listen 10.0.0.1:1 --nodes 2",
            "network create --data d --listen 10.0.0.1:1 --nodes x",
            "network create --data d --listen 10.0.0.1:1 --weight -1",
            "network create --data d --listen 10.0.0.1:1 --weight NaN",
            "network create --data d --listen 10.0.0.1:1 --metrics 1",
            "network create --data d --listen 10.0.0.1:1 --advertise here",
            "network create --data d --listen 10.0.0.1:1 --failure-domain a\tb",
            "network create --data d",
            "network create --listen 10.0.0.1:1",
            "invite",
            "invite --node --client",
            "invite --node --count 0",
            "invite --node --count 1001",
            "invite --node --for 1M",
            "client join",
            "client join token",
            "operator join",
            "events --from -1",
            "events --from x",
            "ministry create",
            "ministry create --subtree a/b",
            "ministry create --subtree /",
            "ministry create --subtree /a/../b",
            "ministry split",
            "ministry split /a --dry-run --wait",
            "ministry split /a --batch-inodes 0",
            "ministry merge 2 --batch-inodes 4097",
            "ministry move /a",
            "ministry clerks 1 7",
            "rm",
            "rm /a /b",
            "where",
            "why",
            "why /x --node 4c1e",
            "why --order x",
            "node drain",
            "node drain 4c1e --undo --wait",
            "node remove",
            "where /x --chunks -1",
            "nothing",
        ] {
            let error = parse(line).map(|_| ()).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn times_and_paths_read_as_people_write_them() {
        assert_eq!(time("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("status --timeout 1m30s").unwrap().global.timeout().as_secs(), 90);
        assert_eq!(time("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(fs_path("//a///b/".into()).unwrap().as_os_str(), "/a/b");
    }

    #[test]
    fn global_options_stand_before_and_behind_the_command() {
        for line in ["--json status", "status --json"] {
            assert!(parse(line).unwrap().global.json, "{line}");
        }
    }
}
