//! The [`Client`]: connecting, the cluster map, space usage, shutdown.
//!
//! A program creates one [`Client`] and clones it freely. The file-system calls are in
//! [`crate::names`], [`crate::open`], [`crate::read`] and [`crate::write`].
//!
//! # Invariants
//!
//! All tasks of a client end when its last clone is dropped. Dropping it without
//! [`Client::shutdown`] is safe: its sessions expire without keep-alives.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ministry_transport::data_stream::DataStreams;
use ministry_transport::data_stream::router::DataRouter;
use ministry_transport::{
    Connector, Dialer, Peers, Revocations, Security, Service, Suspects, Target,
};
use ministry_types::government::ClusterMap;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{FsError, InodeId, MapVersion};
use ministry_wire::minister::{FsUsage, MinistryClient};
use parking_lot::Mutex;
use rand::RngCore;
use rand::rngs::SmallRng;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::calls::ClientInner;
use crate::data_cache::DataCache;
use crate::data_path::DataPath;
use crate::file_data::FileData;
use crate::locks::{LockBook, LockLeases, LockTasks, return_leases};
use crate::map_cache::{self, MapCache, POLLERS, Poller};
use crate::open_files::{AccessRules, OpenTable};
use crate::reachability;
use crate::retry::Backoff;
use crate::routing::Ministries;
use crate::session_lease::{LeaseClock, SessionLeases};
use crate::sessions::{Caches, Sessions};
use crate::write_behind::{WriteBehind, write_later};

/// Maximum number of rounds over all nodes for a query that any node can answer.
const ROUNDS_MAX: usize = 3;

/// Configuration of a [`Client`].
pub struct ClientConfig {
    /// Identity of this client, and whom it trusts.
    pub security: Arc<Security>,
    /// Opens connections: [`ministry_transport::TcpConnector`], or a simulated network.
    pub connector: Arc<dyn Connector>,
    /// Seed nodes. One that answers is enough, because the map lists the others.
    pub addresses: Vec<SocketAddr>,
    /// The only source of randomness: session ids, and jitter of waits.
    pub rng: SmallRng,
    /// Measures the leases of sessions: [`crate::BootClock`], or a simulated clock.
    pub clock: Arc<dyn LeaseClock>,
    /// What the client keeps under leases.
    pub cache: Caching,
}

/// What a client keeps under leases. Calls have the same results with each of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Caching {
    /// Nothing: the client asks a minister each time.
    None,
    /// Names, attributes, file data, and the locks of files that no other client locks.
    Read,
    /// Also changes in directories and writes to files that nobody else uses, which it sends
    /// later. If the client dies, those that were not synced may be lost, the newest first, as on a local file system.
    #[default]
    Full,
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
    open_files: Arc<OpenTable>,
    suspects: Arc<Suspects>,
}

impl DataSetup {
    /// Builds the production data path: streams to the masters of the placement groups.
    pub fn path(self) -> DataPath {
        let streams = DataStreams::new(self.dialer, self.incarnation);
        let router = DataRouter::new(Arc::new(streams), self.map, self.map_wanted);
        DataPath::for_open_files(router.reporting_to(self.suspects), self.open_files)
    }
}

/// Why a client could not connect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The list of addresses is empty.
    #[error("no node address given: specify at least one")]
    NoAddresses,
    /// No node returned a map. Contains one reason per node.
    #[error("no node of the cluster answers: {}", .0.iter()
        .map(|(address, reason)| format!("{address}: {reason}"))
        .collect::<Vec<_>>()
        .join("; "))]
    NoAnswer(Vec<(SocketAddr, String)>),
}

/// Access to the file system of one cluster. Clones share all state.
#[derive(Clone)]
pub struct Client {
    pub(crate) core: Arc<ClientInner>,
    // Not part of the core, because its tasks refer to the core. The last clone aborts them.
    pub(crate) lock_tasks: Arc<LockTasks>,
    // Declared after the core, so that they end after all other users of the map.
    _tasks: Arc<Vec<AbortOnDropHandle<()>>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let map = self.core.ministries.maps.newest();
        write!(f, "Client(cluster {}, map {})", map.cluster, map.version)
    }
}

impl Client {
    /// Fetches the map from the first node that answers, and starts the client. Must be called
    /// within a tokio runtime, which runs the tasks of the client.
    pub async fn connect(config: ClientConfig) -> Result<Client, ConnectError> {
        Client::connect_with_data(config, |setup| Arc::new(setup.path())).await
    }

    /// Sets how many bytes of file data the client caches, and how many bytes of metadata for each ministry. The
    /// default is [`ministry_types::limits::CACHED_BYTES_MAX`].
    pub fn set_cache_size(&self, bytes: usize) {
        self.core.data_cache.set_size(bytes);
    }

