//! The worker, which serves a mount: connects, mounts, waits for the unmount, closes the sessions.
//!
//! It ends when the mount is unmounted, or at SIGTERM, SIGINT or SIGHUP. If the mount is in use at
//! a signal, it is detached, and its programs have [`LINGER`] to finish.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::OptionFuture;
use ministry_admin::connection::mounting_user;
use ministry_admin::snapshots::hold::SnapshotHold;
use ministry_admin::{Failure, Kind, renewal};
use ministry_client::{Client, SnapshotView, hold_points};
use ministry_fuse::{Mount, MountError, MountOptions, Standby, Unmount, mount_users};
use ministry_telemetry::process;
use ministry_transport::identity::IdentityFileError;
use ministry_transport::{Identity, Role};
use ministry_types::text::PathText;
use ministry_types::{FileKind, FsError, InodeId};
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

use crate::channel::{self, Channel, Message};
use crate::contact::Contact;
use crate::outcome::Outcome;
use crate::patience::{Miss, Patience};
use crate::plan::Plan;
use crate::profile_socket::ProfileSocket;
use crate::spools::Spools;
use crate::{addresses, background, cache_size, metrics_page, place, succession, usage, worker};

/// How long programs can still use a mount after a signal.
const LINGER: Duration = Duration::from_secs(10);
/// Pause between two looks at the changes that wait to be saved.
const UNSAVED_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for closing the sessions; the servers expire them otherwise.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the mount until it ends. `folder` has the credentials. `reporting`: it runs in the background.
pub fn run(plan: &Plan, folder: &Path, reporting: bool) -> Result<(), Failure> {
    ministry_telemetry::allocator::limit_unused_memory()?;
    hold_points::enable_if_asked();
    let runtime = process::runtime().thread_name("requests").build()?;
    let result = runtime.block_on(async {
        let holder = worker::attach().await?;
        let served = serve(plan, folder, reporting, &holder).await;
        served.inspect_err(|failure| holder.send(&Message::Refused(failure.to_string()), &[]))
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

async fn serve(
    plan: &Plan,
    folder: &Path,
    reporting: bool,
    holder: &Channel,
) -> Result<(), Failure> {
    let (held, place) = match holder.receive().await? {
        (Message::Mount, _) => (None, place::check(&plan.directory, plan.options.non_empty)?),
        other => (Some(channel::connection_of(other)?), plan.directory.clone()),
    };
    if reporting {
        background::leave_working_directory();
    }
    let (mut options, mut tasks) = (plan.mount_options(place), JoinSet::new());
    let patience = Patience::new(plan.timeout, held.as_ref());
    if let Some(address) = &plan.options.metrics {
        let patience = held.is_none().then_some(&patience);
        metrics_page::serve(&mut tasks, address, options.mount_point.text(), patience).await?;
    }
    let contact = Contact::make(plan, folder, &patience).await?;
    let client = contact.client.clone();
    if let Some(mib) = plan.options.cache_mib {
        client.set_cache_size(usize::from(mib) << 20);
    } else {
        tasks.spawn(cache_size::follow_memory(client.clone()));
    }
    options.read_only |= client.is_read_only();
    let (mut found, mut spools) = (None, Spools::new(plan, &contact.credentials.identity));
    if held.is_none() {
        block_in_place(|| {
            client.use_spool(spools.own(client.lineage().instance));
            spools.send_others(&client, !options.read_only, &mut tasks);
        });
        let why = async |_| {
            const SLOW: &str = "the changes in a spool are not all sent yet; mount again with a longer timeout if the link is only slow, otherwise";
            let mut failure = contact.no_minister(&plan.source.path).await;
            if spools.is_sending_others() {
                failure.error = failure.error.context(SLOW);
            }
            failure
        };
        // Its first call waits until those spools are sent.
        let root = tokio::select! {
            root = patience.repeat(|| find_root(&client, plan), why) => root,
            reason = client.outdated_cluster() => Err(Failure::text(Kind::Failed, reason)),
        };
        // Another command may have waited beside this one.
        match root.and_then(|root| place::refuse_second_mount(&options.mount_point).map(|()| root))
        {
            Ok(root) => (options.root, found) = root,
            Err(failure) => {
                spools.end().await;
                return Err(failure);
            }
        }
    }
    // It has a descriptor of the mount.
    drop(patience);
    let Contact { credentials, security, .. } = contact;
    let served = async {
        let signals = [
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
            signal(SignalKind::hangup())?,
        ];
        let mount = match held {
            Some(held) => {
                let standby = Standby::resume(client.clone(), &options, held)?;
                succession::take_over(holder, standby, &mut spools).await?
            }
            None => mount(&client, found, options)
                .await
                .inspect(|mount| holder.send_connection(mount.connection()))?,
        };
        tasks.spawn(crate::loss_reports::run(Arc::clone(&security), client.clone()));
        tasks.spawn(renewal::keep_fresh(security, credentials.folder.clone(), client.clone()));
        tasks.spawn(addresses::keep(client.clone(), credentials.folder, credentials.addresses));
        let hold = mount.snapshot().map(|snapshot| SnapshotHold::begin(client.view_of(snapshot)));
        let hold = OptionFuture::from(hold).await;
        if reporting {
            background::leave_session();
        }
        let ended = wait(&client, (&mount, folder), holder, signals).await;
        OptionFuture::from(hold.map(SnapshotHold::release)).await;
        ended
    };
    let result = served.await;
    // `umount` waits for this process, so that no server waits for this client afterwards.
    close_sessions(&client).await;
    spools.end().await;
    result
}

/// Returns the directory to mount, and the snapshot that it is in. A mount of an unreachable directory would hang.
async fn find_root(client: &Client, plan: &Plan) -> Result<(InodeId, Option<SnapshotView>), Miss> {
    let (caller, path) = (mounting_user(), &plan.source.path);
    let (failed, mut snapshot) = (|error| miss(error, no_root(path, caller.uid, error)), None);
    let found = match &plan.options.snapshot {
        None => client.resolve(&caller, path.as_bytes()).await.map_err(failed)?,
        Some(name) => {
            let around = client.snapshots_around(&caller, path.as_bytes()).await.map_err(failed)?;
            let absent = |why| {
                Failure::text(Kind::Failed, format!("{path} in the snapshot '{name}': {why}"))
            };
            let named = around.into_iter().rfind(|(of, _)| of.name == *name);
            let (row, below) = named.ok_or_else(|| {
                Miss::Lasting(absent(
                    "there is no such snapshot; see 'ministryctl snapshot list'".to_owned(),
                ))
            })?;
            snapshot
                .insert(client.view_of(row))
                .resolve(&caller, &below)
                .await
                .map_err(|error| miss(error, absent(error.to_string())))?
        }
    };
    (found.kind == FileKind::Directory)
        .then_some((found.inode, snapshot))
        .ok_or_else(|| failed(FsError::NotDirectory))
}

/// A call gives up after a minute, but the mount may be told to wait longer.
fn miss(error: FsError, failure: Failure) -> Miss {
    if error == FsError::TimedOut { Miss::Passing(failure) } else { Miss::Lasting(failure) }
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

async fn mount(
    client: &Client,
    snapshot: Option<SnapshotView>,
    options: MountOptions,
) -> Result<Mount, Failure> {
    let (runtime, client) = (Handle::current(), client.clone());
    let start = move || Mount::start_showing(client, snapshot, &options, &runtime);
    tokio::task::spawn_blocking(start).await.context("cannot start the mount")?.map_err(explain)
}

async fn wait(
    client: &Client,
    (mount, credentials): (&Mount, &Path),
    holder: &Channel,
    [mut terminate, mut interrupt, mut hang_up]: [Signal; 3],
) -> Result<(), Failure> {
    let profiles = ProfileSocket::serve(mount.device(), mount.profiler(), client.held_leases());
    let (worker, version) = (std::process::id(), env!("CARGO_PKG_VERSION"));
    tracing::info!(path = %mount.path().text(), device = mount.device(), worker, version, "mounted");
    holder.send(&Message::Serving(mount.device().to_owned()), &[]);
    let mut may_linger = false;
    let ended = loop {
        tokio::select! {
            ended = mount.ended() => {
                may_linger = true;
                break ended;
            }
            Ok(()) = succession::asked_to_park(holder) => succession::hand_over(holder, mount).await,
            _ = terminate.recv() => break end(mount).await,
            _ = interrupt.recv() => break end(mount).await,
            _ = hang_up.recv() => break end(mount).await,
        }
    };
    tracing::info!(path = %mount.path().text(), "unmounted");
    drop(profiles);
    let mut outcome = sync_rest(client).await;
    holder.send(&Message::Ended(outcome as u8), &[]);
    if may_linger && (outcome == Outcome::Unreachable || client.has_unsaved_changes()) {
        tracing::warn!("the last changes wait; after a signal, only those in the spool are kept");
        tokio::select! {
            last = keep_sending(client, credentials, outcome) => outcome = last,
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    outcome.check(mount.path())?;
    ended.map_err(|error| Failure::text(Kind::Failed, format!("the mount failed: {error}")))
}

/// Makes the last changes of a mount that has ended durable, for the time of an operation.
async fn sync_rest(client: &Client) -> Outcome {
    let synced = tokio::select! {
        biased;
        synced = client.sync_all() => synced,
        () = client.until_refused() => {
            tracing::error!("the last changes cannot be sent: the certificate is revoked or has expired");
            return Outcome::Lost;
        }
    };
    match synced {
        Ok(()) => Outcome::Sent,
        Err(error) => {
            tracing::error!(%error, "not all changes have reached the cluster");
            if error == FsError::TimedOut { Outcome::Unreachable } else { Outcome::Lost }
        }
    }
}

/// Goes on until all changes are applied or saved. Whoever removes, replaces or revokes the credentials has given the cluster up.
async fn keep_sending(client: &Client, credentials: &Path, first: Outcome) -> Outcome {
    let is_wanted = || match Identity::load(credentials, Role::Client) {
        Ok(_) if client.is_refused() => false,
        Ok(identity) => identity.peer().cluster == client.map().borrow().cluster,
        Err(error) => !matches!(error, IdentityFileError::NotJoined { .. }),
    };
    let mut outcome = first;
    while outcome == Outcome::Unreachable && is_wanted() {
        outcome = sync_rest(client).await;
    }
    while client.has_unsaved_changes() && is_wanted() {
        sleep(UNSAVED_PAUSE).await;
    }
    if outcome == Outcome::Sent {
        tracing::info!("the last changes have reached the cluster");
    }
    outcome
}

fn explain(error: MountError) -> Failure {
    match error {
        MountError::NoDevice
        | MountError::NoProgram
        | MountError::DeviceClosed
        | MountError::AllowOther
        | MountError::Permissions(_)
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
