//! The [`Client`]: connecting, the cluster map, space usage, shutdown.
//!
//! A program creates one [`Client`] and clones it freely. The file-system calls are in
//! [`super::names`], [`super::open`], [`super::read`] and [`super::write`].
//!
//! # Invariants
//!
//! All tasks of a client end when its last clone is dropped. Dropping it without
//! [`Client::shutdown`] is safe: its sessions expire without keep-alives.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ministry_transport::data_stream::DataStreams;
use ministry_transport::data_stream::router::DataRouter;
use ministry_transport::{
    Connector, Dialer, Peers, Revocations, Security, Service, Suspects, TcpConnector,
};
use ministry_types::government::ClusterMap;
use ministry_types::limits::{ATTEMPT_TIMEOUT, WATCHES_PER_CLIENT_MAX};
use ministry_types::{Address, FsError, InodeId, MapVersion};
use ministry_wire::minister::{FsUsage, MapUpdate, MinistryClient};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::deadline::timed;
use crate::cluster::map_cache::{MapCache, POLLERS, Poller};
use crate::cluster::reachability;
use crate::cluster::routing::Ministries;
use crate::cluster::session_lease::{BootClock, LeaseClock};
use crate::cluster::usage::Usage;
use crate::files::open_files::{AccessRules, OpenTable};
use crate::io::opener::Opener;
use crate::io::reader::Reader;
use crate::io::writer::Writer;
use crate::locks::Locks;
use crate::losses::LossRecord;
use crate::metadata::Metadata;
use crate::metadata::names::Names;
use crate::sessions::Sessions;
use crate::sessions::capabilities::CapabilityFetcher;
use crate::sessions::supervisor::Supervisor;
use crate::snapshots::SnapshotSource;
use crate::storage::data_path::DataPath;
use crate::storage::file_data::FileData;

pub use crate::cache::Caching;

/// Configuration of a [`Client`].
pub struct ClientConfig {
    /// Identity of this client, and whom it trusts.
    pub security: Arc<Security>,
    /// Opens connections: [`ministry_transport::TcpConnector`], or a simulated network.
    pub connector: Arc<dyn Connector>,
    /// Seed nodes. One that answers is enough, because the map lists the others.
    pub addresses: Vec<SocketAddr>,
    /// Makes the client's random numbers repeatable, for a simulation. Real programs leave it `None`,
    /// because two clients with the same seed would choose the same session ids.
    pub rng_seed: Option<u64>,
    /// Measures the leases of sessions: [`crate::BootClock`], or a simulated clock.
    pub clock: Arc<dyn LeaseClock>,
    /// What the client keeps under leases.
    pub cache: Caching,
}

impl ClientConfig {
    /// Returns the settings of a client that uses the network and the clock of this machine. They have no addresses, so
    /// pass those to [`Client::connect_to`].
    pub fn new(security: Arc<Security>, cache: Caching) -> ClientConfig {
        let (connector, clock) = (Arc::new(TcpConnector), Arc::new(BootClock));
        ClientConfig { security, connector, addresses: Vec::new(), rng_seed: None, clock, cache }
    }
}

/// Parts from which the data path is built.
#[derive(Debug)]
pub struct DataSetup {
    /// Opens connections to storage nodes.
    pub dialer: Arc<Dialer>,
    /// The cluster map, with its updates.
    pub map: watch::Receiver<Arc<ClusterMap>>,
    /// Must be notified when the map seems to be outdated.
    pub map_wanted: Arc<Notify>,
    /// Random number by which storage nodes distinguish this client from others.
    pub incarnation: u64,
    losses: Arc<LossRecord>,
    suspects: Arc<Suspects>,
    capabilities: Arc<CapabilityFetcher>,
}

impl DataSetup {
    /// Builds the production data path: streams to the masters of the placement groups.
    pub fn path(self) -> DataPath {
        let streams = DataStreams::new(self.dialer, self.incarnation);
        let router = DataRouter::new(Arc::new(streams), self.map, self.map_wanted)
            .with_capabilities(self.capabilities);
        DataPath::reporting_to(router.reporting_to(self.suspects), self.losses)
    }
}

/// Why a client could not connect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The list of addresses is empty.
    #[error("no node address given: specify at least one")]
    NoAddresses,
    /// No node returned a map. Contains one reason per node. For a host name, the address is
    /// `0.0.0.0`, and the reason has the name.
    #[error("no node of the cluster answers: {}", .0.iter()
        .map(|(address, reason)| match address.ip().is_unspecified() {
            true => reason.clone(),
            false => format!("{address}: {reason}"),
        })
        .collect::<Vec<_>>()
        .join("; "))]
    NoAnswer(Vec<(SocketAddr, String)>),
}

/// Access to the file system of one cluster. Clones share all state.
#[derive(Clone)]
pub struct Client {
    pub(super) core: Arc<ClientInner>,
}

