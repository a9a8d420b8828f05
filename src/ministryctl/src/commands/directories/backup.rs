//! `backup`: tells the cluster of backups, so that it can miss one.

use anyhow::anyhow;
use ministry_admin::{Failure, retention, target, volumes};
use ministry_report::schema::{BackupOut, BackupsOut};
use ministry_report::text::time;
use ministry_types::Timestamp;
use ministry_types::retention::RetentionChange;
use ministry_types::units::time_text;
use ministry_types::volumes::VolumeId;

use crate::cli::Global;
use crate::cli::backup::BackupCommand;
use crate::commands::print;
use crate::table;

/// `backup`.
pub async fn run(global: &Global, command: &BackupCommand) -> Result<(), Failure> {
    let access = &mut global.access()?;
    let (volumes, mut known) = (volumes::volumes(access).await?, retention::read(access).await?);
    let change = match command {
        BackupCommand::List => None,
        BackupCommand::Record { volume, next_within } => Some((volume, Some(*next_within))),
        BackupCommand::Forget(volume) => Some((volume, None)),
    };
    let paths = volumes::current_paths(access, &volumes).await;
    if let Some((args, interval)) = change {
        let id = match target::directory(access, &args.path, args.fs_path).await {
            Ok(top) if interval.is_some() && volumes.get(VolumeId(top.inode)).is_none() => {
                let text =
                    format!("no volume begins at {}: see 'ministryctl volume create'", top.label());
                return Err(anyhow!(text).into());
            }
            Ok(top) if interval.is_some() || known.backups.contains_key(&VolumeId(top.inode)) => {
                VolumeId(top.inode)
            }
            // The trash or a snapshot can keep a removed volume.
            found => {
                let given = args.path.to_string_lossy();
                let is_meant = |id: &&VolumeId| {
                    volumes.get(**id).is_some_and(|of| of.path == given.trim_start_matches(':'))
                };
                match known.backups.keys().find(is_meant).filter(|_| interval.is_none()) {
                    Some(id) => *id,
                    None => {
                        let text = "no backup of it is expected: see 'ministryctl backup list'";
                        return Err(found.err().unwrap_or_else(|| anyhow!(text).into()));
                    }
                }
            }
        };
        known = retention::change(access, RetentionChange::NoteBackup(id, interval)).await?;
    }
    let backups = known.backups.iter().filter_map(|(id, backup)| {
        Some(BackupOut {
            path: paths.get(id)?.clone(),
            time: time(Timestamp::new(backup.time.seconds(), 0)),
            next_within_seconds: backup.interval.as_secs(),
            overdue: backup.is_overdue(retention::now()),
        })
    });
    print(global, &BackupsOut { backups: backups.collect() }, page)
}

fn page(out: &BackupsOut) -> String {
    let mut rows = table::table(&["PATH", "LAST BACKUP", "NEXT WITHIN", "STATE"]);
    for of in &out.backups {
        let state = if of.overdue { "overdue" } else { "current" };
        rows.add_row([&of.path, &of.time, &time_text(of.next_within_seconds), state]);
    }
    if out.backups.is_empty() { "no backups are expected\n".to_owned() } else { table::text(&rows) }
}
