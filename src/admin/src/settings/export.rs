//! Reads the settings of a cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use ministry_client::{Caller, Client, FsError, InodeId};
use ministry_types::balance::Limit;
use ministry_types::grants::Squash;
use ministry_types::pools::PoolId;
use ministry_types::snapshots::Schedule;
use toml::Spanned;

use super::file::{self, BalanceMode, Count, FsPath, Ids, Keep, Period, Settings, Size, User};
use super::tiers::NamedPolicy;
use crate::{Access, Failure, operator, retention, snapshots, tiers, volumes};

fn entry<T>(value: T) -> Spanned<T> {
    Spanned::new(0..0, value)
}

/// Returns the present paths of those directories that have one. It fails rather than leave out any other.
async fn paths(
    access: &Access,
    directories: Vec<InodeId>,
) -> Result<BTreeMap<InodeId, FsPath>, Failure> {
    let find = async |client: &Client| {
        let mut paths = BTreeMap::new();
        for inode in directories {
            match client.path_of(&Caller::root(), inode).await {
                Err(FsError::NotFound | FsError::Stale) => {}
                path => drop(paths.insert(inode, FsPath(PathBuf::from(OsString::from_vec(path?))))),
            }
        }
        Ok(paths)
    };
    Ok(operator::with_client(access, b"/", find).await?.0)
}

/// Returns all settings of a cluster, as their file has them.
pub async fn read(access: &mut Access) -> Result<Settings, Failure> {
    let (volumes, status) = (volumes::volumes(access).await?, access.status().await?);
    let (snapshots, bounds) =
        (snapshots::table(access).await?, retention::read(access).await?.trash_bounds);
    let (grants, tiers) = (volumes::grants(access).await?, tiers::read(access).await?);
    let tops = status.map.ministries.values().map(|ministry| ministry.root);
    access.renew();
    let paths = paths(access, volumes.iter().map(|of| of.id.root()).chain(tops).collect()).await?;

    // The other ministries of a pool have split from that of its directory.
    let mut pools = BTreeMap::<PoolId, &FsPath>::new();
    for ministry in status.map.ministries.values() {
        if let Some(path) = paths.get(&ministry.root) {
            pools.entry(ministry.pool).and_modify(|top| *top = path.min(top)).or_insert(path);
        }
    }
    let pools = pools.into_iter().map(|(pool, path)| {
        let replication = status.map.pools.get(pool);
        entry(file::Pool {
            path: path.clone(),
            replicas: replication.max,
            min_replicas: replication.min,
        })
    });
    let mut volumes = Vec::from_iter(volumes.iter().filter_map(|of| {
        let (quota, schedule) =
            (of.settings.quota().unwrap_or_default(), snapshots.schedules.get(&of.id));
        let policy = NamedPolicy::of(&tiers, of.id);
        Some(entry(file::Volume {
            tier_after: policy.as_ref().and_then(|of| of.after.map(Period)),
            tier_early_when_full: policy.as_ref().is_some_and(|of| of.is_early_when_full),
            tier: policy.map(|of| of.tier),
            path: paths.get(&of.id.root())?.clone(),
            quota_bytes: quota.bytes.map(Size),
            quota_files: quota.files.map(Count),
            trash_keep: of.settings.trash().map(|policy| Keep(policy.keep)),
            trash_max_bytes: bounds.get(&of.id).map(|bound| Size(bound.max_bytes)),
            schedule: schedule.map(|&(Schedule { every, keep, daily, weekly }, _)| {
                entry(file::VolumeSchedule { every: Period(every), keep, daily, weekly })
            }),
        }))
    }));
    volumes.sort_by(|one, other| one.get_ref().path.cmp(&other.get_ref().path));
    let grants = grants.into_iter().filter_map(|(client, grant)| {
        Some(entry(file::ClientGrant {
            client: Some(client.to_string()),
            path: paths.get(&grant.root())?.clone(),
            read_only: grant.read_only,
            root_squash: grant.ids.squash == Squash::Root,
            all_squash: match grant.ids.squash {
                Squash::All { uid, gid } => Some(User((uid, gid))),
                _ => None,
            },
            map_uids: grant.ids.uids.map(Ids),
            map_gids: grant.ids.gids.map(Ids),
        }))
    });
    let balance = status.balance.settings.clone().upgraded();
    let limits = Limit::ALL.map(|limit| balance.get(limit)).into_iter();
    let limits = limits.filter(|set| *set != set.limit.by_default()).map(file::Limit).collect();
    Ok(Settings {
        format: entry(file::FORMAT),
        balance: Some(entry(file::Balance { mode: Some(BalanceMode(balance.mode)), limits })),
        pools: pools.collect(),
        tiers: tiers.iter().map(|(_, tier, _)| entry(super::tiers::entry(tier))).collect(),
        volumes,
        grants: grants.collect(),
    })
}