/// The parts of a client. None of them refers back to it, so their tasks end when it is dropped.
pub(super) struct ClientInner {
    pub sessions: Arc<Sessions>,
    pub metadata: Arc<Metadata>,
    pub names: Names,
    pub reader: Arc<Reader>,
    pub locks: Locks,
    pub writer: Writer,
    pub snapshots: SnapshotSource,
    /// A permit for each watch.
    pub watches: Arc<Semaphore>,
    usage: Arc<Usage>,
    _supervisor: AbortOnDropHandle<()>,
    // Declared last, so that they end after all other users of the map.
    _map_tasks: Vec<AbortOnDropHandle<()>>,
}

impl ClientInner {
    fn assemble(
        sessions: Arc<Sessions>,
        data: Arc<dyn FileData>,
        usage: Arc<Usage>,
        snapshots: SnapshotSource,
        map_tasks: Vec<AbortOnDropHandle<()>>,
    ) -> ClientInner {
        let metadata = Arc::new(Metadata::new(Arc::clone(&sessions)));
        let supervisor = Supervisor { sessions: Arc::clone(&sessions) };
        ClientInner {
            names: Names::new(Arc::clone(&metadata)),
            reader: Arc::new(Reader::new(Arc::clone(&metadata), Arc::clone(&data))),
            locks: Locks::start(Arc::clone(&metadata)),
            writer: Writer::start(Arc::clone(&metadata), data, Arc::clone(&usage)),
            sessions,
            metadata,
            usage,
            snapshots,
            _supervisor: AbortOnDropHandle::new(tokio::spawn(supervisor.run())),
            watches: Arc::new(Semaphore::new(WATCHES_PER_CLIENT_MAX)),
            _map_tasks: map_tasks,
        }
    }

    pub fn opener(&self) -> Opener<'_> {
        let ClientInner { sessions, metadata, names, writer, .. } = self;
        Opener { open_files: &sessions.files.open, metadata, names, writer }
    }
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        // They refer to the sessions.
        self.sessions.replays.abort();
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let map = self.core.sessions.ministries.maps.newest();
        write!(f, "Client(cluster {}, map {})", map.cluster, map.version)
    }
}

impl Client {
    /// Fetches the map from the first node that answers, and starts the client. Must be called
    /// within a tokio runtime, which runs the tasks of the client.
    pub async fn connect(config: ClientConfig) -> Result<Client, ConnectError> {
        Client::connect_with_data(config, |setup| Arc::new(setup.path())).await
    }

    /// As [`Client::connect`], with further seeds, which may be host names. [`Connector::resolve`] resolves them, also later.
    pub async fn connect_to(
        seeds: &[Address],
        config: ClientConfig,
    ) -> Result<Client, ConnectError> {
        Client::start(seeds.to_vec(), config, |setup| Arc::new(setup.path())).await
    }

    /// Waits until a call finds that the cluster is too old for this client, and returns the reason.
    #[doc(hidden)]
    pub async fn outdated_cluster(&self) -> &str {
        self.core.sessions.outdated_cluster.reason().await
    }

    /// Replaces the seeds, so that the client finds a cluster whose nodes have all moved.
    pub fn set_seeds(&self, seeds: &[Address]) {
        self.core.sessions.ministries.maps.set_seeds(seeds.to_vec());
    }

    /// Returns the addresses that the nodes advertise, sorted. Unlike those in the map, they may be host names.
    pub fn addresses(&self) -> Vec<Address> {
        self.core.sessions.ministries.maps.addresses()
    }

    /// Sets how many bytes of file data the client caches, and how many bytes of metadata for each ministry. The
    /// default is [`ministry_types::limits::CACHED_BYTES_MAX`].
    pub fn set_cache_size(&self, bytes: usize) {
        self.core.sessions.data_cache.set_size(bytes);
    }

    /// As [`Client::connect`], with another data path.
    pub async fn connect_with_data(
        config: ClientConfig,
        data: impl FnOnce(DataSetup) -> Arc<dyn FileData>,
    ) -> Result<Client, ConnectError> {
        Client::start(Vec::new(), config, data).await
    }

