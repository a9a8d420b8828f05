//! The process that serves a mount: connects, mounts, waits for the unmount, closes the sessions.
//!
//! It ends when the mount is unmounted, or at SIGTERM, SIGINT or SIGHUP. If the mount is in use at
//! a signal, it is detached, and its programs have [`LINGER`] to finish.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ministry_client::{BootClock, Client, ClientConfig, SnapshotView};
use ministry_fuse::{Mount, MountError, MountOptions, Unmount, mount_users};
use ministry_telemetry::http::{Health, PageServer};
use ministry_telemetry::logging::{self, LogTarget, LoggingError};
use ministry_telemetry::{process, recorder};
use ministry_transport::{Role, Security, TcpConnector, resolve};
use ministry_types::format::FeatureLevel;
use ministry_types::settings::LogFormat;
use ministry_types::text::PathText;
use ministry_types::{Caller, FileKind, FsError, InodeId, limits};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::credentials::Credentials;
use crate::failure::{Failure, Kind};
use crate::mount::outcome::Outcome;
use crate::mount::plan::Plan;
use crate::mount::presence::Presence;
use crate::mount::profile_socket::ProfileSocket;
use crate::mount::{addresses, background, cache_size, place, usage};
use crate::renewal;

/// Pause between two attempts to connect.
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long programs can still use a mount after a signal.
const LINGER: Duration = Duration::from_secs(10);
/// Timeout for closing the sessions; the servers expire them otherwise.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the mount until it ends. `reporting`: another process waits for a report.
pub fn run(plan: &Plan, reporting: bool) -> Result<(), Failure> {
    let place = place::check(&plan.directory, plan.options.non_empty)?;
    let credentials = Credentials::load(&plan.credentials, Role::Client, &plan.addresses)?;
    let folder = std::path::absolute(&credentials.folder)?;
    if reporting {
        background::leave_working_directory();
    }
    match logging::init(
        &LogTarget::Stderr,
        "info",
        plan.options.log_format == Some(LogFormat::Json),
    ) {
        // The main program may have initialized logging already.
        Ok(()) | Err(LoggingError::Twice) => {}
        Err(error) => return Err(Failure::new(Kind::Usage, error)),
    }
    ministry_telemetry::allocator::limit_unused_memory()?;
    ministry_telemetry::huge_pages::prefault()?;
    let runtime = process::runtime().thread_name("requests").build()?;
    let options = plan.mount_options(place);
    let serve = async {
        let mut tasks = JoinSet::new();
        if let Some(address) = &plan.options.metrics {
            let address = resolve::local(&TcpConnector, address).await?;
            serve_metrics(&mut tasks, address, &options).await?;
        }
        let seeds = credentials.addresses.clone();
        let security = security(&credentials)?;
        let (client, root, snapshot) = connect(credentials, Arc::clone(&security), plan).await?;
        if let Some(mib) = plan.options.cache_mib {
            client.set_cache_size(usize::from(mib) << 20);
        } else {
            tasks.spawn(cache_size::follow_memory(client.clone()));
        }
        tasks.spawn(renewal::keep_fresh(security, folder.clone(), client.clone()));
        tasks.spawn(addresses::keep(client.clone(), folder, seeds));
        let read_only = options.read_only || client.is_read_only();
        let options = MountOptions { root, read_only, ..options };
        let mut presence = None;
        let result = mount_and_wait(&client, snapshot, options, reporting, &mut presence).await;
        // `umount` waits for the lock, so that no server waits for this client afterwards.
        close_sessions(&client).await;
        drop(presence);
        result
    };
    let result = runtime.block_on(serve);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

fn security(credentials: &Credentials) -> Result<Arc<Security>, Failure> {
    let security = Security::tls(credentials.identity.clone())
        .map_err(|error| Failure::new(Kind::Credentials, error))?;
    let level = FeatureLevel::of_process().map_err(|error| Failure::new(Kind::Usage, error))?;
    Ok(Arc::new(security.with_level(level)))
}

/// Connects to the cluster and looks up the directory that becomes the root of the mount. Without
/// this check, a mount of an unreachable directory would hang.
async fn connect(
    credentials: Credentials,
    security: Arc<Security>,
    plan: &Plan,
) -> Result<(Client, InodeId, Option<SnapshotView>), Failure> {
    let (path, cache, deadline) =
        (&plan.source.path, plan.options.caching(), Instant::now() + plan.timeout);
    let mut last = "no node has answered yet".to_owned();
    let client = loop {
        let config = ClientConfig {
            security: Arc::clone(&security),
            connector: Arc::new(TcpConnector),
            addresses: Vec::new(),
            rng: SmallRng::from_os_rng(),
            clock: Arc::new(BootClock),
            cache,
        };
        match timeout_at(deadline, Client::connect_to(&credentials.addresses, config)).await {
            Ok(Ok(client)) => break client,
            Ok(Err(error)) => last = error.to_string(),
            Err(_) => return Err(Failure::text(Kind::Unreachable, last)),
        }
        sleep_until(deadline.min(Instant::now() + CONNECT_PAUSE)).await;
    };
    match timeout_at(deadline, find_root(&client, plan)).await {
        Ok(found) => found.map(|(root, snapshot)| (client, root, snapshot)),
        Err(_) => Err(Failure::text(
            Kind::Unreachable,
            format!(
                "the nodes answer, but no minister serves {path}: 'ministryctl status' shows the \
                 reason; wait longer with --timeout or the option timeout"
            ),
        )),
    }
}

/// Returns the directory to mount, and the snapshot that it is in.
async fn find_root(
    client: &Client,
    plan: &Plan,
) -> Result<(InodeId, Option<SnapshotView>), Failure> {
    let (caller, path) = (mounting_user(), &plan.source.path);
    let (failed, mut snapshot) = (|error| no_root(path, caller.uid, error), None);
    let found = match &plan.options.snapshot {
        None => client.resolve(&caller, path.as_bytes()).await.map_err(failed)?,
        Some(name) => {
            let around = client.snapshots_around(&caller, path.as_bytes()).await.map_err(failed)?;
            let absent = |why| {
                Failure::text(Kind::Failed, format!("{path} in the snapshot '{name}': {why}"))
            };
            let named = around.into_iter().rfind(|(of, _)| of.name == *name);
            let (row, below) = named.ok_or_else(|| {
                absent("there is no such snapshot; see 'ministryctl snapshot list'".to_owned())
            })?;
            snapshot
                .insert(client.view_of(row))
                .resolve(&caller, &below)
                .await
                .map_err(|error| absent(error.to_string()))?
        }
    };
    (found.kind == FileKind::Directory)
        .then_some((found.inode, snapshot))
        .ok_or_else(|| failed(FsError::NotDirectory))
}

/// Returns the identity of the user who mounts, for permission checks by the minister.
pub fn mounting_user() -> Caller {
    let uid = rustix::process::geteuid();
    if uid.is_root() {
        return Caller::root();
    }
    let groups = rustix::process::getgroups().unwrap_or_default();
    let groups = groups.into_iter().map(|group| group.as_raw());
    Caller {
        uid: uid.as_raw(),
        gid: rustix::process::getegid().as_raw(),
        groups: groups.take(limits::CALLER_GROUPS_MAX).collect(),
    }
}

fn no_root(path: &str, uid: u32, error: FsError) -> Failure {
    let text = match error {
        FsError::NotFound => format!(
            "there is no directory {path} in the file system: mount CLUSTER:/ and create the \
             directory first"
        ),
        FsError::NotDirectory => format!("{path} is not a directory in the file system"),
        FsError::PermissionDenied => format!("user {uid} may not access {path} in the file system"),
        error => format!("cannot look up {path} in the file system: {error}"),
    };
    Failure::text(Kind::Failed, text)
}

async fn close_sessions(client: &Client) {
    if timeout(SHUTDOWN_TIMEOUT, client.shutdown()).await.is_err() {
        tracing::warn!("the sessions were not closed in time and will expire");
    }
}

async fn mount_and_wait(
    client: &Client,
    snapshot: Option<SnapshotView>,
    options: MountOptions,
    reporting: bool,
    presence: &mut Option<Presence>,
) -> Result<(), Failure> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    let runtime = Handle::current();
    let serving = client.clone();
    let mount = tokio::task::spawn_blocking(move || {
        Mount::start_showing(serving, snapshot, &options, &runtime)
    })
    .await
    .context("cannot start the mount")?
    .map_err(explain)?;
    *presence = Presence::announce(mount.device());
    let profiles = ProfileSocket::serve(mount.device(), mount.profiler(), client.held_leases());
    tracing::info!(path = %mount.path().text(), device = mount.device(), "mounted");
    if reporting {
        background::report_mounted();
    } else if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
    let ended = tokio::select! {
        ended = mount.ended() => ended,
        _ = terminate.recv() => end(&mount).await,
        _ = interrupt.recv() => end(&mount).await,
        _ = hang_up.recv() => end(&mount).await,
    };
    tracing::info!(path = %mount.path().text(), "unmounted");
    drop(profiles);
    let sent = client.flush_all().await;
    let outcome = match sent {
        Ok(()) => Outcome::Sent,
        Err(error) => {
            tracing::error!(%error, "not all changes have reached the cluster");
            if error == FsError::TimedOut { Outcome::Unreachable } else { Outcome::Lost }
        }
    };
    if let Some(presence) = presence {
        presence.record(outcome);
    }
    outcome.check(mount.path())?;
    ended.map_err(|error| Failure::text(Kind::Failed, format!("the mount failed: {error}")))
}

