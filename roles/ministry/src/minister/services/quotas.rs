//! Sums the usage of volumes over the ministries, and tells clients how much they may add.
//!
//! Nothing is refused here: a change that reaches a minister may have returned to its program already.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_types::quota::{QuotaStatus, Usage, VolumeUsage};
use ministry_types::volumes::VolumeId;
use ministry_types::{ClientId, InodeId, MinistryId};
use ministry_wire::minister::Refusal;
use ministry_wire::usage::{QuotaReply, QuotaRequest, RoomReply, UsageReport};
use tokio::time::{Instant, sleep, timeout};

use crate::member::Member;
use crate::minister::coherence::{Drain, Recalls};
use crate::minister::reign::Reign;
use crate::minister::state::leases::busy;
use crate::minister::state::quotas::{Report, Spenders, UsageTable, last_gains};

/// How long another minister has for its report. The client's attempt must outlast this.
const REPORT_TIMEOUT: Duration = Duration::from_millis(750);
/// How long the ministries are asked again for one sum, while their maps differ.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(1);
const AGREEMENT_PAUSE: Duration = Duration::from_millis(10);
/// Detached directories whose volumes one call reads.
const DETACHED_READ_MAX: usize = 2048;

/// The usage of volumes in one reign.
pub struct Quotas {
    pub(crate) member: Arc<Member>,
    pub(crate) reign: Arc<Reign>,
    pub(crate) recalls: Arc<Recalls>,
    /// Locked while the ministries are asked.
    pub(crate) usage: tokio::sync::Mutex<UsageTable>,
    /// Who adds to volumes with quotas.
    pub(crate) spenders: Spenders,
}

impl Quotas {
    /// Returns the room in a volume. `None`: no quota applies.
    pub async fn quota(
        &self,
        request: QuotaRequest,
        with_trees: bool,
        client: ClientId,
    ) -> Result<Option<RoomReply>, Refusal> {
        let QuotaRequest { session, volume, version, is_exact, .. } = request;
        self.reign.serving_for(session, client)?;
        let volumes = Arc::clone(&self.member.context.map.borrow().volumes);
        if volumes.version.0 < version {
            return Err(busy());
        }
        let limited = volumes.chain(volume).filter_map(|of| Some((of.id, of.settings.quota()?)));
        let limited = Vec::from_iter(limited);
        let Some(&(outermost, _)) = limited.last() else { return Ok(None) };
        // Before the sum, which then has all files of a tree that is gone by now.
        let shrinking = match with_trees {
            true => self.all_shrinking_volumes(outermost).await,
            false => BTreeSet::new(),
        };
        let (sums, is_complete) = self.sum_usage(outermost, is_exact).await?;
        let sum = |volume| sums.get(&volume).copied().unwrap_or_default();
        let room = |used: &dyn Fn(VolumeId) -> Usage| {
            let rooms = limited.iter().map(|(volume, quota)| quota.room(used(*volume)));
            rooms.fold(Usage::UNLIMITED, Usage::min)
        };
        let shrinks = |outer| shrinking.iter().any(|inner| volumes.contains(outer, *inner));
        let without_trees = room(&|of| if shrinks(of) { Usage::default() } else { sum(of).named });
        let (room, without_orphans) = (room(&|of| sum(of).all()), room(&|of| sum(of).named));
        let own = volumes.get(volume).and_then(|of| of.settings.quota()).unwrap_or_default();
        let parent = volumes.chain(volume).map(|of| of.id).find(|id| *id != volume);
        Ok(Some(RoomReply {
            quota: QuotaReply {
                status: QuotaStatus::new(own, sum(volume).all(), room, is_complete),
                allowance: self.spenders.allowance(outermost, session, room),
                in_orphans: without_orphans - room,
            },
            enclosing: parent.filter(|_| volume != outermost),
            in_trees: without_trees - without_orphans,
        }))
    }

    /// Asks the ministries that have inodes of a volume. Leaves out those that are silent.
    async fn all_shrinking_volumes(&self, volume: VolumeId) -> BTreeSet<VolumeId> {
        let map = Arc::clone(&self.member.context.map.borrow());
        let mut holders = self.usage.lock().await.answering(&map, volume);
        holders.remove(&self.member.ministry);
        let others =
            join_all(holders.into_iter().map(|ministry| self.shrinking_volumes_of(ministry)));
        let (own, others) = tokio::join!(self.shrinking_volumes(), others);
        others.into_iter().chain([own.ok()]).flatten().flatten().collect()
    }

