//! Service `RaftRpc`: messages between the members of a Raft group.
//!
//! `ministry-raft` sends and answers them. `roles` carries them over tarpc, simulations carry them
//! in memory. They use no types of the Raft library, so a new version of it does not change the
//! wire format.
//!
//! # Invariants
//!
//! Every request is bounded. An append has at most [`ministry_types::limits::APPEND_BYTES_MAX`]
//! bytes of entries (or one entry). A snapshot is sent in blocks of at most
//! [`ministry_types::limits::SNAPSHOT_BLOCK_BYTES`]. The connection identifies the sender, never
//! the message.
//!
//! # Failure modes
//!
//! A receiver that cannot accept a request replies with [`RaftReply::Refused`]. Sending a request
//! again is always safe.

use std::collections::BTreeSet;

use bytes::Bytes;
use ministry_types::{GroupId, LogPosition, NodeId, Term};
use serde::{Deserialize, Serialize};

/// Voters and learners of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Membership {
    /// The voters. A membership change can have several sets, and a majority of each is needed.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// Members that follow the log and do not vote.
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// Returns the voters of all sets.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.iter().flatten().copied().collect()
    }
}

/// A membership with the position of its log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct StoredMembership {
    /// Position of the entry; `None` before the group's first.
    pub position: Option<LogPosition>,
    /// The membership.
    pub membership: Membership,
}

/// The applied state of a state machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Applied {
    /// The last applied entry; `None` before the first.
    pub position: Option<LogPosition>,
    /// The last applied membership.
    pub membership: StoredMembership,
}

/// Content of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// No content: the first entry of a new leader.
    Blank,
    /// Commands of the state machine, in the order of execution: from one to
    /// [`ministry_types::limits::ENTRY_COMMANDS_MAX`].
    Commands(Vec<Bytes>),
    /// A change of membership.
    Membership(Membership),
}

impl Body {
    /// Returns the number of commands.
    pub fn command_count(&self) -> usize {
        match self {
            Body::Commands(commands) => commands.len(),
            Body::Blank | Body::Membership(_) => 0,
        }
    }
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its position.
    pub position: LogPosition,
    /// Its content.
    pub body: Body,
}

/// A vote: for a candidate, or for a leader once a majority has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term.
    pub term: Term,
    /// The candidate or leader.
    pub node: NodeId,
    /// Whether a majority has granted it.
    pub committed: bool,
}

/// A request to another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRequest {
    /// From the leader: appends entries. Without entries it is a heartbeat.
    Append {
        /// The leader's vote.
        vote: Vote,
        /// The entry before the first one sent.
        previous: Option<LogPosition>,
        /// The last committed entry that the leader knows.
        committed: Option<LogPosition>,
        /// The entries, without gaps.
        entries: Vec<Entry>,
    },
    /// From a candidate: requests a vote.
    Vote {
        /// The candidate's vote.
        vote: Vote,
        /// The last entry of its log.
        last: Option<LogPosition>,
        /// The vote of the leader that requested this election. Only that leader's lease is ignored.
        transfer: Option<Vote>,
    },
    /// From a possible candidate: asks whether the member would vote for it. Changes nothing.
    PreVote {
        /// The vote that it would request.
        vote: Vote,
        /// The last entry of its log.
        last: Option<LogPosition>,
    },
    /// From the leader: transfers the leadership to `to`.
    TransferLeader {
        /// The leader's vote.
        from: Vote,
        /// The next leader.
        to: NodeId,
        /// The last entry that the next leader needs.
        last: Option<LogPosition>,
    },
    /// From the leader: begins a snapshot transfer.
    SnapshotBegin {
        /// The leader's vote.
        vote: Vote,
        /// Random number of this transfer, from the sender.
        transfer: u64,
        /// Format of the snapshot ([`ministry_types::format::SNAPSHOT_FORMAT`]).
        format: u8,
        /// The state in the snapshot.
        applied: Applied,
    },
    /// One block of the snapshot.
    SnapshotBlock {
        /// The transfer.
        transfer: u64,
        /// Number of the block, from 0.
        number: u64,
        /// CRC-32C of the bytes.
        checksum: u32,
        /// The bytes.
        bytes: Bytes,
    },
    /// Ends the transfer: the member verifies and installs the snapshot. It is repeated until that is done.
    SnapshotFinish {
        /// The leader's vote.
        vote: Vote,
        /// The transfer.
        transfer: u64,
        /// Number of blocks.
        blocks: u64,
        /// CRC-32C of all blocks in sequence.
        checksum: u32,
    },
    /// To the leader: requests a block of its state, for a member whose own state is wrong.
    FetchState {
        /// Random number of this transfer, from the member.
        transfer: u64,
        /// Number of the block. 0 begins a transfer.
        number: u64,
    },
}

