//! Conditional changes and ephemeral files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, ConditionalError, EphemeralFile, LeaseClock, OpenFlags};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, kill, mkdir, recover, start, start_with,
    stop, until_migrated, until_working,
};
use super::upheaval;
use crate::clients::{WorldClock, list_all, me};
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const ROOT: InodeId = InodeId::ROOT;
const PAUSE: Duration = Duration::from_millis(40);
/// After this time, a client has closed a session that it does not need.
const UNUSED: u64 = 16_000;

fn require(holds: bool, what: &str) {
    if !holds {
        trace::breach(format_args!("{what}"));
    }
}

fn now() -> Duration {
    WorldClock::default().now()
}

/// Returns a directory with a counter, and one in it for ephemeral files.
fn prepare(run: &mut Run) -> Option<(InodeId, InodeId)> {
    run.come_up().then_some(())?;
    call(run, |client| async move {
        let top = mkdir(&client, ROOT, "top").await?;
        let locks = mkdir(&client, top, "locks").await?;
        client.set_ephemeral(&me(), locks, true).await?;
        client.put(&me(), top, b"counter", 0o644, "0".into()).await?;
        Ok((top, locks))
    })
}

async fn hold(client: &Client, locks: InodeId, name: &str) -> Result<EphemeralFile, FsError> {
    client.create_ephemeral(&me(), locks, name.as_bytes(), 0o644, Bytes::new()).await
}

async fn read_counter(client: &Client, top: InodeId) -> Result<u64, FsError> {
    let (_, text) = client.get(&me(), top, b"counter").await?;
    String::from_utf8_lossy(&text).parse().map_err(|_| FsError::Invalid)
}

/// Writes in place, or else a new file in the directory `through`. Returns the new value.
async fn increment(
    client: &Client,
    top: InodeId,
    through: Option<InodeId>,
) -> Result<u64, ConditionalError> {
    let version = client.version(&me(), client.lookup(&me(), top, b"counter").await?.inode).await?;
    let value = read_counter(client, top).await? + 1;
    let text = Bytes::from(value.to_string());
    if let Some(directory) = through {
        client.put(&me(), directory, b"next", 0o644, text).await?;
        client.replace_if(&me(), (directory, b"next"), (top, b"counter"), version).await?;
    } else {
        client.write_if(&me(), version, text).await?;
    }
    Ok(value)
}

/// The leaders so far.
#[derive(Default)]
struct Terms {
    tokens: Vec<u64>,
    is_led: bool,
}

async fn stand_for_election(
    client: &Client,
    locks: InodeId,
    terms: &Mutex<Terms>,
) -> Result<(), FsError> {
    let file = match hold(client, locks, "leader").await {
        Err(FsError::Exists) => return Ok(()),
        other => other?,
    };
    require(!std::mem::replace(&mut terms.lock().is_led, true), "there are two leaders");
    terms.lock().tokens.push(file.sequence());
    sleep(2 * PAUSE).await;
    file.lease().await?;
    terms.lock().is_led = false;
    file.remove().await
}

/// Clients count and elect leaders through failovers, a split and a merge. The clocks of the nodes are minutes apart.
pub fn contests(run: &mut Run) -> bool {
    let Some((top, locks)) = prepare(run) else { return false };
    let (is_over, values) = (Signal::default(), Arc::new(Mutex::new(BTreeSet::new())));
    let terms = Arc::new(Mutex::new(Terms::default()));
    // After the split, a rename from the root is a transaction.
    for (cache, through, pauses) in [
        (Caching::Full, None, 11),
        (Caching::None, None, 13),
        (Caching::Full, Some(top), 5),
        (Caching::Read, Some(ROOT), 1),
    ] {
        let (is_over, values, terms) = (is_over.clone(), Arc::clone(&values), Arc::clone(&terms));
        start_with(run, "contestant", cache, move |client| async move {
            let member = hold(&client, locks, &format!("member-{pauses}")).await?;
            while !is_over.is_set() {
                match increment(&client, top, through).await {
                    Ok(value) => require(values.lock().insert(value), "an increment is lost"),
                    Err(ConditionalError::Fs(error)) => return Err(error),
                    Err(_) => {}
                }
                stand_for_election(&client, locks, &terms).await?;
                sleep(pauses * PAUSE).await;
            }
            member.lease().await.map(|_| client)
        });
    }
    let mut minutes = 0;
    let has_passed = upheaval::pass_with(run, top, |run, _| {
        minutes += 1;
        (0..node_count())
            .for_each(|node| run.world.move_clock(node, -60_000 * (minutes + node as i64)));
        run.steps(500)
    });
    is_over.set();
    if !(has_passed && until_working(run, 0)) {
        return false;
    }
    let end = call(run, move |client| async move { read_counter(&client, top).await });
    require(
        end == Some(values.lock().len() as u64) && end > Some(10),
        &format!("the counter is {end:?}"),
    );
    let tokens = terms.lock().tokens.clone();
    require(tokens.len() > 10 && tokens.is_sorted_by(|a, b| a < b), &format!("tokens: {tokens:?}"));
    require(run.map().ministries.len() == 1, "the merge is incomplete");
    for (metric, label) in [("version_mismatches", ""), ("transactions", "committed")] {
        require(run.counters.sum(&format!("ministry_minister_{metric}_total"), label) > 0, metric);
    }
    run.check_tree()
}

