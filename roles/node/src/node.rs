//! A node: everything that one `ministryd` runs.
//!
//! `ministryd` calls [`Node::start`] with real disks, TLS and TCP; a simulation passes its own.
//! Every node follows the cluster log from the start. The government assigns its other roles:
//! president while it leads the cluster log, member of the ministries that list it, storage node
//! for its placement groups. This module only assembles the roles. All tasks belong to the [`Node`]
//! and end with it.
//!
//! # Invariants
//!
//! The wall clock, CPU times, random numbers, disks and network are used only through [`Parts`].
//!
//! # Failure modes
//!
//! [`Node::failed`] reports disk errors. The program must then end: the disk cannot be trusted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_raft::{Fatal, GroupKind, Groups, NodeLog, Settings, SnapshotSpool};
use ministry_storage::{ChunkStore, Disk};
use ministry_transport::data_stream::DataStreams;
use ministry_transport::{
    Connector, Dialer, Listener, Peers, Revocations, Security, Server, TimeSlices,
};
use ministry_types::check::{Probe, Probed};
use ministry_types::format::FeatureLevel;
use ministry_types::government::NodeProfile;
use ministry_types::kv::Kv;
use ministry_types::load::NodeLoad;
use ministry_types::routing::Routing;
use ministry_types::settings::{RecoverySettings, Sizing};
use ministry_types::{Address, GroupId, MinistryId, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::clock::{Clock, ClusterClock};
use crate::clock_exchange::compare_clocks;
use crate::cluster_log::ClusterLog;
use crate::cold::{Entropy, Shelves};
use crate::contacts::Contacts;
use crate::discovery::Discovery;
use crate::disk_space::DiskSpace;
use crate::folder_level::RaiseMarker;
use crate::government::{Government, GovernmentMachine, Order, OrderReply};
use crate::load::{CpuSource, NodeMeter};
use crate::ministry::ReplicaContext;
use crate::network::PeerNetwork;
use crate::node_calls::NodeCalls;
use crate::president::{self, Founding, PresidentContext};
use crate::registration::Registration;
use crate::replicas::Replicas;
pub use crate::replicas::StartError;
use crate::reporter::{KnownUsage, Reporter};
use crate::rotation::Rotator;
use crate::services::ServiceRouter;
use crate::state_sizes::StateSizes;
use crate::status::StatusSource;
use crate::storekeeper::{ColdEnvironment, Storekeeper, Threads};
use crate::tiering::Tiering;
pub use crate::view::NodeView;
use crate::{state_compaction, twins};

/// Everything that a node needs to start.
pub struct Parts {
    /// Id of the node.
    pub me: NodeId,
    /// Profile that the node registers.
    pub profile: NodeProfile,
    /// Its TLS identity.
    pub security: Arc<Security>,
    /// Connects to other nodes.
    pub connector: Arc<dyn Connector>,
    /// Accepts connections.
    pub listener: Box<dyn Listener>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The CPU times, for load reports.
    pub cpu: CpuSource,
    /// State of the cluster log and of the ministries.
    pub kv: Arc<dyn Kv>,
    /// The Raft log of all groups.
    pub log: NodeLog,
    /// Storage for incoming snapshots.
    pub spool: Arc<dyn SnapshotSpool>,
    /// Storage for file data.
    pub chunks: Arc<ChunkStore>,
    /// Storage for the history of the balancer.
    pub history: Arc<dyn Disk>,
    /// The buckets of cold data.
    pub shelves: Shelves,
    /// Random bytes for the ids and keys of cold data.
    pub entropy: Entropy,
    /// Threads for access to chunks.
    pub threads: Threads,
    /// Settings of the Raft groups.
    pub raft: Settings,
    /// When the cluster gives up on a node or a disk.
    pub recovery: RecoverySettings,
    /// The depth of the disk, and the size of buffers.
    pub sizing: Sizing,
    /// Number of inodes of one ministry that clients may cache.
    pub leased_inodes_max: usize,
    /// Whether a busy minister on this node sends clients to its clerks.
    pub clerk_reads: bool,
    /// Whether the size of its disk counts instead of the weight in its profile.
    pub disk_sets_weight: bool,
    /// Set if this node founds a cluster.
    pub founding: Option<Founding>,
    /// Addresses of other nodes, from the last run or from the operator.
    pub seeds: Vec<Address>,
    /// The address that it advertises, if that is not the one in its profile but a host name.
    pub host_name: Option<Address>,
    /// Identifies the disk that holds the data, so that a disk shared by several nodes counts once.
    pub device: String,
    /// Receives fatal storage errors.
    pub fatal: Fatal,
    /// Writes a feature level into the data folder.
    pub marker: RaiseMarker,
}

/// Status of a node, for its health page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Id of the node.
    pub node: NodeId,
    /// Whether it is the president.
    pub president: bool,
    /// The president, if known here.
    pub known_president: Option<NodeId>,
    /// Whether it is registered in the cluster log.
    pub registered: bool,
    /// Ministries that it is a member of, with the epoch under which it serves as minister.
    pub ministries: BTreeMap<MinistryId, Option<ministry_types::Epoch>>,
}

