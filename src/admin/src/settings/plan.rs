//! Compares a file with the cluster. A dry run prints this plan, and a real one carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ministry_client::{Caller, Client, FileKind, FsError, InodeId};
use ministry_types::balance::BalanceOrder;
use ministry_types::pools::PoolId;
use ministry_types::quota::Quota;
use ministry_types::retention::Retention;
use ministry_types::snapshots::{Schedule, Snapshots};
use ministry_types::text::{PathText, quoted};
use ministry_types::tiers::Tiers;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{VolumeId, VolumeSetting, Volumes};
use ministry_wire::admin::Status;
use toml::Spanned;

use super::file::{self, Count, Keep, Mistake, Period, Settings, Size};
use super::steps::Step;
use super::{links, tiers};
use crate::snapshots::expiring;
use crate::{Access, Failure, operator, retention, volumes};

/// The steps, each with its description.
type Plan = Vec<(Step, String)>;

/// What the cluster has at a path.
#[derive(Clone, Copy)]
enum Found {
    Directory { inode: InodeId, is_empty: bool, is_in_snapshot: bool },
    Other,
}

/// The state of the cluster, as far as a file concerns it.
pub struct Present {
    status: Status,
    volumes: Volumes,
    snapshots: Arc<Snapshots>,
    retention: Retention,
    tiers: Arc<Tiers>,
    clients: BTreeSet<String>,
    /// The paths of the file, and those above them, that exist.
    paths: BTreeMap<PathBuf, Found>,
    /// For the directories that cannot become volumes, a file with a hard link outside.
    linked: BTreeMap<PathBuf, PathBuf>,
}

/// Describes the change of a value.
fn change(path: &Path, what: &str, old: Option<impl ToString>, new: impl ToString) -> String {
    let old = old.map(|old| format!(" instead of {}", old.to_string())).unwrap_or_default();
    format!("{}: {what} {}{old}", path.text(), new.to_string())
}

fn quota_text(quota: Quota) -> String {
    let (bytes, files) = (
        quota.bytes.map(|of| Size(of).to_string()),
        quota.files.map(|of| format!("{} files", Count(of))),
    );
    Vec::from_iter(bytes.into_iter().chain(files)).join(" and ")
}

fn schedule_text(Schedule { every, keep, daily, weekly }: Schedule) -> String {
    format!("--every {} --keep {keep} --daily {daily} --weekly {weekly}", Period(every))
}

/// Returns whether the newest snapshot around a directory has it.
async fn is_in_snapshot(client: &Client, path: &Path, inode: InodeId) -> Result<bool, FsError> {
    let around = client.snapshots_around(&Caller::root(), path.as_os_str().as_bytes()).await?;
    let Some((row, _)) = around.into_iter().max_by_key(|(row, _)| row.id) else { return Ok(false) };
    Ok(client.view_of(row).getattr(&Caller::root(), inode).await.is_ok())
}

impl Present {
    pub async fn read(access: &mut Access, wanted: &Settings) -> Result<Present, Failure> {
        let pools = wanted.pools.iter().map(|pool| &pool.get_ref().path);
        let all = pools.chain(wanted.volumes.iter().map(|volume| &volume.get_ref().path));
        let all = BTreeSet::from_iter(all.flat_map(|path| path.0.ancestors()));
        let volumes = volumes::volumes(access).await?;
        let find = async |client: &Client| {
            let (root, mut paths) = (Caller::root(), BTreeMap::new());
            for path in all {
                let found = match client.resolve(&root, path.as_os_str().as_bytes()).await {
                    Err(FsError::NotFound | FsError::NotDirectory) => continue,
                    found => found?,
                };
                let found = match found.kind {
                    FileKind::Directory => {
                        let is_empty =
                            client.list(&root, found.inode, 0, 1, false).await?.entries.is_empty();
                        let is_in_snapshot =
                            is_empty && is_in_snapshot(client, path, found.inode).await?;
                        Found::Directory { inode: found.inode, is_empty, is_in_snapshot }
                    }
                    _ => Found::Other,
                };
                paths.insert(path.to_owned(), found);
            }
            let mut linked = BTreeMap::new();
            for path in wanted.volumes.iter().map(|volume| &volume.get_ref().path.0) {
                if let Some(Found::Directory { inode, .. }) = paths.get(path).copied()
                    && !volumes.is_ready(VolumeId(inode))
                    && inode != InodeId::ROOT
                    && let Some(file) = links::leading_out(client, path, inode).await?
                {
                    linked.insert(path.clone(), file);
                }
            }
            Ok((paths, linked))
        };
        let ((paths, linked), _) = operator::with_client(access, b"/", find).await?;
        access.renew();
        Ok(Present {
            volumes,
            status: access.status().await?,
            snapshots: crate::snapshots::table(access).await?,
            retention: retention::read(access).await?,
            tiers: crate::tiers::read(access).await?,
            clients: volumes::grants(access).await?.keys().map(ToString::to_string).collect(),
            paths,
            linked,
        })
    }

