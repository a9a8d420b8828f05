//! Records histories of two or three mounts and checks them.
//!
//! Each history is checked twice. As recorded, it must be linearizable. With one answer changed to
//! an impossible one, the checker must reject it.

use std::mem::DropGuard;
use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::migrator::Migrator;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, sandbox};

use crate::Seed;
use crate::append_workers::{self, LARGE, SMALL, Shape, Written};
use crate::appends;
use crate::checker::{self, Model, Searched};
use crate::history::{Clock, History, Operation, by_object};
use crate::models::{
    AttributesAnswer, AttributesCall, AttributesModel, Locks, LocksAnswer, LocksCall, Names,
    NamesAnswer, NamesCall, Register, RegisterAnswer, RegisterCall,
};
use crate::spread;
use crate::workers::{self, ATTRIBUTES_FIRST, Lie, Recorded, Signs, WORKERS};

/// Minimum number of calls in a history of a few seconds; fewer prove nothing.
const CALLS_MIN: usize = 300;
/// Maximum time to wait for enough calls on a busy machine.
const BUSY_MAX: Duration = Duration::from_secs(120);
/// Calls of each kind and worker before the faults, and after each.
const CALLS_BEFORE: u64 = 3;
/// Timeout for all workers to continue afterwards.
const GOING_ON: Duration = Duration::from_secs(60);
/// A test that takes longer is considered hung.
const HANGS: Duration = Duration::from_secs(240);

fn seconds() -> Duration {
    Duration::from_secs(size("MINISTRY_HISTORY_SECONDS", 1, 30))
}

/// Runs `work` for the set time. If it does not end, the process exits, because the history is then
/// unusable.
fn for_seconds<R: Send>(workers: usize, work: impl FnOnce(&Signs) -> R + Send) -> R {
    record_during(workers, wait_for_calls, work)
}

/// As [`for_seconds`], until `wait` returns.
fn record_during<R: Send>(
    workers: usize,
    wait: impl FnOnce(&Signs),
    work: impl FnOnce(&Signs) -> R + Send,
) -> R {
    let signs = Signs::new(Clock::start(), workers);
    std::thread::scope(|scope| {
        let working = scope.spawn(|| work(&signs));
        wait(&signs);
        signs.stop();
        ended_in_time(&signs, || working.is_finished());
        working.join().expect("workers do not panic")
    })
}

