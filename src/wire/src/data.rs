//! The frames of file data.
//!
//! A data connection carries frames in both directions: a small postcard header and the raw bytes.
//! The sender numbers its requests, and they are answered in any order, so many can be in progress.
//! Requests to one placement group keep their order within a connection. The client sends to the
//! master of the group. The master forwards the requests, marked [`DataRequest::forwarded`], to the
//! slaves.
//!
//! ```text
//! u32 header length | u32 payload length | header (postcard) | payload
//! ```
//!
//! # Invariants
//!
//! Both lengths are checked against the limits before memory is allocated. The client computes the
//! checksums. Every node that stores the bytes verifies them, and so does a client that reads.

pub mod cold;

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use ministry_types::capabilities::Capability;
use ministry_types::limits::{BLOCK_BYTES, DATA_FRAME_BYTES_MAX, DATA_STREAMS_PER_PEER};
use ministry_types::shadows::Shadow;
use ministry_types::stores::Replica;
use ministry_types::{
    ChunkNumber, Epoch, Incarnation, InodeId, MapVersion, NodeId, ObjectId, PgId, ShardId,
    SpaceChange, TruncateMark, UncertainRegions, encoding,
};
use serde::de::DeserializeOwned;

use self::cold::ColdAction;
use crate::trace::TraceId;
use serde::{Deserialize, Serialize};

use tokio_util::codec::{Decoder, Encoder};

/// Maximum size of a header. The checksums of a full frame and all truncate marks of a file fit.
pub const HEADER_BYTES_MAX: usize = 64 << 10;

/// Connections from one process to a node: [`DATA_STREAMS_PER_PEER`] for file data, and one for
/// calls that must not wait behind it ([`DataAction::is_urgent`]).
pub const DATA_LANES: usize = DATA_STREAMS_PER_PEER + 1;

/// Identifies the connection over which a request was sent.
///
/// When a sender gives up a connection, it sends all requests of that lane again over a new one,
/// with a larger generation. The receiver then rejects requests of older generations. So if the
/// first copy of a repeated request arrives late, it cannot take effect after a later request.
/// Requests for one inode always use the same lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct DataSource {
    /// Random number that the sending process draws at its start.
    pub incarnation: u64,
    /// Number of the lane, below [`DATA_LANES`].
    pub lane: u32,
    /// Number of the connection; grows within an incarnation.
    pub generation: u64,
}

/// Maximum number of changes that one process has under way with an id.
pub const CHANGE_SLOTS_MAX: u32 = 4096;

/// Identifies a change, also when it is repeated at another master.
///
/// A process uses a slot for one change at a time, with growing numbers. So a storage node only has to
/// remember the newest change of each slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeId {
    /// Random number that the sending process draws at its start.
    pub sender: u64,
    /// The slot, below [`CHANGE_SLOTS_MAX`].
    pub slot: u32,
    /// Number of the change; grows within a process.
    pub number: u64,
}

/// A data request. The payload follows it in the frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRequest {
    /// Number of the request, from the sender.
    pub id: u64,
    /// The connection; the sending end of the stream sets it.
    pub source: DataSource,
    /// The placement group.
    pub pg: PgId,
    /// Its epoch, as the sender knows it.
    pub epoch: Epoch,
    /// The inode.
    pub inode: InodeId,
    /// The shard of its object.
    pub shard: ShardId,
    /// The truncations that the sender knows and storage has not confirmed.
    pub truncates: Vec<TruncateMark>,
    /// Identifies a change whose repetition must have no effect. The master forwards it.
    pub change: Option<ChangeId>,
    /// Set if the master sends the request to another member, which must not forward it.
    pub forwarded: Option<Forwarded>,
    /// Set if the receiver should log the request. The master forwards it.
    pub trace: Option<TraceId>,
    /// The user for whom `ministryctl top` counts the bytes; the sending end sets it. It gives no rights.
    pub user: u32,
    /// From a limited client: one for each of [`DataRequest::needs`], in that order. They are not forwarded.
    pub capabilities: Vec<Capability>,
    /// The action.
    pub action: DataAction,
}

impl DataRequest {
    /// Creates a request without truncations. The sending end numbers it.
    pub fn new(pg: PgId, object: ObjectId, epoch: Epoch, action: DataAction) -> DataRequest {
        DataRequest {
            id: 0,
            source: DataSource::default(),
            pg,
            shard: object.shard,
            epoch,
            inode: object.inode,
            truncates: Vec::new(),
            change: None,
            forwarded: None,
            trace: None,
            user: 0,
            capabilities: Vec::new(),
            action,
        }
    }

