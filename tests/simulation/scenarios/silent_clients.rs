//! A new minister waits for silent clients where they may have written, and elsewhere only for their read leases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::pending;
use ministry_client::{Caching, Client, NewObject, OpenFlags};
use ministry_types::limits::READ_LEASE;
use ministry_types::{FsError, InodeId};
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, drain, start, start_with, stop, until_working};
use super::serving;
use crate::clients::{list_all, me};
use crate::network::HostId;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Time for the messages and commits of one file if three of its packets are lost, in milliseconds.
const FILE_TIME: u64 = 200;
/// Time after which a client that is not held back has long been served, in milliseconds.
const PAUSE_MAX: u64 = 1_000;
/// How long the writers are silent: less than the grace period, so that nothing may be lost.
const SILENCE: u64 = 2_500;
/// Existing directories that one client takes for itself.
const SWEPT: usize = 20;
/// Size of a file in chunks.
const CHUNKED: u64 = 8192;
const FILE: &[u8] = b"file";

/// What a client has that the log lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holding {
    NewDirectory,
    ExistingDirectory,
    KeptData,
    UnloggedWrite,
}

const HOLDINGS: [Holding; 4] =
    [Holding::NewDirectory, Holding::ExistingDirectory, Holding::KeptData, Holding::UnloggedWrite];

async fn find(client: &Client, name: &str) -> Result<InodeId, FsError> {
    Ok(client.lookup(&me(), InodeId::ROOT, name.as_bytes()).await?.inode)
}

async fn mkdir(client: &Client, parent: InodeId, name: &str) -> Result<InodeId, FsError> {
    Ok(client.create(&me(), parent, name.as_bytes(), NewObject::directory(0o755)).await?.inode)
}

