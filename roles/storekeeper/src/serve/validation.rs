//! Validates requests: whether this peer may send them to this node now.
//!
//! Pure functions of the cluster map. [`super::connection`] calls them when a request arrives, and
//! [`super::job`] again when its turn has come, because the map may have changed.

use ministry_types::government::ClusterMap;
use ministry_types::limits::{
    BLOCK_BYTES, CHUNK_BYTES, DATA_FRAME_BYTES_MAX, FILE_BYTES_MAX, LIST_EXTENTS_MAX,
    TRUNCATE_MARKS_MAX,
};
use ministry_types::shadows::{SHADOW_SLOTS, Shadow};
use ministry_types::tiers::SEGMENT_BYTES;
use ministry_types::{ChunkNumber, Epoch, FsError, Incarnation, NodeId, ObjectId, TruncateMark};
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{
    ALL_FILES, ChangeId, DataAction, DataError, DataRequest, Extent, Mend, PURGE_LIST_MAX,
    SnapshotAction,
};
use ministry_wire::hello::PeerIdentity;

/// End of the last block that a file can have.
const LAST_BLOCK_END: u64 = FILE_BYTES_MAX.next_multiple_of(BLOCK_BYTES as u64);

/// How a node takes part in a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is the master since this epoch, and forwards changes to the other members.
    Master(Epoch),
    /// It carries out what a master sends.
    Member,
}

/// Checks that this process may carry out the request under this map.
pub(super) fn check_role(
    map: &ClusterMap,
    me: (NodeId, Incarnation),
    peer: &PeerIdentity,
    request: &DataRequest,
) -> Result<Role, DataError> {
    let (me, incarnation) = me;
    let from_node = || peer.node().ok_or_else(|| invalid("only nodes can send this request"));
    if matches!(request.action, DataAction::Lend | DataAction::Witness { .. }) {
        return from_node().map(|_| Role::Member);
    }
    let Some(group) = map.pgs.get(request.pg) else {
        return Err(DataError::WrongEpoch { current: Epoch::default() });
    };
    let wrong = || Err(DataError::WrongEpoch { current: group.epoch });
    if !group.accepts(request.epoch) {
        return wrong();
    }
    if let DataAction::ReadReplica { .. } = request.action {
        return if group.in_sync.get(&me) == Some(&incarnation) {
            Ok(Role::Member)
        } else {
            wrong()
        };
    }
    let expected = match request.forwarded {
        Some(forwarded) => Some(forwarded.to),
        None if request.action == DataAction::Settle => None,
        // A master that lacks acknowledged changes must not serve. The next map has another one.
        None if group.master == me && group.in_sync.get(&me) == Some(&incarnation) => {
            return Ok(Role::Master(group.master_since));
        }
        None => return wrong(),
    };
    if group.master != from_node()? || !group.is_slave(me) {
        return wrong();
    }
    match expected.is_none_or(|expected| expected == incarnation) {
        true => Ok(Role::Member),
        false => Err(DataError::Restarted),
    }
}

