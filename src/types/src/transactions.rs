//! Transactions: two-phase commit for a change of names that needs several ministries.
//!
//! These types are sent between ministers, and logged. See `docs/design/transactions.md`.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::operations::Name;
use crate::trash::TrashId;
use crate::{Epoch, InodeId, MinistryId, Timestamp};

/// Identifies one attempt at a change. It is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    /// The ministry whose log decides.
    pub coordinator: MinistryId,
    /// Epoch of its minister.
    pub epoch: Epoch,
    /// Random number of that minister's process.
    pub incarnation: u64,
    /// Counts the transactions of that process.
    pub number: u64,
}

/// What a transaction locks in one ministry, all or nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockSet {
    /// The inodes, including the directories of `names`.
    pub inodes: BTreeSet<InodeId>,
    /// The names that may change.
    pub names: Vec<(InodeId, Name)>,
    /// The cluster's right to move a directory across ministries. The root ministry has it.
    pub rename_mutex: bool,
    /// The name that may leave the trash.
    pub trashed: Option<TrashId>,
}

/// Identifies a lock within its ministry. A delayed request can lock again for a transaction that
/// has ended, so the id of the transaction is not enough.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockNumber(pub u64);

/// Records by their keys, without the keyspace. `None`: there is no such record.
pub type PortableRecords = Vec<(Bytes, Option<Bytes>)>;

/// A ministry's promise to keep a [`LockSet`] unchanged until the coordinator has decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The participant.
    pub ministry: MinistryId,
    /// Its lock.
    pub lock: LockNumber,
    /// What is locked.
    pub set: LockSet,
    /// What the rules read about that.
    pub records: PortableRecords,
}

/// The result of a committed transaction for one lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// The participant.
    pub ministry: MinistryId,
    /// The lock to release.
    pub lock: LockNumber,
    /// The records to change.
    pub writes: PortableRecords,
}

/// An entry of a directory whose tree is being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachedEntry {
    /// The directory.
    pub directory: InodeId,
    /// Position in it.
    pub cookie: u64,
    /// The object.
    pub inode: InodeId,
    /// The directory's `ctime` when the entry was read.
    pub ctime: Timestamp,
}
