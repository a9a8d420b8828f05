//! Finds out whether a file was removed, when a member has a tombstone for it.
//!
//! One tombstone proves nothing: the store may be that of another cluster, which had the same inode numbers.

use std::collections::BTreeSet;

use futures::future::join_all;
use ministry_types::ObjectId;
use ministry_types::stores::Replica;

use crate::disk::proof::{Proof, Registered};
use crate::recovery::copies::Copies;
use crate::recovery::failure::Failure;

/// Returns the proof of the removal. `None`: the file exists, and the members have dropped their false tombstones.
pub(super) async fn prove(copies: Copies<'_>) -> Result<Option<Proof>, Failure> {
    let Copies { recovery, since, object } = copies;
    let mut nodes = BTreeSet::from_iter(recovery.references(copies.pg(), since));
    nodes.insert(copies.me());
    nodes.extend(recovery.replication.groups.slaves_for_levelling(copies.pg(), since));
    let found = join_all(nodes.iter().map(async |node| (*node, copies.examine(*node).await))).await;
    let holders = found.iter().filter(|(_, copy)| matches!(copy, Ok(Some(Replica::Purged))));
    let holders = Vec::from_iter(holders.map(|(node, _)| *node));
    if let Some(proof) = Proof::of_members(object, holders.iter().copied()) {
        return Ok(Some(proof));
    }
    // The tombstone of a shadow is that of its file.
    let file = Copies { object: ObjectId { inode: object.inode.file(), ..object }, ..copies };
    let logged = file.registered().await?;
    if logged == Registered::Removed {
        return Ok(Proof::of_removal(object, 0, &logged));
    }
    // A member that has not answered may have the second tombstone.
    found.into_iter().try_for_each(|(_, copy)| copy.map(drop))?;
    let Some(&node) = holders.first() else {
        return Err(Failure::Failed("a member that has left has a false tombstone".to_owned()));
    };
    tracing::error!(inode = %object.inode, at = node.short(),
        "a node has a tombstone of a file that exists; its store may be of another cluster");
    copies.forget_removals(node).await.map(|()| None)
}
