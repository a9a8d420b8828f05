//! Clients change one directory or file at once: what that costs, and that no fault loses or repeats a change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, NewObject, OpenFlags};
use ministry_tests::sizes::is_long;
use ministry_types::{FsError, InodeId, MinistryId};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, call, kill, mkdir, start_with, stop, until_working};
use crate::clients::me;
use crate::network::HostId;
use crate::run::Run;
use crate::trace;

const TENURES: &str = "ministry_minister_tenures_total";
const RECALLS: &str = "ministry_minister_recalls_total";
const STEPS: &str = "ministry_minister_journal_steps_total";
const COMMANDS: &str = "ministry_minister_commands_total";
const APPEND: OpenFlags = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
/// First size of a log, so that it is in chunks.
const HEAD: usize = 8_192;
const RECORD: usize = 64;
/// Calls of each client.
const CALLS: u16 = 300;
const FAULTS: [Fault; 2] = [Fault::KilledMinister, Fault::StoppedClient];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    KilledMinister,
    StoppedClient,
}

pub fn costs(run: &mut Run) -> bool {
    run.come_up() && appends(run, Fault::None) && creates(run) && rare_reader(run) && new_files(run)
}

pub fn faults(run: &mut Run) -> bool {
    let has_names = |run: &mut Run, fault| same_names(run, fault) && run.check_tree();
    run.come_up()
        && has_names(run, Fault::KilledMinister)
        && synced_appends(run)
        && (!is_long()
            || alternating_appends(run)
                && FAULTS.into_iter().all(|fault| appends(run, fault))
                && has_names(run, Fault::StoppedClient))
}

fn check_at_most(what: &str, found: u64, limit: u64) -> bool {
    trace::note(format_args!("count of {what}: {found}"));
    if found > limit {
        trace::breach(format_args!("{what}: {found}, more than {limit}"));
    }
    found <= limit
}

/// Runs the programs to their end. Returns by how much a counter has grown.
fn count(run: &mut Run, counter: &'static str) -> Option<u64> {
    let before = run.counters.sum(counter, "");
    until_working(run, 0).then(|| run.counters.sum(counter, "") - before)
}

/// Lets a fault happen during a tenure, and runs the programs to their end.
fn strike(run: &mut Run, fault: Fault, victim: HostId) -> bool {
    let due = run.counters.sum(TENURES, "") + 4;
    run.until("tenures begin", RECOVERS, |run| run.counters.sum(TENURES, "") >= due);
    run.steps(trace::tick() % 32);
    match fault {
        Fault::None => {}
        Fault::KilledMinister => _ = kill(run, Some(MinistryId::ROOT)),
        Fault::StoppedClient => stop(run, victim),
    }
    until_working(run, 0)
}

/// Calls that a client serves itself take no simulated time.
async fn pace(number: u16) {
    if number.is_multiple_of(4) {
        sleep(Duration::from_millis(1)).await;
    }
}

fn new_log(run: &mut Run) -> Option<InodeId> {
    call(run, |client| async move {
        let (name, head) = (format!("log-{}", trace::tick()), vec![0; HEAD].into());
        Ok(client.put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, head).await?.inode)
    })
}

fn new_directory(run: &mut Run) -> Option<InodeId> {
    call(
        run,
        |client| async move { mkdir(&client, InodeId::ROOT, &trace::tick().to_string()).await },
    )
}

fn record(writer: u8, number: u16) -> Bytes {
    let [high, low] = number.to_be_bytes();
    [writer, high, low, 1].repeat(RECORD / 4).into()
}

/// Appends records. Returns how many calls have waited.
async fn append(
    client: &Client,
    file: &FileHandle,
    writer: u8,
    records: u16,
) -> Result<u64, FsError> {
    let mut waits = 0;
    for number in 0..records {
        let began = trace::tick();
        client.write(file, 0, record(writer, number)).await?;
        waits += u64::from(trace::tick() > began);
        pace(number).await;
    }
    Ok(waits)
}

async fn create(client: &Client, directory: InodeId, name: &str) -> Result<InodeId, FsError> {
    Ok(client.create(&me(), directory, name.as_bytes(), NewObject::file(0o644)).await?.inode)
}

