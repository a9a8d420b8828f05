//! Limits the memory of request payloads.
//!
//! [`super::connection`] reserves memory for a payload before it reads it, [`super::copy`] for
//! bytes to fetch, [`super::job`] for the reply to a read.
//!
//! # Invariants
//!
//! No request waits for memory forever. Each kind of request has its own memory, and a holder of
//! one kind waits only for kinds below it:
//!
//! | holds | may wait for |
//! |---|---|
//! | a copy | reads at another master, then as a write |
//! | a write of a client, at the master | forwarded writes at the other members |
//! | a read | a write of the same bytes that has begun; its reader, for a bounded time |
//! | a forwarded write, at a slave | the disk of its own node |
//!
//! The last row always ends, so all do: two masters that are each other's slaves cannot exhaust
//! each other's memory. The slots of a connection are independent of this: each request releases
//! its slot within a bounded time, whether it is complete or not ([`crate::ANSWER_WITHIN`]).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::replication::forwarding::REQUEST_BYTES;

/// How long a payload waits for memory before its request is rejected as busy.
const PATIENCE: Duration = Duration::from_millis(200);

/// Maximum bytes in use at a time, by kind.
#[derive(Debug, Clone, Copy)]
pub struct MemoryBounds {
    /// Payloads of writes of clients, at the master.
    pub client_writes: usize,
    /// Payloads of writes that masters forward to this node. Enough for the maximum of two masters
    /// (`replication::forwarding`), so in a cluster of three nodes none is rejected.
    pub forwarded_writes: usize,
    /// Bytes fetched for copies.
    pub copies: usize,
    /// Replies to reads.
    pub reads: usize,
    /// Replies to reads on one connection, so that a blocked peer leaves memory for others.
    pub reads_of_connection: usize,
}

impl Default for MemoryBounds {
    fn default() -> MemoryBounds {
        MemoryBounds::scaled(1)
    }
}

impl MemoryBounds {
    /// Returns a multiple of the bounds for a small machine.
    pub fn scaled(scale: usize) -> MemoryBounds {
        MemoryBounds {
            client_writes: scale * (32 << 20),
            forwarded_writes: scale * (16 << 20),
            copies: scale * (16 << 20),
            reads: scale * (24 << 20),
            reads_of_connection: scale * (6 << 20),
        }
    }
}

/// Memory of request payloads, see the module documentation.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) bounds: MemoryBounds,
    pub(super) copies: Arc<Semaphore>,
    /// For copies that may wait for a tier, which can take any time.
    pub(super) cold_copies: Arc<Semaphore>,
    pub(super) reads: Arc<Semaphore>,
    client_writes: Arc<Semaphore>,
    forwarded_writes: Arc<Semaphore>,
}

impl Memory {
    pub(super) fn new(bounds: MemoryBounds) -> Memory {
        let room = |bytes| Arc::new(Semaphore::new(bytes));
        Memory {
            bounds,
            copies: room(bounds.copies),
            cold_copies: room(bounds.copies.div_ceil(2)),
            reads: room(bounds.reads),
            client_writes: room(bounds.client_writes),
            forwarded_writes: room(bounds.forwarded_writes),
        }
    }

    /// Reserves memory for a payload. `None`: there is none within [`PATIENCE`].
    pub(super) async fn for_payload(
        &self,
        bytes: usize,
        forwarded: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let room = if forwarded { &self.forwarded_writes } else { &self.client_writes };
        let wanted = match bytes {
            // Requests without payload are bounded by the connections, and pass while writes wait.
            0 => 0,
            bytes => bytes + REQUEST_BYTES,
        };
        let taken = timeout(PATIENCE, Arc::clone(room).acquire_many_owned(wanted as u32));
        taken.await.ok().map(|taken| taken.expect("the memory stays open"))
    }
}
