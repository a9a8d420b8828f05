//! Finds the session that serves an inode, and tells what this client may do with the inode there.

use std::ops::Range;
use std::sync::Arc;

use ministry_types::{FsError, InodeId};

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
                    if let Some(session) = self.get(ministry).await {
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

    /// As [`Sessions::session_of`], but opens none.
    pub fn open_session_of(&self, inode: InodeId) -> Option<Arc<Session>> {
        self.find(self.ministries.owner(inode)?)
    }

    /// Returns the present term of this client at the minister of a file, if the client can rely on its session.
    pub fn term(&self, inode: InodeId) -> Option<Term> {
        let session = self.open_session_of(inode)?;
        let term = session.term();
        self.is_reliable(&session).then_some(term)
    }

    /// As [`Sessions::term`], also while the lease on the session has expired and may be renewed.
    pub fn newest_term(&self, inode: InodeId) -> Option<Term> {
        let session = self.open_session_of(inode)?;
        Some(session.term())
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

    /// Returns whether this client may write only some regions of a file.
    pub fn is_confined(&self, inode: InodeId) -> bool {
        self.open_session_of(inode).is_some_and(|session| {
            session.write_rights.standing(inode, &WHOLE_FILE) == RegionAccess::Outside
        })
    }
}