    /// Creates a request that is about no single object.
    pub fn of_group(pg: PgId, epoch: Epoch, action: DataAction) -> DataRequest {
        DataRequest::new(pg, ObjectId { inode: ALL_FILES, ..ObjectId::default() }, epoch, action)
    }

    /// Returns all inodes that the request is about.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        let others = match &self.action {
            DataAction::PurgeList { others } => &others[..],
            _ => &[],
        };
        std::iter::once(self.inode).chain(others.iter().copied())
    }

    /// Returns the sequence of its newest truncate mark, or 0.
    pub fn truncate_sequence(&self) -> u64 {
        self.truncates.last().map_or(0, |mark| mark.sequence)
    }

    /// Returns the object that the request is about.
    pub fn object(&self) -> ObjectId {
        ObjectId { inode: self.inode, shard: self.shard }
    }
}

/// What a master adds to a request that it sends to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// The process that the master expects. Another one rejects the request, because the node may
    /// have lost changes when it was restarted.
    pub to: Incarnation,
    /// Number of the change at the master. It grows with each change.
    pub number: u64,
    /// All changes with lower numbers are complete: every in-sync member has them.
    pub complete_below: u64,
}

/// In place of the inode of a [`DataAction::Sync`]: all files of the placement group. No inode has this number.
pub const ALL_FILES: InodeId = InodeId(0);

/// Maximum number of inodes in a [`DataAction::PurgeList`]. Each may need the sync of a folder.
pub const PURGE_LIST_MAX: usize = 64;

