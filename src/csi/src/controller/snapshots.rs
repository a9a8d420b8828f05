//! The snapshots of the driver's volumes. It does not see others.

use std::sync::Arc;

use ministry_admin::{Access, snapshots, target, volumes};
use ministry_types::snapshots::Snapshot;
use tonic::Status;

use super::cluster::Cluster;
use crate::messages as csi;
use crate::names::{Name, SnapshotId, VolumeId};

fn describe(row: &Snapshot, volume: VolumeId) -> csi::Snapshot {
    let (seconds, nanos) =
        (row.time.0.div_euclid(1_000_000_000), row.time.0.rem_euclid(1_000_000_000) as i32);
    csi::Snapshot {
        source_volume_id: volume.to_string(),
        snapshot_id: SnapshotId { volume, number: row.id.0 }.to_string(),
        creation_time: Some(csi::Timestamp { seconds, nanos }),
        ready_to_use: true,
        ..Default::default()
    }
}

/// Returns them in the order of their numbers, with those of deleted volumes.
async fn all(cluster: &Cluster) -> Result<Vec<(VolumeId, Snapshot)>, Status> {
    let listed = cluster.order(async |options| {
        let access = &mut Access::open(options)?;
        let (snapshots, volumes) =
            (snapshots::table(access).await?, volumes::volumes(access).await?);
        let found = volumes::found_paths(access, &volumes).await;
        let path = |id| found.get(&id).or(volumes.get(id).map(|of| &of.path)).cloned();
        Ok(Vec::from_iter(
            snapshots.rows.values().filter_map(|row| Some((path(row.volume)?, row.clone()))),
        ))
    });
    let ours = |(path, row): (String, _)| Some((cluster.root.volume_at(&path)?, row));
    Ok(listed.await?.into_iter().filter_map(ours).collect())
}

pub async fn find(cluster: &Cluster, id: &SnapshotId) -> Result<Snapshot, Status> {
    let found = all(cluster)
        .await?
        .into_iter()
        .find(|(volume, row)| (volume, row.id.0) == (&id.volume, id.number));
    found.map(|(_, row)| row).ok_or_else(|| Status::not_found(format!("there is no snapshot {id}")))
}

pub async fn create(
    cluster: Arc<Cluster>,
    volume: VolumeId,
    name: Name,
) -> Result<csi::Snapshot, Status> {
    let (row, top) =
        match all(&cluster).await?.into_iter().find(|(_, row)| row.name == name.as_str()) {
            Some((other, _)) if other != volume => {
                return Err(Status::already_exists(format!("{other} has a snapshot of this name")));
            }
            Some((_, row)) => (row, cluster.find(&volume).await?),
            None => {
                let (top, path) = (cluster.require(&volume).await?, cluster.root.path(&volume));
                let taken = cluster.order(async move |options| {
                    let access = &mut Access::open(options)?;
                    let top = target::directory(access, path.as_ref(), true).await?;
                    snapshots::create(access, &top, Some(name.as_str())).await
                });
                (taken.await?.0, Some(top))
            }
        };
    let mut snapshot = describe(&row, volume);
    if let Some(top) = top {
        snapshot.size_bytes = cluster.quota(top).await?.unwrap_or_default();
    }
    Ok(snapshot)
}

pub async fn delete(cluster: Arc<Cluster>, id: SnapshotId) -> Result<(), Status> {
    let row = find(&cluster, &id).await?;
    if row.is_pinned {
        return Err(Status::failed_precondition(
            "the snapshot is pinned: see 'ministryctl snapshot unpin'",
        ));
    }
    cluster
        .order(async move |options| snapshots::delete(&mut Access::open(options)?, row.id).await)
        .await
}

/// A token is the number with which its page begins.
pub async fn page(
    cluster: &Cluster,
    request: csi::ListSnapshotsRequest,
) -> Result<csi::ListSnapshotsResponse, Status> {
    let first: u64 = match request.starting_token.as_str() {
        "" => 0,
        token => token.parse().map_err(|_| Status::aborted("the starting token is not valid"))?,
    };
    let count = match request.max_entries {
        0 => usize::MAX,
        count => {
            count.try_into().map_err(|_| Status::invalid_argument("max_entries is negative"))?
        }
    };
    let fits = |wanted: &str, found: &str| wanted.is_empty() || wanted == found;
    let mut rest = all(cluster)
        .await?
        .into_iter()
        .map(|(volume, row)| (row.id.0, describe(&row, volume)))
        .filter(|(number, of)| {
            *number >= first
                && fits(&request.snapshot_id, &of.snapshot_id)
                && fits(&request.source_volume_id, &of.source_volume_id)
        });
    let entries = rest
        .by_ref()
        .take(count)
        .map(|(_, of)| csi::SnapshotEntry { snapshot: Some(of) })
        .collect();
    Ok(csi::ListSnapshotsResponse {
        entries,
        next_token: rest.next().map(|(number, _)| number.to_string()).unwrap_or_default(),
    })
}
