//! Orders the writes of several clients to the end of a chunked file, with [`super::state::append_turns`].
//!
//! An append takes a turn. Another write that extends the file goes to storage without one, because conflicts are rare.
//! The minister rejects its report if the file has grown since the client knew its size, or if an append is under way. The
//! client then writes again, behind that append in time.

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_namespace::{Command, CommandReply, RevivalStep};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Attributes, ClientId, FsError, InodeId, SessionId};
use ministry_wire::minister::{AppendTurn, ChangeRequest, Refusal, RequestId};
use tokio::time::Instant;

use super::Minister;
use super::state::append_turns::{AppendTurns, Growth, Obstacle};
use super::state::hold::Phase;
use super::state::leases::Author;

impl Minister {
    /// Waits for the turn to append to a file.
    pub async fn append_turn(
        &self,
        session: SessionId,
        inode: InodeId,
        client: ClientId,
    ) -> Result<Result<AppendTurn, FsError>, Refusal> {
        self.admit_change(session, client, inode).await?;
        self.state.tenures.note_call(inode, session, self.state.append_turns.is_active(inode));
        let deadline = Instant::now() + ATTEMPT_TIMEOUT / 2;
        let Some(given) = self.state.append_turns.take(inode, session, deadline).await else {
            return Err(Refusal::Busy { retry_after: Duration::ZERO });
        };
        let mut turn = Turn {
            turns: &self.state.append_turns,
            inode,
            session,
            number: given.turn,
            kept: false,
        };
        // With the turn, the file stays here.
        self.check_ownership(&[inode])?;
        // Another client may have written behind the end.
        let others = self.state.leases.own_of_others(session, &BTreeSet::from([inode]));
        if !others.is_empty() {
            self.share(others, &[session]).await?;
        }
        if given.fence {
            self.fence(inode).await?;
        }
        // Not earlier: the owners above must be able to report what they have kept.
        let deadline = Instant::now() + ATTEMPT_TIMEOUT / 4;
        if !self.state.append_turns.begin_writing(inode, given.turn, deadline).await {
            return Err(Refusal::Busy { retry_after: Duration::ZERO });
        }
        self.linearize().await?;
        let Some(attributes) = self.attributes(inode)? else {
            return Ok(Err(FsError::Stale));
        };
        self.await_release(inode, Phase::Taking).await?;
        if !attributes.layout.is_chunked() {
            return Ok(Ok(AppendTurn { turn: 0, reign: self.state.reign, attributes }));
        }
        turn.kept = true;
        Ok(Ok(AppendTurn { turn: given.turn, reign: self.state.reign, attributes }))
    }

    /// Keeps appends out while a request extends a file. `None`: another client is appending.
    pub(super) async fn begin_growth(
        &self,
        request: &ChangeRequest,
    ) -> Result<Option<Growth<'_>>, Refusal> {
        let (turns, inode) = (&self.state.append_turns, request.operation.routing_inode());
        match turns.begin_growth(inode, request.id.session) {
            Ok(growth) => return Ok(Some(growth)),
            Err(Obstacle::Append) => {}
            Err(Obstacle::Unfenced(turn)) => {
                self.fence(inode).await?;
                turns.fenced(inode, turn);
            }
        }
        Ok(None)
    }

    /// Returns the attributes of a file if the client must repeat a write that extends it: an append may have
    /// overwritten its data.
    pub(super) fn overtaken(
        &self,
        request: &ChangeRequest,
        meets_append: bool,
    ) -> Result<Option<Attributes>, Refusal> {
        let Some(size) = request.grows_from else { return Ok(None) };
        let found = self.attributes(request.operation.routing_inode())?;
        let Some(found) = found.filter(|found| meets_append || found.size > size) else {
            return Ok(None);
        };
        // An earlier attempt of this request may have extended it.
        if self.state.unlogged.answered(request.id).is_some() {
            return Ok(None);
        }
        let (namespace, RequestId { session, slot, sequence }) =
            (self.member.machine.namespace(), request.id);
        let replayed =
            self.member.machine.read(|state| namespace.replayed(state, session, slot, sequence));
        Ok(replayed.map_err(|error| self.member.unreadable(&error))?.is_none().then_some(found))
    }

    /// Fences a file: storage then rejects data that was sent before.
    pub(super) async fn fence(&self, inode: InodeId) -> Result<(), Refusal> {
        self.log_fence(inode, Command::Fence { epoch: self.epoch, inode }).await
    }

    /// Fences a file above the truncate marks that storage has, and that a revival has lost here.
    pub async fn renew_marks(&self, inode: InodeId) -> Result<(), Refusal> {
        let step = RevivalStep::Fence(inode, self.member.context.clock.now());
        self.log_fence(inode, Command::Revival { epoch: self.epoch, step }).await
    }

    async fn log_fence(&self, inode: InodeId, fence: Command) -> Result<(), Refusal> {
        // The fence is in the layout of the file.
        let mut change = self.begin_change(vec![inode], Author::Fence).await?;
        // A client that may only rename the file has its old layout. Storage rejects that, so nobody waits.
        self.state.leases.recall_journaled(inode);
        let reply = self.settle_then(inode, fence).await;
        change.end_logging(&reply);
        match reply? {
            CommandReply::Done => Ok(()),
            // Storage must confirm earlier truncations first.
            _ => Err(Refusal::Busy { retry_after: Duration::from_millis(50) }),
        }
    }

    /// Releases a turn whose data may not have arrived completely.
    pub async fn end_turn(
        &self,
        session: SessionId,
        inode: InodeId,
        turn: u64,
        client: ClientId,
    ) -> Result<(), Refusal> {
        self.serving_for(session, client)?;
        self.state.append_turns.end(inode, session, turn, false);
        Ok(())
    }
}

/// A granted turn, released if the client is not told of it.
struct Turn<'a> {
    turns: &'a AppendTurns,
    inode: InodeId,
    session: SessionId,
    number: u64,
    kept: bool,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.turns.end(self.inode, self.session, self.number, false);
        }
    }
}
