//! Takes requests from connections, and replies. Uses all other layers.
//!
//! ```text
//!  connection ─── job ───┬─ reads, changes: wait for conflicting ───┬─ disk::local: the chunk store
//!   (one task each way)  │   requests (one task a request)          └─ replication::forwarding: the other members
//!                        ├─ syncs: joins the sync that covers it ── the same, once for all
//!                        ├─ copy: fetches the bytes first, then continues as a write
//!                        ├─ replica_reads: slaves answer reads of files that nobody writes
//!                        ├─ shadows: saves blocks for snapshots first, and reads them
//!                        ├─ cold: answers from a tier, and brings bytes back before they change
//!                        └─ rejected at once: wrong epoch, no memory, invalid
//! ```

mod answer;
mod changes;
pub mod cold;
pub mod connection;
mod copy;
mod job;
pub mod memory;
pub mod probes;
mod reads;
mod replica_reads;
pub mod senders;
pub mod shadow_space;
mod shadows;
mod validation;

use std::sync::Arc;

use ministry_roles_common::threads::Threads;
use ministry_transport::data_stream::router::DataRouter;

use super::recovery::Recovery;
use super::replication::Replication;
use super::tasks::Tasks;
use cold::{ColdData, ColdEnvironment};
use memory::{Memory, MemoryBounds};
use senders::Senders;

/// The state that the data connections of this node share.
pub(super) struct Serving {
    tasks: Tasks,
    replication: Arc<Replication>,
    recovery: Arc<Recovery>,
    pub senders: Arc<Senders>,
    memory: Memory,
    saved: Arc<shadows::Saved>,
    cold: Arc<ColdData>,
    /// Reads bytes to copy from other masters.
    router: DataRouter,
}

impl Serving {
    pub(super) fn new(
        tasks: Tasks,
        recovery: Arc<Recovery>,
        (cold, threads): (ColdEnvironment, Threads),
        router: DataRouter,
        memory: MemoryBounds,
    ) -> Arc<Serving> {
        let saved = Arc::<shadows::Saved>::default();
        let cold =
            ColdData::new(tasks.clone(), Arc::clone(&recovery), cold, threads, Arc::clone(&saved));
        Arc::new(Serving {
            tasks,
            replication: Arc::clone(&recovery.replication),
            recovery,
            senders: Arc::default(),
            memory: Memory::new(memory),
            saved,
            cold,
            router,
        })
    }
}