/// The action of a data request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataAction {
    /// Writes the payload, which lies within one chunk.
    Write {
        /// Offset in the file.
        offset: u64,
        /// The chunk, whose allocation the reply reports.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
        /// CRC-32C of each part of the payload, split at multiples of 4 KiB of the file.
        checksums: Vec<u32>,
        /// Also does the work of [`DataAction::Sync`], if that is quick. The reply is then [`DataOutcome::Synced`].
        sync: bool,
    },
    /// Reads bytes, which lie within one chunk, into the payload of the reply.
    Read {
        /// Offset in the file.
        offset: u64,
        /// Number of bytes; at most one frame.
        length: u32,
    },
    /// Syncs all acknowledged data of this inode to disk at every in-sync member.
    Sync {
        /// The ticket from the last reply to this sync ([`DataOutcome::Syncing`]); `None` at first.
        ticket: Option<SyncTicket>,
    },
    /// Makes the truncations in `truncates`, durably.
    Truncate {
        /// The chunk of this placement group whose allocation the reply reports.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
    },
    /// Deletes the inode's data and rejects all later writes to it.
    Purge,
    /// From a minister: as [`DataAction::Purge`], for up to [`PURGE_LIST_MAX`] inodes with one sync.
    PurgeList {
        /// The inodes after [`DataRequest::inode`]. Their objects have the same shard and group.
        others: Vec<InodeId>,
    },
    /// Changes the allocation of a range, which lies within one chunk.
    Space {
        /// Offset in the file.
        offset: u64,
        /// Number of bytes; at least one.
        length: u64,
        /// The chunk, whose allocation the reply reports.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
        /// The change.
        change: SpaceChange,
    },
    /// Finds the first data or hole of a range, in the chunks that belong to this placement group.
    Seek {
        /// First byte of the range.
        offset: u64,
        /// First byte after the range.
        end: u64,
        /// Size of a chunk.
        chunk_bytes: u64,
        /// Finds a hole, else data.
        hole: bool,
    },
    /// Reads bytes of a file from the master that has them, and writes them like
    /// [`DataAction::Write`]. The bytes go from node to node. Slaves receive them as a write.
    Copy {
        /// Offset in this file.
        offset: u64,
        /// Number of bytes; at most one frame, and within one chunk of each file.
        length: u32,
        /// The chunk, whose allocation the reply reports.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
        /// The source.
        source: CopySource,
    },
    /// From any master to another member: asks for a loan. Until it expires, the member answers no
    /// [`DataAction::Settle`] of another master without naming it.
    Lend,
    /// From a new master: ends all work for the previous one. The payload of the reply has the
    /// changes that may be missing at other members: a list of [`Unfinished`] in postcard.
    Settle,
    /// From a master to a member that is not in sync: lists the first of these inodes that have an object in the
    /// group. The payload of the reply has them: a list of [`InodeId`] in postcard.
    List {
        /// Numbers of the inodes.
        inodes: Range<u64>,
    },
    /// From a master to a member that is not in sync: asks where its data may differ from that of the
    /// others. The payload of the reply has a [`Returning`] in postcard.
    Review,
    /// From a master: makes the truncations in `truncates`, and sets the truncate sequence if
    /// `align` is set. The payload of the reply has one digest for each block of the range.
    Compare {
        /// Offset in the file, a multiple of the block size.
        offset: u64,
        /// Number of blocks; can be zero.
        blocks: u32,
        /// The new truncate sequence.
        align: Option<Alignment>,
    },
    /// From a master whose own blocks are damaged: reads whole blocks, with any truncate sequence. Bytes that the
    /// truncations in `truncates` will remove are zeros.
    Fetch {
        /// Offset in the file, a multiple of the block size.
        offset: u64,
        /// Number of bytes, a multiple of the block size.
        length: u32,
    },
    /// From a master: replaces whole blocks by those of the master. Without a payload, they become
    /// a hole.
    Restore {
        /// Offset in the file, a multiple of the block size.
        offset: u64,
        /// Number of bytes, a multiple of the block size.
        length: u32,
        /// CRC-32C of each block of the payload.
        checksums: Vec<u32>,
        /// Length of the master's data file, if it ends within the payload.
        end: Option<u64>,
    },
    /// From a master: makes everything durable that the member has.
    Flush {
        /// As for [`DataAction::Sync`].
        ticket: Option<SyncTicket>,
    },
    /// As [`DataAction::Read`], at a slave. The reply has all changes that were complete before, and may have some
    /// that are not. So it is only for a client whose lease shows that nobody writes.
    ReadReplica {
        /// Offset in the file.
        offset: u64,
        /// Number of bytes; at most one frame.
        length: u32,
    },
    /// From a slave to the master: asks whether the slave has all changes of these bytes.
    Vouch {
        /// Offset in the file.
        offset: u64,
        /// Number of bytes; at most one frame.
        length: u32,
        /// The slave's copy of them is damaged. The master repairs it after its reply.
        is_damaged: bool,
    },
    /// From a master that has no good copy of a block, to a member that is not in sync: makes the member's block
    /// damaged too, because it may be outdated.
    Spoil {
        /// Offset in the file, a multiple of the block size.
        offset: u64,
        /// The checksum that the master has stored for it.
        checksum: u32,
    },
    /// From a master to a member that has all its bytes: names changes that these include. The payload has a list of
    /// [`InodeId`] and [`ChangeId`] in postcard.
    Remember,
    /// Writes several extents of one chunk as one change. The payload has their bytes, one after the other.
    WriteList {
        /// In ascending order, without overlaps; at most [`ministry_types::limits::LIST_EXTENTS_MAX`].
        extents: Vec<Extent>,
        /// The chunk, whose allocation the reply reports.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
    },
    /// From a master: asks what the member has of the object. The reply is [`DataOutcome::Examined`].
    Examine,
    /// From a master: a step in the replacement of the object, or of its blocks.
    Mend(Mend),
    /// From a master whose group is idle. It changes nothing, and brings [`Forwarded::complete_below`].
    Complete,
    /// From any node: a process has reached this generation of its store.
    Witness {
        /// The process: that of the sender, or an earlier one of the receiver.
        process: Incarnation,
        /// The generation.
        generation: u64,
    },
    /// From a master: asks which of these bytes may have changed at the member since all members were last in sync. The
    /// payload of the reply has the ranges in postcard.
    Dirty(Range<u64>),
    /// From a master: asks for the last process of the member that has stopped in order.
    ClosedBy,
    /// An action for snapshots.
    Snapshot(SnapshotAction),
    /// From a master: asks in which of these bytes a returning member may differ without any damage. The reply is like that to
    /// [`DataAction::Dirty`].
    Missed {
        /// The bytes.
        bytes: Range<u64>,
        /// For a member that has been in sync ever since, the epoch in which the other one has left. `None`: the returning
        /// member itself is asked what it was writing, or has lost.
        left: Option<Epoch>,
    },
    /// An action for cold data.
    Cold(ColdAction),
}

