//! A cluster of ministers that keep the real rules, without consensus. Each ministry is one
//! [`Namespace`] over a map in memory, served by the node that is its minister now. Queued faults
//! apply to the next changes, and the reply of any call can be lost.

mod migrations;
mod service;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use ministry_client::{Caching, Client, ClientConfig, LeaseClock};
use ministry_namespace::{Command, CommandReply, Namespace, Overlay};
use ministry_transport::{
    Incoming, PeerIdentity, Revocations, Security, Server, Service, Subject, serve,
};
use ministry_types::format::FeatureLevel;
use ministry_types::government::{
    ClusterMap, MinistryCondition, MinistryEntry, NodeCondition, NodeEntry, NodeProfile,
};
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{Kv, MemoryKv};
use ministry_types::operations::{Operation, SetAttributes};
use ministry_types::{
    Caller, ClientId, ClusterId, Epoch, InodeId, MapVersion, MinistryId, NodeId, SessionId,
    Timestamp,
};
use ministry_wire::minister::{Ministry, RECLAIMED_WRITES};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use self::migrations::MigrationState;
use self::service::Node;
use crate::network::Network;
use crate::storage::{MemoryPath, Storage};

const CLUSTER: ClusterId = ClusterId([9; 16]);

/// A fault that applies to one change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The request does not arrive.
    RequestLost,
    /// The change is executed, but its reply is lost.
    ReplyLost,
    /// The change is refused as busy.
    Busy,
    /// The change is executed, but the minister replies that it does not know the outcome.
    DoneButUnknown,
    /// The session ends just before the change arrives.
    SessionEnds,
}

/// Calls whose replies can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    OpenSession,
    KeepAlive,
    Query,
    Reclaim,
    AppendTurn,
    EndTurn,
    AwaitLock,
    WriteRights,
    Recalls,
    CloseSession,
    /// A long poll for the map at this node.
    Poll(NodeId),
}

/// The clock of the clients' machines: tokio's clock, which stops while a machine sleeps, plus the
/// time that they have slept.
#[derive(Debug)]
struct MachineClock {
    start: tokio::time::Instant,
    slept: Mutex<Duration>,
}

impl LeaseClock for MachineClock {
    fn now(&self) -> Duration {
        self.start.elapsed() + *self.slept.lock()
    }
}

/// One ministry.
struct Replica {
    rules: Namespace,
    state: MemoryKv,
    minister: NodeId,
    epoch: Epoch,
    index: u64,
    /// Changes that were answered with success, executed or replayed from their slot, in order.
    applied: Vec<String>,
    /// Inodes that sessions reported as closed.
    confirmed: Vec<(SessionId, InodeId)>,
    /// Number of the newest write that was answered as unlogged in this reign.
    unlogged: u64,
    /// Number of writes in each reclaim request that this reign has executed.
    reclaims: Vec<usize>,
    migration: MigrationState,
}

/// The cluster.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    network: Network,
    storage: Storage,
    map: watch::Sender<ClusterMap>,
    president: Mutex<Option<NodeId>>,
    replicas: Mutex<BTreeMap<MinistryId, Replica>>,
    faults: Mutex<VecDeque<Fault>>,
    lost_replies: Mutex<BTreeMap<Call, usize>>,
    answered: Mutex<BTreeMap<Call, usize>>,
    answers_unlogged: AtomicBool,
    denies_recalls: AtomicBool,
    loses_reclaimed: AtomicBool,
    refuses_reclaim: AtomicBool,
    requests_for_recalls: AtomicUsize,
    clock: Mutex<i64>,
    level: Mutex<FeatureLevel>,
    servers: Mutex<Vec<AbortOnDropHandle<()>>>,
    clients: Mutex<u64>,
    machines: Arc<MachineClock>,
    /// Whether ministers ignore renewals of sessions.
    deaf: watch::Sender<bool>,
    /// Whether requests for write rights are delayed on their way.
    delays_rights: watch::Sender<bool>,
    are_disks_full: AtomicBool,
    delays_maps: watch::Sender<bool>,
    /// Signals another notice of a migration.
    noticed: Notify,
}

pub fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000 + u16::from(number)))
}