    fn inode(&self, path: &Path) -> Option<InodeId> {
        match self.paths.get(path)? {
            Found::Directory { inode, .. } => Some(*inode),
            Found::Other => None,
        }
    }

    fn pool(&self, path: &Path) -> Option<PoolId> {
        let map = &self.status.map;
        Some(map.ministries.get(&map.ownership.owner(self.inode(path)?)?)?.pool)
    }

    /// Tiers come first, because the nodes can refuse them. Pools follow, from the top down, because each needs an empty directory. Schedules come last, because snapshots
    /// hinder new volumes and pools.
    pub fn plan(&self, wanted: &Settings) -> Result<Plan, Mistake> {
        let (mut plan, mut made) = (Plan::new(), BTreeSet::new());
        plan.extend(
            tiers::missing((&self.tiers, &self.status.map), wanted)?
                .into_iter()
                .map(|(tier, text)| (Step::Tier(tier), text)),
        );
        let mut pools = Vec::from_iter(&wanted.pools);
        pools.sort_by_key(|pool| &pool.get_ref().path);
        for pool in pools {
            self.plan_directory(pool, &pool.get_ref().path.0, &mut made, &mut plan)?;
            plan.extend(self.plan_pool(pool)?);
        }
        let mut volumes = Vec::from_iter(&wanted.volumes);
        volumes.sort_by_key(|volume| &volume.get_ref().path);
        for volume in &volumes {
            self.plan_directory(volume, &volume.get_ref().path.0, &mut made, &mut plan)?;
            self.plan_volume(volume, &mut plan)?;
        }
        // From the inside out, so that no volume follows the one around it meanwhile.
        for volume in volumes.iter().rev() {
            let path = &volume.get_ref().path.0;
            let policy =
                tiers::policy((&self.tiers, wanted), volume, self.inode(path).map(VolumeId))?;
            plan.extend(
                policy.map(|(policy, text)| (Step::TierPolicy(path.clone(), policy), text)),
            );
        }
        for volume in volumes {
            plan.extend(self.plan_schedule(volume.get_ref())?);
        }
        wanted.balance.iter().try_for_each(|balance| self.plan_balance(balance, &mut plan))?;
        Ok(plan)
    }

