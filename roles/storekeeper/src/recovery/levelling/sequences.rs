//! Gives the members of a group the same truncate sequence for an object.
//!
//! A member can be ahead of the others without a fault, because a read makes a due truncation only at the master. But a copy
//! with old files is behind too. If the member that is ahead stepped back for that one, the next request would truncate it
//! again, with all that was written since. So without a [`Proof`] nobody steps back. The members that are behind make the
//! truncations that the ministry has logged, and what differs then is a matter for a vote on blocks.
//!
//! # Failure modes
//!
//! While the ministry does not answer, the object is not levelled.

use std::ops::Range;

use ministry_types::limits::FILE_BYTES_MAX;
use ministry_types::shadows::Shadow;
use ministry_types::stores::Replica;
use ministry_types::{NodeId, ObjectId, TruncateMark};
use ministry_wire::data::Unfinished;

use crate::disk::proof::Proof;
use crate::recovery::copies::Copies;
use crate::recovery::destruction;
use crate::recovery::failure::Failure;
use crate::replication::Replication;

/// Returns the proof with which a member that has the sequence `theirs` can step back to that of the master. `None`: the
/// master has made the truncations instead.
pub(super) async fn prove_ahead(
    copies: Copies<'_>,
    node: NodeId,
    theirs: u64,
) -> Result<Option<Proof>, Failure> {
    let found = copies.survey_in_sync().await?;
    let mine = found[0].1.sequence();
    match copies.witnessed(node, &found, |copy| copy.sequence() == mine) {
        Some(proof) => Ok(Some(proof)),
        None => raise(copies, &[copies.me()], theirs).await,
    }
}

/// Fails with [`Failure::Unaligned`] if the witness is ahead of the master. A member that got the witness's blocks with the
/// master's sequence would lose them again, together with the master.
pub(super) async fn confirm(copies: Copies<'_>, witness: Option<NodeId>) -> Result<(), Failure> {
    let Some(witness) = witness else { return Ok(()) };
    // The comparison of the blocks deals with a witness that fails.
    match copies.survey(&[witness]).await.as_deref() {
        Ok(&[(_, Replica::Usable { sequence, .. }), (_, theirs)])
            if theirs.sequence() > Some(sequence) =>
        {
            Err(Failure::Unaligned)
        }
        _ => Ok(()),
    }
}

/// Makes one step towards equal sequences at the in-sync members. The caller has the lock of the whole object.
pub(super) async fn align(copies: Copies<'_>) -> Result<(), Failure> {
    let found = copies.survey_in_sync().await?;
    let sequence = |(_, copy): &(NodeId, Replica)| copy.sequence();
    let usable = found.iter().copied().filter(|of| sequence(of).is_some());
    let Some(newest) = found.iter().filter_map(sequence).max() else { return Ok(()) };
    let (ahead, behind): (Vec<_>, Vec<_>) = usable.partition(|of| sequence(of) == Some(newest));
    let Some(next) = behind.iter().filter_map(sequence).max() else { return Ok(()) };
    let behind = Vec::from_iter(behind.into_iter().map(|(node, _)| node));
    if let Some(proof) = raise(copies, &behind, newest).await? {
        for (node, _) in ahead {
            copies.align(node, destruction::lower_sequence(proof, next), &[]).await?;
        }
    }
    Ok(())
}

/// Makes these members truncate up to a sequence that another one has reached. If the ministry has not logged that, changes
/// nothing and returns the proof against it.
async fn raise(
    copies: Copies<'_>,
    behind: &[NodeId],
    sequence: u64,
) -> Result<Option<Proof>, Failure> {
    let logged = copies.registered().await?;
    let proof = Proof::of_unlogged(copies.object, sequence, &logged);
    if proof.is_none() {
        let marks = marks_up_to(logged.into_marks(), sequence);
        let shadows = prepare_moves(copies, &marks).await?;
        let mut made = Ok(());
        for node in behind {
            if made.is_ok() {
                made = copies.truncate(*node, &marks).await;
            }
        }
        for shadow in shadows {
            compare_again(copies, shadow).await?;
        }
        made?;
    }
    Ok(proof)
}

/// Lets each in-sync member save for these cuts by itself, and returns their shadows. The member that is ahead may have moved
/// its copy into a shadow, and then nobody has copied the blocks for the others.
async fn prepare_moves(
    copies: Copies<'_>,
    marks: &[TruncateMark],
) -> Result<Vec<ObjectId>, Failure> {
    let mut shadows = Vec::new();
    for end in 1..marks.len() {
        let (noticed, cut) = (&marks[..end], marks[end]);
        if let Some(shadow) = Shadow::current(noticed)
            && cut.size == 0
            && noticed[end - 1].is_notice()
        {
            for node in copies.in_sync() {
                copies.prepare_move(node, noticed, cut.sequence).await?;
            }
            shadows.push(copies.object.shadow(shadow.slot));
        }
    }
    Ok(shadows)
}

/// Records that a shadow has changed at the in-sync members alone. A returning member may have been compared before.
async fn compare_again(copies: Copies<'_>, shadow: ObjectId) -> Result<(), Failure> {
    let (Replication { view, groups, changes, .. }, pg) =
        (&*copies.recovery.replication, copies.pg());
    let Range { start, end } = Unfinished::LISTED_PURGE;
    let change = Unfinished { inode: shadow.inode, start, end, truncates: Vec::new() };
    changes.order(pg, vec![change], view.standing(pg)).complete(true, view.standing(pg));
    let members = groups.slaves_for_levelling(pg, copies.since);
    for node in members.into_iter().filter(|node| !copies.is_in_sync(*node)) {
        groups
            .refused(shadow, node, copies.since)
            .await
            .map_err(|error| Failure::at(node, error))?;
    }
    Ok(())
}

/// Returns the marks that lead to a sequence. Later ones may remove data that is not saved for a snapshot yet.
fn marks_up_to(mut marks: Vec<TruncateMark>, sequence: u64) -> Vec<TruncateMark> {
    marks.retain(|mark| mark.sequence <= sequence);
    if marks.last().is_none_or(|last| last.sequence < sequence) {
        // The ministry drops a mark when it has nothing more to cut at any good copy. Pending content gets its cut later.
        marks.push(TruncateMark { sequence, size: FILE_BYTES_MAX });
    }
    marks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_gets_no_mark_that_the_other_has_not_reached() {
        let mark = |sequence, size| TruncateMark { sequence, size };
        let marks = vec![mark(2, 10), mark(5, 0)];
        assert_eq!(marks_up_to(marks.clone(), 5), marks);
        assert_eq!(marks_up_to(marks.clone(), 2), [mark(2, 10)]);
        assert_eq!(marks_up_to(marks, 4), [mark(2, 10), mark(4, FILE_BYTES_MAX)]);
    }
}
