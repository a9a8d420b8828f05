//! The messages with which a clerk has its answers validated by the minister. See
//! `docs/design/clerks.md`.

use ministry_types::{ClientId, InodeId, LogIndex, MinistryId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use crate::minister::ReignId;

/// What a clerk has read for one query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadSet {
    /// The session of the query.
    pub session: SessionId,
    /// The client, by its certificate.
    pub client: ClientId,
    /// Number of the client's cache, if it wants leases.
    pub cache: Option<u32>,
    /// The last log entry in the state that was read.
    pub applied: LogIndex,
    /// The inode by which the query was routed.
    pub subject: InodeId,
    /// The inodes whose own records were found, in ascending order. These can be leased.
    pub found: Vec<InodeId>,
    /// The other inodes whose records were looked for.
    pub absent: Vec<InodeId>,
    /// For a file that is asked for by its number: its directories. A client that has one of them for
    /// itself may have changed the file.
    pub parents: Vec<InodeId>,
}

/// A batch of read sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidationRequest {
    /// The ministry.
    pub ministry: MinistryId,
    /// [`ministry_types::load::NodeLoad::machine`] of the clerk.
    pub machine: Option<u64>,
    /// One for each query.
    pub reads: Vec<ReadSet>,
}

/// The minister's decision about a [`ReadSet`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The minister might answer differently.
    Rejected,
    /// The minister would have read the same records.
    Accepted(Option<Grant>),
}

/// The leases that the minister has recorded for a clerk's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// As [`crate::minister::Leases::granted`].
    pub granted: u64,
    /// Those of [`ReadSet::found`] that are not leased, in ascending order.
    pub except: Vec<InodeId>,
    /// As [`crate::minister::Leases::written`].
    pub written: Vec<InodeId>,
}

/// The reply to a batch of read sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validation {
    /// The minister's reign.
    pub reign: ReignId,
    /// As [`crate::minister::QueryReply::index`].
    pub index: LogIndex,
    /// As [`crate::minister::QueryReply::clerks`].
    pub clerks: Vec<NodeId>,
    /// One for each read set.
    pub verdicts: Vec<Verdict>,
}