/// The data requests for snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAction {
    /// From a minister: as [`DataAction::Truncate`], without a sync.
    Fence {
        /// A chunk of this placement group.
        chunk: ChunkNumber,
        /// Size of a chunk.
        chunk_bytes: u64,
    },
    /// As [`DataAction::Read`], for the file as it was under the marks of the request.
    Read {
        /// Offset in the file.
        offset: u64,
        /// Number of bytes; at most one frame.
        length: u32,
        /// All shadows of the file have lower slots. The reply counts only if that is still so afterwards.
        slots: u16,
    },
    /// The same for [`DataAction::Seek`]. It can take a hole for data.
    Seek {
        /// The range to search.
        bytes: Range<u64>,
        /// Size of a chunk.
        chunk_bytes: u64,
        /// Finds a hole, else data.
        hole: bool,
        /// As for a read.
        slots: u16,
    },
    /// From a minister: makes a step in the removal of a shadow of the object. The reply is [`DataOutcome::Done`], or
    /// [`DataOutcome::Searched`] with the offset for the next step.
    Prune {
        /// The shadow.
        shadow: Shadow,
        /// The one before it, which first gets the blocks that it lacks.
        heir: Option<Shadow>,
        /// The heir has all blocks before this offset.
        offset: u64,
    },
    /// From a master, for a shadow: durably adds those of the blocks in the payload that it lacks.
    Save(Vec<Extent>),
    /// From a master, for a shadow: removes it, unless its slot has a later one than this.
    Discard(Shadow),
    /// Returns [`DataOutcome::Measured`] for the shadows that have begun after the marks of the request.
    Measure {
        /// The last sequence that counts. `None`: all do, and the live object too.
        until: Option<u64>,
        /// As for a read.
        slots: u16,
    },
    /// From a master: returns [`DataOutcome::Measured`] with a hash of the checksums of the object, if that can become this
    /// shadow as a whole. Otherwise the reply is [`DataOutcome::Done`].
    Fingerprint(Shadow),
    /// From a master: syncs the object, and durably notes that it becomes the shadow of the marks at a later cut.
    PrepareMove {
        /// The sequence of that cut.
        cut: u64,
    },
    /// As [`SnapshotAction::Save`], for blocks whose space is freed next. They may use a part of the disk's reserve.
    SaveToFree(Vec<Extent>),
    /// From a master: makes holes of these whole blocks, because a shadow has them now.
    Free(Range<u64>),
}

impl SnapshotAction {
    fn word(&self) -> &'static str {
        match self {
            SnapshotAction::Fence { .. } => "fence",
            SnapshotAction::Read { .. } => "read_snapshot",
            SnapshotAction::Seek { .. } => "seek_snapshot",
            SnapshotAction::Prune { .. } => "prune",
            SnapshotAction::Save(_) | SnapshotAction::SaveToFree(_) => "save",
            SnapshotAction::Fingerprint(_) => "fingerprint",
            SnapshotAction::PrepareMove { .. } => "prepare_move",
            SnapshotAction::Free(_) => "free",
            SnapshotAction::Measure { .. } => "measure",
            SnapshotAction::Discard(_) => "discard",
        }
    }

    /// Returns whether it only reads.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            SnapshotAction::Read { .. }
                | SnapshotAction::Seek { .. }
                | SnapshotAction::Measure { .. }
                | SnapshotAction::Fingerprint(_)
        )
    }
}

/// A step of [`DataAction::Mend`]. The new blocks come with [`DataAction::Restore`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mend {
    /// The master has the object. A member without it must not begin a new one, whose other blocks would be holes.
    Expect,
    /// These blocks are outvoted, and about to be replaced. The member keeps them for an operator.
    Outvote(Range<u64>),
    /// Makes the object empty and unusable.
    Reset {
        /// The member's disk is to blame.
        is_damage: bool,
    },
    /// Makes the object usable, with the blocks that it has.
    Reinstate {
        /// Its truncate sequence.
        sequence: u64,
    },
    /// These blocks are about to be replaced on the word of one disk. The member keeps them for an operator.
    Keep(Range<u64>),
    /// The replicas differ in these bytes without a majority. The member remembers that, because it may become master.
    /// `None`: they no longer do.
    Dispute(Option<Range<u64>>),
    /// The member has a tombstone of this file, which exists. It drops all its tombstones.
    ForgetRemovals,
}

/// One range of a [`DataAction::WriteList`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Offset in the file.
    pub offset: u64,
    /// Number of bytes; at least one.
    pub length: u32,
    /// As for [`DataAction::Write`].
    pub checksums: Vec<u32>,
}

impl Extent {
    /// Describes data of at most one frame.
    pub fn new(offset: u64, data: &[u8]) -> Extent {
        Extent { offset, length: data.len() as u32, checksums: checksums(offset, data) }
    }

    /// Returns its bytes of the file.
    pub fn bytes(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.length.into())
    }

    /// Returns each extent with its part of the payload.
    ///
    /// # Panics
    ///
    /// The iterator panics if the payload is shorter than the extents.
    pub fn split<'a>(
        extents: &'a [Extent],
        mut payload: &'a [u8],
    ) -> impl Iterator<Item = (&'a Extent, &'a [u8])> {
        extents.iter().map(move |extent| {
            let (data, rest) = payload.split_at(extent.length as usize);
            payload = rest;
            (extent, data)
        })
    }

    /// Returns whether the payload matches all checksums. Panics as [`Extent::split`].
    pub fn are_intact(extents: &[Extent], payload: &[u8]) -> bool {
        Extent::split(extents, payload)
            .all(|(extent, data)| extent.checksums == checksums(extent.offset, data))
    }
}