/// Checks the parameters of the request.
pub(super) fn validate_request(
    map: &ClusterMap,
    peer: &PeerIdentity,
    request: &DataRequest,
    payload: usize,
) -> Result<(), DataError> {
    check_marks(&request.truncates)?;
    if request.inode != ALL_FILES && !map.pools.range(request.pg).contains(request.object()) {
        return Err(invalid("the object belongs to another placement group"));
    }
    if request.inode.is_shadow() && request.forwarded.is_none() {
        return Err(invalid("only its master can use a shadow"));
    }
    let is_own = |change: &ChangeId| change.sender == request.source.incarnation;
    if request.forwarded.is_none() && !request.change.as_ref().is_none_or(is_own) {
        return Err(invalid("the id of a change must have the number of the sending process"));
    }
    let has_payload = matches!(
        request.action,
        DataAction::Write { .. }
            | DataAction::WriteList { .. }
            | DataAction::Restore { .. }
            | DataAction::Snapshot(SnapshotAction::Save(_) | SnapshotAction::SaveToFree(_))
            | DataAction::Cold(ColdAction::Fill(_))
            | DataAction::Remember
    );
    if payload != 0 && !has_payload {
        return Err(invalid("this request must have no payload"));
    }
    match &request.action {
        DataAction::Write { offset, chunk, chunk_bytes, checksums, .. } => {
            check_chunk(map, request, *chunk, *chunk_bytes)?;
            check_within(*offset, payload as u64, *chunk, *chunk_bytes)?;
            check_checksums(*offset, payload as u64, checksums)
        }
        DataAction::WriteList { extents, chunk, chunk_bytes } => {
            check_chunk(map, request, *chunk, *chunk_bytes)?;
            check_list(extents, payload, LIST_EXTENTS_MAX)?;
            extents.iter().try_for_each(|Extent { offset, length, checksums }| {
                check_within(*offset, u64::from(*length), *chunk, *chunk_bytes)?;
                check_checksums(*offset, u64::from(*length), checksums)
            })
        }
        DataAction::Read { offset, length }
        | DataAction::ReadReplica { offset, length }
        | DataAction::Vouch { offset, length, .. } => check_read(*offset, *length),
        DataAction::Snapshot(action) if !action.is_read() && peer.node().is_none() => {
            Err(invalid("only nodes can fence files and change shadows"))
        }
        DataAction::Snapshot(action) => check_for_snapshot(map, request, action, payload),
        DataAction::Cold(_) if peer.node().is_none() => {
            Err(invalid("only nodes can move data to a tier and back"))
        }
        DataAction::Cold(action) => check_for_tier(request, action, payload),
        DataAction::Sync { .. } => Ok(()),
        DataAction::Truncate { .. } | DataAction::Purge | DataAction::PurgeList { .. }
            if peer.node().is_none() =>
        {
            Err(invalid("only nodes can truncate and purge files"))
        }
        DataAction::Truncate { chunk, chunk_bytes } => {
            check_chunk(map, request, *chunk, *chunk_bytes)
        }
        DataAction::Purge => Ok(()),
        DataAction::PurgeList { others } => {
            let group = |inode| map.pools.group_of(ObjectId { inode, ..request.object() });
            if others.len() >= PURGE_LIST_MAX || request.inodes().any(|of| group(of) != request.pg)
            {
                let text = format!("a purge must have 1 to {PURGE_LIST_MAX} files of its group");
                return Err(invalid(&text));
            }
            Ok(())
        }
        DataAction::Space { offset, length, chunk, chunk_bytes, .. } => {
            check_chunk(map, request, *chunk, *chunk_bytes)?;
            check_within(*offset, *length, *chunk, *chunk_bytes)?;
            // Larger ranges need several requests.
            if *length > CHUNK_BYTES {
                return Err(invalid("a space request must not exceed one chunk"));
            }
            Ok(())
        }
        DataAction::Seek { offset, end, chunk_bytes, .. } => {
            check_search(*offset, *end, *chunk_bytes)
        }
        DataAction::Copy { .. } if request.forwarded.is_some() => {
            Err(invalid("a copy must be forwarded as a write"))
        }
        DataAction::Copy { offset, length, chunk, chunk_bytes, source } => {
            check_chunk(map, request, *chunk, *chunk_bytes)?;
            check_within(*offset, u64::from(*length), *chunk, *chunk_bytes)?;
            check_chunk_bytes(source.chunk_bytes)?;
            let chunk = source.offset / source.chunk_bytes;
            check_within(source.offset, u64::from(*length), chunk, source.chunk_bytes)?;
            if *length as usize > DATA_FRAME_BYTES_MAX {
                return Err(invalid("a copy must not exceed one frame"));
            }
            check_marks(&source.truncates)
        }
        DataAction::Lend | DataAction::Settle | DataAction::Witness { .. } => Ok(()),
        DataAction::List { .. }
        | DataAction::Review
        | DataAction::Remember
        | DataAction::Flush { .. }
        | DataAction::Compare { .. }
        | DataAction::Fetch { .. }
        | DataAction::Restore { .. }
        | DataAction::Spoil { .. }
        | DataAction::Examine
        | DataAction::Dirty(_)
        | DataAction::Missed { .. }
        | DataAction::ClosedBy
        | DataAction::Mend(_)
        | DataAction::Complete
            if request.forwarded.is_none() =>
        {
            Err(invalid("only a master can send this request, to another member"))
        }
        DataAction::Mend(Mend::Outvote(bytes) | Mend::Keep(bytes)) => {
            check_blocks(bytes.start, bytes.end.saturating_sub(bytes.start))
        }
        DataAction::List { .. }
        | DataAction::Review
        | DataAction::Remember
        | DataAction::Examine
        | DataAction::Dirty(_)
        | DataAction::Missed { .. }
        | DataAction::ClosedBy
        | DataAction::Mend(_)
        | DataAction::Complete
        | DataAction::Flush { .. } => Ok(()),
        DataAction::Compare { blocks: 0, .. } => Ok(()),
        DataAction::Compare { offset, blocks, .. } => {
            check_blocks(*offset, u64::from(*blocks) * BLOCK_BYTES as u64)
        }
        DataAction::Fetch { offset, length } => check_blocks(*offset, u64::from(*length)),
        DataAction::Spoil { offset, .. } => check_blocks(*offset, BLOCK_BYTES as u64),
        DataAction::Restore { offset, length, checksums, .. } => {
            check_blocks(*offset, u64::from(*length))?;
            let is_complete = payload == 0 || payload == *length as usize;
            if !is_complete || checksums.len() != payload.div_ceil(BLOCK_BYTES) {
                return Err(invalid("a payload needs all its bytes and checksums"));
            }
            Ok(())
        }
    }
}

