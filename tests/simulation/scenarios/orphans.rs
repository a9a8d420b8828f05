//! Removed files beside other clients, and beside placement groups that do not serve.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::{pending, try_join_all};
use ministry_client::{Caching, OpenFlags};
use ministry_types::limits::SESSION_TIMEOUT;
use ministry_types::{InodeId, MinistryId};

use super::programs::{
    RECOVERS, Signal, call, kill, recover, start, start_with, stop, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Too large to be inline.
const CONTENT: Bytes = Bytes::from_static(&[7; 5_000]);
/// Time in which a client connects and makes its first calls, in milliseconds.
const BEGINS: u64 = 300;
/// Time for two keep-alives and a purge.
const PURGED: u64 = 3_500;
/// Time in which each task of a minister looks for work.
const ROUND: u64 = 250;
const EXPIRED: &str = "ministry_minister_sessions_expired_total";
const REQUESTS: &str = "ministry_minister_cleanup_requests_total";

fn create(run: &mut Run, count: usize) -> Option<Vec<InodeId>> {
    call(run, move |client| async move {
        let client = &client;
        try_join_all((0..count).map(|number| async move {
            let name = number.to_string();
            Ok(client.put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, CONTENT).await?.inode)
        }))
        .await
    })
}

fn remove(run: &mut Run, numbers: impl Iterator<Item = usize>) -> bool {
    let names: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let removed = call(run, move |client| async move {
        let caller = me();
        try_join_all(
            names.iter().map(|name| client.unlink(&caller, InodeId::ROOT, name.as_bytes())),
        )
        .await
    });
    removed.is_some()
}

/// Runs until the running nodes have data of no other files than these.
fn until_left(run: &mut Run, limit: u64, left: &[InodeId]) -> bool {
    run.until("removed files are purged", limit, |run| {
        let running = (0..node_count()).filter(|node| run.world.is_up(*node));
        let mut objects = running.flat_map(|node| run.world.objects(node));
        run.world.tick().is_multiple_of(100) && objects.all(|object| left.contains(&object.inode))
    })
}

/// One client has the first removed file open. The minister fails when only that client has checked the queue.
pub fn queue(run: &mut Run) -> bool {
    let Some(files) = run.come_up().then(|| create(run, 8)).flatten() else { return false };
    let (held, closes, ends) = (files[0], Signal::default(), Signal::default());
    let (is_due, has_ended) = (closes.clone(), ends.clone());
    start(run, "holder", move |client| async move {
        let file = client.open(&me(), held, OpenFlags::READ).await?;
        is_due.wait().await;
        if client.read(&file, 0, CONTENT.len()).await? != CONTENT {
            trace::breach("an open file has lost its content");
        }
        client.close(file).await.ok();
        has_ended.wait().await;
        Ok(client)
    });
    let has_ended = ends.clone();
    let idle = start_with(run, "idle", Caching::Full, |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        has_ended.wait().await;
        Ok(client)
    });
    if !run.steps(BEGINS) || !remove(run, 0..files.len()) {
        return false;
    }
    run.world.pause(idle, 2_500);
    let is_kept = run.steps(2_400)
        && kill(run, Some(MinistryId::ROOT))
        && until_left(run, 2 * PURGED, &[held]);
    closes.set();
    let is_freed = is_kept && until_left(run, PURGED, &[]);
    ends.set();
    is_freed && until_working(run, 0) && recover(run)
}

/// Two members of some groups are down. The purges of these must delay neither others, nor the end of a session.
pub fn blocked_purge(run: &mut Run) -> bool {
    let Some(files) = run.come_up().then(|| create(run, 256)).flatten() else { return false };
    let members = &run.map().ministries[&MinistryId::ROOT].members;
    let down: Vec<usize> =
        (0..node_count()).filter(|node| !members.contains(&run.world.id(*node))).collect();
    let group = |number: &usize| run.map().group_of(files[*number], 0).expect("the pool exists");
    let (blocked, free): (Vec<usize>, Vec<usize>) = (0..files.len()).partition(|number| {
        let members = &run.map().pgs.get(group(number)).expect("the group exists").members;
        down.iter().all(|node| members.contains(&run.world.id(*node)))
    });
    let groups = blocked.iter().map(group).collect::<BTreeSet<_>>().len() as u64;
    assert!(groups > 0, "the two nodes share a group");
    let left: Vec<InodeId> = blocked.iter().map(|number| files[*number]).collect();
    let silent = start(run, "silent", |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        pending().await
    });
    let has_session = run.steps(BEGINS);
    down.iter().for_each(|node| run.world.crash_node(*node, true));
    let is_blocked = has_session && remove(run, blocked.into_iter()) && run.steps(2 * PURGED);
    if !is_blocked || !remove(run, free.iter().copied()) {
        return false;
    }

    // It has not checked the last files yet, so they wait for the end of its session.
    stop(run, silent);
    let failed = run.counters.sum(REQUESTS, "purge failed");
    let has_expired = |run: &Run| run.counters.one(EXPIRED).load(Ordering::Relaxed) > 0;
    let limit = SESSION_TIMEOUT.as_millis() as u64 + ROUND;
    if !run.until("the session expires", limit, has_expired)
        || !until_left(run, 4 * ROUND, &left)
        || !run.steps(ROUND)
    {
        return false;
    }
    let failed = run.counters.sum(REQUESTS, "purge failed") - failed;
    let done = run.counters.sum(REQUESTS, "purge done");
    let counts =
        format!("{done} purges of {} files; {failed} at {groups} failed groups", free.len());
    trace::note(format_args!("{counts}"));
    if done > free.len() as u64 / 2 || failed > 3 * groups {
        trace::breach(counts);
    }
    down.iter().for_each(|node| run.world.start_node(*node));
    until_left(run, RECOVERS, &[]) && recover(run)
}
