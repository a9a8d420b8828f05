//! A late write in a run with random faults.
//!
//! The *straggler* is a client that writes to a file of its own. The network keeps one of its writes back, and the client
//! never runs again. Another client, the *successor*, takes the file over, which evicts the straggler. The write arrives up
//! to a minute later.
//!
//! # Invariants
//!
//! No byte of the late write is ever read, and it does not bring a removed file back.
//!
//! # Failure modes
//!
//! A fault can break the connection that has the write. The run then starts another straggler after the faults.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, NewObject, OpenFlags};
use ministry_types::{FsError, InodeId};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::{WorldClock, connect_by, me};
use crate::locks::lock_whole;
use crate::network::HostId;
use crate::trace;
use crate::world::{World, node_count};

/// Size of the file, which is stored in a chunk.
pub const BYTES: usize = 8_192;
/// The content before the late write.
pub const FIRST: u8 = 1;
/// The content of the late write.
pub const LATE: u8 = 2;
/// The content that another client writes.
pub const NEWER: u8 = 3;
/// Longest time from the eviction to the arrival of the write, in milliseconds.
pub const DELAY_MAX: u64 = 60_000;
/// Time for the straggler to send its write, in milliseconds.
const SENDS: u64 = 50;
/// Time for storage to receive it and carry it out, in milliseconds.
const ARRIVES: u64 = 500;
/// Pause before a failed call is repeated.
const AGAIN: Duration = Duration::from_millis(100);

/// What the client of a late write has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// It has the file for itself.
    OwnFile,
    /// It may write to the file, as others may.
    WriteRight,
    /// The minister does not know that it writes to a file there.
    OwnDirectory,
}

/// What the successor does with the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Takeover {
    Write,
    Read,
    Remove,
}

/// The file of a straggler.
#[derive(Debug, Clone, Copy)]
struct Target {
    directory: InodeId,
    inode: InodeId,
}

/// Progress of a straggler. The numbers are times in milliseconds.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Preparing,
    /// The next write is the late one.
    Ready(Target),
    /// The network keeps its messages back until the successor is done. It is stopped at this time.
    Sending(Target, u64),
    Stopped,
    /// The successor has taken the file over at this time.
    Evicted(u64),
    /// The messages were released at this time.
    Released(u64),
    /// They have arrived.
    Arrived,
    /// The successor has checked the file.
    Ended,
}

type Progress = Arc<Mutex<Stage>>;

/// One straggler with its successor.
pub struct Straggler {
    host: HostId,
    stage: Progress,
    takeover: Takeover,
    /// Time from the eviction to the release of the write, in milliseconds.
    pub delay: u64,
}

impl Straggler {
    /// Starts a straggler whose write is released `delay` milliseconds after its eviction.
    pub fn start(world: &mut World, rng: &mut SmallRng, delay: u64) -> Straggler {
        let lease =
            [Lease::OwnFile, Lease::WriteRight, Lease::OwnDirectory][rng.random_range(0..3)];
        let takeover = [Takeover::Write, Takeover::Read, Takeover::Remove][rng.random_range(0..3)];
        trace::note(format_args!("a straggler starts: {lease:?}, {takeover:?}, {delay} ms late"));
        let stage = Progress::new(Mutex::new(Stage::Preparing));
        let progress = Arc::clone(&stage);
        let host = world.start_client("straggler", |link, security, mut rng| async move {
            let cache = if lease == Lease::WriteRight { Caching::Read } else { Caching::Full };
            let clock = Arc::new(WorldClock::default());
            straggle(&connect_by(link, security, &mut rng, clock, cache).await, lease, &progress)
                .await;
        });
        Straggler { host, stage, takeover, delay }
    }

    /// Takes the steps that are due.
    pub fn step(&self, world: &mut World) {
        let (now, stage) = (world.tick(), *self.stage.lock());
        let next = match stage {
            Stage::Ready(target) => {
                (0..node_count()).for_each(|node| world.network.cut(self.host, node));
                Stage::Sending(target, now + SENDS)
            }
            Stage::Sending(target, until) if now >= until => {
                // It does not run again, so it repeats nothing.
                world.freeze(self.host);
                let (takeover, progress) = (self.takeover, Arc::clone(&self.stage));
                world.start_client("successor", |link, security, mut rng| async move {
                    let clock = Arc::new(WorldClock::default());
                    let client = connect_by(link, security, &mut rng, clock, Caching::None).await;
                    succeed(&client, target, takeover, &progress).await;
                });
                Stage::Stopped
            }
            Stage::Evicted(at) if now >= at + self.delay => {
                trace::note("the messages of the straggler are released");
                world.network.look_for(self.host, &[LATE; 512]);
                (0..node_count()).for_each(|node| world.network.heal(self.host, node));
                Stage::Released(now)
            }
            Stage::Released(at) if now >= at + ARRIVES => Stage::Arrived,
            _ => return,
        };
        *self.stage.lock() = next;
    }

