//! Clerks answer queries while they lag, are paused, and are added and removed.
//!
//! A clerk learns of a commit some milliseconds after the client. So a read right after a change
//! finds the old records there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use ministry_client::{Caching, Client, OpenFlags};
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::WantedClerks;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, call, create_ministries, drain, kill, minister, mkdir, operate, recover,
    start, until_working,
};
use crate::clients::{WorldClock, connect_by, me};
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const ROOT: MinistryId = MinistryId::ROOT;
/// Time in which the minister notices a change of its clerks, in milliseconds.
const NOTICES: u64 = 500;
/// Number of queries with which a step looks at who answers.
const QUERIES: u64 = 64;

/// Reads what only the minister or another client knows.
pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    create_ministries(run, 1);
    until_working(run, 0)
        && recover(run)
        && set_clerks(run, &outsiders(run))
        && clerks_answer(run, true)
        && with_clients(run, [Caching::None, Caching::None], read_after_write)
        && with_clients(run, [Caching::None, Caching::Read], read_after_write)
        && with_clients(run, [Caching::Full, Caching::None], read_journal)
        && with_clients(run, [Caching::None, Caching::None], read_access_time)
        && read_during_transaction(run)
        && read_during_reclaim(run)
}

/// Adds, dismisses and promotes clerks. Then pauses them under all workloads.
pub fn changes(run: &mut Run) -> bool {
    if !run.come_up() || !run.steps(NOTICES) || !clerks_answer(run, false) {
        return false;
    }
    let added = outsiders(run);
    if !set_clerks(run, &added) || !read_beside_paused_clerk(run) {
        return false;
    }
    run.world.crash_node(added[0], false);
    // The node may have been president.
    let are_dismissed = run.steps(4 * NOTICES) && set_clerks(run, &[]) && clerks_answer(run, false);
    run.world.start_node(added[0]);
    if !are_dismissed || !until_deleted(run, &added) || !set_clerks(run, &added) {
        return false;
    }
    // Only an added clerk can take its place.
    let leaving = minister(run, ROOT);
    drain(run, leaving, true);
    let is_replaced = until_deleted(run, &[leaving]) && clerks_answer(run, true);
    drain(run, leaving, false);
    is_replaced && work_beside_paused_clerks(run)
}

/// Returns the nodes that are no voters of the root ministry.
fn outsiders(run: &Run) -> Vec<usize> {
    let members = &run.map().ministries[&ROOT].members;
    (0..node_count()).filter(|node| !members.contains(&run.world.id(*node))).collect()
}

fn answers(run: &Run) -> u64 {
    run.counters.sum("ministry_client_clerk_queries_total", "answered")
}

/// Sets the added clerks, and runs until they have the minister's state.
fn set_clerks(run: &mut Run, nodes: &[usize]) -> bool {
    let ids: BTreeSet<_> = nodes.iter().map(|node| run.world.id(*node)).collect();
    let wanted = WantedClerks::Nodes(ids.clone());
    operate(run, |operator| async move {
        while !operator.set_clerks(ROOT, wanted.clone()).await {
            sleep(Duration::from_millis(NOTICES)).await;
        }
    });
    let follow = |run: &Run| {
        let state = |node| run.world.state(node)?.state(ROOT.0);
        run.routing().learners.get(&ROOT).into_iter().flatten().eq(&ids)
            && nodes.iter().all(|node| state(*node) == state(minister(run, ROOT)))
    };
    run.until("the added clerks follow the log", RECOVERS, follow) && run.steps(NOTICES)
}

fn until_deleted(run: &mut Run, nodes: &[usize]) -> bool {
    let are_gone = |run: &Run| nodes.iter().all(|node| !run.world.has_ministry(*node, ROOT));
    run.until("dismissed members delete their replicas", RECOVERS, are_gone)
}

/// Lets a client learn of the clerks, and connect to all of them.
async fn ask_many(client: &Client) -> Result<(), FsError> {
    let caller = me();
    client.getattr(&caller, InodeId::ROOT).await?;
    try_join_all((0..QUERIES).map(|_| client.getattr(&caller, InodeId::ROOT))).await.map(drop)
}

