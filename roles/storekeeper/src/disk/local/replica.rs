//! Calls for whole objects, and for the generations of the store.

use ministry_storage::chunk_store::Replacement;
use ministry_storage::{ChunkError, ChunkStore};
use ministry_types::stores::{Replica, StoreHistory};
use ministry_types::{Incarnation, ObjectId, Timestamp};
use ministry_wire::data::{DataError, DataRequest, Mend};

use super::{ALL_BYTES, Local, destruction};
use crate::disk::proof::Proof;

impl Local {
    /// Returns what the disk has of an object.
    pub async fn examine(&self, object: ObjectId) -> Result<Replica, DataError> {
        self.run(&self.work, Some(object.inode), move |store| store.examine(object)).await
    }

    /// Returns whether this process has seen files of the object.
    pub fn knows(&self, object: ObjectId) -> bool {
        self.store.knows(object)
    }

    /// Returns whether the file of an object was removed.
    pub fn is_purged(&self, object: ObjectId) -> bool {
        self.store.is_purged(object.inode)
    }

    /// Returns whether the object is damaged as a whole, or lost.
    pub async fn is_unusable(&self, object: ObjectId) -> bool {
        self.examine(object).await.is_ok_and(Replica::is_unusable)
    }

    /// Returns those of these objects that are not on the disk.
    pub async fn missing(&self, objects: Vec<ObjectId>) -> Result<Vec<ObjectId>, DataError> {
        let missing = move |store: &ChunkStore| {
            let mut missing = Vec::new();
            for object in objects {
                if !store.is_purged(object.inode) && !store.is_on_disk(object)? {
                    missing.push(object);
                }
            }
            Ok(missing)
        };
        self.run(&self.work, None, missing).await
    }

    /// Makes a step in the replacement of an object, or of its blocks.
    pub(super) async fn mend(&self, request: &DataRequest, step: Mend) -> Result<(), DataError> {
        let (object, order) = (request.object(), Proof::of_order(request));
        if matches!(step, Mend::Outvote(_) | Mend::Reset { is_damage: true } | Mend::ForgetRemovals)
        {
            self.damage.note(object);
        }
        let permits = if step == Mend::Expect { &self.work } else { &self.syncs };
        let now = self.clock.now();
        self.run(permits, Some(object.inode), move |store| mend(store, order, step, now)).await
    }

    /// Drops the tombstones that the store had at its start, because it is not the one that this node had before.
    pub async fn distrust_tombstones(&self) -> Result<(), DataError> {
        let drop = || self.run(&self.syncs, None, ChunkStore::drop_tombstones);
        self.distrusted.get_or_try_init(drop).await.copied()
    }

    /// Returns the processes of the store, and the generations that it has witnessed.
    pub fn store_history(&self) -> StoreHistory {
        self.store.history()
    }

    /// Records that a process has reached a generation.
    pub fn witness(&self, process: Incarnation, generation: u64) {
        self.store.witness(process, generation);
    }

    /// Begins a new generation if data has changed. Returns the newest.
    pub async fn advance(&self) -> Result<u64, DataError> {
        self.run(&self.syncs, None, ChunkStore::advance).await
    }

    /// Removes replaced blocks that have been kept for long enough.
    pub async fn expire_replaced(&self) -> Result<(), DataError> {
        let Some(now) = self.clock.confirmed_now() else { return Ok(()) };
        self.run(&self.work, None, move |store| store.expire_replaced(now)).await
    }
}

fn mend(store: &ChunkStore, order: Proof, step: Mend, now: Timestamp) -> Result<(), ChunkError> {
    let object = order.object();
    match step {
        Mend::Expect => {
            store.expect(object);
            Ok(())
        }
        Mend::Outvote(bytes) => store.keep_replaced(object, bytes, Replacement::Outvoted, now),
        Mend::Keep(bytes) => store.keep_replaced(object, bytes, Replacement::Unconfirmed, now),
        Mend::Reset { is_damage } => {
            if is_damage && store.examine(object)?.sequence().is_some() {
                store.keep_replaced(object, ALL_BYTES, Replacement::Outvoted, now)?;
            }
            destruction::reset(store, order)
        }
        Mend::Dispute(_) => unreachable!("a dispute changes no object"),
        Mend::Reinstate { sequence } => store.reinstate(object, sequence),
        Mend::ForgetRemovals => store.forget_removals(object),
    }
}
