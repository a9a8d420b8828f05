//! Storekeeper: stores file data (like Ceph's OSD or GFS's chunkserver).
//!
//! `ministryd` creates one [`Storekeeper`] and passes it the connections of the data service. In
//! some placement groups the node is the master: it orders the changes, applies them locally and at
//! every other in-sync member at the same time, and replies when all have them. In others it is a
//! slave and applies what the master sends.
//!
//! ```text
//!  connection ─ Arrival ─┬─ ranges: waits for conflicting requests ─┬─ local: the chunk store
//!   (one task each way)  │   (one task a request)                   └─ forward: the other members
//!                        ├─ syncs: joins the sync that covers it ── the same, once for all
//!                        ├─ copy: fetches the bytes first, then continues as a write
//!                        └─ rejected at once: wrong epoch, no memory, invalid
//!
//!  groups ─┬─ takeover: this node has become master ─┬─ levelling: copies what differs
//!          └─ catch_up: a member is not in sync ─────┘
//!  unfinished, missed: the changes that not all members have
//!  repair: replaces a damaged block               contacts: notices members that do not answer
//!  leftovers: removes the objects of groups that this node has left
//!  replica_reads: slaves answer reads of files that nobody writes
//!  scrub: verifies all replicas from time to time
//! ```
//!
//! # Change of the members
//!
//! The president decides which members are in sync and which one is master, and writes it to the
//! cluster log (as in Kafka's in-sync replicas, with the primary-backup scheme of PacificA, 2008).
//! A change needs all in-sync members. The next master is always one of them. Once it has adopted
//! its epoch, the previous one can complete no change. Loans keep that one from reading ([`loans`]).
//! A member that was removed gets all changes again before it is compared and counts again.
//!
//! # Invariants
//!
//! - Only changes that every in-sync member of the placement group has are acknowledged.
//! - Changes of the same bytes have the same order at all members ([`range_locks`]). Leftover
//!   requests of an older connection never take effect after newer ones ([`senders`]).
//! - A change that has begun continues until every in-sync member has it, even if its sender is
//!   gone, so that the members do not diverge. Meanwhile its bytes cannot be read.
//! - Each request gets a reply shortly after [`ANSWER_WITHIN`] at the latest, if only
//!   [`ministry_wire::data::DataError::Waiting`]. The sender then repeats it.
//! - Memory is bounded per kind of request, and no request waits for it forever: see [`memory`].
//!   The data in flight to one member is bounded too ([`replication`]).
//!
//! # Failure modes
//!
//! If a member does not answer, changes wait until the president has removed it from the in-sync
//! set, usually for less than a second. Changes need two copies: if only the master is left,
//! they wait for another member. A member whose disk hangs counts as one that does not answer after
//! the setting `disk_hangs_after`. Reads need half of the other members for their loans.
//! A damaged block is repaired from another member. If none has a good copy, it is reported as
//! damaged, and never served. A failed sync ends the process through the
//! hook given to [`Storekeeper::new`].

mod answer;
mod catch_up;
mod connection;
mod contacts;
mod copy;
mod disk_health;
mod effects;
mod group_commit;
mod groups;
mod job;
mod leftovers;
mod levelling;
mod loans;
mod local;
mod master_tasks;
mod memory;
mod missed;
mod pacing;
mod permits;
mod progress;
mod range_locks;
mod repair;
mod replica_reads;
mod replication;
mod scrub;
mod senders;
mod syncs;
mod takeover;
mod unfinished;
mod validation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_storage::ChunkStore;
pub use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_transport::data_stream::DataStreams;
use ministry_transport::data_stream::router::DataRouter;
use ministry_transport::{BoxedStream, PeerIdentity};
use ministry_types::government::ClusterMap;
use ministry_types::settings::RecoverySettings;
use ministry_types::{ClientId, Incarnation, NodeId};
use ministry_wire::admin::{ScrubPart, ScrubReport};
use ministry_wire::node::StorageReport;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::activity::Activity;
use crate::clock::Clock;
use effects::Effects;
use groups::Groups;
use loans::Loans;
use local::Local;
pub use local::{FatalHook, Threads};
use memory::{Memory, MemoryBounds};
use pacing::Pacing;
use range_locks::RangeLocks;
use replication::Backlogs;
use scrub::Scrub;
use senders::Senders;
use syncs::Syncs;
use unfinished::Changes;

/// Regions that a node copies to members at the same time, if clients go first.
const REGIONS_COPIED_AT_ONCE: usize = 4;

/// Serves file data, see the module documentation. Dropping it ends all its tasks.
pub struct Storekeeper {
    shared: Arc<Shared>,
}

/// What a storekeeper gets from its node, besides disk and network.
#[derive(Clone)]
pub struct Environment {
    /// Where calls of the chunk store run.
    pub threads: Threads,
    /// Limits of the disk, of copies and of scrubs.
    pub recovery: RecoverySettings,
    /// The wall clock, for the schedule of scrubs.
    pub clock: Arc<dyn Clock>,
}

