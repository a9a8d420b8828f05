//! The mount options of `-o` and `/etc/fstab`.
//!
//! `ministryctl mount` and the mount helper parse them into [`Options`]. If two options contradict
//! each other, the later one wins, as in mount(8).
//!
//! # Invariants
//!
//! An unknown option is refused by name, together with the list of known ones. Only options for
//! mount(8) and systemd are ignored silently.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ministry_admin::Failure;
use ministry_client::Caching;
use ministry_fuse::{IoMode, KernelCache, MountOptions, Permissions};
use ministry_types::Address;
use ministry_types::operations::AccessTimes;
use ministry_types::settings::LogFormat;
use ministry_types::units::{self, KIB, MIB, timeout as time};

use crate::usage;

/// Every option that has an effect, listed in the error for an unknown option.
const KNOWN: &str = "ro rw allow_other noallow_other exec noexec suid nosuid dev nodev relatime \
    noatime strictatime diratime nodiratime sync async dirsync uid= gid= subdir= name= credentials= \
    timeout= log= log_format= trace slow= metrics= cache= cache_size= kernel_cache= io= \
    max_background= read_ahead= threads= nonempty remount allow_suid allow_dev snapshot= \
    permissions= hard soft spool=";

/// Options for mount(8), systemd and the kernel's mount table. They have no effect here.
const IGNORED: [&str; 22] = [
    "defaults",
    "auto",
    "noauto",
    "nofail",
    "_netdev",
    "user",
    "nouser",
    "users",
    "nousers",
    "owner",
    "noowner",
    "group",
    "nogroup",
    "comment",
    "silent",
    "loud",
    "lazytime",
    "nolazytime",
    "nomand",
    "noiversion",
    "norelatime",
    "nostrictatime",
];

/// Options that the kernel shows for a mount. mount(8) passes them again on remount.
const SHOWN_BY_THE_KERNEL: [&str; 7] =
    ["user_id", "group_id", "rootmode", "fd", "max_read", "blksize", "default_permissions"];

/// The options for setuid bits, or those for device nodes. Both are off by default.
///
/// mount(8) does not pass `suid` and `dev` to a helper, because they are its own defaults. So each
/// has a second name that it does pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Privilege {
    /// The last of `suid` and `nosuid`, or of `dev` and `nodev`.
    flag: Option<bool>,
    /// `allow_suid` or `allow_dev`.
    allowed: bool,
}

impl Privilege {
    /// Turns it on, as a final `suid` or `dev` does.
    pub fn grant(&mut self) {
        self.flag = Some(true);
    }

    /// `repeats_flags`: this is a remount whose options include the current flags of the mount.
    fn is_granted(self, repeats_flags: bool) -> bool {
        if repeats_flags {
            // `nosuid` is absent only if the mount lacks it, or if the user has given `suid`.
            self.allowed || self.flag.unwrap_or(true)
        } else {
            // mount(8) moves `nosuid` to the front, so it must win in any position.
            self.flag.unwrap_or(self.allowed)
        }
    }
}