/// Checks that clerks answer all queries but the first, or none.
fn clerks_answer(run: &mut Run, are_used: bool) -> bool {
    // The minister records its writes only from the first validation on.
    call(run, |client| async move { ask_many(&client).await });
    run.steps(NOTICES);
    let before = answers(run);
    let has_ended = call(run, |client| async move { ask_many(&client).await }).is_some();
    let count = answers(run) - before;
    if count != QUERIES * u64::from(are_used) {
        trace::breach(format_args!("clerks have answered {count} of {QUERIES} queries"));
    }
    has_ended && !trace::is_broken()
}

/// Runs a program with a writer and a reader that knows the clerks.
fn with_clients<F>(
    run: &mut Run,
    caches: [Caching; 2],
    program: impl FnOnce(Client, Client) -> F + Send + 'static,
) -> bool
where
    F: Future<Output = Result<(), FsError>> + Send,
{
    run.client(
        "pair",
        |shared, link, security, mut rng| async move {
            let clock = Arc::new(WorldClock::default());
            let writer =
                connect_by(link.clone(), security.clone(), &mut rng, clock.clone(), caches[0])
                    .await;
            let reader = connect_by(link, security, &mut rng, clock, caches[1]).await;
            ask_many(&reader).await.expect("the cluster is at peace");
            program(writer.clone(), reader.clone()).await.expect("no call fails");
            writer.shutdown().await.ok();
            reader.shutdown().await.ok();
            shared.works(false);
        },
        RECOVERS,
    )
}

fn new_name() -> Vec<u8> {
    trace::tick().to_string().into_bytes()
}

fn byte() -> Bytes {
    Bytes::from_static(b"x")
}

async fn until_clerks_have_applied() {
    sleep(Duration::from_millis(150)).await;
}

fn check_size(found: u64, written: u64) {
    if found != written {
        trace::breach(format_args!("a stale answer: size {found} instead of {written}"));
    }
}

/// Reads a write that is unlogged, one that has just been settled, and one that all clerks have.
async fn read_after_write(writer: Client, reader: Client) -> Result<(), FsError> {
    let inode = writer.put(&me(), InodeId::ROOT, &new_name(), 0o644, Bytes::new()).await?.inode;
    let file = writer.open(&me(), inode, OpenFlags::READ_WRITE).await?;
    for size in 0..12 {
        until_clerks_have_applied().await;
        writer.write(&file, size, byte()).await?;
        match size % 3 {
            0 => until_clerks_have_applied().await,
            1 => {}
            _ => writer.fsync(&file, false).await?,
        }
        // The directory gets a lease, also when the file gets none.
        let listing = reader.list(&me(), InodeId::ROOT, 1, 100, true).await?;
        let listed = listing.entries.into_iter().find(|entry| entry.inode == inode);
        check_size(listed.and_then(|entry| entry.attributes).map_or(0, |of| of.size), size + 1);
    }
    Ok(())
}

/// Reads a write that is still in the writer's journal, by name and by number.
async fn read_journal(writer: Client, reader: Client) -> Result<(), FsError> {
    for is_by_name in [true, false] {
        let directory = mkdir(&writer, InodeId::ROOT, &trace::tick().to_string()).await?;
        let flags = OpenFlags::READ_WRITE;
        let (new, file) =
            writer.create_and_open(&me(), directory, b"f", 0o644, flags, true).await?;
        sleep(Duration::from_millis(NOTICES)).await;
        writer.write(&file, 0, byte()).await?;
        let found = match is_by_name {
            true => reader.lookup(&me(), directory, b"f").await?,
            false => reader.getattr(&me(), new.inode).await?,
        };
        check_size(found.size, 1);
    }
    Ok(())
}

async fn read_access_time(writer: Client, reader: Client) -> Result<(), FsError> {
    let name = new_name();
    let new = writer.put(&me(), InodeId::ROOT, &name, 0o644, byte()).await?;
    until_clerks_have_applied().await;
    reader.get(&me(), InodeId::ROOT, &name).await?;
    if reader.getattr(&me(), new.inode).await?.atime <= new.atime {
        trace::breach("a stale answer: a read has left the access time");
    }
    Ok(())
}