impl Cluster {
    /// Starts three nodes. The first is the minister of the root ministry.
    pub fn start() -> Cluster {
        let mut map = ClusterMap { cluster: CLUSTER, version: MapVersion(1), ..Default::default() };
        for number in 1..=3 {
            map.nodes.insert(node(number), node_entry(address(number)));
        }
        let inner = Inner {
            network: Network::default(),
            storage: Storage::default(),
            map: watch::Sender::new(map),
            president: Mutex::new(Some(node(3))),
            replicas: Mutex::default(),
            faults: Mutex::default(),
            lost_replies: Mutex::default(),
            answered: Mutex::default(),
            answers_unlogged: AtomicBool::new(false),
            denies_recalls: AtomicBool::new(false),
            loses_reclaimed: AtomicBool::new(false),
            refuses_reclaim: AtomicBool::new(false),
            requests_for_recalls: AtomicUsize::new(0),
            clock: Mutex::new(1_000),
            level: Mutex::new(FeatureLevel::SERVED_MIN),
            servers: Mutex::default(),
            clients: Mutex::default(),
            machines: Arc::new(MachineClock {
                start: tokio::time::Instant::now(),
                slept: Mutex::default(),
            }),
            deaf: watch::Sender::new(false),
            delays_rights: watch::Sender::new(false),
            are_disks_full: AtomicBool::default(),
            delays_maps: watch::Sender::new(false),
            noticed: Notify::new(),
        };
        let cluster = Cluster { inner: Arc::new(inner) };
        for number in 1..=3 {
            cluster.serve(number);
        }
        cluster.form(MinistryId::ROOT, InodeId(1), InodeId(1 << 40));
        let time = cluster.now();
        cluster.command(MinistryId::ROOT, |epoch| Command::Found { epoch, time });
        cluster
    }

    fn serve(&self, number: u8) {
        let identity = PeerIdentity { cluster: CLUSTER, subject: Subject::Node(node(number)) };
        let security = Arc::new(Security::plain_for_simulation(identity));
        let answering = Node { cluster: self.clone(), id: node(number) };
        let handler = move |incoming: Incoming| {
            let answering = answering.clone();
            async move {
                assert_eq!(incoming.service, Service::Client);
                serve(incoming.stream, answering.serve(), |service, context, request| {
                    tarpc::server::Serve::serve(service, context, request)
                })
                .await;
            }
            .boxed()
        };
        let port = self.inner.network.listen(address(number));
        let server = Server::new(port, security, Revocations::default(), Arc::new(handler));
        let task = tokio::spawn(async move {
            server.run().await;
        });
        self.inner.servers.lock().push(AbortOnDropHandle::new(task));
    }

    /// Creates a ministry that owns a range of inodes.
    pub fn form(&self, ministry: MinistryId, first: InodeId, end: InodeId) {
        let replica = Replica {
            rules: Namespace::new(ministry.0, ministry),
            state: MemoryKv::default(),
            minister: node(1),
            epoch: Epoch(0),
            index: 0,
            applied: Vec::new(),
            confirmed: Vec::new(),
            unlogged: RECLAIMED_WRITES,
            reclaims: Vec::new(),
            migration: MigrationState::default(),
        };
        self.inner.replicas.lock().insert(ministry, replica);
        self.assign(&std::iter::once(first..end).collect(), ministry);
        self.change_map(|map| {
            let entry = MinistryEntry {
                pool: Default::default(),
                epoch: Epoch(0),
                minister: None,
                members: (1..=3).map(node).collect(),
                joining: None,
                diverged: None,
                condition: MinistryCondition::Governed,
                root: first,
                path: String::new(),
            };
            map.ministries.insert(ministry, entry);
        });
        self.appoint(ministry, node(1));
        self.publish_minister(ministry);
        let ranges = vec![(InodeId(first.0.max(256)), end)];
        self.command(ministry, |epoch| Command::AddRanges { epoch, ranges });
    }

    /// Transfers a directory to another ministry, in their logs only.
    pub fn give_away(&self, inode: InodeId, from: MinistryId, to: MinistryId) {
        let given =
            self.command(from, |epoch| Command::GiveAway { epoch, inode, to, generation: 7 });
        let CommandReply::GivenAway(Ok(record)) = given else { panic!("{given:?}") };
        self.command(to, |epoch| Command::Adopt { epoch, record, generation: 7 });
    }

    /// Publishes a new owner in the map.
    pub fn publish_owner(&self, inode: InodeId, owner: MinistryId) {
        self.assign(&InodeSet::of([inode]), owner);
    }

    /// Sets the feature level that ministers announce.
    pub fn announce_level(&self, level: FeatureLevel) {
        *self.inner.level.lock() = level;
    }

    /// From now on this node, or none, answers as president.
    pub fn set_president(&self, president: Option<NodeId>) {
        *self.inner.president.lock() = president;
    }

    /// Begins the reign of another minister, without publishing it.
    pub fn appoint(&self, ministry: MinistryId, minister: NodeId) {
        let mut replicas = self.inner.replicas.lock();
        let replica = replicas.get_mut(&ministry).unwrap();
        replica.minister = minister;
        replica.epoch = replica.epoch.next();
        replica.unlogged = RECLAIMED_WRITES;
        replica.reclaims.clear();
        drop(replicas);
        let time = self.now();
        self.command(ministry, |epoch| Command::Reign { epoch, node: minister, time });
    }

