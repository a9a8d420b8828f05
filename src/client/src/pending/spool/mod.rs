//! The spool: a copy of the unsent steps of all journals, in memory that outlives the process and reaches a local disk.
//!
//! A journal copies each step here before its call returns, and releases the copy when the ministry has logged the step, or
//! when the step is saved as unsent. After a crash, `sessions::replay` sends what is left. See `docs/design/spool.md`.
//!
//! # Invariants
//!
//! The bytes of a record do not change until it is released, apart from its state. So a record that has reached the disk
//! stays intact there, whichever pages are written later.
//!
//! After a power cut, a released record can be back. The ministry knows how many steps of a session it has, and the spool is
//! synced before the client lets the ministry forget that.

mod format;
mod space;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::future::BoxFuture;
use ministry_types::format::FeatureLevel;
use ministry_types::operations::{JournalStep, Preconditions};
use ministry_types::{ClientId, ClusterId, Era, InodeId, MinistryId, SessionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::format::{HEADER_BYTES, Header, Sealer, State};
use self::space::FreeSpace;

/// Size of a spool: room for the full backlogs of several ministries.
pub const SPOOL_BYTES: usize = 8 << 20;

/// The [`SPOOL_BYTES`] of a spool: a mapped file, or a simulated one.
pub trait SpoolMemory: Send + Sync + 'static {
    /// Stores bytes. A process that dies leaves its stores in their order.
    fn write(&self, offset: usize, bytes: &[u8]);

    /// Returns when the disk has all stores.
    fn sync(&self) -> BoxFuture<'static, std::io::Result<()>>;

    /// Returns whether the disk has refused a store. No later one reaches it.
    fn has_failed(&self) -> bool {
        false
    }
}

/// The mounts that may send the steps in a spool.
#[derive(Clone)]
pub struct SpoolOwner {
    /// Their cluster.
    pub cluster: ClusterId,
    /// Their client.
    pub client: ClientId,
    /// The directory that they mount.
    pub source: String,
    /// Bytes that only this client knows, such as its private key.
    pub secret: Vec<u8>,
}

/// Why a client must leave a spool as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForeignSpool {
    /// Its header cannot be read.
    #[error("its header is damaged, or a newer program has written it")]
    Unreadable,
    /// It belongs to this cluster.
    #[error("it belongs to the cluster {0}")]
    OtherCluster(ClusterId),
    /// It belongs to this client.
    #[error("it needs the credentials of the client {0}")]
    OtherClient(ClientId),
    /// The same client has written it for another directory.
    #[error("it belongs to a mount of another directory")]
    OtherSource,
}

/// Where a step stands in its journal. A spool is read by later releases, so this type never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub era: Era,
    pub ministry: MinistryId,
    pub session: SessionId,
    /// Number of earlier steps of the session.
    pub index: u64,
    pub level: FeatureLevel,
}

/// A step with all that is needed to send it or to save it. It never changes either.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub position: Position,
    pub step: JournalStep,
    pub preconditions: Preconditions,
    pub objects: [Option<InodeId>; 2],
    /// The offset of the data of the step.
    pub offset: u64,
}

/// A record that an earlier process has left.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub record: Record,
    pub spooled: Spooled,
    /// The step was not applied, and is only to be saved.
    pub is_refused: bool,
}

/// A spool with what an earlier process has left in it.
#[derive(Debug)]
pub struct OpenedSpool {
    pub(crate) leftovers: Vec<Leftover>,
    /// The spool.
    pub spool: Arc<Spool>,
    /// Number of records that are not intact. After a power cut, these can also be remains of steps that were sent.
    pub damaged: usize,
    /// Its end is missing.
    pub is_shortened: bool,
}

impl OpenedSpool {
    /// Returns the number of intact steps in it.
    pub fn steps(&self) -> usize {
        self.leftovers.len()
    }
}

/// The spool of one mount.
pub struct Spool {
    memory: Box<dyn SpoolMemory>,
    sealer: Sealer,
    space: Mutex<FreeSpace>,
    /// Signals that the last record was released.
    emptied: Notify,
    /// The disk may still have a record that was released.
    is_dirty: AtomicBool,
    in_use: Mutex<InUse>,
    /// Held during a sync, so that a second caller waits for it.
    syncing: tokio::sync::Mutex<()>,
}

/// Counts the records that the next process must find. A record counts only while it is whole in a working spool.
struct InUse {
    records: u64,
    /// See [`Spool::show_use_in`].
    word: Option<&'static AtomicU64>,
}

impl InUse {
    fn add(&mut self, records: i64) {
        self.records = self.records.strict_add_signed(records);
        self.word.inspect(|word| word.store(self.records, Ordering::Release));
    }
}

impl std::fmt::Debug for Spool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Spool(..)")
    }
}

/// The place of one record. Dropping it leaves the record for the next process.
#[derive(Debug)]
pub(crate) struct Spooled {
    spool: Arc<Spool>,
    place: Range<usize>,
    /// It counts for [`InUse`].
    is_counted: bool,
}