/// Few appends wait. Each record is there once, whole and in its order. A stopped client may lose its last ones.
fn appends(run: &mut Run, fault: Fault) -> bool {
    let Some(log) = new_log(run) else { return false };
    let [victim, ..] = [0, 1, 2].map(|writer| {
        start_with(run, "appender", Caching::Full, move |client| async move {
            let file = client.open(&me(), log, APPEND).await?;
            let waits = append(&client, &file, writer, CALLS).await?;
            if fault == Fault::None {
                check_at_most("appends that have waited", waits, (CALLS / 8).into());
            }
            client.fsync(&file, false).await.map(|()| client)
        })
    });
    let read = move |client: Client| async move {
        let file = client.open(&me(), log, OpenFlags::READ).await?;
        client.read(&file, HEAD as u64, 1 << 20).await
    };
    let Some(content) = strike(run, fault, victim).then(|| call(run, read)).flatten() else {
        return false;
    };
    let (mut next, mut wrong) = ([0; 3], 0);
    for found in content.chunks(RECORD) {
        let number = &mut next[usize::from(found[0]) % 3];
        wrong += u64::from(record(found[0], *number) != found);
        *number += 1;
    }
    let survivors = &next[usize::from(fault == Fault::StoppedClient)..];
    let lost: u16 = survivors.iter().map(|found| found.abs_diff(CALLS)).sum();
    check_at_most("wrong records", wrong, 0) && check_at_most("lost records", lost.into(), 0)
}

/// Most files are created in journals, although each call first looks at the directory, as a kernel does.
fn creates(run: &mut Run) -> bool {
    let Some(directory) = new_directory(run) else { return false };
    for writer in 0..2 {
        start_with(run, "creator", Caching::Full, move |client| async move {
            let work = async {
                for number in 0..CALLS {
                    client.getattr(&me(), directory).await?;
                    create(&client, directory, &format!("{writer}-{number}")).await?;
                    pace(number).await;
                }
                Ok::<(), FsError>(())
            };
            let other_thread = async {
                loop {
                    sleep(Duration::from_millis(1)).await;
                    client.getattr(&me(), directory).await?;
                }
            };
            tokio::select! { biased; done = work => done, failed = other_thread => failed }?;
            client.sync_all().await.map(|()| client)
        });
    }
    let all = 2 * u64::from(CALLS);
    count(run, STEPS).is_some_and(|steps| check_at_most("single creates", all - steps, all / 8))
}

/// A name that any client has created exists for all, also for one that only has a filter.
fn same_names(run: &mut Run, fault: Fault) -> bool {
    let Some(directory) = new_directory(run) else { return false };
    let made = Arc::new(Mutex::new([const { Vec::<String>::new() }; 3]));
    let is_safe = move |writer: usize| writer > 0 || fault != Fault::StoppedClient;
    let clients =
        [(0, Caching::Full, CALLS / 2), (1, Caching::Full, CALLS / 2), (2, Caching::None, 4)];
    let [victim, ..] = clients.map(|(writer, cache, calls)| {
        let made = Arc::clone(&made);
        start_with(run, "creator", cache, move |client| async move {
            for number in 0..calls {
                if cache == Caching::None {
                    sleep(Duration::from_millis(100)).await;
                }
                let name = format!("{writer}-{number}");
                create(&client, directory, &name).await?;
                made.lock()[writer].push(name);
                let other = usize::from(number) % 3;
                let taken = made.lock()[other].last().cloned();
                if let Some(taken) = taken.filter(|_| number % 16 == 15 && is_safe(other)) {
                    let is_free = create(&client, directory, &taken).await != Err(FsError::Exists);
                    check_at_most("names that were created twice", is_free.into(), 0);
                }
                pace(number).await;
            }
            client.sync_all().await.map(|()| client)
        })
    });
    let list = move |client: Client| async move {
        let entries = client.list(&me(), directory, 0, 1024, false).await?.entries;
        Ok(BTreeSet::from_iter(entries.into_iter().map(|entry| entry.name)))
    };
    let Some(found) = strike(run, fault, victim).then(|| call(run, list)).flatten() else {
        return false;
    };
    let made = made.lock();
    let names = (0..3).filter(|writer| is_safe(*writer)).flat_map(|writer| &made[writer]);
    check_at_most(
        "lost names",
        names.filter(|name| !found.contains(name.as_bytes())).count() as u64,
        0,
    )
}