    /// Returns whether the successor has checked the file.
    pub fn has_ended(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Ended)
    }

    /// Returns whether the late write has reached the process that it was sent to.
    pub fn has_arrived(&self, world: &World) -> bool {
        world.network.has_found(self.host)
    }
}

/// Overwrites the whole file, and syncs it.
pub async fn fill(client: &Client, file: &FileHandle, content: u8) -> Result<(), FsError> {
    client.write(file, 0, Bytes::from(vec![content; BYTES])).await?;
    client.fsync(file, false).await
}

/// Repeats some work until it succeeds. Other workloads check which errors are permitted.
async fn insist<T, F>(what: &str, work: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, FsError>>,
{
    loop {
        match work().await {
            Ok(result) => return result,
            Err(error) => trace::note(format_args!("{what} has failed: {error}")),
        }
        sleep(AGAIN).await;
    }
}

async fn until(progress: &Progress, is_reached: fn(Stage) -> bool) {
    while !is_reached(*progress.lock()) {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn straggle(client: &Client, lease: Lease, progress: &Progress) {
    let (target, file) = insist("the straggler's file", || prepare(client, lease)).await;
    trace::note(format_args!("the straggler has {:?}", client.held_leases().on(target.inode)));
    *progress.lock() = Stage::Ready(target);
    until(progress, |stage| matches!(stage, Stage::Sending(..))).await;
    let written = fill(client, &file, LATE).await;
    trace::note(format_args!("the straggler's write has ended: {written:?}"));
    if written.is_ok() {
        trace::breach("a client that reaches no node has synced a file");
    }
    std::future::pending().await
}

/// Creates a file that nobody else can write to before the session of this client has ended.
async fn prepare(client: &Client, lease: Lease) -> Result<(Target, FileHandle), FsError> {
    let (name, new) = (format!("late-{}", trace::tick()), NewObject::directory(0o755));
    let directory = client.create(&me(), InodeId::ROOT, name.as_bytes(), new).await?.inode;
    let flags = OpenFlags::READ_WRITE;
    let (created, file) =
        client.create_and_open(&me(), directory, b"file", 0o644, flags, true).await?;
    // After more writes, it requests a file in its own directory too.
    for _ in 0..if lease == Lease::OwnFile { 10 } else { 1 } {
        fill(client, &file, FIRST).await?;
    }
    let held = client.held_leases().on(created.inode);
    if !held.is_own && !held.writes_later {
        lock_whole(client, &file).await?;
    }
    Ok((Target { directory, inode: created.inode }, file))
}

async fn succeed(client: &Client, target: Target, takeover: Takeover, progress: &Progress) {
    let Target { directory, inode } = target;
    let read = || async move {
        let file = client.open(&me(), inode, OpenFlags::READ).await?;
        let found = client.read(&file, 0, BYTES).await;
        client.close(file).await.ok();
        found
    };
    let take = || async move {
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        let taken = async {
            lock_whole(client, &file).await?;
            match takeover {
                Takeover::Write => fill(client, &file, NEWER).await,
                Takeover::Read | Takeover::Remove => client.read(&file, 0, BYTES).await.map(drop),
            }
        };
        let taken = taken.await;
        client.release_handle(&me(), &file).await;
        client.close(file).await.ok();
        taken
    };
    let remove = || async move {
        match client.unlink(&me(), directory, b"file").await {
            // An earlier attempt has removed it.
            Err(FsError::NotFound) => Ok(()),
            removed => removed,
        }
    };
    insist("the takeover", take).await;
    if takeover == Takeover::Remove {
        insist("the removal", remove).await;
    }
    trace::note(format_args!("inode {inode} is taken over"));
    *progress.lock() = Stage::Evicted(trace::tick());
    until(progress, |stage| matches!(stage, Stage::Arrived)).await;
    // The run looks for objects of removed files at its end.
    if takeover != Takeover::Remove && insist("the last read", read).await.contains(&LATE) {
        trace::breach(format_args!("a late write has changed inode {inode}"));
    }
    client.shutdown().await.ok();
    *progress.lock() = Stage::Ended;
}