    fn plan_directory<'a, T>(
        &self,
        entry: &Spanned<T>,
        path: &'a Path,
        made: &mut BTreeSet<&'a Path>,
        plan: &mut Plan,
    ) -> Result<(), Mistake> {
        for at in Vec::from_iter(path.ancestors()).into_iter().rev() {
            match self.paths.get(at) {
                Some(Found::Other) => {
                    return Err(Mistake::of(entry, format!("{} is no directory", at.text())));
                }
                None if made.insert(at) => {
                    plan.push((
                        Step::Directory(at.to_owned()),
                        format!("{}: a new directory, for root alone", at.text()),
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn plan_pool(&self, entry: &Spanned<file::Pool>) -> Result<Option<(Step, String)>, Mistake> {
        let (path, wanted) = (&entry.get_ref().path.0, entry.get_ref().replication());
        let text = |of: ministry_types::pools::Replication| {
            format!("{} replicas (at least {})", of.max, of.min)
        };
        if let Some(pool) = self
            .pool(path)
            .filter(|pool| path.parent().and_then(|above| self.pool(above)) != Some(*pool))
        {
            let present = self.status.map.pools.get(pool);
            let text = change(path, "a pool with", Some(text(present)), text(wanted));
            return Ok((present != wanted).then_some((Step::Replication(pool, wanted), text)));
        }
        let nodes = self.status.map.nodes.values().filter(|of| of.profile.storage_weight > 0.0);
        if nodes.count() < wanted.min {
            return Err(Mistake::of(entry, format!("the pool needs {} storage nodes", wanted.min)));
        }
        if matches!(self.paths.get(path), Some(Found::Directory { is_in_snapshot: true, .. })) {
            let why = format!("{} is in a snapshot, and can get no other pool", path.text());
            return Err(Mistake::of(entry, why));
        }
        if matches!(self.paths.get(path), Some(Found::Directory { is_empty: false, .. })) {
            return Err(Mistake::of(
                entry,
                format!("a new pool needs an empty directory, and {} is not", path.text()),
            ));
        }
        Ok(Some((
            Step::Pool(path.clone(), wanted),
            change(path, "a new pool with", None::<&str>, text(wanted)),
        )))
    }

    fn plan_volume(&self, entry: &Spanned<file::Volume>, plan: &mut Plan) -> Result<(), Mistake> {
        let (wanted, path) = (entry.get_ref(), &entry.get_ref().path.0);
        let id = self.inode(path).map(VolumeId).filter(|id| self.volumes.is_ready(*id));
        if let Some(file) = self.linked.get(path) {
            let why = format!(
                "{} has a hard link outside of {}: replace that by a copy",
                file.text(),
                path.text()
            );
            return Err(Mistake::of(entry, why));
        }
        if id.is_none() {
            plan.push((Step::Volume(path.clone()), format!("{}: a new volume", path.text())));
        }
        let present = id
            .and_then(|id| self.volumes.get(id))
            .map(|of| of.settings.clone())
            .unwrap_or_default();
        let old = present.quota().unwrap_or_default();
        let (bytes, files) = (wanted.quota_bytes.map(|of| of.0), wanted.quota_files.map(|of| of.0));
        let quota = Quota::new(bytes.or(old.bytes), files.or(old.files));
        if quota != old {
            let text =
                change(path, "a quota of", present.quota().map(quota_text), quota_text(quota));
            plan.push((Step::Setting(path.clone(), VolumeSetting::Quota(Some(quota))), text));
        }
        let old = present.trash().map(|policy| Keep(policy.keep));
        if let Some(keep) = wanted.trash_keep.filter(|keep| Some(*keep) != old) {
            let setting = VolumeSetting::Trash(Some(TrashPolicy { keep: keep.0 }));
            plan.push((Step::Setting(path.clone(), setting), change(path, "trash", old, keep)));
        }
        let old =
            id.and_then(|id| self.retention.trash_bounds.get(&id)).map(|of| Size(of.max_bytes));
        if let Some(bound) = wanted.trash_max_bytes.filter(|bound| Some(*bound) != old) {
            retention::check_bound(bound.0).map_err(|why| Mistake::of(entry, why))?;
            plan.push((
                Step::TrashBound(path.clone(), bound.0),
                change(path, "a trash of at most", old, bound),
            ));
        }
        Ok(())
    }

    fn plan_schedule(&self, volume: &file::Volume) -> Result<Option<(Step, String)>, Mistake> {
        let (Some(entry), path) = (&volume.schedule, &volume.path.0) else { return Ok(None) };
        let (id, wanted) = (self.inode(path).map(VolumeId), Schedule::from(*entry.get_ref()));
        let old = id.and_then(|id| self.snapshots.schedules.get(&id)).map(|(old, _)| *old);
        let mut text = change(path, "snapshots", old.map(schedule_text), schedule_text(wanted));
        let doomed = id.map(|id| expiring(&self.snapshots, id, wanted)).unwrap_or_default();
        if !doomed.is_empty() {
            let names =
                Vec::from_iter(doomed.iter().map(|id| self.snapshots.rows[id].name.as_str()));
            text += &format!(", which will delete {}", names.join(", "));
        }
        let is_same = old.is_some_and(|old| schedule_text(old) == schedule_text(wanted));
        Ok((!is_same).then(|| (Step::Schedule(path.clone(), wanted), text)))
    }

    fn plan_balance(&self, entry: &Spanned<file::Balance>, plan: &mut Plan) -> Result<(), Mistake> {
        let (wanted, present) = (entry.get_ref(), self.status.balance.settings.clone().upgraded());
        if let Some(mode) = wanted.mode.filter(|mode| mode.0 != present.mode) {
            plan.push((Step::Balance(BalanceOrder::SetMode(mode.0)), format!("balance: {mode}")));
        }
        let mut limits = wanted.assignments();
        present.with(&limits).map_err(|why| Mistake::of(entry, why))?;
        limits.retain(|set| present.get(set.limit) != *set);
        if !limits.is_empty() {
            let text = Vec::from_iter(limits.iter().map(ToString::to_string)).join(" ");
            plan.push((Step::Balance(BalanceOrder::SetLimits(limits)), format!("balance: {text}")));
        }
        Ok(())
    }

    /// Returns a command for each limited client that this cluster lacks.
    pub fn invitations(&self, wanted: &Settings) -> Vec<String> {
        let grants = wanted.grants.iter().map(Spanned::get_ref);
        let unknown =
            grants.filter(|of| of.client.as_ref().is_none_or(|id| !self.clients.contains(id)));
        let command = |of: &file::ClientGrant| {
            let flags = [
                of.read_only.then(|| " --read-only".to_owned()),
                (of.root_squash && of.all_squash.is_none()).then(|| " --root-squash".to_owned()),
                of.all_squash.map(|user| format!(" --all-squash {user}")),
                of.map_uids.map(|ids| format!(" --map-uids {ids}")),
                of.map_gids.map(|ids| format!(" --map-gids {ids}")),
            ];
            let path = quoted(&format!(":{}", of.path.0.text()));
            format!(
                "ministryctl invite --client --path {path}{}",
                String::from_iter(flags.into_iter().flatten())
            )
        };
        unknown.map(command).collect()
    }
}
