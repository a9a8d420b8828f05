//! A majority of the nodes is killed. Ministries with a majority continue, calls to the others fail
//! at their deadline, and everything works again when the nodes are back.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::load::{Kind, Load};
use ministry_tests::sizes::size;
use ministry_tests::stalls::Stalls;
use ministry_tests::{Cluster, Plan};
use rand::seq::SliceRandom;

use crate::{GOING_ON, REST, Seed, make_ministries};

/// The deadline of an operation, and additional time for a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const SLACK: Duration = Duration::from_secs(8);

/// Longer than a client may answer by itself: its lease on the session ends 5 s after the last
/// renewal. A minister without its clerks may answer reads for a shorter time.
const LEASE_OVER: Duration = Duration::from_secs(6);

/// Three nodes to kill, a ministry that keeps its minister and majority, and one that loses it.
struct Split {
    killed: Vec<usize>,
    served: u64,
    down: u64,
}

fn choose(ministries: &[(u64, Vec<usize>)], nodes: usize, seed: &mut Seed) -> Split {
    let mut found = Vec::new();
    for a in 0..nodes {
        for b in a + 1..nodes {
            for c in b + 1..nodes {
                let killed = vec![a, b, c];
                let left = |members: &[usize]| {
                    members.iter().filter(|member| !killed.contains(member)).count()
                };
                let serves = |members: &[usize]| {
                    left(members) * 2 > members.len() && !killed.contains(&members[0])
                };
                // Every path lookup starts in the root ministry. It may be the one that is down
                // only if the programs keep their folders open, as here.
                let served = ministries.iter().find(|(_, members)| serves(members));
                let down = ministries.iter().find(|(_, members)| left(members) * 2 < members.len());
                if let (Some((served, _)), Some((down, _))) = (served, down) {
                    found.push(Split { killed: killed.clone(), served: *served, down: *down });
                }
            }
        }
    }
    found.shuffle(&mut seed.random);
    found.pop().expect("three of five nodes can be chosen so that one ministry goes on")
}

fn folder(ministry: u64, name: &str) -> String {
    if ministry == 1 { name.to_owned() } else { format!("{ministry}/{name}") }
}

/// Makes each call in its own thread and requires that it fails at its deadline. All calls block in
/// the lookup of the folder, where the kernel lets them wait in parallel. Behind a call that
/// changes the folder itself they would wait one after the other.
fn calls_end_at_their_deadline(folder: &Path, meanwhile: impl FnOnce()) {
    type Call = (&'static str, fn(&Path) -> std::io::Result<()>);
    let calls: [Call; 4] = [
        ("stat", |folder| std::fs::metadata(folder.join("file")).map(drop)),
        ("list", |folder| std::fs::read_dir(folder)?.try_for_each(|entry| entry.map(drop))),
        ("create", |folder| std::fs::write(folder.join("new"), "new")),
        ("rename", |folder| std::fs::rename(folder.join("file"), folder.join("renamed"))),
    ];
    let stalls = Stalls::watch();
    std::thread::scope(|scope| {
        let threads: Vec<_> = calls
            .into_iter()
            .map(|(name, call)| {
                scope.spawn(move || {
                    let began = Instant::now();
                    (name, call(folder), began.elapsed())
                })
            })
            .collect();
        meanwhile();
        for thread in threads {
            let (name, result, took) = thread.join().expect("a call does not panic");
            println!("{name}: {result:?} after {took:.2?}");
            let error = result.expect_err(name);
            assert_eq!(error.raw_os_error(), Some(libc::ETIMEDOUT), "{name}: {error}");
            stalls.assert_below(took, DEADLINE + SLACK, name);
        }
    });
}

/// Only the calls of a soft mount have a deadline.
fn with_soft_mount(plan: Plan) -> Cluster {
    let mut cluster = Cluster::with(Plan { mounts: 0, ..plan });
    cluster.add_mount_with("soft");
    cluster
}

#[test]
fn what_keeps_a_majority_is_served_and_the_rest_ends_in_an_error_at_its_deadline() {
    let mut seed =
        Seed::of("what_keeps_a_majority_is_served_and_the_rest_ends_in_an_error_at_its_deadline");
    let mut cluster = with_soft_mount(Plan::default());
    let ministries = make_ministries(&cluster);
    let split = choose(&ministries, cluster.nodes(), &mut seed);
    println!("killed: {:?}; {} is served, {} is down", split.killed, split.served, split.down);
    let (served, down) = (folder(split.served, "served"), folder(split.down, "down"));
    let mut load = Load::new(seed.number, &[(Kind::Small, &served)]);
    load.prepare(cluster.mount(0));
    let mut lost = Load::new(seed.number + 1, &[(Kind::Small, &down)]);
    lost.prepare(cluster.mount(0));
    let lost_running = lost.start(cluster.mount(0));
    lost_running.wait_until_all_go_on(GOING_ON);
    let mut lost = lost_running.stop();
    let calls = cluster.mount(0).join(folder(split.down, "calls"));
    std::fs::create_dir(&calls).unwrap();
    std::fs::write(calls.join("file"), "content").unwrap();

    let running = load.start(cluster.mount(0));
    running.wait_until_all_go_on(GOING_ON);
    for node in &split.killed {
        cluster.kill_node(*node);
    }
    running.slow_down(REST);
    // Sleep: until then, an isolated minister may correctly answer reads.
    std::thread::sleep(LEASE_OVER);
    let before = running.done();
    calls_end_at_their_deadline(&calls, || running.wait_until_all_go_on(DEADLINE / 2));
    let during = running.done()[0] - before[0];
    load = running.stop();
    println!("{}", load.summary());
    assert!(during > 100, "only {during} operations were served meanwhile");

    cluster.start_all();
    lost.verify(cluster.mount(0));
    load.verify(cluster.mount(0));
    // Each call had either its complete effect or none.
    let names = ["file", "renamed"].map(|name| std::fs::read_to_string(calls.join(name)).ok());
    assert_eq!(names.iter().flatten().collect::<Vec<_>>(), ["content"]);
    std::fs::write(calls.join("after"), "after").expect("all is served again");
    cluster.assert_all_run();
}

#[test]
fn a_mount_works_again_after_all_nodes_were_gone() {
    let gone = Duration::from_secs(size("MINISTRY_AWAY_SECONDS", 7, 300));
    let mut cluster = with_soft_mount(Plan { nodes: 3, ..Plan::default() });
    let folder = cluster.mount(0).join("folder");
    std::fs::create_dir(&folder).unwrap();
    let file = std::fs::File::create_new(folder.join("open")).unwrap();
    file.write_all_at(&[1; 100_000], 0).and_then(|()| file.sync_all()).unwrap();
    cluster.kill_all(false);
    let killed = Instant::now();
    // Sleep: the mount ends its leases by its own clock.
    std::thread::sleep(LEASE_OVER);
    while killed.elapsed() + DEADLINE < gone {
        calls_end_at_their_deadline(&folder, || ());
    }
    // Sleep: this is the duration of the fault.
    std::thread::sleep(gone.saturating_sub(killed.elapsed()));
    cluster.start_all();
    file.write_all_at(&[2; 100], 100_000).and_then(|()| file.sync_all()).unwrap();
    assert!(std::fs::read(folder.join("open")).unwrap() == [&[1; 100_000][..], &[2; 100]].concat());
    cluster.assert_all_run();
}
