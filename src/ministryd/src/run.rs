//! `ministryd run`: runs the node with real disks, network and clock until a signal, a disk failure, or
//! a refusal by the cluster.
//!
//! # Invariants
//!
//! The data folder is checked and locked before a store is opened. After a disk error the process
//! exits at once without flushing, because its state can no longer be trusted. The first signal
//! shuts the node down in order, a second one at once.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use metrics::gauge;
use ministry_raft::{Fatal, FileSpool, NodeLog, RocksLog, Settings, is_contradiction};
use ministry_roles_node::clock::Clock;
use ministry_roles_node::load::CpuSource;
use ministry_roles_node::node::StartError;
use ministry_roles_node::node::{Node, Parts};
use ministry_roles_node::storekeeper::Threads;
use ministry_storage::{ChunkStore, ChunkStoreOptions, Disk, Marker, RealDisk, RocksKv};
use ministry_telemetry::http::{Health, HealthSource, PageServer};
use ministry_telemetry::logging::{self, LogTarget};
use ministry_telemetry::{process, recorder};
use ministry_transport::{Renewal, Security, TcpConnector, hold_points, resolve};
use ministry_types::format::FeatureLevel;
use ministry_types::settings::Sizing;
use ministry_types::settings::{LogFormat, NodeSettings};
use ministry_types::text::PathText;
use ministry_types::{Address, Incarnation, StoresId, Timestamp};
use parking_lot::Mutex;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{interval, timeout};

use crate::cli::RunArgs;
use crate::cpu::ProcessCpu;
use crate::failure::Failure;
use crate::folder::{DataFolder, write_addresses};
use crate::full_stop::Wait;
use crate::pages::Pages;
use crate::service_manager::ServiceManager;
use crate::spare::Spare;
use crate::{certificate, file_tree, health, join, port, rejoin, settings};

/// Interval between updates of the health page.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of an orderly shutdown, shorter than the time after which service managers kill.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for which a failed disk may delay the exit.
const FAILURE_NOTE_TIMEOUT: Duration = Duration::from_millis(100);

/// The wall clock of the machine.
struct WallClock;

impl Clock for WallClock {
    fn now(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp::new(since.as_secs().cast_signed(), since.subsec_nanos())
    }
}

/// A data folder at the start of its node.
enum Opening {
    Waits(Wait),
    Done(DataFolder),
}

/// Runs the node of a data folder.
pub async fn run(args: &RunArgs) -> Result<(), Failure> {
    let data = args.data.as_path();
    let settings = settings::load(data, args.config.as_deref(), &args.settings)?;
    let target = settings.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    logging::init(&target, &settings.log, settings.log_format == LogFormat::Json)
        .map_err(Failure::usage)?;
    hold_points::enable_if_asked();
    let opening = match Wait::of(data, &settings)?.filter(|_| !args.upgrade_alone) {
        Some(wait) => Opening::Waits(wait),
        None => Opening::Done(DataFolder::open(data)?),
    };
    let mut signals = Signals::new()?;
    raise_file_limit();

    let health = Arc::new(Mutex::new(match &opening {
        Opening::Waits(wait) => health::waiting(wait.node),
        Opening::Done(folder) => health::starting(folder.node),
    }));
    let mut tasks = JoinSet::new();
    let (stop_pages, pages_stopped) = tokio::sync::oneshot::channel::<()>();
    let pages = Pages::new(&settings);
    serve_pages(&settings, &health, &pages, pages_stopped, &mut tasks).await?;

    let mut until_started = JoinSet::new();
    let folder = match opening {
        Opening::Done(folder) => folder,
        Opening::Waits(wait) => {
            // `systemctl start` must return, so that the operator can go on to the next node.
            until_started.spawn(ServiceManager::keep_alive());
            let starting = health::starting(wait.node);
            tokio::select! {
                () = signals.wait() => return Ok(()),
                ended = wait.run(&settings) => ended?,
            }
            *health.lock() = starting;
            DataFolder::open(data)?
        }
    };
    let (folder, (node, renewal)) = start_or_rejoin(Arc::new(folder), &settings).await?;
    drop(until_started);
    tasks.spawn(Spare::of(data).hold_when_possible());
    // The node starts once.
    let _ = pages.node.set(node.view());
    tracing::info!(node = %folder.node, address = %settings.address().map_err(Failure::usage)?,
        version = env!("CARGO_PKG_VERSION"), "node started");
    let ended = tokio::select! {
        ended = watch(&node, &folder, &health, &mut signals) => ended,
        never = certificate::keep_fresh(renewal, &node, &folder) => match never {},
        never = rejoin::report(&node, &folder) => match never {},
        never = file_tree::run(&node, &folder, &settings) => match never {},
    };
    if let Ended::Failed(reason) = &ended {
        let reason = reason.clone();
        // Flush nothing: after a disk error, the state in memory cannot be trusted.
        let failure = if is_contradiction(&reason) {
            anyhow!("{reason}; start this node again, and it is refilled")
        } else {
            tracing::error!(reason, "the disk failed: exiting without flushing");
            anyhow!("the disk of {} failed: {reason}", data.text())
        };
        eprintln!("ministryd: {}", Failure::from(failure));
        let noted = spawn_blocking(move || folder.set_failed(Some(&reason)));
        let _ = timeout(FAILURE_NOTE_TIMEOUT, noted).await;
        crate::exit(1);
    }
    *health.lock() = health::stopping(folder.node);
    tokio::select! {
        ended = timeout(SHUTDOWN_TIMEOUT, node.shut_down()) => match ended {
            Ok(()) => tracing::info!("node shut down"),
            Err(_) => tracing::warn!("shutdown timed out; committed changes are in the log"),
        },
        () = signals.wait() => tracing::warn!("second signal: exiting at once"),
    }
    let _ = stop_pages.send(());
    tasks.shutdown().await;
    match ended {
        Ended::Refused(reason) => Err(Failure::folder(anyhow!(reason))),
        Ended::Signal | Ended::Failed(_) => Ok(()),
    }
}

