//! Hosts in virtual time: five to seven nodes and some clients, each on its own machine.
//!
//! Every host has its own runtime with a clock that only the simulation advances. Each
//! [`World::step`] takes a millisecond: the network delivers what is due, then every host runs
//! until it is idle, in random order. A paused host does not run, and its clock jumps afterwards,
//! as for a stopped process. A crashed host loses its runtime with all tasks, and its disks lose
//! unsynced data.
//!
//! # Invariants
//!
//! The seed determines the whole run.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_raft::{Compaction, Fatal, MemoryLog, MemorySpool, NodeLog, Settings};
use ministry_roles_node::clock::Clock;
use ministry_roles_node::government::Order;
use ministry_roles_node::load::{CostModel, CpuSource};
use ministry_roles_node::node::{Node, NodeStatus};
use ministry_roles_node::storekeeper::Threads;
use ministry_roles_node::{Founding, Parts};
use ministry_storage::chunk_store::data_path;
use ministry_storage::{ChunkError, ChunkStore, ChunkStoreOptions, Disk, MemoryDisk};
use ministry_transport::{PeerIdentity, Security, Subject};
use ministry_types::format::FeatureLevel;
use ministry_types::government::{ClusterMap, NodeProfile};
use ministry_types::kv::MemoryKv;
use ministry_types::limits::{DISK_RESERVE_PART, LEASED_INODES_MAX};
use ministry_types::load::Permille;
use ministry_types::routing::Routing;
use ministry_types::settings::{RecoverySettings, Seconds};
use ministry_types::{
    ClientId, ClusterId, Incarnation, MinistryId, NodeId, ObjectId, Timestamp, TruncateMark,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt, SeedableRng};
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::task::JoinHandle;

use crate::network::{HostId, Link, Network, address};
use crate::replicas::{Replicas, WatchedKv};
use crate::right_copies::RightCopies;
use crate::tier::{self, SharedTier};
use crate::trace;

/// How long the removed open files of a silent client are kept.
pub const GRACE_SECONDS: u16 = 10;
/// Number of nodes in most scenarios, and the lowest in a random run: all five are electors, and two are idle.
pub const NODES_MIN: usize = 5;
/// A start time in 2026, for realistic timestamps.
const EPOCH_SECONDS: i64 = 1_770_000_000;
/// A small log, so that it is compacted and snapshots are sent within a short run.
const COMPACTION: Compaction =
    Compaction { entries: 300, commands: 500, keep: 150, bytes: 2 << 20 };

thread_local! {
    static NODES: Cell<usize> = const { Cell::new(0) };
}

/// Returns the number of nodes in the world of this thread.
pub fn node_count() -> usize {
    NODES.get()
}

/// The wall clock of a host.
struct HostClock {
    /// Its error in milliseconds.
    skew: AtomicI64,
}

impl Clock for HostClock {
    fn now(&self) -> Timestamp {
        let skew = self.skew.load(Ordering::Relaxed);
        let milliseconds = EPOCH_SECONDS * 1000 + trace::tick().cast_signed() + skew;
        Timestamp(milliseconds * 1_000_000)
    }
}

struct Host {
    name: String,
    runtime: Option<Runtime>,
    paused_until: u64,
    behind: u64,
    /// It never runs again, and keeps its connections.
    is_frozen: bool,
}

/// The persistent state of a node, and the node while it is running.
struct Machine {
    id: NodeId,
    log: MemoryLog,
    kv: MemoryKv,
    watched: Option<Arc<WatchedKv>>,
    spool: MemorySpool,
    disk: MemoryDisk,
    chunks: Option<Arc<ChunkStore>>,
    /// Duration of a sync of the log, while the disk is not slow.
    sync_time: Duration,
    /// Syncs of file data fail until the next crash.
    is_failing: bool,
    clock: Arc<HostClock>,
    running: Arc<Mutex<Option<Node>>>,
    fatal: Fatal,
    newest_map: u64,
    /// Names the running process.
    incarnation: Option<Incarnation>,
    /// Whether the cluster log has the authority's key, so that the founding file is removed.
    founded: bool,
    /// The level in the marker of its data folder.
    marker: Arc<Mutex<FeatureLevel>>,
}

