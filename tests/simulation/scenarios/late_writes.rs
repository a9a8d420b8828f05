//! The network keeps a write back until the session of its client has ended. Storage must reject it then.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, NewObject, OpenFlags};
use ministry_transport::Security;
use ministry_types::{FsError, InodeId, MinistryId};
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::{WorldClock, connect, connect_by, me};
use crate::history::Shared;
use crate::network::Link;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Timeout of one step, in milliseconds.
const STEP: u64 = 10_000;
/// More than the lifetime of a session, in milliseconds.
const EXPIRED: u64 = 6_500;
/// Size of the file, which is stored in a chunk.
const BYTES: usize = 8_192;
/// The content before, of the late write, and of the other client.
const FIRST: u8 = 1;
const LATE: u8 = 2;
const NEWER: u8 = 3;

/// What the client of the late write has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lease {
    OwnFile,
    WriteRight,
    /// The minister does not know that it writes to a file there.
    OwnDirectory,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    lease: Lease,
    /// What another client has written or read before the late write arrives.
    seen: u8,
    minister_fails: bool,
}

pub fn play(run: &mut Run) -> bool {
    let mut is_well = run.come_up();
    for minister_fails in [true, false] {
        for lease in [Lease::OwnFile, Lease::WriteRight, Lease::OwnDirectory] {
            for seen in [NEWER, FIRST] {
                is_well = is_well && Case { lease, seen, minister_fails }.play(run);
            }
        }
    }
    is_well
}

async fn fill(client: &Client, file: &FileHandle, content: u8) -> Result<(), FsError> {
    client.write(file, 0, Bytes::from(vec![content; BYTES])).await?;
    client.fsync(file, false).await
}

impl Case {
    fn play(self, run: &mut Run) -> bool {
        let shared = run.shared.clone();
        shared.works(true);
        let host = run
            .world
            .start_client("writer", |link, security, rng| self.write(shared, link, security, rng));
        if !run.until("the file is written", STEP, |run| run.shared.working() == 0) {
            return false;
        }
        (0..node_count()).for_each(|node| run.world.network.cut(host, node));
        let is_sent = run.steps(200);
        // It does not run again, so it repeats nothing.
        run.world.pause(host, u64::from(u32::MAX));
        if self.minister_fails {
            let minister = run.map().ministries[&MinistryId::ROOT].minister.expect("it is served");
            let node = run.world.number(minister).expect("a node");
            run.world.crash_node(node, true);
            run.world.start_node(node);
        }
        if !is_sent || !run.steps(EXPIRED) || !self.visit(run, self.seen == NEWER) {
            return false;
        }
        (0..node_count()).for_each(|node| run.world.network.heal(host, node));
        run.steps(500) && self.visit(run, false)
    }

    fn name(self) -> Vec<u8> {
        format!("{self:?}").into_bytes()
    }

    async fn write(self, shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
        let cache = if self.lease == Lease::WriteRight { Caching::Read } else { Caching::Full };
        let client =
            connect_by(link, security, &mut rng, Arc::new(WorldClock::default()), cache).await;
        let written = async {
            let (name, mut parent) = (self.name(), InodeId::ROOT);
            if self.lease == Lease::OwnDirectory {
                parent =
                    client.create(&me(), parent, &name, NewObject::directory(0o755)).await?.inode;
            }
            let flags = OpenFlags::READ_WRITE;
            let (_, file) =
                client.create_and_open(&me(), parent, &name, 0o644, flags, true).await?;
            // After more writes, it would request a file in its own directory too.
            for _ in 0..if self.lease == Lease::OwnDirectory { 1 } else { 10 } {
                fill(&client, &file, FIRST).await?;
            }
            shared.works(false);
            sleep(Duration::from_millis(20)).await;
            fill(&client, &file, LATE).await
        };
        let result = written.await;
        trace::breach(format_args!("{self:?}: the writes have ended: {result:?}"));
    }

    /// Lets a new client check the content of the file.
    fn visit(self, run: &mut Run, writes: bool) -> bool {
        let program = move |shared: Shared, link, security, mut rng| async move {
            let client = connect(link, security, &mut rng).await;
            match self.read(&client, writes).await {
                Ok(found) if found == vec![self.seen; BYTES] => {}
                found => {
                    let first = found.map(|found| found.first().copied());
                    trace::breach(format_args!("{self:?}: the file has {first:?}"));
                }
            }
            client.shutdown().await;
            shared.works(false);
        };
        run.client("visitor", program, STEP)
    }

    async fn read(self, client: &Client, writes: bool) -> Result<Bytes, FsError> {
        let mut inode = client.lookup(&me(), InodeId::ROOT, &self.name()).await?.inode;
        if self.lease == Lease::OwnDirectory {
            inode = client.lookup(&me(), inode, &self.name()).await?.inode;
        }
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        if writes {
            fill(client, &file, self.seen).await?;
        }
        client.read(&file, 0, BYTES).await
    }
}
