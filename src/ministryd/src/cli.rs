//! The command line of `ministryd`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use ministry_types::Address;
use ministry_types::settings::{LogFormat, NodeSettings};

const EXAMPLES: &str = "\
Examples:
  Create a cluster on its first machine, then start the first node:
    ministryctl network create --data /var/lib/ministry --listen 10.0.0.1:7400 --nodes 3
    ministryd run --data /var/lib/ministry
  Add a node (the token comes from `ministryctl invite --node`):
    ministryd join TOKEN --data /var/lib/ministry --listen 10.0.0.2:7400 --run

Exit codes: 0 success, 1 failed, 2 wrong usage or settings, 3 unusable data folder.";

/// The server of Ministry, a distributed POSIX file system.
#[derive(Debug, Parser)]
#[command(name = "ministryd", version, after_help = EXAMPLES, max_term_width = 100)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `ministryd`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the node of a data folder until SIGTERM or SIGINT.
    Run(RunArgs),
    /// Write man pages and shell completion into a folder.
    #[command(hide = true)]
    Generate {
        /// The folder.
        folder: PathBuf,
    },
    /// Join a cluster with a one-time token: create a key, get a certificate, create a data folder.
    Join(JoinArgs),
    /// Check a data folder and its settings without changing anything.
    Check(CheckArgs),
    /// Copy the files of a cluster out of the data folders of its nodes, with no node running.
    Rescue(RescueArgs),
}

/// `ministryd rescue`.
#[derive(Debug, Args)]
#[command(after_help = "\
Two of three nodes have all files. With more nodes than that, name all folders that you have.

Example:
  ministryd rescue --from /disk1/ministry /disk2/ministry --to /srv/rescued")]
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

/// `ministryd run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Data folder of the node.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Settings file [default: ministryd.toml in the data folder].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Upgrade the data folder of an old release at once, although no majority of the nodes runs this one.
    #[arg(long)]
    pub upgrade_alone: bool,
    /// Settings that override the file.
    #[command(flatten)]
    pub settings: SettingFlags,
}

/// `ministryd join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The token that `ministryctl invite --node` printed.
    pub token: String,
    /// Data folder to create; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Settings of the node; saved in its ministryd.toml.
    #[command(flatten)]
    pub settings: SettingFlags,
    /// Timeout, for example 30s.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = time)]
    pub timeout: std::time::Duration,
    /// Run the node after joining.
    #[arg(long)]
    pub run: bool,
}

/// `ministryd check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Data folder of the node.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Settings file [default: ministryd.toml in the data folder].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Settings that can be given as flags.
#[derive(Debug, Default, Args)]
pub struct SettingFlags {
    /// Address on which the node listens, HOST:PORT.
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<Address>,
    /// Address at which other machines reach the node, HOST:PORT [default: the listen address].
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<Address>,
    /// Address for /metrics and /health, HOST:PORT [default: not served].
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<Address>,
    /// Prometheus server from which the node's pages draw the dashboards, HOST:PORT.
    #[arg(long, value_name = "ADDR")]
    pub prometheus: Option<Address>,
    /// List volumes and mounts on the pages, which have no password.
    #[arg(long, env = "MINISTRY_DETAILED_PAGES")]
    pub detailed_pages: bool,
    /// Failure domain, for example rack1/host3: nodes with the same label can fail together.
    #[arg(long, value_name = "LABEL", value_parser = label)]
    pub failure_domain: Option<String>,
    /// Share of the file data that the node stores, relative to other nodes; 0 stores none [default: by the size of its disk].
    #[arg(long, value_name = "N", value_parser = weight)]
    pub weight: Option<f64>,
    /// Whether the node can be minister or clerk.
    #[arg(long, value_name = "true|false")]
    pub metadata: Option<bool>,
    /// Cores that count as full load for the balancer; not enforced [default: its cores or quota].
    #[arg(long, value_name = "CORES")]
    pub cpu_budget: Option<f64>,
    /// Refuse a data folder that is not on dm-crypt (LUKS).
    #[arg(long)]
    pub require_encryption: bool,
    /// Log file [default: standard error].
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    /// Format of the log [default: text].
    #[arg(long, value_name = "text|json")]
    pub log_format: Option<LogFormat>,
}

