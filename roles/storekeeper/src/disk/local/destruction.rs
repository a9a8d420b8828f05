//! The calls that destroy this node's copy of an object. Each takes a [`Proof`].

use ministry_storage::{ChunkError, ChunkStore};
use ministry_types::shadows::Shadow;
use ministry_types::{InodeId, ObjectId};
use ministry_wire::data::DataError;

use super::Local;
use crate::disk::proof::Proof;

impl Local {
    /// Removes an object permanently, and the objects of these other files in its shard.
    pub async fn purge(&self, proof: Proof, others: &[InodeId]) -> Result<(), DataError> {
        let object = proof.object();
        let others = others.iter().map(|inode| ObjectId { inode: *inode, ..object });
        let all = Vec::from_iter(std::iter::once(object).chain(others));
        self.run(&self.syncs, Some(object.inode), move |store| store.purge_all(&all)).await
    }

    /// Removes the files of an object.
    pub async fn discard(&self, proof: Proof) -> Result<(), DataError> {
        self.run(&self.work, Some(proof.object().inode), move |store| discard(store, proof)).await
    }
}

pub(super) fn discard(store: &ChunkStore, proof: Proof) -> Result<(), ChunkError> {
    store.discard(proof.object())
}

pub(super) fn discard_shadow(
    store: &ChunkStore,
    proof: Proof,
    shadow: Shadow,
) -> Result<(), ChunkError> {
    store.discard_shadow(proof.object(), shadow)
}

/// Makes an object empty and unusable.
pub(super) fn reset(store: &ChunkStore, proof: Proof) -> Result<(), ChunkError> {
    store.reset(proof.object())
}

/// Sets the truncate sequence, also to a lower one. A request then makes the later truncations again.
pub(super) fn set_sequence(
    store: &ChunkStore,
    proof: Proof,
    sequence: u64,
) -> Result<(), ChunkError> {
    store.adopt(proof.object(), sequence)
}
