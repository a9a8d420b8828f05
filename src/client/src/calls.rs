//! Changes and queries: one request to a minister, with its retries.
//!
//! The file-system calls ([`crate::names`], [`crate::read`], [`crate::write`]) use this module. A
//! request finds the owner of the inode and the session, and makes attempts until one is answered.
//! [`ClientInner::operation`] limits the time.
//!
//! # Invariants
//!
//! All attempts of a change use the same request id until the outcome is known. If the session ends
//! before that, the change is repeated only if a second execution is harmless. Otherwise it fails
//! with [`FsError::TimedOut`], which means that the outcome is *unknown*.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_transport::Peers;
use ministry_transport::trace::{self, Stage};
use ministry_types::limits::{OPERATION_TIMEOUT, SETTLE_INTERVAL};
use ministry_types::operations::{Answer, Operation, Outcome, Query};
use ministry_types::{
    Attributes, Caller, ChangeStamp, Epoch, FsError, InodeId, MinistryId, SessionId,
};
use ministry_wire::minister::{
    AppendTurn, CacheState, ChangeReply, ChangeRequest, QueryRequest, RequestId, UnloggedWrite,
};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::data_cache::{DataCache, RegionLease};
use crate::file_data::FileData;
use crate::journal::Here;
use crate::locks::{LockBook, LockLeases};
use crate::open_files::{AccessRules, OpenTable};
use crate::progress::Progress;
use crate::retry::{Attempt, Backoff, Refused};
use crate::routing::Ministries;
use crate::sessions::{Session, Sessions};
use crate::unlogged;
use crate::write_behind::WriteBehind;

/// State that all calls of one client share.
pub(crate) struct ClientInner {
    /// Routes to the ministers, and the cluster map.
    pub ministries: Arc<Ministries>,
    /// Connections to nodes.
    pub peers: Peers,
    /// Seed addresses, in addition to those of the map.
    pub seeds: Vec<SocketAddr>,
    pub sessions: Arc<Sessions>,
    pub open_files: Arc<OpenTable>,
    pub locks: Arc<LockBook>,
    pub lock_leases: Arc<LockLeases>,
    /// Chunks on storage nodes.
    pub data: Arc<dyn FileData>,
    /// Data of chunks under leases.
    pub data_cache: Arc<DataCache>,
    /// Written data that storage does not have yet.
    pub behind: Arc<WriteBehind>,
    /// Number of answers for which other clients had to write such data first.
    pub late_data: AtomicU64,
    /// Which reads update access times.
    pub access_rules: Mutex<AccessRules>,
    /// The only source of randomness.
    pub rng: Arc<Mutex<SmallRng>>,
}

/// Outcome of a change under one request id.
enum ChangeAttempt {
    Answered(Result<Outcome, FsError>),
    /// Certainly not executed: it can be sent again under a new id.
    NotDone,
    /// Possibly executed. The outcome can no longer be queried.
    Lost,
}

impl ClientInner {
    /// Runs an operation of a program with a deadline, and records its duration.
    pub async fn operation<T, F>(
        &self,
        word: &'static str,
        work: impl FnOnce(Instant) -> F,
    ) -> Result<T, FsError>
    where
        F: Future<Output = Result<T, FsError>>,
    {
        self.long_operation(word, &Progress::default(), work).await
    }

    /// As [`ClientInner::operation`], but progress extends the deadline.
    pub async fn long_operation<T, F>(
        &self,
        word: &'static str,
        progress: &Progress,
        work: impl FnOnce(Instant) -> F,
    ) -> Result<T, FsError>
    where
        F: Future<Output = Result<T, FsError>>,
    {
        let began = Instant::now();
        let deadline = began + OPERATION_TIMEOUT;
        let result = tokio::select! {
            biased;
            result = work(deadline) => result,
            () = progress.missed(deadline) => {
                tracing::warn!(operation = word, "operation timed out");
                Err(FsError::TimedOut)
            }
        };
        metrics::histogram!("ministry_client_operation_seconds", "operation" => word)
            .record(began.elapsed().as_secs_f64());
        result
    }

    /// Executes a change exactly once. Retries until it is answered.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a lost reply does.
    pub async fn change(&self, caller: &Caller, operation: Operation) -> Result<Outcome, FsError> {
        self.change_in(caller, operation).await.map(|(_, outcome)| outcome)
    }

