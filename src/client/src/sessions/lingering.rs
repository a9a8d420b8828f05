//! Lets an [`crate::OuterCache`] with timeouts use the leases of a session, and waits for it before they are given up.

use std::sync::atomic::Ordering;

use ministry_types::operations::{Answer, Query};
use ministry_types::{Caller, FsError, InodeId, mutant};

use super::session::Session;
use crate::pending::journal::Here;

impl Session {
    /// Answers a query from the journal or the cache, without a check of the read lease.
    pub fn peek(&self, query: &Query) -> Option<Result<Answer, FsError>> {
        if self.is_draining.load(Ordering::Acquire) {
            return None;
        }
        match self.journal.query(&Caller::root(), query) {
            Here::Done(answer) => Some(answer),
            Here::Elsewhere => self.cache.answer(&Caller::root(), query, |_| false),
            _ => None,
        }
    }

    /// Returns the objects that the outer cache still answers for, although their leases have ended here.
    pub(super) fn lingering(&self) -> Vec<InodeId> {
        self.cache.data().outer().map(|outer| outer.lingering()).unwrap_or_default()
    }

    /// Waits until the selected objects linger no more.
    pub(super) async fn await_expiry(&self, is_selected: impl FnMut(&InodeId) -> bool) {
        let mut inodes = self.lingering();
        inodes.retain(is_selected);
        if let Some(outer) = self.cache.data().outer()
            && !mutant!("lingering-lease-is-given-up")
        {
            outer.expired(&inodes).await;
        }
    }

    /// Drops the cache. The next request ends all its leases, so the outer cache goes first.
    pub(super) async fn drain_cache(&self) {
        self.is_draining.store(true, Ordering::Release);
        self.cache.data().outer().inspect(|outer| outer.lease_ended(None));
        self.await_expiry(|_| true).await;
        self.cache.begin_anew();
        self.is_draining.store(false, Ordering::Release);
    }
}
