//! The messages of a transaction, which ministers exchange by [`crate::node::Node::transact`].
//! Each can be repeated.

use ministry_types::transactions::{Completion, DetachedEntry, LockSet, Prepared, TransactionId};
use ministry_types::volumes::VolumeId;
use ministry_types::{FileKind, InodeId};
use serde::{Deserialize, Serialize};

/// A request to the minister of a participant, or of the coordinator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TransactionRequest {
    /// Recalls leases and looks the names up, without a lock. Returns [`TransactionReply::Found`].
    Resolve(LockSet),
    /// Locks. Returns [`TransactionReply::Prepared`].
    Prepare(TransactionId, LockSet),
    /// Walks from a directory towards the root. Returns [`TransactionReply::Ancestors`].
    Ancestors(InodeId),
    /// Stores the result and unlocks.
    Finish(Completion),
    /// Releases all locks of a transaction that can no longer commit.
    Abort(TransactionId),
    /// To the coordinator. Returns [`TransactionReply::Done`] if no lock of the transaction is
    /// needed any more, and else [`TransactionReply::Pending`].
    Inquire(TransactionId),
    /// Outside of a transaction: the objects of these entries lose their links.
    DropLinks(Vec<DetachedEntry>),
    /// Before the transaction of a limited client. Returns [`TransactionReply::Within`].
    IsWithin(InodeId, VolumeId),
    /// Locks an unused number in this bucket, for a new directory. Returns [`TransactionReply::Prepared`].
    PrepareNumber(TransactionId, u8),
}

/// The reply to a [`TransactionRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TransactionReply {
    /// Success, without data.
    Done,
    /// The objects of those names that exist.
    Found(Vec<(InodeId, FileKind)>),
    /// The lock is in the log.
    Prepared {
        /// The lock and its records.
        prepared: Prepared,
        /// Whether the participant's disk has room for new names.
        has_room: bool,
    },
    /// The directory and its ancestors, up to the root or the first one in another ministry.
    /// Empty if the directory was removed.
    Ancestors(Vec<InodeId>),
    /// The transaction is running, or its result is still to be sent.
    Pending,
    /// Whether the inode is in the volume or a nested one. `None`: it does not exist.
    Within(Option<bool>),
}