/// How a master sets the truncate sequence of an object at another member. Nothing is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alignment {
    /// To this sequence. The master compares the whole object afterwards.
    Exactly(u64),
    /// To this sequence, if it is lower.
    AtMost(u64),
    /// The master has no files of the object, so a member that is not in sync removes its own.
    Absent,
}

/// A change that may not be complete at all members.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Unfinished {
    /// The file.
    pub inode: InodeId,
    /// First changed byte.
    pub start: u64,
    /// First byte after the change. Truncations change no bytes besides `truncates`.
    pub end: u64,
    /// The truncations that the request had with it. A member may have made them with it.
    pub truncates: Vec<TruncateMark>,
}

impl Unfinished {
    /// The empty range that marks a file of a [`DataAction::PurgeList`], or a shadow that is discarded or about to be
    /// moved in. Its minister repeats it, so a new master need not.
    pub const LISTED_PURGE: Range<u64> = Range { start: 1, end: 1 };
}

/// What a member that returns knows about its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Returning {
    /// The processes of the node that had this data, with the present one. Empty if the regions are
    /// not known.
    pub processes: Vec<Incarnation>,
    /// Where its data may differ from that of the others, apart from what it has missed.
    pub regions: UncertainRegions,
}

/// Identifies a sync that is in progress. A request with the ticket waits for that sync. A request
/// without it starts a new one, which includes later writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncTicket {
    /// Incarnation of the process that issued the ticket. Another process starts a new sync.
    pub incarnation: u64,
    /// Position of the request in the order of that process.
    pub number: u64,
}

/// The source of copied bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySource {
    /// The file; it can be the target itself.
    pub inode: InodeId,
    /// Offset in the file.
    pub offset: u64,
    /// Size of its chunks.
    pub chunk_bytes: u64,
    /// The truncations of that file that the sender knows and storage has not confirmed. If they
    /// are outdated, the reply is [`DataError::StaleTruncate`], as for the target file.
    pub truncates: Vec<TruncateMark>,
}

impl DataAction {
    /// Returns whether a repetition could undo a later change of another client.
    pub fn needs_id(&self) -> bool {
        matches!(
            self,
            DataAction::Write { .. }
                | DataAction::WriteList { .. }
                | DataAction::Space { .. }
                | DataAction::Copy { .. }
        )
    }

    /// Returns the name of the action in metrics and traces.
    pub fn word(&self) -> &'static str {
        match self {
            DataAction::Write { .. } => "write",
            DataAction::WriteList { .. } => "write_list",
            DataAction::Read { .. } => "read",
            DataAction::Sync { .. } => "sync",
            DataAction::Truncate { .. } => "truncate",
            DataAction::Purge | DataAction::PurgeList { .. } => "purge",
            DataAction::Space { change, .. } => change.word(),
            DataAction::Seek { .. } => "seek",
            DataAction::Copy { .. } => "copy",
            DataAction::Lend => "lend",
            DataAction::Settle => "settle",
            DataAction::List { .. } => "list",
            DataAction::Review => "review",
            DataAction::Remember => "remember",
            DataAction::Compare { .. } => "compare",
            DataAction::Fetch { .. } => "fetch",
            DataAction::Restore { .. } => "restore",
            DataAction::Spoil { .. } => "spoil",
            DataAction::Flush { .. } => "flush",
            DataAction::ReadReplica { .. } => "read_replica",
            DataAction::Vouch { .. } => "vouch",
            DataAction::Examine => "examine",
            DataAction::Dirty(_) => "dirty",
            DataAction::Missed { .. } => "missed",
            DataAction::ClosedBy => "closed_by",
            DataAction::Mend(_) => "mend",
            DataAction::Complete => "complete",
            DataAction::Witness { .. } => "witness",
            DataAction::Snapshot(action) => action.word(),
            DataAction::Cold(action) => action.word(),
        }
    }

    /// Returns whether the action changes what others read, or decides what later requests do.
    pub fn is_change(&self) -> bool {
        match self {
            DataAction::Write { .. }
            | DataAction::WriteList { .. }
            | DataAction::Truncate { .. }
            | DataAction::Purge
            | DataAction::PurgeList { .. }
            | DataAction::Space { .. }
            | DataAction::Copy { .. }
            | DataAction::Compare { .. }
            | DataAction::Restore { .. }
            | DataAction::Mend(_)
            | DataAction::Spoil { .. } => true,
            DataAction::Read { .. }
            | DataAction::Sync { .. }
            | DataAction::Seek { .. }
            | DataAction::Lend
            | DataAction::Settle
            | DataAction::List { .. }
            | DataAction::Review
            | DataAction::Remember
            | DataAction::Fetch { .. }
            | DataAction::ReadReplica { .. }
            | DataAction::Vouch { .. }
            | DataAction::Examine
            | DataAction::Dirty(_)
            | DataAction::Missed { .. }
            | DataAction::ClosedBy
            | DataAction::Complete
            | DataAction::Witness { .. }
            | DataAction::Flush { .. } => false,
            DataAction::Snapshot(action) => !action.is_read(),
            DataAction::Cold(action) => action.bytes().is_some(),
        }
    }

    /// Returns whether the request must not wait behind file data.
    pub fn is_urgent(&self) -> bool {
        matches!(self, DataAction::Lend | DataAction::Settle | DataAction::Witness { .. })
    }
}

