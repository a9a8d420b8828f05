//! The network keeps a write back until the session of its client has ended. Storage must reject it then.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject, OpenFlags};
use ministry_transport::Security;
use ministry_types::{FsError, InodeId, MinistryId};
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::{WorldClock, connect, connect_by, me};
use crate::history::Shared;
use crate::network::Link;
use crate::run::Run;
use crate::straggler::{BYTES, FIRST, LATE, Lease, NEWER, fill};
use crate::trace;
use crate::world::node_count;

/// Timeout of one step, in milliseconds.
const STEP: u64 = 10_000;
/// More than the lifetime of a session, in milliseconds.
const EXPIRED: u64 = 6_500;
/// Files that are tried until the master of one has no office.
const ATTEMPTS: u8 = 20;
/// Too short for the president to replace a master.
const SILENCE: u64 = 150;
/// The minister's line in the log then.
const UNREACHED: &str = "a master does not answer";
const CUT: &str = "the minister is cut from the master";

/// What happens to the minister before the session ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Minister {
    Stays,
    Fails,
    /// It is cut from the master of the file, unless that one has an office. The number is that of the attempt.
    LosesMaster(u8),
    /// No node reaches the master for [`SILENCE`], which begins so many milliseconds after the write.
    MissesMaster(u64),
}

#[derive(Debug, Clone, Copy)]
struct Case {
    lease: Lease,
    /// What another client has written or read before the late write arrives.
    seen: u8,
    minister: Minister,
}

pub fn play(run: &mut Run) -> bool {
    let mut is_well = run.come_up();
    for minister in [Minister::Fails, Minister::Stays] {
        for lease in [Lease::OwnFile, Lease::WriteRight, Lease::OwnDirectory] {
            for seen in [NEWER, FIRST] {
                is_well = is_well && Case { lease, seen, minister }.play(run);
            }
        }
    }
    for attempt in (0..ATTEMPTS).take_while(|_| !trace::has_since(0, CUT)) {
        let minister = Minister::LosesMaster(attempt);
        is_well = is_well && Case { lease: Lease::OwnDirectory, seen: NEWER, minister }.play(run);
    }
    is_well && trace::has_since(0, CUT)
}

/// The session expires at about 5 s. One of these silences covers the attempts of the minister then.
pub fn silent_master(run: &mut Run) -> bool {
    let mut is_well = run.come_up();
    for after in (0..12).map(|attempt| 4_780 + 5 * attempt) {
        let minister = Minister::MissesMaster(after);
        is_well = is_well && Case { lease: Lease::OwnDirectory, seen: NEWER, minister }.play(run);
    }
    is_well && trace::has_since(0, UNREACHED)
}

/// Returns the master of a file, unless that one has an office.
fn plain_master(run: &Run, minister: usize, inode: InodeId) -> Option<usize> {
    let pgs = &run.map().pgs;
    let group = run.map().group_of(inode, 0).and_then(|pg| pgs.get(pg)).expect("data is placed");
    let master = run.world.number(group.master).expect("a node");
    let is_plain =
        master != minister && run.world.status(master).is_some_and(|status| !status.president);
    is_plain.then_some(master).inspect(|_| trace::note(CUT))
}

/// Breaks all calls of the other nodes to one, for [`SILENCE`].
fn silence(run: &mut Run, master: usize) -> bool {
    let (others, mut is_well) = (|| (0..node_count()).filter(|node| *node != master), true);
    others().for_each(|node| run.world.network.cut(node, master));
    for _ in 0..SILENCE / 5 {
        is_well = is_well && run.steps(5);
        others().for_each(|node| run.world.network.reset(node, master));
    }
    others().for_each(|node| run.world.network.heal(node, master));
    is_well
}

impl Case {
    fn play(self, run: &mut Run) -> bool {
        let shared = run.shared.clone();
        shared.works(true);
        let inode = Arc::new(OnceLock::new());
        let host = run.world.start_client("writer", |link, security, rng| {
            self.write(shared, Arc::clone(&inode), link, security, rng)
        });
        if !run.until("the file is written", STEP, |run| run.shared.working() == 0) {
            return false;
        }
        (0..node_count()).for_each(|node| run.world.network.cut(host, node));
        let is_sent = run.steps(200);
        // It does not run again, so it repeats nothing.
        run.world.freeze(host);
        let minister = run.map().ministries[&MinistryId::ROOT].minister.expect("it is served");
        let node = run.world.number(minister).expect("a node");
        let (inode, mut left) = (*inode.get().expect("it is written"), EXPIRED);
        match self.minister {
            Minister::Stays => {}
            Minister::MissesMaster(after) => {
                let master = plain_master(run, node, inode);
                if !run.steps(after) || master.is_some_and(|master| !silence(run, master)) {
                    return false;
                }
                left = EXPIRED.saturating_sub(after);
            }
            Minister::Fails => {
                run.world.crash_node(node, true);
                run.world.start_node(node);
            }
            Minister::LosesMaster(_) => {
                if let Some(master) = plain_master(run, node, inode) {
                    run.world.network.cut(node, master);
                    run.world.network.cut(master, node);
                }
            }
        }
        if !is_sent || !run.steps(left) || !self.visit(run, self.seen == NEWER) {
            return false;
        }
        (0..node_count()).for_each(|node| run.world.network.heal(host, node));
        run.steps(500) && self.visit(run, false)
    }

    fn name(self) -> Vec<u8> {
        format!("{self:?}").into_bytes()
    }

    async fn write(
        self,
        shared: Shared,
        inode: Arc<OnceLock<InodeId>>,
        link: Link,
        security: Arc<Security>,
        mut rng: SmallRng,
    ) {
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
            let (created, file) =
                client.create_and_open(&me(), parent, &name, 0o644, flags, true).await?;
            inode.get_or_init(|| created.inode);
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
            client.shutdown().await.ok();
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
