//! Shows which leases this client relies on at present.
//!
//! [`crate::api::leases`] has the view of the minister. `ministryctl profile` prints the numbers of this view. The simulation
//! compares the views of all clients with each other.
//!
//! # Invariants
//!
//! A lease is shown only while the client would use it without a message. Looking changes nothing.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use ministry_types::operations::{Answer, Query};
use ministry_types::regions::Regions;
use ministry_types::{Attributes, Caller, InodeId};

use super::client::Client;
use crate::metadata::Metadata;
use crate::sessions::session::Session;

/// What a client may do with one object without asking the minister.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeldLease {
    /// It answers queries about the object from its cache.
    pub has_records: bool,
    /// The bytes that it may cache.
    pub reads: Regions,
    /// The bytes that it may change at storage.
    pub writes: Regions,
    /// It may keep its writes to these bytes, and send them later.
    pub writes_later: bool,
    /// It changes the object or its names in its journal.
    pub is_own: bool,
}

/// Numbers of objects, by what a client may do with them. An object can count more than once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseCounts {
    /// Objects whose attributes are cached.
    pub read: usize,
    /// Files with a right to change their data.
    pub write: usize,
    /// Objects that the client changes in its journal.
    pub own: usize,
}

/// A view of the leases of a client. It does not keep the client alive, and is empty after the client has ended.
#[derive(Debug, Clone)]
pub struct HeldLeases {
    metadata: Weak<Metadata>,
}

impl Client {
    /// Returns a view of the leases of this client, which follows all changes.
    pub fn held_leases(&self) -> HeldLeases {
        HeldLeases { metadata: Arc::downgrade(&self.core.metadata) }
    }
}

impl HeldLeases {
    /// Returns the lease on an object.
    pub fn on(&self, inode: InodeId) -> HeldLease {
        let Some(metadata) = self.metadata.upgrade() else { return HeldLease::default() };
        let sessions = &metadata.sessions;
        let session = sessions.open_session_of(inode);
        let Some(session) = session.filter(|session| sessions.is_reliable(session)) else {
            return HeldLease::default();
        };
        let (writes, writes_later) = session.write_rights.usable(inode);
        if sessions.lease_left(&session, inode).is_zero() {
            let is_own = session.journal.changes(inode);
            return HeldLease { writes, writes_later, is_own, ..HeldLease::default() };
        }
        HeldLease {
            has_records: session.cache.answers_about(inode) && !session.journal.has(inode),
            reads: sessions.data_cache.allowed(session.ministry, inode),
            writes,
            writes_later,
            is_own: session.journal.changes(inode),
        }
    }

    /// Returns the cached attributes of an object to which this client has made changes that may be unlogged.
    #[doc(hidden)]
    pub fn ahead_of_log(&self, inode: InodeId) -> Option<Attributes> {
        let sessions = &self.metadata.upgrade()?.sessions;
        let (session, query) = (sessions.open_session_of(inode)?, Query::GetAttributes { inode });
        let has_unlogged = sessions.pending.unlogged.files().contains(&inode);
        match session.cache.answer(&Caller::root(), &query, |_| false)? {
            Ok(Answer::Attributes(attributes)) if has_unlogged => Some(attributes),
            _ => None,
        }
    }

    /// Returns the objects for which [`HeldLeases::on`] may show a right to make changes.
    pub fn changeable(&self) -> BTreeSet<InodeId> {
        let of = |session: &Arc<Session>| [session.write_rights.inodes(), session.journal.inodes()];
        self.reliable_sessions().iter().flat_map(of).flatten().collect()
    }

    /// Counts the leases. This takes time in proportion to their number.
    pub fn counts(&self) -> LeaseCounts {
        let read = self.reliable_sessions().iter().map(|session| session.cache.inode_count()).sum();
        let mut counts = LeaseCounts { read, ..LeaseCounts::default() };
        for lease in self.changeable().into_iter().map(|inode| self.on(inode)) {
            counts.write += usize::from(lease.writes != Regions::default());
            counts.own += usize::from(lease.is_own);
        }
        counts
    }

    fn reliable_sessions(&self) -> Vec<Arc<Session>> {
        self.metadata.upgrade().map(|metadata| metadata.sessions.reliable()).unwrap_or_default()
    }
}
