//! The command line of `ministryctl`.

pub mod audit;
pub mod authority;
pub mod backup;
pub mod balance;
pub mod check;
pub mod feed;
pub mod files;
pub mod grants;
pub mod help;
pub mod hold;
pub mod identity;
mod inspect;
pub mod local;
pub mod migration;
mod ministry;
pub mod mirror;
pub mod mount;
mod network;
mod node;
pub mod revive;
pub mod snapshot;
pub mod stash;
pub mod tier;
pub mod trash;
pub mod usage;
pub mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use ministry_admin::{Access, Failure, Options};
use ministry_types::Address;

use balance::BalanceArgs;
use migration::RemoveArgs;
use mount::{MountArgs, UmountArgs};

pub use ministry_types::units::timeout as time;

pub use inspect::*;
pub use migration::MinistryName;
pub use ministry::*;
pub use network::*;
pub use node::*;

const EXAMPLES: &str = "\
Examples:
  ministryctl local up                      a mounted cluster on this machine, to try it
  ministryctl network create --data /var/lib/ministry --listen 10.0.0.1:7400 --nodes 3
  ministryctl invite --node --count 2       print join tokens for two more nodes
  ministryctl status                        health of the cluster, its nodes and ministries
  ministryctl doctor                        what needs you, and the command to type
  ministryctl where /mnt/ministry/src       minister and storage nodes of a path
  ministryctl balance                       load of nodes and ministries, and what is done about it
  ministryctl events --follow               log of control-plane decisions and their reasons
  ministryctl help mount                    the options of a command

Exit codes: 0 success, 1 failed, 2 usage error, 3 no node or no president answers,
4 credentials rejected, 5 timeout or unknown outcome, 6 conflict of an edit.";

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
        self.options().timeout()
    }

    /// Loads the operator's credentials.
    pub fn access(&self) -> Result<Access, Failure> {
        Access::open(&self.options())
    }

    /// Returns what the libraries need of these.
    pub fn options(&self) -> Options {
        let mut options = Options::default();
        (options.admin, options.address) = (self.admin.clone(), self.address.clone());
        (options.timeout, options.is_command) = (self.timeout, true);
        options
    }

    /// Returns the timeout for waiting until data was moved or verified.
    pub fn long_timeout(&self) -> Duration {
        self.options().long_timeout()
    }
}

/// The subcommands of `ministryctl`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start or stop a cluster on this machine, to try Ministry.
    #[command(subcommand)]
    Local(local::LocalCommand),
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
    /// Show or replace the cluster's certificate authority.
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    /// Admit a certificate after the authority was replaced.
    #[command(subcommand)]
    Certificate(authority::CertificateCommand),
    /// Show the state of the cluster and its problems.
    Status(StatusArgs),
    /// Show what needs a person, what heals by itself, and the command to type.
    Doctor(DoctorArgs),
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
    /// List a directory.
    Ls(files::ListArgs),
    /// Write files to standard output.
    Cat(files::CatArgs),
    /// Copy files from the cluster to this machine.
    Get(files::CopyArgs),
    /// Copy files from this machine into the cluster.
    Put(files::CopyArgs),
    /// Remove a directory with everything in it, at once.
    Rm(RemoveArgs),
    /// Make a tree equal to another, between clusters and local folders.
    Mirror(mirror::MirrorArgs),
    /// Describe a tree with hashes, and compare trees by that.
    #[command(subcommand)]
    Manifest(mirror::ManifestCommand),
    /// Keep a local folder that works offline, and syncs both ways with a directory.
    #[command(subcommand)]
    Stash(stash::StashCommand),
    /// Run a command on a private copy of a file, and publish the result whole.
    Edit(stash::EditArgs),
    /// Record who has changed what, in a log that shows any later change of itself.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Make the keys that sign manifests and audit logs.
    #[command(subcommand)]
    Key(audit::KeyCommand),
    /// Keep removed files for a time, and restore them.
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// Take, list and delete snapshots: read-only copies of one moment of a volume.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Move quiet files to a bucket or to an erasure code, where they take less space.
    #[command(subcommand)]
    Tier(tier::TierCommand),
    /// Record backups, so that the cluster warns of an overdue one.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Save the volumes, quotas, trashes, schedules, pools, tiers and grants in a file, and restore them.
    #[command(subcommand)]
    Settings(backup::SettingsCommand),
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
        assert_eq!(ministry::fs_path("//a///b/".into()).unwrap().as_os_str(), "/a/b");
    }

    #[test]
    fn global_options_stand_before_and_behind_the_command() {
        for line in ["--json status", "status --json"] {
            assert!(parse(line).unwrap().global.json, "{line}");
        }
    }
}
