//! Several storekeepers in one process, with disks in memory and an unreliable network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::{Environment, Registered as Logged};
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::data_path::DataPath;
use ministry_roles_government::{Government, Order, OrderReply, Proposal};
use ministry_roles_node::president::{
    LastCheckup, LastReport, LastReports, View, ended_processes, group_members, replicas,
};
use ministry_storage::{ChunkStore, ChunkStoreOptions, HOLE_DIGEST, MemoryDisk};
use ministry_transport::BoxedStream;
use ministry_transport::data_stream::router::DataRouter;
use ministry_transport::data_stream::{DataConnector, DataStreams};
use ministry_types::format::FeatureLevel;
use ministry_types::government::{ClusterMap, NodeCondition, NodeProfile};
use ministry_types::placement::{GroupChange, PlacementGroup};
use ministry_types::settings::RecoverySettings;
use ministry_types::stores::StoreHistory;
use ministry_types::{
    ClientId, ClusterId, Incarnation, InodeId, LogIndex, NodeId, ObjectId, PgId, ShardId, Timestamp,
};
use ministry_wire::checkup::Checkup;
use ministry_wire::hello::{PeerIdentity, Subject};
use ministry_wire::node::{DiskReport, NodeReport};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::super::serve::memory::MemoryBounds;
use super::super::{FatalHook, Storekeeper, Threads};
use super::slow_disk::{Gate, SlowDisk};

pub(super) const CLUSTER: ClusterId = ClusterId([9; 16]);
const GROUPS: u32 = 8;

/// A wall clock that stands still.
pub(super) struct FixedClock(pub Timestamp);

impl ministry_roles_common::clock::Clock for FixedClock {
    fn now(&self) -> Timestamp {
        self.0
    }
}

pub(super) fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, number], 7000))
}

#[derive(Default, Clone, Copy)]
pub(super) enum Latency {
    #[default]
    None,
    Each(Duration),
    /// Each connection has a latency of its own up to this.
    UpTo(Duration),
}

/// A network with latency whose connections can be broken.
#[derive(Default)]
pub(super) struct Network {
    pub(super) nodes: Mutex<BTreeMap<NodeId, Arc<Storekeeper>>>,
    pipes: Mutex<Vec<Pipe>>,
    pub(super) breaks: AtomicU64,
    /// Nodes that do not reach each other.
    cuts: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// Latency from sender to receiver for new connections.
    latency: Mutex<Latency>,
    opened: AtomicU64,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// One connection. When it breaks, the sender notices at once, but the receiver still gets data in
/// flight.
struct Pipe {
    from: Option<NodeId>,
    to: NodeId,
    ends: Vec<JoinHandle<()>>,
}

impl Network {
    pub(super) fn set_latency(&self, latency: Latency) {
        *self.latency.lock() = latency;
    }

    /// Breaks all connections, or those to one node.
    pub(super) fn break_connections(&self, to: Option<NodeId>) {
        self.pipes.lock().retain(|pipe| {
            let hit = to.is_none_or(|to| pipe.to == to);
            if hit {
                self.breaks.fetch_add(1, Ordering::Relaxed);
                pipe.ends.iter().for_each(JoinHandle::abort);
            }
            !hit
        });
    }

    /// Cuts two nodes from each other. Clients still reach both.
    pub(super) fn cut(&self, one: NodeId, other: NodeId) {
        self.cuts.lock().extend([(one, other), (other, one)]);
        self.pipes.lock().retain(|pipe| {
            let is_cut = [(Some(one), other), (Some(other), one)].contains(&(pipe.from, pipe.to));
            if is_cut {
                pipe.ends.iter().for_each(JoinHandle::abort);
            }
            !is_cut
        });
    }

    /// Ends all cuts.
    pub(super) fn heal(&self) {
        self.cuts.lock().clear();
    }

