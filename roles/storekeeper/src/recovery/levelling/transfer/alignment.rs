//! Decides what becomes of a member's truncate sequence, and of a copy that the master lacks, before it gets any block.

use bytes::Bytes;
use ministry_types::NodeId;
use ministry_types::stores::Replica;
use ministry_wire::data::{Alignment, DataAction};

use super::{BLOCK, Region, Transfer};
use crate::disk::proof::Proof;
use crate::recovery::copies::examined;
use crate::recovery::destruction;
use crate::recovery::failure::{Failure, Victim};
use crate::recovery::levelling::sequences;
use crate::recovery::purpose::Gap;

impl Transfer<'_> {
    /// Returns the alignment for a returning member. `mine`: the master's sequence, if it has the object. `None`: the master
    /// was behind, and has a new sequence.
    pub(super) async fn alignment(
        &self,
        node: NodeId,
        gap: Gap,
        mine: Option<u64>,
        region: &mut Region,
    ) -> Result<Option<Alignment>, Failure> {
        let object = self.copies.object;
        if gap == Gap::Unknown {
            self.copies.ensure_present(node)?;
            let proof = Proof::of_unknown_store(object);
            let set = |sequence| destruction::set_sequence(proof, sequence);
            return Ok(Some(mine.map_or_else(|| destruction::discard(proof), set)));
        }
        region.round_trips += 1;
        let theirs = self.examine(node).await?.ok_or_else(|| Failure::left(node))?;
        let Some(mine) = mine else {
            return Ok(Some(destruction::discard(self.prove_absent(node, theirs).await?)));
        };
        if gap == Gap::Recorded && matches!(theirs, Replica::Lost | Replica::Absent) {
            self.blame_for_loss(node).await?;
        }
        if let Some(raised) = destruction::raise_sequence(theirs.sequence(), mine) {
            return Ok(Some(raised));
        }
        let proof =
            sequences::prove_ahead(self.copies, node, theirs.sequence().unwrap_or(0)).await?;
        Ok(proof.map(|proof| destruction::set_sequence(proof, mine)))
    }

    /// Makes sure that a member is not ahead of the master, before it gets the bytes of an interrupted change. `false`: the
    /// master was behind, and has a new sequence and the member's bytes.
    pub(super) async fn step_back(&self, node: NodeId, mine: Option<u64>) -> Result<bool, Failure> {
        let mine = mine.unwrap_or(0);
        // A member that has left gets no bytes, and is compared when it returns.
        let theirs = self.examine(node).await?.and_then(|theirs| theirs.sequence());
        let Some(theirs) = theirs.filter(|theirs| *theirs > mine) else { return Ok(true) };
        let proof = sequences::prove_ahead(self.copies, node, theirs).await?;
        let Some(proof) = proof else { return self.undo_from(node).await.map(|()| false) };
        self.send(node, destruction::lower_sequence(proof, mine), Bytes::new()).await.map(|_| true)
    }

    /// Names a member that lacks the object, if its first block is older than the member's absence. The member cannot tell
    /// such an object from a new one.
    async fn blame_for_loss(&self, node: NodeId) -> Result<(), Failure> {
        let object = self.copies.object;
        let (_, first) = self.local().position(object, 0).await.map_err(self.here())?;
        let Some(bytes) = first.map(|first| first..first + BLOCK) else { return Ok(()) };
        let is_old = Transfer { bytes: &bytes, ..*self }.dirty(node).await?.is_empty()
            && self.local().read_dense(object, bytes.clone()).await.is_some();
        match Proof::of_empty(object, Replica::Lost).filter(|_| is_old) {
            Some(proof) => {
                destruction::reset(self.copies, Victim { node, is_damage: true, proof }).await
            }
            None => Ok(()),
        }
    }

    /// Returns the proof that the object of a member does not belong to the group. The master has tried to get a copy.
    async fn prove_absent(&self, node: NodeId, theirs: Replica) -> Result<Proof, Failure> {
        let (copies, object) = (self.copies, self.copies.object);
        if let Some(proof) = Proof::of_empty(object, theirs) {
            return Ok(proof);
        }
        let is_empty =
            |copy| matches!(copy, Replica::Absent | Replica::Usable { has_data: false, .. });
        if let Some(proof) = copies.witnessed(node, &copies.survey_in_sync().await?, is_empty) {
            return Ok(proof);
        }
        let proof =
            Proof::of_removal(object, theirs.sequence().unwrap_or(0), &copies.registered().await?);
        proof.ok_or_else(|| Failure::Failed(format!("only node {} has its data", node.short())))
    }

    /// Returns what a member has. `None`: it has left.
    async fn examine(&self, node: NodeId) -> Result<Option<Replica>, Failure> {
        match examined(self.send(node, DataAction::Examine, Bytes::new()).await?)? {
            Some(Replica::Purged) => Err(Failure::Removed),
            found => Ok(found),
        }
    }
}
