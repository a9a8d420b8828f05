//! Sessions of this client, one with each ministry that it uses.
//!
//! The first call to a ministry opens the session. Each session has one task, its *keeper*. The
//! keeper renews the session, and reports which removed files are not open here when the minister
//! asks. The replay slots belong to the session ([`crate::slots`]).
//!
//! # Invariants
//!
//! A session id is used for one session only. If a minister no longer knows the session, all its
//! state is gone. The next call opens a new session with a new id, and the outcome of unfinished
//! changes stays unknown.

mod journal_sender;
mod keeper;
mod recalls;
mod reclaim;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use ministry_types::limits::{ATTEMPT_TIMEOUT, OPERATION_TIMEOUT, SETTLE_INTERVAL};
use ministry_types::operations::Operation;
use ministry_types::{FsError, InodeId, MinistryId, SessionId, mutant};
use ministry_wire::minister::{OwnRequest, Ownership, ReignId, WriteRightsRequest};
use parking_lot::Mutex;
use rand::RngCore;
use rand::rngs::SmallRng;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::client::Caching;
use crate::data_cache::DataCache;
use crate::file_data::FileData;
use crate::journal::{Journal, Wanted};
use crate::locks::{LockBook, LockLeases};
use crate::open_files::OpenTable;
use crate::record_cache::RecordCache;
use crate::retry::{Attempt, Backoff, Refused};
use crate::routing::Ministries;
use crate::session_lease::SessionLeases;
use crate::slots::Slots;
use crate::unlogged::UnloggedWrites;
use crate::write_behind::WriteBehind;
use crate::write_rights::{RightsRequest, WriteRights};

/// How long a confirmation waits, so that others can join it.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(50);

/// A session with one ministry.
#[derive(Debug)]
pub(crate) struct Session {
    pub ministry: MinistryId,
    pub id: SessionId,
    pub slots: Arc<Slots>,
    pub cache: RecordCache,
    /// Changes in this client's own directories.
    pub journal: Arc<Journal>,
    /// Files whose data this client may change at storage.
    pub write_rights: WriteRights,
    /// The keeper, the task that receives recalls, and the one that sends the journal.
    opened: OnceCell<[AbortOnDropHandle<()>; 3]>,
    /// Held during a reclaim, so that there is one at a time.
    reclaiming: tokio::sync::Mutex<()>,
    /// The reign that counts this session as late, and so gives it nothing for itself.
    late_in: Mutex<Option<ReignId>>,
}

impl Session {
    /// Returns the value for [`KeepAliveRequest::caught_up`].
    ///
    /// [`KeepAliveRequest::caught_up`]: ministry_wire::minister::KeepAliveRequest::caught_up
    fn caught_up(&self) -> Option<ReignId> {
        let late_in = *self.late_in.lock();
        late_in.filter(|_| self.journal.is_empty())
    }

    /// Records that a keep-alive with this result of [`Session::caught_up`] was answered.
    fn told_caught_up(&self, caught_up: Option<ReignId>, answered_by: ReignId) {
        self.late_in.lock().take_if(|reign| caught_up == Some(*reign) && *reign == answered_by);
    }

    /// Allows to cache the data of a file, if this client has a lease on it and nobody else changes the data.
    /// Returns whether it may be cached.
    pub fn allow_data(&self, inode: InodeId) -> bool {
        self.journal.allow_data(inode, &self.cache) || self.cache.allow_data(inode)
    }

    /// Gives inodes back to the minister, with their directories and all files in these. Returns when the
    /// minister has all changes and knows which of these files are being written. Fails if the session has ended.
    pub async fn give_back(
        &self,
        ministries: &Ministries,
        inodes: &[InodeId],
    ) -> Result<(), Refused> {
        self.journal.give_back(inodes, &self.cache).await;
        let undeclared = self.write_rights.undeclared();
        let mut backoff = Backoff::new();
        while !undeclared.is_empty() {
            let asked =
                self.request_write_rights(ministries, undeclared.clone(), false, &mut backoff);
            match asked.await {
                Ok(Some(_)) => break,
                Ok(None) => tokio::time::sleep(CONFIRMATION_DELAY).await,
                Err(refused) if ministries.is_end(self.ministry, refused) => return Err(refused),
                // The keeper tells a new minister what it needs.
                Err(refused) => ministries.after_refusal(refused, &mut backoff).await,
            }
        }
        Ok(())
    }

