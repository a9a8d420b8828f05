//! Repairs damaged blocks of a master with the copies of the other members.
//!
//! [`super::on_demand`] calls it when a read or a write meets a damaged block, [`super::levelling`] when a
//! comparison does. Damaged blocks of other members are replaced by a comparison.
//!
//! # Invariants
//!
//! Only a block that is still damaged is replaced. Since it was damaged, no change of a part of it
//! has succeeded here, so the copy of an in-sync member lacks nothing. If these copies differ, the master's checksum
//! must confirm one. So it must for members that are not in sync, unless all other members agree: each synced write is
//! at one of them.

use std::time::Duration;

use bytes::Bytes;
use ministry_types::government::NodeCondition;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::PlacementGroup;
use ministry_types::{Epoch, NodeId, ObjectId, PgId, TruncateMark, mutant};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, checksums};

use super::{Recovery, copies};
use crate::storekeeper::replication::Replication;

/// Time for which a master without slaves hopes for the copy of a member that is down. It covers a reboot.
const AWAITED_FOR: Duration = Duration::from_secs(300);

/// Returns a member that is down, and whose copy could confirm that of a returning one.
pub(super) fn awaited(recovery: &Recovery, pg: PgId) -> Option<NodeId> {
    let is_due = recovery.tenures.alone_for(pg).is_some_and(|time| time < AWAITED_FOR);
    let map = recovery.replication.view.map();
    let is_down = |node: &NodeId| {
        map.nodes.get(node).is_some_and(|entry| entry.condition == NodeCondition::Down)
    };
    let down = map.pgs.get(pg)?.away.keys().copied().find(is_down);
    down.filter(|_| is_due && !mutant!("last-good-copies-are-spoiled-in-turn"))
}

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
    let (view, offset) = (&replication.view, block * BLOCK_BYTES as u64);
    let (map, pg) = (view.map(), view.group_of(object));
    let in_sync = view.in_sync_slaves(pg, since);
    let others = Vec::from_iter(map.pgs.get(pg).into_iter().flat_map(PlacementGroup::slaves));
    let is_alive = |node: &&NodeId| {
        map.nodes.get(node).is_some_and(|entry| entry.condition == NodeCondition::Alive)
    };
    let away = others.iter().filter(|node| !in_sync.contains(node)).filter(is_alive);
    let (mut current, mut unconfirmed) = (Vec::new(), Vec::new());
    for &node in in_sync.iter().chain(away) {
        if !in_sync.contains(&node) && !current.is_empty() {
            break;
        }
        let action = DataAction::Fetch { offset, length: BLOCK_BYTES as u32 };
        let request = DataRequest {
            truncates: truncates.to_vec(),
            ..DataRequest::new(pg, object, since, action)
        };
        let copy = match copies::ask(replication, since, node, request).await {
            Ok(Some((DataOutcome::Data { checksums: sums }, copy)))
                if sums == checksums(offset, &copy) =>
            {
                copy
            }
            Err(error @ DataError::WrongEpoch { .. }) => return Err(error),
            _ => continue,
        };
        // For an in-sync member, that is only a shortcut: the checksum may be the damaged part.
        if mutant!("outdated-copy-repairs-a-block")
            || replication.local.is_original(object, block, copy.clone()).await?
        {
            return replace(replication, object, block, (node, copy)).await;
        }
        if in_sync.contains(&node) { &mut current } else { &mut unconfirmed }.push((node, copy));
    }
    // After a split or a change of master, no member was asked.
    if !view.is_master_since(pg, since) {
        return Err(DataError::WrongEpoch { current: view.standing(pg).epoch });
    }
    let are_all = others.len() >= 2 && unconfirmed.len() == others.len();
    let copies = if are_all { &unconfirmed } else { &current };
    if let Some(first) =
        copies.first().filter(|(_, first)| copies.iter().all(|(_, copy)| copy == first))
    {
        return replace(replication, object, block, first.clone()).await;
    }
    tracing::error!(inode = %object.inode, block, unconfirmed = current.len() + unconfirmed.len(),
        "no member has a good copy of a damaged block");
    Ok(false)
}

async fn replace(
    replication: &Replication,
    object: ObjectId,
    block: u64,
    (from, copy): (NodeId, Bytes),
) -> Result<bool, DataError> {
    replication.effects.forget(object);
    let is_replaced = replication.local.repair(object, block, copy).await?;
    tracing::warn!(inode = %object.inode, block, from = from.short(), is_replaced,
        "repaired a damaged block");
    metrics::counter!("ministry_storekeeper_repaired_blocks_total").increment(1);
    Ok(true)
}
