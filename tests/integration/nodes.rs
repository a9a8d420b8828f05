//! Nodes are drained and removed, and damaged replicas repaired, while programs work.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, Plan, Program, sizes, tree, wait};
use serde_json::Value;

/// Time limit for moving the data of a node.
const MOVES: Duration = Duration::from_secs(90);

fn size(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

#[test]
fn a_minister_is_replaced_under_load_and_a_wiped_node_is_refused() {
    let mut cluster = Cluster::with(Plan { nodes: 5, mounts: 2, ..Plan::default() });
    let places = [(Kind::Small, "small"), (Kind::Large, "large"), (Kind::Append, "append")];
    let mut load = Load::new(1, &places);
    load.prepare(cluster.mount(0));
    let running = load.start(cluster.mount(0));
    let node = cluster.minister(1);
    let id = cluster.id(node).to_owned();
    let early = cluster.ctl(&["node", "remove", &id]).fails();
    assert!(early.err.contains("node drain"), "{early}");
    let alive = cluster.ctl(&["node", "drain", &id, "--lost"]).fails();
    assert!(alive.err.contains("is alive"), "{alive}");

    let other = (0..5).find(|other| !cluster.members(1).contains(other)).expect("an idle node");
    let replace = ["node", "replace", &id[..12], "--by", cluster.id(other), "--timeout", "80s"];
    let replaced = cluster.ctl(&replace).within(MOVES).ok();
    assert!(replaced.contains("stop the ministryd of"), "{replaced}");
    cluster.kill_node(node);
    let status = cluster.wait_until_healthy();
    let nodes = status["nodes"].as_array().expect("a list");
    assert!(nodes.len() == 4 && nodes.iter().all(|one| one["node"] != id.as_str()), "{status}");
    assert_ne!(cluster.minister(1), node);

    let mut load = running.stop();
    load.verify(cluster.mount(1));

    // Its key and its certificate are still there, but what it has promised is not.
    let is_other = |other: &usize| ![node, cluster.president()].contains(other);
    let wiped = (0..5).find(is_other).expect("five nodes");
    cluster.kill_node(wiped);
    for store in ["log", "state", "chunks", "snapshots"] {
        fs::remove_dir_all(cluster.data(wiped).join(store)).unwrap();
    }
    fs::remove_file(cluster.data(wiped).join("stores-made")).unwrap();
    cluster.spawn_node(wiped);
    let status = cluster.running(wiped).wait(crate::MINUTE).expect("the node ends");
    assert_eq!(status.code(), Some(3));
    assert!(cluster.log_of(wiped).contains("was wiped or replaced"));
    let id = cluster.id(wiped).to_owned();
    wait::until_true(MOVES, "the wiped node is down", || {
        let status = cluster.json(&["status"]);
        let mut nodes = status["nodes"].as_array().expect("a list").iter();
        nodes.any(|one| one["node"] == id.as_str() && one["condition"] == "down")
    });
    let lost = ["node", "drain", &id, "--lost", "--wait", "--timeout", "80s"];
    cluster.ctl(&lost).within(MOVES).ok();
    cluster.ctl(&["node", "remove", &id]).ok();
    load.verify(cluster.mount(0));
}

#[test]
fn a_scrub_repairs_a_damaged_replica() {
    let cluster = Cluster::start();
    let path = cluster.mount(0).join("file");
    let content: Vec<u8> = (0..300_000u32).map(|at| (at % 251) as u8).collect();
    fs::write(&path, &content).unwrap();
    fs::File::open(&path).unwrap().sync_all().unwrap();
    for replica in &cluster.objects_of(fs::metadata(&path).unwrap().ino())[..2] {
        let file = fs::OpenOptions::new().write(true).open(replica).unwrap();
        file.write_all_at(b"damage", 123_456).unwrap();
    }
    let scrub = |expected| {
        cluster.ctl(&["scrub", "--wait", "--timeout", "60s"]).within(MOVES).ok();
        let report = cluster.json(&["scrub", "--progress"]);
        let nodes = report["nodes"].as_array().expect("a list");
        let sum = |name: &str| nodes.iter().map(|node| size(&node[name])).sum::<u64>();
        assert_eq!((sum("repaired_bytes"), sum("failed")), (expected, 0), "{report}");
    };
    scrub(2 * 4096);
    scrub(0);
    assert!(fs::read(&path).unwrap() == content);
}

#[test]
fn a_cluster_moves_to_other_nodes_under_load() {
    let nodes = sizes::size("MINISTRY_NODES", 3, 5) as usize;
    let mut cluster = Cluster::with(Plan { nodes, ..Plan::default() });
    let mut load = Load::new(1, &[(Kind::Overwrite, "overwrite"), (Kind::Rename, "rename")]);
    load.prepare(cluster.mount(0));
    let running = load.start(cluster.mount(0));
    for old in 0..nodes {
        let new = cluster.add_node();
        cluster
            .ctl(&["node", "replace", cluster.id(old), "--by", cluster.id(new)])
            .within(2 * MOVES)
            .ok();
        cluster.kill_node(old);
    }
    cluster.wait_until_healthy();
    let mut load = running.stop();
    load.verify(cluster.mount(0));
    let known = fs::read_to_string(cluster.top().join("clients/client-0/addresses")).unwrap();
    assert!(known.contains(&cluster.ports().node(nodes)), "the next mount needs it: {known}");
}

#[test]
fn a_returning_node_gets_only_what_has_changed() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let bytes = sizes::size("MINISTRY_RESYNC_MIB", 32, 2048) << 20;
    let file = fs::File::create(cluster.mount(0).join("file")).unwrap();
    let (old, new) = (tree::bytes(1, 1 << 20), tree::bytes(2, 4096));
    (0..bytes).step_by(old.len()).for_each(|at| file.write_all_at(&old, at).unwrap());
    file.sync_all().unwrap();
    cluster.wait_until_healthy();
    let copied = |cluster: &Cluster| -> f64 {
        (0..2).map(|node| cluster.metric(node, "ministry_storekeeper_copied_bytes_total")).sum()
    };
    let before = copied(&cluster);
    cluster.kill_node(2);
    (0..bytes).step_by(100 * new.len()).for_each(|at| file.write_all_at(&new, at).unwrap());
    file.sync_all().unwrap();
    // Sleep: this is the duration of the fault.
    std::thread::sleep(Duration::from_secs(sizes::size("MINISTRY_AWAY_SECONDS", 0, 60)));
    cluster.start_node(2);
    ministry_tests::wait::until_true(5 * MOVES, "the node is in sync", || {
        cluster.json(&["status"])["healthy"] == true
    });
    let percent = 100.0 * (copied(&cluster) - before) / bytes as f64;
    println!("1 % was changed, {percent:.2} % copied");
    assert!((1.0..5.0).contains(&percent), "{percent} % were copied");
}

#[test]
fn weights_follow_the_disks_unless_they_are_set() {
    let plan = Plan { nodes: 3, mounts: 0, disk_bytes: Some(1 << 30), ..Default::default() };
    let mut cluster = Cluster::with(plan);
    cluster.kill_all(false);
    cluster.set(2, "storage_weight", "1");
    Program::new("mount").args(["-o", "remount,size=3G"]).arg(cluster.data(0)).ok();
    cluster.start_all();
    wait::until_true(MOVES, "the weights are shown", || {
        let status = cluster.wait_until_healthy();
        let mut weights = [None; 3];
        for node in status["nodes"].as_array().unwrap() {
            weights[cluster.node_of(node["node"].as_str().unwrap())] =
                node["storage_weight"].as_f64();
        }
        weights == [1.5, 0.5, 1.0].map(Some)
    });
}
