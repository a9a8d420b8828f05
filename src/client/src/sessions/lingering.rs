//! Lets an [`crate::OuterCache`] with timeouts use the leases of a session, and waits for it before they are given up.

use ministry_types::operations::{Answer, Query};
use ministry_types::{Caller, FsError, InodeId, mutant};

use super::session::Session;
use crate::pending::journal::Here;

impl Session {
    /// Answers a query from the journal or the cache, without a check of the read lease.
    pub fn peek(&self, query: &Query) -> Option<Result<Answer, FsError>> {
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
}
