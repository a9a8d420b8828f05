//! `quota`: sets, lists and removes the limits of volumes.

use std::time::Duration;

use anyhow::anyhow;
use futures::{StreamExt, stream};
use ministry_client::Client;
use ministry_report::schema::{QuotaOut, QuotasOut};
use ministry_report::text::{bytes, percent};
use ministry_telemetry::progress::Progress;
use ministry_types::quota::{Quota, QuotaStatus};
use ministry_types::text::printable;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use tokio::time::{Instant, sleep, timeout_at};

use super::volume::{current_paths, ensure_volume, set_volume, volumes};
use super::{place, print, target};
use crate::access::Access;
use crate::cli::Global;
use crate::cli::usage::{QuotaCommand, QuotaPath, QuotaSetArgs};
use crate::failure::Failure;
use crate::table::{self, or_dash};

/// Time after which a usage is shown as unknown or incomplete.
const PATIENCE: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(100);
const ASKED_AT_ONCE: usize = 16;

/// `quota`.
pub async fn run(global: &Global, command: &QuotaCommand) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    match command {
        QuotaCommand::Set(args) => set(global, &mut access, args).await,
        QuotaCommand::List => list(global, &mut access).await,
        QuotaCommand::Remove(args) => remove(global, &mut access, args).await,
    }
}

async fn set(global: &Global, access: &mut Access, args: &QuotaSetArgs) -> Result<(), Failure> {
    let directory = target::directory(access, &args.directory.path, args.directory.fs_path).await?;
    let volume = VolumeId(directory.inode);
    let old = quota_of(access, volume).await?.unwrap_or_default();
    let quota = Quota::new(
        args.bytes.map_or(old.bytes, |limit| limit.0),
        args.files.map_or(old.files, |limit| limit.0),
    );
    if quota == Quota::default() {
        return remove(global, access, &args.directory).await;
    }
    ensure_volume(global, access, &directory).await?;
    set_volume(global, access, volume, VolumeSetting::Quota(Some(quota))).await?;
    let rows = measure(global, access, vec![(directory.label(), volume, quota)]).await?;
    print(global, &rows[0], |_| page(&rows))
}

async fn remove(global: &Global, access: &mut Access, args: &QuotaPath) -> Result<(), Failure> {
    let directory = target::directory(access, &args.path, args.fs_path).await?;
    let (path, volume) = (directory.label(), VolumeId(directory.inode));
    if quota_of(access, volume).await?.is_none() {
        return Err(anyhow!("{path} has no quota: 'ministryctl quota list' shows all").into());
    }
    set_volume(global, access, volume, VolumeSetting::Quota(None)).await?;
    let out = QuotaOut { path, volume: directory.inode.0, ..QuotaOut::default() };
    print(global, &out, |out| format!("removed the quota of {}\n", printable(&out.path)))
}

async fn quota_of(access: &mut Access, volume: VolumeId) -> Result<Option<Quota>, Failure> {
    Ok(volumes(access).await?.get(volume).and_then(|volume| volume.settings.quota()))
}

async fn list(global: &Global, access: &mut Access) -> Result<(), Failure> {
    let volumes = volumes(access).await?;
    let paths = current_paths(access, &volumes).await;
    let mut limited = Vec::from_iter(volumes.iter().filter_map(|of| {
        Some((paths.get(&of.id).unwrap_or(&of.path).clone(), of.id, of.settings.quota()?))
    }));
    limited.sort_by(|one, other| one.0.cmp(&other.0));
    let out = QuotasOut { quotas: measure(global, access, limited).await? };
    print(global, &out, |out| page(&out.quotas))
}

async fn measure(
    global: &Global,
    access: &mut Access,
    quotas: Vec<(String, VolumeId, Quota)>,
) -> Result<Vec<QuotaOut>, Failure> {
    access.wait_long(global);
    let _progress = Progress::begin("counting");
    let ask = async |client: &Client| {
        let rows = stream::iter(quotas).map(|(path, volume, quota)| async move {
            let status = status(client, volume, quota).await;
            QuotaOut {
                path,
                volume: volume.root().0,
                limit_bytes: quota.bytes,
                limit_files: quota.files,
                used_bytes: status.map(|status| status.used.bytes),
                used_files: status.map(|status| status.used.files),
                complete: status.is_some_and(|status| status.is_complete),
            }
        });
        Ok(rows.buffered(ASKED_AT_ONCE).collect().await)
    };
    Ok(place::with_client(access, b"/", ask).await?.0)
}

/// Asks again while the client's map lacks the quota, or the ministries are counting.
async fn status(client: &Client, volume: VolumeId, quota: Quota) -> Option<QuotaStatus> {
    let (deadline, mut last) = (Instant::now() + PATIENCE, None);
    while let Ok(Ok(status)) = timeout_at(deadline, client.quota(volume.root())).await {
        last = status;
        if last.is_some_and(|of| of.is_complete && of.quota == quota) || Instant::now() > deadline {
            break;
        }
        sleep(POLL).await;
    }
    last
}

fn page(quotas: &[QuotaOut]) -> String {
    if quotas.is_empty() {
        return "there are no quotas\n".to_owned();
    }
    let mut rows = table::table(&["PATH", "SIZE", "LIMIT", "USED", "FILES", "LIMIT", "USED"]);
    let part = |used: Option<u64>, limit: Option<u64>| {
        or_dash(used.zip(limit).map(|(used, limit)| percent(used as f64 / limit as f64)))
    };
    let mut notes = String::new();
    for of in quotas {
        rows.add_row([
            of.path.clone(),
            or_dash(of.used_bytes.map(bytes)),
            or_dash(of.limit_bytes.map(bytes)),
            part(of.used_bytes, of.limit_bytes),
            or_dash(of.used_files),
            or_dash(of.limit_files),
            part(of.used_files, of.limit_files),
        ]);
        if !of.complete {
            let path = printable(&of.path);
            notes += &format!("{path}: a ministry is still counting, or does not answer\n");
        }
    }
    table::text(&rows) + &notes
}