/// Tenures that serve one call each become rare.
fn synced_appends(run: &mut Run) -> bool {
    let Some(log) = new_log(run) else { return false };
    for writer in 0..3 {
        start_with(run, "syncer", Caching::Full, move |client| async move {
            let file = client.open(&me(), log, APPEND).await?;
            for _ in 0..30 {
                append(&client, &file, writer, 1).await?;
                client.fsync(&file, true).await?;
            }
            Ok(client)
        });
    }
    count(run, TENURES).is_some_and(|tenures| check_at_most("poor tenures", tenures, 16))
}

/// Clients that wait for each other get no tenures.
fn alternating_appends(run: &mut Run) -> bool {
    let Some(log) = new_log(run) else { return false };
    let turns = Arc::new([(); 21].map(|()| Signal::default()));
    turns[0].set();
    for writer in 0..2 {
        let turns = Arc::clone(&turns);
        start_with(run, "appender", Caching::Full, move |client| async move {
            let file = client.open(&me(), log, APPEND).await?;
            for turn in turns.windows(2).skip(writer.into()).step_by(2) {
                turn[0].wait().await;
                append(&client, &file, writer, 1).await?;
                turn[1].set();
            }
            Ok(client)
        });
    }
    count(run, TENURES).is_some_and(|tenures| check_at_most("tenures in turns", tenures, 0))
}

/// One look at a log costs its writer a few direct writes.
fn rare_reader(run: &mut Run) -> bool {
    let Some(log) = new_log(run) else { return false };
    let signals: [Signal; 2] = Default::default();
    let [has_written, has_looked] = signals.clone();
    start_with(run, "appender", Caching::Full, move |client| async move {
        let ([has_written, has_looked], file) = (signals, client.open(&me(), log, APPEND).await?);
        append(&client, &file, 0, CALLS).await?;
        has_written.set();
        has_looked.wait().await;
        check_at_most("waits after a look", append(&client, &file, 0, 100).await?, 4);
        Ok(client)
    });
    start_with(run, "reader", Caching::Full, move |client| async move {
        has_written.wait().await;
        client.getattr(&me(), log).await?;
        has_looked.set();
        Ok(client)
    });
    until_working(run, 0)
}

/// One client reads each file that another has just written. That costs at most one recall and one commit.
fn new_files(run: &mut Run) -> bool {
    const FILES: usize = 30;
    /// The milliseconds of a query with one commit if no packet is lost: four messages and a sync, of up to 3 each.
    const LOOKUP_MAX: u64 = 15;
    let Some(directory) = new_directory(run) else { return false };
    let rounds = Arc::new([(); FILES].map(|()| <[Signal; 2]>::default()));
    let of_writer = Arc::clone(&rounds);
    start_with(run, "writer", Caching::Read, move |client| async move {
        for (number, [is_written, is_read]) in of_writer.iter().enumerate() {
            let file = create(&client, directory, &number.to_string()).await?;
            client.write(&client.open(&me(), file, APPEND).await?, 0, record(0, 0)).await?;
            is_written.set();
            is_read.wait().await;
        }
        Ok(client)
    });
    let counters = run.counters.clone();
    start_with(run, "reader", Caching::Read, move |client| async move {
        let (mut commits, mut times) = (0, Vec::new());
        for (number, [is_written, is_read]) in rounds.iter().enumerate() {
            is_written.wait().await;
            client.getattr(&me(), directory).await?;
            let (began, before) = (trace::tick(), counters.sum(COMMANDS, "request"));
            let found = client.lookup(&me(), directory, number.to_string().as_bytes()).await?;
            assert_eq!(found.size, RECORD as u64);
            commits = commits.max(counters.sum(COMMANDS, "request") - before);
            times.push(trace::tick() - began);
            is_read.set();
        }
        check_at_most("commits for a lookup", commits, 1);
        // The lookup begins the commit, and does not wait for the periodic one. A median ignores lost packets.
        times.sort_unstable();
        check_at_most("milliseconds of the median lookup", times[FILES / 2], LOOKUP_MAX);
        Ok(client)
    });
    count(run, RECALLS).is_some_and(|recalls| check_at_most("recalls", recalls, FILES as u64))
}
