//! Storekeeper: stores file data (like Ceph's OSD or GFS's chunkserver).
//!
//! `ministryd` creates one [`Storekeeper`] and passes it the connections of the data service. In
//! some placement groups the node is the master: it orders the changes, applies them locally and at
//! every other in-sync member at the same time, and replies when all have them. In others it is a
//! slave and applies what the master sends.
//!
//! # Layers
//!
//! A folder uses only those listed before it, and nothing that this file defines. One type owns its
//! state, and a function takes the lowest owner that has what it needs.
//!
//! | folder | owner | job |
//! |---|---|---|
//! | [`disk`] | [`Local`] | calls the chunk store of this node |
//! | [`replication`] | [`Replication`] | keeps the members of a group equal |
//! | [`recovery`] | [`Recovery`] | makes them equal again after a failure |
//! | [`serve`] | [`Serving`] | takes requests from connections, and replies |
//!
//! Tasks are started through [`Tasks`], so that they end with the storekeeper.
//!
//! # Change of the members
//!
//! The president decides which members are in sync and which one is master, and writes it to the
//! cluster log (as in Kafka's in-sync replicas, with the primary-backup scheme of PacificA, 2008).
//! A change needs all in-sync members. The next master is always one of them. Once it has adopted
//! its epoch, the previous one can complete no change. Loans keep that one from reading
//! ([`replication::loans`]). A member that was removed gets all changes again before it is compared
//! and counts again.
//!
//! # Invariants
//!
//! - Only changes that every in-sync member of the placement group has are acknowledged.
//! - Changes of the same bytes have the same order at all members ([`replication::range_locks`]).
//!   Leftover requests of an older connection never take effect after newer ones
//!   ([`serve::senders`]).
//! - A change that has begun continues until every in-sync member has it, even if its sender is
//!   gone, so that the members do not diverge. Meanwhile its bytes cannot be read.
//! - No copy is destroyed on the word of one disk ([`disk::proof`]).
//! - Each request gets a reply shortly after [`ANSWER_WITHIN`] at the latest, if only
//!   [`ministry_wire::data::DataError::Waiting`]. The sender then repeats it. A read that the disk
//!   has begun, a copy and a forwarded change would begin anew. So they send heartbeats instead,
//!   until the disk counts as hanging.
//! - Memory is bounded per kind of request, and no request waits for it forever: see
//!   [`serve::memory`]. The data in flight to one member is bounded too
//!   ([`replication::forwarding`]).
//!
//! # Failure modes
//!
//! If a member does not answer, changes wait until the president has removed it from the in-sync
//! set, usually for less than a second. Changes need two copies: if only the master is left,
//! they wait for another member. A member whose disk hangs counts as one that does not answer after
//! the setting `disk_hangs_after`. Reads need half of the other members for their loans.
//! A damaged block or object is repaired from another member. If none has a good copy, it is reported as
//! damaged, and never served. A failed sync ends the process through the
//! hook given to [`Storekeeper::new`].

mod disk;
mod recovery;
mod replication;
mod serve;
mod tasks;

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_roles_common::activity::Activity;
use ministry_roles_common::capabilities::CapabilityKey;
use ministry_roles_common::clock::Clock;
use ministry_storage::ChunkStore;
pub use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_transport::data_stream::DataStreams;
use ministry_transport::data_stream::router::DataRouter;
use ministry_transport::{BoxedStream, PeerIdentity};
use ministry_types::check::{ObjectProbe, StoredObject};
use ministry_types::government::ClusterMap;
use ministry_types::settings::{RecoverySettings, Sizing};
use ministry_types::stores::{ScrubFindings, StoreHealth, StoreHistory};
use ministry_types::{ClientId, Incarnation, NodeId, ObjectId};
use ministry_wire::admin::{ScrubPart, ScrubReport};
use ministry_wire::node::StorageReport;
use tokio::sync::watch;

pub use disk::local::FatalHook;
use disk::local::Local;
pub use disk::proof::Registered;
pub use ministry_roles_common::threads::Threads;
pub use recovery::{Departures, Registry};
use recovery::{Recovery, leftovers, master_tasks, recount, scrub};
use replication::view::ClusterView;
use replication::{Replication, announcements, contacts};
pub use serve::cold::{ColdEnvironment, Ledger};
use serve::memory::MemoryBounds;
use serve::{Serving, connection};
use tasks::Tasks;

/// Serves file data, see the module documentation. Dropping it ends all its tasks.
pub struct Storekeeper {
    tasks: Tasks,
    replication: Arc<Replication>,
    recovery: Arc<Recovery>,
    serving: Arc<Serving>,
}

