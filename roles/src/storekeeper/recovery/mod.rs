//! Makes members equal again after a failure. Uses [`super::disk`] and [`super::replication`].
//!
//! ```text
//!  master_tasks ─┬─ takeover: this node has become master ─┬─ levelling: copies what differs
//!                └─ catch_up: a member is not in sync ─────┤   ├─ pacing: lets clients go first
//!  scrub: verifies all replicas from time to time ─────────┘   ├─ repair: replaces a damaged block
//!                                                            └─ walk: chooses the regions
//!  leftovers: removes the objects of groups that this node has left
//! ```

pub mod catch_up;
pub mod leftovers;
pub mod levelling;
pub mod master_tasks;
mod pacing;
pub mod repair;
pub mod scrub;
pub mod takeover;
mod walk;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

use super::replication::Replication;
use super::tasks::Tasks;
use pacing::Pacing;
use scrub::Scrub;

/// The state of the copies and scrubs of this node.
pub(super) struct Recovery {
    tasks: Tasks,
    pub replication: Arc<Replication>,
    pub scrub: Scrub,
    pub pacing: Pacing,
    /// Limits the bytes that are copied to other members at the same time.
    copying: Semaphore,
    copied_bytes: AtomicU64,
}

impl Recovery {
    pub(super) fn new(
        tasks: Tasks,
        replication: Arc<Replication>,
        copy_mib_per_second: u32,
    ) -> Arc<Recovery> {
        Arc::new(Recovery {
            tasks,
            replication,
            scrub: Scrub::default(),
            pacing: Pacing::new(copy_mib_per_second),
            copying: Semaphore::new(pacing::FLIGHT_BYTES_MAX as usize),
            copied_bytes: AtomicU64::new(0),
        })
    }

    /// Returns how much file data was copied to other members.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }
}