/// The log, the state and the snapshots of a node at one moment.
pub struct LogCopy {
    id: NodeId,
    log: MemoryLog,
    kv: MemoryKv,
    spool: MemorySpool,
}

/// All hosts and the network. Node `i` is host `i`.
pub struct World {
    /// The network.
    pub network: Network,
    /// The observed states of the nodes.
    pub replicas: Replicas,
    /// The bytes of files that some disk must have.
    pub right_copies: RightCopies,
    /// The tier of cold data.
    pub tier: Arc<SharedTier>,
    /// The load that work puts on the nodes that start from now on. It takes no time.
    pub costs: CostModel,
    /// The limit of leased inodes that a fifth of these nodes have.
    pub few_leases: usize,
    /// The highest feature level of the nodes and clients that start from now on.
    pub level: FeatureLevel,
    /// They offer no higher wire version.
    pub wire_version_max: u32,
    hosts: Vec<Host>,
    machines: Vec<Machine>,
    cluster: ClusterId,
    rng: SmallRng,
    tick: u64,
    mutant: Option<Mutant>,
}

/// A deliberate bug, to check that the tests detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// One node sometimes writes a wrong value.
    Drift,
    /// Disks are empty after a crash.
    Amnesia,
    /// The workload claims syncs of files that it never requests.
    ForgetSync,
}

impl Mutant {
    /// Returns the bug with this name.
    pub fn from_name(name: &str) -> Option<Mutant> {
        match name {
            "drift" => Some(Mutant::Drift),
            "amnesia" => Some(Mutant::Amnesia),
            "forget-sync" => Some(Mutant::ForgetSync),
            _ => None,
        }
    }
}

fn security(peer: PeerIdentity, level: FeatureLevel, wire_version_max: u32) -> Arc<Security> {
    let security = Security::plain_for_simulation(peer).with_level(level);
    Arc::new(security.with_wire_version_max(wire_version_max))
}

impl World {
    /// Creates the world of a seed. Its nodes are powered off.
    pub fn new(seed: u64, nodes: usize, mutant: Option<Mutant>) -> World {
        NODES.set(nodes);
        let mut rng = SmallRng::seed_from_u64(seed);
        let network = Network::new(rng.next_u64());
        let mut cluster = ClusterId::default();
        rng.fill_bytes(&mut cluster.0);
        let mut world = World {
            network,
            replicas: Replicas::default(),
            right_copies: RightCopies::default(),
            tier: Arc::default(),
            costs: CostModel::default(),
            few_leases: 64,
            level: FeatureLevel::SUPPORTED,
            wire_version_max: u32::MAX,
            hosts: Vec::new(),
            machines: Vec::new(),
            cluster,
            rng,
            tick: 0,
            mutant,
        };
        let skewed = world.rng.random_bool(0.3);
        for number in 0..node_count() {
            world.add_host(format!("node-{number}"), true);
            let mut id = NodeId::default();
            world.rng.fill_bytes(&mut id.0);
            let sync_time = Duration::from_millis(world.rng.random_range(1..4));
            let skew = if skewed { world.rng.random_range(-3_600_000..3_600_000) } else { 0 };
            // Nodes correct large differences, so only small ones reach the times of files.
            let skew = if seed.is_multiple_of(2) { skew / 125 } else { skew };
            world.machines.push(Machine {
                id,
                log: MemoryLog::new(sync_time),
                kv: MemoryKv::default(),
                watched: None,
                spool: MemorySpool::default(),
                disk: MemoryDisk::default(),
                chunks: None,
                sync_time,
                is_failing: false,
                clock: Arc::new(HostClock { skew: AtomicI64::new(skew) }),
                running: Arc::default(),
                fatal: Fatal::new(),
                newest_map: 0,
                incarnation: None,
                founded: false,
                marker: Arc::new(Mutex::new(FeatureLevel::SERVED_MIN)),
            });
        }
        world
    }

    fn add_host(&mut self, name: String, is_node: bool) -> HostId {
        self.hosts.push(Host { name, runtime: None, paused_until: 0, behind: 0, is_frozen: false });
        self.network.add_host(is_node)
    }

