//! The settings files that `ministryctl` and `ministryd` write for each other.
//!
//! This module has only the fields and their meaning; the programs read and write the files. A test
//! compares `deploy/config/ministryd.toml`, which documents them, with [`NodeSettings::default`].

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Address, units};

/// Name of the settings file in a data folder.
pub const SETTINGS_FILE: &str = "ministryd.toml";
/// Name of the founding file in the data folder of a cluster's first node.
pub const FOUNDING_FILE: &str = "founding.toml";
/// Name of the file with addresses of nodes, one per line; `#` begins a comment.
pub const ADDRESSES_FILE: &str = "addresses";
/// Default port of a node.
pub const PORT: u16 = 7400;

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SettingsError {
    /// Other machines cannot reach the node, because it has no address to advertise.
    #[error(
        "'listen' is {listen}, which stands for every address of this machine: set 'advertise' to \
         the address and port where other machines reach this node"
    )]
    AdvertiseMissing {
        /// The value of the setting.
        listen: Address,
    },
    /// Other machines cannot connect to the advertised address.
    #[error("'advertise' is {advertise}: give an address of this machine and a port that is not 0")]
    AdvertiseUseless {
        /// The value of the setting.
        advertise: Address,
    },
    /// The storage weight is out of range.
    #[error("'storage_weight' is {weight}: give a number from 0 (no data) to 1000000")]
    Weight {
        /// The value of the setting.
        weight: f64,
    },
    /// The CPU budget is out of range.
    #[error("'cpu_budget' is {cores}: give a number of cores from 0.01 to 10000")]
    CpuBudget {
        /// The value of the setting.
        cores: f64,
    },
    /// The depth of the disk is out of range.
    #[error(
        "'disk_depth' is {0}: give a number from 2 to 256, or 0 to choose by the kind of the disk"
    )]
    DiskDepth(u16),
    /// The failure domain is too long, or has blanks or control characters.
    #[error(
        "'failure_domain' is '{label}': give at most 255 printable characters without blanks, for \
         example 'rack1/host3'"
    )]
    FailureDomain {
        /// The value of the setting.
        label: String,
    },
    /// The number of electors is even or out of range.
    #[error("'recovery.electors' is {electors}: give 3, 5 or 7")]
    Electors {
        /// The value of the setting.
        electors: usize,
    },
    /// A time of the section `recovery` is out of range.
    #[error("'recovery.{name}' is {seconds}: give at least {least} seconds, because {why}")]
    TooShort {
        /// The setting.
        name: &'static str,
        /// Its value.
        seconds: u32,
        /// The smallest possible value.
        least: u32,
        /// The reason for that value.
        why: &'static str,
    },
}

/// Format of the lines of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object in each line.
    Json,
}

impl std::str::FromStr for LogFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LogFormat, &'static str> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("give 'text' or 'json'"),
        }
    }
}

/// A time in whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seconds(#[serde(deserialize_with = "units::seconds")] pub u32);

impl Seconds {
    /// Returns the time.
    pub fn get(self) -> Duration {
        Duration::from_secs(self.0.into())
    }
}

/// When the cluster gives up on a node or a disk. No guarantee depends on these times, so nodes may
/// have different ones: those of the node that decides are in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoverySettings {
    /// A member of a ministry that does not answer for this long is replaced.
    pub replace_clerk_after: Seconds,
    /// A clerk that answers, but lacks an entry of the log for this long, is replaced.
    pub replace_lagging_clerk_after: Seconds,
    /// Number of electors: 3, 5 or 7. A cluster with fewer nodes has the largest odd number that it can.
    pub electors: usize,
    /// An elector that does not answer for this long is replaced.
    pub replace_elector_after: Seconds,
    /// A node that does not answer, or whose disk hangs, for this long loses its placement groups.
    pub move_data_after: Seconds,
    /// A disk hangs if a read or write is running and nothing has ended for this long.
    pub disk_hangs_after: Seconds,
    /// A disk also hangs if one sync takes this long.
    pub sync_hangs_after: Seconds,
    /// A disk is slow while its reads and writes take longer on average.
    #[serde(deserialize_with = "units::milliseconds")]
    pub slow_disk_milliseconds: u32,
    /// Limit of the file data that a node copies to members that are not in sync. 0: none.
    #[serde(deserialize_with = "units::mebibytes")]
    pub copy_mib_per_second: u32,
    /// Interval at which a node verifies the file data of its placement groups.
    pub scrub_every: Seconds,
    /// A node whose disk has been slow for this long is drained.
    pub drain_slow_disk_after: Seconds,
    /// Interval at which the members of a ministry compare their states.
    pub compare_states_every: Seconds,
    /// How long a silent client keeps its removed open files, and holds back the migration of what it may have changed.
    pub silent_client_grace: Seconds,
    /// A node whose log or state is damaged joins again as a new node. Otherwise it ends.
    pub rejoin_when_damaged: bool,
}