    async fn start(
        mut seeds: Vec<Address>,
        config: ClientConfig,
        data: impl FnOnce(DataSetup) -> Arc<dyn FileData>,
    ) -> Result<Client, ConnectError> {
        let ClientConfig { security, connector, addresses, rng_seed, clock, cache } = config;
        let mut rng = rng_seed.map_or_else(rand::make_rng, SmallRng::seed_from_u64);
        seeds.extend(addresses.into_iter().map(Address::from));
        let revocations = Revocations::default();
        let dialer = Dialer::new(connector, security, revocations.clone());
        let peers = Peers::new(Arc::new(dialer));
        let first = first_map(&peers, &seeds).await?;
        let maps = Arc::new(MapCache::new(first, seeds, peers.clone(), revocations));
        let open_files = Arc::new(OpenTable::default());
        let suspects = Arc::new(Suspects::default());
        let capabilities = Arc::new(CapabilityFetcher::default());
        let incarnation = rng.next_u64();
        let data = data(DataSetup {
            capabilities: Arc::clone(&capabilities),
            suspects: Arc::clone(&suspects),
            losses: Arc::clone(&open_files.losses),
            dialer: Arc::clone(peers.dialer()),
            map: maps.watch(),
            map_wanted: maps.doubts(),
            incarnation,
        });
        let streams = Arc::new(DataStreams::new(Arc::clone(peers.dialer()) as _, !incarnation));
        let storage = DataRouter::new(streams, maps.watch(), maps.doubts())
            .reporting_to(Arc::clone(&suspects));
        let rng = Arc::new(Mutex::new(rng));
        let pollers = (0..POLLERS).map(|number| Poller {
            maps: Arc::clone(&maps),
            peers: peers.clone(),
            number,
            rng: Arc::clone(&rng),
        });
        let pollers = pollers.map(|poller| AbortOnDropHandle::new(tokio::spawn(poller.run())));
        let mut tasks: Vec<AbortOnDropHandle<()>> = pollers.collect();
        let probing = reachability::run(Arc::clone(&maps), peers.clone(), Arc::clone(&suspects));
        tasks.push(AbortOnDropHandle::new(tokio::spawn(probing)));
        let ministries = Arc::new(Ministries::new(maps, peers.clone(), suspects, rng));
        let usage = Arc::new(Usage::new(Arc::clone(&ministries), peers));
        let snapshots = SnapshotSource { ministries: Arc::clone(&ministries), storage };
        let sessions = Sessions::new(ministries, Arc::clone(&data), open_files, clock, cache);
        capabilities.attach(&sessions);
        Ok(Client {
            core: Arc::new(ClientInner::assemble(sessions, data, usage, snapshots, tasks)),
        })
    }

    /// Returns the newest cluster map, and every later one.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.core.sessions.ministries.maps.watch()
    }

    /// Sets the rules by which later reads of this client update access times.
    pub fn set_access_rules(&self, rules: AccessRules) {
        self.core.reader.set_access_rules(rules);
    }

    /// Makes the changes of a directory durable. Fails once with [`FsError::Damaged`] if changes of this
    /// client were lost.
    pub async fn fsync_directory(&self, directory: InodeId) -> Result<(), FsError> {
        timed("fsyncdir", |_| self.core.metadata.sync_directory(directory)).await
    }

    /// Returns the space usage of the file system.
    pub async fn statfs(&self) -> Result<FsUsage, FsError> {
        timed("statfs", |_| self.core.usage.fetch()).await
    }

    /// Waits until all writes are logged, and closes all sessions, so that no server waits for this
    /// client. Calls still in progress continue under new sessions. Fails as [`Client::flush_all`], after it has
    /// closed the sessions.
    pub async fn shutdown(&self) -> Result<(), FsError> {
        let sent = self.core.writer.shutdown().await;
        if sent != Err(FsError::TimedOut) {
            self.core.sessions.settle_all().await;
        }
        self.core.locks.return_all_leases().await;
        self.core.sessions.close_all().await;
        sent
    }
}

/// A silent node delays a new client only for this long.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(100);

/// Returns the map of the first node that has one.
async fn first_map<'a>(peers: &Peers, seeds: &'a [Address]) -> Result<MapUpdate, ConnectError> {
    if seeds.is_empty() {
        return Err(ConnectError::NoAddresses);
    }
    let mut failures = Vec::new();
    let resolver = peers.dialer().resolver();
    // Starts all lookups at once. Seeds that need none come first.
    let mut seeds = Vec::from_iter(seeds);
    seeds.sort_by_cached_key(|seed| resolver.last_answer(seed).is_empty());
    let ask = |address: &'a Address| async move {
        // A lookup may take longer than a call. The call reports its failure.
        let _ = resolver.resolve(address).await;
        let call = |client: MinistryClient, context| async move {
            client.map(context, MapVersion::default(), Duration::ZERO).await
        };
        (address, peers.call_at(address, Service::Client, ATTEMPT_TIMEOUT, call).await)
    };
    let (mut seeds, mut answers) = (seeds.into_iter(), FuturesUnordered::new());
    loop {
        answers.extend(seeds.next().map(ask));
        let Ok(next) = tokio::time::timeout(NEXT_SEED_AFTER, answers.next()).await else {
            continue;
        };
        let Some((address, answer)) = next else { break };
        let reason = match answer {
            Ok(Some(map)) => return Ok(map),
            Ok(None) => "it has no cluster map yet".to_owned(),
            Err(error) => error.to_string(),
        };
        failures.push(match address.numeric() {
            Some(numeric) => (numeric, reason),
            None => (([0; 4], address.port()).into(), format!("{address}: {reason}")),
        });
    }
    Err(ConnectError::NoAnswer(failures))
}
