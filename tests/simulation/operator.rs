//! An operator who drains and removes nodes and changes the number of replicas, while the clients work and faults are
//! injected.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ministry_transport::{Dialer, Peers, Revocations, Security, Service, Target};
use ministry_types::balance::BalanceOrder;
use ministry_types::format::FeatureLevel;
use ministry_types::government::Event;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::migration::{Migration, MigrationOptions};
use ministry_types::pools::{PoolId, Replication};
use ministry_types::retention::{Retention, RetentionChange};
use ministry_types::snapshots::{Snapshot, SnapshotId, Snapshots};
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_types::{InodeId, LogIndex, MinistryId, NodeId, ObjectId};
use ministry_wire::admin::{
    AdminClient, AdminError, MigrationGoal, MigrationRequest, ScrubPart, Status, WantedClerks,
};
use ministry_wire::checkup::ClusterHealth;
use ministry_wire::revival::REVIVAL_TIME_MAX;
use ministry_wire::snapshots::SnapshotRequest;
use ministry_wire::volumes::VolumeRequest;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

use crate::history::Shared;
use crate::network::{Link, address};
use crate::trace;
use crate::world::node_count;

/// Pause before the operator asks again.
const AGAIN: Duration = Duration::from_millis(200);

/// Time after which the operator declares a wiped node lost.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Drains one node after the other until the clients are stopped. Removes a wiped node.
pub async fn work(
    nodes: Vec<NodeId>,
    shared: Shared,
    link: Link,
    security: Arc<Security>,
    mut rng: SmallRng,
) {
    let operator = Operator::new(link, security);
    let wiped = || shared.with(|history| history.wiped);
    let drains = async {
        while !shared.is_stopping() {
            sleep(Duration::from_millis(rng.random_range(500..3_000))).await;
            let node = *nodes.choose(&mut rng).expect("there are nodes");
            if rng.random_ratio(1, 3) {
                operator.set_replicas(rng.random_range(3..=5)).await;
            }
            operator.drain(node, true).await;
            sleep(Duration::from_millis(rng.random_range(2_000..12_000))).await;
            while wiped() != Some(node) && !operator.drain(node, false).await {
                sleep(AGAIN).await;
            }
        }
    };
    let removal = async {
        while wiped().is_none() && !shared.is_stopping() {
            sleep(AGAIN).await;
        }
        if let Some(node) = wiped() {
            operator.remove(node).await;
        }
    };
    tokio::join!(drains, removal);
    shared.works(false);
}

/// Verifies and repairs all file data.
pub async fn scrub(shared: Shared, link: Link, security: Arc<Security>, _: SmallRng) {
    let operator = Operator::new(link, security);
    for node in 0..node_count() {
        let mut start = true;
        loop {
            let request =
                move |admin: AdminClient, context| async move { admin.scrub(context, start).await };
            match operator.ask(node, request).await {
                Some(report) if !report.is_running => {
                    break trace::note(format_args!("{report:?}"));
                }
                Some(_) => start = false,
                None => {}
            }
            sleep(AGAIN).await;
        }
    }
    shared.works(false);
}

/// The requests of `ministryctl`.
pub struct Operator {
    peers: Peers,
}

impl Operator {
    /// Creates an operator on a host with such a certificate.
    pub fn new(link: Link, security: Arc<Security>) -> Operator {
        let dialer = Dialer::new(Arc::new(link), security, Revocations::default());
        Operator { peers: Peers::new(Arc::new(dialer)) }
    }

    /// Ends a dispute as `scrub --prefer` does. `master`: the number of the object's master.
    pub async fn prefer(&self, master: usize, node: NodeId, object: ObjectId) {
        let begin = move |admin: AdminClient, context| async move {
            admin.scrub_part(context, ScrubPart::Prefer { node, objects: vec![object] }).await
        };
        while self.ask(master, begin).await != Some(true) {
            sleep(AGAIN).await;
        }
        let look = |admin: AdminClient, context| async move { admin.scrubbed_part(context).await };
        while self.ask(master, look).await.is_none_or(|report| report.is_running) {
            sleep(AGAIN).await;
        }
    }

    /// Returns its connections.
    pub fn peers(&self) -> Peers {
        self.peers.clone()
    }

