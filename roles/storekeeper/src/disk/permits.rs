//! Limits concurrent blocking calls, in total and per inode.
//!
//! [`super::local`] takes a permit for each call of the chunk store. Calls for the same inode may
//! block each other in their threads, on the lock of the inode or a slow sync.
//!
//! # Invariants
//!
//! One inode holds only a part of the permits, so that some are left for other inodes. A call
//! that waits for others of the same inode holds no permit.

use std::collections::HashMap;
use std::sync::Arc;

use ministry_types::InodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Concurrent calls for one inode, unless they only read.
pub(super) const PER_INODE: usize = 4;

/// The permits, see the module documentation.
pub(super) struct Permits {
    count: usize,
    per_inode: usize,
    all: Arc<Semaphore>,
    inodes: Mutex<HashMap<InodeId, Arc<Semaphore>>>,
}

/// Allows one call while it is held.
pub(super) struct Permit {
    _one: OwnedSemaphorePermit,
    _of_inode: Option<OfInode>,
}

/// One of an inode's permits.
struct OfInode {
    permits: Arc<Permits>,
    inode: InodeId,
    /// `None` while waiting for it.
    one: Option<OwnedSemaphorePermit>,
}

impl Permits {
    pub(super) fn new(count: usize) -> Arc<Permits> {
        Permits::with_share(count, PER_INODE)
    }

    pub(super) fn with_share(count: usize, per_inode: usize) -> Arc<Permits> {
        let all = Arc::new(Semaphore::new(count));
        Arc::new(Permits { count, per_inode, all, inodes: Mutex::default() })
    }

    /// Waits for a permit for a call, which may concern an inode.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe, but the place in the queue is lost.
    pub(super) async fn take(self: &Arc<Self>, inode: Option<InodeId>) -> Permit {
        let of_inode = match inode {
            Some(inode) => Some(self.of_inode(inode).await),
            None => None,
        };
        let one = Arc::clone(&self.all).acquire_owned().await.expect("the permits stay");
        Permit { _one: one, _of_inode: of_inode }
    }

    /// Waits until no permit is held, and grants no more.
    pub(super) async fn close(&self) {
        self.all.acquire_many(self.count as u32).await.expect("the permits stay").forget();
    }

    async fn of_inode(self: &Arc<Self>, inode: InodeId) -> OfInode {
        let of_inode = {
            let mut inodes = self.inodes.lock();
            let permits =
                inodes.entry(inode).or_insert_with(|| Arc::new(Semaphore::new(self.per_inode)));
            Arc::clone(permits)
        };
        // Created before the wait, so that a cancelled wait removes the entry of the inode too.
        let mut taken = OfInode { permits: Arc::clone(self), inode, one: None };
        taken.one = Some(of_inode.acquire_owned().await.expect("the permits stay"));
        taken
    }
}

impl Drop for OfInode {
    fn drop(&mut self) {
        let mut inodes = self.permits.inodes.lock();
        self.one = None;
        // Holders of a permit and waiting calls have a reference to the semaphore too.
        if inodes.get(&self.inode).is_some_and(|permits| Arc::strong_count(permits) == 1) {
            inodes.remove(&self.inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn one_inode_leaves_permits_to_the_others_and_is_forgotten() {
        let permits = Permits::new(PER_INODE + 1);
        let take = |inode| permits.take(Some(InodeId(inode))).now_or_never();
        let held: Vec<_> = (0..PER_INODE).map(|_| take(1).unwrap()).collect();
        assert!(take(1).is_none());
        let other = take(2).unwrap();
        assert!(take(3).is_none(), "all are taken");
        drop(other);
        assert!(permits.take(None).now_or_never().is_some());
        drop(held);
        assert!(permits.inodes.lock().is_empty());
    }
}