impl Spool {
    /// Makes a new spool in memory that has only zeros. `random` must differ each time.
    pub fn create(
        memory: Box<dyn SpoolMemory>,
        owner: &SpoolOwner,
        random: [u8; 16],
    ) -> OpenedSpool {
        let header = Header::new(owner, random).encode();
        memory.write(0, &header);
        let mut opened =
            Spool::open(&header, memory, owner, random).expect("the header is of this owner");
        opened.is_shortened = false;
        opened
    }

    /// Opens a spool whose memory begins with `content`, and has only zeros behind it. `random` must differ each time.
    pub fn open(
        content: &[u8],
        memory: Box<dyn SpoolMemory>,
        owner: &SpoolOwner,
        random: [u8; 16],
    ) -> Result<OpenedSpool, ForeignSpool> {
        let sealer = Header::decode(content)?.sealer(owner, random)?;
        let (found, damaged) = format::read_records(content, &sealer);
        let mut space = FreeSpace::new(HEADER_BYTES..SPOOL_BYTES);
        found.iter().for_each(|(place, ..)| space.take(place));
        damaged.iter().for_each(|start| memory.write(*start, &[State::Released as u8]));
        let spool = Arc::new(Spool {
            memory,
            sealer,
            space: Mutex::new(space),
            emptied: Notify::new(),
            in_use: Mutex::new(InUse { records: found.len() as u64, word: None }),
            // The earlier process may have released records that the disk still has.
            is_dirty: AtomicBool::new(content.len() > HEADER_BYTES),
            syncing: tokio::sync::Mutex::default(),
        });
        let leftover = |(place, state, record)| Leftover {
            record,
            spooled: Spooled { spool: Arc::clone(&spool), place, is_counted: true },
            is_refused: state == State::Refused,
        };
        let leftovers = found.into_iter().map(leftover).collect();
        let is_shortened = content.len() < SPOOL_BYTES;
        Ok(OpenedSpool { leftovers, spool, damaged: damaged.len(), is_shortened })
    }

    /// Fails unless `owner` may open a spool that begins with `content`.
    pub fn check_owner(content: &[u8], owner: &SpoolOwner) -> Result<(), ForeignSpool> {
        Header::decode(content)?.check(owner)
    }

    /// Returns whether a spool of any owner certainly has no steps.
    pub fn is_unused(content: &[u8]) -> bool {
        let has_no_header = content.iter().all(|byte| *byte == 0);
        let is_whole = content.len() == SPOOL_BYTES && Header::decode(content).is_ok();
        has_no_header || (is_whole && format::record_starts(content).next().is_none())
    }

    /// Returns whether new records no longer outlive the process.
    pub fn has_failed(&self) -> bool {
        self.memory.has_failed()
    }

    /// Returns whether all records are released.
    pub fn is_empty(&self) -> bool {
        self.space.lock().is_all_free()
    }

    /// Keeps the number of records in a word. If the spool has fewer after a crash, the others are lost.
    pub fn show_use_in(&self, word: &'static AtomicU64) {
        let mut in_use = self.in_use.lock();
        in_use.word = Some(word);
        in_use.add(0);
    }

    /// Waits until all records are released. Cancel safe.
    pub async fn until_empty(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Adds a record. `None`: the spool is full.
    pub(crate) fn add(self: &Arc<Spool>, record: &Record) -> Option<Spooled> {
        let sealed = self.sealer.seal(record);
        let place = self.space.lock().allocate(sealed.len())?;
        self.memory.write(place.start, &sealed);
        // Last, so that the death of this process leaves no half record.
        self.memory.write(place.start, &[State::Waiting as u8]);
        let is_counted = !self.has_failed();
        self.in_use.lock().add(is_counted.into());
        Some(Spooled { spool: Arc::clone(self), place, is_counted })
    }

    /// Makes the states of all records durable. Cancel safe.
    pub async fn sync(&self) {
        let _one = self.syncing.lock().await;
        if !self.is_dirty.swap(false, Ordering::AcqRel) {
            return;
        }
        let unless_synced = std::mem::DropGuard::new(&self.is_dirty, |is_dirty| {
            is_dirty.store(true, Ordering::Release);
        });
        match self.memory.sync().await {
            Ok(()) => _ = std::mem::DropGuard::dismiss(unless_synced),
            Err(error) => tracing::warn!(%error, "the spool cannot be synced"),
        }
    }
}

impl Spooled {
    /// Marks the step as one that must only be saved.
    pub fn refuse(&self) {
        self.set_state(State::Refused);
    }

    /// Makes its state durable. Cancel safe.
    pub async fn sync(&self) {
        self.spool.sync().await;
    }

    /// Frees the record, because its step is logged or saved.
    pub fn release(self) {
        self.spool.in_use.lock().add(-i64::from(self.is_counted));
        self.set_state(State::Released);
        let mut space = self.spool.space.lock();
        space.free(self.place);
        if space.is_all_free() {
            self.spool.emptied.notify_waiters();
        }
    }

    fn set_state(&self, state: State) {
        self.spool.memory.write(self.place.start, &[state as u8]);
        self.spool.is_dirty.store(true, Ordering::Release);
    }
}
