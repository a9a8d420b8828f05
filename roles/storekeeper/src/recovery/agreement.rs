//! Has the in-sync members vote on blocks, before the master acts on its own copy of them in a way that cannot be undone.

use std::ops::Range;

use ministry_types::{Epoch, ObjectId};
use ministry_wire::data::DataError;

use super::copies::Copies;
use super::failure::Failure;
use super::levelling::Levelling;
use super::purpose::Purpose;
use super::{Recovery, disputes, records};
use crate::disk::proof::Proof;

/// Returns the proof that the members agree on these bytes. `None`: the master's copy was wrong and is repaired, so what the
/// caller has read from it does not count. Fails while they differ without a majority, or one has them only from the other.
pub async fn prove(
    recovery: &Recovery,
    since: Epoch,
    object: ObjectId,
    bytes: Range<u64>,
) -> Result<Option<Proof>, DataError> {
    let (copies, view) = (Copies { recovery, since, object }, &recovery.replication.view);
    let (pg, waiting) = (copies.pg(), |text: &str| DataError::Waiting(text.to_owned()));
    if let Some(proof) = Proof::of_sole_member(object, &view.map()) {
        return Ok(Some(proof));
    }
    let (epoch, slaves) = (view.standing(pg).epoch, view.in_sync_slaves(pg, since));
    let proof = Proof::of_members(object, slaves.iter().copied().chain([view.me]));
    let proof = proof.ok_or_else(|| waiting("no second member is in sync"))?;
    for node in recovery.expected(pg) {
        let unconfirmed = records::unconfirmed(copies, node, false, &bytes).await;
        if !unconfirmed.map_err(|failure| waiting(&failure.to_string()))?.is_empty() {
            return Err(waiting(&format!("only node {} can confirm the blocks", node.short())));
        }
    }
    let levelling = Levelling::new(recovery, since, object, Purpose::Agreement, None);
    let voted = levelling.run(std::slice::from_ref(&bytes), || slaves.clone()).await;
    let found = levelling.into_findings();
    if found.disputed.is_some() {
        disputes::note(copies, epoch, 0..0, found.disputed).await;
        return Err(waiting("the replicas differ without a majority"));
    }
    match voted {
        Err(Failure::NoSpace) => return Err(DataError::NoSpace),
        Err(failure) => return Err(waiting(&failure.to_string())),
        // A member that has left has not voted.
        Ok(_) if view.standing(pg).epoch != epoch => return Err(waiting("the group has changed")),
        Ok(_) => {}
    }
    // Otherwise a block of an ended dispute would count as damaged.
    disputes::note(copies, epoch, bytes, None).await;
    Ok((!found.repaired.contains(&view.me)).then_some(proof))
}

/// Ends a dispute within these bytes, because all in-sync members have just got them from a tier.
pub async fn forget_dispute(
    recovery: &Recovery,
    since: Epoch,
    object: ObjectId,
    bytes: Range<u64>,
) {
    let copies = Copies { recovery, since, object };
    disputes::note(copies, recovery.replication.view.standing(copies.pg()).epoch, bytes, None)
        .await;
}