    /// As [`Client::connect`], with another data path.
    pub async fn connect_with_data(
        config: ClientConfig,
        data: impl FnOnce(DataSetup) -> Arc<dyn FileData>,
    ) -> Result<Client, ConnectError> {
        let ClientConfig { security, connector, addresses: seeds, mut rng, clock, cache } = config;
        let revocations = Revocations::default();
        let dialer = Dialer::new(Arc::clone(&connector), security, revocations.clone());
        let peers = Peers::new(Arc::new(dialer));
        let first = first_map(&peers, &seeds).await?;
        let maps = Arc::new(MapCache::new(first, peers.clone(), revocations));
        let open_files = Arc::new(OpenTable::default());
        let suspects = Arc::new(Suspects::default());
        let data = data(DataSetup {
            suspects: Arc::clone(&suspects),
            open_files: Arc::clone(&open_files),
            dialer: Arc::clone(peers.dialer()),
            map: maps.watch(),
            map_wanted: maps.doubts(),
            incarnation: rng.next_u64(),
        });
        let rng = Arc::new(Mutex::new(rng));
        let pollers = (0..POLLERS).map(|number| Poller {
            maps: Arc::clone(&maps),
            peers: peers.clone(),
            seeds: seeds.clone(),
            number,
            rng: Arc::clone(&rng),
        });
        let pollers = pollers.map(|poller| AbortOnDropHandle::new(tokio::spawn(poller.run())));
        let mut tasks: Vec<AbortOnDropHandle<()>> = pollers.collect();
        let probing =
            reachability::run(Arc::clone(&maps), peers.clone(), connector, Arc::clone(&suspects));
        tasks.push(AbortOnDropHandle::new(tokio::spawn(probing)));
        let ministries = Arc::new(Ministries::new(maps, peers.clone(), suspects, Arc::clone(&rng)));
        let leases = SessionLeases::new(clock);
        let locks = Arc::new(LockBook::new(Arc::clone(&leases)));
        let data_cache = Arc::new(DataCache::default());
        let behind = Arc::new(WriteBehind::new(cache == Caching::Full));
        let lock_leases = Arc::new(LockLeases::new(cache != Caching::None));
        let sessions = Sessions::new(
            Arc::clone(&ministries),
            Arc::clone(&data),
            Arc::clone(&open_files),
            Arc::clone(&locks),
            leases,
            Arc::clone(&rng),
            Caches {
                caching: cache,
                data_cache: Arc::clone(&data_cache),
                behind: Arc::clone(&behind),
                lock_leases: Arc::clone(&lock_leases),
            },
        );
        let access_rules = Mutex::default();
        let core = ClientInner {
            ministries,
            peers,
            seeds,
            sessions,
            open_files,
            locks,
            lock_leases: Arc::clone(&lock_leases),
            data,
            data_cache,
            behind: Arc::clone(&behind),
            late_data: AtomicU64::new(0),
            access_rules,
            rng,
        };
        let core = Arc::new(core);
        let returning = tokio::spawn(return_leases(Arc::downgrade(&core), lock_leases));
        tasks.push(AbortOnDropHandle::new(returning));
        if behind.is_on() {
            let writing = tokio::spawn(write_later(Arc::downgrade(&core), behind));
            tasks.push(AbortOnDropHandle::new(writing));
        }
        Ok(Client { core, lock_tasks: Arc::default(), _tasks: Arc::new(tasks) })
    }

    /// Returns the newest cluster map, and every later one.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.core.ministries.maps.watch()
    }

    /// Sets the rules by which later reads of this client update access times.
    pub fn set_access_rules(&self, rules: AccessRules) {
        *self.core.access_rules.lock() = rules;
    }

    /// Makes the changes of a directory durable. Fails once with [`FsError::Damaged`] if changes of this
    /// client were lost.
    pub async fn fsync_directory(&self, directory: InodeId) -> Result<(), FsError> {
        self.core.operation("fsyncdir", |_| self.core.sync_directory(directory)).await
    }

    /// Returns the space usage of the file system.
    pub async fn statfs(&self) -> Result<FsUsage, FsError> {
        self.core.operation("statfs", |_| self.core.usage()).await
    }

    /// Waits until all writes are logged, and closes all sessions, so that no server waits for this
    /// client. Calls still in progress continue under new sessions.
    pub async fn shutdown(&self) {
        self.core.behind.settle_all().await;
        self.core.sessions.settle_all().await;
        self.core.return_all_leases().await;
        self.core.sessions.close_all().await;
    }
}

impl ClientInner {
    pub(crate) async fn usage(&self) -> Result<FsUsage, FsError> {
        let mut backoff = Backoff::new();
        for _ in 0..ROUNDS_MAX {
            for target in map_cache::targets(&self.ministries.maps.newest(), &self.seeds) {
                let ask = async |client: MinistryClient, context| client.usage(context).await;
                match self.peers.call(target, Service::Client, ATTEMPT_TIMEOUT, ask).await {
                    Ok(Some(usage)) => return Ok(usage),
                    Ok(None) => {}
                    Err(error) => tracing::debug!(%error, "space usage query failed"),
                }
            }
            self.wait(&mut backoff).await;
        }
        Err(FsError::TimedOut)
    }
}

/// Returns the map of the first node that has one.
async fn first_map(peers: &Peers, seeds: &[SocketAddr]) -> Result<ClusterMap, ConnectError> {
    if seeds.is_empty() {
        return Err(ConnectError::NoAddresses);
    }
    let mut failures = Vec::new();
    for address in seeds {
        let ask =
            map_cache::ask(peers, Target::any(*address), MapVersion::default(), Duration::ZERO);
        let reason = match ask.await {
            Ok(Some(map)) => return Ok(map),
            Ok(None) => "it has no cluster map yet".to_owned(),
            Err(error) => error.to_string(),
        };
        failures.push((*address, reason));
    }
    Err(ConnectError::NoAnswer(failures))
}
