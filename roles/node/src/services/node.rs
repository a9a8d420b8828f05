//! RPC service for other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_types::check::{Probe, Probed};
use ministry_types::cold::{LedgerReply, LedgerRequest};
use ministry_types::feed::{Ascent, Publication};
use ministry_types::format::FeatureLevel;
use ministry_types::government::NodeProfile;
use ministry_types::migration::{EntriesPart, Survey};
use ministry_types::paths::{PathCursor, PathSuffix};
use ministry_types::shadows::Shadow;
use ministry_types::tiers::{ColdCensus, Tier, TierId};
use ministry_types::volumes::VolumeId;
use ministry_types::{
    Address, Attributes, ClientId, Incarnation, InodeId, MinistryId, NodeId, Timestamp,
};
use ministry_wire::checkup::Checkup;
use ministry_wire::clerks::{Validation, ValidationRequest};
use ministry_wire::join::NodeAddress;
use ministry_wire::migration::{BatchRequest, BatchStatus, Children, ImportRequest, SurveyRequest};
use ministry_wire::minister::Refusal;
use ministry_wire::node::{
    Appointment, Handover, MemberChange, Node, NodeRefusal, NodeReport, Ping,
};
use ministry_wire::register::Contact;
use ministry_wire::revival::{Holdings, NodeLogs};
use ministry_wire::snapshots::SnapshotTask;
use ministry_wire::transactions::{TransactionReply, TransactionRequest};
use ministry_wire::usage::UsageReport;
use ministry_wire::volumes::{TaskReply, VolumeTask};
use tarpc::context::Context;
use tokio::time::Instant;

use crate::cluster_log::ClusterLog;
use crate::disconnect;
use crate::discovery::Discovery;
use crate::load::Work;
use crate::node_calls::NodeCalls;
use crate::president::Nodes;
use crate::president::failure_detector::FailureDetector;
use crate::replicas::Replicas;
use crate::reporter::Reporter;
use crate::revival::Reviver;
use crate::rotation::Rotator;
use crate::snapshot_space::SnapshotSpace;
use crate::storekeeper::Storekeeper;
use crate::tiering::Buckets;
use crate::twins;

#[derive(Clone)]
pub(super) struct NodeService {
    pub buckets: Arc<Buckets>,
    pub log: ClusterLog,
    pub replicas: Arc<Replicas>,
    pub reporter: Arc<Reporter>,
    pub calls: Arc<NodeCalls>,
    pub failure_detector: Arc<FailureDetector>,
    pub reviver: Arc<Reviver>,
    pub storekeeper: Arc<Storekeeper>,
    pub discovery: Arc<Discovery>,
    pub rotator: Arc<Rotator>,
    pub snapshot_space: Arc<SnapshotSpace>,
    pub from: NodeId,
}

impl NodeService {
    /// Every node can call this service, but only the president may govern.
    fn check_caller(&self) -> Result<(), NodeRefusal> {
        let is_president = self.log.president() == Some(self.from);
        if is_president { Ok(()) } else { Err(NodeRefusal::NotFromPresident) }
    }
}

impl Node for NodeService {
    async fn ping(self, _: Context, ping: Ping) -> NodeReport {
        if self.check_caller().is_ok() {
            self.reporter.note(&ping);
            self.failure_detector.polled_by(self.from, Instant::now());
        }
        self.reporter.report(&ping)
    }

    async fn appoint(self, _: Context, appointment: Appointment) -> Result<(), NodeRefusal> {
        self.check_caller()?;
        self.replicas.appoint(appointment).await
    }

    async fn hand_over(self, _: Context, step: Handover) -> Result<Vec<u8>, NodeRefusal> {
        self.check_caller()?;
        self.replicas.hand_over(step).await
    }

    async fn change_members(self, _: Context, change: MemberChange) -> Result<(), NodeRefusal> {
        self.check_caller()?;
        self.replicas.change_members(change).await
    }

    async fn reach(self, _: Context, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        if self.check_caller().is_err() {
            return BTreeSet::new();
        }
        self.calls.reached(nodes).await
    }

    async fn probe(
        self,
        _: Context,
        ministry: MinistryId,
        probes: Vec<Probe>,
    ) -> Option<Vec<Probed>> {
        self.replicas.get(ministry)?.probe(probes).await
    }