/// The reply to a data request. The payload of a read follows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataReply {
    /// Number of the request.
    pub id: u64,
    /// The result.
    pub result: Result<DataOutcome, DataError>,
}

/// The result of a successful data request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataOutcome {
    /// Every in-sync member has the change.
    Written {
        /// Allocated bytes of the chunk.
        allocated_bytes: u64,
    },
    /// Every in-sync member has the write on its disk, with all acknowledged data of the inode.
    Synced,
    /// The payload has the bytes; holes are zeros.
    Data {
        /// CRC-32C of each part of the payload, split at multiples of 4 KiB of the file.
        checksums: Vec<u32>,
    },
    /// Every in-sync member is done.
    Done,
    /// The sync takes longer than one reply may. The client asks again with the ticket.
    Syncing {
        /// Ticket of this sync.
        ticket: SyncTicket,
        /// Why the sync makes no progress; `None` if the disks are working.
        stalled: Option<String>,
    },
    /// Progress of a search, whose work per request is bounded. If nothing was found before the end
    /// of the range, the client continues from `at`.
    Searched {
        /// Start of what was found, or the position up to which nothing was found.
        at: u64,
        /// Whether something was found at `at`.
        found: bool,
    },
    /// The member lends: for [`ministry_types::limits::LOAN`] from now on, it takes part in no
    /// change of master without naming this loan.
    Lent {
        /// Version of the member's cluster map. The loan is void for a master with an older map.
        map: MapVersion,
        /// Incarnation of the member.
        incarnation: Incarnation,
        /// Its disk hangs, so changes would wait for it.
        is_stalled: bool,
    },
    /// The work for the previous master has ended.
    Settled {
        /// The loans that have not expired, with the milliseconds left.
        loans: Vec<(NodeId, u32)>,
    },
    /// The payload has a page of inodes.
    Listed {
        /// The list is complete below this number.
        end: u64,
    },
    /// The payload has the digests.
    Compared {
        /// Where the member's next data may begin behind the range. `None`: nowhere.
        next: Option<u64>,
        /// The member had another truncate sequence before it was aligned, so that its whole object
        /// may differ.
        was_aligned: bool,
    },
    /// What the member has of the object.
    Examined(Replica),
    /// The last process that has stopped in order. None of its changes is lost.
    ClosedBy(Option<Incarnation>),
    /// A number of bytes on the disk.
    Measured(u64),
    /// The master goes on with an order. The minister repeats it, to hear of its end.
    Pending,
}

/// The error of a data request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DataError {
    /// The sender's placement groups are outdated, or this node is not the master.
    #[error("the placement group has epoch {current} on this node: refresh the cluster map")]
    WrongEpoch {
        /// The epoch that this node knows.
        current: Epoch,
    },
    /// The node was restarted and may lack changes. The next map has another in-sync set.
    #[error("the node was restarted and may lack changes")]
    Restarted,
    /// The file was truncated in the meantime. The client must refresh its attributes.
    #[error("the file was truncated in the meantime (truncation {current})")]
    StaleTruncate {
        /// The newest truncation that this node knows.
        current: u64,
    },
    /// The inode was deleted.
    #[error("the inode was removed")]
    Purged,
    /// The payload was damaged in transit. The client must send it again.
    #[error("the payload does not match its checksums")]
    ChecksumMismatch,
    /// The stored block is damaged. It is never served.
    #[error("block {block} of the file is damaged on this node")]
    Damaged {
        /// Number of the 4 KiB block.
        block: u64,
    },
    /// A member of the placement group does not answer, and the write waits for it. Send it again.
    #[error("a member of the placement group does not answer: {0}")]
    Waiting(String),
    /// The disk of a member is full.
    #[error("no space left on a storage node")]
    NoSpace,
    /// The disk of a member failed. The outcome of the request is unknown.
    #[error("a storage node's disk failed: {0}")]
    Disk(String),
    /// Too many requests are in progress. Send it again.
    #[error("too many requests in progress")]
    Busy,
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The sender is a limited client, and its capabilities do not allow the request.
    #[error("{0}")]
    Denied(String),
}