impl Default for RecoverySettings {
    fn default() -> Self {
        RecoverySettings {
            replace_clerk_after: Seconds(30),
            electors: 5,
            replace_elector_after: Seconds(300),
            move_data_after: Seconds(600),
            disk_hangs_after: Seconds(20),
            replace_lagging_clerk_after: Seconds(300),
            sync_hangs_after: Seconds(600),
            slow_disk_milliseconds: 500,
            copy_mib_per_second: 0,
            scrub_every: Seconds(7 * 24 * 3600),
            drain_slow_disk_after: Seconds(600),
            compare_states_every: Seconds(60),
            silent_client_grace: Seconds(3600),
            rejoin_when_damaged: true,
        }
    }
}

impl RecoverySettings {
    /// Checks the values and their relations.
    pub fn check(&self) -> Result<(), SettingsError> {
        if ![3, 5, 7].contains(&self.electors) {
            return Err(SettingsError::Electors { electors: self.electors });
        }
        let at_least = |name, Seconds(seconds), least, why| match seconds >= least {
            true => Ok(()),
            false => Err(SettingsError::TooShort { name, seconds, least, why }),
        };
        let (restart, hangs) = ("a restart takes that long", self.disk_hangs_after.0);
        let first = "a disk that hangs must first be noticed ('recovery.disk_hangs_after')";
        at_least("replace_clerk_after", self.replace_clerk_after, 5, restart)?;
        at_least("replace_elector_after", self.replace_elector_after, 5, restart)?;
        at_least("disk_hangs_after", self.disk_hangs_after, 5, "a busy disk can pause that long")?;
        at_least("replace_lagging_clerk_after", self.replace_lagging_clerk_after, 5, restart)?;
        at_least("scrub_every", self.scrub_every, 3600, "a scrub reads all data")?;
        at_least("move_data_after", self.move_data_after, hangs, first)?;
        at_least("drain_slow_disk_after", self.drain_slow_disk_after, hangs, first)?;
        let longer = "a sync takes longer than a write ('recovery.disk_hangs_after')";
        at_least("sync_hangs_after", self.sync_hangs_after, hangs, longer)?;
        at_least(
            "compare_states_every",
            self.compare_states_every,
            2,
            "all members must report before the next comparison",
        )
    }
}

/// The default of [`NodeSettings::tier_keys`].
pub const TIER_KEYS: &str = "/etc/ministry/tiers";

