//! Executes a change exactly once: in the journal, or at the minister.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use ministry_transport::trace;
use ministry_types::limits::SETTLE_INTERVAL;
use ministry_types::operations::{Answer, Operation, Outcome, Query};
use ministry_types::{
    Attributes, Caller, ChangeStamp, Epoch, FileKind, FsError, InodeId, MinistryId, SessionId,
};
use ministry_wire::minister::{CacheState, ChangeReply, ChangeRequest, RequestId, UnloggedWrite};

use super::{Metadata, unexpected};
use crate::cache::outer_cache::ChangeNotice;
use crate::cluster::pauses;
use crate::cluster::retry::{Attempt, Backoff, Refused};
use crate::files::term::Term;
use crate::pending::journal::Here;
use crate::pending::{unlogged, unsent};
use crate::sessions::batcher::BATCHED_FROM;
use crate::sessions::session::Session;

/// Outcome of a change under one request id.
enum ChangeAttempt {
    Answered(Result<Outcome, FsError>),
    /// Certainly not executed: it can be sent again under a new id.
    NotDone,
    /// Possibly executed. The outcome can no longer be queried.
    Lost,
}

impl Metadata {
    /// Executes a change exactly once. Retries until it is answered.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a lost reply does.
    pub async fn change(&self, caller: &Caller, operation: Operation) -> Result<Outcome, FsError> {
        self.change_in(caller, operation).await.map(|(_, outcome)| outcome)
    }