    async fn attributes(
        self,
        _: Context,
        ministry: MinistryId,
        inodes: Vec<InodeId>,
    ) -> Vec<Attributes> {
        let Some(replica) = self.replicas.get(ministry) else { return Vec::new() };
        replica.attributes(inodes).await
    }

    async fn disconnect(self, _: Context, clients: BTreeSet<ClientId>) {
        self.storekeeper.disconnect(&clients);
    }

    async fn relay_disconnect(
        self,
        _: Context,
        nodes: BTreeSet<NodeId>,
        clients: BTreeSet<ClientId>,
    ) -> BTreeSet<NodeId> {
        let map = Arc::clone(&self.calls.map.borrow());
        disconnect::at(&self.calls.peers, &map, &nodes, &clients).await
    }

    async fn publish(self, _: Context, part: Publication) -> Result<u64, Refusal> {
        let replica = self.replicas.get(MinistryId::ROOT).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.feed.publish(part).await }).await
    }

    async fn ascend(
        self,
        _: Context,
        ministry: MinistryId,
        from: ministry_types::check::Link,
    ) -> Result<Ascent, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.feed.ascend(from).await }).await
    }

    async fn transact(
        self,
        _: Context,
        ministry: MinistryId,
        request: TransactionRequest,
        level: FeatureLevel,
    ) -> Result<(TransactionReply, FeatureLevel), Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        // Boxed, because the future of each ping would be as large.
        let step = Box::pin(async {
            replica.await_minister().await?.transactions.transact(request, level).await
        });
        replica.meter().time(Work::Write, step).await
    }

    async fn volume_usage(
        self,
        _: Context,
        ministry: MinistryId,
        is_exact: bool,
    ) -> Result<UsageReport, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.quotas.usage_report(is_exact).await })
            .await
    }

    async fn shrinking_volumes(
        self,
        _: Context,
        ministry: MinistryId,
    ) -> Result<BTreeSet<VolumeId>, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.quotas.shrinking_volumes().await }).await
    }

    async fn migrate(self, _: Context, request: BatchRequest) -> Result<BatchStatus, NodeRefusal> {
        self.check_caller()?;
        let replica =
            self.replicas.get(request.source).ok_or(NodeRefusal::NotServing(request.source))?;
        Box::pin(replica.migrate(request)).await
    }

    async fn survey(self, _: Context, request: SurveyRequest) -> Result<Survey, NodeRefusal> {
        let replica =
            self.replicas.get(request.source).ok_or(NodeRefusal::NotServing(request.source))?;
        Box::pin(replica.survey(request)).await
    }

    async fn import(self, _: Context, request: ImportRequest) -> Result<(), Refusal> {
        let replica = self.replicas.get(request.target).ok_or(Refusal::Unknown)?;
        Box::pin(replica.import(request)).await
    }

    async fn copy_entries(
        self,
        _: Context,
        target: MinistryId,
        part: EntriesPart,
    ) -> Result<(), Refusal> {
        let replica = self.replicas.get(target).ok_or(Refusal::Unknown)?;
        Box::pin(replica.copy_entries(part)).await
    }

    async fn children(
        self,
        _: Context,
        ministry: MinistryId,
        directories: Vec<(InodeId, u64)>,
    ) -> Result<Children, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(replica.children(directories)).await
    }

    async fn directory(
        self,
        _: Context,
        ministry: MinistryId,
        at: PathCursor,
    ) -> Option<PathSuffix> {
        Some(self.replicas.get(ministry)?.directories(&[at]).await.pop()?.1)
    }

    async fn validate_reads(
        self,
        _: Context,
        request: ValidationRequest,
    ) -> Result<Validation, Refusal> {
        let replica = self.replicas.get(request.ministry).ok_or(Refusal::Unknown)?;
        let minister = replica.minister().ok_or(Refusal::Unknown)?;
        let validation = Box::pin(minister.validate_reads(request, self.from));
        replica.meter().time(Work::Validation, validation).await
    }

    async fn is_dismissed(self, _: Context, ministry: MinistryId) -> bool {
        let Some(replica) = self.replicas.get(ministry) else { return false };
        Box::pin(replica.is_dismissed(self.from)).await
    }

    async fn register(
        self,
        _: Context,
        node: NodeId,
        profile: NodeProfile,
        address: Address,
    ) -> Result<(), NodeRefusal> {
        if node != self.from {
            return Err(NodeRefusal::Failed("a node can register only itself".to_owned()));
        }
        if self.log.is_president() {
            let government = self.log.government();
            let checked = twins::check(&self.calls.peers, &government, self.log.me, node, &address);
            if let Err(twin) = Box::pin(checked).await {
                tracing::warn!(node = node.short(), original = %twin.original, copy = %address, "a copy of a node is refused");
                // The copy may have introduced itself.
                self.calls.peers.dialer().book().note(node, twin.original.clone());
                return Err(NodeRefusal::Failed(twin.to_string()));
            }
        }
        self.log.register(node, profile, &address).await
    }

    async fn introduce(self, _: Context, address: Address) -> (NodeAddress, Vec<Address>) {
        self.failure_detector.links().note_call(self.from, Instant::now());
        self.discovery.answer(self.from, address)
    }

    async fn logs(self, _: Context) -> Result<NodeLogs, NodeRefusal> {
        Box::pin(self.reviver.logs()).await
    }

    async fn holdings(
        self,
        _: Context,
        ministry: MinistryId,
        commits: bool,
    ) -> Result<Holdings, NodeRefusal> {
        Box::pin(self.reviver.holdings(ministry, commits)).await
    }

    async fn volume_task(
        self,
        _: Context,
        ministry: MinistryId,
        task: VolumeTask,
    ) -> Result<TaskReply, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.volumes.volume_task(task).await }).await
    }

    async fn snapshot_task(
        self,
        _: Context,
        ministry: MinistryId,
        task: SnapshotTask,
    ) -> Result<(), String> {
        let replica = self.replicas.get(ministry).ok_or("its minister has no replica")?;
        let minister = replica.await_minister().await.map_err(|refusal| refusal.to_string())?;
        Box::pin(minister.snapshots.snapshot_task(task)).await
    }

    async fn shadows(
        self,
        _: Context,
        ministry: MinistryId,
        file: InodeId,
    ) -> Result<Vec<Shadow>, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.checks.shadows(file).await }).await
    }

    async fn cold_ledger(
        self,
        _: Context,
        ministry: MinistryId,
        request: LedgerRequest,
    ) -> Result<LedgerReply, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.cold.ledger(request).await }).await
    }

    async fn cold_census(self, _: Context, ministry: MinistryId) -> Option<ColdCensus> {
        self.replicas.get(ministry)?.minister()?.cold.census()
    }

    async fn test_bucket(self, _: Context, tier: Tier) -> Result<(), String> {
        Box::pin(self.buckets.test(&tier)).await
    }

    async fn bucket_failures(self, _: Context) -> BTreeMap<TierId, String> {
        Box::pin(self.buckets.failures()).await
    }

    async fn is_announced(
        self,
        _: Context,
        ministry: MinistryId,
        file: InodeId,
    ) -> Result<bool, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.checks.is_announced(file).await }).await
    }

    async fn report_contacts(self, _: Context, contacts: Vec<Contact>) -> bool {
        Box::pin(self.log.record_contacts(contacts)).await
    }

    async fn rotation_step(self, _: Context) -> u64 {
        self.rotator.step()
    }

    async fn snapshot_bytes(self, _: Context) -> Option<u64> {
        self.snapshot_space.bytes().await
    }

    async fn checkup(
        self,
        _: Context,
        ended: BTreeSet<Incarnation>,
        large: BTreeSet<MinistryId>,
    ) -> Checkup {
        self.reporter.checkup(&ended, &large).await
    }

    async fn time(self, _: Context) -> Timestamp {
        self.log.clock.uncorrected()
    }

    async fn trash_holders(
        self,
        _: Context,
        ministry: MinistryId,
        directories: Vec<InodeId>,
    ) -> Result<Vec<InodeId>, Refusal> {
        let replica = self.replicas.get(ministry).ok_or(Refusal::Unknown)?;
        Box::pin(async { replica.await_minister().await?.trash.trash_holders(directories).await })
            .await
    }
}
