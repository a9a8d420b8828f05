//! Leases on the locks of files: the client answers lock calls without the ministry.
//!
//! The client requests a lease after some lock calls in a row on one file. It returns the lease, with the locks that are
//! held then, if the minister recalls it, if a request has to wait, or if it is idle.
//!
//! # Invariants
//!
//! * The locks here are used only while the session cannot have expired, and never after their return has begun.
//! * The ministry rejects lock calls while the lease exists. So calls that are under way, or that arrive late, cannot make
//!   the two tables differ.
//! * The request and the return of a lease hold the mutex of the file. A lease that is unknown under this mutex was
//!   never used, and can be returned without locks.
//!
//! # Failure modes
//!
//! If this client stops, lock calls of others on the file wait until its session expires.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use ministry_namespace::LeasedLocks;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::locks::{HeldLock, LockLease};
use ministry_types::operations::{Answer, Operation, Outcome, Query};
use ministry_types::{Caller, FsError, InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::LockRequest;
use crate::calls::{ClientInner, unexpected};

/// Number of calls after which the client requests a lease. The lease itself costs two commits.
const CALLS_BEFORE_LEASE: u32 = 8;
/// Pause after a refusal or a return. It bounds the cost of leases for files that several clients lock.
const PAUSE: Duration = Duration::from_secs(1);
/// A lease is returned, and a file forgotten, if it had no call for between one and two such periods.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The files with recent lock calls.
#[derive(Debug, Default)]
pub(crate) struct LockLeases {
    is_on: bool,
    files: Mutex<BTreeMap<InodeId, Entry>>,
    /// Wakes the task that returns leases.
    due: Notify,
}

#[derive(Debug)]
struct Entry {
    file: SharedFile,
    used: Instant,
    /// Number of a lease that the minister wants back.
    recalled: Option<u64>,
    /// A task returns the lease.
    has_task: bool,
}

type SharedFile = Arc<tokio::sync::Mutex<File>>;

#[derive(Debug, Default)]
struct File {
    lease: Option<Lease>,
    /// Number of calls since the last request or return.
    calls: u32,
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Lease {
    id: LockLease,
    locks: LeasedLocks,
    /// The ministry may have the locks already.
    is_returning: bool,
}

impl File {
    fn pause(&mut self) {
        (self.calls, self.paused_until) = (0, Some(Instant::now() + PAUSE));
    }

    /// Counts a call. Returns whether to request a lease for it.
    fn wants_lease(&mut self) -> bool {
        self.calls = self.calls.saturating_add(1);
        let is_paused = self.paused_until.is_some_and(|until| Instant::now() < until);
        self.lease.is_none() && self.calls > CALLS_BEFORE_LEASE && !is_paused
    }
}

impl LockLeases {
    /// `is_on`: the client receives recalls.
    pub fn new(is_on: bool) -> LockLeases {
        LockLeases { is_on, ..LockLeases::default() }
    }

    /// Records a use of a file, and runs `work` on its entry.
    fn entry<T>(&self, inode: InodeId, work: impl FnOnce(&mut Entry) -> T) -> T {
        let (mut files, used) = (self.files.lock(), Instant::now());
        if files.is_empty() {
            self.due.notify_one();
        }
        let new = || Entry { file: Arc::default(), used, recalled: None, has_task: false };
        let entry = files.entry(inode).or_insert_with(new);
        entry.used = used;
        work(entry)
    }

    /// Records that the minister wants these leases back.
    pub fn recall(&self, leases: &[(InodeId, u64)]) {
        for (inode, number) in leases {
            self.entry(*inode, |entry| entry.recalled = entry.recalled.max(Some(*number)));
            self.due.notify_one();
        }
    }

    /// Forgets idle files without a lease. Returns the files whose lease must be returned, with the recalled number.
    fn take_due(&self) -> Vec<(InodeId, SharedFile, Option<u64>)> {
        let mut due = Vec::new();
        self.files.lock().retain(|inode, entry| {
            let is_idle = entry.used.elapsed() >= IDLE_AFTER;
            if entry.has_task || (!is_idle && entry.recalled.is_none()) {
                return true;
            }
            let unused = Arc::get_mut(&mut entry.file).map(tokio::sync::Mutex::get_mut);
            if entry.recalled.is_none() && unused.is_some_and(|file| file.lease.is_none()) {
                return false;
            }
            entry.has_task = true;
            due.push((*inode, Arc::clone(&entry.file), entry.recalled.take()));
            true
        });
        due
    }

    fn files(&self) -> Vec<(InodeId, SharedFile)> {
        self.files.lock().iter().map(|(inode, entry)| (*inode, Arc::clone(&entry.file))).collect()
    }

    fn task_ended(&self, inode: InodeId) {
        if let Some(entry) = self.files.lock().get_mut(&inode) {
            entry.has_task = false;
            if entry.recalled.is_some() {
                self.due.notify_one();
            }
        }
    }
}

/// Returns recalled and idle leases, until the client ends.
pub(crate) async fn return_leases(core: Weak<ClientInner>, leases: Arc<LockLeases>) {
    // One task for each file, because one ministry may be unreachable while others wait for their leases.
    let mut tasks = JoinSet::new();
    loop {
        while tasks.try_join_next().is_some() {}
        for (inode, file, recalled) in leases.take_due() {
            let Some(core) = core.upgrade() else { return };
            tasks.spawn(async move {
                let mut file = file.lock().await;
                if let Err(error) = core.return_lease(inode, &mut file, recalled).await {
                    tracing::debug!(%inode, %error, "a lease on locks was not returned");
                }
                core.lock_leases.task_ended(inode);
            });
        }
        let has_files = !leases.files.lock().is_empty();
        tokio::select! {
            () = leases.due.notified() => {}
            () = sleep(IDLE_AFTER), if has_files => {}
        }
    }
}

impl ClientInner {
    /// Carries out [`Operation::Lock`] or [`Operation::Unlock`], under a lease if possible. Returns as
    /// [`ClientInner::change_in`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub(super) async fn change_locks(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(SessionId, Outcome), FsError> {
        let (inode, mut met) = (operation.routing_inode(), None);
        loop {
            if let Some(done) = self.use_lease(inode, met, |locks| locks.change(&operation)).await?
            {
                return Ok(done);
            }
            match self.change_in(caller, operation.clone()).await? {
                (session, Outcome::LocksLeased(lease)) => met = number_if_of(lease, session),
                done => return Ok(done),
            }
        }
    }

    /// Returns the lock that conflicts with a request, and the session of this client. Cancel safe.
    pub(super) async fn find_conflict(
        &self,
        caller: &Caller,
        request: &LockRequest,
    ) -> Result<(SessionId, Option<HeldLock>), FsError> {
        let LockRequest { inode, owner, range, mode, .. } = *request;
        let test =
            |locks: &mut LeasedLocks| range.is_valid().then(|| locks.test(owner, range, mode));
        let query = |session| Query::TestLock { inode, session, owner, range, mode };
        let mut met = None;
        loop {
            if let Some(done) = self.use_lease(inode, met, test).await? {
                return Ok(done);
            }
            match self.query_in(caller, inode, query).await? {
                (session, Answer::Lock(held)) => return Ok((session, held)),
                (session, Answer::LocksLeased(lease)) => met = number_if_of(lease, session),
                (_, other) => return Err(unexpected("test_lock", &other)),
            }
        }
    }

    /// Returns all leases, within the time of an attempt. The minister would fence their files at the end of the session.
    pub(crate) async fn return_all_leases(&self) {
        let files = self.lock_leases.files();
        let returns = files.into_iter().map(async |(inode, file)| {
            self.return_lease(inode, &mut *file.lock().await, None).await
        });
        if !matches!(timeout(ATTEMPT_TIMEOUT, try_join_all(returns)).await, Ok(Ok(_))) {
            tracing::debug!("not all leases on locks were returned; they end with the sessions");
        }
    }

    /// Answers a call under a lease. `None`: the client has no lease now, and must ask the ministry. `met`: a lease of
    /// this client because of which the ministry has rejected the call.
    async fn use_lease<T>(
        &self,
        inode: InodeId,
        met: Option<u64>,
        call: impl FnOnce(&mut LeasedLocks) -> Option<T>,
    ) -> Result<Option<(SessionId, T)>, FsError> {
        if !self.lock_leases.is_on {
            return Ok(None);
        }
        let file = self.lock_leases.entry(inode, |entry| Arc::clone(&entry.file));
        let mut file = file.lock().await;
        if file.wants_lease() {
            file.pause();
            file.lease = self.request_lease(inode).await;
        }
        if let Some(lease) = &mut file.lease
            && !lease.is_returning
            && self.locks.leases.lasts(lease.id.session)
            && let Some(done) = call(&mut lease.locks)
        {
            metrics::counter!("ministry_client_leased_lock_calls_total").increment(1);
            return Ok(Some((lease.id.session, done)));
        }
        self.return_lease(inode, &mut file, met).await?;
        Ok(None)
    }

    async fn request_lease(&self, inode: InodeId) -> Option<Lease> {
        let number = self.locks.next_request();
        let request = Operation::LeaseLocks { inode, lease: number };
        // After an error, the call itself is sent and reports it.
        let (session, outcome) = self.change_in(&Caller::root(), request).await.ok()?;
        let Outcome::LockLeaseGranted(held) = outcome else { return None };
        let locks = LeasedLocks::new(session, &held)?;
        Some(Lease { id: LockLease { session, number }, locks, is_returning: false })
    }

    /// Returns the lease of a file. If there is none here, returns the lease `unused`, whose grant was not received.
    /// Cancel safe: the next user of the file repeats the return.
    async fn return_lease(
        &self,
        inode: InodeId,
        file: &mut File,
        unused: Option<u64>,
    ) -> Result<(), FsError> {
        // It has ended with its session. A return would only open another session.
        file.lease.take_if(|lease| !self.locks.leases.lives(lease.id.session));
        let (lease, held) = match (&mut file.lease, unused) {
            (Some(lease), _) => {
                lease.is_returning = true;
                (lease.id.number, Some(lease.locks.held()))
            }
            (None, Some(number)) => (number, None),
            (None, None) => return Ok(()),
        };
        match self.change(&Caller::root(), Operation::ReturnLocks { inode, lease, held }).await {
            // `Stale`: no ministry has the file.
            Ok(_) | Err(FsError::Stale) => file.lease = None,
            Err(error) => return Err(error),
        }
        file.pause();
        Ok(())
    }
}

/// Returns the number of a lease, if this session has it. The minister recalls leases of others.
fn number_if_of(lease: LockLease, session: SessionId) -> Option<u64> {
    (lease.session == session).then_some(lease.number)
}
