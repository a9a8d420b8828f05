//! Decides the requests about retention, and keeps each trash within its bound.
//!
//! # Failure modes
//!
//! The ministers report their last scans, so a trash exceeds its bound for some seconds, and for as long as there is no
//! president. A ministry that does not answer counts as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_roles_common::clock::Clock;
use ministry_roles_government::{Order, OrderReply};
use ministry_types::limits::{ATTEMPT_TIMEOUT, SUSPECT_AFTER};
use ministry_types::retention::{Retention, RetentionChange, TrashBound};
use ministry_types::trash::{Evictable, TrashShare};
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_types::{MinistryId, Timestamp};
use ministry_wire::admin::AdminError;
use ministry_wire::volumes::{TaskReply, VolumeTask};
use tokio::time::{sleep, timeout};

use super::{VolumeManager, eviction};

/// Pause between two looks at the trashes with a bound.
const PAUSE: Duration = Duration::from_secs(1);
/// The evictions of a trash are logged once in this time, unless the files stay much shorter than before.
const NOTE_INTERVAL: Duration = Duration::from_hours(1);

/// What the ministries have in one trash. Each has a share for each of its volumes.
type Shares = Vec<(MinistryId, TrashShare)>;

fn size(shares: &Shares) -> u64 {
    shares.iter().fold(0, |sum, (_, share)| share.bytes.saturating_add(sum))
}

impl VolumeManager {
    /// Answers a request. `reason` names its author for the history. Cancel safe.
    pub async fn retention(
        &self,
        change: Option<RetentionChange>,
        reason: &str,
    ) -> Result<Retention, AdminError> {
        self.log.group.linearize(SUSPECT_AFTER).await.map_err(|_| AdminError::NoPresident)?;
        let government = self.log.government();
        if let Some(change) = change
            && government
                .retention_after(change, self.log.clock.now())
                .map_err(AdminError::Refused)?
                != **government.retention()
        {
            let reply = self.log.order(Order::Retention(change), reason.to_owned());
            if let OrderReply::Refused(why) = reply.await.map_err(|_| AdminError::NoPresident)? {
                return Err(AdminError::Refused(why));
            }
        }
        Ok(Retention::clone(self.log.government().retention()))
    }

    /// Returns the bytes in each trash. Cancel safe.
    pub async fn trash_sizes(&self) -> BTreeMap<VolumeId, u64> {
        let government = self.log.government();
        let all = self.measure(government.volumes(), &BTreeSet::new()).await;
        all.iter().map(|(trash, shares)| (*trash, size(shares))).collect()
    }

    /// Returns the shares of each trash, by the volume that has its policy. Only those of `trashes` name files.
    async fn measure(
        &self,
        volumes: &Volumes,
        trashes: &BTreeSet<VolumeId>,
    ) -> BTreeMap<VolumeId, Shares> {
        let is_named =
            |id: &VolumeId| volumes.trash_of(*id).is_some_and(|of| trashes.contains(&of.id));
        let task =
            VolumeTask::MeasureTrash(volumes.iter().map(|of| of.id).filter(is_named).collect());
        let ministries = Vec::from_iter(self.log.government().ministries().keys().copied());
        let asked =
            ministries.iter().map(|id| timeout(ATTEMPT_TIMEOUT / 2, self.ask(*id, task.clone())));
        let mut all = BTreeMap::<VolumeId, Shares>::new();
        for (ministry, reply) in ministries.iter().zip(join_all(asked).await) {
            let Ok(Some(TaskReply::Trash(shares))) = reply else { continue };
            for (volume, share) in shares {
                if let Some(trash) = volumes.trash_of(volume) {
                    all.entry(trash.id).or_default().push((*ministry, share));
                }
            }
        }
        all
    }

    /// Runs for as long as this node is president. It sleeps while no trash has a bound. Cancel safe.
    pub(crate) async fn bound_trashes(self: Arc<Self>) {
        let mut maps = self.log.routing();
        while maps.wait_for(|map| !map.retention.trash_bounds.is_empty()).await.is_ok() {
            sleep(PAUSE).await;
            self.evict_excess().await;
        }
    }

    async fn evict_excess(&self) {
        let government = self.log.government();
        let (volumes, bounds) = (government.volumes(), &government.retention().trash_bounds);
        let mut sizes = self.trash_sizes().await;
        sizes.retain(|trash, size| bounds.get(trash).is_some_and(|bound| *size > bound.max_bytes));
        // One at a time, so that a reply stays small.
        for trash in sizes.into_keys().filter(|_| volumes.relabelling.is_none()) {
            let shares = self.measure(volumes, &[trash].into()).await.remove(&trash);
            // An earlier president, or one that replays its log, may know a bound that has ended.
            let is_current = self.log.group.linearize(SUSPECT_AFTER).await.is_ok();
            let now = self.log.government();
            if !is_current || now.volumes().version != volumes.version {
                return;
            }
            if let Some((shares, bound)) = shares.zip(now.retention().trash_bounds.get(&trash)) {
                let shares = Vec::from_iter(shares.iter().map(|(owner, share)| (*owner, share)));
                self.evict(trash, bound, eviction::choose(&shares, bound.max_bytes)).await;
            }
        }
    }

    async fn evict(
        &self,
        trash: VolumeId,
        bound: &TrashBound,
        files: Vec<(MinistryId, Evictable)>,
    ) {
        let mut by_owner = BTreeMap::<MinistryId, (Vec<_>, Timestamp)>::new();
        for (owner, file) in &files {
            let (inodes, time) = by_owner.entry(*owner).or_default();
            inodes.push(file.inode);
            *time = file.expires.max(*time);
        }
        let asked = by_owner
            .into_iter()
            .map(|(owner, (inodes, time))| self.ask(owner, VolumeTask::EvictTrash(inodes, time)));
        let _or_in_the_next_round = join_all(asked).await;
        let now = self.log.clock.now();
        let Some(stay) = files.iter().map(|(_, file)| now.since(file.removed)).min() else {
            return;
        };
        let is_news = |(then, before)| now.since(then) >= NOTE_INTERVAL || 2 * stay < before;
        if bound.eviction.is_none_or(is_news) {
            let order = Order::Retention(RetentionChange::NoteEviction(trash, stay));
            let _only_for_doctor = self.log.order(order, "it was above its bound".to_owned()).await;
        }
    }
}
