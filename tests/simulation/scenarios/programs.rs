//! Starts the clients and operators of scenarios.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_client::{Caching, Client, NewObject};
use ministry_transport::{Security, Subject};
use ministry_types::migration::Migration;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use ministry_wire::volumes::VolumeRequest;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::governed;
use crate::clients::{WorldClock, connect, connect_by, me};
use crate::network::{HostId, Link};
use crate::operator::Operator;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Timeout of a program, in milliseconds.
const ENDS: u64 = 10_000;
/// Timeout of a phase and of a recovery, in milliseconds.
pub const RECOVERS: u64 = 20_000;
/// Time until a killed node starts again. Another member is minister by then.
const DOWN: u64 = 800;
/// With so many further ministries, most nodes are minister of several.
pub const MINISTRIES: usize = 12;
/// Number of files, so that the master of one is no member of the ministry.
const FILES: u8 = 16;

/// A file whose master is no member of its ministry.
pub struct ApartFile {
    pub inode: InodeId,
    pub master: HostId,
    pub minister: HostId,
}

/// Creates such a file in the root. `None`: that has timed out.
pub fn create_apart(run: &mut Run, content: Bytes) -> Option<ApartFile> {
    let inodes = Arc::new(Mutex::new(Vec::new()));
    let (created, tick) = (Arc::clone(&inodes), trace::tick());
    start(run, "creator", move |client| async move {
        for number in 0..FILES {
            let name = format!("{tick}-{number}");
            let file =
                client.put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, content.clone()).await?;
            created.lock().push(file.inode);
        }
        Ok(client)
    });
    if !until_working(run, 0) {
        return None;
    }
    let (map, ministry) = (run.map(), &run.map().ministries[&MinistryId::ROOT]);
    let with_master =
        |inode: &InodeId| Some((*inode, map.pgs.get(map.group_of(*inode, 0)?)?.master));
    let found = inodes
        .lock()
        .iter()
        .filter_map(with_master)
        .find(|(_, master)| !ministry.members.contains(master));
    let (inode, master) = found.expect("two of five nodes are no members");
    let [master, minister] = [master, ministry.minister.expect("it is served")]
        .map(|id| run.world.number(id).expect("a node"));
    Some(ApartFile { inode, master, minister })
}

/// Runs a program with a new client without caches.
pub fn start<F>(
    run: &mut Run,
    name: &str,
    program: impl FnOnce(Client) -> F + Send + 'static,
) -> HostId
where
    F: Future<Output = Result<Client, FsError>> + Send,
{
    start_with(run, name, Caching::None, program)
}

/// Runs a program with a new client with these caches.
pub fn start_with<F>(
    run: &mut Run,
    name: &str,
    cache: Caching,
    program: impl FnOnce(Client) -> F + Send + 'static,
) -> HostId
where
    F: Future<Output = Result<Client, FsError>> + Send,
{
    start_boxed(run, name, cache, Box::new(|client| Box::pin(async { program(client).await })))
}

type Program = Box<dyn FnOnce(Client) -> BoxFuture<'static, Result<Client, FsError>> + Send>;

fn start_boxed(run: &mut Run, name: &str, cache: Caching, program: Program) -> HostId {
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_client(
        name,
        |link: Link, security: Arc<Security>, mut rng: SmallRng| async move {
            let clock = Arc::new(WorldClock::default());
            match program(connect_by(link, security, &mut rng, clock, cache).await).await {
                Ok(client) => _ = client.shutdown().await,
                Err(error) => trace::breach(format_args!("a call has failed: {error}")),
            }
            shared.works(false);
        },
    )
}

/// Stops a program for ever, without a word to the cluster.
pub fn stop(run: &mut Run, host: HostId) {
    run.world.pause(host, u64::from(u32::MAX));
    run.shared.works(false);
}

/// Runs until only so many programs are left.
pub fn until_working(run: &mut Run, programs: usize) -> bool {
    run.until("a client ends", ENDS, |run| run.shared.working() == programs)
}

/// Starts an operator who begins or ends the drain of a node.
pub fn drain(run: &mut Run, node: usize, draining: bool) {
    let id = run.world.id(node);
    run.world.start_guest("operator", Subject::Operator, |link, security, _| async move {
        Operator::new(link, security).drain(id, draining).await;
    });
}

/// Starts an operator who creates ministries for directories of the root.
pub fn create_ministries(run: &mut Run, count: usize) {
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_guest("operator", Subject::Operator, |link, security, mut rng| async move {
        let operator = Operator::new(link.clone(), Arc::clone(&security));
        let client = connect(link, security, &mut rng).await;
        for number in 0..count {
            let (name, new) = (format!("ministry-{number}"), NewObject::directory(0o755));
            let made = client.create(&me(), InodeId::ROOT, name.as_bytes(), new).await;
            let Ok(attributes) = made else {
                return trace::breach(format_args!("{name} cannot be made: {made:?}"));
            };
            operator.create_ministry(attributes.inode, &name).await;
        }
        client.shutdown().await.ok();
        shared.works(false);
    });
}