/// Starts the tasks that serve the pages of the node and that update the gauges. Without the pages, no
/// metrics are recorded.
async fn serve_pages(
    settings: &NodeSettings,
    health: &Arc<Mutex<Health>>,
    pages: &Pages,
    stopped: tokio::sync::oneshot::Receiver<()>,
    tasks: &mut JoinSet<()>,
) -> Result<(), Failure> {
    let Some(address) = &settings.metrics else { return Ok(()) };
    let address = resolve::local(&TcpConnector, address).await?;
    let metrics = recorder::install(recorder::Process::Node)?;
    gauge!("ministry_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    tasks.spawn(process::run_sampler());
    tasks.spawn(recorder::run_upkeep(metrics.clone()));
    let health = Arc::clone(health);
    let source: HealthSource = Arc::new(move || health.lock().clone());
    let server = PageServer::bind(address, metrics.clone(), source).await?;
    let server = server.with_pages(pages.clone().routes());
    tasks.spawn(pages.clone().sample_loads());
    let history = Arc::clone(&pages.history);
    tasks.spawn(async move { history.run(metrics).await });
    tasks.spawn(async move {
        let stop = async move {
            // A message and a dropped sender both mean shutdown.
            let _ = stopped.await;
        };
        if let Err(error) = server.run(stop).await {
            tracing::error!(%error, "the metrics server has stopped; the node continues");
        }
    });
    Ok(())
}

/// Starts the node, under a new identity if its stores are damaged.
async fn start_or_rejoin(
    folder: Arc<DataFolder>,
    settings: &NodeSettings,
) -> Result<(Arc<DataFolder>, (Node, Renewal)), Failure> {
    let rejoins = async || {
        anyhow::Ok(settings.recovery.rejoin_when_damaged && rejoin::if_damaged(&folder).await?)
    };
    // A start reads only a part of the stores, so it may succeed in spite of the damage.
    let has_rejoined = folder.has_failed() && rejoins().await?;
    folder.set_failed(None);
    if !has_rejoined {
        match start(&folder, settings).await {
            Ok(node) => return Ok((folder, node)),
            Err(failure) if !rejoins().await? => return Err(failure),
            Err(_) => {}
        }
    }
    let path = folder.path.clone();
    drop(folder);
    let folder = Arc::new(DataFolder::open(&path)?);
    let node = start(&folder, settings).await?;
    Ok((folder, node))
}

/// Opens the stores and starts the node.
async fn start(
    folder: &Arc<DataFolder>,
    settings: &NodeSettings,
) -> Result<(Node, Renewal), Failure> {
    let fatal = Fatal::new();
    let address = settings.address().map_err(Failure::usage)?;
    let listener = port::listen(settings).await?;
    let sizing = sizing(settings, &folder.path);
    let stores = {
        let (folder, fatal) = (Arc::clone(folder), fatal.clone());
        let cache_mib = settings.state_cache_mib;
        spawn_blocking(move || Stores::open(&folder, state_cache_bytes(cache_mib), sizing, fatal))
            .await
            .context("opening the stores")??
    };
    let security = Security::tls(folder.identity.clone()).map_err(Failure::folder)?;
    let security = security.with_stores(stores.id).with_level(FeatureLevel::of_process()?);
    let path = folder.path.clone();
    let (security, state) = (Arc::new(security), Arc::new(stores.state));
    let renewal =
        certificate::at_start(folder, &security, state.clone(), &stores.log, &stores.spool).await?;
    let cluster = security.peer().cluster;
    let parts = Parts {
        me: folder.node,
        profile: join::profile(settings, Some(stores.id)).await?,
        security,
        connector: Arc::new(TcpConnector),
        listener: Box::new(listener),
        clock: Arc::new(WallClock),
        cpu: CpuSource::Measured(Arc::new(ProcessCpu::new(settings.cpu_budget))),
        kv: state,
        log: NodeLog::Rocks(stores.log),
        spool: Arc::new(stores.spool),
        chunks: Arc::new(stores.chunks),
        history: Arc::new(RealDisk::new(&folder.path)),
        shelves: ministry_bucket::shelves(cluster, settings.tier_keys.clone()),
        entropy: ministry_roles_node::cold::system_entropy(),
        threads: Threads::Blocking,
        raft: Settings::new(rand::random()),
        recovery: settings.recovery,
        sizing,
        leased_inodes_max: settings.leased_inodes_max,
        clerk_reads: settings.clerk_reads,
        disk_sets_weight: settings.storage_weight.is_none(),
        founding: folder.founding()?,
        seeds: folder.addresses(),
        host_name: address.host_name().is_some().then_some(address),
        device: stores.device,
        marker: Arc::new(move |level| {
            Marker::raise_level(&path, level).map_err(std::io::Error::other)
        }),
        fatal,
    };
    match Node::start(parts).await {
        Err(twin @ StartError::Twin(_)) => Err(Failure::folder(twin)),
        started => Ok((started?, renewal)),
    }
}

/// Resolves the setting `state_cache_mib`. The share is small, because a machine can have a node for each disk.
fn state_cache_bytes(setting: u32) -> usize {
    if let Err(error) = settings::check_cache(setting) {
        tracing::warn!("{error}");
    }
    let sample = || ministry_telemetry::process::Sampler::new().ok()?.sample();
    match setting {
        0 => sample().map_or(0, |sample| sample.machine_memory_bytes / 32) as usize,
        mib => (mib as usize) << 20,
    }
}

fn sizing(settings: &NodeSettings, folder: &Path) -> Sizing {
    let device = rustix::fs::stat(folder).map_or(0, |of| of.st_dev);
    let block =
        format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A partition has the queue of its disk.
    let is_rotational = [".", ".."].iter().any(|disk| {
        std::fs::read(format!("{block}/{disk}/queue/rotational")).is_ok_and(|flag| flag == b"1\n")
    });
    let cores =
        ministry_telemetry::cpu::capacity().cores.min(settings.cpu_budget.unwrap_or(f64::MAX));
    let memory = ministry_telemetry::memory::limits().iter().map(|of| of.total).min();
    Sizing::new(settings.disk_depth, is_rotational, cores as usize, memory.unwrap_or(0))
}

/// The stores on the node's disk.
struct Stores {
    id: StoresId,
    log: RocksLog,
    state: RocksKv,
    chunks: ChunkStore,
    spool: FileSpool,
    device: String,
}

impl Stores {
    /// Opens the stores and creates those that do not exist. Blocks.
    fn open(
        folder: &DataFolder,
        cache_bytes: usize,
        sizing: Sizing,
        fatal: Fatal,
    ) -> anyhow::Result<Stores> {
        let log = folder.make_store("log")?;
        let log = RocksLog::with_preallocation(&log, fatal, may_preallocate(&log))?;
        let state = RocksKv::with_cache(&folder.make_store("state")?, cache_bytes, sizing.scale)?;
        let process = Incarnation(rand::random());
        let disk = RealDisk::new(&folder.make_store("chunks")?);
        let chunks = ChunkStore::open(Arc::new(disk), ChunkStoreOptions::new(process))?;
        let spool = FileSpool::open(&folder.make_store("snapshots")?)
            .with_context(|| format!("cannot use {}", folder.store("snapshots").text()))?;
        let id = folder.stores_are_made()?;
        // Before the node reports its free space. A later attempt logs the failure.
        let _ = Spare::of(&folder.path).hold();
        let device = device(&folder.path)?;
        Ok(Stores { id, log, state, chunks, spool, device })
    }
}

/// Preallocation would take the last space of a full disk, and btrfs does not return the unused part.
fn may_preallocate(folder: &Path) -> bool {
    let disk = RealDisk::new(folder);
    !disk.copies_on_write() && disk.usage().is_ok_and(|usage| usage.available_for_files() > 0)
}

/// Identifies the file system of the data folder. Nodes that share a disk return the same value.
fn device(folder: &Path) -> anyhow::Result<String> {
    let stat =
        rustix::fs::stat(folder).with_context(|| format!("cannot access {}", folder.text()))?;
    let machine = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Ok(format!("{}:{}", machine.trim(), stat.st_dev))
}

/// Why the node ends.
enum Ended {
    Signal,
    /// A disk failed.
    Failed(String),
    /// The cluster does not accept the node.
    Refused(String),
}

/// Runs until the node fails or a signal arrives.
async fn watch(
    node: &Node,
    folder: &Arc<DataFolder>,
    health: &Mutex<Health>,
    signals: &mut Signals,
) -> Ended {
    let mut service_manager = ServiceManager::report_ready().await;
    let mut looks = interval(LOOK_INTERVAL);
    let mut map = node.map();
    let mut founding = folder.founding().is_ok_and(|founding| founding.is_some());
    let mut written: BTreeSet<Address> = folder.addresses().into_iter().collect();
    loop {
        tokio::select! {
            reason = node.failed() => return Ended::Failed(reason),
            reason = node.refused() => return Ended::Refused(reason),
            () = signals.wait() => return Ended::Signal,
            _ = looks.tick() => {
                *health.lock() = health::of(&node.status());
                service_manager.report_alive().await;
                if founding && node.is_founded() {
                    founding = false;
                    forget_founding(Arc::clone(folder)).await;
                }
            }
            changed = map.changed() => {
                if changed.is_err() {
                    continue;
                }
            }
        }
        let others = node.seeds();
        if !others.is_empty() && others != written {
            written = others.clone();
            keep_addresses(Arc::clone(folder), others).await;
        }
    }
}

async fn forget_founding(folder: Arc<DataFolder>) {
    match spawn_blocking(move || folder.forget_founding()).await {
        Ok(Ok(())) => tracing::info!("removed the founding file: the cluster log has the key"),
        Ok(Err(error)) => tracing::error!(%error, "remove the founding file by hand"),
        Err(error) => tracing::error!(%error, "the founding file may still exist"),
    }
}

async fn keep_addresses(folder: Arc<DataFolder>, others: BTreeSet<Address>) {
    let addresses: Vec<Address> = others.into_iter().collect();
    let write = spawn_blocking(move || write_addresses(&folder.path, &addresses));
    if let Ok(Err(error)) = write.await {
        tracing::warn!(%error, "cannot save the addresses of the other nodes");
    }
}

/// SIGTERM and SIGINT.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> anyhow::Result<Signals> {
        let terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        Ok(Signals { terminate, interrupt })
    }

    /// Waits for a signal. Cancel safe: a signal that has arrived is not lost.
    async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => tracing::info!("received SIGTERM"),
            _ = self.interrupt.recv() => tracing::info!("received SIGINT"),
        }
    }
}

/// Raises the limit of open files to the maximum, because chunks and connections need them.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, wanted) {
        tracing::debug!(%error, "cannot raise the limit of open files");
    }
}