impl Holding {
    /// Adds entries to a directory, or bytes to a file, and publishes their number.
    async fn grow(self, client: &Client, count: &AtomicU64, end: &Signal) -> Result<(), FsError> {
        let (mut directory, mut file) = (find(client, &format!("{self:?}")).await?, None);
        match self {
            Holding::NewDirectory => directory = mkdir(client, directory, "new").await?,
            Holding::ExistingDirectory => {}
            Holding::KeptData | Holding::UnloggedWrite => {
                let found = client.lookup(&me(), directory, FILE).await?;
                count.store(found.size, Ordering::Relaxed);
                file = Some(client.open(&me(), found.inode, OpenFlags::READ_WRITE).await?);
            }
        }
        while !end.is_set() {
            let next = count.load(Ordering::Relaxed);
            match &file {
                Some(file) => _ = client.write(file, next, Bytes::from_static(b"x")).await?,
                None => _ = mkdir(client, directory, &next.to_string()).await?,
            }
            count.store(next + 1, Ordering::Relaxed);
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    async fn count(self, client: &Client) -> Result<u64, FsError> {
        let mut directory = find(client, &format!("{self:?}")).await?;
        match self {
            Holding::NewDirectory => {
                directory = client.lookup(&me(), directory, b"new").await?.inode
            }
            Holding::ExistingDirectory => {}
            _ => return Ok(client.lookup(&me(), directory, FILE).await?.size),
        }
        Ok(u64::from(client.getattr(&me(), directory).await?.links) - 2)
    }
}

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    start(run, "creator", |client| async move {
        for holding in HOLDINGS {
            let directory = mkdir(&client, InodeId::ROOT, &format!("{holding:?}")).await?;
            let size = if holding == Holding::KeptData { CHUNKED as usize } else { 0 };
            client.put(&me(), directory, FILE, 0o644, vec![0; size].into()).await?;
        }
        for number in 0..SWEPT {
            mkdir(&client, InodeId::ROOT, &number.to_string()).await?;
        }
        Ok(client)
    });
    until_working(run, 0)
        && sweep(run).is_some_and(|sweeper| crash_beside_writers(run, sweeper))
        && hand_over_beside_reader(run)
}

/// Kills the minister, and starts its node again when another one serves.
fn fail_over(run: &mut Run) -> bool {
    let minister = serving(run).pop_first().expect("it is served");
    run.world.crash_node(minister, true);
    let has_successor = run
        .until("a successor", RECOVERS, |run| serving(run).iter().any(|other| *other != minister));
    run.world.start_node(minister);
    has_successor
}

/// A client takes many directories with few commits, by a span. The next minister replaces that by exact claims.
fn sweep(run: &mut Run) -> Option<HostId> {
    let commits = |run: &Run| run.counters.sum("ministry_minister_claim_commits_total", "");
    let (before, is_done) = (commits(run), Signal::default());
    let done = is_done.clone();
    let sweeper = start_with(run, "sweeper", Caching::Full, |client| async move {
        for number in 0..SWEPT {
            let directory = find(&client, &number.to_string()).await?;
            for name in b'a'..b'e' {
                client.put(&me(), directory, &[name], 0o644, Bytes::new()).await?;
            }
        }
        done.set();
        pending().await
    });
    let has_swept = run.until("a sweep", RECOVERS, |_| is_done.is_set());
    if commits(run) - before > 8 {
        trace::breach(format_args!("a sweep has taken {} commits", commits(run) - before));
    }
    (has_swept && fail_over(run) && run.steps(12_000)).then_some(sweeper)
}

fn crash_beside_writers(run: &mut Run, sweeper: HostId) -> bool {
    let end = Signal::default();
    let writers = HOLDINGS.map(|holding| {
        let (count, end) = (Arc::new(AtomicU64::new(0)), end.clone());
        let counted = Arc::clone(&count);
        let host = start_with(run, "writer", Caching::Full, move |client| async move {
            holding.grow(&client, &counted, &end).await.map(|()| client)
        });
        (holding, host, count)
    });
    let succession = Arc::new(OnceLock::new());
    for cache in [Caching::Read, Caching::Full] {
        let (succession, end) = (Arc::clone(&succession), end.clone());
        start_with(run, "worker", cache, move |client| work(client, cache, succession, end));
    }
    let have_begun = run.steps(450);
    stop(run, sweeper);
    writers.iter().for_each(|(_, host, _)| run.world.pause(*host, SILENCE));
    if !have_begun || !fail_over(run) {
        return false;
    }
    succession.set(trace::tick()).expect("it is set only here");
    for (holding, _, count) in writers {
        let (done, deadline) = (count.load(Ordering::Relaxed), trace::tick() + SILENCE + PAUSE_MAX);
        start_with(run, "reader", Caching::Read, move |client| async move {
            let found = holding.count(&client).await?;
            if found < done || trace::tick() > deadline {
                trace::breach(format_args!("{holding:?}: {found} of {done}, due at {deadline}"));
            }
            Ok(client)
        });
    }
    start_with(run, "visitor", Caching::Read, |client| async move {
        let began = trace::tick();
        list_all(&client, find(&client, &(SWEPT - 1).to_string()).await?).await?;
        if trace::tick() - began < SILENCE + PAUSE_MAX {
            trace::breach("a directory was served without its silent owner");
        }
        // The oracle compares this lease with those of the sweeper.
        sleep(Duration::from_millis(50)).await;
        Ok(client)
    });
    let have_worked = run.steps(PAUSE_MAX);
    end.set();
    have_worked && until_working(run, 0)
}

/// Creates and syncs files in a new directory. A journal waits for nothing, and other changes for the old read leases.
///
/// Waits count from the `succession` on, because the time that an election takes does not depend on silent clients.
async fn work(
    client: Client,
    cache: Caching,
    succession: Arc<OnceLock<u64>>,
    end: Signal,
) -> Result<Client, FsError> {
    let name = format!("{cache:?}");
    let (directory, mut longest) = (mkdir(&client, InodeId::ROOT, &name).await?, 0);
    while !end.is_set() {
        let (began, flags) = (trace::tick(), OpenFlags::READ_WRITE);
        let name = began.to_string();
        let (_, file) =
            client.create_and_open(&me(), directory, name.as_bytes(), 0o644, flags, true).await?;
        client.write(&file, 0, Bytes::from_static(b"x")).await?;
        client.fsync(&file, false).await?;
        if let Some(since) = succession.get() {
            longest = longest.max(trace::tick() - began.max(*since));
        }
        sleep(Duration::from_millis(20)).await;
    }
    trace::note(format_args!("{name}: the longest pause was {longest} ms"));
    let wait = if cache == Caching::Full { 0 } else { READ_LEASE.as_millis() as u64 };
    if longest > wait + FILE_TIME {
        trace::breach(format_args!("{name}: a file has taken {longest} ms at the successor"));
    }
    Ok(client)
}

/// A handover is faster than a read lease ends. The oracle notices a change under that lease.
fn hand_over_beside_reader(run: &mut Run) -> bool {
    let reader = start_with(run, "reader", Caching::Read, |client| async move {
        loop {
            client.getattr(&me(), InodeId::ROOT).await?;
            sleep(Duration::from_millis(10)).await;
        }
    });
    let has_successor = Signal::default();
    let successor = has_successor.clone();
    start(run, "changer", |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        successor.wait().await;
        mkdir(&client, InodeId::ROOT, "later").await.map(|_| client)
    });
    let (is_reading, minister) = (run.steps(300), serving(run).pop_first().expect("it is served"));
    for node in (0..node_count()).filter(|node| *node != minister) {
        run.world.network.cut(reader, node);
    }
    drain(run, minister, true);
    let has_changed = run
        .until("a successor", RECOVERS, |run| serving(run).iter().any(|other| *other != minister));
    has_successor.set();
    stop(run, reader);
    is_reading && has_changed && until_working(run, 0)
}
