//! Read leases on regions: reads of a file that other clients write elsewhere.
//!
//! Each write of another client changes the attributes, so they cannot be cached. Without a lease on a region, each
//! read asks the minister, and the minister makes the writers send their data. With it, [`crate::io::reader`] needs neither,
//! and caches the bytes. See `docs/design/leases.md`.
//!
//! # Invariants
//!
//! The lease says only that the file has at least a certain size. A read that goes beyond it asks the minister.
//!
//! # Failure modes
//!
//! Where readers and writers use the same bytes, the client asks less and less often.

use std::ops::Range;

use ministry_types::Attributes;
use ministry_types::operations::{AccessTimes, Answer, Query};

use super::Reader;
use crate::cluster::retry::Attempt;
use crate::files::locked_ranges::Access;
use crate::files::open_files::FileHandle;

impl Reader {
    /// Returns attributes with which these bytes can be read now. `None`: the read must take the usual way.
    pub(super) async fn leased_region(
        &self,
        handle: &FileHandle,
        bytes: &Range<u64>,
        access: AccessTimes,
    ) -> Option<Attributes> {
        let (inode, file) = (handle.inode(), handle.file());
        if bytes.is_empty() || self.data_cache.allows_all(inode) {
            return None;
        }
        let has_bytes =
            |of: &Attributes| of.layout.is_chunked() && of.links > 0 && bytes.end <= of.size;
        let is_strict = self.access_rules.lock().files == AccessTimes::Always;
        let session = self
            .sessions
            .open_session_of(inode)
            .filter(|session| session.cache.is_on() && !is_strict)?;
        let number = session.cache.number();
        // The read lease comes first: all changes from before this call have then recalled their regions.
        if self.data_cache.allows(inode)
            && session.read_lease.await_use().await.is_some()
            && let Some(attributes) = self.data_cache.region(session.ministry, inode, bytes)
        {
            file.read_pacing.lock().served();
            metrics::counter!("ministry_client_region_reads_total").increment(1);
            // Checked afterwards: the lease was valid at a moment within the call.
            return (self.sessions.is_reliable(&session) && session.cache.number() == number)
                .then_some(attributes);
        }
        file.known().filter(has_bytes)?;
        let is_due =
            file.pattern.lock().locked.miss(Access::Read, bytes).is_some_and(|(_, is_due)| is_due);
        if session.journal.has(inode) || !(is_due || file.read_pacing.lock().is_due()) {
            return None;
        }
        // Others get no regions until this client has narrowed its own right.
        file.end_write_pause();
        let _place = session.slots.ask().await;
        let caller = self.metadata.grant().ids.caller(&handle.caller);
        // If the minister grants no lease, it answers as usual.
        let ask = self.metadata.ask(
            &session,
            &caller,
            Query::Read { inode, access },
            Some(bytes.clone()),
        );
        match Box::pin(ask).await {
            Attempt::Done(Ok(Answer::Content { attributes, .. })) => {
                Some(self.metadata.learned(attributes)).filter(has_bytes)
            }
            _ => None,
        }
    }
}