    fn open(&self, to: NodeId, peer: PeerIdentity) -> Result<BoxedStream, String> {
        if peer.node().is_some_and(|from| self.cuts.lock().contains(&(from, to))) {
            return Err("there is no route".to_owned());
        }
        let Some(keeper) = self.nodes.lock().get(&to).cloned() else {
            return Err("it is down".to_owned());
        };
        let (near, near_pipe) = tokio::io::duplex(1 << 20);
        let (far_pipe, far) = tokio::io::duplex(1 << 20);
        let share = self.opened.fetch_add(1, Ordering::Relaxed) * 7 % 10;
        let latency = match *self.latency.lock() {
            Latency::None => Duration::ZERO,
            Latency::Each(latency) => latency,
            Latency::UpTo(most) => most * share as u32 / 10,
        };
        let ends = self.connect_ends(near_pipe, far_pipe, latency);
        self.pipes.lock().push(Pipe { from: peer.node(), to, ends });
        let serving =
            tokio::spawn(
                async move { keeper.serve(peer, None, Arc::default(), Box::new(far)).await },
            );
        self.tasks.lock().push(serving);
        Ok(Box::new(near))
    }

    /// Opens a direct connection without latency.
    pub(super) fn connect(&self, to: NodeId, peer: PeerIdentity) -> DuplexStream {
        let keeper = Arc::clone(&self.nodes.lock()[&to]);
        let (near, far) = tokio::io::duplex(64 << 10);
        let serving =
            tokio::spawn(
                async move { keeper.serve(peer, None, Arc::default(), Box::new(far)).await },
            );
        self.tasks.lock().push(serving);
        near
    }