    fn runtime(&mut self) -> Runtime {
        let seed = RngSeed::from_bytes(&self.rng.next_u64().to_be_bytes());
        let mut runtime = Builder::new_current_thread();
        runtime.enable_time().start_paused(true).rng_seed(seed);
        runtime.build().expect("a runtime without I/O needs nothing")
    }

    /// Sets the duration of the syncs of a node's log. `None`: the usual one.
    pub fn slow_disk(&self, number: usize, milliseconds: Option<u64>) {
        let machine = &self.machines[number];
        machine.log.set_sync_time(milliseconds.map_or(machine.sync_time, Duration::from_millis));
    }

    /// Makes the syncs of a node's file data fail, until the node crashes.
    pub fn fail_disk(&mut self, number: usize) {
        self.machines[number].is_failing = true;
        self.machines[number].disk.fail_syncs_after(0);
    }

    /// Leaves so many bytes of a node's disk for file data. `None`: the disk is huge again.
    pub fn fill_disk(&self, number: usize, room: Option<u64>) {
        let disk = &self.machines[number].disk;
        let usage = disk.usage().expect("a disk in memory knows its usage");
        let for_files = room.map(|room| usage.total - usage.available + room);
        disk.keep_reserve();
        disk.set_capacity(for_files.map(|bytes| bytes + bytes / (DISK_RESERVE_PART - 1)));
    }

    /// Allows that a node reports a fatal error, until it crashes.
    pub fn let_give_up(&mut self, number: usize) {
        self.machines[number].is_failing = true;
    }

    /// Returns whether the syncs of a node fail.
    pub fn is_failing(&self, number: usize) -> bool {
        self.machines[number].is_failing
    }

    /// Returns whether a node has reported an error after which its process must end.
    pub fn has_given_up(&self, number: usize) -> bool {
        self.machines[number].fatal.reason().is_some()
    }

    /// Moves the wall clock of a node.
    pub fn move_clock(&self, number: usize, milliseconds: i64) {
        self.machines[number].clock.skew.fetch_add(milliseconds, Ordering::Relaxed);
    }

    /// Sets the error of a node's wall clock.
    pub fn set_clock(&self, number: usize, milliseconds: i64) {
        self.machines[number].clock.skew.store(milliseconds, Ordering::Relaxed);
    }

    /// Gives a node that is powered off empty disks and a new id.
    pub fn wipe_node(&mut self, number: usize) {
        assert!(!self.is_up(number), "the node is powered off");
        let machine = &mut self.machines[number];
        self.rng.fill_bytes(&mut machine.id.0);
        machine.log = MemoryLog::new(machine.sync_time);
        machine.kv = MemoryKv::default();
        machine.spool = MemorySpool::default();
        machine.disk = MemoryDisk::default();
    }

    /// Removes the file data of a node that is powered off.
    pub fn replace_data_disk(&mut self, number: usize) {
        assert!(!self.is_up(number), "the node is powered off");
        self.machines[number].disk = MemoryDisk::default();
    }

    /// Copies the log, the state and the snapshots of a node, as they would be after a loss of power. It may be running.
    pub fn copy_log(&self, number: usize) -> LogCopy {
        let Machine { id, log, kv, spool, .. } = &self.machines[number];
        LogCopy {
            id: *id,
            log: log.synced_copy(),
            kv: kv.synced_copy(),
            spool: spool.synced_copy(),
        }
    }

    /// Puts such a copy back on a node that is powered off. The copy can be used again.
    pub fn put_back_log(&mut self, number: usize, copy: &LogCopy) {
        assert!(!self.is_up(number), "the node is powered off");
        trace::note(format_args!("{} gets an older log and state", self.hosts[number].name));
        let machine = &mut self.machines[number];
        assert_eq!(machine.id, copy.id, "the copy is of this node");
        machine.log = copy.log.synced_copy();
        machine.log.set_sync_time(machine.sync_time);
        machine.kv = copy.kv.synced_copy();
        machine.spool = copy.spool.synced_copy();
    }

    /// Returns the nodes whose logs the running nodes have seen go back.
    pub fn reverted_logs(&self) -> BTreeSet<NodeId> {
        let seen = |machine: &Machine| machine.running.lock().as_ref().map(Node::reverted_members);
        self.machines.iter().filter_map(seen).flat_map(|seen| seen.into_keys()).collect()
    }

