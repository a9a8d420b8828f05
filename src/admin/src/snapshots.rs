//! Takes and deletes snapshots, and copies out of them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::anyhow;
use ministry_telemetry::progress::Progress;
use ministry_types::Timestamp;
use ministry_types::limits::NAME_BYTES_MAX;
use ministry_types::snapshots::{Schedule, Snapshot, SnapshotId, Snapshots, check_name, name_of};
use ministry_types::volumes::VolumeId;
use ministry_wire::snapshots::{SnapshotRequest, SnapshotStatus};
use tokio::time::{Instant, sleep};

use crate::access::Repeat;
use crate::target::Directory;
use crate::{Access, Failure, Kind, retention, volumes};

mod guards;
pub mod hold;
pub mod reader;
pub mod restore;
pub mod restored_volumes;

/// The names of the snapshots that restores take begin with this.
pub const UNDO_PREFIX: &str = "before-restore-";

/// Attempts to take one snapshot. The fifth has the longest hold on the writers. A failover costs one or two,
/// and on a busy machine, one failover follows another.
const ATTEMPTS: u32 = 20;

/// Pause before the next attempt, for each that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// Sends a request to the president.
pub async fn ask(
    access: &mut Access,
    request: &SnapshotRequest,
) -> Result<SnapshotStatus, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.snapshot(context, request.clone()).await
    });
    Box::pin(asked).await
}

/// Returns all snapshots and schedules.
pub async fn table(access: &mut Access) -> Result<Arc<Snapshots>, Failure> {
    Ok(ask(access, &SnapshotRequest::List).await?.table)
}

/// Takes a snapshot of a directory, and makes that a volume if it is none. Without a name, it gets that of the time.
/// Also returns whether a snapshot of this name has existed before; then no other is taken.
pub async fn create(
    access: &mut Access,
    top: &Directory,
    name: Option<&str>,
) -> Result<(Snapshot, bool), Failure> {
    let (table, volume) = (ask(access, &SnapshotRequest::List).await?.table, VolumeId(top.inode));
    let name = name.map_or_else(|| unused_name(&table, volume, &time_name()), str::to_owned);
    check_name(&name).map_err(|why| anyhow!(why))?;
    if let Some(earlier) = table.find(volume, &name) {
        return Ok((earlier.clone(), true));
    }
    prepare(access, top).await?;
    access.wait_long();
    Ok((take(access, volume, &name).await?, false))
}

/// Deletes a snapshot. A ministry that is down follows when it returns.
pub async fn delete(access: &mut Access, id: SnapshotId) -> Result<(), Failure> {
    ask(access, &SnapshotRequest::Delete(id)).await?;
    ask(access, &SnapshotRequest::Await).await.map(drop)
}

/// Makes a directory ready for snapshots.
pub async fn prepare(access: &mut Access, top: &Directory) -> Result<VolumeId, Failure> {
    let (id, volumes) = (VolumeId(top.inode), volumes::volumes(access).await?);
    if !volumes.is_ready(id) {
        volumes::ensure_volume(access, top).await?;
    }
    Ok(id)
}

/// Shortens the last name if the suffix needs the room.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let stem = &name[..name.len().min(NAME_BYTES_MAX - suffix.len())];
    path.with_file_name(OsStr::from_bytes(&[stem, suffix.as_bytes()].concat()))
}

fn time_name() -> String {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    name_of(Timestamp::new(seconds as i64, 0))
}

/// Returns a name, with a number if the volume has such a snapshot.
pub fn unused_name(table: &Snapshots, volume: VolumeId, name: &str) -> String {
    let mut names =
        std::iter::once(name.to_owned()).chain((2..).map(|count: u32| format!("{name}-{count}")));
    names.find(|name| table.find(volume, name).is_none()).unwrap_or_default()
}

/// Returns when the snapshot is durable, and all ministries show it.
pub async fn take(access: &mut Access, volume: VolumeId, name: &str) -> Result<Snapshot, Failure> {
    let (progress, mut failures) = (access.options.progress("taking the snapshot"), 0);
    loop {
        let begun = ask(access, &SnapshotRequest::Create(volume, name.to_owned())).await?.table;
        let own = begun.taking.as_ref().filter(|row| (row.volume, &row.name[..]) == (volume, name));
        let table = await_end(access, &progress, &begun, (volume, name)).await?;
        if let Some(row) = table.find(volume, name) {
            return Ok(row.clone());
        }
        failures += u32::from(own.is_some() || begun.taking.is_none());
        if failures == ATTEMPTS {
            let why = table.failure.as_ref().map_or("see 'ministryctl events'", |of| &of.reason);
            return Err(anyhow!("no snapshot was taken in {ATTEMPTS} attempts: {why}").into());
        }
        sleep(RETRY_PAUSE * failures).await;
    }
}

/// Returns the table after the attempt that is under way in `begun`.
async fn await_end(
    access: &mut Access,
    progress: &Progress,
    begun: &Snapshots,
    (volume, name): (VolumeId, &str),
) -> Result<Arc<Snapshots>, Failure> {
    loop {
        let SnapshotStatus { table, lagging } = ask(access, &SnapshotRequest::Await).await?;
        let is_running = table.taking.is_some() && table.taking == begun.taking;
        let text = match lagging.first() {
            Some(ministry) if is_running || table.find(volume, name).is_some() => {
                format!("waiting for ministry {ministry}")
            }
            _ if is_running => "waiting for mounts and disks".to_owned(),
            _ => return Ok(table),
        };
        if Instant::now() + 2 * LOOK_PAUSE >= access.deadline() {
            return Err(Failure::text(Kind::Unknown, format!("still {text}; repeat the command")));
        }
        progress.set(0, 0, text);
        sleep(LOOK_PAUSE).await;
    }
}

/// Returns the snapshots that another schedule would delete with its next one, and that the present one keeps then.
pub fn expiring(table: &Snapshots, volume: VolumeId, schedule: Schedule) -> Vec<SnapshotId> {
    let (mut table, now) = (table.clone(), retention::now());
    let Some(mut next) = table.of(volume).next_back().cloned() else { return Vec::new() };
    (next.id, next.time, next.is_scheduled) = (SnapshotId(u64::MAX), now, true);
    table.rows.insert(next.id, next);
    let anyway = table.expired(volume);
    table.schedules.insert(volume, (schedule, now));
    table.expired(volume).into_iter().filter(|id| !anyway.contains(id)).collect()
}
