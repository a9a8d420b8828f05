//! Writes to files: applied in the minister's memory first and logged shortly after.
//!
//! Uses [`crate::minister::state::unlogged`], [`crate::minister::state::append_turns`].
//!
//! # Invariants
//!
//! Only a node that is certainly the minister at that moment acknowledges a write. The reply to an
//! unlogged write says so ([`UnloggedMark`]), and the client keeps the write.
//!
//! [`UnloggedMark`]: ministry_wire::minister::UnloggedMark

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{Claim, Command, CommandReply, Unlogged};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::operations::{Operation, Outcome, WriteAt};
use ministry_types::{Attributes, Epoch, InodeId, LogIndex};
use ministry_wire::minister::{ChangeReply, ChangeRequest, Refusal, RequestId};
use tokio::time::{Instant, timeout_at};

use super::claims::Claims;
use crate::member::Member;
use crate::minister::reign::Reign;
use crate::minister::state::append_turns::turn_of;
use crate::minister::state::unlogged::{Begun, Write, WriteOutcome};

/// Bytes settled by one log entry, well below the largest command.
const SETTLE_BYTES: usize = 256 << 10;

/// Applies and settles the unlogged writes of one reign.
pub struct Writes {
    pub(crate) member: Arc<Member>,
    pub(crate) reign: Arc<Reign>,
    pub(crate) claims: Arc<Claims>,
}

impl Writes {
    /// Serves a change that needs no log entry. `None`: it needs one. `meets_append`: it extends a file while another
    /// client appends.
    pub(crate) async fn without_log(
        &self,
        request: &ChangeRequest,
        meets_append: bool,
    ) -> Result<Option<ChangeReply>, Refusal> {
        let reign = self.reign.id;
        let logged_until = self.reign.logged_until(request.id.session);
        let answer = |index, result, unlogged| {
            let (leases, own) = (None, None);
            Ok(Some(ChangeReply {
                index,
                result,
                reign,
                unlogged,
                logged_until,
                leases,
                own,
                has_waited: false,
                is_contended: false,
            }))
        };
        match self.reign.unlogged.answered(request.id) {
            None | Some(WriteOutcome::MustBeLogged) => {}
            Some(WriteOutcome::Stale) => return Err(Refusal::StaleRequest),
            Some(WriteOutcome::Answered(result, mark)) => {
                return answer(self.reign.linearize().await?, result, mark);
            }
        }
        if let Operation::Settle { inode, data_only } = request.operation
            && (self.reign.unlogged.is_clean(inode) || data_only && self.is_data_logged(inode)?)
        {
            let index = self.reign.linearize().await?;
            let namespace = self.member.machine.namespace();
            let found = self.reign.look(|view| {
                namespace.unless_frozen(view, |view| namespace.attributes(view, inode))
            });
            return match found?.flatten() {
                Some(found) => answer(index, Ok(Outcome::Attributes(found)), None),
                // It was removed or migrates. The log tells which.
                None => Ok(None),
            };
        }
        if let Some(attributes) = self.overtaken(request, meets_append)? {
            return answer(
                self.reign.linearize().await?,
                Ok(Outcome::Conflict { attributes }),
                None,
            );
        }
        if !request.operation.may_stay_unlogged() {
            return Ok(None);
        }
        // Without a claim, one entry logs both.
        let claim = Claim::file(request.operation.routing_inode());
        let Some(_claim) = self.claims.claimed(request.id.session, claim)? else { return Ok(None) };
        let write = Write {
            id: request.id,
            caller: &request.caller,
            operation: &request.operation,
            reign,
            now: self.member.time_after(request.after),
        };
        let (index, outcome) = self.write_when_free(&write, false).await?;
        match outcome {
            WriteOutcome::Answered(result, mark) => {
                let inode = request.operation.routing_inode();
                let done = matches!(result, Ok(Outcome::Written { .. }));
                if let Some(turn) = turn_of(&request.operation).filter(|_| done) {
                    self.reign.append_turns.end(inode, request.id.session, turn, true);
                }
                answer(index, result, mark)
            }
            WriteOutcome::Stale => Err(Refusal::StaleRequest),
            WriteOutcome::MustBeLogged => Ok(None),
        }
    }

    /// Applies a write in memory as soon as no change of the file is in progress. A write that an
    /// earlier minister accepted is not rejected for lack of space.
    pub(super) async fn write_when_free(
        &self,
        write: &Write<'_>,
        was_taken_on: bool,
    ) -> Result<(LogIndex, WriteOutcome), Refusal> {
        self.when_free(|| {
            let without_room = !was_taken_on && self.reign.is_without_room(write.operation);
            // Its client may have been told that it was not made.
            let has_expired =
                !was_taken_on && self.reign.sessions.renewed(write.id.session).is_none();
            if has_expired || (without_room && self.would_grow(write.operation)?) {
                return Ok(Some(WriteOutcome::MustBeLogged));
            }
            let namespace = *self.member.machine.namespace();
            let outcome = self.reign.unlogged.write(namespace, self.member.machine.reader(), write);
            outcome.map_err(|error| self.member.unreadable(&error))
        })
        .await
    }

