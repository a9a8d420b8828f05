//! Decides the requests about snapshots, and follows the schedules.

mod taking;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_roles_common::clock::Clock;
use ministry_roles_government::cluster_log::ClusterLog;
use ministry_roles_government::cluster_log::OrderError;
use ministry_roles_government::{Order, OrderReply, SnapshotOrder};
use ministry_transport::data_stream::DataStreams;
use ministry_transport::data_stream::router::DataRouter;
use ministry_types::government::NodeCondition;
use ministry_types::limits::{ATTEMPT_TIMEOUT, SUSPECT_AFTER};
use ministry_types::routing::Routing;
use ministry_types::snapshots::{SnapshotId, name_of};
use ministry_types::volumes::VolumeId;
use ministry_types::{MinistryId, Timestamp};
use ministry_wire::admin::AdminError;
use ministry_wire::snapshots::{SnapshotRequest, SnapshotStatus, SnapshotTask};
use tokio::time::{sleep, timeout};

use super::volumes::VolumeManager;
use crate::act::nodes::Nodes;

/// The president's work on snapshots.
pub struct SnapshotManager {
    log: ClusterLog,
    calls: Arc<dyn Nodes>,
    storage: DataRouter,
    /// Who has asked for the snapshot that is being taken, and in which term. The history shows only its completion.
    author: parking_lot::Mutex<Option<(ministry_types::Term, String)>>,
}

/// Pause after a look at due schedules of which none can begin.
const SCHEDULE_PAUSE: Duration = Duration::from_secs(1);

/// Fails with a ministry or a placement group that is known to be down.
fn check_serving(map: &Routing) -> Result<(), String> {
    let is_alive =
        |node: &&_| map.nodes.get(node).is_some_and(|of| of.condition == NodeCondition::Alive);
    let is_down = |members: &[_]| 2 * members.iter().filter(is_alive).count() <= members.len();
    let ministries = map
        .ministries
        .iter()
        .filter(|(_, of)| is_down(&Vec::from_iter(of.members.iter().copied())));
    let groups = map.pgs.iter().filter(|(_, group)| is_down(&group.members));
    let mut down = ministries
        .map(|(id, _)| format!("ministry {id}"))
        .chain(groups.map(|(pg, _)| format!("placement group {pg}")));
    down.next().map_or(Ok(()), |what| Err(format!("{what} is down: see 'ministryctl doctor'")))
}

impl SnapshotManager {
    /// Creates the manager of a node.
    pub fn new(
        log: ClusterLog,
        calls: Arc<dyn Nodes>,
        streams: Arc<DataStreams>,
    ) -> SnapshotManager {
        let storage = DataRouter::new(streams, log.map(), Arc::default());
        SnapshotManager { storage, log, calls, author: Default::default() }
    }

    /// Answers a request. `reason` names its author for the history. Cancel safe.
    pub async fn answer(
        &self,
        request: SnapshotRequest,
        reason: &str,
    ) -> Result<SnapshotStatus, AdminError> {
        self.log.group.linearize(SUSPECT_AFTER).await.map_err(|_| AdminError::NoPresident)?;
        if request == SnapshotRequest::Await {
            return Ok(self.settled().await);
        }
        if let Some(order) = self.need(request.clone()).map_err(AdminError::Refused)? {
            match self.order(order, reason).await {
                // Unless another request came first.
                Ok(OrderReply::Refused(why)) if self.need(request) != Ok(None) => {
                    return Err(AdminError::Refused(why));
                }
                Ok(_) => {}
                Err(_) => return Err(AdminError::NoPresident),
            }
        }
        Ok(SnapshotStatus {
            table: Arc::clone(self.log.government().snapshots()),
            lagging: Vec::new(),
        })
    }

    async fn order(&self, order: SnapshotOrder, reason: &str) -> Result<OrderReply, OrderError> {
        let begins = matches!(order, SnapshotOrder::Begin { .. });
        let reply = self.log.order(Order::Snapshot(order), reason.to_owned()).await?;
        if begins && !matches!(reply, OrderReply::Refused(_)) {
            *self.author.lock() = Some((self.log.group.status().term, reason.to_owned()));
        }
        Ok(reply)
    }

    /// Returns the reason for the completion of a snapshot.
    fn completion_reason(&self) -> String {
        let author =
            self.author.lock().take().filter(|(term, _)| *term == self.log.group.status().term);
        author.map_or("all its data is durable".to_owned(), |(_, reason)| reason)
    }

