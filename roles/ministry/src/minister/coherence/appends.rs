//! Orders the writes of several clients to the end of a chunked file, with [`crate::minister::state::append_turns`].
//!
//! An append takes a turn. Another write that extends the file goes to storage without one, because conflicts are rare.
//! The minister rejects its report if the file has grown since the client knew its size, or if an append is under way. The
//! client then writes again, behind that append in time.

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{ClientId, FsError, InodeId, SessionId};
use ministry_wire::minister::{AppendTurn, ChangeRequest, Refusal};
use tokio::time::Instant;

use super::admission::Admission;
use super::contention::Contention;
use super::recalls::Recalls;
use crate::minister::reign::Reign;
use crate::minister::state::append_turns::{Growth, Obstacle};
use crate::minister::state::hold::Phase;

/// Gives out the turns to append.
pub struct Appends {
    pub(crate) reign: Arc<Reign>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) recalls: Arc<Recalls>,
    pub(crate) contention: Arc<Contention>,
}

impl Appends {
    /// Waits for the turn to append to a file.
    pub async fn append_turn(
        &self,
        session: SessionId,
        inode: InodeId,
        client: ClientId,
    ) -> Result<Result<AppendTurn, FsError>, Refusal> {
        self.admission.admit_change(session, client, inode).await?;
        self.contention.tenures.note_call(inode, session, self.reign.append_turns.is_active(inode));
        let deadline = Instant::now() + ATTEMPT_TIMEOUT / 2;
        let Some(given) = self.reign.append_turns.take(inode, session, deadline).await else {
            return Err(Refusal::Busy { retry_after: Duration::ZERO });
        };
        // The turn is released unless the client is told of it.
        let release = DropGuard::new(given.turn, |turn| {
            self.reign.append_turns.end(inode, session, turn, false);
        });
        // With the turn, the file stays here.
        self.admission.check_ownership(&[inode])?;
        // Another client may have written behind the end.
        let others = self.reign.leases.own_of_others(session, &BTreeSet::from([inode]));
        if !others.is_empty() {
            self.recalls.share(others, &[session]).await?;
        }
        if given.fence {
            self.recalls.fence(inode).await?;
        }
        // Not earlier: the owners above must be able to report what they have kept.
        let deadline = Instant::now() + ATTEMPT_TIMEOUT / 4;
        if !self.reign.append_turns.begin_writing(inode, given.turn, deadline).await {
            return Err(Refusal::Busy { retry_after: Duration::ZERO });
        }
        self.reign.linearize().await?;
        let Some(attributes) = self.reign.attributes(inode)? else {
            return Ok(Err(FsError::Stale));
        };
        self.admission.await_release(inode, Phase::Taking).await?;
        if !attributes.layout.is_chunked() {
            return Ok(Ok(AppendTurn { turn: 0, reign: self.reign.id, attributes }));
        }
        let turn = DropGuard::dismiss(release);
        Ok(Ok(AppendTurn { turn, reign: self.reign.id, attributes }))
    }

    /// Keeps appends out while a request extends a file. `None`: another client is appending.
    pub(crate) async fn begin_growth(
        &self,
        request: &ChangeRequest,
    ) -> Result<Option<Growth<'_>>, Refusal> {
        let (turns, inode) = (&self.reign.append_turns, request.operation.routing_inode());
        match turns.begin_growth(inode, request.id.session) {
            Ok(growth) => return Ok(Some(growth)),
            Err(Obstacle::Append) => {}
            Err(Obstacle::Unfenced(turn)) => {
                self.recalls.fence(inode).await?;
                turns.fenced(inode, turn);
            }
        }
        Ok(None)
    }

    /// Releases a turn whose data may not have arrived completely.
    pub async fn end_turn(
        &self,
        session: SessionId,
        inode: InodeId,
        turn: u64,
        client: ClientId,
    ) -> Result<(), Refusal> {
        self.reign.serving_for(session, client)?;
        self.reign.append_turns.end(inode, session, turn, false);
        Ok(())
    }
}
