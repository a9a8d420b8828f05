//! One node is killed, stopped or paused under load, and returns.

use std::io::Write;
use std::time::Duration;

use ministry_tests::load::{Kind, Load, Running};
use ministry_tests::{Cluster, Plan, wait};
use rand::seq::SliceRandom;
use serde_json::Value;

use crate::{GOING_ON, REST, Seed, appointments, make_ministries, outside};

/// How long the first killed node stays down at least, and each of the others.
const AWAY_LONG: Duration = Duration::from_secs(10);
const AWAY: Duration = Duration::from_secs(4);
/// How long a minister or president is paused at least. That is shorter than the lifetime of a session.
const PAUSE: Duration = Duration::from_secs(3);
/// Number of operations that each program makes before a fault.
const BEFORE: u64 = 5;
/// Minimum number of operations in a ministry without the missing node, while that is down.
const UNTOUCHED_OPERATIONS: u64 = 20;

const COMMON: [(Kind, &str); 6] = [
    (Kind::Small, "small"),
    (Kind::Large, "large"),
    (Kind::Overwrite, "overwrite"),
    (Kind::Append, "append"),
    (Kind::Rename, "rename"),
    (Kind::Rewrite, "rewrite"),
];

/// Starts the load, injects `fault`, waits until every program continues, and checks the content on
/// both mounts. An error in a program fails the test.
fn under_load(
    cluster: &mut Cluster,
    load: Load,
    fault: impl FnOnce(&mut Cluster, &Running),
) -> Load {
    let running = load.start(cluster.mount(0));
    wait::until_true(GOING_ON, "the load has begun", || {
        running.done().iter().all(|done| *done >= BEFORE)
    });
    fault(cluster, &running);
    running.wait_until_all_go_on(GOING_ON);
    let mut load = running.stop();
    println!("{}", load.summary());
    // The other mount has nothing of these files in its cache.
    load.verify(cluster.mount(1));
    load.verify(cluster.mount(0));
    cluster.wait_until_serving();
    load
}

/// Describes the roles of a node.
fn roles(cluster: &Cluster, ministries: &[(u64, Vec<usize>)], node: usize) -> String {
    let mut roles = Vec::new();
    if cluster.president() == node {
        roles.push("president".to_owned());
    }
    for (number, _) in ministries {
        let members = cluster.members(*number);
        if let Some(place) = members.iter().position(|member| *member == node) {
            let role = if place == 0 { "minister" } else { "clerk" };
            roles.push(format!("{role} of {number}"));
        }
    }
    let pgs = cluster.json(&["pgs"]);
    let of = |role: &str| {
        let is = |pg: &&Value| match &pg[role] {
            Value::String(id) => id == cluster.id(node),
            Value::Array(ids) => ids.iter().any(|id| id == cluster.id(node)),
            other => panic!("{role} of a placement group is {other}"),
        };
        pgs["placement_groups"].as_array().expect("a list").iter().filter(is).count()
    };
    roles.push(format!("master of {} and slave of {} groups", of("master"), of("slaves")));
    roles.join(", ")
}

#[test]
fn a_node_that_is_killed_and_comes_back_costs_time_but_no_error() {
    let mut seed = Seed::of("a_node_that_is_killed_and_comes_back_costs_time_but_no_error");
    let mut cluster = Cluster::with_two_mounts();
    let ministries = make_ministries(&cluster);
    let served: Vec<(u64, String)> =
        ministries.iter().map(|(number, _)| (*number, folder(*number))).collect();
    let mut places = COMMON.to_vec();
    places.extend(served.iter().map(|(_, folder)| (Kind::Small, folder.as_str())));
    let mut load = Load::new(seed.number, &places);
    load.prepare(cluster.mount(0));

    let mut order: Vec<usize> = (0..cluster.nodes()).collect();
    order.shuffle(&mut seed.random);
    let mut killed_in_role = [false; 3];
    let mut round = 0;
    while round < order.len() {
        let node = order[round];
        let is = roles(&cluster, &ministries, node);
        for (role, killed) in ["president", "minister", "master"].iter().zip(&mut killed_in_role) {
            *killed |= is.contains(role);
        }
        let away = if round == 0 { AWAY_LONG } else { AWAY };
        println!("node {node} is killed for {away:?}: {is}");
        load = under_load(&mut cluster, load, |cluster, running| {
            cluster.kill_node(node);
            let before = running.done();
            running.slow_down(REST / 2);
            // Sleep: the node stays away until its roles have moved, and once until the sessions with it have ended.
            std::thread::sleep(away);
            // No program waits for its return, although files are on all nodes. The simulation limits the pauses.
            running.wait_until_all_go_on(GOING_ON / 2);
            for number in outside(&ministries, node) {
                let writer = places.iter().position(|(_, name)| *name == folder(number)).unwrap();
                wait::until_true(GOING_ON / 2, &format!("ministry {number} serves"), || {
                    running.done()[writer] >= before[writer] + UNTOUCHED_OPERATIONS
                });
            }
            running.slow_down(Duration::ZERO);
            cluster.start_node(node);
        });
        round += 1;
        // The roles move during the test, also to nodes that were killed already.
        if round == order.len() && round < 2 * cluster.nodes() && !killed_in_role[0] {
            order.push(cluster.president());
        }
    }
    assert_eq!(killed_in_role[1..], [true, true], "no minister or no master was killed");
    assert!(killed_in_role[0], "no president was killed");
    cluster.assert_all_run();
}

