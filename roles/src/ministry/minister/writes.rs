//! Writes to files: applied in the minister's memory first and logged shortly after.
//!
//! Uses [`super::state::unlogged`], [`super::state::append_turns`], [`super::state::reclaim`].
//!
//! # Invariants
//!
//! Only a node that is certainly the minister at that moment acknowledges a write. The reply to an
//! unlogged write says so ([`UnloggedMark`]), and the client keeps the write.
//!
//! [`UnloggedMark`]: ministry_wire::minister::UnloggedMark

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_namespace::{Command, CommandReply, Retold, WriteCommand};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::operations::{Answer, Operation, Outcome, Query, WriteAt};
use ministry_types::{Caller, ClientId, Epoch, InodeId, LogIndex, SessionId};
use ministry_wire::minister::{
    ChangeReply, ChangeRequest, ReclaimReply, ReclaimRequest, Refusal, RequestId, UnloggedWrite,
};
use tokio::time::{Instant, timeout_at};

use super::Minister;
use super::state::append_turns::turn_of;
use super::state::leases::{Author, OwnKind, busy};
use super::state::unlogged::{ReplayOutcome, Write, WriteOutcome};

/// Bytes settled by one log entry, well below the largest command.
const SETTLE_BYTES: usize = 256 << 10;

impl Minister {
    /// Serves a change that needs no log entry. `None`: it needs one. `meets_append`: it extends a file while another
    /// client appends.
    pub(super) async fn without_log(
        &self,
        request: &ChangeRequest,
        meets_append: bool,
    ) -> Result<Option<ChangeReply>, Refusal> {
        let reign = self.state.reign;
        let logged_until = self.state.unlogged.logged_until();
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
            }))
        };
        match self.state.unlogged.answered(request.id) {
            None | Some(WriteOutcome::MustBeLogged) => {}
            Some(WriteOutcome::Stale) => return Err(Refusal::StaleRequest),
            Some(WriteOutcome::Answered(result, mark)) => {
                return answer(self.linearize().await?, result, mark);
            }
        }
        if let Operation::Settle { inode, data_only } = request.operation
            && (self.state.unlogged.is_clean(inode) || data_only && self.is_data_logged(inode)?)
        {
            let index = self.linearize().await?;
            let namespace = self.member.machine.namespace();
            let found = self.look(|view| {
                namespace.unless_frozen(view, |view| namespace.attributes(view, inode))
            });
            return match found.map_err(|error| self.member.unreadable(&error))?.flatten() {
                Some(found) => answer(index, Ok(Outcome::Attributes(found)), None),
                // It was removed or migrates. The log tells which.
                None => Ok(None),
            };
        }
        if let Some(attributes) = self.overtaken(request, meets_append)? {
            return answer(self.linearize().await?, Ok(Outcome::Conflict { attributes }), None);
        }
        if !request.operation.may_stay_unlogged() {
            return Ok(None);
        }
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
                    self.state.append_turns.end(inode, request.id.session, turn, true);
                }
                answer(index, result, mark)
            }
            WriteOutcome::Stale => Err(Refusal::StaleRequest),
            WriteOutcome::MustBeLogged => Ok(None),
        }
    }

    /// Applies a write in memory as soon as no change of the file is in progress. A write that an
    /// earlier minister accepted is not rejected for lack of space.
    async fn write_when_free(
        &self,
        write: &Write<'_>,
        was_taken_on: bool,
    ) -> Result<(LogIndex, WriteOutcome), Refusal> {
        self.when_free(|| {
            let without_room = !was_taken_on && self.is_without_room(write.operation);
            if without_room && self.would_grow(write.operation)? {
                return Ok(Some(WriteOutcome::MustBeLogged));
            }
            let namespace = *self.member.machine.namespace();
            let outcome = self.state.unlogged.write(namespace, self.member.machine.reader(), write);
            outcome.map_err(|error| self.member.unreadable(&error))
        })
        .await
    }

    /// Repeats `attempt` until no change of the file is in progress and it returns a result.
    async fn when_free<T>(
        &self,
        attempt: impl Fn() -> Result<Option<T>, Refusal>,
    ) -> Result<(LogIndex, T), Refusal> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        loop {
            let freed = self.state.unlogged.freed();
            tokio::pin!(freed);
            freed.as_mut().enable();
            let index = self.linearize().await?;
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
        let size = self.attributes(*inode)?.map_or(0, |found| found.size);
        Ok(match at {
            WriteAt::Within(_) => false,
            WriteAt::End => !data.is_empty(),
            WriteAt::Offset(offset) => offset.saturating_add(data.len() as u64) > size,
        })
    }

    /// Returns whether nothing but the file's times is unlogged.
    fn is_data_logged(&self, inode: InodeId) -> Result<bool, Refusal> {
        let Some(unlogged) = self.state.unlogged.at_rest(inode) else { return Ok(false) };
        let Some(unlogged) = unlogged else { return Ok(true) };
        let namespace = self.member.machine.namespace();
        let logged = self.member.machine.read(|state| namespace.attributes(state, inode));
        let logged = logged.map_err(|error| self.member.unreadable(&error))?;
        Ok(logged.is_some_and(|logged| unlogged.changes_times_alone(&logged)))
    }

    pub(super) fn attributes(
        &self,
        inode: InodeId,
    ) -> Result<Option<ministry_types::Attributes>, Refusal> {
        let namespace = self.member.machine.namespace();
        let found = self.look(|view| namespace.attributes(view, inode));
        found.map_err(|error| self.member.unreadable(&error))
    }

    /// Records the access time for a query that counts as an access, if the mount requires it. Returns
    /// the inode whose access time has changed.
    pub(super) fn note_access(&self, query: &Query, answer: &Answer) -> Option<InodeId> {
        let now = self.member.context.clock.now();
        let read = self
            .member
            .due_access(query, answer, now, |inode| self.attributes(inode).ok().flatten())?;
        // Else the query is repeated after the batch.
        if self.check_unblocked(&[read]).is_ok() {
            self.state.unlogged.access(read, now);
        }
        Some(read)
    }

    /// Returns whether any writes or access times are not logged yet.
    pub(in crate::ministry) fn has_unlogged(&self) -> bool {
        self.state.unlogged.files() > 0
    }

    /// Waits for an unlogged write, or for a change with an unknown outcome.
    pub(in crate::ministry) async fn until_unsettled(&self) {
        tokio::select! {
            biased;
            () = self.state.unlogged.dirty() => {}
            () = self.state.leases.doubted() => {}
        }
    }

    /// Updates the metrics of unlogged changes.
    pub(in crate::ministry) fn measure_unlogged(&self) {
        metrics::gauge!("ministry_minister_unlogged_files").set(self.state.unlogged.files() as f64);
        metrics::gauge!("ministry_minister_unlogged_bytes").set(self.state.unlogged.bytes() as f64);
    }

    /// Logs the writes made so far, and with `accesses` also access times.
    pub(in crate::ministry) async fn settle_round(&self, accesses: bool) -> Result<(), Refusal> {
        let changes = self.state.leases.take_doubtful();
        if !changes.is_empty() {
            let barrier = self.member.command(&Command::barrier(self.epoch)).await;
            self.state.leases.resolved(changes, barrier.is_ok());
            barrier?;
        }
        let doubtful = self.state.unlogged.take_doubtful();
        if !doubtful.is_empty() {
            let resolved = self.resolve(&doubtful).await;
            self.state.unlogged.resolved(doubtful, resolved.is_ok());
            resolved?;
        }
        let (until, files) = self.state.unlogged.to_settle(accesses);
        self.settle_files(files).await?;
        self.state.unlogged.settled(until);
        Ok(())
    }

    /// Settles files after changes with an unknown outcome, before they accept writes again. Such a
    /// change may have been applied together with the unlogged changes that are still in memory. A
    /// write that builds on those would undo it.
    async fn resolve(&self, doubtful: &[InodeId]) -> Result<(), Refusal> {
        self.member.command(&Command::barrier(self.epoch)).await?;
        self.settle_files(doubtful.iter().copied()).await
    }

    /// Logs the unlogged changes of these files.
    pub(super) async fn settle_files(
        &self,
        files: impl IntoIterator<Item = InodeId>,
    ) -> Result<(), Refusal> {
        self.settle_files_in(self.epoch, files).await
    }

    /// Like [`Minister::settle_files`], but `epoch` can be that of the next reign.
    pub(super) async fn settle_files_in(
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
                let one = self.state.unlogged.begin_settling(inode);
                if let Some(state) = &one.unlogged {
                    bytes += state.bytes();
                    unlogged.push((**state).clone());
                }
                begun.push(one);
            }
            // If there are none, everything is logged already.
            if !unlogged.is_empty() {
                self.member.command(&Command::Settle { epoch, unlogged, then: None }).await?;
            }
            begun.into_iter().for_each(super::state::unlogged::Begun::logged);
        }
        Ok(())
    }

    /// Accepts a client's report of writes that earlier ministers had acknowledged. Returns when
    /// they are recorded or applied.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The client repeats its report.
    pub async fn reclaim(
        &self,
        request: ReclaimRequest,
        client: ClientId,
    ) -> Result<ReclaimReply, Refusal> {
        let ReclaimRequest {
            session,
            reign,
            writes,
            more,
            mut own,
            mut own_names,
            mut writing,
            regions,
            mut alone,
            appending,
            requested,
            ..
        } = request;
        self.known_session(session, client)?;
        self.state.reclaim.check(reign)?;
        for inodes in [&mut own, &mut own_names, &mut writing, &mut alone] {
            // The client had given these up, and has missed the reply.
            inodes.retain(|inode| self.is_served(*inode) != Ok(false));
        }
        self.state.append_turns.inherit(&appending);
        self.state.writers.restore(session, requested, &writing, &regions);
        let namespace = *self.member.machine.namespace();
        let is_late = self.member.machine.read(|state| namespace.is_late(state, session));
        // Under an earlier minister, or under this one.
        let mut is_late = is_late.map_err(|error| self.member.unreadable(&error))?;
        if self.state.reclaim.is_collecting() && !is_late {
            // Later, others may use them already, and the journals of this client are rejected.
            self.state.leases.keep_own(session, own);
            self.state.leases.keep_names(session, own_names);
            let kind =
                |file| if regions.contains_key(file) { OwnKind::Regions } else { OwnKind::File };
            self.state.leases.keep_files(session, alone.iter().map(|file| (*file, kind(file))));
        }
        let (mut lost, mut migrated) = (Vec::new(), Vec::new());
        let (mut due, mut positions) = (Vec::new(), Vec::new());
        for (position, write) in (0u32..).zip(writes) {
            if self.state.reclaim.has_accepted(&write) {
                continue;
            }
            if !self.is_served(write.operation.routing_inode())? {
                migrated.push(position);
            } else if self.retold(session, &write)? == Some(Retold::Overtaken) {
                lost.push(position);
            } else {
                due.push(write);
                positions.push(position);
            }
        }
        if let Some(late) = self.state.reclaim.hear(session, due, more) {
            // A repeated report is not late.
            if self.state.reclaim.is_late(client) {
                is_late = true;
                // Else this is a delayed copy, and the client may have got the files anew.
                if !self.state.reclaim.was_heard(session) {
                    self.state.leases.forget_files(session, &alone);
                }
            }
            // The reports that came in time are applied first.
            self.opened().await?;
            if !writing.is_empty() {
                // Others may cache the data of these files already.
                let record = || self.state.writers.restore(session, requested, &writing, &regions);
                self.admit_writer(session, &writing, record).await.map_err(
                    |refusal| match refusal {
                        Refusal::WrongMinistry { .. } => busy(),
                        other => other,
                    },
                )?;
            }
            let mut files = BTreeSet::new();
            for (position, write) in positions.into_iter().zip(late) {
                let inode = write.operation.routing_inode();
                files.insert(inode);
                // The client does not use its leases now, and may wait for this reply to write data of the file.
                let by = Author::Writer(session);
                let mut change = self.begin_change(vec![inode], by).await?;
                let again = match self.is_served(inode)? {
                    true => self.write_again(session, Some(client), write).await,
                    false => Err(busy()),
                };
                change.end_logging(&again);
                if !again? {
                    lost.push(position);
                }
            }
            // Other clients are served already, so this must not be lost again.
            self.settle_files(files).await?;
            if !more {
                self.state.reclaim.forget(session);
            }
        }
        if !lost.is_empty() {
            let count = lost.len();
            tracing::warn!(ministry = %self.member.ministry, %session, count,
                "unlogged writes of a client are lost: their files have changed without them");
            metrics::counter!("ministry_minister_writes_lost_total").increment(count as u64);
        }
        Ok(ReclaimReply { lost, migrated, is_late })
    }

    /// Collects the reports of all sessions, applies their writes, and then starts to serve.
    pub(in crate::ministry) async fn reclaim_all(&self) -> Result<(), Refusal> {
        let begun = Instant::now();
        let writes = self
            .state
            .reclaim
            // A replica that is no longer minister must not keep waiting.
            .collect(|| self.member.group.has_majority() || !self.serves())
            .await;
        let mut late = self.state.reclaim.late_sessions();
        // Expired, but not ended in the log.
        late.extend(self.sessions.ending());
        if !late.is_empty() {
            self.disconnect(self.sessions.clients(&late)).await;
            // Before any change: later ministers must know that it does not include their writes.
            self.member
                .command(&Command::BeginWithout { epoch: self.epoch, sessions: late })
                .await?;
        }
        let count = writes.len();
        for (session, write) in writes {
            let inode = write.operation.routing_inode();
            if self.state.leases.journaled_by(inode).is_some() {
                // The write was logged before the object was given away, or it has waited for the recall. Then
                // nobody has seen it, and its client repeats it.
                if write.stamp.is_none() {
                    continue;
                }
                if self.retold(session, &write)? == Some(Retold::Due) {
                    // Its client was out of contact for a whole reign.
                    self.state.leases.recall_journaled(inode);
                }
            }
            if !self.write_again(session, None, write).await? {
                tracing::warn!(ministry = %self.member.ministry, %session, %inode,
                    "an unlogged write is lost: its file has changed without it");
                metrics::counter!("ministry_minister_writes_lost_total").increment(1);
            }
        }
        self.state.unlogged.reclaimed();
        self.state.reclaim.open();
        let millis = begun.elapsed().as_millis() as u64;
        tracing::info!(ministry = %self.member.ministry, epoch = %self.epoch, count, millis, "reclaim complete");
        Ok(())
    }

    /// Compares a reported write with its file. `None`: the write was not acknowledged.
    fn retold(&self, session: SessionId, write: &UnloggedWrite) -> Result<Option<Retold>, Refusal> {
        let Some(stamp) = write.last_known() else { return Ok(None) };
        let (namespace, inode) = (self.member.machine.namespace(), write.operation.routing_inode());
        let retold = self.look(|view| namespace.retold(view, session, inode, stamp));
        retold.map(Some).map_err(|error| self.member.unreadable(&error))
    }

    /// Applies a write that an earlier minister acknowledged, or may have shown to others, unless
    /// it is logged. `late`: the client, if it reports late. `false`: the write is lost.
    async fn write_again(
        &self,
        session: SessionId,
        late: Option<ClientId>,
        write: UnloggedWrite,
    ) -> Result<bool, Refusal> {
        let stamps = write.stamp.zip(write.last_known());
        let UnloggedWrite { slot, sequence, caller, operation, .. } = write;
        if !operation.may_stay_unlogged() {
            return Ok(true);
        }
        let inode = operation.routing_inode();
        let Some((stamp, last_known)) = stamps else {
            let id = RequestId { session, slot, sequence };
            return self.write_unanswered(id, caller, operation).await;
        };
        let rewritten =
            late.is_some_and(|client| self.state.reclaim.is_rewritten_without(client, inode));
        let again =
            WriteCommand { caller: &caller, stamp, session, number: None, operation: &operation };
        let attempt = || {
            let (namespace, reader) =
                (*self.member.machine.namespace(), self.member.machine.reader());
            let rewrote =
                self.state.unlogged.write_again(namespace, reader, &again, last_known, rewritten);
            rewrote.map_err(|error| self.member.unreadable(&error))
        };
        match self.when_free(attempt).await?.1 {
            ReplayOutcome::Done => Ok(true),
            ReplayOutcome::Lost => Ok(false),
            ReplayOutcome::MustBeLogged => {
                let again =
                    Command::WriteAgain { epoch: self.epoch, caller, stamp, operation, session };
                let reply = self.settle_then(inode, again).await?;
                Ok(reply == CommandReply::Done)
            }
        }
    }

    /// Applies a write whose client still waits for the reply and will repeat the request.
    async fn write_unanswered(
        &self,
        id: RequestId,
        caller: Caller,
        operation: Operation,
    ) -> Result<bool, Refusal> {
        let (now, reign) = (self.member.context.clock.now(), self.state.reign);
        let write = Write { id, caller: &caller, operation: &operation, reign, now };
        let (_, outcome) = self.write_when_free(&write, true).await?;
        if matches!(outcome, WriteOutcome::MustBeLogged) {
            let RequestId { session, slot, sequence } = id;
            let inode = operation.routing_inode();
            let change = Command::Change {
                epoch: self.epoch,
                session,
                slot,
                sequence,
                caller,
                time: now,
                operation,
            };
            self.settle_then(inode, change).await?;
        }
        Ok(true)
    }

    /// Logs a command for a file, after the file's unlogged changes.
    pub(super) async fn settle_then(
        &self,
        inode: InodeId,
        then: Command,
    ) -> Result<CommandReply, Refusal> {
        let begun = self.state.unlogged.begin(Some(inode));
        let unlogged = begun.unlogged.iter().map(|unlogged| (**unlogged).clone()).collect();
        let then = Some(Box::new(then));
        let (_, reply) =
            self.member.command(&Command::Settle { epoch: self.epoch, unlogged, then }).await?;
        begun.logged();
        Ok(reply)
    }
}
