//! Detects that storage may have lost acknowledged changes of an open file, so that `fsync` reports it.
//!
//! Unsynced data is lost if all in-sync members of a placement group lose power. The group then has a new *write verifier*,
//! as an NFS server has after a reboot (RFC 1813, section 3.3.7). [`crate::storage::data_path`] records the verifier of each
//! acknowledgement here. See `docs/design/storage.md`.
//!
//! # Invariants
//!
//! An object has a record from the acknowledgement of a change until that of a sync which was requested later.
//!
//! # Failure modes
//!
//! A loss is also reported if the disks had the data by chance. The records end when the file is closed.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use ministry_types::{Epoch, InodeId, ShardId};
use parking_lot::Mutex;

/// The files that are open in a client.
pub(crate) trait OpenVerifiers: Debug + Send + Sync {
    /// Returns the records of a file, if it is open.
    fn verifiers(&self, inode: InodeId) -> Option<Arc<Mutex<Verifiers>>>;
}

/// The shards that have unsynced changes of one file.
#[derive(Debug, Default)]
pub(crate) struct Verifiers {
    shards: BTreeMap<ShardId, Unsynced>,
    /// Number of acknowledged changes.
    changes: u64,
    /// A sync has come too late, and the file does not know that yet.
    has_loss: bool,
}

#[derive(Debug)]
struct Unsynced {
    /// The oldest verifier of the changes.
    verifier: Epoch,
    /// Number of the newest one.
    newest: u64,
}

impl Verifiers {
    /// Returns the number of acknowledged changes. A sync that is requested now covers them.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Records an acknowledged change that is not synced.
    pub fn changed(&mut self, shard: ShardId, verifier: Epoch) {
        self.changes += 1;
        let unsynced = self.shards.entry(shard).or_insert(Unsynced { verifier, newest: 0 });
        // Replies can overtake each other.
        *unsynced = Unsynced { verifier: verifier.min(unsynced.verifier), newest: self.changes };
    }

    /// Records an acknowledged sync that was requested after `covered` changes. Returns `false` if some may be lost.
    #[must_use]
    pub fn synced(&mut self, shard: ShardId, verifier: Epoch, covered: u64) -> bool {
        let Some(unsynced) = self.shards.get_mut(&shard) else { return true };
        let is_complete = verifier <= unsynced.verifier;
        self.has_loss |= !is_complete;
        unsynced.verifier = verifier.max(unsynced.verifier);
        if unsynced.newest <= covered {
            self.shards.remove(&shard);
        }
        is_complete
    }

    /// Returns whether changes may have been lost since the last call.
    pub fn take_loss(&mut self) -> bool {
        std::mem::take(&mut self.has_loss)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    #[test]
    fn a_loss_between_a_change_and_its_sync_is_reported_once() {
        let mut file = Verifiers::default();
        file.changed(SHARD, Epoch(0));
        file.changed(SHARD, Epoch(5));
        assert!(file.synced(ShardId(4), Epoch(5), file.changes()), "another shard");
        assert!(!file.synced(SHARD, Epoch(5), file.changes()));
        assert!(file.take_loss());
        assert!(file.synced(SHARD, Epoch(5), file.changes()) && !file.take_loss());
    }

    #[test]
    fn a_loss_after_the_sync_is_not_reported() {
        let mut file = Verifiers::default();
        file.changed(SHARD, Epoch(0));
        assert!(file.synced(SHARD, Epoch(0), file.changes()));
        file.changed(SHARD, Epoch(5));
        assert!(file.synced(SHARD, Epoch(5), file.changes()));
    }

    #[test]
    fn a_sync_does_not_cover_a_change_that_is_acknowledged_meanwhile() {
        let mut file = Verifiers::default();
        file.changed(SHARD, Epoch(0));
        let covered = file.changes();
        file.changed(SHARD, Epoch(0));
        assert!(file.synced(SHARD, Epoch(0), covered));
        assert!(!file.synced(SHARD, Epoch(5), file.changes()));
    }
}
