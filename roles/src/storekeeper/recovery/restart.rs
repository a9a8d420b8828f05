//! Verifies the data of a master that has begun anew after an unclean stop of all members.
//!
//! It has recomputed the checksums of the regions that it was writing, which hides damage there. It would serve these
//! bytes, and copy them to the others. So the members that were in sync with it vote first. Each has all synced data, and
//! the clients are told that other data may be lost, so the master can take whatever they agree on.
//!
//! # Failure modes
//!
//! A store that has gone back in time has no vote. If only one other member votes, the master's intact blocks stay.

use std::collections::BTreeMap;

use futures::StreamExt;
use ministry_types::{Epoch, InodeId, ObjectId, PgId, mutant};

use super::failure::Failure;
use super::levelling::Levelling;
use super::purpose::Purpose;
use super::{Recovery, review};
use crate::storekeeper::disk::local::ALL_BYTES;
use crate::storekeeper::replication::Replication;

/// Files that are verified at the same time.
const FILES_AT_ONCE: usize = 8;

/// Does nothing unless this takeover follows a possible loss of writes. Fails if it must be repeated.
pub(super) async fn verify(recovery: &Recovery, pg: PgId, since: Epoch) -> Result<(), Failure> {
    let Replication { view, local, .. } = &*recovery.replication;
    if view.map().verifier(pg) != since
        || recovery.references(pg, since).is_empty()
        || mutant!("recomputed-blocks-are-believed")
    {
        return Ok(());
    }
    let (objects, (_, uncertain)) = (view.range(pg), local.history());
    let mut files = BTreeMap::<InodeId, Vec<_>>::new();
    for (object, bytes) in uncertain.objects.iter().filter(|(object, _)| objects.contains(*object))
    {
        files.entry(object.inode).or_default().push(bytes.clone());
    }
    for inodes in &uncertain.inodes {
        let new = local.objects(objects, inodes.clone(), usize::MAX).await?;
        files.extend(new.into_iter().map(|inode| (inode, vec![ALL_BYTES])));
    }
    if files.is_empty() {
        return Ok(());
    }
    let mut voters = Vec::new();
    for node in recovery.references(pg, since) {
        let is_current = review::of(&recovery.replication, since, pg, node).await?.is_some();
        voters.extend((is_current || mutant!("old-store-votes")).then_some(node));
    }
    let voters = &voters;
    let verified = files.into_iter().map(|(inode, ranges)| async move {
        let object = ObjectId { inode, shard: objects.shard };
        let levelling =
            Levelling::new(recovery, since, object, Purpose::Restart(voters.clone()), None);
        (inode, levelling.run(&ranges, Vec::new).await)
    });
    let mut verified = futures::stream::iter(verified).buffer_unordered(FILES_AT_ONCE);
    let mut result = Ok(());
    // To the end, because a copy that was sent must keep its lock until the reply.
    while let Some((inode, one)) = verified.next().await {
        match one {
            Ok(_) => {}
            // One file must not stop the group.
            Err(failure @ (Failure::Unusable(..) | Failure::Outvoted(_) | Failure::NoSpace)) => {
                tracing::warn!(%pg, %inode, reason = %failure, "a file could not be verified");
            }
            Err(failure) => result = Err(failure),
        }
    }
    result
}