fn folder(ministry: u64) -> String {
    if ministry == 1 { "served".to_owned() } else { format!("{ministry}/served") }
}

/// Unsynced writes exist only in the memory of the minister and of the mount.
#[test]
fn what_was_written_and_not_synced_survives_the_death_of_its_minister() {
    let mut cluster = Cluster::with_two_mounts();
    for round in 0..6 {
        let (top, other) = (cluster.mount(0).to_owned(), cluster.mount(1).to_owned());
        let minister = cluster.minister(1);
        // Some files are large enough for chunks, and another mount writes to half of the files.
        let mut expected = Vec::new();
        for number in 0..40 {
            let name = format!("unsynced-{round}-{number}");
            let mut content = vec![number as u8; if number % 2 == 0 { 700 } else { 9_000 }];
            std::fs::write(top.join(&name), &content).unwrap();
            expected.push((name, content.clone()));
            if number % 4 < 2 {
                continue;
            }
            let mut file =
                std::fs::OpenOptions::new().append(true).open(other.join(&expected[number].0));
            file.as_mut().unwrap().write_all(b"from the other mount").unwrap();
            content.extend(b"from the other mount");
            expected[number].1 = content;
        }
        let times: Vec<_> = expected
            .iter()
            .map(|(name, _)| std::fs::metadata(top.join(name)).unwrap().modified().unwrap())
            .collect();
        cluster.kill_node(minister);
        // Reads of chunks wait for the storage of the killed node.
        let (small, large): (Vec<_>, Vec<_>) =
            expected.iter().zip(times).partition(|((_, content), _)| content.len() < 4_000);
        for (place, ((name, content), time)) in small.into_iter().chain(large).enumerate() {
            if place == 20 {
                assert_ne!(cluster.minister(1), minister, "nobody else was appointed");
                cluster.start_node(minister);
            }
            let found = std::fs::read(other.join(name)).unwrap();
            assert!(found == *content, "{name}: {} bytes of {}", found.len(), content.len());
            let modified = std::fs::metadata(top.join(name)).unwrap().modified().unwrap();
            assert_eq!(modified, time, "{name}");
        }
        cluster.wait_until_serving();
    }
    cluster.assert_all_run();
}

#[test]
fn ministers_and_presidents_are_restarted_under_load_without_an_error() {
    let seed = Seed::of("ministers_and_presidents_are_restarted_under_load_without_an_error");
    let mut cluster = Cluster::with_two_mounts();
    let mut load = Load::new(seed.number, &COMMON);
    load.prepare(cluster.mount(0));
    for round in 0..4 {
        let (role, node) = match round % 2 {
            0 => ("minister", cluster.minister(1)),
            _ => ("president", cluster.president()),
        };
        println!("{role}, node {node}, is restarted");
        load = under_load(&mut cluster, load, |cluster, _| {
            cluster.stop_node(node);
            cluster.start_node(node);
        });
    }
    cluster.assert_all_run();
}

#[test]
fn a_minister_that_stands_still_is_replaced_and_nothing_is_lost() {
    let seed = Seed::of("a_minister_that_stands_still_is_replaced_and_nothing_is_lost");
    let mut cluster = Cluster::with(Plan { mounts: 2, ..Plan::default() });
    let mut load = Load::new(seed.number, &COMMON);
    load.prepare(cluster.mount(0));
    for _ in 0..2 {
        let node = cluster.minister(1);
        let before = appointments(&cluster).len();
        println!("minister, node {node}, stands still: {}", roles(&cluster, &[(1, vec![])], node));
        load = under_load(&mut cluster, load, |cluster, _| {
            cluster.pause_node(node);
            // Sleep: the node wakes up well after its successor has begun.
            std::thread::sleep(PAUSE);
            wait::until_true(GOING_ON, "another minister", || cluster.minister(1) != node);
            cluster.resume_node(node);
        });
        let appointments = appointments(&cluster).split_off(before);
        println!("appointments: {appointments:#?}");
        let other = |event: &Value| {
            !event["text"].as_str().expect("a text").starts_with(&cluster.id(node)[..8])
        };
        assert!(appointments.iter().any(other), "nobody else was appointed: {appointments:?}");
    }
    cluster.assert_all_run();
}

#[test]
fn a_president_that_stands_still_is_replaced_and_nothing_is_lost() {
    let seed = Seed::of("a_president_that_stands_still_is_replaced_and_nothing_is_lost");
    let mut cluster = Cluster::with_two_mounts();
    let mut load = Load::new(seed.number, &COMMON);
    load.prepare(cluster.mount(0));
    let node = cluster.president();
    println!("president, node {node}, stands still");
    under_load(&mut cluster, load, |cluster, _| {
        cluster.pause_node(node);
        // Sleep: the node wakes up well after its successor has begun.
        std::thread::sleep(PAUSE);
        wait::until_true(GOING_ON, "another president", || cluster.president() != node);
        cluster.resume_node(node);
    });
    cluster.assert_all_run();
}
