//! The commands in a ministry's log, and their replies.
//!
//! A minister encodes a [`Command`], and its group replicates the bytes. Every member applies them
//! with [`crate::Namespace::apply`]. The minister returns the [`CommandReply`] to the client.
//!
//! # Invariants
//!
//! Both types are stored on disk and sent between versions. Their variants never change. New ones
//! are appended, under a new feature level. Bytes that do not decode are rejected.

use std::collections::BTreeMap;

use ministry_types::format::{FeatureLevel, NAMESPACE_FORMAT};
use ministry_types::operations::{ChangeResult, JournalStep, Operation};
use ministry_types::transactions::Prepared;
use ministry_types::{
    Caller, ChangeStamp, ClientId, Epoch, FsError, InodeId, MinistryId, NodeId, SessionId,
    Timestamp, encoding,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::state::claims::Claim;
use crate::state::unlogged_changes::Unlogged;
pub use cold::{ColdStep, Moment};
pub use feed::FeedStep;
pub use migration::{MigrationStep, RemovalStep};
pub use revival::{RevivalStep, Revived};
pub use snapshot::SnapshotStep;
pub use suspension::SuspensionStep;
pub use transaction::{Commit, CommitRecord, RequestKey, TransactionStep};
pub use volume::VolumeStep;

mod cold;
mod feed;
mod migration;
mod revival;
mod snapshot;
mod suspension;
mod transaction;
mod volume;

/// One entry of a ministry's log. Every variant except [`Command::Reign`] contains the epoch of the
/// reign that proposed it, and has no effect in another reign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Begins the reign of a minister. Rejected unless the epoch is larger than all earlier ones.
    Reign {
        /// Epoch of the appointment.
        epoch: Epoch,
        /// The appointed node.
        node: NodeId,
        /// Start of the reign, by the node's clock.
        time: Timestamp,
    },
    /// Creates the root directory, in the root ministry only. No effect if it exists.
    Found {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Birth time of the root directory.
        time: Timestamp,
    },
    /// Adds inode numbers that the president assigned. Known ranges are skipped.
    AddRanges {
        /// Epoch of the reign.
        epoch: Epoch,
        /// First number of each range, and the number after its last.
        ranges: Vec<(InodeId, InodeId)>,
    },
    /// Opens a session of a client. No effect if it is open. Returns
    /// [`CommandReply::UnknownSession`] if the id belongs to another client.
    OpenSession {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
        /// The client that owns the session.
        client: ClientId,
    },
    /// Ends a session: removes its replay slots, and orphans no longer wait for it.
    EndSession {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
    },
    /// Changes the name space. Takes effect once, even if it is repeated.
    Change {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Session of the client.
        session: SessionId,
        /// Replay slot, below [`ministry_types::limits::SLOTS_PER_SESSION`].
        slot: u32,
        /// Sequence number within the slot, from 1.
        sequence: u64,
        /// User and groups of the calling process.
        caller: Caller,
        /// Time of the change, by the minister's clock.
        time: Timestamp,
        /// The operation.
        operation: Operation,
    },
    /// Confirms that a session does not have these orphans open.
    ConfirmClosed {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
        /// The orphans.
        inodes: Vec<InodeId>,
    },
    /// Confirms that storage has made truncations.
    TruncatesDone {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Each file, with the sequence of the newest truncate mark that every replica has applied.
        done: Vec<(InodeId, u64)>,
    },
    /// Confirms that storage has removed the data of these files.
    PurgesDone {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The files.
        inodes: Vec<InodeId>,
    },
    /// Transfers an empty directory to another ministry. Repeating the command with the same
    /// receiver returns the same reply.
    GiveAway {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The directory.
        inode: InodeId,
        /// The ministry that receives the directory.
        to: MinistryId,
        /// Generation of the ownership interval; grows with each transfer.
        generation: u64,
    },
    /// Takes over a directory from another ministry. No effect if it was taken over before.
    Adopt {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Record from [`CommandReply::GivenAway`] of the other ministry.
        record: Vec<u8>,
        /// Generation of the ownership interval.
        generation: u64,
    },
    /// Writes unlogged changes into the state. Then applies `then`, the command that had to wait
    /// for them, in the same log entry, and returns its reply.
    Settle {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The unlogged changes; each file occurs once.
        unlogged: Vec<Unlogged>,
        /// Any command except [`Command::Reign`] and [`Command::Settle`].
        then: Option<Box<Command>>,
    },
    /// Repeats a write that an earlier minister acknowledged in memory and that the present one
    /// cannot keep there. Skipped if the log has this write or a newer one of the file. Returns
    /// [`CommandReply::Done`], or an error if the write is lost.
    WriteAgain {
        /// Epoch of the reign.
        epoch: Epoch,
        /// User and groups of the calling process.
        caller: Caller,
        /// Time and epoch that the earlier minister assigned to the write.
        stamp: ChangeStamp,
        /// The write, with its final offset.
        operation: Operation,
        /// The session that made the write.
        session: SessionId,
    },
    /// Makes storage reject all earlier requests for a chunked file, because the client that had
    /// the turn to append did not release it. No effect on other files.
    Fence {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The file.
        inode: InodeId,
    },
    /// A [`Command::Change`] that must not add to the state, because the minister's disk is short
    /// of space. If it would, the reply is [`FsError::NoSpace`], which is kept in the slot.
    WithoutRoom {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The change.
        change: Box<Command>,
    },
    /// The minister begins to serve without the reports of these sessions, so later changes may not
    /// include their unlogged writes.
    BeginWithout {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The sessions.
        sessions: Vec<SessionId>,
    },
    /// Repeats changes that a client has made itself, in order. Takes effect once. The reply is
    /// [`Outcome::Journaled`].
    ///
    /// [`Outcome::Journaled`]: ministry_types::operations::Outcome::Journaled
    Journal {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Session of the client.
        session: SessionId,
        /// Replay slot.
        slot: u32,
        /// Sequence number within the slot.
        sequence: u64,
        /// The changes.
        steps: Vec<JournalStep>,
    },
    /// Changes nothing. Each member computes a digest of its state after the log entry with this command.
    CompareStates {
        /// Epoch of the reign.
        epoch: Epoch,
    },
    /// A command of a traced request. Each member logs the id when it has applied the command.
    Traced {
        /// Id of the request in the logs.
        id: std::num::NonZeroU64,
        /// The command.
        command: Box<Command>,
    },
    /// Ends the effect of [`Command::BeginWithout`] on a session. Its client has reported its writes, and has
    /// nothing for itself any more.
    CatchUp {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
    },
    /// Raises the feature level for all later commands. No effect if the state has this level or a
    /// higher one. A member that does not support it stops.
    SetLevel {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The level.
        level: FeatureLevel,
    },
    /// A step of a change across ministries.
    Transaction {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The step.
        step: TransactionStep,
    },
    /// A step of a migration.
    Migration {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The step.
        step: MigrationStep,
    },
    /// Refuses a change of an inode of another ministry for ever, unless its slot has a reply.
    Redirect {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The request of the change.
        request: RequestKey,
    },
    /// A step of the removal of a tree.
    Removal {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Time of the step, by the minister's clock.
        time: Timestamp,
        /// The step.
        step: RemovalStep,
    },
    /// As [`Command::Journal`], whose steps have the rules of [`FeatureLevel::UNRECORDED`] at most, for a
    /// session with a higher level.
    JournalAt {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The level of the session. The ministry has at least this one.
        level: FeatureLevel,
        /// The request of the changes.
        request: RequestKey,
        /// The changes.
        steps: Vec<JournalStep>,
    },
    /// Takes the first orphans out of their queue, because all sessions have checked them.
    ReleaseOrphans {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The first place that stays.
        end: u64,
        /// The sessions that have an orphan open, by its place. It waits for their [`Command::ConfirmClosed`].
        open: BTreeMap<u64, Vec<SessionId>>,
    },
    /// A step of a revival.
    Revival {
        /// Epoch of the minister.
        epoch: Epoch,
        /// The step.
        step: RevivalStep,
    },
    /// Changes the claims of an open session.
    Claims {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
        /// The claims that it gets.
        add: Vec<Claim>,
        /// The claims that it loses afterwards.
        remove: Vec<Claim>,
    },
    /// Changes the table of volumes, or labels.
    Volume {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The step.
        step: VolumeStep,
    },
    /// Deletes records of the trash, if they have expired.
    ExpireTrash {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The minister's time.
        time: Timestamp,
        /// Keys without the keyspace.
        keys: Vec<bytes::Bytes>,
    },
    /// Adds further inodes of the root volume to its usage.
    CountUsage {
        /// Epoch of the reign.
        epoch: Epoch,
        /// Their number.
        inodes: u32,
    },
    /// A step of the change feed.
    Feed {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The step.
        step: FeedStep,
    },
    /// As [`Command::JournalAt`], from [`FeatureLevel::TRASH_PATHS`] on.
    JournalReceived {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The level of the session. The ministry has at least this one.
        level: FeatureLevel,
        /// The request of the changes.
        request: RequestKey,
        /// The changes.
        steps: Vec<JournalStep>,
        /// The minister's time. The trash counts from it, because a client can choose the times of its steps.
        time: Timestamp,
    },
    /// A step for snapshots, from [`FeatureLevel::SNAPSHOTS`] on.
    Snapshot {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The step.
        step: SnapshotStep,
    },
    /// A step for a session whose client may return, from [`FeatureLevel::SUSPENSIONS`] on.
    Suspension {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The session.
        session: SessionId,
        /// The step.
        step: SuspensionStep,
    },
    /// As [`Command::Settle`], with the authors of the events. From [`FeatureLevel::AUTHORS`] on.
    SettleBy {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The unlogged changes.
        unlogged: Vec<Unlogged>,
        /// For each of them, the session and the user id of those who have written.
        users: Vec<Vec<(SessionId, u32)>>,
        /// The command that had to wait.
        then: Option<Box<Command>>,
    },
    /// A step for the cold data of a file, from [`FeatureLevel::TIERS`] on.
    Cold {
        /// Epoch of the reign.
        epoch: Epoch,
        /// The file.
        inode: InodeId,
        /// The step.
        step: ColdStep,
    },
}

