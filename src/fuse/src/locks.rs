//! Converts lock requests of the kernel to requests of the client.
//!
//! # Invariants
//!
//! The system call of the waiting thread shows whether a lock belongs to `flock` or `fcntl`
//! ([`crate::caller_thread`]). If the call is unknown, a lock of the whole file counts as one of
//! `fcntl`, as all locks do in NFS. Locks of the two kinds then exclude each other, which they do
//! not on a local file system, but they are released at the same times. A lock of a part of a file
//! always belongs to `fcntl`.
//!
//! A wait for a lock has no deadline. It ends when the lock is granted or the waiting thread gets a
//! signal. The request is then cancelled at the ministry, and the kernel gets `EINTR`. The kernel
//! restarts the call if the program wants that.

use std::time::Duration;

use fuser::FileHandle as Number;
use ministry_client::{LockRequest, WaitFor};
use ministry_types::locks::{HeldLock, LockKind, LockMode, LockOwner, LockRange};
use ministry_types::{Caller, FsError, InodeId};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::adapter::Adapter;
use crate::caller_thread::{self, LockCall};
use crate::failure::Failure;

/// How often signals are checked at the beginning of a wait, and later.
const LOOK_FOR_SIGNALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(100)];
/// Length of that beginning.
const BEGINNING: Duration = Duration::from_secs(2);

/// How long a conflicting lock may belong to a file that was just closed, until the kernel reports
/// the close.
const CLOSING: [Duration; 3] =
    [Duration::from_millis(3), Duration::from_millis(7), Duration::from_millis(15)];
/// The same for a lock test, which programs call often. The kernel has sent the close before the
/// test, but perhaps to another thread.
const CLOSING_BEFORE_QUESTION: Duration = Duration::from_millis(1);
/// How long the release of locks may be under way after a close on this mount, also through a failover.
const CLOSED_LATELY: Duration = Duration::from_secs(10);

/// A lock request of the kernel.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) caller: Caller,
    /// The thread that waits for the reply.
    pub(crate) thread: u32,
    pub(crate) inode: InodeId,
    pub(crate) handle: Number,
    /// The kernel's number of the open file or process that owns the lock.
    pub(crate) owner: u64,
    pub(crate) range: LockRange,
    /// `F_RDLCK`, `F_WRLCK`, `F_UNLCK`.
    pub(crate) word: i32,
    pub(crate) pid: u32,
    /// Whether it waits if another lock conflicts.
    pub(crate) sleeps: bool,
}

/// Returns the kernel's constant for a mode.
pub(crate) fn word_of(mode: LockMode) -> i32 {
    match mode {
        LockMode::Shared => libc::F_RDLCK,
        LockMode::Exclusive => libc::F_WRLCK,
    }
}

fn mode_of(word: i32) -> Result<Option<LockMode>, Failure> {
    match word {
        libc::F_RDLCK => Ok(Some(LockMode::Shared)),
        libc::F_WRLCK => Ok(Some(LockMode::Exclusive)),
        libc::F_UNLCK => Ok(None),
        _ => Err(FsError::Invalid.into()),
    }
}

impl Asked {
    /// Returns the system call of the request. For a part of a file, it only decides whether
    /// deadlocks are detected.
    async fn call(&self) -> Option<LockCall> {
        if self.range != LockRange::WHOLE && !self.sleeps {
            return Some(LockCall::Process);
        }
        let thread = self.thread;
        // Blocks until the thread sleeps in its call.
        spawn_blocking(move || caller_thread::lock_call(thread)).await.ok().flatten()
    }

    fn owner(&self, call: Option<LockCall>) -> LockOwner {
        let whole = self.range == LockRange::WHOLE;
        let kind = match call {
            Some(LockCall::Flock) if whole => LockKind::Flock,
            _ => LockKind::Posix,
        };
        LockOwner { number: self.owner, kind }
    }

    /// Creates a request through the open file with this [id](ministry_client::FileHandle::id).
    fn request(&self, handle: u64, owner: LockOwner, mode: LockMode, wait: WaitFor) -> LockRequest {
        LockRequest {
            inode: self.inode,
            handle,
            owner,
            pid: self.pid,
            range: self.range,
            mode,
            wait,
        }
    }
}

impl Adapter {
    /// Acquires, changes or releases locks.
    pub(crate) async fn set_lock(&self, asked: Asked) -> Result<(), Failure> {
        let mode = mode_of(asked.word)?;
        let call = asked.call().await;
        let Some(mode) = mode else { return self.unlock(&asked, call).await };
        let wait = match (asked.sleeps, call) {
            (false, _) => WaitFor::Nothing,
            (true, Some(LockCall::Process)) => WaitFor::Lock { find_deadlock: true },
            (true, _) => WaitFor::Lock { find_deadlock: false },
        };
        let handle = self.files.get(asked.handle)?.file.id();
        let request = asked.request(handle, asked.owner(call), mode, wait);
        if wait == WaitFor::Nothing {
            return self.try_lock(&asked.caller, &request).await;
        }
        let interrupted = CancellationToken::new();
        let lock = self.client.lock(&asked.caller, &request, &interrupted);
        tokio::pin!(lock);
        tokio::select! {
            biased;
            result = &mut lock => return Ok(result?),
            () = signalled(asked.thread) => interrupted.cancel(),
        }
        Ok(lock.await?)
    }