/// A running node. Dropping it ends all its tasks.
pub struct Node {
    log: ClusterLog,
    groups: Groups,
    calls: Arc<NodeCalls>,
    replicas: Arc<Replicas>,
    storekeeper: Arc<Storekeeper>,
    registration: Arc<Registration>,
    status: Arc<StatusSource>,
    kv: Arc<dyn Kv>,
    chunks: Arc<ChunkStore>,
    threads: Threads,
    tasks: JoinSet<()>,
}

impl Node {
    /// Starts a node. Must be called within a runtime.
    pub fn start(parts: Parts) -> BoxFuture<'static, Result<Node, StartError>> {
        // In a box, so that the code of a node is generated in this crate and not in its users.
        Node::start_parts(parts).boxed()
    }

    async fn start_parts(parts: Parts) -> Result<Node, StartError> {
        let Parts { me, security, connector, clock, kv, chunks, threads, fatal, .. } = parts;
        let (cluster, revocations) = (security.peer().cluster, Revocations::default());
        let dialer = Arc::new(Dialer::new(connector, Arc::clone(&security), revocations.clone()));
        let peers = Peers::new(Arc::clone(&dialer));
        let incarnation = chunks.process();
        let data = Arc::new(DataStreams::new(dialer, incarnation.0));

        let max_level = FeatureLevel(parts.profile.feature_level);
        let machine = Arc::new(GovernmentMachine::open_up_to(Arc::clone(&kv), max_level)?);
        let own = parts.host_name.unwrap_or(parts.profile.address.into());
        // Before Raft, so that a copy does not vote under the id of its original.
        twins::check(&peers, &machine.government(), me, me, &own).await?;
        let network = Arc::new(PeerNetwork::new(peers.clone(), machine.map()));
        let groups = Groups::new(me, parts.log, network, parts.spool, parts.raft, fatal.clone());
        let state = Arc::clone(&machine);
        let group = groups.start(GroupId::CLUSTER, GroupKind::Elected, state).await?;
        if parts.founding.is_some() && !group.status().initialised {
            group.initialize(BTreeSet::from([me])).await?;
        }
        let log = ClusterLog { me, clock: Arc::new(ClusterClock::new(clock)), group, machine };
        let clock = Arc::clone(&log.clock) as Arc<dyn Clock>;

        let (governed, tiered) = (Arc::clone(&log.machine), Arc::clone(&log.machine));
        let tiering = Arc::new(Tiering::new(
            &log,
            peers.clone(),
            (chunks.fragments(), threads),
            (Arc::clone(&parts.shelves), Arc::clone(&parts.entropy)),
        ));
        let cold = ColdEnvironment {
            ledger: crate::registry::ledger(peers.clone(), log.map()),
            tiers: Arc::new(move || Arc::clone(tiered.government().tiers())),
            pieces: tiering.pieces.clone(),
        };
        let storekeeper = Arc::new(Storekeeper::new(
            me,
            Arc::clone(&chunks),
            log.map(),
            Arc::clone(&data),
            crate::storekeeper::Environment {
                threads,
                recovery: parts.recovery,
                clock: Arc::clone(&clock),
                sizing: parts.sizing,
                departures: Arc::new(move |pg, node| governed.government().departure(pg, node)),
                registry: crate::registry::at_ministers(peers.clone(), log.map()),
                cold,
            },
            Arc::new(move |reason: &str| fatal.report(reason)),
        ));
        let disk = Arc::new(DiskSpace::new(parts.disk_sets_weight));
        let client_slices = Arc::new(TimeSlices::of_current_runtime());
        let load = Arc::new(NodeMeter::new(parts.cpu));
        let context = ReplicaContext {
            cluster_log: log.clone(),
            max_level,
            me,
            incarnation: incarnation.0,
            clock,
            map: log.routing(),
            load: Arc::clone(&load),
            data: Arc::clone(&data),
            peers: peers.clone(),
            threads,
            silent_grace: parts.recovery.silent_client_grace.get(),
            compare_every: parts.recovery.compare_states_every.get(),
            leased_inodes_max: parts.leased_inodes_max,
            clerk_reads: parts.clerk_reads,
            client_slices: Arc::clone(&client_slices),
            disk: Arc::clone(&disk),
            pieces: tiering.pieces.clone(),
            repair_turn: Arc::default(),
            move_data_after: parts.recovery.move_data_after.get(),
        };
        let replicas = Arc::new(Replicas::new(context, groups.clone(), Arc::clone(&kv)));
        let usage = KnownUsage::default();
        let reporter = Arc::new(Reporter {
            log: log.clone(),
            groups: groups.clone(),
            incarnation,
            replicas: Arc::clone(&replicas),
            disk: Arc::clone(&disk),
            storekeeper: Arc::clone(&storekeeper),
            usage: usage.clone(),
            client_reports: Arc::default(),
            folder_level: Arc::default(),
            has_rejoined: false.into(),
            sizes: StateSizes::new(Arc::clone(&kv)),
            meter: load,
        });
        let calls = Arc::new(NodeCalls {
            me,
            peers: peers.clone(),
            map: log.map(),
            replicas: Arc::clone(&replicas),
            reporter,
        });
        let discovery = Arc::new(Discovery::new(log.clone(), peers.clone(), own, parts.seeds));
        let status = Arc::new(StatusSource {
            rotator: Arc::new(Rotator::new(log.clone(), Arc::clone(&calls), Arc::clone(&security))),
            contacts: Arc::new(Contacts::new(log.clone(), Arc::clone(&calls))),
            snapshot_space: Arc::default(),
            tiering: Arc::clone(&tiering),
            discovery: Arc::clone(&discovery),
            recovery: parts.recovery,
            log: log.clone(),
            failure_detector: Arc::default(),
            usage,
            calls: Arc::clone(&calls),
            balancer: Arc::new(president::Balancer::new(parts.history, threads)),
            snapshots: Arc::new(president::SnapshotManager::new(log.clone(), calls.clone(), data)),
            volumes: Arc::new(president::VolumeManager::new(log.clone(), calls.clone())),
        });
        let president = PresidentContext {
            log: log.clone(),
            calls: calls.clone(),
            failure_detector: Arc::clone(&status.failure_detector),
            balancer: Arc::clone(&status.balancer),
            volumes: Arc::clone(&status.volumes),
            snapshots: Arc::clone(&status.snapshots),
            shelves: Arc::clone(&tiering.pieces.shelves),
            entropy: parts.entropy,
            saved_bytes: Arc::clone(&tiering.saved_bytes),
            founding: parts.founding,
            recovery: parts.recovery,
        };
        let registration =
            Arc::new(Registration::new(log.clone(), peers, parts.profile, Arc::clone(&discovery)));
        let services = Arc::new(ServiceRouter::new(
            groups.clone(),
            Arc::clone(&calls),
            Arc::clone(&status),
            Arc::clone(&storekeeper),
            client_slices,
        ));

        let mut tasks = JoinSet::new();
        // A simulation has no certificates, and no pages.
        if security.identity().is_some() {
            tasks.spawn(Arc::clone(&status.contacts).run());
            tasks.spawn(Arc::clone(&status.rotator).run());
            let space = Arc::clone(&status.snapshot_space);
            tasks.spawn(space.run(log.clone(), Arc::clone(&replicas), Arc::clone(&storekeeper)));
            tasks.spawn(Arc::clone(&tiering.buckets).run(log.clone()));
            tasks.spawn(crate::cold_watch::run(Arc::clone(&status)));
            // Before the first handshake, which an earlier authority alone must not pass.
            let government = log.government();
            revocations.set(log.revoked_ids(&security));
            status.rotator.follow(&government);
        }
        tasks.spawn(
            Server::new(parts.listener, Arc::clone(&security), revocations.clone(), services).run(),
        );
        tasks.spawn(Arc::clone(&registration).run());
        tasks.spawn(Arc::clone(&discovery).follow_map());
        tasks.spawn(discovery.run());
        tasks.spawn(compare_clocks(log.clone(), Arc::clone(&calls)));
        tasks.spawn(Arc::clone(&replicas).follow_map(log.clone()));
        tasks.spawn(Arc::clone(&replicas).refill_diverged());
        let rotator = Arc::clone(&status.rotator);
        tasks.spawn(
            log.clone()
                .follow_revocations(revocations, security, move |state| rotator.follow(state)),
        );
        tasks.spawn(president::run_when_elected(Arc::new(president)));
        let logs = groups.clone();
        let bound_logs = move |free| logs.set_free_space(free);
        tasks.spawn(disk.poll(parts.device, Arc::clone(&chunks), threads, bound_logs));
        tasks.spawn(Arc::clone(&calls.reporter).measure_load(threads));
        tasks.spawn(state_compaction::run(Arc::clone(&calls.reporter), Arc::clone(&kv), threads));
        let folder_level = Arc::clone(&calls.reporter.folder_level);
        let (raise, store) = (parts.marker, Arc::clone(&chunks));
        let raise = Arc::new(move |level| {
            raise(level)?;
            // On a full disk, the next start tries again.
            if let Err(error) = store.name_cluster(cluster) {
                tracing::warn!(%error, "the store of file data cannot record its cluster");
            }
            Ok(())
        });
        tasks.spawn(folder_level.follow(log.clone(), raise, threads));
        tasks.spawn(support_masters(log.clone(), Arc::clone(&storekeeper)));
        Ok(Node {
            log,
            groups,
            calls,
            replicas,
            storekeeper,
            registration,
            status,
            kv,
            chunks,
            threads,
            tasks,
        })
    }

    /// Returns the node's status.
    pub fn status(&self) -> NodeStatus {
        let replicas = self.replicas.all();
        let raft = self.log.group.status();
        NodeStatus {
            node: self.log.me,
            president: raft.is_leader,
            known_president: self.log.live_president(),
            registered: self.registration.is_registered(),
            ministries: replicas.iter().map(|replica| (replica.id(), replica.serves())).collect(),
        }
    }

    /// Returns what the node knows about the cluster, for its status page.
    pub fn view(&self) -> NodeView {
        NodeView::of(&self.status)
    }

    /// Returns an answer for each probe. The newest changes may be missing. Cancel safe.
    pub fn probe(&self, probes: Vec<Probe>) -> BoxFuture<'_, Vec<Probed>> {
        self.calls.probe(probes).boxed()
    }

    /// Returns whether the cluster is founded, so that the authority's key needs no other copy.
    pub fn is_founded(&self) -> bool {
        self.log.government().is_founded()
    }

    /// Returns the government, as far as this node has applied the cluster log.
    pub fn government(&self) -> Arc<Government> {
        self.log.government()
    }

    /// Logs an order that no policy or operator has asked for, if this node is president. For simulations.
    pub fn order(&self, order: Order, reason: String) -> BoxFuture<'static, Option<OrderReply>> {
        let ordered = self.log.order(order, reason);
        Box::pin(async move { ordered.await.ok() })
    }

    /// Returns the addresses of the other nodes, to save as seeds. Empty while the saved ones may be newer.
    pub fn seeds(&self) -> BTreeSet<Address> {
        let is_current = self.log.hears_president() && self.registration.is_registered();
        let all = self.calls.peers.dialer().book().all().into_iter();
        all.filter(|(node, _)| is_current && *node != self.log.me)
            .map(|(_, address)| address)
            .collect()
    }

    /// Subscribes to the cluster map.
    pub fn map(&self) -> watch::Receiver<Arc<ministry_types::government::ClusterMap>> {
        self.log.map()
    }

    /// Subscribes to the cluster map with its migrations and added clerks.
    pub fn routing(&self) -> watch::Receiver<Arc<Routing>> {
        self.log.routing()
    }

    /// Returns the node's load. `None`: it has just started.
    pub fn load(&self) -> Option<NodeLoad> {
        self.calls.reporter.load()
    }

    /// See [`Groups::reverted_members`].
    pub fn reverted_members(&self) -> BTreeMap<NodeId, std::time::Duration> {
        self.groups.reverted_members()
    }

    /// Sets whether the data folder still has the damaged stores of an earlier identity, for `doctor`.
    pub fn set_rejoined(&self, has_rejoined: bool) {
        self.calls.reporter.has_rejoined.store(has_rejoined, std::sync::atomic::Ordering::Relaxed);
    }

    /// Waits for a disk failure and returns the reason. The program must then end.
    pub async fn failed(&self) -> String {
        self.groups.fatal().wait().await
    }

    /// Waits until the cluster refuses this node for good, and returns the reason.
    pub async fn refused(&self) -> String {
        // Lost nodes that return after a revival could be a majority among themselves.
        let revoked_in_office = async {
            let reason = self.calls.peers.dialer().until_revoked().await;
            self.log.government().why_needed(self.log.me).map(|_| reason)
        };
        tokio::select! {
            biased;
            reason = self.registration.refused() => reason,
            Some(reason) = revoked_in_office => reason,
        }
    }

    /// Shuts the node down: stops its services and groups, then flushes the state.
    pub async fn shut_down(mut self) {
        self.replicas.close();
        self.tasks.shutdown().await;
        // First, so that others can be elected. A slow disk for file data must not delay that.
        self.replicas.clear();
        self.groups.shutdown().await;
        let kv = Arc::clone(&self.kv);
        let flushed = self.threads.call(move || {
            if let Err(error) = kv.flush() {
                tracing::error!(%error, "the state could not be flushed");
            }
        });
        let _done_or_panicked = flushed.await.is_some();
        self.storekeeper.stop().await;
        let chunks = Arc::clone(&self.chunks);
        let closed = self.threads.call(move || {
            if let Err(error) = chunks.close() {
                tracing::error!(%error, "the chunk store could not be closed cleanly");
            }
        });
        let _done_or_panicked = closed.await.is_some();
    }
}

/// Lets the storekeeper support masters when this node has applied its log again.
async fn support_masters(log: ClusterLog, storekeeper: Arc<Storekeeper>) {
    log.group.replayed().await;
    storekeeper.map_is_current();
}

#[cfg(test)]
mod tests;
