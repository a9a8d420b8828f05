//! The arguments of `backup` and `settings`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use ministry_types::units;

use super::volume::VolumeArgs;

/// `ministryctl backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Record that a volume was just backed up. The script ministry-backup does this.
    #[command(after_help = "Examples:\n  ministryctl backup record :/ --next-within 36h")]
    Record {
        #[command(flatten)]
        volume: VolumeArgs,
        /// After this time without another one, 'doctor' and an alert report it as overdue.
        #[arg(long, value_name = "TIME", default_value = "36h", value_parser = units::timeout)]
        next_within: Duration,
    },
    /// List the last backup of each volume.
    #[command(after_help = "Examples:\n  ministryctl backup list")]
    List,
    /// Expect no further backups of a volume. None is deleted.
    #[command(after_help = "Examples:\n  ministryctl backup forget :/team")]
    Forget(VolumeArgs),
}

/// `ministryctl settings`.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Print the settings of the file system as TOML. They contain no secret.
    #[command(after_help = "Examples:\n  ministryctl settings export > settings.toml")]
    Export,
    /// Set all that a file has, and print the invitations for its limited clients. Removes no setting.
    #[command(after_help = "\
Missing directories are created, and only root may enter them. A pool needs an empty directory, so
apply the settings before you restore the files. If the file has a mistake, nothing changes.

Examples:
  ministryctl settings apply settings.toml --dry-run")]
    Apply {
        /// A file from 'settings export'.
        file: PathBuf,
        /// List the changes, and make none.
        #[arg(long)]
        dry_run: bool,
    },
}