/// Looks a name up that a transaction has removed in another ministry, and not yet added in this one.
fn read_during_transaction(run: &mut Run) -> bool {
    let other = run.map().ministries.values().next_back().expect("there are two").root;
    (0..node_count()).for_each(|node| run.world.slow_disk(node, Some(40)));
    let has_ended = with_clients(run, [Caching::None; 2], move |writer, reader| async move {
        let (name, caller) = (&new_name()[..], me());
        writer.put(&caller, other, name, 0o644, byte()).await?;
        reader.lookup(&caller, other, name).await?;
        let rename =
            writer.rename(&caller, (other, name), (InodeId::ROOT, name), RenameMode::NoReplace);
        let read = async {
            while reader.lookup(&caller, other, name).await.is_ok() {}
            if let Err(error) = reader.lookup(&caller, InodeId::ROOT, name).await {
                trace::breach(format_args!("a stale answer: a moved file has no name: {error}"));
            }
        };
        tokio::join!(rename, read).0
    });
    (0..node_count()).for_each(|node| run.world.slow_disk(node, None));
    has_ended
}

/// Reads a write that only a paused client has, after the minister has failed.
fn read_during_reclaim(run: &mut Run) -> bool {
    let [is_written, has_failed] = [Signal::default(), Signal::default()];
    let (written, failed) = (is_written.clone(), has_failed.clone());
    start(run, "reader", |client| async move {
        ask_many(&client).await?;
        failed.wait().await;
        let caller = me();
        let lookups = (0..QUERIES).map(|_| client.lookup(&caller, InodeId::ROOT, b"kept"));
        try_join_all(lookups).await?.iter().for_each(|found| check_size(found.size, 1));
        Ok(client)
    });
    let writer = start(run, "writer", |client| async move {
        let flags = OpenFlags::READ_WRITE;
        let (_, file) =
            client.create_and_open(&me(), InodeId::ROOT, b"kept", 0o644, flags, true).await?;
        sleep(Duration::from_millis(NOTICES)).await;
        client.write(&file, 0, byte()).await?;
        written.set();
        until_clerks_have_applied().await;
        Ok(client)
    });
    let has_written = run.until("a write", RECOVERS, |_| is_written.is_set());
    run.world.pause(writer, 2_500);
    let has_successor = has_written && kill(run, Some(ROOT)) && run.steps(2 * NOTICES);
    has_failed.set();
    has_successor && until_working(run, 0)
}

/// A paused clerk delays a client once, and briefly.
fn read_beside_paused_clerk(run: &mut Run) -> bool {
    let is_ready = Signal::default();
    let ready = is_ready.clone();
    start(run, "reader", |client| async move {
        ask_many(&client).await?;
        ready.set();
        let (end, mut delays) = (trace::tick() + 1_000, Vec::new());
        while trace::tick() < end {
            let began = trace::tick();
            ask_many(&client).await?;
            delays.extend(Some(trace::tick() - began).filter(|time| *time > 100));
        }
        if !matches!(delays[..], [..300]) {
            trace::breach(format_args!("a paused clerk has delayed queries by {delays:?} ms"));
        }
        Ok(client)
    });
    let has_begun = run.until("the reader knows the clerks", RECOVERS, |_| is_ready.is_set());
    let presides = |node: &usize| run.world.status(*node).is_some_and(|status| status.president);
    let clerk = outsiders(run).into_iter().find(|node| !presides(node));
    run.world.pause(clerk.expect("there are two"), 1_200);
    has_begun && until_working(run, 0) && run.steps(2 * NOTICES)
}

fn work_beside_paused_clerks(run: &mut Run) -> bool {
    let (mut is_sound, before) = (run.begin_work().is_some(), answers(run));
    for (node, pause) in (0..node_count()).cycle().zip([30, 150, 400].repeat(3)) {
        if node != minister(run, ROOT) {
            run.world.pause(node, pause);
        }
        is_sound = is_sound && run.steps(pause + 200);
    }
    let count = answers(run) - before;
    if count < QUERIES {
        trace::breach(format_args!("clerks have answered only {count} queries of the workloads"));
    }
    is_sound && run.end_work()
}
