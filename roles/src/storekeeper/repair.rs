//! Repairs damaged blocks of a master with the copies of the other members.
//!
//! [`super::job`] calls it when a read or a write meets a damaged block, [`super::levelling`] when a
//! comparison does. Damaged blocks of other members are replaced by a comparison.
//!
//! # Invariants
//!
//! Only a block that is still damaged is replaced. Since it was damaged, no change of a part of it
//! has succeeded here, so the copy of an in-sync member lacks nothing. The copy of a member that is being
//! brought up to date counts only if the master's checksum confirms it. After a loss of power at all nodes, there are only
//! such members.

use std::sync::Arc;

use bytes::Bytes;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::PlacementGroup;
use ministry_types::{Epoch, ObjectId, TruncateMark, mutant};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, checksums};

use super::Shared;
use super::replication::{Delivery, deliver};
use super::validation::written_ranges;

/// Replaces a damaged block by the copy of another member. Returns `false` if no member has a good
/// one. `truncates`: those that the members may not have made yet.
pub(super) async fn block(
    shared: &Arc<Shared>,
    since: Epoch,
    object: ObjectId,
    block: u64,
    truncates: &[TruncateMark],
) -> Result<bool, DataError> {
    if mutant!("damaged-block-is-not-repaired") {
        return Ok(false);
    }
    let offset = block * BLOCK_BYTES as u64;
    let in_sync = shared.in_sync_slaves(object.pg, since);
    let mut members = shared.slaves_for_levelling(object.pg, since);
    members.sort_by_key(|node| !in_sync.contains(node));
    let mut unconfirmed = 0;
    for node in members {
        let action = DataAction::Fetch { offset, length: BLOCK_BYTES as u32 };
        let request = DataRequest {
            truncates: truncates.to_vec(),
            ..DataRequest::new(object, since, action)
        };
        let delivery = Delivery { shared, node, since, number: 0 };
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
            && !shared.local.is_original(object, block, copy.clone()).await?
        {
            unconfirmed += 1;
            continue;
        }
        shared.effects.forget(object);
        let is_replaced = shared.local.repair(object, block, copy).await?;
        tracing::warn!(inode = %object.inode, block, from = node.short(), is_replaced,
            "repaired a damaged block");
        metrics::counter!("ministry_storekeeper_repaired_blocks_total").increment(1);
        return Ok(true);
    }
    tracing::error!(inode = %object.inode, block, unconfirmed,
        "no member has a good copy of a damaged block");
    Ok(false)
}

/// As [`block`], for the request of a client. Fails if no member has a good copy. The client must wait if a member
/// that is not in sync may have one. A list fails at once, so that its other extents are written without it.
pub(super) async fn for_client(
    shared: &Arc<Shared>,
    since: Epoch,
    request: &DataRequest,
    damaged: u64,
) -> Result<(), DataError> {
    let object = request.object();
    let is_whole = shared.map().pgs.get(object.pg).is_none_or(PlacementGroup::is_whole);
    let is_list = matches!(request.action, DataAction::WriteList { .. });
    match block(shared, since, object, damaged, &request.truncates).await? {
        true => Ok(()),
        false if is_whole || is_list => Err(DataError::Damaged { block: damaged }),
        false => Err(DataError::Waiting(format!(
            "block {damaged} is damaged, and a member that is not in sync may have a good copy"
        ))),
    }
}

/// Repairs the blocks of which a request changes only a part, before it goes to a member that is not in sync. After the
/// change, the master could no longer confirm the copy of that member.
pub(super) async fn before_change(
    shared: &Arc<Shared>,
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
            shared.local.read_blocks(object, first..first + size).await
        {
            for_client(shared, since, request, block).await?;
        }
    }
    Ok(())
}