    /// Returns the virtual time in milliseconds.
    pub fn tick(&self) -> u64 {
        self.tick
    }

    /// Advances by one millisecond.
    pub fn step(&mut self) {
        self.tick += 1;
        trace::set_tick(self.tick);
        trace::set_host("network");
        self.network.deliver(self.tick);
        let mut order: Vec<usize> = (0..self.hosts.len()).collect();
        order.shuffle(&mut self.rng);
        for number in order {
            let host = &mut self.hosts[number];
            let Some(runtime) = &host.runtime else { continue };
            // Clients that have ended have no tasks.
            if host.is_frozen || runtime.metrics().num_alive_tasks() == 0 {
                continue;
            }
            if self.tick <= host.paused_until {
                host.behind += 1;
                continue;
            }
            trace::set_host(&host.name);
            let behind = std::mem::take(&mut host.behind);
            runtime.block_on(async {
                if behind > 0 {
                    tokio::time::advance(Duration::from_millis(behind)).await;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            });
        }
        trace::set_host("world");
    }

    /// Skips some time. All clocks jump, as if all hosts had been paused.
    pub fn leap(&mut self, milliseconds: u64) {
        trace::note(format_args!("{milliseconds} ms are skipped"));
        self.tick += milliseconds;
        let running = self.hosts.iter_mut().filter(|host| host.runtime.is_some());
        running.for_each(|host| host.behind += milliseconds);
    }

    /// Starts a node.
    pub fn start_node(&mut self, number: usize) {
        let runtime = self.runtime();
        let link = self.network.start(number);
        let (incarnation, seed) = (self.rng.next_u64(), self.rng.next_u64());
        trace::set_host(&self.hosts[number].name.clone());
        trace::note(format_args!("starts as {}", self.machines[number].id.short()));
        let parts = match self.parts(number, link, incarnation, seed) {
            Ok(parts) => parts,
            Err(error) => {
                let usage = self.machines[number].disk.usage();
                return trace::breach(format_args!("a store does not open: {error}, {usage:?}"));
            }
        };
        let running = Arc::clone(&self.machines[number].running);
        runtime.spawn(async move {
            match Node::start(parts).await {
                Ok(node) => *running.lock() = Some(node),
                Err(error) => trace::breach(format_args!("a node does not start: {error}")),
            }
        });
        self.hosts[number].runtime = Some(runtime);
        trace::set_host("world");
    }

    fn parts(
        &mut self,
        number: usize,
        link: Link,
        incarnation: u64,
        seed: u64,
    ) -> Result<Parts, ChunkError> {
        let cluster = self.cluster;
        let name = self.hosts[number].name.clone();
        let replicas = self.replicas.clone();
        let machine = &mut self.machines[number];
        let drifts = number == 1 && self.mutant == Some(Mutant::Drift);
        let kv = Arc::new(WatchedKv::new(name.clone(), machine.kv.clone(), replicas, drifts));
        machine.watched = Some(Arc::clone(&kv));
        machine.fatal = Fatal::new();
        machine.newest_map = 0;
        machine.incarnation = Some(Incarnation(incarnation));
        let disk = self.right_copies.watch(number, &machine.disk);
        let chunks = ChunkStore::open(disk, ChunkStoreOptions::new(Incarnation(incarnation)));
        let chunks = Arc::new(chunks?);
        machine.chunks = Some(Arc::clone(&chunks));
        let mut recovery = RecoverySettings {
            compare_states_every: Seconds(2),
            silent_client_grace: Seconds(GRACE_SECONDS.into()),
            ..Default::default()
        };
        if node_count() > NODES_MIN {
            // The processes differ, so most new presidents change the electors.
            recovery.electors = [3, 5, 7][seed as usize % 3];
        }
        let peer = PeerIdentity { cluster, subject: Subject::Node(machine.id) };
        let profile = NodeProfile {
            address: address(number),
            metrics_address: None,
            failure_domain: format!("rack-{number}"),
            offers_metadata: true,
            storage_weight: 1.0,
            version: "simulated".to_owned(),
            feature_level: self.level.0,
            stores: None,
        };
        let founding = (number == 0 && !machine.founded).then(|| Founding {
            cluster,
            authority: "no certificates in here".to_owned(),
            initial_nodes: node_count() as u32,
        });
        let marker = Arc::clone(&machine.marker);
        assert!(*marker.lock() <= self.level, "the program would refuse the data folder");
        Ok(Parts {
            me: machine.id,
            profile,
            security: security(peer, self.level, self.wire_version_max),
            connector: Arc::new(link.clone()),
            listener: Box::new(link.listen()),
            clock: Arc::clone(&machine.clock) as Arc<dyn Clock>,
            kv,
            log: NodeLog::Memory(machine.log.clone()),
            spool: Arc::new(machine.spool.clone()),
            chunks,
            shelves: self.tier.shelves(),
            entropy: tier::entropy(seed),
            threads: Threads::InPlace,
            raft: Settings { compaction: COMPACTION, ..Settings::simulation(seed) },
            recovery,
            sizing: Default::default(),
            // So that some ministers evict leases.
            leased_inodes_max: if seed.is_multiple_of(5) {
                self.few_leases
            } else {
                LEASED_INODES_MAX
            },
            founding,
            seeds: (0..node_count())
                .filter(|other| *other != number)
                .map(|other| address(other).into())
                .collect(),
            host_name: None,
            device: name,
            clerk_reads: true,
            // A simulated disk fills up by getting smaller.
            disk_sets_weight: false,
            cpu: CpuSource::Modelled(self.costs),
            history: Arc::new(MemoryDisk::default()),
            fatal: machine.fatal.clone(),
            marker: Arc::new(move |level| {
                *marker.lock() = level;
                Ok(())
            }),
        })
    }

    /// Crashes a node. It loses power or, with `announced`, its process is killed and its kernel
    /// closes the connections. In both cases the disks keep only synced data.
    pub fn crash_node(&mut self, number: usize, announced: bool) {
        trace::note(format_args!("{} crashes, announced: {announced}", self.hosts[number].name));
        self.network.crash(number, announced);
        let host = &mut self.hosts[number];
        (host.paused_until, host.behind) = (0, 0);
        trace::set_host(&host.name);
        let Some(runtime) = host.runtime.take() else { return };
        let machine = &mut self.machines[number];
        {
            let _context = runtime.enter();
            drop(machine.running.lock().take());
        }
        drop(runtime);
        machine.running = Arc::default();
        machine.watched = None;
        machine.chunks = None;
        machine.incarnation = None;
        machine.is_failing = false;
        machine.fatal = Fatal::new();
        machine.log.crash();
        machine.kv.crash();
        machine.disk.crash(Some(self.rng.next_u64()));
        self.right_copies.check_all("a loss of power");
        if self.mutant == Some(Mutant::Amnesia) {
            machine.log = MemoryLog::new(Duration::from_millis(1));
            machine.kv = MemoryKv::default();
        }
        trace::set_host("world");
    }

    /// Ends a client without a word to the cluster. With `announced`, its kernel closes the connections.
    pub fn crash_client(&mut self, host: HostId, announced: bool) {
        trace::note(format_args!("{} crashes, announced: {announced}", self.hosts[host].name));
        self.network.crash(host, announced);
        self.hosts[host].runtime = None;
    }

    /// Begins to stop a node in order. When the flag is set, [`World::crash_node`] must end its process.
    pub fn shut_down(&mut self, number: usize) -> Arc<AtomicBool> {
        trace::note(format_args!("{} stops in order", self.hosts[number].name));
        let (running, has_ended) =
            (Arc::clone(&self.machines[number].running), Arc::<AtomicBool>::default());
        let flag = Arc::clone(&has_ended);
        self.hosts[number].runtime.as_ref().expect("the node is up").spawn(async move {
            // It may still be starting.
            while running.lock().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let node = running.lock().take().expect("it was waited for");
            node.shut_down().await;
            flag.store(true, Ordering::Relaxed);
        });
        has_ended
    }

    /// Pauses a host (node or client).
    pub fn pause(&mut self, host: HostId, milliseconds: u64) {
        trace::note(format_args!("{} is paused for {milliseconds} ms", self.hosts[host].name));
        let until = &mut self.hosts[host].paused_until;
        *until = (self.tick + milliseconds).max(*until);
    }

    /// Stops a client for the rest of the run. Its connections stay open.
    pub fn freeze(&mut self, host: HostId) {
        trace::note(format_args!("{} is stopped", self.hosts[host].name));
        self.hosts[host].is_frozen = true;
    }

    /// Returns whether the node is powered on.
    pub fn is_up(&self, number: usize) -> bool {
        self.hosts[number].runtime.is_some()
    }

    /// Returns whether the host is powered on and not paused.
    pub fn runs(&self, host: HostId) -> bool {
        let host = &self.hosts[host];
        host.runtime.is_some() && host.paused_until < self.tick
    }

    /// Resumes all paused hosts.
    pub fn end_pauses(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.paused_until = 0);
    }

