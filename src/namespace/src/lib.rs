//! The file-system rules of one ministry, as a deterministic state machine.
//!
//! A ministry's log contains [`Command`]s. Every member applies them in order with
//! [`Namespace::apply`] and gets the same records. [`Namespace::query`] reads. The minister finds
//! its background work with [`pending_work`]: sessions, orphans, truncations and purges.
//!
//! # Invariants
//!
//! The result of a command depends only on the command and the state: no clock, no random numbers,
//! no I/O. A rejected change writes nothing but the reply in its slot. Applying commands in one
//! overlay or one by one gives the same state.
//!
//! If the state cannot be read, the result is a [`ministry_types::kv::KvError`]. The caller
//! discards the overlay of that batch, and the process ends.
//!
//! [`command`] has the input, and [`overlay`] the output. Each layer imports only from those before it, although all add
//! methods to the same handles on the state.
//!
//! | layer | job |
//! |---|---|
//! | `state/` | keys, records and commands |
//! | `locks/` | advisory locks |
//! | `posix/` | names, attributes, content and permissions |
//! | `sessions/` | what the ministry keeps for a client: replay slots, unlogged writes, journals, suspensions |
//! | `volumes/` | trees with settings of their own: usage, trash, snapshots, the change feed, grants |
//! | `cold/` | the records of data that is in a tier |
//! | `ministries/` | transactions, migrations, revivals and checks |
//! | `pending_work` | finds background work |
//! | `legacy` | reads the formats of release 880a9c3 |
//! | `apply` | the entry point |

mod apply;
mod cold;
mod legacy;
mod locks;
mod ministries;
pub mod pending_work;
mod posix;
mod sessions;
mod state;
mod volumes;

#[cfg(test)]
mod tests;

pub use cold::{Garbage, GarbageRow, HotSegment, QuietFile, SegmentRow};
pub use locks::lock_lease::LeasedLocks;
pub use locks::{FileLocks, LockCount};
pub use ministries::migration::{ExportedPart, InodePage, Selection, SelectionLimits};
pub use pending_work::{PendingPurge, PendingTruncate, Ranges};
pub use posix::create::check_name;
pub use posix::ephemeral::ExpiredPage;
pub use posix::name_pages::{NamePages, hash_of_cookie, hash_of_name};
pub use posix::prefetch::{Child, SMALL_DIRECTORY, WalkOrder};
pub use posix::query::QueryRefusal;
pub use sessions::journal::{Rehearsed, announcement};
pub use sessions::staging::StagedContent;
pub use sessions::suspensions::{Suspension, SuspensionStage};
pub use sessions::unlogged;
pub use sessions::unlogged::{
    Replay, ReplayNumber, Retold, Unlogged, UnloggedResult, UnloggedView, WriteCommand,
    access_is_due,
};
pub use state::change_set::ChangeSet;
pub use state::claims::Claim;
pub use state::command::{
    ColdStep, Command, CommandReply, Commit, CommitRecord, DecodeError, FeedStep, MigrationStep,
    Moment, RemovalStep, RequestKey, RevivalStep, Revived, SnapshotStep, SuspensionStep,
    TransactionStep, VolumeStep,
};
pub use state::frozen::FrozenBatch;
pub use state::leases::{Affected, Covered, Recorder};
pub use state::overlay::Overlay;
pub use state::transaction_table::{Scope, TransactionLock, TransactionTable};
pub use state::{command, leases, overlay};
pub use volumes::feed::{FeedFilter, FeedHead};
pub use volumes::grants;
pub use volumes::snapshots::{Pruning, SnapshotHeader, SnapshotState};
pub use volumes::totals::{TotalsCache, TreeChange};
pub use volumes::trash::{DueRecord, TrashScan};

use ministry_types::MinistryId;
use ministry_types::format::FeatureLevel;

use state::keys::Keys;
use state::legacy_rules::Rules;

/// The rules of one ministry. Contains no records, only their location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Namespace {
    keys: Keys,
    ministry: MinistryId,
    rules: Rules,
    /// The highest feature level that it applies.
    max_level: FeatureLevel,
    /// The level of the ministry, while the state shows the lower one of a session.
    hidden_level: Option<FeatureLevel>,
}

impl Namespace {
    /// Returns the rules of `ministry`, whose records are in `keyspace`.
    pub fn new(keyspace: u64, ministry: MinistryId) -> Namespace {
        Namespace {
            keys: Keys { keyspace },
            ministry,
            max_level: FeatureLevel::SUPPORTED,
            rules: Rules::Current,
            hidden_level: None,
        }
    }

    /// Returns the id of the ministry.
    pub fn ministry(&self) -> MinistryId {
        self.ministry
    }
}