/// The settings of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSettings {
    /// Address on which the node listens.
    pub listen: Address,
    /// Address that other machines use; default: `listen`.
    pub advertise: Option<Address>,
    /// Address of the pages `/metrics` and `/health`; without it they are not served.
    pub metrics: Option<Address>,
    /// Address of a Prometheus server, from which the pages draw the dashboards.
    pub prometheus: Option<Address>,
    /// Whether the pages list the volumes and the mounts, which name users' directories and machines.
    pub detailed_pages: bool,
    /// Failure domain: nodes with the same label can fail together. Empty: the host name.
    pub failure_domain: String,
    /// Whether the node accepts metadata roles.
    pub offers_metadata: bool,
    /// Cores that count as full load for the balancer; default: the node's cores or quota.
    pub cpu_budget: Option<f64>,
    /// Relative share of the data; 0: the node stores none. Default: by the size of its disk.
    pub storage_weight: Option<f64>,
    /// Number of files and directories of one ministry that clients may cache while this node is its minister.
    /// Each counts once for each client.
    pub leased_inodes_max: usize,
    /// Memory for cached blocks of the state; 0: a share of the memory.
    #[serde(deserialize_with = "units::mebibytes")]
    pub state_cache_mib: u32,
    /// Concurrent reads of file data; 0: by the kind of the disk.
    pub disk_depth: u16,
    /// Whether a busy minister on this node sends clients to its clerks.
    pub clerk_reads: bool,
    /// Whether the node refuses a data folder that is not on dm-crypt.
    pub require_encryption: bool,
    /// Pause between two updates of the folder `files`; 0: there is no such folder.
    pub link_files_every: Seconds,
    /// The folder with the keys of the buckets: a file for each tier, under its name.
    pub tier_keys: PathBuf,
    /// Log filter, unless `MINISTRY_LOG` is set.
    pub log: String,
    /// Log file; default: standard error.
    pub log_file: Option<PathBuf>,
    /// Format of the log.
    pub log_format: LogFormat,
    /// When the cluster gives up on a node or a disk.
    pub recovery: RecoverySettings,
}

/// How much work a node has under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizing {
    /// Concurrent reads of file data. One file gets half of them.
    pub disk_depth: usize,
    /// Multiplies the buffers and the background jobs of a node on a small machine.
    pub scale: usize,
}

impl Default for Sizing {
    fn default() -> Sizing {
        Sizing::new(0, true, 1, 0)
    }
}

impl Sizing {
    /// `disk_depth` is the setting. Each step of the scale needs four cores and 8 GiB.
    pub fn new(disk_depth: u16, is_rotational: bool, cores: usize, memory: u64) -> Sizing {
        let disk_depth = match disk_depth {
            0 if is_rotational => 16,
            0 => 128,
            given => given.into(),
        };
        // Firmware and the kernel keep a part of the installed memory for themselves.
        let installed = memory.saturating_add(memory / 12);
        Sizing { disk_depth, scale: (cores / 4).min((installed >> 33) as usize).clamp(1, 8) }
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        NodeSettings {
            listen: ([0, 0, 0, 0], PORT).into(),
            advertise: None,
            metrics: None,
            prometheus: None,
            detailed_pages: false,
            failure_domain: String::new(),
            offers_metadata: true,
            cpu_budget: None,
            storage_weight: None,
            leased_inodes_max: crate::limits::LEASED_INODES_MAX,
            state_cache_mib: 0,
            disk_depth: 0,
            clerk_reads: true,
            require_encryption: false,
            link_files_every: Seconds(600),
            tier_keys: TIER_KEYS.into(),
            log: "info".to_owned(),
            log_file: None,
            log_format: LogFormat::Text,
            recovery: RecoverySettings::default(),
        }
    }
}

impl NodeSettings {
    /// Returns the address that other machines use.
    pub fn address(&self) -> Result<Address, SettingsError> {
        let address = self.advertise.as_ref().unwrap_or(&self.listen).clone();
        if address.is_unspecified() && self.advertise.is_none() {
            Err(SettingsError::AdvertiseMissing { listen: address })
        } else if address.is_unspecified() || address.port() == 0 {
            Err(SettingsError::AdvertiseUseless { advertise: address })
        } else {
            Ok(address)
        }
    }

    /// Checks the values.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.address()?;
        if let Some(weight) = self.storage_weight.filter(|weight| !(0.0..=1e6).contains(weight)) {
            return Err(SettingsError::Weight { weight });
        }
        if let Some(cores) = self.cpu_budget.filter(|cores| !(0.01..=1e4).contains(cores)) {
            return Err(SettingsError::CpuBudget { cores });
        }
        if !matches!(self.disk_depth, 0 | 2..=256) {
            return Err(SettingsError::DiskDepth(self.disk_depth));
        }
        let label = &self.failure_domain;
        if label.len() > 255 || label.chars().any(|c| c.is_whitespace() || c.is_control()) {
            return Err(SettingsError::FailureDomain { label: label.clone() });
        }
        self.recovery.check()
    }
}