/// The result of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// All entries are on this member's disk.
    Done,
    /// The log does not have the entry before the first one. Has a few of its positions, in order and up to its end,
    /// from which the leader finds the last common entry.
    Conflict(Option<Vec<LogPosition>>),
    /// This member knows a higher vote.
    HigherVote(Vote),
}

/// The reason why a member rejects a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RaftRefusal {
    /// The group does not run on this node.
    #[error("group {0} does not run here")]
    UnknownGroup(GroupId),
    /// The group has stopped on this node.
    #[error("the group has stopped: {0}")]
    Stopped(String),
    /// The node started recently and does not vote yet, because before the restart it may have
    /// granted a leader lease that has not expired.
    #[error("the node has just started and does not vote yet")]
    JustStarted,
    /// The sender may not send this request.
    #[error("not allowed: {0}")]
    NotAllowed(String),
    /// The snapshot transfer must start again.
    #[error("the snapshot must be sent again: {0}")]
    SnapshotAgain(String),
}

/// The reply of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftReply {
    /// To [`RaftRequest::Append`].
    Append(AppendOutcome),
    /// To [`RaftRequest::Vote`] and [`RaftRequest::PreVote`].
    Vote {
        /// The member's vote after the request.
        vote: Vote,
        /// Whether the vote was granted.
        granted: bool,
        /// The last entry of this member's log.
        last: Option<LogPosition>,
    },
    /// To [`RaftRequest::TransferLeader`]: accepted.
    TransferStarted,
    /// To [`RaftRequest::TransferLeader`]: rejected, for this reason.
    TransferRejected(String),
    /// To [`RaftRequest::SnapshotBegin`] and [`RaftRequest::SnapshotBlock`]: continue. To
    /// [`RaftRequest::SnapshotFinish`]: the install goes on, ask again.
    SnapshotTaken,
    /// To [`RaftRequest::SnapshotBegin`]: the member has already applied this state. To
    /// [`RaftRequest::SnapshotFinish`]: the snapshot is installed.
    SnapshotInstalled {
        /// The member's vote.
        vote: Vote,
    },
    /// The request was rejected.
    Refused(RaftRefusal),
    /// To [`RaftRequest::FetchState`].
    StateBlock {
        /// The state in the transfer.
        applied: Applied,
        /// The bytes with their CRC-32C. `None`: all blocks were sent.
        block: Option<(Bytes, u32)>,
    },
}

/// Requests between members of Raft groups. The sender is the node in the connection's certificate.
#[tarpc::service]
pub trait RaftRpc {
    /// Sends a request to a group.
    async fn call(group: GroupId, request: RaftRequest) -> RaftReply;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_reads_back_as_it_was_written() {
        let position =
            LogPosition { term: Term(3), leader: NodeId([7; 32]), index: Default::default() };
        let vote = Vote { term: Term(3), node: NodeId([7; 32]), committed: true };
        let request = RaftRequest::Append {
            vote,
            previous: None,
            committed: Some(position),
            entries: vec![Entry { position, body: Body::Commands(vec!["command".into()]) }],
        };
        let bytes = postcard::to_vec(&request).unwrap();
        assert_eq!(postcard::from_bytes::<RaftRequest>(&bytes).unwrap(), request);
    }
}
