//! The president and the operator meet a wrong clock, a cloned node, and stores of which none is current.

use std::fs;

use ministry_tests::{Cluster, Plan, Program, sandbox, wait};

use crate::MINUTE;

fn three_nodes() -> Cluster {
    Cluster::with(Plan { nodes: 3, ..Plan::default() })
}

fn await_finding(cluster: &Cluster, words: &str) {
    wait::until_true(MINUTE, words, || cluster.json(&["doctor"]).to_string().contains(words));
}

#[test]
fn a_node_with_a_wrong_clock_is_named_leads_nothing_and_leaves_the_trash() {
    sandbox::cover_system_folders();
    let mut cluster = three_nodes();
    cluster.ctl(&["trash", "set", "/", "--keep", "7d"]).ok();
    Program::script("printf kept >file; sync file; rm file; sync .").dir(cluster.mount(0)).ok();
    let node = cluster.minister(1);
    cluster.stop_node(node);
    cluster.start_node_on_day(node, 8);
    await_finding(&cluster, &format!("clock of node {} is 8 days ahead", &cluster.id(node)[..8]));
    assert_eq!(cluster.json(&["status"])["healthy"], false);
    assert_eq!(cluster.metric(node, "ministry_node_clock_differs"), 1.0);

    // Of the two that are left, only one has the right time.
    let other = wait::until(MINUTE, "another minister", || {
        Some(cluster.minister(1)).filter(|other| *other != node)
    });
    cluster.stop_node(other);
    let third = 3 - node - other;
    wait::until_true(MINUTE, "the third node leads", || {
        cluster.president() == third && cluster.minister(1) == third
    });
    cluster.ctl(&["trash", "restore", "/file"]).ok();
    assert_eq!(fs::read(cluster.mount(0).join("file")).unwrap(), b"kept");
}

#[test]
fn a_clone_ends_and_its_original_goes_on() {
    let mut cluster = three_nodes();
    let (original, clone) = (1, 3);
    cluster.stop_node(original);
    Program::new("cp").arg("-a").args([cluster.data(original), cluster.data(clone)]).ok();
    cluster.bring_back(original);
    cluster.set(clone, "listen", &format!("{:?}", cluster.ports().node(clone)));
    cluster.set(clone, "metrics", &format!("{:?}", cluster.ports().metrics(clone)));
    let registrations =
        |cluster: &Cluster| cluster.ctl(&["events"]).ok().matches("register").count();
    let before = registrations(&cluster);
    cluster.spawn_node(clone);
    let ended = cluster.running(clone).wait(MINUTE).expect("the clone ends");
    let (log, address) = (cluster.log_of(clone), cluster.ports().node(original));
    assert!(
        ended.code() == Some(3) && log.contains(&format!("already runs at {address}")),
        "{log}"
    );
    cluster.wait_until_healthy();
    assert!(cluster.runs(original) && registrations(&cluster) == before);
}

#[test]
fn groups_without_a_current_store_wait_until_an_operator_trusts_one() {
    let mut cluster = three_nodes();
    fs::write(cluster.mount(0).join("file"), b"y\n".repeat(150_000)).unwrap();
    Program::script("sync file").dir(cluster.mount(0)).ok();
    let refused = cluster.ctl(&["node", "trust", cluster.id(0)]).fails();
    assert!(refused.err.contains("no placement group waits"), "{refused}");
    let restart = |cluster: &mut Cluster, script: &str| {
        // All stop answering at once, so that none leaves the in-sync sets.
        (0..3).for_each(|node| cluster.pause_node(node));
        (0..3).for_each(|node| cluster.kill_node(node));
        (0..3).for_each(|node| drop(Program::script(script).dir(&cluster.data(node)).ok()));
        cluster.start_nodes(0..3);
    };
    let last_epoch = epochs(&cluster).max();
    restart(&mut cluster, "cp -a chunks chunks.old");
    wait::until_true(MINUTE, "all groups begin anew", || epochs(&cluster).min() > last_epoch);
    cluster.wait_until_healthy();
    restart(&mut cluster, "rm -r chunks; mv chunks.old chunks");
    await_finding(&cluster, "64 placement groups wait for a current store");
    assert_eq!(cluster.json(&["status"])["healthy"], false);
    assert_eq!(cluster.json(&["node", "trust", cluster.id(2)])["placement_groups"], 64);
    cluster.wait_until_healthy();
    assert!(cluster.ctl(&["events", "--json"]).ok().contains("an operator trusts"));
    let mount = cluster.add_mount();
    assert_eq!(fs::read(cluster.mount(mount).join("file")).unwrap(), b"y\n".repeat(150_000));
}

fn epochs(cluster: &Cluster) -> impl Iterator<Item = u64> + use<> {
    let groups = cluster.json(&["pgs"])["placement_groups"].as_array().expect("a list").clone();
    groups.into_iter().map(|group| group["epoch"].as_u64().expect("a number"))
}
