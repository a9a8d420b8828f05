//! The snapshots of the driver's volumes. It does not see others.

use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tonic::Status;

use super::cluster::Cluster;
use crate::messages as csi;
use crate::names::{Name, SnapshotId, VolumeId};

#[derive(Deserialize)]
struct Listing {
    snapshots: Vec<Row>,
}

/// A snapshot as `ministryctl` prints it.
#[derive(Deserialize)]
pub struct Row {
    id: u64,
    path: String,
    pub name: String,
    time: String,
    pinned: bool,
}

impl Row {
    fn describe(&self, volume: VolumeId) -> csi::Snapshot {
        let time = self.time.parse::<jiff::Timestamp>().ok();
        csi::Snapshot {
            source_volume_id: volume.to_string(),
            snapshot_id: SnapshotId { volume, number: self.id }.to_string(),
            creation_time: time.map(|time| csi::Timestamp {
                seconds: time.as_second(),
                nanos: time.subsec_nanosecond(),
            }),
            ready_to_use: true,
            ..Default::default()
        }
    }
}

/// Returns them in the order of their numbers, with those of deleted volumes.
async fn all(cluster: &Cluster) -> Result<Vec<(VolumeId, Row)>, Status> {
    let Listing { snapshots } = cluster.ctl(&["snapshot", "list"]).await?;
    let ours =
        |row: Row| Some((cluster.root.volume_at(row.path.trim_end_matches(" (not found)"))?, row));
    Ok(snapshots.into_iter().filter_map(ours).collect())
}

pub async fn find(cluster: &Cluster, id: &SnapshotId) -> Result<Row, Status> {
    let found = all(cluster)
        .await?
        .into_iter()
        .find(|(volume, row)| (volume, row.id) == (&id.volume, id.number));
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
                (
                    cluster.ctl(&["snapshot", "create", "--fs-path", &path, name.as_str()]).await?,
                    Some(top),
                )
            }
        };
    let mut snapshot = row.describe(volume);
    if let Some(top) = top {
        snapshot.size_bytes = cluster.quota(top).await?.unwrap_or_default();
    }
    Ok(snapshot)
}

pub async fn delete(cluster: Arc<Cluster>, id: SnapshotId) -> Result<(), Status> {
    if find(&cluster, &id).await?.pinned {
        return Err(Status::failed_precondition(
            "the snapshot is pinned: see 'ministryctl snapshot unpin'",
        ));
    }
    cluster.ctl(&["snapshot", "delete", "--id", &id.number.to_string()]).await.map(|IgnoredAny| ())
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
    let mut rest =
        all(cluster).await?.into_iter().map(|(volume, row)| (row.id, row.describe(volume))).filter(
            |(number, of)| {
                *number >= first
                    && fits(&request.snapshot_id, &of.snapshot_id)
                    && fits(&request.source_volume_id, &of.source_volume_id)
            },
        );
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