/// The file that creates a cluster at the first start of its first node. It contains the authority
/// until the cluster log does. With its private key, anybody can sign certificates for the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundingFile {
    /// Number of nodes needed before the first ministry is formed.
    pub initial_nodes: u32,
    /// Private key and certificate of the authority, PEM.
    pub authority: String,
}

impl std::fmt::Debug for FoundingFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FoundingFile")
            .field("initial_nodes", &self.initial_nodes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(change: impl FnOnce(&mut NodeSettings)) -> Result<(), SettingsError> {
        let mut settings =
            NodeSettings { listen: ([10, 0, 0, 1], PORT).into(), ..Default::default() };
        change(&mut settings);
        settings.check()
    }

    #[test]
    fn a_node_that_nobody_could_reach_is_refused() {
        assert_eq!(with(|_| {}), Ok(()));
        let any = Address::from(([0, 0, 0, 0], PORT));
        let error = with(|s| s.listen = any.clone()).unwrap_err();
        assert_eq!(error, SettingsError::AdvertiseMissing { listen: any.clone() });
        assert!(with(|s| s.advertise = Some(any)).is_err());
        assert!(with(|s| s.advertise = Some(([10, 0, 0, 1], 0).into())).is_err());
        assert!(with(|s| s.listen = ([10, 0, 0, 1], 0).into()).is_err());
    }

    #[test]
    fn a_share_or_a_label_without_sense_is_refused() {
        for weight in [-1.0, f64::NAN, f64::INFINITY] {
            assert!(with(|s| s.storage_weight = Some(weight)).is_err(), "{weight}");
        }
        assert_eq!(with(|s| s.storage_weight = Some(0.0)), Ok(()));
        for label in ["rack 1", "rack\n1"] {
            assert!(with(|s| s.failure_domain = label.to_owned()).is_err(), "{label}");
        }
    }

    #[test]
    fn a_node_grows_with_the_scarcer_of_cores_and_memory() {
        let machines = [(2, 512), (32, 4), (32, 16), (32, 256), (256, 2048)];
        assert_eq!(
            machines.map(|(cores, gib)| Sizing::new(0, false, cores, gib << 30).scale),
            [1, 1, 2, 8, 8]
        );
        // What Linux reports on machines with 12, 16 and 64 GiB.
        assert_eq!(
            [11_900, 15_600, 62_400].map(|mib| Sizing::new(0, false, 32, mib << 20).scale),
            [1, 2, 8]
        );
        assert_eq!(
            [0, 1, 2, 256, 257].map(|depth| with(|s| s.disk_depth = depth).is_ok()),
            [true, false, true, true, false]
        );
    }

    #[test]
    fn a_cpu_budget_is_a_positive_number() {
        for cores in [0.1, 0.0, -1.0, f64::NAN, f64::INFINITY] {
            assert_eq!(with(|s| s.cpu_budget = Some(cores)).is_ok(), cores == 0.1, "{cores}");
        }
    }

    #[test]
    fn times_of_recovery_that_do_not_fit_together_are_refused() {
        assert_eq!(with(|s| s.recovery.move_data_after = Seconds(20)), Ok(()));
        let error = with(|s| s.recovery.disk_hangs_after = Seconds(700)).unwrap_err().to_string();
        assert!(
            error.starts_with("'recovery.move_data_after' is 600: give at least 700"),
            "{error}"
        );
        assert!(with(|s| s.recovery.replace_clerk_after = Seconds(0)).is_err());
    }

    #[test]
    fn there_are_three_five_or_seven_electors() {
        let is_accepted = |count: &usize| with(|s| s.recovery.electors = *count).is_ok();
        assert_eq!(Vec::from_iter((0..12).filter(is_accepted)), [3, 5, 7]);
    }

    #[test]
    fn the_authority_of_a_founding_file_never_prints() {
        let file = FoundingFile { initial_nodes: 5, authority: "SECRET".to_owned() };
        assert!(!format!("{file:?}").contains("SECRET"));
    }
}