    /// As [`Metadata::change`]. Also returns the session under which the change was executed.
    pub async fn change_in(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(SessionId, Outcome), FsError> {
        self.change_growing(caller, operation, None).await
    }

    /// As [`Metadata::change_in`], with [`ChangeRequest::grows_from`].
    pub async fn change_growing(
        &self,
        caller: &Caller,
        operation: Operation,
        mut grows_from: Option<u64>,
    ) -> Result<(SessionId, Outcome), FsError> {
        let (mapped, operation) = self.granted_change(caller, operation)?;
        let _notice =
            ChangeNotice { outer: self.sessions.data_cache.outer(), operation: &operation };
        let _pauses = self.pause_kept_data(caller, &operation).await?;
        let inode = operation.routing_inode();
        let mut backoff = Backoff::new();
        let (losses, mut asked) = (self.sessions.losses.losses_of_names(), BTreeSet::new());
        let is_overtaken =
            || follows_all(&operation) && self.sessions.losses.losses_of_names() != losses;
        let (mut ordered_in, flushed_in) = (None, self.flush_term(&operation));
        let _tenure = match operation.is_creation() || operation.may_span_ministries() {
            true => self.sessions.await_tenure(inode, FileKind::Directory).await,
            false => None,
        };
        loop {
            let session = self.sessions.session_of(inode, &mut backoff).await?;
            if flushed_in.is_some_and(|term| !self.sessions.is_in_term(inode, term)) {
                return Err(FsError::Damaged);
            }
            // Storage has the data of a report already.
            if !matches!(operation, Operation::ReportWrite { .. }) {
                pauses::check_awaited()?;
            }
            if follows_all(&operation) && ordered_in.replace(session.id) != Some(session.id) {
                self.flush_others(&session, &operation).await?;
            }
            if is_overtaken() {
                return Err(FsError::Damaged);
            }
            if operation.may_add() && !unsent::creates_folder(&operation) {
                self.sessions.losses.at_new_name(inode)?;
            }
            if let Some(other) = operation.second_inode()
                && self.sessions.ministries.owner(other) != Some(session.ministry)
            {
                // No journal can make this change, so its directories are not requested.
                asked.insert(other);
                self.release_remote(other, &mut backoff).await?;
            }
            match self.change_here(&session, &mapped, &operation, &mut asked).await {
                Here::Done(result) => {
                    return result.map(|outcome| self.done(&session, outcome, flushed_in));
                }
                Here::Elsewhere => {}
                _ => continue,
            }
            // Uses the current session each time: refreshing an ended one frees no space.
            if operation.may_stay_unlogged()
                && self.sessions.pending.unlogged.is_full(session.ministry)
            {
                tokio::time::sleep(SETTLE_INTERVAL / 2).await;
                self.sessions.refresh(&session).await;
                continue;
            }
            if is_overtaken() {
                return Err(FsError::Damaged);
            }
            match self
                .change_once(&mapped, &operation, (grows_from, flushed_in), &session, &mut backoff)
                .await
            {
                ChangeAttempt::Answered(result) => {
                    return result.map(|outcome| self.done(&session, outcome, flushed_in));
                }
                ChangeAttempt::NotDone => {}
                // The lost attempt may have extended the file. A conflict would repeat the write.
                ChangeAttempt::Lost if is_harmless_twice(&operation) => grows_from = None,
                ChangeAttempt::Lost => {
                    tracing::warn!(operation = operation.word(), %inode,
                        "the session ended before the outcome of a change was known");
                    return Err(FsError::TimedOut);
                }
            }
        }
    }

    /// Returns the term in which a change must be made, if it belongs to a flush of kept data. Its ctime would otherwise
    /// hide a change of another client.
    fn flush_term(&self, operation: &Operation) -> Option<Term> {
        match *operation {
            Operation::ReportWrite { inode, .. } | Operation::Extend { inode, size: 1.. } => {
                self.sessions.pending.behind.flushing_in(inode)
            }
            _ => None,
        }
    }

    /// Records the time of a change, and returns it with its session.
    fn done(
        &self,
        session: &Session,
        outcome: Outcome,
        flushed_in: Option<Term>,
    ) -> (SessionId, Outcome) {
        if let Outcome::Attributes(of) | Outcome::Written { attributes: of, .. } = &outcome {
            self.sessions.pending.times.note(session.ministry, of.ctime);
            if flushed_in.is_some() {
                self.sessions.pending.behind.note_own_change(of.inode, of.ctime);
            }
        }
        (session.id, outcome)
    }

    /// Finds out what has become of an unanswered change of a flush, whose term has ended. Unless it was made in that term, the
    /// flush fails, and begins again if the file is unchanged.
    async fn end_flush_change(&self, session: &Arc<Session>, id: RequestId) -> ChangeAttempt {
        // Only the end of the session keeps the request from being carried out later.
        self.sessions.lost(session);
        let outcome = self.sessions.outcome(session.ministry, id).await;
        ChangeAttempt::Answered(outcome.ok().flatten().unwrap_or(Err(FsError::Damaged)))
    }

    /// Prepares a transaction on an inode of another ministry. Its minister must have the inode and
    /// all earlier changes, and cannot recall a new file by itself.
    fn release_remote<'a>(
        &'a self,
        inode: InodeId,
        backoff: &'a mut Backoff,
    ) -> BoxFuture<'a, Result<(), FsError>> {
        Box::pin(async move {
            let session = self.sessions.session_of(inode, backoff).await?;
            if session.journal.has(inode) {
                // If the session has ended, so have the changes, and the caller sees the loss.
                let _given = session.give_back(&self.sessions.ministries, &[inode]).await.is_ok();
            }
            if session.journal.flush().await { Ok(()) } else { Err(FsError::Damaged) }
        })
    }

    /// Carries out a change in this client's own directories. With any result except [`Here::Done`] and
    /// [`Here::Elsewhere`], the caller must try again. `asked`: see [`Session::request_own`].
    async fn change_here(
        &self,
        session: &Arc<Session>,
        caller: &Caller,
        operation: &Operation,
        asked: &mut BTreeSet<InodeId>,
    ) -> Here<Result<Outcome, FsError>> {
        let journal = &session.journal;
        if !journal.is_on() {
            return Here::Elsewhere;
        }
        if !self.sessions.is_reliable(session) && journal.has(operation.routing_inode()) {
            journal.progress().await;
            return Here::Wait;
        }
        if let Some(time) = self.sessions.pending.times.before(session.ministry) {
            journal.follow(time);
        }
        let here = journal.change(caller, operation);
        if matches!(here, Here::Elsewhere | Here::GiveBack(_))
            && session.request_own(&self.sessions.ministries, operation, asked).await
        {
            return Here::Wait;
        }
        match &here {
            Here::Done(Ok(_)) if !self.sessions.is_reliable(session) => {
                // This process was stopped meanwhile, and others may have used the directory.
                if !journal.flush().await {
                    return Here::Done(Err(FsError::TimedOut));
                }
            }
            Here::Done(Err(_)) if !self.sessions.is_reliable(session) => {
                // The copy may be outdated.
                journal.progress().await;
                return Here::Wait;
            }
            // The log must have a move before storage gets data: otherwise nothing removes that data after a crash.
            Here::Done(Ok(_))
                if matches!(
                    operation,
                    Operation::MoveOut { .. } | Operation::AnnounceMove { .. }
                ) || journal.is_truncating(operation.routing_inode()) =>
            {
                if !journal.flush().await {
                    return Here::Done(Err(FsError::Damaged));
                }
            }
            Here::Done(Ok(_)) if self.must_send_at_once(operation) => {
                if !journal.flush().await {
                    return Here::Done(Err(FsError::Damaged));
                }
            }
            Here::Elsewhere if follows_all(operation) && !journal.lets_pass(operation) => {
                if !journal.flush().await {
                    return Here::Done(Err(FsError::Damaged));
                }
            }
            Here::Done(_) | Here::Elsewhere => {}
            Here::GiveBack(inodes) => {
                asked.extend(inodes);
                // If the session has ended, so have the changes. The caller uses the next one.
                let _given = session.give_back(&self.sessions.ministries, inodes).await.is_ok();
            }
            Here::Flush => {
                // Only `fsync` comes here.
                if !journal.flush().await {
                    return Here::Done(Err(FsError::Damaged));
                }
                let query = Query::GetAttributes { inode: operation.routing_inode() };
                if let Here::Done(Ok(Answer::Attributes(attributes))) =
                    journal.query(caller, &query)
                {
                    return Here::Done(Ok(Outcome::Attributes(attributes)));
                }
            }
            Here::Wait => journal.progress().await,
            Here::Page(page) => {
                if !self.load_page(session, caller, page).await {
                    asked.insert(page.directory);
                }
            }
            Here::Numbers => {
                let inode = operation.routing_inode();
                let reserve = Operation::ReserveNumbers { inode };
                let reserved = Box::pin(self.change_in(&Caller::root(), reserve)).await;
                let is_refused = match reserved {
                    Ok((id, Outcome::Numbers { first, end })) if id == session.id => {
                        !journal.add_numbers(first, end)
                    }
                    Ok(_) => false,
                    // The directory may have moved to a ministry that has numbers.
                    Err(FsError::NoSpace) => true,
                    Err(error) => return Here::Done(Err(error)),
                };
                if is_refused {
                    // The minister makes this change.
                    asked.insert(inode);
                    let _given =
                        session.give_back(&self.sessions.ministries, &[inode]).await.is_ok();
                }
            }
        }
        here
    }

    /// Returns whether a step must be in the log before its call returns, because no spool keeps it and no `close` sends it.
    fn must_send_at_once(&self, operation: &Operation) -> bool {
        if !self.sessions.pending.sends_at_close() {
            return false;
        }
        match *operation {
            Operation::SetAttributes { inode, .. }
            | Operation::SetXattr { inode, .. }
            | Operation::RemoveXattr { inode, .. } => {
                // `tar` and `cp -p` set several attributes of a new file before they close it.
                let open = self.sessions.files.open.find(inode);
                open.is_none_or(|file| !file.awaits_close.load(Ordering::SeqCst))
            }
            Operation::Create { .. }
            | Operation::Put { .. }
            | Operation::Link { .. }
            | Operation::LinkUnnamed { .. }
            | Operation::Unlink { .. }
            | Operation::RemoveDirectory { .. }
            | Operation::Rename { .. } => true,
            _ => false,
        }
    }

    /// Sends all changes that this client has made in its own directories, for the `fsync` of a directory.
    /// Fails once if some were lost.
    pub async fn sync_directory(&self, directory: InodeId) -> Result<(), FsError> {
        if !self.sessions.writes_behind() {
            return self.sessions.losses.at_directory_sync(directory);
        }
        let session = self.sessions.session_of(directory, &mut Backoff::new()).await?;
        let sync = Operation::Settle { inode: directory, data_only: false };
        let (is_logged, others) =
            tokio::join!(session.journal.flush(), self.flush_others(&session, &sync));
        self.sessions.losses.at_directory_sync(directory)?;
        if is_logged { others } else { Err(FsError::Damaged) }
    }

    /// Makes attempts under one request id.
    fn change_once<'a>(
        &'a self,
        caller: &'a Caller,
        operation: &'a Operation,
        (grows_from, flushed_in): (Option<u64>, Option<Term>),
        session: &'a Arc<Session>,
        backoff: &'a mut Backoff,
    ) -> BoxFuture<'a, ChangeAttempt> {
        Box::pin(async move {
            let ministry = session.ministry;
            let _place = session.slots.admit(operation).await;
            let slot = session.slots.take().await;
            let id =
                RequestId { session: session.id, slot: slot.number(), sequence: slot.sequence() };
            let (mut doubtful, mut has_arrived) = (false, false);
            let after = self.sessions.pending.times.before(ministry).unwrap_or_default();
            let under_way = operation.may_stay_unlogged().then(|| {
                let write = unlogged_write(id, caller, None, operation.clone());
                self.sessions.pending.unlogged.begin(ministry, session.id, write)
            });
            let cached = session.cache.begin(operation);
            // A call has one trace.
            let mut is_batched = session.slots.in_use() >= BATCHED_FROM
                && operation.may_be_batched()
                && trace::current().id.is_none();
            loop {
                if let Some(term) = flushed_in {
                    if !self.sessions.is_in_term(operation.routing_inode(), term) {
                        // A late report may have put it behind the change of another client.
                        let was_reported =
                            under_way.as_ref().is_some_and(unlogged::UnderWay::was_reported);
                        return match doubtful && !was_reported {
                            true => self.end_flush_change(session, id).await,
                            false => ChangeAttempt::Answered(Err(FsError::Damaged)),
                        };
                    }
                    // The reply to the reclaim tells whether the term goes on.
                    if self.sessions.pending.unlogged.is_reclaiming(ministry) {
                        if self.sessions.reclaim(session, None).await.is_err() {
                            self.wait(backoff).await;
                        }
                        continue;
                    }
                }
                let request = ChangeRequest {
                    ministry,
                    id,
                    caller: caller.clone(),
                    operation: operation.clone(),
                    cache: cached.as_ref().map(|cached| CacheState {
                        wants_own: session.journal.is_on(),
                        ..cached.state()
                    }),
                    grows_from,
                    after,
                };
                let attempt = if std::mem::take(&mut is_batched) {
                    session.batcher.attempt(&self.sessions.ministries, request).await
                } else {
                    let alone =
                        self.sessions.ministries.attempt(ministry, |client, context| async move {
                            client.change(context, request).await
                        });
                    alone.await
                };
                if !matches!(&attempt, Attempt::Done(reply) if !reply.has_waited) {
                    // Without an answer, the next one may not say so.
                    self.late_data.fetch_add(1, Ordering::Relaxed);
                }
                match attempt {
                    Attempt::Done(reply) => {
                        if reply.is_contended {
                            session.tenures.invite(operation.routing_inode());
                        }
                        if self.acknowledged(ministry, id, caller, operation, &reply) {
                            if let Some(cached) = cached {
                                let since = cached.since();
                                cached.end(reply.reign, reply.result.is_ok(), reply.leases);
                                if let Ok(Outcome::Attributes(of)) = &reply.result {
                                    session.journal.follow(of.ctime);
                                }
                                if let (Some(own), Ok(Outcome::Attributes(of))) =
                                    (reply.own, &reply.result)
                                {
                                    session.journal.adopt(of.inode, own, &session.cache, since);
                                }
                            }
                            return ChangeAttempt::Answered(reply.result);
                        }
                        doubtful = true;
                        let told = self.sessions.reclaim(session, Some(reply.reign)).await;
                        if told.is_err() {
                            self.wait(backoff).await;
                        }
                    }
                    Attempt::Unknown(doubt) => {
                        doubtful = true;
                        self.sessions.ministries.after_doubt(doubt, backoff).await;
                    }
                    Attempt::NotDone(Refused::Denied(error)) => {
                        return ChangeAttempt::Answered(Err(error));
                    }
                    Attempt::NotDone(refused) => {
                        if refused == Refused::Stale {
                            tracing::error!(?id, "the replay slot has already seen a later change");
                            return ChangeAttempt::Lost;
                        }
                        let ministries = &self.sessions.ministries;
                        let has_moved =
                            || ministries.is_remote(ministry, operation.routing_inode());
                        if let Refused::WrongMinistry(_) = refused {
                            // The slot has this refusal, so no attempt takes effect, even if the inode returns.
                            if !has_moved() {
                                ministries.after_refusal(refused, backoff).await;
                            }
                            return ChangeAttempt::NotDone;
                        }
                        self.sessions.after_refusal(session, refused, backoff).await;
                        doubtful |=
                            under_way.as_ref().is_some_and(unlogged::UnderWay::was_reported);
                        if ministries.is_end(ministry, refused) {
                            if !doubtful {
                                return ChangeAttempt::NotDone;
                            } else if flushed_in.is_some() {
                                self.sessions.lost(session);
                                continue;
                            } else if is_harmless_twice(operation) {
                                return ChangeAttempt::Lost;
                            }
                            return match self.sessions.outcome(session.ministry, id).await {
                                Ok(Some(result)) => ChangeAttempt::Answered(result),
                                Ok(None) => ChangeAttempt::NotDone,
                                Err(_) => ChangeAttempt::Lost,
                            };
                        }
                        has_arrived |= doubtful
                            || !matches!(
                                refused,
                                Refused::Unreachable
                                    | Refused::NobodyKnown
                                    | Refused::NotMinister { .. }
                            );
                        if !has_arrived && has_moved() {
                            return ChangeAttempt::NotDone;
                        }
                    }
                }
            }
        })
    }

    /// Processes a reply. Returns `false` if the reply does not count and the change must be sent
    /// again. Either the minister was replaced meanwhile, and its successor does not know of the
    /// change; or the minister has not received earlier writes of this client, and so cannot know
    /// that they are logged.
    fn acknowledged(
        &self,
        ministry: MinistryId,
        id: RequestId,
        caller: &Caller,
        operation: &Operation,
        reply: &ChangeReply,
    ) -> bool {
        let says_logged = matches!(operation, Operation::Settle { .. });
        if says_logged
            && !self.sessions.pending.unlogged.was_told(ministry, id.session, reply.reign)
        {
            return false;
        }
        if let (Some(mark), Ok(outcome)) = (reply.unlogged, &reply.result) {
            let placed = match outcome {
                Outcome::Written { offset, .. } => unlogged::placed(operation, *offset),
                _ => operation.clone(),
            };
            let stamp = ChangeStamp { time: mark.time, epoch: mark.reign.epoch };
            let write = unlogged_write(id, caller, Some(stamp), placed);
            if !self.sessions.pending.unlogged.keep(ministry, id.session, mark, write) {
                return false;
            }
        }
        self.sessions.ministries.saw(ministry, reply.index);
        self.sessions.pending.unlogged.logged(ministry, reply.reign, reply.logged_until);
        true
    }

    /// Returns the attributes of a file without the data that others keep. A query would wait for that data.
    pub async fn attributes_beside_regions(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<Attributes, FsError> {
        match self.change(caller, Operation::Extend { inode, size: 0 }).await? {
            Outcome::Attributes(attributes) => Ok(self.learned(attributes)),
            other => Err(unexpected("extend", &other)),
        }
    }
}

