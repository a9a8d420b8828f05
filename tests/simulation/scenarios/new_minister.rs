//! Changes of minister beside a client that has stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{pending, try_join_all};
use ministry_client::{Caching, Client, NewObject, OpenFlags};
use ministry_types::limits::{
    ATTEMPT_TIMEOUT, CLIENT_REQUESTS_PER_NODE_MAX, QUESTIONS_PER_SESSION,
};
use ministry_types::{FsError, InodeId, MinistryId, NodeId};
use tokio::time::sleep;

use super::programs::{
    MINISTRIES, create_ministries, drain, start, start_with, stop, until_working,
};
use super::serving;
use crate::clients::me;
use crate::run::Run;
use crate::trace;

/// Timeout of one step, in milliseconds.
const STEP: u64 = 10_000;
/// Time in which a client connects and makes its first calls, in milliseconds.
const BEGINS: u64 = 300;
/// Number of clients whose calls together are more than a node admits.
const CROWD: usize = CLIENT_REQUESTS_PER_NODE_MAX / QUESTIONS_PER_SESSION + 1;
const FILE: &[u8] = b"counter";

fn root_minister(run: &Run) -> NodeId {
    run.map().ministries[&MinistryId::ROOT].minister.expect("it is appointed")
}

/// A minister is drained, and a client stops at that moment. The minister has not failed, so no write may be lost.
pub fn planned_succession(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let acknowledged = Arc::new(AtomicU64::new(0));
    let written = Arc::clone(&acknowledged);
    let writer = start(run, "writer", |client| async move {
        let flags = OpenFlags::READ_WRITE;
        let (_, file) =
            client.create_and_open(&me(), InodeId::ROOT, FILE, 0o644, flags, true).await?;
        for number in 1..u64::MAX {
            client.write(&file, 0, Bytes::from(number.to_be_bytes().to_vec())).await?;
            written.store(number, Ordering::Relaxed);
        }
        Ok(client)
    });
    let (is_writing, minister) = (run.steps(BEGINS), root_minister(run));
    let node = run.world.number(minister).expect("a node");
    drain(run, node, true);
    if !is_writing || !run.until("an appointment", STEP, |run| root_minister(run) != minister) {
        return false;
    }
    stop(run, writer);
    let last = acknowledged.load(Ordering::Relaxed);
    if !run.until("another minister", STEP, |run| serving(run).iter().any(|other| *other != node)) {
        return false;
    }
    start(run, "reader", move |client| async move {
        let (_, content) = client.get(&me(), InodeId::ROOT, FILE).await?;
        let found = u64::from_be_bytes(content[..].try_into().expect("the file has a number"));
        if found < last {
            trace::breach(format_args!("write {last} was acknowledged; the file has {found}"));
        }
        Ok(client)
    });
    until_working(run, 0)
}

/// A new minister waits for a client that has stopped, and many requests wait for the minister. Other ministries on its
/// node must still serve.
pub fn crowded_reclaim(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    create_ministries(run, MINISTRIES);
    if !until_working(run, 0) {
        return false;
    }
    let claimed = Arc::new(AtomicU64::new(0));
    let created = Arc::clone(&claimed);
    let silent = start_with(run, "silent", Caching::Full, |client| async move {
        let own = client.create(&me(), InodeId::ROOT, b"own", NewObject::directory(0o755)).await?;
        created.store(own.inode.0, Ordering::Relaxed);
        pending().await
    });
    let is_reclaiming = Arc::new(AtomicBool::new(false));
    for number in 0..CROWD {
        start(run, &format!("crowd-{number}"), {
            let is_reclaiming = Arc::clone(&is_reclaiming);
            let claimed = Arc::clone(&claimed);
            |client| crowd(client, is_reclaiming, claimed)
        });
    }
    let have_sessions = run.steps(BEGINS);
    stop(run, silent);
    let before = run.map().ministries.clone();
    let failed = run.world.number(root_minister(run)).expect("a node");
    run.world.crash_node(failed, true);
    if !have_sessions || !run.until("another minister", STEP, |run| !serving(run).is_empty()) {
        return false;
    }
    let beside = before.values().find(|entry| entry.minister == Some(root_minister(run)));
    let beside = beside.expect("the new minister already serves a ministry").root;

    is_reclaiming.store(true, Ordering::Relaxed);
    if !run.steps(BEGINS) {
        return false;
    }
    start(run, "neighbour", move |client| async move {
        client.getattr(&me(), beside).await.map(|_| client)
    });
    // Requests leave their places after the time of an attempt.
    let limit = ATTEMPT_TIMEOUT.as_millis() as u64 / 2;
    run.until("only the crowd waits", limit, |run| run.shared.working() == CROWD)
        && until_working(run, 0)
}

/// Opens a session. Later sends as many queries as it may, about the directory of the silent client.
async fn crowd(
    client: Client,
    is_reclaiming: Arc<AtomicBool>,
    claimed: Arc<AtomicU64>,
) -> Result<Client, FsError> {
    let caller = me();
    client.getattr(&caller, InodeId::ROOT).await?;
    while !is_reclaiming.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(10)).await;
    }
    let claimed = InodeId(claimed.load(Ordering::Relaxed));
    try_join_all((0..QUESTIONS_PER_SESSION).map(|_| client.getattr(&caller, claimed))).await?;
    Ok(client)
}