fn explain(error: MountError) -> Failure {
    match error {
        MountError::NoDevice
        | MountError::NoProgram
        | MountError::DeviceClosed
        | MountError::AllowOther
        | MountError::SuperUserOnly { .. }
        | MountError::MountPoint { .. } => usage(error.to_string()),
        // The text of this error already contains that of its source.
        error => Failure::text(Kind::Failed, error.to_string()),
    }
}

/// Unmounts after a signal.
async fn end(mount: &Mount) -> Result<(), String> {
    if let Err(error) = mount.unmount(Unmount::IfIdle).await {
        let path = mount.path().to_owned();
        let users = tokio::task::spawn_blocking(move || mount_users::users(&path)).await;
        let users = users.map(|users| users.to_string()).unwrap_or_default();
        tracing::warn!(%error, users, "the mount is in use: detaching it");
        if let Err(error) = mount.unmount(Unmount::Lazily).await {
            return Err(format!("cannot unmount: {error}"));
        }
    }
    match timeout(LINGER, mount.ended()).await {
        Ok(ended) => ended,
        Err(_) => {
            tracing::warn!("programs still use the mount: their calls will fail from now on");
            mount.abandon().await;
            Ok(())
        }
    }
}

/// Binds the address before anything is mounted, so that a wrong address is refused early.
async fn serve_metrics(
    tasks: &mut JoinSet<()>,
    address: SocketAddr,
    options: &MountOptions,
) -> Result<(), Failure> {
    let metrics = recorder::install(recorder::Process::Mount)?;
    let mount_point = options.mount_point.text();
    let health = Arc::new(move || Health {
        healthy: true,
        node: mount_point.clone(),
        role: "mount".to_owned(),
        president: None,
        ministries: Vec::new(),
        reason: None,
    });
    let server = PageServer::bind(address, metrics.clone(), health)
        .await
        .map_err(|error| Failure::new(Kind::Usage, error))?;
    tracing::info!(address = %server.address(), "serving metrics");
    tasks.spawn(recorder::run_upkeep(metrics));
    tasks.spawn(process::run_sampler());
    tasks.spawn(async move {
        // The server stops when its task is dropped.
        if let Err(error) = server.run(std::future::pending()).await {
            tracing::error!(%error, "the metrics server has stopped");
        }
    });
    Ok(())
}