impl DataError {
    /// Returns the name of the error in metrics.
    pub fn word(&self) -> &'static str {
        match self {
            DataError::WrongEpoch { .. } => "wrong_epoch",
            DataError::Restarted => "restarted",
            DataError::StaleTruncate { .. } => "stale_truncate",
            DataError::Purged => "purged",
            DataError::ChecksumMismatch => "checksum_mismatch",
            DataError::Damaged { .. } => "damaged",
            DataError::Waiting(_) => "waiting",
            DataError::NoSpace => "no_space",
            DataError::Disk(_) => "disk",
            DataError::Busy => "busy",
            DataError::Invalid(_) => "invalid",
            DataError::Denied(_) => "denied",
        }
    }
}

/// A header with its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame<H> {
    /// The request or reply.
    pub header: H,
    /// File data; often empty.
    pub payload: Bytes,
}

/// An invalid frame. The receiver closes the connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// A length exceeds its limit.
    #[error("a frame of {header} + {payload} bytes is over the limit")]
    TooLarge {
        /// Bytes of the header.
        header: usize,
        /// Bytes of the payload.
        payload: usize,
    },
    /// The header does not decode.
    #[error("a header does not decode: {0}")]
    Header(#[from] encoding::Malformed),
    /// The connection failed.
    #[error("the connection failed: {0}")]
    Io(#[from] std::io::Error),
}

/// Splits a byte stream into frames of type `I` and encodes frames of type `O`.
#[derive(Debug)]
pub struct FrameCodec<I, O> {
    wanted: Option<(usize, usize)>,
    direction: std::marker::PhantomData<fn(O) -> I>,
}

impl<I, O> Default for FrameCodec<I, O> {
    fn default() -> Self {
        FrameCodec { wanted: None, direction: std::marker::PhantomData }
    }
}

/// Size of the frame prefix: the lengths of header and payload.
pub const PREFIX_BYTES: usize = 8;

/// The lengths in a frame prefix, within the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameLengths {
    /// Bytes of the header.
    pub header: usize,
    /// Bytes of the payload.
    pub payload: usize,
}

/// Decodes a frame prefix. Rejects lengths above the limits.
pub fn decode_prefix(prefix: &[u8; PREFIX_BYTES]) -> Result<FrameLengths, FrameError> {
    let [a, b, c, d, e, f, g, h] = *prefix;
    let header = u32::from_le_bytes([a, b, c, d]) as usize;
    let payload = u32::from_le_bytes([e, f, g, h]) as usize;
    let (header, payload) = checked(header, payload)?;
    Ok(FrameLengths { header, payload })
}

/// Appends the prefix and the header of a frame. The caller sends the payload after them, uncopied.
pub fn encode_head<O: Serialize>(
    header: &O,
    payload: usize,
    target: &mut BytesMut,
) -> Result<(), FrameError> {
    encode_padded_head(header, 0, payload, target)
}

/// As [`encode_head`]. Zeros [pad](crate::padding) the header to at least `length` bytes.
pub fn encode_padded_head<O: Serialize>(
    header: &O,
    length: usize,
    payload: usize,
    target: &mut BytesMut,
) -> Result<(), FrameError> {
    let mut header = encoding::encode_after(Vec::new(), header);
    header.resize(header.len().max(length), 0);
    checked(header.len(), payload)?;
    target.reserve(PREFIX_BYTES + header.len());
    target.extend_from_slice(&(header.len() as u32).to_le_bytes());
    target.extend_from_slice(&(payload as u32).to_le_bytes());
    target.extend_from_slice(&header);
    Ok(())
}

fn checked(header: usize, payload: usize) -> Result<(usize, usize), FrameError> {
    if header > HEADER_BYTES_MAX || payload > DATA_FRAME_BYTES_MAX {
        return Err(FrameError::TooLarge { header, payload });
    }
    Ok((header, payload))
}