    /// Requests existing directories or files for this client, if that lets it make a change itself. Returns whether the
    /// caller should try that again. `asked`: the inodes that were requested or given back for this change.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn request_own(
        &self,
        ministries: &Ministries,
        operation: &Operation,
        asked: &mut BTreeSet<InodeId>,
    ) -> bool {
        let writing = match operation {
            // If the minister had to recall such a file, the recall and the request for the right would wait for each other.
            Operation::Unlink { .. } | Operation::Rename { .. } => self.write_rights.undeclared(),
            Operation::Create { .. }
            | Operation::Put { .. }
            | Operation::RemoveDirectory { .. } => Vec::new(),
            _ => return false,
        };
        let may_request = |inode| !asked.contains(&inode) && !writing.contains(&inode);
        let requested = match self.journal.wanted(operation, &self.cache, may_request) {
            Wanted::Nothing => return false,
            Wanted::Wait => {
                self.journal.progress().await;
                return true;
            }
            Wanted::Request(requested) => requested,
        };
        asked.extend(&requested.inodes);
        let (ministry, session) = (self.ministry, self.id);
        let (inodes, entries_max) = (requested.inodes.clone(), requested.entries_max);
        let request = OwnRequest { ministry, session, inodes, entries_max };
        let attempt = ministries
            .attempt(ministry, |client, context| async move { client.own(context, request).await });
        // Without a reply, the change goes to the minister.
        if let Attempt::Done(reply) = attempt.await {
            requested.answered(reply, &self.cache);
        }
        true
    }

    /// Requests the right to change the data of files at storage. Returns when no other client caches it.
    /// `alone`: the client also wants them for itself. `None`: the request must be repeated.
    pub async fn request_write_rights(
        &self,
        ministries: &Ministries,
        inodes: Vec<InodeId>,
        alone: bool,
        backoff: &mut Backoff,
    ) -> Result<Option<Ownership>, Refused> {
        self.ask_for_rights(ministries, self.write_rights.request(inodes), alone, backoff).await
    }

    /// As [`Session::request_write_rights`], for a request that has begun.
    pub async fn ask_for_rights(
        &self,
        ministries: &Ministries,
        asked: RightsRequest<'_>,
        alone: bool,
        backoff: &mut Backoff,
    ) -> Result<Option<Ownership>, Refused> {
        let (ministry, session) = (self.ministry, self.id);
        let (number, inodes, regions) = (asked.number, asked.inodes.clone(), asked.regions.clone());
        let request = WriteRightsRequest { ministry, session, number, inodes, alone, regions };
        let attempt = ministries.attempt(ministry, |client, context| async move {
            client.write_rights(context, request).await
        });
        match attempt.await {
            Attempt::Done(reply) => Ok(asked.answered(&reply).then_some(reply.ownership)),
            Attempt::Unknown(doubt) => {
                ministries.after_doubt(doubt, backoff).await;
                Ok(None)
            }
            Attempt::NotDone(refused) => Err(refused),
        }
    }
}

/// What all sessions of a client keep together.
pub(crate) struct Caches {
    pub caching: Caching,
    pub data_cache: Arc<DataCache>,
    pub behind: Arc<WriteBehind>,
    pub lock_leases: Arc<LockLeases>,
}

/// All sessions of this client.
pub(crate) struct Sessions {
    this: Weak<Sessions>,
    /// Cancelled when the client shuts down.
    closed: CancellationToken,
    ministries: Arc<Ministries>,
    data: Arc<dyn FileData>,
    open_files: Arc<OpenTable>,
    locks: Arc<LockBook>,
    leases: Arc<SessionLeases>,
    table: Mutex<BTreeMap<MinistryId, Arc<Session>>>,
    rng: Arc<Mutex<SmallRng>>,
    caching: Caching,
    data_cache: Arc<DataCache>,
    behind: Arc<WriteBehind>,
    lock_leases: Arc<LockLeases>,
    /// Ministries whose last journal was lost. The next `fsync` of a directory reports it.
    losses: Mutex<BTreeSet<MinistryId>>,
    /// How many journals were lost.
    journal_losses: AtomicU64,
    /// Directories with changes that were lost. The next change in each of them reports it.
    incomplete: Mutex<BTreeSet<InodeId>>,
    /// Writes that ministers have not logged yet.
    pub unlogged: UnloggedWrites,
}