/// A write that only a journal, a buffer or the minister's memory has changes the version.
pub fn pending_writes(run: &mut Run) -> bool {
    let Some((top, _)) = prepare(run) else { return false };
    start_with(run, "writer", Caching::Full, move |client| async move {
        for (name, size, is_own) in
            [("inline", 1, false), ("stored", 300_000, false), ("own", 1, true)]
        {
            let parent = if is_own { mkdir(&client, top, name).await? } else { ROOT };
            let (caller, name) = (me(), name.as_bytes());
            let (_, file) = client
                .create_and_open(&caller, parent, name, 0o644, OpenFlags::READ_WRITE, true)
                .await?;
            for _ in 0..4 {
                client.write(&file, 0, vec![1; size].into()).await?;
                let old = client.version(&caller, file.inode()).await?;
                client.write(&file, 0, "2".into()).await?;
                let removed = client.unlink_if(&caller, parent, name, old).await;
                require(removed == Err(ConditionalError::Mismatch), "a write is not noticed");
            }
            let present = client.version(&caller, file.inode()).await?;
            require(
                client.unlink_if(&caller, parent, name, present).await.is_ok(),
                "its version does not match",
            );
        }
        Ok(client)
    });
    until_working(run, 0)
}

fn names(run: &mut Run, locks: InodeId) -> BTreeSet<Vec<u8>> {
    let entries = call(run, move |client| async move { list_all(&client, locks).await });
    entries.into_iter().flatten().map(|entry| entry.name).collect()
}

/// A directory migrates. One owner is idle, one leaves at that moment, and one stops while its file has stayed behind.
pub fn owners(run: &mut Run) -> bool {
    let Some((top, locks)) = prepare(run) else { return false };
    let (has_moved, is_over) = (Signal::default(), Signal::default());
    let (moved, over) = (has_moved.clone(), is_over.clone());
    let (lease, written) = (Arc::new(Mutex::new(Duration::ZERO)), Arc::new(Mutex::new(ROOT)));
    let (promised, inode) = (Arc::clone(&lease), Arc::clone(&written));
    start(run, "idle", move |client| async move {
        hold(&client, locks, "idle").await?;
        over.wait().await;
        Ok(client)
    });
    start(run, "leaving", move |client| async move {
        let until = hold(&client, locks, "leaving").await?.lease().await?;
        *promised.lock() = until;
        moved.wait().await;
        Ok(client)
    });
    let writer = start(run, "writing", move |client| async move {
        let held = hold(&client, locks, "writing").await?;
        *inode.lock() = held.inode();
        let file = client.open(&me(), held.inode(), OpenFlags::READ_WRITE).await?;
        loop {
            client.write(&file, 0, vec![1; 5_000].into()).await?;
            sleep(5 * PAUSE).await;
        }
    });
    run.steps(500);
    let goal = MigrationGoal::Split { roots: vec![top], nodes: Vec::new() };
    let Some(target) = begin_migration(run, goal).map(|of| of.target) else { return false };
    run.until("the directory moves", RECOVERS, |run| {
        run.map().ownership.owner(locks) == Some(target)
    });
    has_moved.set();
    run.steps(700);
    require(names(run, locks).len() == 3, "a file is removed during its lease at the source");
    require(now() < *lease.lock(), "the migration has outlasted the lease");
    let written = *written.lock();
    if !(until_migrated(run) && check_owner(run, &[written], MinistryId::ROOT)) {
        return false;
    }
    stop(run, writer);
    if !(kill(run, Some(target)) && run.steps(UNUSED)) {
        return false;
    }
    let left = names(run, locks);
    require(left == [b"idle".to_vec()].into(), &format!("these files are left: {left:?}"));
    is_over.set();
    let has_ended = until_working(run, 0) && run.steps(300);
    require(names(run, locks).is_empty(), "a file outlives its client");
    has_ended && recover(run)
}