    /// Begins the scheduled snapshot of the first of these volumes that can have one. Cancel safe.
    pub(crate) async fn begin_scheduled(
        &self,
        volumes: &VolumeManager,
        due: Vec<VolumeId>,
        now: Timestamp,
    ) {
        let (government, name) = (self.log.government(), format!("auto-{}", name_of(now)));
        for volume in due {
            // Empty snapshots of a removed volume would displace those that have its files.
            if government.snapshots().draft(government.volumes(), volume, &name).is_ok()
                && volumes
                    .probe(volume.root())
                    .await
                    .facts()
                    .is_some_and(|top| top.links > 0 && !top.is_detached)
            {
                let order = SnapshotOrder::Begin { volume, name, is_scheduled: true };
                let _begun_or_due_again = self.order(order, "its schedule").await;
                return;
            }
        }
        sleep(SCHEDULE_PAUSE).await;
    }

    /// Deletes a temporary snapshot whose holds have ended. Cancel safe.
    pub(crate) async fn delete_abandoned(self: Arc<Self>, id: SnapshotId) {
        // A president that replays its log may not know the last hold yet.
        let is_current = self.log.group.linearize(SUSPECT_AFTER).await.is_ok();
        let (government, now) = (self.log.government(), self.log.clock.now());
        if is_current && government.retention().abandoned(government.snapshots(), now) == Some(id) {
            let reason = "it was temporary, and nobody reads it".to_owned();
            let _or_again =
                self.log.order(Order::Snapshot(SnapshotOrder::Delete(id)), reason).await;
        }
        sleep(SCHEDULE_PAUSE).await;
    }

    fn need(&self, request: SnapshotRequest) -> Result<Option<SnapshotOrder>, String> {
        let government = self.log.government();
        let table = government.snapshots();
        Ok(match request {
            SnapshotRequest::List | SnapshotRequest::Await => None,
            SnapshotRequest::Create(volume, name) if table.find(volume, &name).is_some() => None,
            SnapshotRequest::Create(volume, name) => {
                table.draft(government.volumes(), volume, &name)?;
                // Busy nodes can count as down for a moment, so one attempt waits for them.
                if let Err(why) = check_serving(&self.map())
                    && table.failure.as_ref().is_some_and(|last| last.reason == why)
                {
                    return Err(why);
                }
                table.taking.is_none().then_some(SnapshotOrder::Begin {
                    volume,
                    name,
                    is_scheduled: false,
                })
            }
            SnapshotRequest::Delete(id) => {
                table.rows.contains_key(&id).then_some(SnapshotOrder::Delete(id))
            }
            SnapshotRequest::Pin(id, is_pinned) => {
                let row =
                    table.rows.get(&id).ok_or_else(|| format!("there is no snapshot {id}"))?;
                (row.is_pinned != is_pinned).then_some(SnapshotOrder::Pin(id, is_pinned))
            }
            SnapshotRequest::Schedule(volume, schedule) => {
                let present = table.schedules.get(&volume).map(|(present, _)| *present);
                (present != schedule).then_some(SnapshotOrder::Schedule(volume, schedule))
            }
        })
    }

    /// Answers [`SnapshotRequest::Await`].
    async fn settled(&self) -> SnapshotStatus {
        let mut maps = self.log.routing();
        drop(
            timeout(ATTEMPT_TIMEOUT / 4, maps.wait_for(|map| map.snapshots.taking.is_none())).await,
        );
        let table = Arc::clone(self.log.government().snapshots());
        let task = SnapshotTask::Await(table.version);
        let asked = self.ministries().into_iter().map(|ministry| async move {
            let limit = ATTEMPT_TIMEOUT / 4;
            let reply = timeout(limit, self.ask(ministry, task, limit)).await;
            (reply != Ok(Ok(()))).then_some(ministry)
        });
        SnapshotStatus { table, lagging: join_all(asked).await.into_iter().flatten().collect() }
    }

    fn map(&self) -> Arc<Routing> {
        Arc::clone(&self.log.routing().borrow())
    }

    fn ministries(&self) -> Vec<MinistryId> {
        self.map().ministries.keys().copied().collect()
    }

    async fn ask(
        &self,
        ministry: MinistryId,
        task: SnapshotTask,
        limit: Duration,
    ) -> Result<(), String> {
        let minister = self.map().ministries.get(&ministry).and_then(|of| of.minister);
        let minister = minister.ok_or_else(|| format!("ministry {ministry} has no minister"))?;
        let reply = self
            .calls
            .snapshot_task(minister, ministry, task, limit)
            .await
            .map_err(|_| format!("ministry {ministry} does not answer"))?;
        reply.map_err(|why| format!("ministry {ministry}: {why}"))
    }
}