impl Sessions {
    pub fn new(
        ministries: Arc<Ministries>,
        data: Arc<dyn FileData>,
        open_files: Arc<OpenTable>,
        locks: Arc<LockBook>,
        leases: Arc<SessionLeases>,
        rng: Arc<Mutex<SmallRng>>,
        caches: Caches,
    ) -> Arc<Sessions> {
        let Caches { caching, data_cache, behind, lock_leases } = caches;
        let (unlogged, table) = (UnloggedWrites::default(), Mutex::default());
        Arc::new_cyclic(|this| Sessions {
            this: this.clone(),
            closed: CancellationToken::new(),
            ministries,
            data,
            open_files,
            locks,
            leases,
            table,
            rng,
            caching,
            data_cache,
            behind,
            lock_leases,
            losses: Mutex::default(),
            journal_losses: AtomicU64::new(0),
            incomplete: Mutex::default(),
            unlogged,
        })
    }

    /// Returns the session with a ministry, if there is one.
    pub fn find(&self, ministry: MinistryId) -> Option<Arc<Session>> {
        self.table.lock().get(&ministry).cloned()
    }

    /// Extends the lease on a session after a renewal that was sent at `sent`.
    fn renewed(&self, session: &Session, sent: Duration, lives_for: Duration) {
        if !self.is_reliable(session) {
            // Others may have changed everything meanwhile.
            session.cache.begin_anew();
            session.journal.doubt();
        }
        self.leases.renewed(session.id, sent, lives_for);
    }

    /// Returns whether the minister cannot have ended the session or its leases yet.
    pub fn is_reliable(&self, session: &Session) -> bool {
        self.leases.lasts(session.id)
    }

    /// Returns the sessions for which [`Sessions::is_reliable`] holds.
    pub fn reliable(&self) -> Vec<Arc<Session>> {
        self.table.lock().values().filter(|session| self.is_reliable(session)).cloned().collect()
    }

    /// Does some work while the lease on a session is valid. Checks that before each poll, because the process
    /// may have been stopped in between. `None`: the lease has expired, and the work was dropped.
    pub async fn while_reliable<F: Future>(&self, session: &Session, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        let going_on = poll_fn(|context| match self.is_reliable(session) {
            true => work.as_mut().poll(context).map(Some),
            false => Poll::Ready(None),
        });
        going_on.await
    }

