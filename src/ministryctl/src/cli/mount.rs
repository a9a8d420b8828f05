//! The arguments of `mount` and `umount`.

pub mod argument_order;

use std::path::PathBuf;

use clap::Args;
use ministry_types::Address;
use ministry_types::settings::LogFormat;

const OPTIONS: &str = "\
Options for -o (see docs/operations/mount.md):
  ro, rw                  mount read-only or read-write
  allow_other             let other users access the mount (default for root; off: noallow_other)
  noexec, suid, dev       do not run programs; honour setuid bits; allow device nodes
  allow_suid, allow_dev   suid and dev for mount(8) and /etc/fstab, which drop those two words
  uid=N, gid=N            show every file as owned by this user, of this group
  permissions=auto|minister|kernel|idmap
                          who checks them; auto: the kernel, in a PID namespace of its own
  subdir=/PATH            directory to mount; the same as CLUSTER:/PATH
  snapshot=NAME           show the directory as it is in this snapshot, read-only
  noatime, relatime, strictatime, nodiratime, sync, dirsync
  credentials=DIR         folder with the client's credentials
  timeout=30s             how long to wait for the cluster when mounting; for a boot, write 365d
  soft                    in an outage, calls fail after 60 s, instead of waiting until it ends
  spool=DIR               local folder that keeps unsent changes through a crash
  cache=full|read|none    what the mount caches
  cache_size=SIZE         memory for file data, such as 1G; by default it follows what is free
  kernel_cache=off|names|attributes|data|full
                          what the kernel caches too; docs/caching.md says what each level gives up
  io=auto|direct|buffered whether reads and writes use the page cache; auto: before Linux 6.6
  slow=1s                 log calls that take this long, with what they waited for
  trace                   log every call with an id, here and on the nodes
  log=FILE, log_format=json, metrics=HOST:PORT, name=NAME, nonempty
  max_background=N, read_ahead=KIB, threads=N
Options for mount(8) and systemd (defaults, noauto, nofail, _netdev, user, x-…) are ignored.

Examples:
  ministryctl client join TOKEN --identity /etc/ministry/home
  ministryctl mount home:/ /mnt/ministry
  ministryctl mount home:/projects /srv/projects -o ro,noexec
  ministryctl mount /mnt/ministry --identity /etc/ministry/client
  ministryctl mount home:/ /mnt/ministry --foreground        for a service manager
  ministryctl mount --upgrade /mnt/ministry                  after the program was replaced

Users other than root need fusermount3 (package fuse3). --timeout limits the wait for the cluster.
To use mount(8) and /etc/fstab: ln -s \"$(command -v ministryctl)\" /sbin/mount.fuse.ministry";

/// `ministryctl mount`.
#[derive(Debug, Clone, Args)]
#[command(allow_missing_positional = true, after_help = OPTIONS)]
pub struct MountArgs {
    /// Source as CLUSTER:/PATH. CLUSTER is a folder with client credentials below /etc/ministry or
    /// ~/.config/ministry, or a list of nodes as HOST:PORT,HOST:PORT [default: client:/].
    #[arg(value_name = "SOURCE")]
    pub source: Option<String>,
    /// Mount point; must exist and be empty.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// Mount options as in /etc/fstab, separated by commas; can be repeated.
    #[arg(short = 'o', long = "options", value_name = "OPTIONS")]
    pub options: Vec<String>,
    /// Folder with the credentials from `ministryctl client join` [default: selected by SOURCE].
    #[arg(long, value_name = "DIR", env = "MINISTRY_IDENTITY")]
    pub identity: Option<PathBuf>,
    /// Stay in the foreground and log to standard error.
    #[arg(long)]
    pub foreground: bool,
    /// Let this program serve the running mount at DIR. Programs only pause, and keep their files and locks. Waits 45s, or --timeout.
    #[arg(long, conflicts_with_all = ["source", "options", "foreground", "read_only", "log", "log_format", "metrics", "suid", "dev"])]
    pub upgrade: bool,
    /// Print the id of the process that serves the running mount at DIR.
    #[arg(long, conflicts_with_all = ["source", "options", "foreground", "upgrade", "read_only", "log", "log_format", "metrics", "suid", "dev"])]
    pub worker: bool,
    /// Mount read-only.
    #[arg(long)]
    pub read_only: bool,
    /// Log file of the background process [default: below /var/log/ministry, or ~/.local/state].
    #[arg(long, value_name = "FILE", conflicts_with = "foreground")]
    pub log: Option<PathBuf>,
    /// Format of the log [default: text].
    #[arg(long, value_name = "text|json")]
    pub log_format: Option<LogFormat>,
    /// Address for /metrics and /health of this mount, HOST:PORT [default: not served].
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<Address>,
    /// Honour setuid and setgid bits.
    #[arg(long)]
    pub suid: bool,
    /// Allow opening device nodes.
    #[arg(long)]
    pub dev: bool,
}

/// `ministryctl umount`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
When the command succeeds, every write is on the servers. A mount that is in use stays mounted, and
the error lists the processes that use it. --timeout limits the wait for the last writes.")]
pub struct UmountArgs {
    /// Mount point.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// Detach the mount now; it ends when the last open file is closed.
    #[arg(long)]
    pub lazy: bool,
    /// Abort all pending calls first, if the mount does not answer. Unwritten data is lost.
    #[arg(long)]
    pub force: bool,
}