fn check_for_tier(
    request: &DataRequest,
    action: &ColdAction,
    payload: usize,
) -> Result<(), DataError> {
    let is_order = matches!(action, ColdAction::Order { .. });
    if is_order == request.forwarded.is_some()
        || request.inode.is_shadow()
        || request.inode == ALL_FILES
    {
        return Err(invalid("the request is not for this object or this node"));
    }
    match action {
        ColdAction::Order { start, .. } => check_blocks(*start, BLOCK_BYTES as u64),
        ColdAction::Clear(bytes) if bytes.end.saturating_sub(bytes.start) > SEGMENT_BYTES => {
            Err(invalid("the range exceeds a segment"))
        }
        ColdAction::Clear(bytes) => check_blocks(bytes.start, BLOCK_BYTES as u64),
        ColdAction::Fill(extents) => {
            check_list(extents, payload, DATA_FRAME_BYTES_MAX / BLOCK_BYTES)
        }
    }
}

fn check_for_snapshot(
    map: &ClusterMap,
    request: &DataRequest,
    action: &SnapshotAction,
    payload: usize,
) -> Result<(), DataError> {
    let (is_shadow, is_forwarded) = (request.inode.is_shadow(), request.forwarded.is_some());
    let is_right = match action {
        SnapshotAction::Save(_) | SnapshotAction::SaveToFree(_) | SnapshotAction::Discard(_) => {
            is_shadow
        }
        SnapshotAction::Free(_) => is_forwarded,
        SnapshotAction::Fingerprint(_) | SnapshotAction::PrepareMove { .. } => {
            is_forwarded && !is_shadow
        }
        SnapshotAction::Fence { .. } => !is_shadow,
        SnapshotAction::Read { .. }
        | SnapshotAction::Seek { .. }
        | SnapshotAction::Prune { .. }
        | SnapshotAction::Measure { .. } => !is_forwarded && !is_shadow,
    };
    if !is_right {
        return Err(invalid("the request is not for this object or this node"));
    }
    match action {
        SnapshotAction::Read { slots, .. }
        | SnapshotAction::Seek { slots, .. }
        | SnapshotAction::Measure { slots, .. }
            if *slots > SHADOW_SLOTS =>
        {
            Err(invalid("no file has so many shadows"))
        }
        SnapshotAction::Read { offset, .. } | SnapshotAction::Prune { offset, .. }
            if *offset > FILE_BYTES_MAX =>
        {
            Err(invalid("no file has this offset"))
        }
        SnapshotAction::Read { offset, length, .. } => check_read(*offset, *length),
        SnapshotAction::Seek { bytes, chunk_bytes, .. } => {
            check_search(bytes.start, bytes.end, *chunk_bytes)
        }
        SnapshotAction::Fence { chunk, chunk_bytes } => {
            check_chunk(map, request, *chunk, *chunk_bytes)
        }
        SnapshotAction::Prune { shadow, heir, .. } => {
            heir.iter().chain([shadow]).copied().try_for_each(check_shadow)
        }
        SnapshotAction::Fingerprint(shadow) => check_shadow(*shadow),
        SnapshotAction::Free(bytes) if bytes.is_empty() || bytes.end > LAST_BLOCK_END => {
            Err(invalid("no file has these blocks"))
        }
        SnapshotAction::Discard(_)
        | SnapshotAction::Measure { .. }
        | SnapshotAction::PrepareMove { .. }
        | SnapshotAction::Free(_) => Ok(()),
        SnapshotAction::Save(extents) | SnapshotAction::SaveToFree(extents) => {
            check_list(extents, payload, DATA_FRAME_BYTES_MAX / BLOCK_BYTES)?;
            extents.iter().try_for_each(|of| check_blocks(of.offset, of.length.into()))
        }
    }
}