    /// As [`ClientInner::change`]. Also returns the session under which the change was executed.
    pub async fn change_in(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(SessionId, Outcome), FsError> {
        self.change_growing(caller, operation, None).await
    }

    /// As [`ClientInner::change_in`], with [`ChangeRequest::grows_from`].
    pub async fn change_growing(
        &self,
        caller: &Caller,
        operation: Operation,
        mut grows_from: Option<u64>,
    ) -> Result<(SessionId, Outcome), FsError> {
        let inode = operation.routing_inode();
        let mut backoff = Backoff::new();
        let (losses, mut asked) = (self.sessions.journal_losses(), BTreeSet::new());
        let is_overtaken = || follows_all(&operation) && self.sessions.journal_losses() != losses;
        loop {
            let session = self.session_of(inode, &mut backoff).await?;
            if is_overtaken() || (operation.may_add() && self.sessions.take_incomplete(inode)) {
                return Err(FsError::Damaged);
            }
            match self.change_here(&session, caller, &operation, &mut asked).await {
                Here::Done(result) => return result.map(|outcome| (session.id, outcome)),
                Here::Elsewhere => {}
                _ => continue,
            }
            // Uses the current session each time: refreshing an ended one frees no space.
            if operation.may_stay_unlogged() && self.sessions.unlogged.is_full(session.ministry) {
                tokio::time::sleep(SETTLE_INTERVAL / 2).await;
                self.sessions.refresh(&session).await;
                continue;
            }
            if is_overtaken() {
                return Err(FsError::Damaged);
            }
            match self.change_once(caller, &operation, grows_from, &session, &mut backoff).await {
                ChangeAttempt::Answered(result) => {
                    return result.map(|outcome| (session.id, outcome));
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
        let here = journal.change(caller, operation);
        if matches!(here, Here::Elsewhere | Here::GiveBack(_))
            && session.request_own(&self.ministries, operation, asked).await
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
            Here::Elsewhere if follows_all(operation) && !journal.lets_pass(operation) => {
                if !journal.flush().await {
                    return Here::Done(Err(FsError::Damaged));
                }
            }
            Here::Done(_) | Here::Elsewhere => {}
            Here::GiveBack(inodes) => {
                asked.extend(inodes);
                // If the session has ended, so have the changes. The caller uses the next one.
                let _given = session.give_back(&self.ministries, inodes).await.is_ok();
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
            Here::Numbers => {
                let reserve = Operation::ReserveNumbers { inode: operation.routing_inode() };
                let reserved = Box::pin(self.change_in(&Caller::root(), reserve)).await;
                match reserved {
                    Ok((id, Outcome::Numbers { first, end })) if id == session.id => {
                        journal.add_numbers(first, end);
                    }
                    Ok(_) => {}
                    Err(error) => return Here::Done(Err(error)),
                }
            }
        }
        here
    }

    /// Sends all changes that this client has made in its own directories to the minister of a directory.
    /// Fails once if some were lost.
    pub async fn sync_directory(&self, directory: InodeId) -> Result<(), FsError> {
        if !self.sessions.writes_behind() {
            return Ok(());
        }
        let session = self.session_of(directory, &mut Backoff::new()).await?;
        let is_logged = session.journal.flush().await;
        let has_lost = self.sessions.take_loss(session.ministry);
        if is_logged && !has_lost { Ok(()) } else { Err(FsError::Damaged) }
    }

    /// Makes attempts under one request id.
    async fn change_once(
        &self,
        caller: &Caller,
        operation: &Operation,
        grows_from: Option<u64>,
        session: &Arc<Session>,
        backoff: &mut Backoff,
    ) -> ChangeAttempt {
        let ministry = session.ministry;
        let _place = match operation {
            Operation::Lock { .. } => Some(session.slots.request_lock().await),
            _ => None,
        };
        let slot = session.slots.take().await;
        let id = RequestId { session: session.id, slot: slot.number(), sequence: slot.sequence() };
        let mut doubtful = false;
        let under_way = operation.may_stay_unlogged().then(|| {
            let write = unlogged_write(id, caller, None, operation.clone());
            self.sessions.unlogged.begin(ministry, session.id, write)
        });
        let cached = session.cache.begin(operation);
        loop {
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
            };
            let attempt = self.ministries.attempt(ministry, |client, context| async move {
                client.change(context, request).await
            });
            let attempt = attempt.await;
            if !matches!(&attempt, Attempt::Done(reply) if !reply.has_waited) {
                // Without an answer, the next one may not say so.
                self.late_data.fetch_add(1, Ordering::Relaxed);
            }
            match attempt {
                Attempt::Done(reply) => {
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
                    self.ministries.after_doubt(doubt, backoff).await;
                }
                Attempt::NotDone(refused) => {
                    if refused == Refused::Stale {
                        tracing::error!(?id, "the replay slot has already seen a later change");
                        return ChangeAttempt::Lost;
                    }
                    self.after_refusal(session, refused, backoff).await;
                    if self.ministries.is_end(ministry, refused) {
                        doubtful |=
                            under_way.as_ref().is_some_and(unlogged::UnderWay::was_reported);
                        return if doubtful { ChangeAttempt::Lost } else { ChangeAttempt::NotDone };
                    }
                }
            }
        }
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
        if says_logged && !self.sessions.unlogged.was_told(ministry, id.session, reply.reign) {
            return false;
        }
        if let (Some(mark), Ok(outcome)) = (reply.unlogged, &reply.result) {
            let placed = match outcome {
                Outcome::Written { offset, .. } => unlogged::placed(operation, *offset),
                _ => operation.clone(),
            };
            let stamp = ChangeStamp { time: mark.time, epoch: mark.reign.epoch };
            let write = unlogged_write(id, caller, Some(stamp), placed);
            if !self.sessions.unlogged.keep(ministry, id.session, mark, write) {
                return false;
            }
        }
        self.ministries.saw(ministry, reply.index);
        self.sessions.unlogged.logged(ministry, reply.reign, reply.logged_until);
        true
    }

    /// Sends a query. Retries until it is answered. Cancel-safe.
    pub async fn query(&self, caller: &Caller, query: Query) -> Result<Answer, FsError> {
        let inode = query.routing_inode();
        self.query_in(caller, inode, |_| query.clone()).await.map(|(_, answer)| answer)
    }

    /// As [`ClientInner::query`], for a query that contains the id of its session.
    pub async fn query_in(
        &self,
        caller: &Caller,
        inode: InodeId,
        query: impl Fn(SessionId) -> Query,
    ) -> Result<(SessionId, Answer), FsError> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.session_of(inode, &mut backoff).await?;
            let query = query(session.id);
            let departures = session.journal.departures();
            match self.query_here(&session, caller, &query).await {
                Here::Done(answer) => return answer.map(|answer| (session.id, answer)),
                Here::Elsewhere | Here::Flush => {}
                _ => continue,
            }
            // An answer from elsewhere can be about own directories too.
            let current = |mut answer: Result<Answer, FsError>| {
                answer.iter_mut().for_each(|answer| session.journal.refresh(answer));
                (session.journal.departures() == departures).then_some(answer)
            };
            if let Some(answer) = self.cached(&session, caller, &query).await {
                let Some(answer) = current(answer) else { continue };
                return answer.map(|answer| (session.id, answer));
            }
            // Also held during the wait after a refusal, so that retries count against the limit.
            let _place = session.slots.ask().await;
            match self.ask(&session, caller, query, None).await {
                Attempt::Done(answer) => {
                    let Some(answer) = current(answer) else { continue };
                    return answer.map(|answer| (session.id, answer));
                }
                Attempt::Unknown(doubt) => self.ministries.after_doubt(doubt, &mut backoff).await,
                Attempt::NotDone(refused) => {
                    self.after_refusal(&session, refused, &mut backoff).await;
                }
            }
        }
    }

    /// Answers a query about this client's own directories. After [`Here::Flush`], the minister can answer
    /// it. After [`Here::Wait`] and [`Here::GiveBack`], the caller must try again.
    async fn query_here(
        &self,
        session: &Arc<Session>,
        caller: &Caller,
        query: &Query,
    ) -> Here<Result<Answer, FsError>> {
        let journal = &session.journal;
        if !journal.has(query.routing_inode()) {
            return Here::Elsewhere;
        }
        let mut here = journal.query(caller, query);
        if matches!(&here, Here::Done(Ok(answer)) if journal.is_read(query, answer, &session.cache))
        {
            here = Here::GiveBack(vec![query.routing_inode()]);
        }
        match &here {
            // Checked after the answer was made: it was valid then.
            Here::Done(_) if !self.sessions.is_reliable(session) => {
                journal.progress().await;
                return Here::Wait;
            }
            Here::Done(_) | Here::Elsewhere | Here::Numbers => {}
            Here::GiveBack(inodes) => {
                // If the session has ended, so have the changes. The caller uses the next one.
                let _given = session.give_back(&self.ministries, inodes).await.is_ok();
            }
            Here::Flush => drop(journal.flush().await),
            Here::Wait => journal.progress().await,
        }
        here
    }

    /// Answers a query from the cache of the session, if it can.
    async fn cached(
        &self,
        session: &Session,
        caller: &Caller,
        query: &Query,
    ) -> Option<Result<Answer, FsError>> {
        if !session.cache.is_on() || !self.sessions.is_reliable(session) {
            return None;
        }
        let number = session.cache.number();
        let mut answer = session.cache.answer(caller, query);
        if answer.is_none()
            && let Some(wider) = session.cache.wider(query)
        {
            let _place = session.slots.ask().await;
            // If it fails, the query itself is sent next.
            drop(self.ask(session, caller, wider, None).await);
            answer = session.cache.answer(caller, query);
            if answer.is_none() {
                session.cache.narrow(query);
            }
        }
        // Checked again: the answer was valid at this moment, which lies within the call.
        let is_valid = || self.sessions.is_reliable(session) && session.cache.number() == number;
        answer = answer.filter(|_| is_valid());
        let result = if answer.is_some() { "hit" } else { "miss" };
        metrics::counter!("ministry_client_cache_total", "result" => result).increment(1);
        answer
    }

    /// Makes one attempt of a query, and caches what comes with the answer. `region`: see [`QueryRequest::region`].
    pub async fn ask(
        &self,
        session: &Session,
        caller: &Caller,
        query: Query,
        region: Option<Range<u64>>,
    ) -> Attempt<Result<Answer, FsError>> {
        let ministry = session.ministry;
        let (cache, since) = session.cache.ask();
        let request = QueryRequest {
            ministry,
            session: session.id,
            caller: caller.clone(),
            seen: self.ministries.seen(ministry),
            query,
            cache,
            region,
        };
        let attempt = self.ministries.attempt(ministry, |client, context| async move {
            client.query(context, request).await
        });
        match attempt.await {
            Attempt::Done(reply) => {
                self.ministries.saw(ministry, reply.index);
                session.cache.add(reply.reign, reply.leases, since);
                if let (Some(regions), Ok(Answer::Content { attributes, .. })) =
                    (reply.regions, &reply.result)
                {
                    let lease = RegionLease { regions, attributes: attributes.clone() };
                    session.cache.add_regions(reply.reign, lease, (cache, since));
                }
                if reply.has_waited {
                    self.late_data.fetch_add(1, Ordering::Relaxed);
                }
                Attempt::Done(reply.result)
            }
            other => {
                // The next answer may not say so.
                self.late_data.fetch_add(1, Ordering::Relaxed);
                match other {
                    Attempt::Unknown(doubt) => Attempt::Unknown(doubt),
                    Attempt::NotDone(refused) => Attempt::NotDone(refused),
                    Attempt::Done(_) => unreachable!("it is handled above"),
                }
            }
        }
    }

    /// Drops what is cached about a file, because storage has seen a later change.
    pub fn forget_cached(&self, inode: InodeId) {
        let session = self.open_session_of(inode);
        if let Some(session) = session {
            session.cache.recall(&[inode]);
        }
    }

    /// Waits for the turn to append to a file. Retries until it is answered.
    ///
    /// # Cancel safety
    ///
    /// Safe: a turn that the client does not receive expires.
    pub async fn append_turn(&self, inode: InodeId) -> Result<AppendTurn, FsError> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.session_of(inode, &mut backoff).await?;
            let _given = session.give_back(&self.ministries, &[inode]).await.is_ok();
            let (ministry, id) = (session.ministry, session.id);
            let attempt = self.ministries.attempt(ministry, |client, context| async move {
                client.append_turn(context, ministry, id, inode).await
            });
            match attempt.await {
                Attempt::Done(turn) => return turn,
                Attempt::Unknown(doubt) => self.ministries.after_doubt(doubt, &mut backoff).await,
                Attempt::NotDone(refused) => {
                    self.after_refusal(&session, refused, &mut backoff).await;
                }
            }
        }
    }

    /// Releases a turn that was not used. Best effort, because turns expire.
    pub async fn end_turn(&self, inode: InodeId, turn: u64) {
        let Ok(session) = self.session_of(inode, &mut Backoff::new()).await else { return };
        let (ministry, id) = (session.ministry, session.id);
        let attempt = self.ministries.attempt(ministry, |client, context| async move {
            client.end_turn(context, ministry, id, inode, turn).await
        });
        if !matches!(attempt.await, Attempt::Done(())) {
            tracing::debug!(%inode, turn, "append turn not released; it will expire");
        }
    }

    /// Handles a refusal: updates the session if necessary, then waits.
    pub async fn after_refusal(
        &self,
        session: &Arc<Session>,
        refused: Refused,
        backoff: &mut Backoff,
    ) {
        match refused {
            Refused::UnknownSession => self.sessions.lost(session),
            Refused::ReclaimFirst(reign) => {
                // If this fails, the next attempt is refused for the same reason.
                let _told = self.sessions.reclaim(session, Some(reign)).await.is_ok();
            }
            _ => {}
        }
        self.ministries.after_refusal(refused, backoff).await;
    }

    /// Returns the session with the ministry that owns an inode. Fails with [`FsError::Stale`] if there is
    /// no such inode: no ministry owns its number.
    pub async fn session_of(
        &self,
        inode: InodeId,
        backoff: &mut Backoff,
    ) -> Result<Arc<Session>, FsError> {
        loop {
            match self.ministries.owner(inode) {
                Some(ministry) => {
                    if let Some(session) = self.sessions.get(ministry).await {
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

    /// As [`ClientInner::session_of`], but opens none.
    pub fn open_session_of(&self, inode: InodeId) -> Option<Arc<Session>> {
        self.sessions.find(self.ministries.owner(inode)?)
    }

    /// Fetches the attributes of an inode from its owner.
    pub async fn attributes(&self, caller: &Caller, inode: InodeId) -> Result<Attributes, FsError> {
        match self.query(caller, Query::GetAttributes { inode }).await? {
            Answer::Attributes(attributes) => Ok(self.learned(attributes)),
            other => Err(unexpected("getattr", &other)),
        }
    }

    /// Caches attributes from a reply, if the inode is open here.
    pub fn learned(&self, attributes: Attributes) -> Attributes {
        if attributes.links == 0 {
            // The minister removes it without taking leases back.
            self.forget_cached(attributes.inode);
        }
        if let Some(file) = self.open_files.find(attributes.inode) {
            file.learn(&attributes);
        }
        attributes
    }

    /// Records that a change removed the last name of an inode.
    pub fn orphaned(&self, inode: InodeId) {
        self.open_files.orphaned(inode);
        self.open_files.confirm_soon();
    }

    /// Waits before a file-system call starts again.
    pub async fn wait(&self, backoff: &mut Backoff) {
        let _waiting = trace::waiting(Stage::Retry);
        metrics::counter!("ministry_client_retries_total", "reason" => "conflict").increment(1);
        tokio::time::sleep(backoff.wait(&self.rng)).await;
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
/// for times ([`crate::journal::Journal::lets_pass`]).
fn follows_all(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Settle { .. } | Operation::Rename { .. } | Operation::Link { .. }
    )
}

/// Returns whether a change can be executed twice without harm, whatever others did in between.
fn is_harmless_twice(operation: &Operation) -> bool {
    match operation {
        // The locks have ended together with the session.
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

/// Logs a reply of the wrong type: the minister runs another version of the program.
pub(crate) fn unexpected(asked: &'static str, answer: &dyn std::fmt::Debug) -> FsError {
    tracing::error!(asked, ?answer, "reply of an unexpected type; check the minister's version");
    FsError::Damaged
}