    /// Repeats `attempt` until no change of the file is in progress and it returns a result.
    pub(super) async fn when_free<T>(
        &self,
        attempt: impl Fn() -> Result<Option<T>, Refusal>,
    ) -> Result<(LogIndex, T), Refusal> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        loop {
            let freed = self.reign.unlogged.freed();
            tokio::pin!(freed);
            freed.as_mut().enable();
            let index = self.reign.linearize().await?;
            if let Some(done) = attempt()? {
                return Ok((index, done));
            }
            if timeout_at(deadline, freed).await.is_err() {
                return Err(Refusal::Busy { retry_after: Duration::from_millis(20) });
            }
        }
    }

    /// Returns whether a write would extend the inline content of a file.
    fn would_grow(&self, operation: &Operation) -> Result<bool, Refusal> {
        let Operation::WriteInline { inode, at, data } = operation else { return Ok(false) };
        let size = self.reign.attributes(*inode)?.map_or(0, |found| found.size);
        Ok(match at {
            WriteAt::Within(_) => false,
            WriteAt::End => !data.is_empty(),
            WriteAt::Offset(offset) | WriteAt::Young(offset) => {
                offset.saturating_add(data.len() as u64) > size
            }
        })
    }

    /// Returns whether nothing but the file's times is unlogged.
    fn is_data_logged(&self, inode: InodeId) -> Result<bool, Refusal> {
        let Some(unlogged) = self.reign.unlogged.at_rest(inode) else { return Ok(false) };
        let Some(unlogged) = unlogged else { return Ok(true) };
        let namespace = self.member.machine.namespace();
        let logged = self.reign.read(|state| namespace.attributes(state, inode))?;
        Ok(logged.is_some_and(|logged| unlogged.changes_times_alone(&logged)))
    }

    /// Returns whether any writes or access times are not logged yet.
    pub(crate) fn has_unlogged(&self) -> bool {
        self.reign.unlogged.files() > 0
    }

    /// Logs the writes of other clients that the answer to a query shows.
    pub(crate) async fn settle_shown(&self, shown: &BTreeSet<InodeId>) -> Result<(), Refusal> {
        if let (Some(file), 1) = (shown.first(), shown.len())
            && self.reign.unlogged.join_settling(*file).await
        {
            return Ok(());
        }
        self.settle_files(shown.clone()).await
    }

    /// Logs the unlogged changes of these files.
    pub(crate) async fn settle_files(
        &self,
        files: impl IntoIterator<Item = InodeId>,
    ) -> Result<(), Refusal> {
        self.settle_files_in(self.reign.epoch, files).await
    }

    /// Like [`Writes::settle_files`], but `epoch` can be that of the next reign.
    pub(crate) async fn settle_files_in(
        &self,
        epoch: Epoch,
        files: impl IntoIterator<Item = InodeId>,
    ) -> Result<(), Refusal> {
        let mut files = files.into_iter().peekable();
        while files.peek().is_some() {
            let mut begun = Vec::new();
            let mut unlogged = Vec::new();
            let mut bytes = 0;
            while bytes < SETTLE_BYTES
                && let Some(inode) = files.next()
            {
                let one = self.reign.unlogged.begin_settling(inode);
                if let Some(state) = &one.unlogged {
                    bytes += state.bytes();
                    unlogged.push((**state).clone());
                }
                begun.push(one);
            }
            // If there are none, everything is logged already.
            if !unlogged.is_empty() {
                self.member.command(&self.settling(epoch, unlogged, None)).await?;
            }
            begun.into_iter().for_each(Begun::logged);
        }
        Ok(())
    }

    /// Returns the command that logs unlogged changes. It names their users if a feed may need them.
    pub(crate) fn settling(
        &self,
        epoch: Epoch,
        unlogged: Vec<Unlogged>,
        then: Option<Box<Command>>,
    ) -> Command {
        let has_feed = self.member.machine.volumes.borrow().iter().any(|of| of.settings.has_feed());
        if !has_feed {
            return Command::Settle { epoch, unlogged, then };
        }
        let users = unlogged.iter().map(|of| of.users.keys().copied().collect()).collect();
        Command::SettleBy { epoch, unlogged, users, then }
    }

    /// Logs a command for a file, after the file's unlogged changes.
    pub(super) async fn settle_then(
        &self,
        inode: InodeId,
        then: Command,
    ) -> Result<CommandReply, Refusal> {
        let begun = self.reign.unlogged.begin(Some(inode));
        let unlogged = begun.unlogged.iter().map(|unlogged| (**unlogged).clone()).collect();
        let then = Some(Box::new(then));
        let (_, reply) =
            self.member.command(&self.settling(self.reign.epoch, unlogged, then)).await?;
        begun.logged();
        Ok(reply)
    }

    /// Returns the attributes of a file if the client must repeat a write that extends it: an append may have
    /// overwritten its data.
    fn overtaken(
        &self,
        request: &ChangeRequest,
        meets_append: bool,
    ) -> Result<Option<Attributes>, Refusal> {
        let Some(size) = request.grows_from else { return Ok(None) };
        let found = self.reign.attributes(request.operation.routing_inode())?;
        let Some(found) = found.filter(|found| meets_append || found.size > size) else {
            return Ok(None);
        };
        // An earlier attempt of this request may have extended it.
        if self.reign.unlogged.answered(request.id).is_some() {
            return Ok(None);
        }
        let (namespace, RequestId { session, slot, sequence }) =
            (self.member.machine.namespace(), request.id);
        let replayed =
            self.reign.read(|state| namespace.replayed(state, session, slot, sequence))?;
        Ok(replayed.is_none().then_some(found))
    }
}