impl SettingFlags {
    /// Overrides settings with the flags that were given.
    pub fn apply(&self, settings: &mut NodeSettings) {
        fn set<T: Clone>(target: &mut T, flag: &Option<T>) {
            if let Some(value) = flag {
                *target = value.clone();
            }
        }
        set(&mut settings.listen, &self.listen);
        set(&mut settings.failure_domain, &self.failure_domain);
        settings.storage_weight = self.weight.or(settings.storage_weight);
        set(&mut settings.offers_metadata, &self.metadata);
        set(&mut settings.log_format, &self.log_format);
        settings.advertise = self.advertise.clone().or(settings.advertise.take());
        settings.metrics = self.metrics.clone().or(settings.metrics.take());
        settings.prometheus = self.prometheus.clone().or(settings.prometheus.take());
        settings.cpu_budget = self.cpu_budget.or(settings.cpu_budget);
        settings.detailed_pages |= self.detailed_pages;
        settings.require_encryption |= self.require_encryption;
        if self.log_file.is_some() {
            settings.log_file.clone_from(&self.log_file);
        }
    }
}

fn label(text: &str) -> Result<String, String> {
    let settings = NodeSettings {
        listen: ([127, 0, 0, 1], 1).into(),
        failure_domain: text.to_owned(),
        ..NodeSettings::default()
    };
    if text.is_empty() {
        return Err("give a label, for example rack1/host3".to_owned());
    }
    settings.check().map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn weight(text: &str) -> Result<f64, String> {
    let weight = text.parse::<f64>().ok().filter(|weight| (0.0..=1e6).contains(weight));
    weight.ok_or_else(|| "give a number from 0 to 1000000".to_owned())
}

fn time(text: &str) -> Result<std::time::Duration, String> {
    Some(ministry_types::units::time(text)?)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "give more than 0s".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_flag_refuses_a_wrong_value() {
        let wrong: &[&[&str]] = &[
            &["--listen", "10.0.0.1"],
            &["--listen", "host"],
            &["--listen", "10.0.0.1:70000"],
            &["--advertise", "nowhere"],
            &["--metrics", "7500"],
            &["--failure-domain", "rack 1"],
            &["--failure-domain", ""],
            &["--weight", "-1"],
            &["--weight", "much"],
            &["--weight", "NaN"],
            &["--metadata", "perhaps"],
            &["--config"],
            &["--unknown", "1"],
        ];
        for flags in wrong {
            let line = ["ministryd", "run", "--data", "d"].iter().chain(*flags);
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{flags:?}");
        }
        for time in ["5", "s", "1 5s", "0s", "99999999999999999999d", "5M"] {
            let line = ["ministryd", "join", "t", "--data", "d", "--timeout", time];
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ValueValidation, "{time}");
        }
        let missing = Cli::try_parse_from(["ministryd", "run"]).unwrap_err();
        assert_eq!(missing.kind(), ErrorKind::MissingRequiredArgument);
    }

    #[test]
    fn a_flag_goes_before_the_file() {
        let line = ["ministryd", "run", "--data", "d", "--weight", "2", "--listen", "[::1]:9"];
        let Command::Run(run) = Cli::try_parse_from(line).unwrap().command else { panic!() };
        let mut settings = NodeSettings { failure_domain: "r".into(), ..Default::default() };
        run.settings.apply(&mut settings);
        assert_eq!(settings.storage_weight, Some(2.0));
        assert_eq!(settings.listen.to_string(), "[::1]:9");
        assert_eq!(settings.failure_domain, "r", "what no flag names stays");
    }
}
