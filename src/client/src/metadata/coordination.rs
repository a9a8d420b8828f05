//! Reads on which programs base a conditional change, or their claim to an ephemeral file.

use std::time::Duration;

use ministry_types::operations::{Answer, Operation, Query};
use ministry_types::{Attributes, Caller, FsError, InodeId};

use super::{Metadata, unexpected};
use crate::cluster::retry::Backoff;

impl Metadata {
    /// Returns attributes after this client's changes of the object are logged, so that no failover takes them back.
    pub async fn logged_attributes(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<Attributes, FsError> {
        let session = self.sessions.session_of(inode, &mut Backoff::new()).await?;
        if session.journal.has(inode) {
            // The minister could not recall a new file for another client that is told its version.
            let _given = session.give_back(&self.sessions.ministries, &[inode]).await.is_ok();
        }
        drop(session);
        if self.sessions.pending.unlogged.files().contains(&inode) {
            self.change(caller, Operation::Settle { inode, data_only: false }).await?;
        }
        self.attributes(caller, inode).await
    }

    /// Returns the object of a name, and the end of the lease on the session that has answered.
    ///
    /// The lease is read first. So if the directory migrates, it does that later, and its next owner outwaits the lease.
    pub async fn lookup_with_lease(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<(InodeId, Duration), FsError> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.sessions.session_of(parent, &mut backoff).await?.id;
            let until = self.sessions.lease_end(session);
            let lookup = |_| Query::Lookup { parent, name: name.to_vec() };
            match self.query_in(caller, parent, lookup).await? {
                (by, Answer::Entry { inode, .. }) if by == session => return Ok((inode, until)),
                (_, Answer::Entry { .. }) => {}
                (_, other) => return Err(unexpected("lookup", &other)),
            }
        }
    }
}