    async fn ask<T, F>(
        &self,
        node: usize,
        request: impl FnOnce(AdminClient, Context) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        let target = Target::any(address(node));
        self.peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, request).await.ok()
    }

    /// Asks all nodes, because only the president accepts an order. Returns whether one has.
    async fn order<T, F>(&self, request: impl Fn(AdminClient, Context) -> F) -> bool
    where
        F: Future<Output = Result<Result<T, AdminError>, RpcError>>,
    {
        for node in 0..node_count() {
            if let Some(Ok(_)) = self.ask(node, &request).await {
                return true;
            }
        }
        false
    }

    /// As [`Operator::order`], but does not wait for nodes that are down. A later president may accept a copy.
    async fn order_at_once<T, F>(&self, request: impl Fn(AdminClient, Context) -> F) -> Option<T>
    where
        F: Future<Output = Result<Result<T, AdminError>, RpcError>>,
    {
        let mut replies =
            FuturesUnordered::from_iter((0..node_count()).map(|node| self.ask(node, &request)));
        while let Some(reply) = replies.next().await {
            if let Some(reply) =
                reply.filter(|reply| !matches!(reply, Err(AdminError::NotPresident { .. })))
            {
                return reply
                    .inspect_err(|error| trace::note(format_args!("refused: {error}")))
                    .ok();
            }
        }
        None
    }

    /// Orders a migration with batches of this size. `None`: it was refused, or that is unknown.
    pub async fn begin_migration(&self, goal: MigrationGoal, inodes: u32) -> Option<Migration> {
        trace::note(format_args!("orders {goal:?} in batches of {inodes}"));
        let options = MigrationOptions { batch_inodes: Some(inodes), ..Default::default() };
        let request = &MigrationRequest { goal, path: format!("/{}", trace::tick()), options };
        self.order_at_once(|admin, context| async move {
            admin.begin_migration(context, request.clone()).await
        })
        .await
    }

    /// Ends the migration of a ministry. Returns whether that is certain.
    pub async fn cancel_migration(&self, ministry: MinistryId) -> bool {
        let request = |admin: AdminClient, context| async move {
            admin.cancel_migration(context, ministry).await
        };
        let is_done = self.order_at_once(request).await.is_some();
        if is_done {
            trace::note(format_args!("a migration is cancelled in ministry {ministry}"));
        }
        is_done
    }

    /// Sets the added clerks of a ministry. Returns whether that is certain.
    pub async fn set_clerks(&self, ministry: MinistryId, clerks: WantedClerks) -> bool {
        let clerks = &clerks;
        let request = |admin: AdminClient, context| async move {
            admin.set_clerks(context, ministry, clerks.clone()).await
        };
        self.order_at_once(request).await.is_some()
    }

    /// Spreads a directory over ministries, or ends that. `None`: it was refused, or that is unknown.
    pub async fn spread(&self, directory: InodeId, ministries: Option<u32>) -> Option<()> {
        self.order_at_once(|admin, context| async move {
            admin.spread(context, directory, format!("/{directory}"), ministries).await
        })
        .await
    }

    /// Changes a setting of the balancer. Returns whether that is certain.
    pub async fn set_balance(&self, order: &BalanceOrder) -> bool {
        self.order(|admin, context| async move { admin.set_balance(context, order.clone()).await })
            .await
    }

    /// Returns the first events that a node has from this index on.
    pub async fn events(&self, node: usize, from: LogIndex) -> Option<Vec<Event>> {
        self.ask(node, |admin, context| async move { admin.events(context, from, 1_000).await })
            .await
    }

    /// Returns the status of the president. Other nodes may be far behind.
    async fn status(&self) -> Option<Status> {
        for node in 0..node_count() {
            let status =
                self.ask(node, |admin, context| async move { admin.status(context).await }).await;
            if let Some(status) = status.filter(|status| status.president == Some(status.node)) {
                return Some(status);
            }
        }
        None
    }

    /// Returns what the president knows of stores and clocks. Empty without a president.
    pub async fn health(&self) -> ClusterHealth {
        for node in 0..node_count() {
            let health =
                self.ask(node, |admin, context| async move { admin.health(context).await }).await;
            if let Some(health) = health.filter(|health| !health.nodes.is_empty()) {
                return health;
            }
        }
        ClusterHealth::default()
    }

    /// Begins or ends to drain a node. Returns whether that is certain.
    pub async fn drain(&self, node: NodeId, draining: bool) -> bool {
        let is_done = self
            .order(|admin, context| async move { admin.drain(context, node, draining).await })
            .await;
        trace::note(format_args!("{} is drained: {draining}, ordered: {is_done}", node.short()));
        is_done
    }

    /// Drains and removes a node, as `ministryctl node replace` does. If that takes long, as `node drain --lost` does.
    async fn remove(&self, node: NodeId) {
        let began = Instant::now();
        loop {
            if began.elapsed() >= LOST_AFTER {
                self.order(|admin, context| async move {
                    admin.revoke(context, node.to_string()).await
                })
                .await;
            }
            self.drain(node, true).await;
            self.order(|admin, context| async move { admin.remove_node(context, node).await })
                .await;
            if self.status().await.is_some_and(|status| !status.map.nodes.contains_key(&node)) {
                return trace::note(format_args!("{} is removed", node.short()));
            }
            sleep(5 * AGAIN).await;
        }
    }

    async fn set_replicas(&self, max: usize) {
        let replication = Replication { max, ..Replication::default() };
        let request = |admin: AdminClient, context| async move {
            admin.set_replication(context, PoolId::ROOT, replication).await
        };
        if self.order(request).await {
            trace::note(format_args!("pool 0 has {replication}"));
        }
    }

    /// Orders a ministry for an empty directory in the root. Returns whether that is certain.
    pub async fn order_ministry(
        &self,
        directory: InodeId,
        name: &str,
        replication: Option<Replication>,
    ) -> bool {
        let request = |admin: AdminClient, context| async move {
            admin.create_ministry(context, directory, format!("/{name}"), replication).await
        };
        self.order(request).await
    }

    /// As [`Operator::order_ministry`], in a cluster without faults. Waits until the ministry owns the directory.
    pub async fn create_ministry(&self, directory: InodeId, name: &str) {
        if !self.order_ministry(directory, name, None).await {
            return trace::breach(format_args!("{name} gets no ministry"));
        }
        loop {
            let status = self.status().await.filter(|status| status.migrations.is_empty());
            let owners = status.map(|status| status.map.ownership);
            if owners.is_some_and(|owners| owners.owner(directory) != owners.owner(InodeId::ROOT)) {
                return;
            }
            sleep(AGAIN).await;
        }
    }

    /// Revives what has no majority without these nodes.
    pub async fn revive(&self, lost: Vec<NodeId>) -> Result<(), AdminError> {
        for node in (0..node_count()).cycle() {
            let lost = lost.iter().copied().collect();
            let request = |admin: AdminClient, context| async move {
                match admin.plan_revival(context, lost).await? {
                    Ok(plan) => admin.revive(context, plan).await,
                    Err(error) => Ok(Err(error)),
                }
            };
            let target = Target::any(address(node));
            match self.peers.call(target, Service::Admin, REVIVAL_TIME_MAX, request).await {
                Err(_) | Ok(Err(AdminError::NotPresident { .. })) => sleep(AGAIN).await,
                Ok(result) => return result,
            }
        }
        unreachable!("there are nodes")
    }

    /// Orders the finalization of an upgrade. Returns its level, unless it is refused.
    pub async fn finalize(&self) -> Option<FeatureLevel> {
        self.order_at_once(|admin, context| async move { admin.finalize_upgrade(context).await })
            .await
    }

    /// Repeats a request until the table is as wanted, and all ministries have it.
    pub async fn change_snapshots(
        &self,
        request: SnapshotRequest,
        is_done: impl Fn(&Snapshots) -> bool,
    ) -> Arc<Snapshots> {
        loop {
            for asked in [&request, &SnapshotRequest::Await] {
                let send = |admin: AdminClient, context| async move {
                    admin.snapshot(context, asked.clone()).await
                };
                let status =
                    self.order_at_once(send).await.filter(|_| *asked == SnapshotRequest::Await);
                match status {
                    Some(of) if of.lagging.is_empty() && is_done(&of.table) => return of.table,
                    Some(of) => {
                        trace::note(format_args!("{request:?} waits: {:?}", of.table.failure))
                    }
                    None => {}
                }
            }
            sleep(AGAIN / 4).await;
        }
    }

    /// Takes a snapshot, in as many attempts as that needs.
    pub async fn take_snapshot(&self, root: InodeId) -> Snapshot {
        let (volume, name) = (VolumeId(root), trace::tick().to_string());
        let request = SnapshotRequest::Create(volume, name.clone());
        let table =
            self.change_snapshots(request, |table| table.find(volume, &name).is_some()).await;
        table.find(volume, &name).expect("it is taken").clone()
    }

    /// Deletes a snapshot.
    pub async fn delete_snapshot(&self, id: SnapshotId) {
        self.change_snapshots(SnapshotRequest::Delete(id), |table| !table.rows.contains_key(&id))
            .await;
    }

    /// Returns the bounds and holds. Repeats a change of them until it is made.
    pub async fn retention(&self, change: Option<RetentionChange>) -> Retention {
        let send =
            |admin: AdminClient, context| async move { admin.retention(context, change).await };
        loop {
            match self.order_at_once(send).await {
                Some(retention) => return retention,
                None => sleep(AGAIN / 10).await,
            }
        }
    }

    /// Repeats a request until it is carried out, and all ministries have the resulting table.
    pub async fn change_volumes(&self, mut request: VolumeRequest) -> Arc<Volumes> {
        loop {
            let asked = &request;
            let send = |admin: AdminClient, context| async move {
                admin.volume(context, asked.clone()).await
            };
            match self.order_at_once(send).await.filter(|status| status.is_ordered) {
                Some(_) if request != VolumeRequest::Await => request = VolumeRequest::Await,
                Some(of) if of.lagging.is_empty() && of.table.relabelling.is_none() => {
                    return of.table;
                }
                _ => sleep(AGAIN / 10).await,
            }
        }
    }
}