fn check_shadow(shadow: Shadow) -> Result<(), DataError> {
    if shadow.slot >= SHADOW_SLOTS || shadow.end > FILE_BYTES_MAX {
        return Err(invalid("no file has such a shadow"));
    }
    Ok(())
}

fn check_read(offset: u64, length: u32) -> Result<(), DataError> {
    let fits = (1..=DATA_FRAME_BYTES_MAX).contains(&(length as usize));
    if !fits || offset.checked_add(length.into()).is_none() {
        return Err(invalid("a read must have between one byte and one frame"));
    }
    Ok(())
}

fn check_search(offset: u64, end: u64, chunk_bytes: u64) -> Result<(), DataError> {
    check_chunk_bytes(chunk_bytes)?;
    if offset >= end || end > FILE_BYTES_MAX {
        return Err(invalid("the range of a search is invalid"));
    }
    Ok(())
}

/// Checks that a range consists of whole blocks and fits a frame.
fn check_blocks(offset: u64, length: u64) -> Result<(), DataError> {
    let block = BLOCK_BYTES as u64;
    let is_whole = offset.is_multiple_of(block) && length.is_multiple_of(block);
    let fits = (1..=DATA_FRAME_BYTES_MAX as u64).contains(&length);
    if !is_whole || !fits || offset.checked_add(length).is_none_or(|end| end > LAST_BLOCK_END) {
        return Err(invalid("the range must be whole blocks of at most one frame"));
    }
    Ok(())
}

fn check_marks(marks: &[TruncateMark]) -> Result<(), DataError> {
    let rising = marks.windows(2).all(|pair| matches!(pair, [a, b] if a.sequence < b.sequence));
    if marks.len() > TRUNCATE_MARKS_MAX || !rising {
        return Err(invalid("the truncate marks are too many or out of order"));
    }
    marks.iter().filter_map(|mark| mark.shadow()).try_for_each(check_shadow)
}

/// Checks that a range is not empty and lies within the chunk.
fn check_within(
    offset: u64,
    length: u64,
    chunk: ChunkNumber,
    chunk_bytes: u64,
) -> Result<(), DataError> {
    let last = offset.checked_add(length).filter(|end| *end <= FILE_BYTES_MAX);
    let last = last.filter(|_| length > 0).and_then(|end| end.checked_sub(1));
    let in_chunk = |byte: u64| byte / chunk_bytes == chunk;
    if !in_chunk(offset) || !last.is_some_and(in_chunk) {
        return Err(invalid("a change must lie within its chunk"));
    }
    Ok(())
}

fn check_chunk_bytes(chunk_bytes: u64) -> Result<(), DataError> {
    if !chunk_bytes.is_power_of_two() || chunk_bytes < BLOCK_BYTES as u64 {
        return Err(invalid("the chunk size must be a power of two and at least one block"));
    }
    Ok(())
}

fn check_chunk(
    map: &ClusterMap,
    request: &DataRequest,
    chunk: ChunkNumber,
    chunk_bytes: u64,
) -> Result<(), DataError> {
    check_chunk_bytes(chunk_bytes)?;
    if map.object_of(request.inode, chunk) != Some(request.object()) || request.inode == ALL_FILES {
        return Err(invalid("the chunk belongs to another placement group"));
    }
    Ok(())
}

fn check_checksums(offset: u64, length: u64, checksums: &[u32]) -> Result<(), DataError> {
    let block = BLOCK_BYTES as u64;
    if checksums.len() as u64 != (offset + length).div_ceil(block) - offset / block {
        return Err(invalid("a write needs a checksum for each of its blocks"));
    }
    Ok(())
}

fn check_list(extents: &[Extent], payload: usize, most: usize) -> Result<(), DataError> {
    if !(1..=most).contains(&extents.len()) {
        return Err(invalid(&format!("a list must have 1 to {most} extents")));
    }
    if !extents.is_sorted_by(|one, next| one.bytes().end <= next.offset) {
        return Err(invalid("the extents of a list must ascend and must not overlap"));
    }
    if extents.iter().map(|extent| u64::from(extent.length)).sum::<u64>() != payload as u64 {
        return Err(invalid("the payload of a list must have the size of its extents"));
    }
    Ok(())
}

fn invalid(text: &str) -> DataError {
    DataError::Invalid(format!("{text} ({})", FsError::Invalid))
}
