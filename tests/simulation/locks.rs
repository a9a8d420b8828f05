//! The workload on locks: owners on all clients take one exclusive lock in turns.
//!
//! They do so in bursts, so that a client often has the lease on the locks when another one begins.
//!
//! # Invariants
//!
//! A read that succeeds proves that the lock was not lost before. So its owner has held it from the return of the request
//! to the beginning of the read. No two such periods overlap. A lock that is never released keeps the clients from ending.

use std::ops::Range;
use std::time::Duration;

use ministry_client::{Client, FileHandle, LockRequest, OpenFlags, WaitFor};
use ministry_types::FsError;
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::clients::me;
use crate::history::Shared;
use crate::trace;

/// Number of owners on each client.
pub const OWNERS: u64 = 2;
/// Number of requests in a burst.
const BURST: Range<usize> = 5..30;
/// Pause between two bursts, in milliseconds.
const PAUSE: Range<u64> = 200..3_000;

/// Takes and releases the lock until the clients are stopped.
pub async fn work(owner: u64, shared: Shared, client: Client, mut rng: SmallRng) {
    let inode = shared.with(|history| history.locked);
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
        let Ok(file) = client.open(&me(), inode, OpenFlags::READ_WRITE).await else { continue };
        for _ in 0..rng.random_range(BURST) {
            match turn(owner, &shared, &client, &file, &mut rng).await {
                Ok(()) | Err(FsError::Locked) => {}
                Err(FsError::TimedOut | FsError::LocksLost) => break,
                Err(error) => return trace::breach(format_args!("a lock was answered: {error}")),
            }
        }
        client.release_handle(&me(), &file).await;
        client.close(file).await.ok();
    }
}

async fn turn(
    number: u64,
    shared: &Shared,
    client: &Client,
    file: &FileHandle,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let owner = LockOwner { number, kind: LockKind::Posix };
    let (inode, range) = (file.inode(), LockRange::WHOLE);
    let waits = rng.random_bool(0.2);
    let wait = if waits { WaitFor::Lock { find_deadlock: true } } else { WaitFor::Nothing };
    let mode = LockMode::Exclusive;
    let request = LockRequest { inode, handle: file.id(), owner, pid: 1, range, mode, wait };
    client.lock(&me(), &request, &CancellationToken::new()).await?;
    let granted = trace::tick();
    let most = if rng.random_bool(0.05) { 300 } else { 10 };
    sleep(Duration::from_millis(rng.random_range(2..most))).await;
    let held = granted..trace::tick();
    client.read(file, 0, 1).await?;
    shared.with(|history| {
        let overlaps = |other: &&Range<u64>| other.start < held.end && held.start < other.end;
        if let Some(other) = history.lock_periods.iter().find(overlaps) {
            trace::breach(format_args!("two owners held the lock, in {other:?} and in {held:?}"));
        }
        history.lock_periods.push(held);
    });
    client.unlock(&me(), inode, owner, range).await
}

/// Waits for an exclusive `flock` on a file.
pub async fn lock_whole(client: &Client, file: &FileHandle) -> Result<(), FsError> {
    let request = LockRequest {
        inode: file.inode(),
        handle: file.id(),
        owner: LockOwner { number: 1, kind: LockKind::Flock },
        pid: 1,
        range: LockRange::WHOLE,
        mode: LockMode::Exclusive,
        wait: WaitFor::Lock { find_deadlock: false },
    };
    client.lock(&me(), &request, &CancellationToken::new()).await
}
