//! Finds the session that serves an inode, and tells what this client may do with the inode there.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_types::{FsError, InodeId, MinistryId};

use super::Sessions;
use super::session::Session;
use crate::cluster::retry::{Backoff, Refused};
use crate::files::term::{AloneSince, Term};
use crate::files::write_pattern::RegionAccess;
use crate::pending::write_rights::WHOLE_FILE;

impl Sessions {
    /// Returns the session with the ministry that owns an inode. Fails with [`FsError::Stale`] if there is
    /// no such inode: no ministry owns its number.
    pub async fn session_of(
        self: &Arc<Sessions>,
        inode: InodeId,
        backoff: &mut Backoff,
    ) -> Result<Arc<Session>, FsError> {
        loop {
            match self.ministries.owner(inode) {
                Some(ministry) => {
                    let session = match self.find(ministry) {
                        Some(open) if open.opened.initialized() => Some(open),
                        _ => self.open_for(inode, ministry, backoff).await,
                    };
                    if let Some(session) = session {
                        session.note_use();
                        return Ok(session);
                    }
                }
                None if self.ministries.is_owned_by_none(inode).await => {
                    return Err(FsError::Stale);
                }
                None => self.ministries.after_refusal(Refused::NobodyKnown, backoff).await,
            }
        }
    }

    /// Opens the session with the owner of an inode. `None`: the caller must look at the map again.
    fn open_for<'a>(
        self: &'a Arc<Sessions>,
        inode: InodeId,
        owner: MinistryId,
        backoff: &'a mut Backoff,
    ) -> BoxFuture<'a, Option<Arc<Session>>> {
        Box::pin(async move {
            let open = async {
                let session = self.get(owner).await;
                if session.is_none() {
                    self.ministries.after_refusal(Refused::NobodyKnown, backoff).await;
                }
                session
            };
            tokio::select! {
                biased;
                session = open => session,
                // The former owner may be unreachable.
                () = self.ministries.until_migrated(owner, inode) => None,
            }
        })
    }

    /// As [`Sessions::session_of`], but opens none.
    pub fn open_session_of(&self, inode: InodeId) -> Option<Arc<Session>> {
        self.find(self.ministries.owner(inode)?)
    }

    /// Returns for how long what a session has cached of an inode stays valid, unless this client confirms a recall.
    pub fn lease_left(&self, session: &Session, inode: InodeId) -> Duration {
        let is_own = session.journal.owns(inode);
        let left = self.leases.left(session.id);
        if is_own { left } else { left.min(session.read_lease.left()) }
    }

    /// Returns the present term of this client at the minister of a file, if the client can rely on its session.
    pub fn term(&self, inode: InodeId) -> Option<Term> {
        let session = self.open_session_of(inode)?;
        let term = session.term();
        self.is_reliable(&session).then_some(term)
    }

    /// Returns whether a term goes on for a file, also while the lease on the session has expired and may be renewed.
    pub fn is_in_term(&self, inode: InodeId, term: Term) -> bool {
        self.find_by_id(term.0).is_some_and(|session| {
            // A file with a right does not move. A map that lags can still show it where it was for a while before.
            let stays = || self.is_reliable(&session) && session.write_rights.has(inode);
            session.term() == term
                && !session.is_suspended.load(Ordering::SeqCst)
                && (!self.ministries.is_remote(session.ministry, inode) || stays())
        })
    }

    /// Returns since when the client has these bytes for itself, if it does.
    pub fn alone_since(&self, inode: InodeId, bytes: &Range<u64>) -> Option<AloneSince> {
        if !self.writes_behind() {
            return None;
        }
        let session = self.open_session_of(inode)?;
        let since = session.write_rights.use_alone(inode, bytes)?;
        Some((self.term(inode)?, since))
    }

    /// Returns whether a file is in an own directory, and certainly nobody else has used it.
    pub fn owns(&self, inode: InodeId) -> bool {
        self.open_session_of(inode)
            .is_some_and(|of| of.journal.owns(inode) && self.is_reliable(&of))
    }

    /// Returns whether this client may write only some regions of a file.
    pub fn is_confined(&self, inode: InodeId) -> bool {
        self.open_session_of(inode).is_some_and(|session| {
            session.write_rights.standing(inode, &WHOLE_FILE) == RegionAccess::Outside
        })
    }
}
