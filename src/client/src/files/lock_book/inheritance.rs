//! Locks between the end of their session and the answer to the next one. I/O that relies on them waits meanwhile.

use std::collections::BTreeSet;

use ministry_types::locks::LockOwner;
use ministry_types::{InodeId, MinistryId, SessionId};

use super::{Key, LockBook};

impl LockBook {
    /// As [`LockBook::session_ended`], but the ministry may have kept the locks.
    pub(crate) fn suspend(&self, ministry: MinistryId, session: SessionId) {
        let mut inner = self.inner.lock();
        if inner.entries.values().any(|entry| entry.holds && entry.session == Some(session)) {
            inner.suspended.insert(session, ministry);
        }
        self.leases.ended(session);
    }

    /// Returns the ministries that must be asked about such locks.
    pub(crate) fn suspended_at(&self) -> Vec<MinistryId> {
        self.inner.lock().suspended.values().copied().collect()
    }

    /// Returns the files with such locks of a ministry.
    pub(crate) fn suspended_files(&self, ministry: MinistryId) -> Vec<InodeId> {
        let inner = self.inner.lock();
        let is_there = |session| inner.suspended.get(&session) == Some(&ministry);
        let held = inner
            .entries
            .iter()
            .filter(|(_, entry)| entry.holds && entry.session.is_some_and(is_there));
        BTreeSet::from_iter(held.map(|((inode, _), _)| *inode)).into_iter().collect()
    }

    /// Records that a session has got the locks on these files, which ascend. The others of its ministry are lost.
    pub(crate) fn inherited(&self, ministry: MinistryId, heir: SessionId, files: &[InodeId]) {
        let mut inner = self.inner.lock();
        let earlier = Vec::from_iter(
            inner.suspended.iter().filter(|(_, at)| **at == ministry).map(|(id, _)| *id),
        );
        if !files.is_empty() && !self.leases.lives(heir) {
            // The next one asks again.
            return;
        }
        for ((inode, _), entry) in &mut inner.entries {
            if entry.session.is_some_and(|of| earlier.contains(&of))
                && files.binary_search(inode).is_ok()
            {
                entry.session = Some(heir);
            }
        }
        drop(inner);
        for session in earlier {
            self.session_ended(session);
            self.inner.lock().suspended.remove(&session);
        }
    }

    /// Adds an owner whose locks an earlier process of this client has taken.
    pub(crate) fn adopt(&self, ministry: MinistryId, key: Key, handle: u64) {
        // It stands for that process's session there.
        let (session, mut inner) =
            (SessionId(u128::from(ministry.0).to_be_bytes()), self.inner.lock());
        inner.suspended.insert(session, ministry);
        let entry = inner.entries.entry(key).or_default();
        (entry.holds, entry.session) = (true, Some(session));
        entry.handles.insert(handle, 0);
        entry.claims.add_unknown(handle);
        self.measure(&inner);
    }

    /// Returns whether no request, release or inheritance is under way.
    pub(crate) fn is_at_rest(&self) -> bool {
        let inner = self.inner.lock();
        inner.suspended.is_empty() && inner.entries.values().all(|entry| entry.under_way == 0)
    }

    /// Returns the owners that hold locks on a file through this handle.
    pub(crate) fn holders(&self, inode: InodeId, handle: u64) -> Vec<LockOwner> {
        let inner = self.inner.lock();
        let held = inner
            .of_file(inode)
            .filter(|(_, entry)| entry.holds && entry.handles.contains_key(&handle));
        held.map(|((_, owner), _)| *owner).collect()
    }
}