    /// Adds a host that runs `program` with its network interface, its identity and a random number
    /// generator.
    pub fn start_client<F>(
        &mut self,
        name: &str,
        program: impl FnOnce(Link, Arc<Security>, SmallRng) -> F,
    ) -> HostId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_guest(name, Subject::Client, program)
    }

    /// As [`World::start_client`], with another type of certificate.
    pub fn start_guest<F>(
        &mut self,
        name: &str,
        subject: impl FnOnce(ClientId) -> Subject,
        program: impl FnOnce(Link, Arc<Security>, SmallRng) -> F,
    ) -> HostId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let number = self.add_host(name.to_owned(), false);
        let runtime = self.runtime();
        let link = self.network.start(number);
        let mut id = ClientId::default();
        self.rng.fill_bytes(&mut id.0);
        let peer = PeerIdentity { cluster: self.cluster, subject: subject(id) };
        let security = security(peer, self.level, self.wire_version_max);
        let rng = SmallRng::seed_from_u64(self.rng.next_u64());
        // Boxed, or tokio's tasks would be compiled again for each program.
        let program: BoxFuture<'static, ()> = Box::pin(program(link, security, rng));
        runtime.spawn(program);
        self.hosts[number].runtime = Some(runtime);
        number
    }

    /// Adds a task to a host.
    pub fn spawn(&self, host: HostId, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        self.hosts[host].runtime.as_ref().expect("the host is up").spawn(task)
    }

    /// Returns the status of a node, or `None` if it is not running.
    pub fn status(&self, number: usize) -> Option<NodeStatus> {
        self.machines[number].running.lock().as_ref().map(Node::status)
    }

    /// Lets each node that takes itself for the president log an order.
    pub fn order(&self, order: &Order) {
        for (machine, host) in self.machines.iter().zip(&self.hosts) {
            if let (Some(node), Some(runtime)) = (&*machine.running.lock(), &host.runtime)
                && node.status().president
            {
                let _inside = runtime.enter();
                runtime.spawn(node.order(order.clone(), "the simulation asked for it".to_owned()));
            }
        }
    }

    /// The cluster map as a node knows it.
    pub fn map(&self, number: usize) -> Option<Arc<ClusterMap>> {
        let running = self.machines[number].running.lock();
        running.as_ref().map(|node| node.map().borrow().clone())
    }

    /// Returns the newest cluster map that a running node has.
    pub fn newest_map(&self) -> Option<Arc<ClusterMap>> {
        (0..node_count()).filter_map(|node| self.map(node)).max_by_key(|map| map.version)
    }

    /// Returns the decisions of the cluster log as a node knows them.
    pub fn routing(&self, number: usize) -> Option<Arc<Routing>> {
        let running = self.machines[number].running.lock();
        running.as_ref().map(|node| node.routing().borrow().clone())
    }

    /// Returns the utilization that a node has measured last.
    pub fn utilization(&self, number: usize) -> Option<Permille> {
        Some(self.machines[number].running.lock().as_ref()?.load()?.utilization)
    }

    /// Records that a node is no longer in a ministry.
    pub fn record_departure(&self, node: NodeId, ministry: MinistryId) {
        if let Some(number) = self.number(node) {
            self.replicas.record_departure(&self.hosts[number].name, ministry.0);
        }
    }

    /// Returns whether a node has a replica, records or a log of a ministry.
    pub fn has_ministry(&self, number: usize, ministry: MinistryId) -> bool {
        self.status(number).is_some_and(|status| status.ministries.contains_key(&ministry))
            || self.state(number).is_some_and(|state| state.has_records(ministry.0))
            || self.machines[number].log.groups().iter().any(|group| group.0 == ministry.0)
    }

    /// Returns the disk with the file data of a node.
    pub fn disk(&self, number: usize) -> &MemoryDisk {
        &self.machines[number].disk
    }

    /// Returns the state store of a running node.
    pub fn state(&self, number: usize) -> Option<&Arc<WatchedKv>> {
        self.machines[number].watched.as_ref()
    }

    /// Returns the store of a running node.
    pub fn chunks(&self, number: usize) -> &ChunkStore {
        self.machines[number].chunks.as_ref().expect("the node is running")
    }

    /// Returns the bytes of a file on the disk of a running node, with these truncations.
    pub fn stored(
        &self,
        number: usize,
        object: ObjectId,
        bytes: std::ops::Range<u64>,
        truncates: &[TruncateMark],
    ) -> Result<Bytes, ChunkError> {
        let chunks = self.machines[number].chunks.as_ref().expect("the node is running");
        chunks
            .read(object, bytes.start, (bytes.end - bytes.start) as usize, truncates)
            .map(|out| out.data)
    }

    /// As [`World::stored`], whatever truncations the object has had.
    pub fn stored_as_is(
        &self,
        number: usize,
        object: ObjectId,
        bytes: std::ops::Range<u64>,
    ) -> Result<Bytes, ChunkError> {
        let chunks = self.machines[number].chunks.as_ref().expect("the node is running");
        Ok(chunks.read_as_is(object, bytes.start, (bytes.end - bytes.start) as usize)?.data)
    }

    /// As [`World::stored`], as another process would find them. Changes nothing.
    pub fn stored_now(
        &self,
        number: usize,
        object: ObjectId,
        bytes: std::ops::Range<u64>,
        truncates: &[TruncateMark],
    ) -> Result<Bytes, ChunkError> {
        let (disk, stem) = (MemoryDisk::default(), data_path(object).replace(".data", "."));
        // Without the intent log, so that no checksum is recomputed.
        disk.put_back(self.disk(number), |path| path.starts_with(&stem) || stem.starts_with(path));
        let chunks = ChunkStore::open(Arc::new(disk), ChunkStoreOptions::new(Incarnation(1)))?;
        Ok(chunks.read(object, bytes.start, (bytes.end - bytes.start) as usize, truncates)?.data)
    }

    /// Returns the objects that have files on the disk of a running node.
    pub fn objects(&self, number: usize) -> Vec<ObjectId> {
        let chunks = self.machines[number].chunks.as_ref().expect("the node is running");
        let (mut found, mut folder) = (Vec::new(), Some(0));
        while let Some(Ok(Some(listed))) = folder.map(|from| chunks.list(from, |_| true)) {
            found.extend(listed.objects);
            folder = listed.folder.checked_add(1);
        }
        found
    }

    /// Returns whether this process of a node is still running.
    pub fn is_running(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let machine = self.machines.iter().find(|machine| machine.id == node);
        machine.is_some_and(|machine| machine.incarnation == Some(incarnation))
    }

    /// Returns the feature level that a node's data folder demands.
    pub fn folder_level(&self, number: usize) -> FeatureLevel {
        *self.machines[number].marker.lock()
    }

    /// The id of a node.
    pub fn id(&self, number: usize) -> NodeId {
        self.machines[number].id
    }

    /// Returns the number of the node with this id.
    pub fn number(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    /// Checks that only nodes with a failing disk give up, and that no cluster map goes back.
    pub fn look(&mut self) {
        for number in 0..node_count() {
            let machine = &self.machines[number];
            if let Some(reason) = machine.fatal.reason().filter(|_| !machine.is_failing) {
                trace::breach(format_args!("{} gave up: {reason}", self.hosts[number].name));
            }
            let Some(map) = self.map(number) else { continue };
            let running = Arc::clone(&self.machines[number].running);
            let founded = running.lock().as_ref().is_some_and(Node::is_founded);
            self.machines[number].founded |= founded;
            let newest = &mut self.machines[number].newest_map;
            if map.version.0 < *newest {
                trace::breach(format_args!("the map of {} went back", self.hosts[number].name));
            }
            *newest = map.version.0;
        }
    }
}