    async fn shrinking_volumes_of(&self, ministry: MinistryId) -> Option<BTreeSet<VolumeId>> {
        let call = self.reign.call_minister(ministry, |client, context| async move {
            client.shrinking_volumes(context, ministry).await
        });
        timeout(REPORT_TIMEOUT, call).await.ok()?.ok()
    }

    /// Returns the volumes in which this ministry is taking removed trees apart.
    pub async fn shrinking_volumes(&self) -> Result<BTreeSet<VolumeId>, Refusal> {
        self.reign.linearize().await?;
        let volumes = self.reign.scan(|namespace, state| {
            let detached = namespace.detached(state, InodeId(0), DETACHED_READ_MAX)?;
            detached.into_iter().map(|directory| namespace.volume_of(state, directory)).collect()
        });
        volumes.await
    }

    /// Returns the usage of a volume and of each nested one, and whether it is complete. Calls that wait
    /// together share the reports of other ministries.
    pub(crate) async fn sum_usage(
        &self,
        volume: VolumeId,
        mut is_exact: bool,
    ) -> Result<(BTreeMap<VolumeId, VolumeUsage>, bool), Refusal> {
        let began = Instant::now();
        let mut table = self.usage.lock().await;
        let (mut since, may_refuse) = (began, is_exact);
        loop {
            let map = Arc::clone(&self.member.context.map.borrow());
            let (holders, asked) = (table.holders(&map, volume), Instant::now());
            let mut due = table.due(&holders, since, is_exact);
            due.retain(|ministry| *ministry != self.member.ministry);
            let others = join_all(due.iter().map(|ministry| self.report_of(*ministry, is_exact)));
            let (own, others) = tokio::join!(self.usage_report(is_exact), others);
            for (ministry, report) in
                due.into_iter().zip(others).chain([(self.member.ministry, Some(own?))])
            {
                let version = map.volumes.version;
                table
                    .note(ministry, report.map(|usage| Report { usage, asked, is_exact, version }));
            }
            if table.must_wait(&holders, is_exact) {
                return Err(busy());
            }
            let agree = table.agree(&holders, &map);
            if agree || began.elapsed() >= AGREEMENT_TIMEOUT {
                // What has just migrated may count twice, and an exact sum decides about `EDQUOT`.
                if !agree && may_refuse {
                    return Err(busy());
                }
                return Ok((table.sums(&map.volumes), table.is_complete(&holders, volume)));
            }
            sleep(AGREEMENT_PAUSE).await;
            (is_exact, since) = (true, Instant::now());
        }
    }

    async fn report_of(&self, ministry: MinistryId, is_exact: bool) -> Option<UsageReport> {
        let call = self.reign.call_minister(ministry, |client, context| async move {
            client.volume_usage(context, ministry, is_exact).await
        });
        timeout(REPORT_TIMEOUT, call).await.ok()?.ok()
    }

    /// Returns what this ministry has of each volume. `is_exact`: with the unlogged writes.
    pub async fn usage_report(&self, is_exact: bool) -> Result<UsageReport, Refusal> {
        if is_exact {
            Drain::of_ministry(&self.recalls).await?.settle().await?;
        }
        self.reign.linearize().await?;
        let (map, me) = (Arc::clone(&self.member.context.map.borrow()), self.member.ministry);
        let report = self.reign.scan(move |namespace, state| {
            let mut volumes =
                namespace.usage(state, |inode| map.ownership.owner(inode) == Some(me))?;
            // A restore brings usage without a change of the map, so the others must go on asking.
            if namespace.retains_any(state)? {
                for volume in map.volumes.iter() {
                    volumes.entry(volume.id).or_default();
                }
            }
            Ok(UsageReport {
                volumes,
                has_root: namespace.has_counted_root(state)?,
                ownership: last_gains(&map).into_values().max().unwrap_or_default(),
            })
        });
        report.await
    }
}