    /// Acquires a lock without waiting for its holder. The holder may just have closed the file,
    /// and the kernel reports the last close only after `close` has returned. So this retries for a
    /// moment.
    async fn try_lock(&self, caller: &Caller, request: &LockRequest) -> Result<(), Failure> {
        let never = CancellationToken::new();
        let mut result = self.client.lock(caller, request, &never).await;
        for moment in CLOSING.map(Some).into_iter().chain([None]) {
            if result != Err(FsError::Locked) {
                break;
            }
            // Unlike a request, a test needs no commit.
            match (self.client.test_lock(caller, request).await?, moment) {
                (None, _) => result = self.client.lock(caller, request, &never).await,
                (Some(held), Some(moment)) if self.may_be_closed(request, &held) => {
                    self.closes_are_done(request.inode, moment).await;
                }
                (Some(_), _) => break,
            }
        }
        Ok(result?)
    }

    /// Returns whether the file of a conflicting lock may be closed already. SQLite holds a shared lock during each pause,
    /// for which the writer waits. So a holder on this mount, which has a process id, causes none without a recent close.
    fn may_be_closed(&self, request: &LockRequest, held: &HeldLock) -> bool {
        let has_closed =
            self.closed_with_locks.lock().is_some_and(|at| at.elapsed() < CLOSED_LATELY);
        request.owner.kind != LockKind::Posix || held.pid == 0 || has_closed
    }

    /// Waits until the locks of all files that were closed before are released.
    async fn closes_are_done(&self, inode: InodeId, until_heard: Duration) {
        sleep(until_heard).await;
        self.client.locks_given_back(inode).await;
    }

    async fn unlock(&self, asked: &Asked, call: Option<LockCall>) -> Result<(), Failure> {
        let Asked { caller, inode, range, .. } = asked;
        let owner = asked.owner(call);
        self.client.unlock(caller, *inode, owner, *range).await?;
        if call.is_none() && *range == LockRange::WHOLE {
            // It may be of either kind: the call was unknown at the lock, or is unknown now.
            let other = LockOwner { kind: LockKind::Flock, ..owner };
            self.client.unlock(caller, *inode, other, *range).await?;
        }
        Ok(())
    }

    /// Returns the lock that conflicts with a request. `flock` has no such call.
    pub(crate) async fn test_lock(&self, asked: Asked) -> Result<Option<HeldLock>, Failure> {
        let mode = mode_of(asked.word)?.ok_or(FsError::Invalid)?;
        let owner = LockOwner { number: asked.owner, kind: LockKind::Posix };
        let handle = self.files.get(asked.handle)?.file.id();
        let request = asked.request(handle, owner, mode, WaitFor::Nothing);
        let held = self.client.test_lock(&asked.caller, &request).await?;
        // Locks of this mount have a process id. Only for these can a close be in progress.
        if held.as_ref().is_none_or(|held| held.pid == 0) {
            return Ok(held);
        }
        self.closes_are_done(asked.inode, CLOSING_BEFORE_QUESTION).await;
        Ok(self.client.test_lock(&asked.caller, &request).await?)
    }
}

/// Waits until a thread that waits for our reply gets a signal. Cancel-safe.
async fn signalled(thread: u32) {
    let began = Instant::now();
    loop {
        let [soon, later] = LOOK_FOR_SIGNALS;
        sleep(if began.elapsed() < BEGINNING { soon } else { later }).await;
        if caller_thread::is_signalled(thread) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(range: LockRange) -> Asked {
        Asked {
            caller: Caller::root(),
            thread: 0,
            inode: InodeId(5),
            handle: Number(1),
            owner: 99,
            range,
            word: libc::F_WRLCK,
            pid: 7,
            sleeps: true,
        }
    }

    #[test]
    fn only_a_lock_of_the_whole_file_that_flock_asked_for_is_of_flock() {
        let whole = asked(LockRange::WHOLE);
        assert_eq!(whole.owner(Some(LockCall::Flock)).kind, LockKind::Flock);
        assert_eq!(whole.owner(Some(LockCall::OpenFile)).kind, LockKind::Posix);
        assert_eq!(whole.owner(None).kind, LockKind::Posix, "as NFS does");
        let part = asked(LockRange { first: 0, last: 9 });
        assert_eq!(part.owner(Some(LockCall::Flock)).kind, LockKind::Posix);
    }

    #[test]
    fn the_words_of_the_kernel_are_translated_both_ways() {
        for mode in [LockMode::Shared, LockMode::Exclusive] {
            assert_eq!(mode_of(word_of(mode)), Ok(Some(mode)));
        }
        assert_eq!(mode_of(libc::F_UNLCK), Ok(None));
        assert!(mode_of(77).is_err());
    }
}
