//! The orders of a master that destroy the copy of a member. Each takes a [`Proof`], and no other module names them.

use std::ops::Range;

use ministry_types::shadows::Shadow;
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{Alignment, DataAction, Mend, SnapshotAction};

use super::copies::Copies;
use super::failure::{Failure, Victim};
use crate::disk::proof::Proof;

/// In a comparison after an interrupted change, it leaves each truncate sequence as it is.
pub(super) const KEEP_SEQUENCE: Alignment = Alignment::AtMost(u64::MAX);

/// Logs why an object loses a copy.
fn note(proof: Proof, what: &str) {
    tracing::debug!(inode = %proof.object().inode, ground = proof.ground(), what);
}

/// Returns the order to remove an object permanently.
pub(super) fn purge(proof: Proof) -> DataAction {
    note(proof, "purging");
    DataAction::Purge
}

/// Returns the order to remove a shadow.
pub fn discard_shadow(proof: Proof, shadow: Shadow) -> DataAction {
    note(proof, "discarding a shadow");
    DataAction::Snapshot(SnapshotAction::Discard(shadow))
}

/// Returns the order to remove these blocks of a shadow, which is being merged.
pub fn free_merged(proof: Proof, bytes: Range<u64>) -> DataAction {
    note(proof, "freeing merged blocks");
    DataAction::Snapshot(SnapshotAction::Free(bytes))
}

/// Returns the order to remove the blocks of a segment that is in a tier.
pub fn clear_cold(proof: Proof, bytes: Range<u64>) -> DataAction {
    note(proof, "clearing a cold segment");
    DataAction::Cold(ColdAction::Clear(bytes))
}

/// Returns the alignment that makes a returning member remove its copy.
pub(super) fn discard(proof: Proof) -> Alignment {
    note(proof, "discarding");
    Alignment::Absent
}

/// Returns the alignment that gives a returning member this sequence, whatever it has.
pub(super) fn set_sequence(proof: Proof, sequence: u64) -> Alignment {
    note(proof, "setting the truncate sequence");
    Alignment::Exactly(sequence)
}

/// The same for a member that has the sequence `theirs`. `None`: that would lower it.
pub(super) fn raise_sequence(theirs: Option<u64>, sequence: u64) -> Option<Alignment> {
    (theirs <= Some(sequence)).then_some(Alignment::Exactly(sequence))
}

/// Returns the order to lower the sequence of any member to this one.
pub(super) fn lower_sequence(proof: Proof, sequence: u64) -> DataAction {
    note(proof, "lowering the truncate sequence");
    DataAction::Compare { offset: 0, blocks: 0, align: Some(Alignment::AtMost(sequence)) }
}

/// Makes the copy of a member empty and unusable.
pub(super) async fn reset(copies: Copies<'_>, victim: Victim) -> Result<(), Failure> {
    note(victim.proof, "resetting");
    copies.mend(victim.node, Mend::Reset { is_damage: victim.is_damage }).await
}