/// The parsed options. An option that was not given is `None` or `false`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// `ro`.
    pub read_only: bool,
    /// `allow_other`, `noallow_other`.
    pub allow_other: Option<bool>,
    /// `suid`, `nosuid`, `allow_suid`.
    pub suid: Privilege,
    /// `dev`, `nodev`, `allow_dev`.
    pub dev: Privilege,
    /// `noexec`.
    pub no_exec: bool,
    /// `relatime`, `noatime`, `strictatime`.
    pub atime: Option<AccessTimes>,
    /// `nodiratime`.
    pub no_directory_atime: bool,
    /// `sync`.
    pub sync: bool,
    /// `dirsync`.
    pub sync_directories: bool,
    /// `uid=`.
    pub uid: Option<u32>,
    /// `gid=`.
    pub gid: Option<u32>,
    /// `subdir=`.
    pub subdir: Option<String>,
    /// `permissions=`.
    pub permissions: Permissions,
    /// `snapshot=`.
    pub snapshot: Option<String>,
    /// `name=`.
    pub name: Option<String>,
    /// `credentials=`.
    pub credentials: Option<PathBuf>,
    /// `timeout=`.
    pub timeout: Option<Duration>,
    /// `log=`.
    pub log: Option<PathBuf>,
    /// `log_format=`.
    pub log_format: Option<LogFormat>,
    /// `soft`, `hard`.
    pub soft: bool,
    /// `spool=`.
    pub spool: Option<PathBuf>,
    /// `trace`.
    pub trace: bool,
    /// `slow=`.
    pub slow: Option<Duration>,
    /// `metrics=`.
    pub metrics: Option<Address>,
    /// `cache=`.
    pub caching: Option<Caching>,
    /// `cache_size=`.
    pub cache_mib: Option<u16>,
    /// `kernel_cache=`.
    pub kernel_cache: KernelCache,
    /// `io=`.
    pub io: IoMode,
    /// `max_background=`.
    pub max_background: Option<u16>,
    /// `read_ahead=`.
    pub read_ahead_kib: Option<u32>,
    /// `threads=`.
    pub threads: Option<usize>,
    /// `nonempty`.
    pub non_empty: bool,
    /// `remount`.
    pub remount: bool,
    shown_by_the_kernel: Option<String>,
}

impl Options {
    /// Returns what the mount keeps. With `sync` or `dirsync`, each change must be durable when its call
    /// returns.
    pub fn caching(&self) -> Caching {
        match self.caching.unwrap_or_default() {
            Caching::Full if self.sync || self.sync_directories => Caching::Read,
            caching => caching,
        }
    }

    /// Parses a list of options. With `sloppy`, unknown options are ignored (`mount -s`).
    pub fn parse(text: &str, sloppy: bool) -> Result<Options, Failure> {
        let mut options = Options::default();
        for word in split(text) {
            let known = options.take(&word)?;
            if !known && !sloppy {
                return Err(usage(format!("unknown option '{word}'; known are: {KNOWN}")));
            }
        }
        match options.shown_by_the_kernel.as_deref().filter(|_| !options.remount && !sloppy) {
            Some("default_permissions") => Err(usage(
                "the minister checks permissions, unless you give permissions=kernel instead of default_permissions",
            )),
            Some(word) => {
                Err(usage(format!("'{word}' is set by the kernel; known options are: {KNOWN}")))
            }
            None => Ok(options),
        }
    }

