//! Options of a mount, and their form for the kernel and `fusermount3`.
//!
//! `ministryctl mount` and the mount helper create [`MountOptions`]. [`crate::mount`] and
//! [`crate::mount::fusermount`] use them.
//!
//! # Invariants
//!
//! Setuid programs and
//! device nodes of the cluster get no rights on this machine unless an option permits it.

use std::path::PathBuf;
use std::time::Duration;

use ministry_types::InodeId;
use ministry_types::operations::AccessTimes;
use rustix::mount::MountFlags;

use crate::kernel::view::View;

/// Whether `read` and `write` use the kernel's page cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IoMode {
    /// Only if shared mappings need that: before Linux 6.6.
    #[default]
    Auto,
    /// Never.
    Direct,
    /// As before Linux 6.6, on any kernel.
    Buffered,
}

/// Who checks the permissions of processes. Ministers always enforce the grant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Permissions {
    /// The kernel, if `/proc` may not show all callers.
    #[default]
    Auto,
    /// The minister, with the groups and capabilities from `/proc`.
    Minister,
    /// The kernel.
    Kernel,
    /// The kernel, which also allows id-mapped mounts. It then names a user only in requests that create.
    Idmap,
}

/// What the kernel may answer without asking the mount. Each level includes the ones before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum KernelCache {
    /// Nothing.
    #[default]
    Off,
    /// Lookups of existing names.
    Names,
    /// `stat`.
    Attributes,
    /// `read`.
    Data,
    /// All that for as long as the leases last, and lookups of absent names. The kernel checks permissions.
    Full,
}

/// Options of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountOptions {
    /// The mount point.
    pub mount_point: PathBuf,
    /// The directory of the file system that becomes the root of the mount.
    pub root: InodeId,
    /// Whether the kernel refuses every change.
    pub read_only: bool,
    /// Whether other users can access the mount. Default for root.
    pub allow_other: bool,
    /// Whether setuid programs run with the rights of their owner. If not, a user who can write
    /// somewhere in the cluster cannot become root on this machine.
    pub allow_suid: bool,
    /// Whether device nodes can be opened. Off by default for the same reason.
    pub allow_devices: bool,
    /// Whether the kernel refuses to run programs.
    pub no_exec: bool,
    /// When reads update access times. See the module `access_times`.
    pub atime: AccessTimes,
    /// Whether access times of directories never change.
    pub no_directory_atime: bool,
    /// Whether every write is synced before it returns.
    pub sync: bool,
    /// Whether every directory change is synced before it returns.
    pub sync_directories: bool,
    /// Shows every object with this owner.
    pub uid: Option<u32>,
    /// Shows every object with this group.
    pub gid: Option<u32>,
    /// The source of the mount, as shown by `df` and `mount`: `CLUSTER:/PATH`.
    pub name: String,
    /// Maximum number of concurrent read-aheads and write-backs of the kernel.
    pub max_background: u16,
    /// Read-ahead of the kernel, in KiB. Its own limit for FUSE is 128, too little for a network.
    pub read_ahead_kib: u32,
    /// Number of threads that read requests, and answer those that need not wait.
    pub threads: usize,
    /// Who checks permissions.
    pub permissions: Permissions,
    /// Use of the page cache.
    pub io: IoMode,
    /// What the kernel caches.
    pub kernel_cache: KernelCache,
    /// Whether every request is logged with an id, also by the nodes that work on it.
    pub trace: bool,
    /// Whether calls wait for the cluster without a time limit.
    pub hard: bool,
    /// Requests that take this long are logged.
    pub slow: Duration,
}

impl MountOptions {
    /// Returns the default options for a mount point.
    pub fn new(mount_point: impl Into<PathBuf>) -> MountOptions {
        MountOptions {
            mount_point: mount_point.into(),
            root: InodeId::ROOT,
            read_only: false,
            allow_other: rustix::process::geteuid().is_root(),
            allow_suid: false,
            allow_devices: false,
            no_exec: false,
            atime: AccessTimes::default(),
            no_directory_atime: false,
            sync: false,
            sync_directories: false,
            uid: None,
            gid: None,
            name: "ministry:/".to_owned(),
            max_background: 128,
            read_ahead_kib: 1024,
            threads: std::thread::available_parallelism()
                .map_or(2, |cores| (cores.get() / 2).clamp(2, 16)),
            permissions: Permissions::Auto,
            io: IoMode::Auto,
            kernel_cache: KernelCache::default(),
            trace: false,
            hard: true,
            slow: Duration::from_secs(1),
        }
    }

