//! Repairs damaged blocks of a master with the copies of the other members.
//!
//! `serve::job` calls it when a read or a write meets a damaged block, [`super::levelling`] when a
//! comparison does. Damaged blocks of other members are replaced by a comparison.
//!
//! # Invariants
//!
//! Only a block that is still damaged is replaced. Since it was damaged, no change of a part of it
//! has succeeded here, so the copy of an in-sync member lacks nothing. The copy of a member that is being
//! brought up to date counts only if the master's checksum confirms it. After a loss of power at all nodes, there are only
//! such members.

use std::ops::Range;

use bytes::Bytes;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::PlacementGroup;
use ministry_types::{Epoch, ObjectId, TruncateMark, mutant};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, Extent, checksums};

use crate::storekeeper::replication::Replication;
use crate::storekeeper::replication::forwarding::{Delivery, deliver};

/// Replaces a damaged block by the copy of another member. Returns `false` if no member has a good
/// one. `truncates`: those that the members may not have made yet.
pub(super) async fn block(
    replication: &Replication,
    since: Epoch,
    object: ObjectId,
    block: u64,
    truncates: &[TruncateMark],
) -> Result<bool, DataError> {
    if mutant!("damaged-block-is-not-repaired") {
        return Ok(false);
    }
    let offset = block * BLOCK_BYTES as u64;
    let pg = replication.view.group_of(object);
    let in_sync = replication.view.in_sync_slaves(pg, since);
    let mut members = replication.groups.slaves_for_levelling(pg, since);
    members.sort_by_key(|node| !in_sync.contains(node));
    let mut unconfirmed = 0;
    for node in members {
        let action = DataAction::Fetch { offset, length: BLOCK_BYTES as u32 };
        let request = DataRequest {
            truncates: truncates.to_vec(),
            ..DataRequest::new(pg, object, since, action)
        };
        let delivery = Delivery { replication, node, since, number: 0 };
        let copy = match deliver(&delivery, request, &Bytes::new(), |_| {}).await {
            Ok(Some((DataOutcome::Data { checksums: sums }, copy)))
                if sums == checksums(offset, &copy) =>
            {
                copy
            }
            Err(error @ DataError::WrongEpoch { .. }) => return Err(error),
            _ => continue,
        };
        if !in_sync.contains(&node)
            && !mutant!("outdated-copy-repairs-a-block")
            && !replication.local.is_original(object, block, copy.clone()).await?
        {
            unconfirmed += 1;
            continue;
        }
        replication.effects.forget(object);
        let is_replaced = replication.local.repair(object, block, copy).await?;
        tracing::warn!(inode = %object.inode, block, from = node.short(), is_replaced,
            "repaired a damaged block");
        metrics::counter!("ministry_storekeeper_repaired_blocks_total").increment(1);
        return Ok(true);
    }
    // After a split or a change of master, no member was asked.
    if !replication.view.is_master_since(pg, since) {
        return Err(DataError::WrongEpoch { current: replication.view.standing(pg).epoch });
    }
    tracing::error!(inode = %object.inode, block, unconfirmed,
        "no member has a good copy of a damaged block");
    Ok(false)
}

/// As [`block`], for the request of a client. Fails if no member has a good copy. The client must wait if a member
/// that is not in sync may have one. A list fails at once, so that its other extents are written without it.
pub async fn for_client(
    replication: &Replication,
    since: Epoch,
    request: &DataRequest,
    damaged: u64,
) -> Result<(), DataError> {
    let object = request.object();
    let is_whole = replication.view.map().pgs.get(request.pg).is_none_or(PlacementGroup::is_whole);
    let is_list = matches!(request.action, DataAction::WriteList { .. });
    match block(replication, since, object, damaged, &request.truncates).await? {
        true => Ok(()),
        false if is_whole || is_list => Err(DataError::Damaged { block: damaged }),
        false => Err(DataError::Waiting(format!(
            "block {damaged} is damaged, and a member that is not in sync may have a good copy"
        ))),
    }
}

/// Repairs the blocks of which a request changes only a part, before it goes to a member that is not in sync. After the
/// change, the master could no longer confirm the copy of that member.
pub async fn before_change(
    replication: &Replication,
    since: Epoch,
    request: &DataRequest,
    payload: usize,
) -> Result<(), DataError> {
    let (object, size) = (request.object(), BLOCK_BYTES as u64);
    let edges = written_ranges(&request.action, payload)
        .into_iter()
        .flat_map(|bytes| [bytes.start, bytes.end]);
    for edge in edges.filter(|edge| !edge.is_multiple_of(size)) {
        let first = edge / size * size;
        if let Err(DataError::Damaged { block }) =
            replication.local.read_blocks(object, first..first + size).await
        {
            for_client(replication, since, request, block).await?;
        }
    }
    Ok(())
}

/// Returns the bytes that a write or a change of space replaces. Other requests have none.
fn written_ranges(action: &DataAction, payload: usize) -> Vec<Range<u64>> {
    let only = match action {
        DataAction::Write { offset, .. } => Some(*offset..offset + payload as u64),
        DataAction::Space { offset, length, .. } => Some(*offset..offset + length),
        DataAction::WriteList { extents, .. } => {
            return extents.iter().map(Extent::bytes).collect();
        }
        _ => None,
    };
    Vec::from_iter(only)
}