    /// Parses one option. Returns whether it is known.
    fn take(&mut self, word: &str) -> Result<bool, Failure> {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (word, None),
        };
        if name.starts_with("x-") || name.starts_with("X-") || IGNORED.contains(&name) {
            return Ok(true);
        }
        if SHOWN_BY_THE_KERNEL.contains(&name) {
            self.shown_by_the_kernel = Some(name.to_owned());
            return Ok(true);
        }
        match value {
            None => self.take_flag(name),
            Some(value) => self.take_value(name, value),
        }
    }

    fn take_flag(&mut self, name: &str) -> Result<bool, Failure> {
        match name {
            "ro" => self.read_only = true,
            "rw" => self.read_only = false,
            "allow_other" => self.allow_other = Some(true),
            "noallow_other" => self.allow_other = Some(false),
            "exec" => self.no_exec = false,
            "noexec" => self.no_exec = true,
            "suid" => self.suid.grant(),
            "nosuid" => self.suid.flag = Some(false),
            "allow_suid" => self.suid.allowed = true,
            "dev" => self.dev.grant(),
            "nodev" => self.dev.flag = Some(false),
            "allow_dev" => self.dev.allowed = true,
            "relatime" | "atime" => self.atime = Some(AccessTimes::Relative),
            "noatime" => self.atime = Some(AccessTimes::Never),
            "strictatime" => self.atime = Some(AccessTimes::Always),
            "diratime" => self.no_directory_atime = false,
            "nodiratime" => self.no_directory_atime = true,
            "sync" => self.sync = true,
            "async" => self.sync = false,
            "dirsync" => self.sync_directories = true,
            // Releases have had these, and they make no program faster.
            "readdirplus" | "noreaddirplus" => {}
            "hard" => self.soft = false,
            "soft" => self.soft = true,
            "trace" => self.trace = true,
            "nonempty" => self.non_empty = true,
            "remount" => self.remount = true,
            "uid" | "gid" | "subdir" | "name" | "credentials" | "timeout" | "log" | "metrics"
            | "log_format" | "slow" | "cache" | "cache_size" | "max_background" | "read_ahead"
            | "threads" | "kernel_cache" | "io" | "snapshot" | "permissions" | "spool" => {
                return Err(usage(format!("the option '{name}' needs a value: {name}=…")));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn take_value(&mut self, name: &str, value: &str) -> Result<bool, Failure> {
        match name {
            "uid" => self.uid = Some(number(name, value, "give a numeric user id")?),
            "gid" => self.gid = Some(number(name, value, "give a numeric group id")?),
            "subdir" => self.subdir = Some(inner_path(value)?),
            "snapshot" => self.snapshot = Some(filled(name, value)?),
            "name" => self.name = Some(filled(name, value)?),
            "credentials" => self.credentials = Some(filled(name, value)?.into()),
            "timeout" => self.timeout = Some(time(value).map_err(|why| wrong(name, value, &why))?),
            "spool" if value.starts_with('/') => self.spool = Some(value.into()),
            "spool" => return Err(wrong(name, value, "give the absolute path of a folder")),
            "log" => self.log = Some(filled(name, value)?.into()),
            "log_format" => {
                self.log_format = Some(value.parse().map_err(|why| wrong(name, value, why))?)
            }
            "slow" => self.slow = Some(time(value).map_err(|why| wrong(name, value, &why))?),
            "metrics" => {
                self.metrics = Some(
                    value.parse::<Address>().map_err(|why| wrong(name, value, &why.to_string()))?,
                );
            }
            "cache" => match value {
                "none" => self.caching = Some(Caching::None),
                "read" => self.caching = Some(Caching::Read),
                "full" => self.caching = Some(Caching::Full),
                _ => return Err(wrong(name, value, "give 'read', 'full' or 'none'")),
            },
            "cache_size" => {
                let why = "give a size from 16M to 65535M, such as 1G; a number alone is MiB";
                let mib = units::size(value, MIB)
                    .ok()
                    .and_then(|bytes| u16::try_from(bytes / MIB).ok())
                    .filter(|mib| *mib >= 16);
                self.cache_mib = Some(mib.ok_or_else(|| wrong(name, value, why))?);
            }
            "kernel_cache" => match value {
                "off" => self.kernel_cache = KernelCache::Off,
                "names" => self.kernel_cache = KernelCache::Names,
                "attributes" => self.kernel_cache = KernelCache::Attributes,
                "data" => self.kernel_cache = KernelCache::Data,
                "full" => self.kernel_cache = KernelCache::Full,
                _ => {
                    return Err(wrong(
                        name,
                        value,
                        "give 'off', 'names', 'attributes', 'data' or 'full'",
                    ));
                }
            },
            "permissions" => match value {
                "auto" => self.permissions = Permissions::Auto,
                "minister" => self.permissions = Permissions::Minister,
                "kernel" => self.permissions = Permissions::Kernel,
                "idmap" => self.permissions = Permissions::Idmap,
                _ => return Err(wrong(name, value, "use auto, minister, kernel or idmap")),
            },
            "io" => match value {
                "auto" => self.io = IoMode::Auto,
                "direct" => self.io = IoMode::Direct,
                "buffered" => self.io = IoMode::Buffered,
                _ => return Err(wrong(name, value, "give 'auto', 'direct' or 'buffered'")),
            },
            "max_background" => {
                let most = number(name, value, "give a number from 1 to 65535")?;
                if most == 0 {
                    return Err(wrong(name, value, "give a number from 1 to 65535"));
                }
                self.max_background = Some(most);
            }
            "threads" => {
                let count = value.parse().ok().filter(|count| (2..=64).contains(count));
                self.threads =
                    Some(count.ok_or_else(|| wrong(name, value, "give a number from 2 to 64"))?);
            }
            "read_ahead" => {
                self.read_ahead_kib =
                    Some(units::size_in(value, KIB).map_err(|why| wrong(name, value, &why))?)
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the options for the FUSE mount. The caller sets the root, which it must look up.
    pub fn for_mount(&self, place: PathBuf, name: String) -> MountOptions {
        let plain = MountOptions::new(place);
        let repeats_flags = self.remount && self.shown_by_the_kernel.is_some();
        MountOptions {
            read_only: self.read_only || self.snapshot.is_some(),
            allow_other: self.allow_other.unwrap_or(plain.allow_other),
            allow_suid: self.suid.is_granted(repeats_flags),
            allow_devices: self.dev.is_granted(repeats_flags),
            no_exec: self.no_exec,
            atime: self.atime.unwrap_or(plain.atime),
            no_directory_atime: self.no_directory_atime,
            sync: self.sync,
            sync_directories: self.sync_directories,
            uid: self.uid,
            gid: self.gid,
            name,
            max_background: self.max_background.unwrap_or(plain.max_background),
            read_ahead_kib: self.read_ahead_kib.unwrap_or(plain.read_ahead_kib),
            threads: self.threads.unwrap_or(plain.threads),
            io: self.io,
            permissions: self.permissions,
            kernel_cache: self.kernel_cache,
            hard: !self.soft,
            trace: self.trace,
            slow: self.slow.unwrap_or(plain.slow),
            ..plain
        }
    }
}

/// Splits at commas that are not between double quotes, as mount(8) does, and removes the quotes.
fn split(text: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for character in text.chars() {
        match character {
            '"' => quoted = !quoted,
            ',' if !quoted => words.push(String::new()),
            other => {
                if let Some(word) = words.last_mut() {
                    word.push(other);
                }
            }
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

fn wrong(name: &str, value: &str, wanted: &str) -> Failure {
    usage(format!("invalid value '{value}' for the option '{name}': {wanted}"))
}

fn number<T: FromStr>(name: &str, value: &str, wanted: &str) -> Result<T, Failure> {
    value.parse().map_err(|_| wrong(name, value, wanted))
}

fn filled(name: &str, value: &str) -> Result<String, Failure> {
    match value {
        "" => Err(wrong(name, value, "it must not be empty")),
        value => Ok(value.to_owned()),
    }
}

/// Normalizes a path from the root of the file system; rejects relative paths, `.` and `..`.
pub fn inner_path(text: &str) -> Result<String, Failure> {
    let parts: Vec<&str> = text.split('/').filter(|part| !part.is_empty()).collect();
    if !text.starts_with('/') || parts.iter().any(|part| *part == "." || *part == "..") {
        return Err(usage(format!(
            "'{text}' is not a path in the file system: write it from the root '/', without '.' \
             and '..'"
        )));
    }
    Ok(format!("/{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Options {
        Options::parse(text, false).unwrap()
    }

    fn refused(text: &str) -> String {
        Options::parse(text, false).unwrap_err().to_string()
    }

    #[test]
    fn an_unknown_option_is_refused_by_name_with_the_known_ones() {
        for text in ["ro,nonsense", "nonsense=1", "ro=1", "norw"] {
            let said = refused(text);
            assert!(said.contains("unknown option"), "{text}: {said}");
            assert!(said.contains("subdir=") && said.contains("allow_other"), "{said}");
        }
        assert!(refused("ro,nonsense").contains("'nonsense'"));
        assert!(Options::parse("ro,nonsense", true).unwrap().read_only, "sloppy");
    }

    #[test]
    fn every_option_that_is_named_as_known_is() {
        for name in KNOWN.split_whitespace() {
            let text = match name.strip_suffix('=') {
                Some(name @ ("subdir" | "spool")) => format!("{name}=/x"),
                Some(name @ ("timeout" | "slow")) => format!("{name}=3s"),
                Some("log_format") => "log_format=json".to_owned(),
                Some("metrics") => "metrics=127.0.0.1:1".to_owned(),
                Some("cache_size") => "cache_size=16".to_owned(),
                Some("kernel_cache") => "kernel_cache=names".to_owned(),
                Some("permissions") => "permissions=kernel".to_owned(),
                Some("io") => "io=direct".to_owned(),
                Some("cache") => "cache=none".to_owned(),
                Some(name) => format!("{name}=7"),
                None => name.to_owned(),
            };
            parse(&text);
        }
    }

    #[test]
    fn what_belongs_to_mount_and_systemd_changes_nothing() {
        let line = "defaults,noauto,_netdev,nofail,user=tom,users,x-systemd.automount,\
                    x-systemd.requires=a.service,comment=mine,X-mount.mkdir";
        assert_eq!(parse(line), Options::default());
    }

    #[test]
    fn of_two_that_contradict_the_later_holds() {
        assert!(!parse("ro,rw").read_only);
        assert!(parse("exec,suid,noexec,nosuid").no_exec);
        assert!(!parse("suid,nosuid").suid.is_granted(false));
        assert_eq!(parse("noatime,relatime").atime, Some(AccessTimes::Relative));
        assert_eq!(parse("allow_other,noallow_other").allow_other, Some(false));
    }

    #[test]
    fn values_are_read_and_wrong_ones_refused_with_what_was_wanted() {
        let options = parse("uid=1000,gid=100,subdir=//a//b/,read_ahead=4096,timeout=2m");
        assert_eq!((options.uid, options.gid), (Some(1000), Some(100)));
        assert_eq!(options.subdir.as_deref(), Some("/a/b"));
        assert_eq!(options.read_ahead_kib, Some(4096));
        assert_eq!(options.timeout, Some(Duration::from_secs(120)));
        assert_eq!(parse("subdir=\"/a,b\",ro").subdir.as_deref(), Some("/a,b"));
        for text in [
            "uid=tom",
            "uid=-1",
            "uid=4294967296",
            "gid=",
            "uid",
            "subdir=a",
            "subdir=/a/../b",
            "io=fast",
            "max_background=0",
            "threads=1",
            "threads=65",
            "max_background=65536",
            "read_ahead=1X",
            "timeout=5",
            "metrics=here",
            "cache=most",
            "kernel_cache=all",
            "cache_size=15",
            "cache_size=1T",
            "name=",
            "credentials=",
        ] {
            let said = refused(text);
            let name = text.split('=').next().unwrap();
            assert!(said.contains(name) || said.contains("path"), "{text}: {said}");
        }
    }

    #[test]
    fn sizes_and_times_take_units() {
        let options = parse("cache_size=1G,read_ahead=1M,timeout=1m30s,slow=2min");
        assert_eq!(options, parse("cache_size=1024,read_ahead=1024,timeout=90s,slow=2m"));
        assert_eq!(options.cache_mib, Some(1024));
    }

    #[test]
    fn what_the_kernel_shows_is_taken_back_when_flags_are_changed_and_only_then() {
        let shown = "rw,nosuid,nodev,relatime,user_id=0,group_id=0,allow_other";
        assert!(refused(shown).contains("set by the kernel"));
        let options = parse(&format!("{shown},remount,ro"));
        assert!(options.remount && options.read_only);
    }

    #[test]
    fn the_judge_of_permissions_cannot_be_changed() {
        assert!(refused("default_permissions").contains("minister"));
    }

    #[test]
    fn the_mount_is_told_what_was_asked_for() {
        let options = parse("ro,noexec,uid=5,max_background=9,sync,nodiratime");
        let mount = options.for_mount("/m".into(), "home:/x".to_owned());
        assert!(mount.read_only && mount.no_exec && mount.sync && mount.no_directory_atime);
        assert_eq!((mount.uid, mount.gid, mount.max_background), (Some(5), None, 9));
        assert_eq!(mount.name, "home:/x");
        assert!(!mount.allow_suid && !mount.allow_devices);
    }
}