    /// Publishes the minister in the map.
    pub fn publish_minister(&self, ministry: MinistryId) {
        let replicas = self.inner.replicas.lock();
        let (epoch, minister) = (replicas[&ministry].epoch, replicas[&ministry].minister);
        drop(replicas);
        self.change_map(|map| {
            let entry = map.ministries.get_mut(&ministry).unwrap();
            (entry.epoch, entry.minister) = (epoch, Some(minister));
        });
    }

    fn change_map(&self, change: impl FnOnce(&mut ClusterMap)) {
        self.inner.map.send_modify(|map| {
            change(map);
            map.version = map.version.next();
        });
    }

    /// Applies these faults to the next changes.
    pub fn inject(&self, faults: &[Fault]) {
        self.inner.faults.lock().extend(faults);
    }

    /// Loses the next replies of a call.
    pub fn lose_replies(&self, call: Call, count: usize) {
        self.inner.lost_replies.lock().insert(call, count);
    }

    /// From now on, writes are answered as unlogged, and stay so.
    pub fn answer_unlogged(&self) {
        self.inner.answers_unlogged.store(true, Ordering::Relaxed);
    }

    /// From now on, ministers answer that the writes of a reclaim came too late.
    pub fn lose_reclaimed_writes(&self) {
        self.inner.loses_reclaimed.store(true, Ordering::Relaxed);
    }

    /// Answers the next reclaim with `Busy`.
    pub fn refuse_next_reclaim(&self) {
        self.inner.refuses_reclaim.store(true, Ordering::Relaxed);
    }

    /// Returns the number of writes in each reclaim request to the present minister.
    pub fn reclaims(&self, ministry: MinistryId) -> Vec<usize> {
        self.inner.replicas.lock()[&ministry].reclaims.clone()
    }

    /// Advances the clock of the ministers.
    pub fn pass_time(&self, nanoseconds: i64) {
        *self.inner.clock.lock() += nanoseconds;
    }

    /// Returns a reply, or loses it.
    async fn reply<T>(&self, call: Call, reply: T) -> T {
        let is_lost = {
            let mut lost = self.inner.lost_replies.lock();
            lost.get_mut(&call).filter(|left| **left > 0).map(|left| *left -= 1).is_some()
        };
        if is_lost {
            std::future::pending::<()>().await;
        }
        *self.inner.answered.lock().entry(call).or_default() += 1;
        reply
    }

    /// Returns how many replies to a call were not lost.
    pub fn answered(&self, call: Call) -> usize {
        self.inner.answered.lock().get(&call).copied().unwrap_or(0)
    }

    /// Returns the number of faults that were not applied yet.
    pub fn faults_left(&self) -> usize {
        self.inner.faults.lock().len()
    }

    /// Returns how often a change of this kind was answered with success, executed or replayed.
    pub fn applied(&self, word: &str) -> usize {
        let replicas = self.inner.replicas.lock();
        replicas.values().flat_map(|replica| &replica.applied).filter(|done| *done == word).count()
    }

    /// Returns how many sessions reported this inode as closed.
    pub fn confirmed(&self, inode: InodeId) -> usize {
        let replicas = self.inner.replicas.lock();
        let said = replicas.values().flat_map(|replica| &replica.confirmed);
        said.filter(|(_, said)| *said == inode).count()
    }

    fn note_confirmed(
        &self,
        ministry: MinistryId,
        said: impl Iterator<Item = (SessionId, InodeId)>,
    ) {
        self.inner.replicas.lock().get_mut(&ministry).unwrap().confirmed.extend(said);
    }

    fn lives(&self, ministry: MinistryId, session: SessionId) -> bool {
        self.inner.replicas.lock()[&ministry].lives(session)
    }

    /// Returns the number of open sessions.
    pub fn sessions(&self) -> usize {
        let replicas = self.inner.replicas.lock();
        let open = |replica: &Replica| replica.rules.sessions(&replica.state).unwrap().len();
        replicas.values().map(open).sum()
    }

    /// Ends all sessions.
    pub fn end_sessions(&self) {
        let replicas = self.inner.replicas.lock();
        let open: Vec<_> = replicas
            .iter()
            .flat_map(|(ministry, replica)| {
                let sessions = replica.rules.sessions(&replica.state).unwrap();
                sessions.into_iter().map(|(session, _)| (*ministry, session))
            })
            .collect();
        drop(replicas);
        for (ministry, session) in open {
            self.command(ministry, |epoch| Command::EndSession { epoch, session });
        }
    }

    /// Answers the next request for recalls as if its session had expired.
    pub fn deny_next_recalls(&self) {
        self.inner.denies_recalls.store(true, Ordering::Relaxed);
    }