    fn connect_ends(
        &self,
        near: DuplexStream,
        far: DuplexStream,
        latency: Duration,
    ) -> Vec<JoinHandle<()>> {
        let (mut near_reader, mut near_writer) = tokio::io::split(near);
        let (mut far_reader, mut far_writer) = tokio::io::split(far);
        let (sender, mut on_its_way) = mpsc::channel::<(Instant, Vec<u8>)>(4096);
        let taking = tokio::spawn(async move {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(count @ 1..) = near_reader.read(&mut buffer).await {
                let arrival = Instant::now() + latency;
                if sender.send((arrival, buffer[..count].to_vec())).await.is_err() {
                    return;
                }
            }
        });
        // Not broken with the connection, so that data in flight arrives late.
        let delivering = tokio::spawn(async move {
            while let Some((arrival, bytes)) = on_its_way.recv().await {
                tokio::time::sleep_until(arrival).await;
                if far_writer.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
        let returning = tokio::spawn(async move {
            let _ = tokio::io::copy(&mut far_reader, &mut near_writer).await;
        });
        self.tasks.lock().push(delivering);
        vec![taking, returning]
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(JoinHandle::abort);
    }
}

/// The network as one process sees it.
struct Dial {
    network: Arc<Network>,
    me: PeerIdentity,
}

impl DataConnector for Dial {
    fn connect(&self, to: NodeId, _: SocketAddr) -> BoxFuture<'_, Result<BoxedStream, String>> {
        async move { self.network.open(to, self.me) }.boxed()
    }
}

pub(super) struct Cluster {
    /// For the nodes that start from now on.
    pub(super) environment: Environment,
    pub(super) network: Arc<Network>,
    pub(super) map: watch::Sender<Arc<ClusterMap>>,
    pub(super) disks: BTreeMap<NodeId, MemoryDisk>,
    /// Gates that can block the calls for some files of a disk.
    pub(super) gates: BTreeMap<NodeId, Arc<Gate>>,
    memory: MemoryBounds,
    pub(super) stores: BTreeMap<NodeId, Arc<ChunkStore>>,
    pub(super) fatal: Arc<Mutex<Vec<NodeId>>>,
    incarnations: AtomicU64,
    pub(super) president: Arc<President>,
    /// What the ministries answer about a file or a shadow. By default it exists, and was never truncated.
    pub(super) files: Arc<Mutex<BTreeMap<InodeId, Option<Logged>>>>,
}

impl Cluster {
    /// Creates `count` nodes. Group *n* has three consecutive nodes starting at *n*, the first as
    /// master. Nobody changes the groups, unless [`President::govern`] runs.
    pub(super) fn new(count: u8) -> Cluster {
        Cluster::with_memory(count, MemoryBounds::default())
    }

    pub(super) fn with_memory(count: u8, memory: MemoryBounds) -> Cluster {
        Cluster::with(count, memory, RecoverySettings::default())
    }

    pub(super) fn with(count: u8, memory: MemoryBounds, recovery: RecoverySettings) -> Cluster {
        let president = Arc::new(President::new(count));
        let knowing = Arc::clone(&president);
        let files = Arc::<Mutex<BTreeMap<InodeId, Option<Logged>>>>::default();
        let logged = Arc::clone(&files);
        let mut cluster = Cluster {
            environment: Environment {
                sizing: Default::default(),
                threads: Threads::Blocking,
                recovery,
                clock: Arc::new(FixedClock(Timestamp(0))),
                departures: Arc::new(move |pg, node| knowing.government.lock().departure(pg, node)),
                registry: Arc::new(move |inode| {
                    let found = logged.lock().get(&inode).cloned();
                    std::future::ready(found.unwrap_or(Some(Logged::Exists(Vec::new())))).boxed()
                }),
                cold: crate::ColdEnvironment {
                    ledger: Arc::new(|_| std::future::ready(None).boxed()),
                    tiers: Arc::new(Arc::default),
                    pieces: ministry_cold::Pieces::of_buckets(ministry_cold::no_shelves()),
                },
            },
            network: Arc::new(Network::default()),
            map: watch::Sender::new(Arc::default()),
            disks: (1..=count).map(|number| (node(number), MemoryDisk::default())).collect(),
            gates: (1..=count).map(|number| (node(number), Arc::default())).collect(),
            memory,
            stores: BTreeMap::new(),
            fatal: Arc::default(),
            incarnations: AtomicU64::new(1),
            president,
            files,
        };
        for number in 1..=count {
            cluster.launch(node(number));
        }
        let group = |pg: u32| {
            let member = |i: u32| {
                let id = node((pg + i) as u8 % count + 1);
                (id, cluster.president.incarnation(id))
            };
            (0..3).map(member).collect()
        };
        cluster.president.give(Order::SetPlacement { groups: (0..GROUPS).map(group).collect() });
        cluster.publish();
        cluster
    }

    /// Sets what the ministries answer about a file or a shadow.
    pub(super) fn register(&self, inode: InodeId, logged: Logged) {
        self.files.lock().insert(inode, Some(logged));
    }

    /// Records whether a node answers.
    pub(super) fn declare(&self, node: NodeId, condition: NodeCondition) {
        self.president.give(Order::SetNodeCondition { node, condition });
        self.publish();
    }

    /// Sends the president's map to all.
    fn publish(&self) {
        self.map.send_replace(Arc::new(self.president.map()));
    }

    /// Starts a node. If the president does not govern, its data counts as complete.
    pub(super) fn start(&mut self, id: NodeId) {
        self.launch(id);
        if !self.president.is_governing() {
            self.president.trust(id);
            self.publish();
        }
    }

    /// Restarts a node that learns of no later change. Its data counts as complete.
    pub(super) fn restart_without_news(&mut self, id: NodeId) -> watch::Sender<Arc<ClusterMap>> {
        self.kill(id);
        let own = watch::Sender::new(Arc::default());
        self.launch_with(id, own.subscribe());
        self.president.trust(id);
        self.publish();
        own.send_replace(Arc::clone(&self.map.borrow()));
        own
    }

    /// Orders a change of one group.
    pub(super) fn order(&self, pg: u32, master: NodeId, in_sync: &[NodeId]) {
        let group = self.map.borrow().pgs.groups[pg as usize].clone();
        let in_sync = in_sync.iter().map(|node| (*node, self.incarnation(*node))).collect();
        let (members, from) = (group.members, group.epoch);
        let change = GroupChange { pg: PgId(pg), from, members, master, in_sync };
        self.give(Order::ChangeGroups { changes: vec![change], losses: Default::default() });
    }

    /// Gives an order that changes groups, and sends the map to all.
    pub(super) fn give(&self, order: Order) {
        let reply = self.president.give(order);
        assert!(matches!(reply, OrderReply::Epoch(_)), "{reply:?}");
        self.publish();
    }

    /// Splits a group. Returns the number of its upper half.
    pub(super) fn split(&self, pg: u32) -> u32 {
        let map = self.president.map();
        let groups = vec![(PgId(pg), map.pgs.groups[pg as usize].epoch)];
        let reply = self.president.give(Order::SplitGroups { groups });
        assert!(matches!(reply, OrderReply::Epoch(_)), "{reply:?}");
        self.publish();
        map.pgs.groups.len() as u32
    }

    /// From now on, the map changes as often as in a migration, and a node is two versions behind.
    pub(super) fn restart_lagging(&mut self, id: NodeId) {
        let own = self.restart_without_news(id);
        let (president, map) = (Arc::clone(&self.president), self.map.clone());
        let mut delayed = VecDeque::from(vec![Arc::clone(&map.borrow()); 2]);
        self.network.tasks.lock().push(tokio::spawn(async move {
            for client in 0..u128::MAX {
                let identity = ClientId(client.to_be_bytes());
                president.give(Order::Revoke { identity: identity.to_string() });
                map.send_replace(Arc::new(president.map()));
                delayed.push_back(Arc::clone(&map.borrow()));
                own.send_replace(delayed.pop_front().unwrap());
                sleep(Duration::from_millis(20)).await;
            }
        }));
    }

    /// Kills a node, and declares it lost for good.
    pub(super) fn lose(&mut self, id: NodeId) {
        self.kill(id);
        self.president.give(Order::Revoke { identity: id.to_string() });
    }

    /// Starts a node, and leaves the groups as they are.
    pub(super) fn launch(&mut self, id: NodeId) {
        self.launch_with(id, self.map.subscribe());
    }

    fn launch_with(&mut self, id: NodeId, map: watch::Receiver<Arc<ClusterMap>>) {
        let gate = Arc::clone(&self.gates[&id]);
        let disk = SlowDisk { disk: self.disks[&id].clone(), gate };
        let streams = self.streams(Subject::Node(id));
        let process = Incarnation(streams.incarnation());
        let options = ChunkStoreOptions { open_objects_max: 64, process };
        let store = Arc::new(ChunkStore::open(Arc::new(disk), options).unwrap());
        self.stores.insert(id, Arc::clone(&store));
        let fatal = Arc::clone(&self.fatal);
        let hook: FatalHook = Arc::new(move |_| fatal.lock().push(id));
        self.president.register(id, address(id.0[0]), streams.incarnation());
        let environment = self.environment.clone();
        let Environment { threads, recovery, clock, .. } = environment.clone();
        let local = crate::Local::new(store, (threads, environment.sizing), recovery, clock, hook);
        let keeper = Storekeeper::with_memory(id, local, map, streams, environment, self.memory);
        // Every node gets the newest map at once.
        keeper.map_is_current();
        self.network.nodes.lock().insert(id, Arc::new(keeper));
    }

    /// Lets the president change the groups until the cluster is dropped.
    pub(super) fn govern(&self) {
        self.president.is_governing.store(true, Ordering::Relaxed);
        let (president, network) = (Arc::clone(&self.president), Arc::clone(&self.network));
        let map = self.map.clone();
        let governing = tokio::spawn(async move {
            loop {
                if president.is_governing() && president.decide(&network.nodes.lock()) {
                    map.send_replace(Arc::new(president.map()));
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        self.network.tasks.lock().push(governing);
    }

    /// Lets the president decide nothing until the next [`Cluster::govern`].
    pub(super) fn suspend_president(&self) {
        self.president.is_governing.store(false, Ordering::Relaxed);
    }

    /// Kills the process of a node: its memory is lost, its disk remains.
    pub(super) fn kill(&mut self, id: NodeId) {
        self.network.nodes.lock().remove(&id);
        self.network.break_connections(Some(id));
        self.stores.remove(&id);
    }

    pub(super) fn incarnation(&self, id: NodeId) -> Incarnation {
        self.president.incarnation(id)
    }

    /// Checks that all members of all groups have the same data, holes and truncations.
    pub(super) fn assert_members_equal(&self) {
        let map = Arc::clone(&self.map.borrow());
        let mut objects = BTreeSet::new();
        for store in self.stores.values() {
            let mut folder = Some(0);
            while let Some(listed) = folder.and_then(|from| store.list(from, |_| true).unwrap()) {
                folder = listed.folder.checked_add(1);
                objects.extend(listed.objects);
            }
        }
        for object in objects {
            let state = |id: &NodeId| {
                let store = &self.stores[id];
                let known = match store.describe(object) {
                    Ok(known) => known,
                    Err(error) => return Err(error),
                };
                let blocks = known.map_or(0, |known| known.end.div_ceil(4096));
                let mut digests = Vec::new();
                for first in (0..blocks).step_by(256) {
                    digests.extend(store.digests(object, first..(first + 256).min(blocks))?);
                }
                while digests.last() == Some(&HOLE_DIGEST) {
                    digests.pop();
                }
                Ok((known.map_or(0, |known| known.truncate_sequence), digests))
            };
            let group = map.pgs.get(map.pools.group_of(object)).unwrap();
            let states: Vec<_> = group.members.iter().map(state).collect();
            let short: Vec<String> = states
                .iter()
                .map(|state| match state {
                    Ok((sequence, digests)) => {
                        format!("truncated {sequence}, {} blocks", digests.len())
                    }
                    Err(error) => error.to_string(),
                })
                .collect();
            let is_equal = states.windows(2).all(|pair| pair[0] == pair[1]);
            assert!(is_equal, "{object} differs: {short:?} at {:?}", group.members);
        }
    }

    /// Drains these nodes, and waits until all groups lie on others.
    pub(super) async fn drain(&self, nodes: &[NodeId]) {
        for node in nodes {
            self.president.give(Order::SetNodeDraining { node: *node, draining: true });
        }
        let is_moved = |map: &Arc<ClusterMap>| {
            map.pgs.groups.iter().all(|group| {
                group.is_whole()
                    && group.members.len() == 3
                    && !nodes.iter().any(|node| group.members.contains(node))
            })
        };
        let mut map = self.map.subscribe();
        let moved = timeout(Duration::from_secs(60), map.wait_for(is_moved)).await;
        assert!(moved.is_ok(), "not moved: {:?}", self.map.borrow().pgs);
    }

    /// Waits until all members of all groups are in sync.
    pub(super) async fn until_whole(&self) {
        let is_whole = |map: &Arc<ClusterMap>| map.pgs.groups.iter().all(PlacementGroup::is_whole);
        let mut map = self.map.subscribe();
        let whole = timeout(Duration::from_secs(30), map.wait_for(is_whole)).await;
        assert!(whole.is_ok(), "not whole: {:?}", self.map.borrow().pgs);
    }

    pub(super) fn streams(&self, subject: Subject) -> Arc<DataStreams> {
        let me = PeerIdentity { cluster: CLUSTER, subject };
        let dial = Dial { network: Arc::clone(&self.network), me };
        let incarnation = self.incarnations.fetch_add(1, Ordering::Relaxed);
        Arc::new(DataStreams::new(Arc::new(dial), incarnation))
    }

    pub(super) fn client(&self, number: u8) -> DataPath {
        DataPath::new(self.router(Subject::Client(ClientId([number; 16]))))
    }

    pub(super) fn router(&self, subject: Subject) -> DataRouter {
        self.router_with(subject, self.map.subscribe())
    }

    pub(super) fn router_with(
        &self,
        subject: Subject,
        map: watch::Receiver<Arc<ClusterMap>>,
    ) -> DataRouter {
        DataRouter::new(self.streams(subject), map, Arc::new(Notify::new()))
    }

    /// Returns an inode whose chunk 0 is in this placement group.
    pub(super) fn inode_in(&self, pg: u32) -> InodeId {
        let map = self.map.borrow();
        let of = |inode: &InodeId| map.group_of(*inode, 0) == Some(PgId(pg));
        (100..).map(InodeId).find(of).unwrap()
    }

    pub(super) fn members(&self, pg: u32) -> Vec<NodeId> {
        self.map.borrow().pgs.groups[pg as usize].members.clone()
    }

    /// Returns the bytes of an object at each member of its group.
    pub(super) fn replicas(&self, pg: u32, inode: InodeId, length: usize) -> Vec<Vec<u8>> {
        let object = ObjectId { inode, shard: ShardId(pg) };
        let read = |id: &NodeId| self.stores[id].read(object, 0, length, &[]).unwrap().data;
        self.members(pg).iter().map(|id| read(id).to_vec()).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The runtime waits for blocked calls.
        self.gates.values().for_each(|gate| gate.open());
    }
}

/// The president: the real decisions and state, without a log.
pub(super) struct President {
    government: Mutex<Government>,
    nodes: Mutex<BTreeMap<NodeId, Registered>>,
    is_governing: AtomicBool,
    /// Whether the groups move to the nodes that the hashing selects.
    pub(super) moves_groups: AtomicBool,
}

struct Registered {
    incarnation: Incarnation,
    heard: Instant,
}

impl President {
    fn new(count: u8) -> President {
        let president = President {
            government: Mutex::default(),
            nodes: Mutex::default(),
            is_governing: AtomicBool::new(false),
            moves_groups: AtomicBool::new(false),
        };
        let (authority, initial_nodes) = ("authority".to_owned(), u32::from(count));
        president.give(Order::Found { cluster: CLUSTER, authority, initial_nodes });
        president.give(Order::SetLevel { level: FeatureLevel::SUPPORTED });
        president
    }

    fn give(&self, order: Order) -> OrderReply {
        let mut government = self.government.lock();
        let index = LogIndex(government.map().version.0 + 1);
        let (reason, time) = ("test".to_owned(), Timestamp(1));
        government.apply(index, &Proposal { president: node(1), time, reason, order }).0
    }

    fn register(&self, id: NodeId, address: SocketAddr, incarnation: u64) {
        let profile = NodeProfile {
            address,
            metrics_address: None,
            failure_domain: String::new(),
            offers_metadata: false,
            storage_weight: 1.0,
            version: "test".to_owned(),
            feature_level: FeatureLevel::SUPPORTED.0,
            stores: None,
        };
        self.give(Order::Register { node: id, profile });
        let (incarnation, heard) = (Incarnation(incarnation), Instant::now());
        self.nodes.lock().insert(id, Registered { incarnation, heard });
    }

    fn incarnation(&self, id: NodeId) -> Incarnation {
        self.nodes.lock()[&id].incarnation
    }

    fn is_governing(&self) -> bool {
        self.is_governing.load(Ordering::Relaxed)
    }

    fn map(&self) -> ClusterMap {
        self.government.lock().map()
    }

    /// Takes a restarted node for one that has lost nothing.
    fn trust(&self, id: NodeId) {
        let groups = self.map().pgs.groups;
        let trusted = groups.iter().enumerate().filter(|(_, group)| group.members.contains(&id));
        let changes = trusted.map(|(pg, group)| {
            let mut in_sync = group.in_sync.clone();
            in_sync.insert(id, self.incarnation(id));
            let members = group.members.clone();
            let (pg, from, master) = (PgId(pg as u32), group.epoch, group.master);
            GroupChange { pg, from, members, master, in_sync }
        });
        self.give(Order::ChangeGroups { changes: changes.collect(), losses: Default::default() });
    }

    /// Makes the decisions that are due. Returns whether there were any.
    fn decide(&self, running: &BTreeMap<NodeId, Arc<Storekeeper>>) -> bool {
        let mut reports = LastReports::new();
        for (id, known) in self.nodes.lock().iter_mut() {
            let keeper = running.get(id);
            if keeper.is_some() {
                known.heard = Instant::now();
            }
            let report = NodeReport {
                folder_level: Default::default(),
                node: *id,
                incarnation: known.incarnation,
                cluster_applied: LogIndex(0),
                unreached: BTreeMap::new(),
                load: None,
                groups: Vec::new(),
                disk: DiskReport::default(),
                storage: keeper.map(|keeper| keeper.report()).unwrap_or_default(),
            };
            let silence = known.heard.elapsed();
            reports.insert(
                *id,
                LastReport { report: Some(report.into()), silence, checkup: Default::default() },
            );
        }
        let government = self.government.lock().clone();
        // Each node says that its store has all that its earlier processes have synced.
        let asked = Arc::new(ended_processes(&government, &reports));
        for (id, last) in &mut reports {
            let processes = asked.iter().map(|process| (*process, 0)).collect();
            let checkup = Checkup {
                incarnation: self.nodes.lock()[id].incarnation,
                health: Default::default(),
                history: StoreHistory { processes, ..Default::default() },
                state_bytes: Default::default(),
                load: Default::default(),
            };
            last.checkup = LastCheckup::Done { asked: Arc::clone(&asked), checkup: checkup.into() };
        }
        let view = View {
            in_office: Duration::MAX,
            recovery: Default::default(),
            now: Default::default(),
            confirmed_now: None,
            me: node(1),
            government: &government,
            last_reports: &reports,
            vacancies: &BTreeMap::new(),
            doubts: &Default::default(),
        };
        let decision = replicas::plan(&view).or_else(|| {
            self.moves_groups.load(Ordering::Relaxed).then(|| group_members::plan(&view)).flatten()
        });
        decision.is_some_and(|decision| matches!(self.give(decision.order), OrderReply::Epoch(_)))
    }
}