impl<I: DeserializeOwned, O> Decoder for FrameCodec<I, O> {
    type Item = Frame<I>;
    type Error = FrameError;

    fn decode(&mut self, source: &mut BytesMut) -> Result<Option<Frame<I>>, FrameError> {
        let (header, payload) = match self.wanted {
            Some(wanted) => wanted,
            None => {
                let Some(prefix) = source.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
                let FrameLengths { header, payload } = decode_prefix(prefix)?;
                let wanted = (header, payload);
                let _prefix = source.split_to(PREFIX_BYTES);
                self.wanted = Some(wanted);
                wanted
            }
        };
        if source.len() < header + payload {
            source.reserve(header + payload - source.len());
            return Ok(None);
        }
        self.wanted = None;
        let header = encoding::decode_first(&source.split_to(header))?;
        let payload = source.split_to(payload).freeze();
        Ok(Some(Frame { header, payload }))
    }
}

impl<I, O: Serialize> Encoder<Frame<O>> for FrameCodec<I, O> {
    type Error = FrameError;

    fn encode(&mut self, frame: Frame<O>, target: &mut BytesMut) -> Result<(), FrameError> {
        encode_head(&frame.header, frame.payload.len(), target)?;
        target.extend_from_slice(&frame.payload);
        Ok(())
    }
}

/// Returns the CRC-32C of each part of `data`, which begins at `offset` of its file. The parts are
/// split at multiples of 4 KiB of the file, because storage keeps one checksum per block.
pub fn checksums(offset: u64, data: &[u8]) -> Vec<u32> {
    parts(offset, data).map(crc32c::crc32c).collect()
}

/// Returns the parts of `data` that [`checksums`] covers.
pub fn parts(offset: u64, data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = BLOCK_BYTES - (offset % BLOCK_BYTES as u64) as usize;
    let (head, rest) = data.split_at(first.min(data.len()));
    std::iter::once(head).filter(|head| !head.is_empty()).chain(rest.chunks(BLOCK_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Codec = FrameCodec<DataRequest, DataRequest>;

    fn request(length: usize) -> Frame<DataRequest> {
        let payload = Bytes::from(vec![7u8; length]);
        let action = DataAction::Write {
            offset: 100,
            chunk: 0,
            chunk_bytes: 1 << 26,
            checksums: checksums(100, &payload),
            sync: false,
        };
        let header = DataRequest {
            id: 9,
            source: DataSource::default(),
            pg: PgId(3),
            shard: ShardId(3),
            epoch: Epoch(4),
            inode: InodeId(5),
            truncates: vec![TruncateMark { sequence: 1, size: 2 }],
            change: None,
            forwarded: None,
            trace: None,
            user: 0,
            capabilities: Vec::new(),
            action,
        };
        Frame { header, payload }
    }

    #[test]
    fn a_frame_arrives_whole_however_it_is_cut() {
        let mut bytes = BytesMut::new();
        for length in [0, 1, 5_000, DATA_FRAME_BYTES_MAX] {
            Codec::default().encode(request(length), &mut bytes).unwrap();
        }
        let (mut codec, mut arrived, mut frames) = (Codec::default(), BytesMut::new(), Vec::new());
        for piece in bytes.chunks(1_000) {
            arrived.extend_from_slice(piece);
            while let Some(frame) = codec.decode(&mut arrived).unwrap() {
                frames.push(frame);
            }
        }
        let lengths: Vec<_> = frames.iter().map(|frame| frame.payload.len()).collect();
        assert_eq!(lengths, [0, 1, 5_000, DATA_FRAME_BYTES_MAX]);
        assert_eq!(frames[3], request(DATA_FRAME_BYTES_MAX));
    }

    #[test]
    fn a_length_over_the_limit_is_refused_before_anything_is_allocated() {
        let mut bytes = BytesMut::from(&[255u8; 8][..]);
        let error = Codec::default().decode(&mut bytes).unwrap_err();
        assert!(matches!(error, FrameError::TooLarge { .. }));
        let mut target = BytesMut::new();
        let oversized = request(DATA_FRAME_BYTES_MAX + 1);
        assert!(Codec::default().encode(oversized, &mut target).is_err());
    }

    #[test]
    fn parts_are_cut_at_blocks_of_the_file() {
        let data = vec![1u8; 10_000];
        let lengths = |offset| parts(offset, &data).map(<[u8]>::len).collect::<Vec<_>>();
        assert_eq!(lengths(0), [4096, 4096, 1808]);
        assert_eq!(lengths(4095), [1, 4096, 4096, 1807]);
        assert_eq!(parts(0, &[]).count(), 0);
    }
}