/// Waits until the time is over and there are enough calls, which takes longer on a busy machine.
fn wait_for_calls(signs: &Signs) {
    let began = Instant::now();
    let enough = || signs.calls().iter().sum::<u64>() >= 2 * CALLS_MIN as u64;
    while began.elapsed() < seconds() || !enough() {
        if began.elapsed() > BUSY_MAX {
            return;
        }
        // Sleep: the interval of a poll.
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn ended_in_time(signs: &Signs, ended: impl Fn() -> bool) {
    let began = Instant::now();
    while !ended() {
        if began.elapsed() > HANGS {
            eprintln!("a call does not return; calls by worker: {:?}", signs.calls());
            std::process::exit(101);
        }
        // Sleep: the interval of a poll.
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Requires that the history of each object is linearizable, and so the whole history.
fn judge<M: Model>(
    what: &str,
    model: &M,
    (history, strange): &Recorded<M::Call, M::Answer>,
) -> Searched
where
    M::Call: Clone,
    M::Answer: Clone,
{
    assert!(strange.is_empty(), "{what}: {strange:#?}");
    let began = Instant::now();
    let mut sum = Searched::default();
    for (object, part) in parts(history) {
        match checker::check(model, &part) {
            Ok(searched) => {
                sum.calls += searched.calls;
                sum.unknown += searched.unknown;
                sum.pending_max = sum.pending_max.max(searched.pending_max);
                sum.possible_max = sum.possible_max.max(searched.possible_max);
            }
            Err(told) => panic!("{what}, object {object}: {told}"),
        }
    }
    println!("{what}: {sum:?}, checked in {:.2} s", began.elapsed().as_secs_f64());
    sum
}

fn parts<C: Clone, A: Clone>(history: &History<(usize, C), A>) -> Vec<(usize, History<C, A>)> {
    let parts = by_object(history, |(object, _)| *object);
    let plain = parts.into_iter().map(|(object, part)| {
        let calls = part.into_iter().map(|one| {
            let Operation { worker, called, returned, call: (_, call), answer } = one;
            Operation { worker, called, returned, call, answer }
        });
        (object, calls.collect())
    });
    plain.collect()
}

/// Requires that a history with one changed answer is rejected. `change` returns whether it found
/// one.
fn must_be_found_out<M: Model>(
    what: &str,
    model: &M,
    history: &History<(usize, M::Call), M::Answer>,
    change: impl Fn(&mut History<M::Call, M::Answer>) -> bool,
) where
    M::Call: Clone,
    M::Answer: Clone,
{
    let mut changed = 0;
    for (object, mut part) in parts(history) {
        part.sort_by_key(|operation| operation.called);
        if change(&mut part) {
            changed += 1;
            let told = checker::check(model, &part);
            assert!(told.is_err(), "{what}, object {object}: a wrong answer was not found out");
        }
    }
    assert!(changed > 0, "{what}: there was no answer to be changed");
}

/// Makes a read return an old value that was certainly overwritten before.
fn stale_read(part: &mut History<RegisterCall, RegisterAnswer>) -> bool {
    let writes: Vec<(u64, u64, u64)> = part
        .iter()
        .filter(|one| one.answer.is_some())
        .filter_map(|one| match one.call {
            RegisterCall::Write(value) => Some((one.called, one.returned, value)),
            RegisterCall::Read => None,
        })
        .collect();
    for one in part.iter_mut().rev() {
        if one.call != RegisterCall::Read || one.answer.is_none() {
            continue;
        }
        let newer = writes.iter().filter(|(_, returned, _)| *returned < one.called);
        let Some((between, _, _)) = newer.max_by_key(|(called, _, _)| *called) else { continue };
        if let Some((_, _, old)) = writes.iter().find(|(_, returned, _)| returned < between) {
            one.answer = Some(RegisterAnswer::Value(*old));
            return true;
        }
    }
    false
}

/// Adds a deleted file to a later listing.
///
/// A local file system gives the inode number of a deleted file to the next one. So the old listing
/// must have a file that no call can have created again in the meantime. A creation whose answer was
/// lost can have created any one of them.
fn revived_name(part: &mut History<NamesCall, NamesAnswer>) -> bool {
    let lists: Vec<(usize, u64, u64)> = part
        .iter()
        .enumerate()
        .filter(|(_, one)| matches!(one.answer, Some(NamesAnswer::Listed(_))))
        .map(|(number, one)| (number, one.called, one.returned))
        .collect();
    let inodes = |part: &History<NamesCall, NamesAnswer>, number: usize| match &part[number].answer
    {
        Some(NamesAnswer::Listed(names)) => names.values().copied().collect::<Vec<u64>>(),
        _ => Vec::new(),
    };
    let created: Vec<(u64, u64, Option<u64>)> = part
        .iter()
        .filter_map(|one| match (&one.call, &one.answer) {
            (NamesCall::Create(_), Some(NamesAnswer::Made(inode))) => {
                Some((one.called, one.returned, Some(*inode)))
            }
            (NamesCall::Create(_), None) => Some((one.called, u64::MAX, None)),
            _ => None,
        })
        .collect();
    for (last, called, end) in lists.iter().rev() {
        let between = lists.iter().filter(|(_, _, returned)| returned < called);
        let Some((middle, begin, _)) = between.max_by_key(|(_, _, returned)| *returned) else {
            continue;
        };
        let still = inodes(part, *middle);
        let again = || created.iter().filter(|(from, to, _)| to > begin && from < end);
        let lost = again().filter(|(.., inode)| inode.is_none()).count();
        let gone = |inode: &u64| {
            !still.contains(inode) && !again().any(|(.., made)| *made == Some(*inode))
        };
        let first = lists.iter().find(|(number, _, returned)| {
            returned < begin
                && inodes(part, *number).iter().filter(|inode| gone(inode)).count() > lost
        });
        if let Some((first, _, _)) = first {
            part[*last].answer = part[*first].answer.clone();
            return true;
        }
    }
    false
}

/// Makes a lookup find a file that is created only later.
fn early_file(part: &mut History<NamesCall, NamesAnswer>) -> bool {
    let last = part.iter().rev().find_map(|one| match one.answer {
        Some(NamesAnswer::Made(inode)) => Some((one.called, inode)),
        _ => None,
    });
    let Some((created, inode)) = last else { return false };
    let mut lookups = part.iter_mut().filter(|one| matches!(one.call, NamesCall::Lookup(_)));
    let Some(lookup) = lookups.rfind(|one| one.returned < created) else { return false };
    lookup.answer = Some(NamesAnswer::Found(inode));
    true
}

/// Makes a read return attributes older than a ctime that was already seen.
fn old_attributes(part: &mut History<AttributesCall, AttributesAnswer>) -> bool {
    let ctime = |answer: &Option<AttributesAnswer>| match answer {
        Some(AttributesAnswer::Shows { ctime, .. }) => Some(*ctime),
        _ => None,
    };
    let shown: Vec<(u64, u64, i64, Option<AttributesAnswer>)> = part
        .iter()
        .filter_map(|one| Some((one.called, one.returned, ctime(&one.answer)?, one.answer.clone())))
        .collect();
    for one in part.iter_mut().rev() {
        if ctime(&one.answer).is_none() {
            continue;
        }
        let newest = shown.iter().filter(|(_, returned, ..)| *returned < one.called);
        let Some((_, _, newest, _)) = newest.max_by_key(|(_, _, ctime, _)| *ctime) else {
            continue;
        };
        if let Some((.., old)) = shown.iter().find(|(_, _, ctime, _)| ctime < newest) {
            one.answer = old.clone();
            return true;
        }
    }
    false
}

/// Adds a worker that gets and releases a lock while another one certainly holds it.
fn doubled_lock(part: &mut History<LocksCall, LocksAnswer>) -> bool {
    let held = part.iter().find_map(|one| {
        let (LocksCall::Lock { exclusive: true, begin, end, .. }, Some(LocksAnswer::Granted)) =
            (&one.call, &one.answer)
        else {
            return None;
        };
        let of_worker = part.iter().filter(|next| next.worker == one.worker);
        let until = of_worker.map(|next| next.called).find(|at| *at > one.called)?;
        (until > one.returned + 5).then_some((*begin, *end, one.returned))
    });
    let Some((begin, end, from)) = held else { return false };
    let worker = part.iter().map(|one| one.worker).max().unwrap_or_default() + 1;
    let lock = LocksCall::Lock { exclusive: true, wait: false, begin, end };
    for (at, call) in [(1, lock), (3, LocksCall::Unlock { begin, end })] {
        let (called, returned) = (from + at, from + at + 1);
        let answer = Some(LocksAnswer::Granted);
        part.push(Operation { worker, called, returned, call, answer });
    }
    true
}

fn judge_names(recorded: &Recorded<NamesCall, NamesAnswer>) -> Searched {
    let searched = judge("names", &Names, recorded);
    must_be_found_out("names", &Names, &recorded.0, revived_name);
    searched
}

fn judge_attributes(recorded: &Recorded<AttributesCall, AttributesAnswer>) -> Searched {
    let model = AttributesModel { initial: ATTRIBUTES_FIRST };
    let searched = judge("attributes", &model, recorded);
    must_be_found_out("attributes", &model, &recorded.0, old_attributes);
    searched
}

fn judge_registers(what: &str, recorded: &Recorded<RegisterCall, RegisterAnswer>) -> Searched {
    let model = Register { initial: 0 };
    let searched = judge(what, &model, recorded);
    must_be_found_out(what, &model, &recorded.0, stale_read);
    searched
}

fn judge_locks(recorded: &Recorded<LocksCall, LocksAnswer>) -> Searched {
    let searched = judge("locks", &Locks, recorded);
    must_be_found_out("locks", &Locks, &recorded.0, doubled_lock);
    searched
}

/// Checks a file with appended records through each mount.
fn judge_appends(mounts: &[&Path], file: &str, written: &Written) {
    assert!(written.strange.is_empty(), "{file}: {:#?}", written.strange);
    for (number, mount) in mounts.iter().enumerate() {
        let content = std::fs::read(mount.join(file)).expect("the file can be read");
        if let Err(told) = appends::check(&written.appends, &written.looks, &content) {
            panic!("{file} as mount {number} shows it: {told}");
        }
    }
    let mut content = std::fs::read(mounts[0].join(file)).expect("the file can be read");
    if content.len() > 100 {
        let half = content.len() / 2;
        content[half] ^= 1;
        let told = appends::check(&written.appends, &written.looks, &content);
        assert!(told.is_err(), "{file}: a changed byte was not found out");
    }
}

/// Runs `work` with a seed and the mounts of a new cluster.
fn with_mounts(test: &'static str, work: impl FnOnce(u64, &[&Path])) {
    let seed = Seed::of(test);
    let mut cluster = seed.mount(Cluster::light(0), 2);
    work(seed.number, &[cluster.mount(0), cluster.mount(1)]);
    cluster.assert_all_run();
}

/// Requires that every outcome is known, because there was no fault.
fn calm(searched: Searched) {
    assert_eq!(searched.unknown, 0, "calls failed without a fault");
    assert!(searched.calls >= CALLS_MIN, "only {} calls", searched.calls);
}

#[test]
fn names_of_two_mounts_are_linearizable() {
    with_mounts("names_of_two_mounts_are_linearizable", |seed, mounts| {
        let recorded = for_seconds(2 * WORKERS, |signs| workers::names(mounts, seed, signs));
        calm(judge_names(&recorded));
    });
}

#[test]
fn names_across_ministries_are_linearizable() {
    let seed = Seed::of("names_across_ministries_are_linearizable");
    let mut cluster = seed.mount(Cluster::light(0), 2);
    cluster.add_ministries(&spread::HOMES);
    let mounts = [cluster.mount(0), cluster.mount(1)];
    let migrator = Migrator::start(&cluster, &spread::HOMES, 2);
    let wait = |signs: &Signs| {
        wait_for_calls(signs);
        migrator.wait();
    };
    let recorded = record_during(2 * WORKERS, wait, |signs| {
        workers::spread_names(&mounts, seed.number, signs)
    });
    migrator.finish();
    calm(judge("names", &Names, &recorded));
    must_be_found_out("names", &Names, &recorded.0, early_file);
    let transactions = cluster.transactions();
    println!("{transactions} transactions");
    assert!(transactions >= CALLS_MIN as u64 / 10);
    cluster.assert_all_run();
}

#[test]
fn attributes_of_two_mounts_are_linearizable() {
    with_mounts("attributes_of_two_mounts_are_linearizable", |seed, mounts| {
        let recorded = for_seconds(2 * WORKERS, |signs| workers::attributes(mounts, seed, signs));
        calm(judge_attributes(&recorded));
    });
}

#[test]
fn replaced_files_of_two_mounts_are_linearizable() {
    with_mounts("replaced_files_of_two_mounts_are_linearizable", |seed, mounts| {
        let recorded = for_seconds(2 * WORKERS, |signs| workers::replaced(mounts, seed, signs));
        calm(judge_registers("replaced files", &recorded));
    });
}

#[test]
fn blocks_of_two_mounts_are_linearizable() {
    with_mounts("blocks_of_two_mounts_are_linearizable", |seed, mounts| {
        let run = |signs: &Signs| workers::blocks(mounts, seed, signs, Lie::None);
        let recorded = for_seconds(2 * WORKERS, run);
        calm(judge_registers("blocks", &recorded));
    });
}

#[test]
fn locks_of_two_mounts_are_linearizable() {
    with_mounts("locks_of_two_mounts_are_linearizable", |seed, mounts| {
        let recorded = for_seconds(2 * WORKERS, |signs| workers::locks(mounts, seed, signs));
        calm(judge_locks(&recorded));
    });
}

fn append_in_rounds(test: &'static str, shape: Shape) {
    with_mounts(test, |seed, mounts| {
        let mut rounds = 0;
        let mut records = 0;
        let all: Vec<(String, Written)> = for_seconds(2 * WORKERS, |signs| {
            let mut all = Vec::new();
            while !signs.stops() {
                let file = format!("{}-{rounds}", shape.name);
                let seed = seed.wrapping_mul(1_000) + rounds;
                let written = append_workers::append(mounts, &file, shape, seed, signs);
                records += written.appends.len();
                all.push((file, written));
                rounds += 1;
            }
            all
        });
        for (file, written) in &all {
            judge_appends(mounts, file, written);
        }
        println!("{records} records in {rounds} files, each once, whole and in order");
        assert!(records >= CALLS_MIN, "only {records} records");
    });
}

#[test]
fn appends_of_two_mounts_to_small_files_are_once_whole_and_in_order() {
    append_in_rounds("appends_of_two_mounts_to_small_files_are_once_whole_and_in_order", SMALL);
}

#[test]
fn appends_of_two_mounts_to_large_files_are_once_whole_and_in_order() {
    append_in_rounds("appends_of_two_mounts_to_large_files_are_once_whole_and_in_order", LARGE);
}

/// The histories recorded during faults.
struct Everything {
    names: Recorded<NamesCall, NamesAnswer>,
    attributes: Recorded<AttributesCall, AttributesAnswer>,
    replaced: Recorded<RegisterCall, RegisterAnswer>,
    blocks: Recorded<RegisterCall, RegisterAnswer>,
    locks: Recorded<LocksCall, LocksAnswer>,
    appends: Vec<(Shape, Written)>,
}

fn record_everything(mounts: &[&Path], seed: u64, signs: &[Signs]) -> Everything {
    std::thread::scope(|scope| {
        let names = scope.spawn(|| workers::names(mounts, seed, &signs[0]));
        let attributes = scope.spawn(|| workers::attributes(mounts, seed, &signs[1]));
        let replaced = scope.spawn(|| workers::replaced(mounts, seed, &signs[2]));
        let blocks = scope.spawn(|| workers::blocks(mounts, seed, &signs[3], Lie::None));
        // Practically unlimited, because the appends must continue until the last fault.
        let shape = Shape { share: 50 << 20, ..LARGE };
        let append =
            scope.spawn(move || append_workers::append(mounts, shape.name, shape, seed, &signs[4]));
        let locks = scope.spawn(|| workers::locks(mounts, seed, &signs[5]));
        Everything {
            names: names.join().expect("no panic"),
            attributes: attributes.join().expect("no panic"),
            replaced: replaced.join().expect("no panic"),
            blocks: blocks.join().expect("no panic"),
            locks: locks.join().expect("no panic"),
            appends: vec![(shape, append.join().expect("no panic"))],
        }
    })
}

/// Duration of a fault: enough for a failover, and less than a session lasts.
const FAULT_LASTS: Duration = Duration::from_millis(1_500);
/// Number of mounts in the histories with faults.
const MOUNTS: usize = 3;

fn kill(cluster: &mut Cluster, node: usize) {
    cluster.kill_node(node);
    // Sleep: this is the duration of the fault.
    std::thread::sleep(FAULT_LASTS);
    cluster.start_node(node);
}

fn pause(cluster: &mut Cluster, node: usize) {
    cluster.pause_node(node);
    // Sleep: this is the duration of the fault.
    std::thread::sleep(FAULT_LASTS);
    cluster.resume_node(node);
}

/// Returns a node that only stores data.
fn storage_node(cluster: &Cluster) -> usize {
    let (members, president) = (cluster.members(1), cluster.president());
    (0..cluster.nodes())
        .find(|node| !members.contains(node) && *node != president)
        .expect("five nodes")
}

type Fault = fn(&mut Cluster);

const FAULTS: [(&str, Fault); 6] = [
    ("killed minister", |cluster| kill(cluster, cluster.minister(1))),
    ("paused minister", |cluster| pause(cluster, cluster.minister(1))),
    ("killed storage node", |cluster| kill(cluster, storage_node(cluster))),
    ("paused storage node", |cluster| pause(cluster, storage_node(cluster))),
    ("paused mount", |cluster| {
        cluster.mount_process(1).process().signal(libc::SIGSTOP);
        // Sleep: this is the duration of the fault.
        std::thread::sleep(FAULT_LASTS);
        cluster.mount_process(1).process().signal(libc::SIGCONT);
    }),
    ("killed mount that has cached everything", |cluster| {
        let number = cluster.add_mount();
        // Files vanish while it runs.
        Program::new("ls").arg("-lR").arg(cluster.mount(number)).run();
        cluster.mount_process(number).process().kill();
    }),
];

#[test]
fn histories_of_three_mounts_are_linearizable_although_nodes_and_mounts_fail() {
    let seed =
        Seed::of("histories_of_three_mounts_are_linearizable_although_nodes_and_mounts_fail");
    let mut cluster = seed.mount(Cluster::with(Plan { mounts: 0, ..Plan::default() }), MOUNTS);
    let paths: [_; MOUNTS] = std::array::from_fn(|number| cluster.mount(number).to_owned());
    let mounts: Vec<&Path> = paths.iter().map(|path| path.as_path()).collect();
    let clock = Clock::start();
    let signs: Vec<Signs> = (0..6).map(|_| Signs::new(clock, MOUNTS * WORKERS)).collect();
    let everything = std::thread::scope(|scope| {
        // Also if this thread panics; otherwise the workers would never stop.
        let _stopping = DropGuard::new(&signs, |signs| signs.iter().for_each(Signs::stop));
        let recording = scope.spawn(|| record_everything(&mounts, seed.number, &signs));
        let nothing = vec![vec![0; MOUNTS * WORKERS]; signs.len()];
        wait_until_all_go_on(&signs, &nothing, Instant::now());
        for (name, fault) in FAULTS {
            let began = Instant::now();
            fault(&mut cluster);
            let before: Vec<Vec<u64>> = signs.iter().map(Signs::calls).collect();
            wait_until_all_go_on(&signs, &before, began);
            println!("{name}: all go on after {:.2?}", began.elapsed());
            cluster.wait_until_healthy();
        }
        signs.iter().for_each(Signs::stop);
        ended_in_time(&signs[0], || recording.is_finished());
        recording.join().expect("no panic")
    });
    judge_everything(&mounts, everything);
}

#[test]
fn histories_are_linearizable_while_their_directories_migrate() {
    let seed = Seed::of("histories_are_linearizable_while_their_directories_migrate");
    let mut cluster = seed.mount(Cluster::with(Plan { mounts: 0, ..Plan::default() }), 2);
    let paths = [0, 1].map(|mount| cluster.mount(mount).join("work"));
    let mounts = paths.each_ref().map(|path| path.as_path());
    let clock = Clock::start();
    let signs: Vec<Signs> = (0..6).map(|_| Signs::new(clock, 2 * WORKERS)).collect();
    let migrator = Migrator::start(&cluster, &["work"], 8);
    let everything = std::thread::scope(|scope| {
        let _stopping = DropGuard::new(&signs, |signs| signs.iter().for_each(Signs::stop));
        let recording = scope.spawn(|| record_everything(&mounts, seed.number, &signs));
        migrator.wait();
        let before: Vec<Vec<u64>> = signs.iter().map(Signs::calls).collect();
        wait_until_all_go_on(&signs, &before, Instant::now());
        signs.iter().for_each(Signs::stop);
        ended_in_time(&signs[0], || recording.is_finished());
        recording.join().expect("no panic")
    });
    migrator.finish();
    assert_eq!(judge_everything(&mounts, everything), 0, "calls failed without a fault");
    cluster.assert_all_run();
}

/// Checks all histories, even if one of them fails. Returns the number of unknown outcomes.
fn judge_everything(mounts: &[&Path], everything: Everything) -> usize {
    let Everything { names, attributes, replaced, blocks, locks, appends } = everything;
    let searched = std::thread::scope(|scope| {
        let searches = [
            scope.spawn(|| judge_names(&names)),
            scope.spawn(|| judge_attributes(&attributes)),
            scope.spawn(|| judge_registers("replaced files", &replaced)),
            scope.spawn(|| judge_registers("blocks", &blocks)),
            scope.spawn(|| judge_locks(&locks)),
            scope.spawn(|| {
                for (shape, written) in &appends {
                    judge_appends(mounts, shape.name, written);
                }
                Searched::default()
            }),
        ];
        searches.map(|search| search.join().ok())
    });
    let calls: usize = searched.iter().flatten().map(|searched| searched.calls).sum();
    let unknown: usize = searched.iter().flatten().map(|searched| searched.unknown).sum();
    println!("{calls} calls, {unknown} of them with an unknown outcome");
    assert!(searched.iter().all(Option::is_some), "a history is wrong, see above");
    assert!(calls >= CALLS_MIN, "only {calls} calls");
    unknown
}

/// Waits until each worker has made calls since the fault.
fn wait_until_all_go_on(signs: &[Signs], before: &[Vec<u64>], killed: Instant) {
    loop {
        if signs.iter().zip(before).all(|(signs, before)| signs.go_on(before, CALLS_BEFORE)) {
            return;
        }
        assert!(
            killed.elapsed() < GOING_ON,
            "not all go on: {:?} after {before:?}",
            signs.iter().map(Signs::calls).collect::<Vec<_>>()
        );
        // Sleep: the interval of a poll.
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Tests the checks: a local file system passes, and wrong answers are detected.
#[test]
fn a_local_file_system_is_linearizable_and_a_lying_reader_is_found_out() {
    let folder = sandbox::folder();
    let mounts = [folder.path(), folder.path()];
    let in_short = |work: &(dyn Fn(&Signs) + Sync)| {
        let signs = Signs::new(Clock::start(), 2 * WORKERS);
        std::thread::scope(|scope| {
            let working = scope.spawn(|| work(&signs));
            let few = || signs.calls().iter().sum::<u64>() < 4 * CALLS_MIN as u64;
            while few() && !working.is_finished() {
                // Sleep: the interval of a poll.
                std::thread::sleep(Duration::from_millis(5));
            }
            signs.stop();
        });
    };
    in_short(&|signs| {
        judge_names(&workers::names(&mounts, 1, signs));
    });
    in_short(&|signs| {
        judge_registers("replaced files", &workers::replaced(&mounts, 1, signs));
    });
    in_short(&|signs| {
        judge("locks", &Locks, &workers::locks(&mounts, 1, signs));
    });
    in_short(&|signs| {
        // Small records, because a local file system shows intermediate sizes of a large append.
        let written = append_workers::append(&mounts, "appended", SMALL, 1, signs);
        judge_appends(&mounts, "appended", &written);
    });
    in_short(&|signs| {
        let (history, _) = workers::blocks(&mounts, 1, signs, Lie::Stale(10));
        let model = Register { initial: 0 };
        let parts = parts(&history);
        let found = parts.iter().filter(|(_, part)| {
            checker::check(&model, part).is_err_and(|told| told.contains("not linearizable"))
        });
        assert!(found.count() > 0, "a reader that lies was not found out");
    });
}