/// State shared by all tasks.
struct Shared {
    me: NodeId,
    /// The process, drawn at its start.
    incarnation: Incarnation,
    map: watch::Receiver<Arc<ClusterMap>>,
    streams: Arc<DataStreams>,
    groups: Groups,
    changes: Arc<Changes>,
    effects: Effects,
    loans: Loans,
    /// Members that do not answer this node, although it waits for them.
    silent: Mutex<BTreeSet<NodeId>>,
    scrub: Scrub,
    /// Limits the regions that are copied to other members at the same time.
    copying: Semaphore,
    pacing: Pacing,
    /// Number of requests of clients.
    requests: AtomicU64,
    /// Wakes [`contacts`] for such a request.
    request_arrived: Notify,
    /// File data that was copied to other members.
    copied_bytes: AtomicU64,
    local: Local,
    ranges: Arc<RangeLocks>,
    sources: Arc<Senders>,
    backlogs: Backlogs,
    /// Reads bytes to copy from other masters.
    router: DataRouter,
    syncs: Syncs,
    memory: Memory,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Storekeeper {
    /// Creates a storekeeper. `map` is the node's copy of the cluster map. `streams` has all data
    /// connections of this process to other nodes. `fatal` is called at most once, when the chunk
    /// store can no longer be used, and should end the process. Must be called within a runtime.
    pub fn new(
        me: NodeId,
        store: Arc<ChunkStore>,
        map: watch::Receiver<Arc<ClusterMap>>,
        streams: Arc<DataStreams>,
        environment: Environment,
        fatal: FatalHook,
    ) -> Storekeeper {
        let local = Local::new(store, environment.threads, environment.recovery, fatal);
        Storekeeper::with_memory(me, local, map, streams, environment, MemoryBounds::default())
    }

    /// Like [`Storekeeper::new`], with other memory limits.
    fn with_memory(
        me: NodeId,
        local: Local,
        map: watch::Receiver<Arc<ClusterMap>>,
        streams: Arc<DataStreams>,
        environment: Environment,
        memory: MemoryBounds,
    ) -> Storekeeper {
        // The node follows the cluster log, so a hint that the map is outdated is not needed.
        let router = DataRouter::new(Arc::clone(&streams), map.clone(), Arc::default());
        let shared = Arc::new(Shared {
            me,
            incarnation: Incarnation(streams.incarnation()),
            map,
            streams,
            groups: Groups::default(),
            changes: Arc::default(),
            effects: Effects::default(),
            loans: Loans::new(),
            silent: Mutex::default(),
            scrub: Scrub::default(),
            copying: Semaphore::new(REGIONS_COPIED_AT_ONCE),
            pacing: Pacing::new(environment.recovery.copy_mib_per_second),
            requests: AtomicU64::new(0),
            request_arrived: Notify::new(),
            copied_bytes: AtomicU64::new(0),
            router,
            local,
            ranges: RangeLocks::new(),
            sources: Arc::default(),
            backlogs: Backlogs::default(),
            syncs: Syncs::default(),
            memory: Memory::new(memory),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        // Shown before the first write waits.
        metrics::gauge!("ministry_storekeeper_waiting").increment(0);
        let keeping = Arc::clone(&shared);
        shared.spawn(async move { keeping.local.maintain(|| keeping.uncertain()).await });
        shared.spawn(master_tasks::run(Arc::clone(&shared)));
        shared.spawn(contacts::watch(Arc::clone(&shared)));
        shared.spawn(leftovers::run(Arc::clone(&shared)));
        shared.spawn(scrub::run(Arc::clone(&shared), environment));
        Storekeeper { shared }
    }

    /// Serves the requests of one connection until it ends. Counts its bytes in `activity`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the connection. Changes that have begun continue.
    pub async fn serve(&self, peer: PeerIdentity, activity: Arc<Activity>, stream: BoxedStream) {
        let serving = connection::serve(&self.shared, peer, activity, stream);
        tokio::select! {
            () = serving => {}
            () = self.shared.stop.cancelled() => {}
        }
    }

    /// Closes the connections of these clients. Requests that have arrived go on, in front of all later ones for the
    /// same bytes. The clients can connect again.
    pub fn disconnect(&self, clients: &BTreeSet<ClientId>) {
        clients.iter().for_each(|client| self.shared.sources.disconnect(*client));
    }

    /// Call this when the node knows every cluster map that it has acted on before its restart. From
    /// now on, it supports masters.
    pub fn map_is_current(&self) {
        self.shared.loans.begin();
    }

    /// Returns the state of the scrub. `start`: begins one, unless it is running.
    pub fn scrub(&self, start: bool) -> ScrubReport {
        if start {
            self.shared.scrub.start();
        }
        self.shared.scrub.whole.report()
    }

    /// Begins to scrub a part of the data. `false`: another part is being scrubbed.
    pub fn scrub_part(&self, part: ScrubPart) -> bool {
        scrub::start_part(&self.shared, part)
    }

    /// Returns the state of the last scrub of a part.
    pub fn scrubbed_part(&self) -> ScrubReport {
        self.shared.scrub.part.report()
    }

    /// Returns the node's report for the president.
    pub fn report(&self) -> StorageReport {
        let map = self.shared.map();
        StorageReport {
            offers: self.shared.offers(),
            silent: self.shared.silent.lock().clone(),
            unfit: self.shared.unfit(),
            disk_stalled: self.shared.local.health.stalled(),
            disk_slow: self.shared.local.health.slow(),
            unsynced: self.shared.local.unsynced.clone(),
            catching_up: self.shared.groups.catching_up(),
            copied_bytes: self.shared.copied_bytes.load(Ordering::Relaxed),
            epoch: map.pgs.groups.iter().map(|group| group.epoch).max().unwrap_or_default(),
        }
    }

    /// Stops all tasks and waits until the chunk store is no longer in use. Changes that other
    /// members lack stay incomplete until their senders repeat them.
    pub async fn stop(&self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
        self.shared.local.close(self.shared.uncertain()).await;
    }
}

impl Drop for Storekeeper {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

impl std::fmt::Debug for Storekeeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Storekeeper({})", self.shared.me.short())
    }
}

impl Shared {
    /// Spawns a task that ends with the storekeeper.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        // Boxed, because a request's future is large, and each layer around it would copy it.
        let task = Box::pin(task);
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }
}

#[cfg(test)]
mod tests;