/// Runs until all ministers serve, and checks the tree.
pub fn recover(run: &mut Run) -> bool {
    run.until("all ministers serve", RECOVERS, |run| governed(run) == run.map().ministries.len())
        && run.check_tree()
}

/// Returns the node that is appointed for a ministry.
pub fn minister(run: &Run, ministry: MinistryId) -> usize {
    let minister = run.map().ministries[&ministry].minister;
    minister.and_then(|node| run.world.number(node)).expect("it is served")
}

/// Runs a program to its end, and returns its result.
pub fn call<T, F>(run: &mut Run, program: impl FnOnce(Client) -> F + Send + 'static) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, FsError>> + Send,
{
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    let others = run.shared.working();
    start(run, "caller", |client| async move {
        drop(sender.send(program(client.clone()).await?));
        Ok(client)
    });
    until_working(run, others).then(|| receiver.try_recv().ok())?
}

/// Creates a directory.
pub async fn mkdir(client: &Client, parent: InodeId, name: &str) -> Result<InodeId, FsError> {
    Ok(client.create(&me(), parent, name.as_bytes(), NewObject::directory(0o755)).await?.inode)
}

/// Returns the node that is president.
pub fn president(run: &Run) -> Option<usize> {
    (0..node_count()).find(|node| run.world.status(*node).is_some_and(|status| status.president))
}

/// Kills the minister of a ministry, or else all nodes, and starts them again.
pub fn kill(run: &mut Run, victim: Option<MinistryId>) -> bool {
    let nodes = victim.map(|id| minister(run, id)).map_or(0..node_count(), |node| node..node + 1);
    kill_nodes(run, nodes)
}

/// Kills these nodes, and starts them again.
pub fn kill_nodes(run: &mut Run, nodes: Range<usize>) -> bool {
    nodes.clone().for_each(|node| run.world.crash_node(node, true));
    let is_sound = run.steps(DOWN);
    nodes.for_each(|node| run.world.start_node(node));
    is_sound
}

/// Starts a program of an operator.
pub fn operate<F>(run: &mut Run, program: impl FnOnce(Operator) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    run.world.start_guest("operator", Subject::Operator, |link, security, _| async move {
        program(Operator::new(link, security)).await;
    });
}

/// Runs an operator's program to its end, and returns its result.
pub fn ask_operator<T, F>(
    run: &mut Run,
    program: impl FnOnce(Operator) -> F + Send + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send,
{
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    operate(run, |operator| async move { drop(sender.send(program(operator).await)) });
    run.until("the operator has an answer", ENDS, |_| !receiver.is_empty());
    receiver.try_recv().ok()
}

/// Orders a migration with batches of four inodes, and runs until a node has applied the order.
pub fn begin_migration(run: &mut Run, goal: MigrationGoal) -> Option<Migration> {
    operate(run, |operator| async move { drop(operator.begin_migration(goal, 4).await) });
    run.until("a migration begins", ENDS, |run| !run.routing().migrations.is_empty());
    run.routing().migrations.values().next().cloned()
}

/// Runs until all ministries have the result of a request.
pub fn change_volumes(run: &mut Run, request: VolumeRequest) -> bool {
    let is_done = Signal::default();
    let (signal, shared) = (is_done.clone(), run.shared.clone());
    operate(run, move |operator| async move {
        let version = operator.change_volumes(request).await.version;
        while shared.with(|history| history.routing.version) < version {
            sleep(Duration::from_millis(1)).await;
        }
        signal.set();
    });
    run.until("the volumes change", RECOVERS, |_| is_done.is_set())
}

/// Makes a directory the root of a volume.
pub fn create_volume(run: &mut Run, directory: InodeId) -> Option<VolumeId> {
    let request = VolumeRequest::Create(directory, format!("/{directory}"));
    if change_volumes(run, request) && !run.routing().volumes.is_ready(VolumeId(directory)) {
        trace::breach(format_args!("{directory} is no volume: {:?}", run.routing().volumes));
    }
    (!trace::is_broken()).then_some(VolumeId(directory))
}

/// Changes a setting of a volume.
pub fn set_volume(run: &mut Run, volume: VolumeId, setting: VolumeSetting) -> bool {
    change_volumes(run, VolumeRequest::Set(volume, setting))
}

/// Runs until no migration is left.
pub fn until_migrated(run: &mut Run) -> bool {
    run.until("the migration ends", RECOVERS, |run| run.routing().migrations.is_empty())
}

/// Checks that the map gives these inodes to a ministry.
pub fn check_owner(run: &Run, inodes: &[InodeId], owner: MinistryId) -> bool {
    for inode in inodes.iter().filter(|inode| run.map().ownership.owner(**inode) != Some(owner)) {
        trace::breach(format_args!("inode {inode} has not come to ministry {owner}"));
    }
    !trace::is_broken()
}

/// Lets programs wait for a step of their scenario, or the other way round.
#[derive(Clone, Default)]
pub struct Signal(Arc<AtomicBool>);

impl Signal {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub async fn wait(&self) {
        while !self.is_set() {
            sleep(Duration::from_millis(1)).await;
        }
    }
}