impl Command {
    /// Returns a command without an effect. When it is applied, no earlier one is pending.
    pub fn barrier(epoch: Epoch) -> Command {
        Command::Settle { epoch, unlogged: Vec::new(), then: None }
    }

    /// Returns the command without its trace id.
    pub fn untraced(&self) -> &Command {
        match self {
            Command::Traced { command, .. } => command.untraced(),
            other => other,
        }
    }

    /// Encodes the command for the log.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the result of [`Command::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        decode(bytes)
    }

    /// Returns whether an encoded command is [`Command::CompareStates`]. Long ones are not decoded.
    pub fn compares_states(bytes: &[u8]) -> bool {
        // The format, the variant, and an epoch of up to ten bytes.
        bytes.len() <= 12 && matches!(decode(bytes), Ok(Command::CompareStates { .. }))
    }

    /// Returns whether an encoded command can change thousands of records, however short it is.
    pub fn is_bulk(bytes: &[u8]) -> bool {
        // The variant follows the format. Positions are stored, so they never change.
        const MIGRATION: u8 = 22;
        const REMOVAL: u8 = 24;
        const RELEASE_ORPHANS: u8 = 26;
        const COUNT_USAGE: u8 = 31;
        const VOLUME: u8 = 29;
        const SNAPSHOT: u8 = 34;
        const SUSPENSION: u8 = 35;
        matches!(
            bytes.get(1),
            Some(
                &(MIGRATION
                    | REMOVAL
                    | RELEASE_ORPHANS
                    | COUNT_USAGE
                    | VOLUME
                    | SNAPSHOT
                    | SUSPENSION)
            )
        )
    }

    /// Returns the epoch of the reign that proposed it; for [`Command::Reign`] the epoch of the new
    /// reign.
    pub fn epoch(&self) -> Epoch {
        match self {
            Command::Reign { epoch, .. }
            | Command::Found { epoch, .. }
            | Command::AddRanges { epoch, .. }
            | Command::OpenSession { epoch, .. }
            | Command::EndSession { epoch, .. }
            | Command::Change { epoch, .. }
            | Command::ConfirmClosed { epoch, .. }
            | Command::TruncatesDone { epoch, .. }
            | Command::PurgesDone { epoch, .. }
            | Command::GiveAway { epoch, .. }
            | Command::Adopt { epoch, .. }
            | Command::Settle { epoch, .. }
            | Command::SettleBy { epoch, .. }
            | Command::WriteAgain { epoch, .. }
            | Command::Fence { epoch, .. }
            | Command::WithoutRoom { epoch, .. }
            | Command::BeginWithout { epoch, .. }
            | Command::CatchUp { epoch, .. }
            | Command::Claims { epoch, .. }
            | Command::SetLevel { epoch, .. }
            | Command::Transaction { epoch, .. }
            | Command::Migration { epoch, .. }
            | Command::Redirect { epoch, .. }
            | Command::Removal { epoch, .. }
            | Command::ExpireTrash { epoch, .. }
            | Command::Revival { epoch, .. }
            | Command::Feed { epoch, .. }
            | Command::Volume { epoch, .. }
            | Command::Snapshot { epoch, .. }
            | Command::Suspension { epoch, .. }
            | Command::Cold { epoch, .. }
            | Command::CompareStates { epoch }
            | Command::CountUsage { epoch, .. }
            | Command::JournalAt { epoch, .. }
            | Command::JournalReceived { epoch, .. }
            | Command::ReleaseOrphans { epoch, .. }
            | Command::Journal { epoch, .. } => *epoch,
            Command::Traced { command, .. } => command.epoch(),
        }
    }

    /// Returns when it was made, if it has a time.
    pub fn time(&self) -> Option<Timestamp> {
        match self.untraced() {
            Command::Reign { time, .. } | Command::Change { time, .. } => Some(*time),
            Command::Journal { steps, .. }
            | Command::JournalAt { steps, .. }
            | Command::JournalReceived { steps, .. } => Some(steps.last()?.time),
            Command::Settle { then, .. } | Command::SettleBy { then, .. } => then.as_ref()?.time(),
            _ => None,
        }
    }
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandReply {
    /// The command was applied, now or earlier.
    Done,
    /// Result of a [`Command::Change`]. Also the reply to [`Command::OpenSession`] if the ministry
    /// has too many sessions: [`FsError::Overloaded`].
    Change(ChangeResult),
    /// Another ministry owns the inode. Nothing changed, and the slot keeps its last reply.
    Elsewhere {
        /// The ministry that owns it.
        owner: MinistryId,
    },
    /// Record of the directory, for [`Command::Adopt`]. Also the reply to [`Command::Adopt`] if its
    /// record cannot be decoded: [`FsError::Damaged`].
    GivenAway(Result<Vec<u8>, FsError>),
    /// The command was proposed in another reign. Nothing changed.
    StaleReign {
        /// Epoch of the present reign, 0 before the first.
        current: Epoch,
    },
    /// The session was never opened or has ended. Nothing changed.
    UnknownSession,
    /// The slot has the reply to a later change, or the slot does not exist. Nothing changed.
    StaleSequence,
    /// A transaction or a migration is in the way, or the change needs a transaction. The slot is not used.
    Retry,
    /// A transaction has got its lock.
    Prepared(Prepared),
    /// A transaction is decided, with this result of its change.
    Committed(ChangeResult, CommitRecord),
}