    pub(crate) fn view(&self) -> View {
        View { root: self.root, uid: self.uid, gid: self.gid }
    }

    /// Returns the flags for `mount(2)`.
    pub fn flags(&self) -> MountFlags {
        let mut flags = MountFlags::empty();
        flags.set(MountFlags::RDONLY, self.read_only);
        flags.set(MountFlags::NOSUID, !self.allow_suid);
        flags.set(MountFlags::NODEV, !self.allow_devices);
        flags.set(MountFlags::NOEXEC, self.no_exec);
        flags.set(MountFlags::NODIRATIME, self.no_directory_atime);
        flags.set(MountFlags::SYNCHRONOUS, self.sync);
        flags.set(MountFlags::DIRSYNC, self.sync_directories);
        flags.set(MountFlags::RELATIME, self.atime == AccessTimes::Relative);
        flags.set(MountFlags::NOATIME, self.atime == AccessTimes::Never);
        flags.set(MountFlags::STRICTATIME, self.atime == AccessTimes::Always);
        flags
    }

    /// Returns the options for `fusermount3 -o`. The program has its own list of flags, always
    /// mounts with `nosuid,nodev`, and requires a backslash before commas in values.
    pub(crate) fn for_fusermount(&self) -> String {
        let name = self.name.replace('\\', "\\\\").replace(',', "\\,");
        let mut words = vec![format!("fsname={name}"), "subtype=ministry".to_owned()];
        let flags = [
            (self.read_only, "ro"),
            (self.allow_other, "allow_other"),
            (self.no_exec, "noexec"),
            (self.atime == AccessTimes::Never, "noatime"),
            (self.no_directory_atime, "nodiratime"),
            (self.sync, "sync"),
            (self.sync_directories, "dirsync"),
        ];
        words.extend(flags.iter().filter(|(set, _)| *set).map(|(_, word)| (*word).to_owned()));
        words.join(",")
    }

    /// Returns the first option that only root may use.
    pub(crate) fn for_the_super_user_alone(&self) -> Option<&'static str> {
        let options = [
            (self.allow_suid, "suid"),
            (self.allow_devices, "dev"),
            (self.atime == AccessTimes::Always, "strictatime"),
        ];
        options.iter().find(|(set, _)| *set).map(|(_, name)| *name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_and_devices_of_the_cluster_get_no_rights_here_unless_asked_for() {
        let mut options = MountOptions::new("/nowhere");
        let flags = options.flags();
        assert!(flags.contains(MountFlags::NOSUID | MountFlags::NODEV));
        assert!(!flags.contains(MountFlags::RDONLY));
        assert_eq!(options.for_the_super_user_alone(), None);
        options.allow_suid = true;
        options.allow_devices = true;
        options.read_only = true;
        assert_eq!(options.flags(), MountFlags::RDONLY | MountFlags::RELATIME);
        assert_eq!(options.for_the_super_user_alone(), Some("suid"));
    }

    #[test]
    fn the_kernel_gets_one_rule_for_access_times() {
        let mut options = MountOptions::new("/nowhere");
        let rules = MountFlags::RELATIME | MountFlags::NOATIME | MountFlags::STRICTATIME;
        for (atime, flag) in [
            (AccessTimes::Relative, MountFlags::RELATIME),
            (AccessTimes::Never, MountFlags::NOATIME),
            (AccessTimes::Always, MountFlags::STRICTATIME),
        ] {
            options.atime = atime;
            assert_eq!(options.flags() & rules, flag);
        }
    }

    #[test]
    fn fusermount_reads_a_name_with_commas_as_one_word() {
        let options = MountOptions {
            name: "10.0.0.1:7400,10.0.0.2:7400:/a\\b".to_owned(),
            allow_other: false,
            no_exec: true,
            ..MountOptions::new("/nowhere")
        };
        assert_eq!(
            options.for_fusermount(),
            "fsname=10.0.0.1:7400\\,10.0.0.2:7400:/a\\\\b,subtype=ministry,noexec"
        );
    }
}
