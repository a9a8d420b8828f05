//! Makes one change of a plan, as the command for that setting would.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ministry_client::{Caller, Client, NewObject};
use ministry_types::balance::BalanceOrder;
use ministry_types::pools::{PoolId, Replication};
use ministry_types::retention::RetentionChange;
use ministry_types::snapshots::Schedule;
use ministry_types::tiers::Tier;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_wire::snapshots::SnapshotRequest;

use super::tiers::NamedPolicy;
use crate::target::{self, Directory};
use crate::{Access, Failure, ministries, operator, retention, snapshots, tiers, volumes};

pub enum Step {
    /// It is private, because the files that are restored into it may be.
    Directory(PathBuf),
    Pool(PathBuf, Replication),
    Replication(PoolId, Replication),
    Volume(PathBuf),
    Setting(PathBuf, VolumeSetting),
    TrashBound(PathBuf, u64),
    Schedule(PathBuf, Schedule),
    Balance(BalanceOrder),
    Tier(Tier),
    TierPolicy(PathBuf, NamedPolicy),
}

async fn find(access: &Access, path: &Path) -> Result<Directory, Failure> {
    target::directory(access, path, true).await
}

async fn create_directory(access: &Access, path: &Path) -> Result<(), Failure> {
    let create = async |client: &Client| {
        let (root, above) = (Caller::root(), path.parent().unwrap_or(path));
        let above = client.resolve(&root, above.as_os_str().as_bytes()).await?.inode;
        let name = path.file_name().unwrap_or_default().as_bytes();
        client.create(&root, above, name, NewObject::directory(0o700)).await?;
        client.sync_all().await
    };
    operator::with_client(access, path.as_os_str().as_bytes(), create).await.map(drop)
}

impl Step {
    pub async fn take(&self, access: &mut Access) -> Result<(), Failure> {
        match self {
            Step::Directory(path) => create_directory(access, path).await,
            Step::Pool(path, replication) => {
                let (top, before) = (find(access, path).await?, access.status().await?.applied);
                let ministry = ministries::create_with_pool(access, &top, *replication).await?;
                access.wait_long();
                ministries::wait_until_serving(access, ministry, before).await
            }
            Step::Replication(id, replication) => {
                ministries::set_replication(access, *id, *replication).await
            }
            Step::Volume(path) => {
                let top = find(access, path).await?;
                volumes::ensure_volume(access, &top).await.map(drop)
            }
            Step::Setting(path, setting) => {
                let id = VolumeId(find(access, path).await?.inode);
                volumes::set_volume(access, id, *setting).await
            }
            Step::TrashBound(path, bytes) => {
                let id = VolumeId(find(access, path).await?.inode);
                retention::change(access, RetentionChange::BoundTrash(id, Some(*bytes)))
                    .await
                    .map(drop)
            }
            Step::Schedule(path, schedule) => {
                let top = find(access, path).await?;
                let id = snapshots::prepare(access, &top).await?;
                snapshots::ask(access, &SnapshotRequest::Schedule(id, Some(*schedule)))
                    .await
                    .map(drop)
            }
            Step::Tier(tier) => tiers::create(access, tier).await,
            Step::TierPolicy(path, policy) => {
                let top = find(access, path).await?;
                policy.set(access, &top).await
            }
            Step::Balance(order) => ministries::give(access, order).await.map(drop),
        }
    }
}
