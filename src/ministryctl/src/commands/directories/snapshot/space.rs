//! The space that snapshots keep, for `snapshot du` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_admin::snapshots::reader::Reader;
use ministry_admin::snapshots::{self, restored_volumes};
use ministry_admin::{Failure, operator, volumes};
use ministry_client::{Client, FsError, Snapshot, SnapshotId};
use ministry_report::findings::{self, Finding};
use ministry_report::schema::{KeptOut, SnapshotSpaceOut};
use ministry_report::text::bytes;
use ministry_telemetry::progress::Progress;
use ministry_types::text::PathText;
use ministry_wire::admin::Status;
use tokio::time::timeout;

use crate::cli::Global;
use crate::commands::print;
use crate::table;

/// Time after which `doctor` goes on with what it has counted.
const DOCTOR_PATIENCE: Duration = Duration::from_secs(3);

/// Reports the kept bytes of snapshots in parts. Those of a volume must be in their order.
async fn measure(
    client: &Client,
    rows: &[&Snapshot],
    mut report: impl FnMut(&Snapshot, u64),
) -> Result<(), FsError> {
    for (at, row) in rows.iter().enumerate() {
        let next = rows[at + 1..].iter().find(|next| next.volume == row.volume);
        let mut diff = client.view_of(Snapshot::clone(row)).diff(next.map(|next| next.id));
        while let Some(bytes) = diff.next_bytes().await? {
            report(row, bytes);
        }
    }
    Ok(())
}

pub(super) async fn show(global: &Global, reader: &Reader<'_>) -> Result<(), Failure> {
    let (rows, progress) =
        (Vec::from_iter(reader.around.iter().map(|(row, _)| row)), Progress::begin("measuring"));
    let mut sums = BTreeMap::<SnapshotId, u64>::new();
    let report = |row: &Snapshot, more| {
        *sums.entry(row.id).or_default() += more;
        progress.set(sums.len() as u64 - 1, rows.len() as u64, bytes(sums.values().sum()));
    };
    measure(&reader.client, &rows, report).await.map_err(reader.failed())?;
    drop(progress);
    let kept = reader.around.iter().map(|(row, below)| KeptOut {
        id: row.id.0,
        path: reader.top(below).text(),
        name: row.name.clone(),
        kept_bytes: sums[&row.id],
    });
    print(global, &SnapshotSpaceOut { snapshots: kept.collect() }, |out| {
        let (mut rows, mut sums) =
            (table::table(&["PATH", "NAME", "KEEPS", "WITH THE OLDER ONES"]), BTreeMap::new());
        for of in &out.snapshots {
            let sum: &mut u64 = sums.entry(&of.path).or_default();
            *sum += of.kept_bytes;
            rows.add_row([&of.path, &of.name, &bytes(of.kept_bytes), &bytes(*sum)]);
        }
        if out.snapshots.is_empty() { "no snapshots\n".to_owned() } else { table::text(&rows) }
    })
}

/// Returns what `doctor` says about snapshots. They are measured only if a disk is short of space.
pub async fn findings(global: &Global, status: &Status) -> Vec<Finding> {
    if status.president.is_none() {
        return Vec::new();
    }
    let (mut known, mut kept, mut removed) = (None, BTreeMap::new(), BTreeSet::new());
    let look = async {
        let access = &mut global.access()?;
        let table = snapshots::table(access).await?;
        known = Some((table.clone(), volumes::volumes(access).await?));
        removed =
            restored_volumes::removed(access, table.schedules.keys().copied().collect()).await?;
        if !table.rows.is_empty() && findings::short_disk(status).is_some() {
            let report = |row: &Snapshot, more| *kept.entry(row.volume).or_default() += more;
            operator::with_client(access, b"/", async |client| {
                measure(client, &Vec::from_iter(table.rows.values()), report).await
            })
            .await?;
        }
        Ok::<(), Failure>(())
    };
    let _other_findings_say_why = timeout(DOCTOR_PATIENCE, Box::pin(look)).await;
    known.map_or(Vec::new(), |(table, volumes)| {
        findings::of_snapshots(status, &table, &volumes, &kept, &removed)
    })
}
