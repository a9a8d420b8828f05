//! Each paused mount has two locks, a removed open file and an unsent rename.

use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Client, FileHandle, LockRequest, OpenFlags, RenameMode, WaitFor};
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::{FsError, InodeId, MinistryId};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::programs::{RECOVERS, kill, mkdir, recover, start_with, until_working};
use crate::clients::me;
use crate::run::Run;
use crate::trace;

const PAUSE: u64 = 10_000;

/// What another mount does meanwhile.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Rival {
    Looks,
    Locks,
    Writes,
    /// It looks, and then the minister fails.
    Failover,
}

/// Returns a request for an exclusive `flock`.
pub fn flock(file: &FileHandle) -> LockRequest {
    let (owner, range) = (LockOwner { number: file.id(), kind: LockKind::Flock }, LockRange::WHOLE);
    LockRequest {
        inode: file.inode(),
        handle: file.id(),
        owner,
        pid: 1,
        range,
        mode: LockMode::Exclusive,
        wait: WaitFor::Nothing,
    }
}

pub fn play(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    for rival in [Rival::Looks, Rival::Locks, Rival::Writes, Rival::Failover] {
        let ready = Arc::new(Mutex::new(None));
        let told = Arc::clone(&ready);
        let host =
            start_with(run, "sleeper", Caching::Full, move |client| sleeper(client, rival, told));
        run.until("the sleeper is ready", RECOVERS, |_| ready.lock().is_some()).then_some(())?;
        run.world.pause(host, PAUSE);
        let directory = (*ready.lock())?;
        start_with(run, "rival", Caching::Full, move |client| interfere(client, rival, directory));
        (run.steps(7000)
            && (rival != Rival::Failover || kill(run, Some(MinistryId::ROOT)))
            && until_working(run, 0))
        .then_some(())?;
    }
    recover(run).then_some(())
}

fn expect<T: PartialEq + std::fmt::Debug>(rival: Rival, what: &str, found: T, expected: T) {
    if found != expected {
        trace::breach(format_args!("{rival:?}: {what} gives {found:?}, not {expected:?}"));
    }
}

async fn open(client: &Client, directory: InodeId, name: &str) -> Result<FileHandle, FsError> {
    Ok(client
        .create_and_open(&me(), directory, name.as_bytes(), 0o644, OpenFlags::READ_WRITE, false)
        .await?
        .1)
}

async fn lock(client: &Client, name: &str) -> Result<FileHandle, FsError> {
    let file = open(client, InodeId::ROOT, name).await?;
    client.lock(&me(), &flock(&file), &Default::default()).await.map(|()| file)
}

async fn sleeper(
    client: Client,
    rival: Rival,
    ready: Arc<Mutex<Option<InodeId>>>,
) -> Result<Client, FsError> {
    let (wanted, unwanted) = (lock(&client, "wanted").await?, lock(&client, "unwanted").await?);
    let removed = open(&client, InodeId::ROOT, "removed").await?;
    client.write(&removed, 0, vec![7; 300_000].into()).await?;
    client.unlink(&me(), InodeId::ROOT, b"removed").await?;
    let directory = mkdir(&client, InodeId::ROOT, &format!("{rival:?}")).await?;
    open(&client, directory, "file").await?;
    client.sync_all().await?;
    let draft = open(&client, directory, "draft").await?;
    client.write(&draft, 0, vec![1; 20_000].into()).await?;
    client.rename(&me(), (directory, b"draft"), (directory, b"file"), RenameMode::Replace).await?;
    *ready.lock() = Some(directory);
    sleep(Duration::from_secs(1)).await;
    let written = client.write(&wanted, 0, "late".into()).await;
    expect(rival, "a write", written.err(), (rival == Rival::Locks).then_some(FsError::LocksLost));
    expect(
        rival,
        "a sync",
        client.sync_all().await.is_err(),
        matches!(rival, Rival::Locks | Rival::Writes),
    );
    client.write(&unwanted, 0, "late".into()).await?;
    sleep(Duration::from_secs(5)).await;
    expect(rival, "the removed file", client.read(&removed, 200_000, 1).await, Ok(vec![7].into()));
    Ok(client)
}

async fn interfere(client: Client, rival: Rival, directory: InodeId) -> Result<Client, FsError> {
    let end = sleep(Duration::from_millis(PAUSE + 3000));
    sleep(Duration::from_secs(6)).await;
    let size = async || client.lookup(&me(), directory, b"file").await.map(|found| found.size);
    expect(rival, "the file in the pause", [size().await?, size().await?], [0; 2]);
    let old = client.lookup(&me(), directory, b"file").await?.inode;
    let expected = match rival {
        Rival::Looks | Rival::Failover => 20_000,
        Rival::Writes => {
            client.write(&open(&client, directory, "file").await?, 0, "new".into()).await?
        }
        Rival::Locks => {
            client.release_handle(&me(), &lock(&client, "wanted").await?).await;
            0
        }
    };
    // The late rename must also recall the file that it replaces.
    let links = async || client.getattr(&me(), old).await.map_or(0, |found| found.links);
    while tokio::time::Instant::now() < end.deadline() {
        if size().await? == 20_000 {
            expect(rival, "the links of the replaced file", links().await, 0);
        }
        sleep(Duration::from_millis(50)).await;
    }
    expect(rival, "the file after the pause", size().await?, expected);
    expect(rival, "the other lock", lock(&client, "unwanted").await.err(), Some(FsError::Locked));
    Ok(client)
}