    /// Returns the number of requests for recalls.
    pub fn requests_for_recalls(&self) -> usize {
        self.inner.requests_for_recalls.load(Ordering::Relaxed)
    }

    /// Sets whether ministers ignore renewals of sessions.
    pub fn set_deaf(&self, deaf: bool) {
        self.inner.deaf.send_replace(deaf);
    }

    /// Runs `work` after a client has sent a request for write rights, and before that arrives.
    pub async fn before_next_rights<T>(&self, work: impl Future<Output = T>) -> T {
        let delays = &self.inner.delays_rights;
        delays.send_replace(true);
        let sent = async {
            while delays.receiver_count() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(1), sent).await.expect("a client requests rights");
        let result = work.await;
        delays.send_replace(false);
        result
    }

    /// Lets the clients' machines sleep for this time.
    pub fn sleep(&self, time: Duration) {
        *self.inner.machines.slept.lock() += time;
    }

    /// Lets the disks report that they are full.
    pub fn fill_disks(&self) {
        self.inner.are_disks_full.store(true, Ordering::Relaxed);
    }

    /// Changes a file as another client would.
    pub fn touch(&self, inode: InodeId) {
        let (time, session) = (self.now(), SessionId([77; 16]));
        let client = ClientId([77; 16]);
        self.command(MinistryId::ROOT, |epoch| Command::OpenSession { epoch, session, client });
        let set = SetAttributes { permissions: Some(0o600), ..SetAttributes::default() };
        let (caller, operation) = (Caller::root(), Operation::SetAttributes { inode, set });
        let (slot, sequence) = (0, 1);
        let done = self.command(MinistryId::ROOT, |epoch| Command::Change {
            epoch,
            session,
            slot,
            sequence,
            caller,
            time,
            operation,
        });
        assert!(matches!(done, CommandReply::Change(Ok(_))), "{done:?}");
    }

    /// Returns whether the object still exists in some ministry.
    pub fn exists(&self, inode: InodeId) -> bool {
        let replicas = self.inner.replicas.lock();
        replicas.values().any(|replica| replica.rules.exists(&replica.state, inode).unwrap())
    }

    /// Returns the storage.
    pub fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    /// Returns a client, and its path to the storage.
    pub async fn client(&self) -> (Client, MemoryPath) {
        self.client_with(Caching::Read).await
    }

    /// As [`Cluster::client`], with this kind of cache.
    pub async fn client_with(&self, cache: Caching) -> (Client, MemoryPath) {
        let number = {
            let mut clients = self.inner.clients.lock();
            *clients += 1;
            *clients
        };
        let mut id = ClientId::default();
        id.0[0] = number as u8;
        let identity = PeerIdentity { cluster: CLUSTER, subject: Subject::Client(id) };
        let config = ClientConfig {
            security: Arc::new(Security::plain_for_simulation(identity)),
            connector: Arc::new(self.inner.network.clone()),
            addresses: vec![address(9), address(2)],
            rng_seed: Some(number),
            clock: self.inner.machines.clone(),
            cache,
        };
        let path = self.inner.storage.path();
        let given = path.clone();
        let client = Client::connect_with_data(config, move |_| Arc::new(given)).await;
        (client.expect("a node answers"), path)
    }

    fn now(&self) -> Timestamp {
        let mut clock = self.inner.clock.lock();
        *clock += 1;
        Timestamp(*clock)
    }

    fn command(
        &self,
        ministry: MinistryId,
        command: impl FnOnce(Epoch) -> Command,
    ) -> CommandReply {
        let mut replicas = self.inner.replicas.lock();
        let replica = replicas.get_mut(&ministry).expect("the ministry exists");
        let command = command(replica.epoch);
        replica.index += 1;
        replica.apply(&command)
    }
}

impl Replica {
    fn lives(&self, session: SessionId) -> bool {
        let sessions = self.rules.sessions(&self.state).unwrap();
        sessions.iter().any(|(living, _)| *living == session)
    }

    fn apply(&mut self, command: &Command) -> CommandReply {
        let mut overlay = Overlay::new(&self.state);
        let reply = self.rules.apply(&mut overlay, command).expect("memory does not fail");
        let batch = overlay.into_batch();
        self.state.write(batch).expect("memory does not fail");
        reply
    }
}

fn node_entry(address: SocketAddr) -> NodeEntry {
    let profile = NodeProfile {
        address,
        metrics_address: None,
        failure_domain: String::new(),
        offers_metadata: true,
        storage_weight: 1.0,
        version: String::new(),
        feature_level: 1,
        stores: None,
    };
    NodeEntry {
        profile,
        condition: NodeCondition::Alive,
        elector: true,
        draining: false,
        share: 100,
    }
}

/// The caller in most tests.
pub fn root() -> Caller {
    Caller::root()
}