/// What a storekeeper gets from its node, besides disk and network.
#[derive(Clone)]
pub struct Environment {
    /// Where calls of the chunk store run.
    pub threads: Threads,
    /// Limits of the disk, of copies and of scrubs.
    pub recovery: RecoverySettings,
    /// The depth of the disk, and the size of buffers.
    pub sizing: Sizing,
    /// The wall clock, for the schedule of scrubs.
    pub clock: Arc<dyn Clock>,
    /// When the members that are not in sync have left their groups.
    pub departures: Departures,
    /// What the ministries have logged about files.
    pub registry: Registry,
    /// The records and the tiers of cold data.
    pub cold: ColdEnvironment,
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
        let clock = Arc::clone(&environment.clock);
        let Environment { threads, recovery, sizing, .. } = environment;
        let local = Local::new(store, (threads, sizing), recovery, clock, fatal);
        Storekeeper::with_memory(
            me,
            local,
            map,
            streams,
            environment,
            MemoryBounds::scaled(sizing.scale),
        )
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
        let Environment { recovery: settings, clock, departures, registry, cold, threads, .. } =
            environment;
        let tasks = Tasks::default();
        let view = ClusterView::new(me, Incarnation(streams.incarnation()), map);
        let replication = Replication::new(tasks.clone(), view, local, streams);
        let recovery = Recovery::new(
            tasks.clone(),
            Arc::clone(&replication),
            settings.copy_mib_per_second,
            departures,
            registry,
        );
        let serving =
            Serving::new(tasks.clone(), Arc::clone(&recovery), (cold, threads), router, memory);
        // Shown before the first write waits.
        metrics::gauge!("ministry_storekeeper_waiting").increment(0);
        let keeping = Arc::clone(&recovery);
        tasks.spawn(
            async move { keeping.replication.local.maintain(|| keeping.handover(false)).await },
        );
        let scanning = Arc::clone(&replication);
        tasks.spawn(async move {
            if let Err(error) = scanning.local.scan(disk::local::ALL_INODES).await {
                tracing::warn!(%error, "the objects could not be listed; retrying when needed");
            }
        });
        tasks.spawn(master_tasks::run(Arc::clone(&recovery)));
        tasks.spawn(recount::run(Arc::clone(&recovery)));
        tasks.spawn(contacts::watch(Arc::clone(&replication)));
        tasks.spawn(announcements::generations(Arc::clone(&replication)));
        tasks.spawn(announcements::completions(Arc::clone(&replication)));
        tasks.spawn(leftovers::run(Arc::clone(&replication)));
        tasks.spawn(scrub::run(Arc::clone(&recovery), clock, settings.scrub_every.get()));
        Storekeeper { tasks, replication, recovery, serving }
    }

    /// Serves the requests of one connection until it ends. Counts its bytes in `activity`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the connection. Changes that have begun continue.
    pub async fn serve(
        &self,
        peer: PeerIdentity,
        key: Option<CapabilityKey>,
        activity: Arc<Activity>,
        stream: BoxedStream,
    ) {
        let serving = connection::serve(&self.serving, peer, key, activity, stream);
        tokio::select! {
            () = serving => {}
            () = self.tasks.cancelled() => {}
        }
    }

    /// Closes the connections of these clients. Requests that have arrived go on, in front of all later ones for the
    /// same bytes. The clients can connect again.
    pub fn disconnect(&self, clients: &BTreeSet<ClientId>) {
        clients.iter().for_each(|client| self.serving.senders.disconnect(*client));
    }

    /// Call this when the node knows every cluster map that it has acted on before its restart. From
    /// now on, it supports masters.
    pub fn map_is_current(&self) {
        self.replication.loans.begin();
    }

    /// Returns the state of the scrub. `start`: begins one, unless it is running.
    pub fn scrub(&self, start: bool) -> ScrubReport {
        if start {
            self.recovery.scrub.start();
        }
        self.recovery.scrub.whole.report()
    }

    /// Begins to scrub a part of the data. `false`: another part is being scrubbed.
    pub fn scrub_part(&self, part: ScrubPart) -> bool {
        scrub::start_part(&self.recovery, part)
    }

    /// Returns the state of the last scrub of a part.
    pub fn scrubbed_part(&self) -> ScrubReport {
        self.recovery.scrub.part.report()
    }

    /// Returns what the last scrub has found: that of a part, or that of all data.
    pub fn scrub_findings(&self, of_part: bool) -> ScrubFindings {
        let scrub = &self.recovery.scrub;
        if of_part { scrub.part.findings() } else { scrub.whole.findings() }
    }

    /// Returns the processes of this node's store, and the generations that it has witnessed.
    pub fn history(&self) -> StoreHistory {
        self.replication.local.store_history()
    }

    /// Returns what this node has found wrong with file data.
    pub fn health(&self) -> StoreHealth {
        self.recovery.health()
    }

    /// Returns what this node has of objects, where it is in sync.
    pub async fn probe(&self, probes: Vec<ObjectProbe>) -> Vec<(ObjectId, StoredObject)> {
        serve::probes::answer(&self.replication, probes).await
    }

    /// Returns the old data that snapshots keep in the groups of which this node is master.
    pub async fn shadow_bytes(&self) -> Option<u64> {
        serve::shadow_space::measure(&self.replication).await.ok()
    }

    /// Returns the node's report for the president.
    pub fn report(&self) -> StorageReport {
        let Replication { view, local, groups, contacts, .. } = &*self.replication;
        let map = view.map();
        StorageReport {
            offers: groups.offers(),
            silent: contacts.silent(),
            unfit: groups.unfit(),
            disk_stalled: local.health.stalled(),
            disk_slow: local.health.slow(),
            unsynced: local.unsynced.clone(),
            catching_up: groups.catching_up(),
            copied_bytes: self.recovery.copied_bytes(),
            epoch: map.pgs.groups.iter().map(|group| group.epoch).max().unwrap_or_default(),
        }
    }

    /// Stops all tasks and waits until the chunk store is no longer in use. Changes that other
    /// members lack stay incomplete until their senders repeat them.
    pub async fn stop(&self) {
        self.tasks.stop().await;
        self.replication.local.close(self.recovery.handover(true)).await;
    }
}

impl Drop for Storekeeper {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

impl std::fmt::Debug for Storekeeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Storekeeper({})", self.replication.view.me.short())
    }
}

#[cfg(test)]
mod tests;
