//! Measures the longest pause that a program sees in each kind of fault. Each node is also master of some
//! placement groups and slave of others.
//!
//! The times are printed and not judged, because they depend on the machine. An error or a wrong byte fails the
//! test. `MINISTRY_FAULT` selects faults by a part of their name.

use std::thread::sleep;
use std::time::{Duration, Instant};

use ministry_tests::load::{Kind, Load};
use ministry_tests::sizes::{share, size};
use ministry_tests::{Cluster, Plan, wait};

use crate::readers::Files;
use crate::{GOING_ON, Seed};

/// Duration of a fault.
const LASTS: Duration = Duration::from_secs(2);
/// Longer pauses are printed with the orders of the president.
const GOAL: Duration = Duration::from_secs(1);
/// Number of these orders.
const ORDERS_SHOWN: usize = 5;
/// Rounds after which a new cluster is started, because the load and its verification grow.
const ROUNDS_PER_CLUSTER: u64 = 10;

const PLACES: [(Kind, &str); 4] = [
    (Kind::Small, "small"),
    (Kind::Overwrite, "overwrite"),
    (Kind::Append, "append"),
    (Kind::Rename, "rename"),
];

type Fault = fn(&mut Cluster);

/// Name, rounds in a short run, and the fault. Other tests have the faults without such rounds.
const FAULTS: [(&str, u64, Fault); 11] = [
    ("no fault", 0, |_| let_it_last()),
    ("killed minister", 0, |cluster| kill(cluster, cluster.minister(1))),
    ("killed president", 0, |cluster| kill(cluster, cluster.president())),
    ("killed storage node", 0, |cluster| kill(cluster, without_office(cluster))),
    ("paused minister", 0, |cluster| {
        let node = cluster.minister(1);
        cluster.pause_node(node);
        let_it_last();
        cluster.resume_node(node);
    }),
    ("storage node cut from all but the president", 0, |cluster| {
        cut(cluster, without_office(cluster))
    }),
    ("minister cut from all but the president", 0, |cluster| cut(cluster, cluster.minister(1))),
    ("minister that receives only from the president", 0, |cluster| {
        let node = cluster.minister(1);
        cluster.network().cut(peers(cluster, node).map(|other| (other, node)));
        let_it_last();
        cluster.network().heal();
    }),
    ("slow node", 1, |cluster| {
        let calls = "pwrite64,pread64,fdatasync";
        let _slow = cluster.delay_calls(without_office(cluster), calls, Duration::from_millis(50));
        let_it_last();
    }),
    ("20 % loss at the minister", 1, |cluster| {
        cluster.network().lose_packets(cluster.minister(1), 20, let_it_last);
    }),
    ("failed disk of the minister", 1, |cluster| {
        let node = cluster.minister(1);
        cluster.disks()[node].fail();
        wait::until_true(GOING_ON, "the node ends", || !cluster.runs(node));
        cluster.kill_node(node);
        let_it_last();
        cluster.disks()[node].recover();
        cluster.start_node(node);
    }),
];

fn let_it_last() {
    // Sleep: this is the duration of the fault.
    sleep(LASTS);
}

fn kill(cluster: &mut Cluster, node: usize) {
    cluster.kill_node(node);
    let_it_last();
    cluster.start_node(node);
}

/// Returns the other nodes, without the president.
fn peers(cluster: &Cluster, node: usize) -> impl Iterator<Item = usize> {
    let president = cluster.president();
    (0..cluster.nodes()).filter(move |other| ![node, president].contains(other))
}

fn cut(cluster: &mut Cluster, node: usize) {
    cluster.network().separate(node, peers(cluster, node));
    let_it_last();
    cluster.network().heal();
}

fn without_office(cluster: &Cluster) -> usize {
    let leaders = [cluster.minister(1), cluster.president()];
    (0..cluster.nodes()).find(|node| !leaders.contains(node)).expect("five nodes")
}

/// Returns the longest operation of each round.
fn measure(fault: Fault, rounds: u64, loop_disks: bool, seed: &mut Seed) -> Vec<Duration> {
    let plan = Plan { mounts: 2, network: true, loop_disks, threads: None, ..Plan::default() };
    let mut cluster = Cluster::with(plan);
    let mut load = Load::new(seed.number, &PLACES);
    load.prepare(cluster.mount(0));
    let files = Files::new(cluster.mount(0), cluster.mount(1));
    let mut pauses = Vec::new();
    for _ in 0..rounds {
        let running = load.start(cluster.mount(0));
        let mut began = Instant::now();
        let mut calls = files.use_during(|| {
            // Sleep: this chooses the moment of the fault.
            sleep(seed.millis(200..400));
            began = Instant::now();
            fault(&mut cluster);
            running.wait_until_all_go_on(GOING_ON);
        });
        load = running.stop();
        for (_, name) in PLACES {
            calls.extend(load.operations(name).iter().map(|call| (name, *call)));
        }
        let calls = calls.into_iter().map(|(name, call)| (call.took(), call.began, name));
        let (pause, at, name) = calls.max().expect("the load ran");
        if pause >= GOAL {
            let after = at.saturating_duration_since(began);
            println!("{name} waited for {pause:.2?}, from {after:.2?} after the fault began");
            let answer = cluster.json(&["events"]);
            let events = answer["events"].as_array().expect("a list");
            for event in &events[events.len().saturating_sub(ORDERS_SHOWN)..] {
                println!("  {} {}: {}", event["time"], event["text"], event["reason"]);
            }
        }
        pauses.push(pause);
        cluster.wait_until_serving();
        cluster.wait_until_healthy();
        load.verify(cluster.mount(1));
    }
    cluster.assert_all_run();
    pauses
}

#[test]
fn each_fault_costs_programs_only_a_pause() {
    let mut seed = Seed::of("each_fault_costs_programs_only_a_pause");
    let wanted = std::env::var("MINISTRY_FAULT").unwrap_or_default();
    let faults = FAULTS.into_iter().filter(|(name, ..)| name.contains(&wanted));
    for (name, rounds, fault) in share(faults) {
        let (rounds, loop_disks) = (size("MINISTRY_ROUNDS", rounds, 100), name.contains("disk"));
        if rounds == 0 {
            println!("{name}: left out");
            continue;
        }
        let mut pauses = Vec::new();
        for done in (0..rounds).step_by(ROUNDS_PER_CLUSTER as usize) {
            pauses.extend(measure(
                fault,
                ROUNDS_PER_CLUSTER.min(rounds - done),
                loop_disks,
                &mut seed,
            ));
        }
        pauses.sort();
        let [p50, p99] = [50, 99].map(|percent| pauses[(pauses.len() * percent).div_ceil(100) - 1]);
        println!("{name}: {rounds} rounds, longest pause p50 {p50:.2?}, p99 {p99:.2?}");
    }
}