fn unlogged_write(
    id: RequestId,
    caller: &Caller,
    stamp: Option<ChangeStamp>,
    operation: Operation,
) -> UnloggedWrite {
    let RequestId { slot, sequence, .. } = id;
    UnloggedWrite {
        slot,
        sequence,
        caller: caller.clone(),
        stamp,
        reported_to: Epoch(0),
        operation,
    }
}

/// Returns whether programs expect that their earlier changes are in the log before this one, also those in
/// other directories: they sync a file, or give a name to what they have prepared. The journal makes an exception
/// for times ([`crate::pending::journal::Journal::lets_pass`]).
fn follows_all(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Settle { .. }
            | Operation::Coordination(_)
            | Operation::Rename { .. }
            | Operation::Link { .. }
            | Operation::LinkUnnamed { .. }
    )
}

/// Returns whether a change can be executed twice without harm, whatever others did in between.
fn is_harmless_twice(operation: &Operation) -> bool {
    match operation {
        // An owner that has a lock gets it again, and waiting requests have ended with the session.
        Operation::Lock { .. }
        | Operation::Unlock { .. }
        | Operation::CancelLock { .. }
        | Operation::InsistLock { .. }
        | Operation::LeaseLocks { .. }
        | Operation::ReturnLocks { .. } => true,
        // These only raise the size, and a file that was moved out refuses a second move. An append
        // whose report is refused would be written a second time.
        Operation::ReportWrite { turn, .. } => *turn == 0,
        Operation::Extend { .. }
        | Operation::MoveOut { .. }
        | Operation::Settle { .. }
        | Operation::RenewMark { .. }
        | Operation::AnnounceMove { .. }
        | Operation::ReserveNumbers { .. }
        | Operation::Access { .. } => true,
        _ => false,
    }
}