impl CommandReply {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the result of [`CommandReply::encode`].
    pub fn decode(bytes: &[u8]) -> Result<CommandReply, DecodeError> {
        decode(bytes)
    }
}

/// Why bytes cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The format is of a version that this one does not know.
    #[error("unknown format {found}: this version reads format {NAMESPACE_FORMAT}")]
    Format {
        /// Format number in the first byte.
        found: u8,
    },
    /// There are no bytes.
    #[error("empty")]
    Empty,
    /// The bytes are truncated, damaged, or of another type.
    #[error("malformed: {0}")]
    Malformed(String),
}

/// Encodes the format number and a value.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // Enough for the record of an inode, so that it does not grow step by step.
    let mut bytes = Vec::with_capacity(128);
    bytes.push(NAMESPACE_FORMAT);
    encoding::encode_after(bytes, value)
}

/// Decodes the result of [`encode`]. Rejects trailing bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (format, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if *format != NAMESPACE_FORMAT {
        return Err(DecodeError::Format { found: *format });
    }
    match encoding::take(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(DecodeError::Malformed(format!("{} trailing bytes", rest.len()))),
        Err(error) => Err(DecodeError::Malformed(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn change() -> Command {
        Command::Change {
            epoch: Epoch(3),
            session: SessionId([7; 16]),
            slot: 2,
            sequence: 9,
            caller: Caller { uid: 1, gid: 2, groups: vec![3] },
            time: Timestamp(11),
            operation: Operation::Unlink { parent: InodeId(1), name: b"x".to_vec() },
        }
    }

    #[test]
    fn a_command_reads_back_as_it_was_written() {
        assert_eq!(Command::decode(&change().encode()), Ok(change()));
        let reply = CommandReply::Change(Err(FsError::NotFound));
        assert_eq!(CommandReply::decode(&reply.encode()), Ok(reply));
    }

    #[test]
    fn another_format_and_trailing_bytes_are_refused() {
        let mut bytes = change().encode();
        bytes.push(0);
        assert!(matches!(Command::decode(&bytes), Err(DecodeError::Malformed(_))));
        bytes[0] = 99;
        assert_eq!(Command::decode(&bytes), Err(DecodeError::Format { found: 99 }));
        assert_eq!(Command::decode(&[]), Err(DecodeError::Empty));
    }

    proptest! {
        #[test]
        fn no_bytes_make_decoding_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Command::decode(&bytes);
            let mut formatted = vec![NAMESPACE_FORMAT];
            formatted.extend(bytes);
            let _ = Command::decode(&formatted);
            let _ = CommandReply::decode(&formatted);
        }
    }

    /// Returns the number of a variant in the log.
    fn number(command: &Command) -> u8 {
        command.encode()[1]
    }

    #[test]
    fn kinds_keep_their_numbers() {
        let (epoch, inode) = (Epoch(0), InodeId(1));
        assert_eq!(number(&Command::Found { epoch, time: Timestamp(0) }), 1);
        assert_eq!(number(&Command::Settle { epoch, unlogged: Vec::new(), then: None }), 11);
        assert_eq!(number(&Command::Fence { epoch, inode }), 13);
        let change = Box::new(Command::Fence { epoch, inode });
        assert_eq!(number(&Command::WithoutRoom { epoch, change }), 14);
        assert_eq!(number(&Command::BeginWithout { epoch, sessions: Vec::new() }), 15);
        let (session, slot, sequence) = (SessionId([7; 16]), 0, 1);
        let journal = Command::Journal { epoch, session, slot, sequence, steps: Vec::new() };
        assert_eq!(number(&journal), 16);
        assert_eq!(number(&Command::CatchUp { epoch, session }), 19);
        assert_eq!(number(&Command::SetLevel { epoch, level: FeatureLevel(2) }), 20);
    }
}