    /// Returns the session with a ministry, and opens it if necessary. Retries until it succeeds.
    /// Returns `None` if the ministry no longer exists: the map then shows who owns its inodes.
    ///
    /// # Cancel safety
    ///
    /// Safe: the next caller continues to open the session.
    pub async fn get(self: &Arc<Sessions>, ministry: MinistryId) -> Option<Arc<Session>> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.find_or_draw(ministry);
            let opened = session.opened.get_or_try_init(|| self.open(&session, &mut backoff)).await;
            match opened {
                Ok(_) => return Some(session),
                Err(refused) => {
                    self.lost(&session);
                    self.ministries.after_refusal(refused, &mut backoff).await;
                    if refused != Refused::UnknownSession {
                        return None;
                    }
                }
            }
        }
    }

    /// Removes a session that the minister no longer knows.
    pub fn lost(&self, session: &Arc<Session>) {
        let mut table = self.table.lock();
        let current = table.get(&session.ministry);
        if current.is_some_and(|current| Arc::ptr_eq(current, session)) {
            // Before another session can allow to use its data.
            session.cache.end_reign();
            table.remove(&session.ministry);
            self.locks.session_ended(session.id);
            self.lose_journal(session, "the session has ended");
            metrics::counter!("ministry_client_sessions_lost_total").increment(1);
            tracing::warn!(ministry = %session.ministry, session = %session.id,
                "the session has ended; a new one will be opened");
            self.replace_for_open_files(session.ministry);
        }
    }

    /// Opens a session in the background if files of a ministry are open. Only a session keeps them after their removal.
    fn replace_for_open_files(&self, ministry: MinistryId) {
        let map = self.ministries.maps.newest();
        let open = self.open_files.reported(|inode| map.ownership.owner(*inode) == Some(ministry));
        if mutant!("idle-client-stays-without-a-session") {
            return;
        }
        if let Some(sessions) = self.this.upgrade().filter(|_| !open.is_empty()) {
            // If this fails, the next call on such a file tries again.
            tokio::spawn(async move {
                let open = timeout(OPERATION_TIMEOUT, sessions.get(ministry));
                sessions.closed.run_until_cancelled(open).await;
            });
        }
    }

    /// Drops the changes of a journal that the minister has not logged, and reports them as lost.
    fn lose_journal(&self, session: &Session, reason: &str) {
        // Nothing was written to these files.
        let names = session.journal.names();
        let (count, mut inodes) = {
            // Locked before: an `fsync` that finds nothing to send must see the loss.
            let mut losses = self.losses.lock();
            let directories = session.journal.directories();
            let (count, inodes) = session.journal.lose(&session.cache, &self.journal_losses);
            if count == 0 {
                return;
            }
            losses.insert(session.ministry);
            self.incomplete.lock().extend(directories);
            (count, inodes)
        };
        metrics::counter!("ministry_client_journal_lost_total").increment(count as u64);
        tracing::error!(ministry = %session.ministry, count, reason,
            "the last changes in own directories of this client are lost");
        self.open_files.restored(&inodes);
        inodes.retain(|inode| names.binary_search(inode).is_err());
        for file in inodes.into_iter().filter_map(|inode| self.open_files.find(inode)) {
            file.writes_lost(FsError::Damaged);
        }
    }

    /// Returns whether this client makes changes that it sends later.
    pub fn writes_behind(&self) -> bool {
        self.caching == Caching::Full
    }

    /// Returns how many journals were lost. A call that began before must not build on their changes.
    pub fn journal_losses(&self) -> u64 {
        self.journal_losses.load(Ordering::Acquire)
    }

    /// Returns whether changes in a directory were lost since the last call. Else a program that creates many files there
    /// would not notice that some are missing.
    pub fn take_incomplete(&self, directory: InodeId) -> bool {
        self.journal_losses() > 0 && self.incomplete.lock().remove(&directory)
    }

    /// Returns whether changes in own directories of a ministry were lost since the last call.
    pub fn take_loss(&self, ministry: MinistryId) -> bool {
        self.losses.lock().remove(&ministry)
    }

    /// Waits until all writes of this client are logged, at most [`OPERATION_TIMEOUT`].
    pub async fn settle_all(self: &Arc<Sessions>) {
        let settle = async {
            let sessions: Vec<_> = self.table.lock().values().cloned().collect();
            for session in sessions {
                session.journal.flush().await;
            }
            for ministry in self.unlogged.ministries() {
                // Under a new session if the old one has ended.
                while let Some(session) = self.get(ministry).await {
                    self.refresh(&session).await;
                    if self.unlogged.is_empty(ministry) {
                        break;
                    }
                    tokio::time::sleep(SETTLE_INTERVAL / 2).await;
                }
            }
        };
        if timeout(OPERATION_TIMEOUT, settle).await.is_err() {
            tracing::warn!("shutdown timed out before the ministers had logged all writes");
        }
    }

    /// Closes all sessions, so that no server waits for this client.
    pub async fn close_all(&self) {
        self.closed.cancel();
        let sessions = std::mem::take(&mut *self.table.lock());
        let closing = sessions.into_values().map(|session| async move {
            let (ministry, id) = (session.ministry, session.id);
            self.locks.session_ended(id);
            let call = self.ministries.attempt(ministry, |client, context| async move {
                client.close_session(context, ministry, id).await
            });
            match timeout(ATTEMPT_TIMEOUT, call).await {
                Ok(Attempt::Done(())) => {}
                // It expires when the minister receives no more keep-alives.
                _ => tracing::debug!(%ministry, "session not closed; it will expire"),
            }
        });
        futures::future::join_all(closing).await;
    }

    fn find_or_draw(&self, ministry: MinistryId) -> Arc<Session> {
        let mut table = self.table.lock();
        let session = table.entry(ministry).or_insert_with(|| {
            let mut id = SessionId::default();
            self.rng.lock().fill_bytes(&mut id.0);
            Arc::new(Session {
                ministry,
                id,
                slots: Slots::new(),
                cache: RecordCache::new(
                    ministry,
                    self.caching != Caching::None,
                    Arc::clone(&self.data_cache),
                ),
                journal: Arc::new(Journal::new(ministry, id, self.caching == Caching::Full)),
                write_rights: WriteRights::default(),
                opened: OnceCell::new(),
                reclaiming: tokio::sync::Mutex::default(),
                late_in: Mutex::default(),
            })
        });
        Arc::clone(session)
    }

    async fn open(
        self: &Arc<Sessions>,
        session: &Arc<Session>,
        backoff: &mut Backoff,
    ) -> Result<[AbortOnDropHandle<()>; 3], Refused> {
        let (ministry, id) = (session.ministry, session.id);
        if !self.find(ministry).is_some_and(|present| Arc::ptr_eq(&present, session)) {
            // It has ended while this caller waited for another one that was opening it.
            return Err(Refused::UnknownSession);
        }
        loop {
            let sent = self.leases.now();
            let attempt = self.ministries.attempt(ministry, |client, context| async move {
                client.open_session(context, ministry, id).await
            });
            match attempt.await {
                Attempt::Done(reply) => {
                    tracing::debug!(%ministry, session = %id, "session opened");
                    self.leases.opened(id, sent, reply.lives_for);
                    let keeper = keeper::Keeper {
                        ministry,
                        sessions: Arc::downgrade(self),
                        session: Arc::downgrade(session),
                        ministries: Arc::clone(&self.ministries),
                        open_files: Arc::clone(&self.open_files),
                        leases: Arc::clone(&self.leases),
                        behind: Arc::clone(&self.behind),
                    };
                    keeper.heard(&reply);
                    if !self.unlogged.begin_session(ministry, id, reply.reign) {
                        // Writes of an ended session. The minister may not have received them, and
                        // must not answer other requests before it has.
                        self.reclaim_for_certain(session, reply.reign, backoff).await?;
                    } else {
                        session.cache.begin_reign(reply.reign);
                        session.write_rights.begin_reign(reply.reign);
                    }
                    let recalls = recalls::receive_recalls(
                        Arc::downgrade(self),
                        Arc::downgrade(session),
                        Arc::clone(&self.behind),
                        Arc::clone(&self.lock_leases),
                        Arc::clone(&self.ministries),
                    );
                    let journal = journal_sender::JournalSender {
                        sessions: Arc::downgrade(self),
                        session: Arc::downgrade(session),
                        journal: Arc::clone(&session.journal),
                        ministries: Arc::clone(&self.ministries),
                        data: Arc::clone(&self.data),
                    };
                    let (recalls, journal) = (tokio::spawn(recalls), tokio::spawn(journal.run()));
                    let tasks = [tokio::spawn(keeper.run()), recalls, journal];
                    return Ok(tasks.map(AbortOnDropHandle::new));
                }
                Attempt::NotDone(refused) if self.ministries.is_end(ministry, refused) => {
                    return Err(refused);
                }
                Attempt::NotDone(refused) => {
                    if let Refused::ReclaimFirst(reign) = refused {
                        // An earlier minister has opened it, and its reply was lost.
                        self.reclaim_if_due(session, reign).await;
                    }
                    self.ministries.after_refusal(refused, backoff).await;
                }
                Attempt::Unknown(doubt) => self.ministries.after_doubt(doubt, backoff).await,
            }
        }
    }
}
