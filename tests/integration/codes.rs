//! Cold data in fragments on the nodes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use ministry_tests::tiers::{PATIENCE, QUICK, SEGMENT, cool_all, fragments, status, tier};
use ministry_tests::{Cluster, Plan, Program, tree, wait};

use crate::tiers::{exercise, hot_bytes};

/// Starts seven nodes, and cools one file with the code 4+2. Returns its bytes.
fn start(plan: Plan, flags: &str, size: usize) -> (Cluster, Vec<u8>) {
    let (cluster, bytes) = (Cluster::with(Plan { nodes: 7, ..plan }), tree::bytes(1, size));
    fs::write(cluster.mount(0).join("file"), &bytes).unwrap();
    File::open(cluster.mount(0).join("file")).unwrap().sync_all().unwrap();
    tier(&cluster, &format!("create archive --code 4+2 {flags}")).ok();
    cool_all(&cluster, "archive");
    (cluster, bytes)
}

/// Reads the file past the caches of the mounts and of the masters.
fn read_anew(cluster: &mut Cluster) -> Vec<u8> {
    let running = Vec::from_iter((0..7).filter(|node| cluster.runs(*node)));
    running.iter().for_each(|node| cluster.stop_node(*node));
    cluster.start_nodes(running);
    cluster.wait_until_serving();
    let copy = cluster.scratch().join("copy");
    let _absent_at_first = fs::remove_file(&copy);
    cluster.ctl(&["--timeout", "60s", "get", ":/file"]).arg(&copy).within(PATIENCE).ok();
    fs::read(copy).unwrap()
}

fn held_by(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    fragments(cluster).into_iter().filter(|path| path.starts_with(cluster.data(node))).collect()
}

/// Returns a node with fragments that is no member of the ministry.
fn holder(cluster: &Cluster) -> usize {
    let members = cluster.members(1);
    (0..7).find(|node| !members.contains(node) && !held_by(cluster, *node).is_empty()).unwrap()
}

#[test]
fn a_large_file_takes_half_the_space_and_two_folders_may_lack_in_a_rescue() {
    let (mut cluster, bytes) = start(Plan::default(), "--test-beat 1s", 40 << 20);
    let stored: u64 =
        fragments(&cluster).iter().map(|of| of.metadata().unwrap().blocks() * 512).sum();
    let factor = (stored + hot_bytes(&cluster)) as f64 / bytes.len() as f64;
    assert!((1.5..=1.55).contains(&factor), "{factor}");
    assert!(read_anew(&mut cluster) == bytes);
    cluster.kill_all(true);
    [5, 6]
        .iter()
        .flat_map(|node| held_by(&cluster, *node))
        .for_each(|of| fs::remove_file(of).unwrap());
    let (folders, target) =
        ((0..7).map(|node| cluster.data(node)), cluster.scratch().join("rescued"));
    cluster.plain_ctl().args(["rescue", "--from"]).args(folders).arg("--to").arg(&target).ok();
    assert!(fs::read(target.join("file")).unwrap() == bytes);
}

#[test]
fn any_two_fragments_of_each_segment_can_be_lost_and_come_back_by_themselves() {
    let pairs = Vec::from_iter((0..6).flat_map(|one| (0..one).map(move |other| [one, other])));
    let (mut cluster, bytes) = start(Plan::default(), QUICK, pairs.len() * SEGMENT);
    let before = fragments(&cluster);
    assert_eq!(before.len(), 6 * pairs.len());
    let lost = Vec::from_iter(
        before.chunks(6).zip(&pairs).map(|(stripe, pair)| pair.map(|at| &stripe[at])),
    );
    for [absent, short] in &lost {
        fs::remove_file(absent).unwrap();
        File::options().write(true).open(short).unwrap().set_len(5000).unwrap();
    }
    assert!(read_anew(&mut cluster) == bytes);
    wait::until_true(PATIENCE, "they are replaced", || {
        let now = fragments(&cluster);
        now.len() == before.len() && lost.iter().flatten().all(|old| !now.contains(old))
    });
    // Now the new ones must be right, and only a reading finds this damage.
    for stripe in fragments(&cluster).chunks(6) {
        for path in stripe.iter().filter(|path| before.contains(path)).take(2) {
            File::options().write(true).open(path).unwrap().write_all_at(b"damage", 9).unwrap();
        }
    }
    assert!(read_anew(&mut cluster) == bytes);
    tier(&cluster, "check archive --read").ok();
    let is_damaged =
        |path: &PathBuf| fs::read(path).is_ok_and(|stored| stored[9..].starts_with(b"damage"));
    wait::until_true(PATIENCE, "the damage is gone", || {
        !fragments(&cluster).iter().any(is_damaged)
    });
    fs::remove_file(cluster.mount(0).join("file")).unwrap();
    wait::until_true(PATIENCE, "the tier is empty", || fragments(&cluster).is_empty());
}

#[test]
fn the_fragments_of_a_dead_node_are_rebuilt_and_its_old_ones_are_deleted() {
    let plan = Plan { settings: &[("recovery.move_data_after", "20")], ..Plan::default() };
    let (mut cluster, bytes) = start(plan, QUICK, 12 * SEGMENT);
    let dead = holder(&cluster);
    let count = held_by(&cluster, dead).len();
    cluster.kill_node(dead);
    wait::until_true(PATIENCE, "it is missed", || {
        status(&cluster)["degraded_bytes"].as_u64() > Some(0)
    });
    wait::until_true(PATIENCE, "they are rebuilt", || status(&cluster)["degraded_bytes"] == 0);
    assert_eq!(fragments(&cluster).len(), 6 * 12 + count);
    assert!(read_anew(&mut cluster) == bytes);
    cluster.start_node(dead);
    wait::until_true(PATIENCE, "its old ones are deleted", || held_by(&cluster, dead).is_empty());
}

#[test]
fn a_check_that_misses_a_holder_does_not_read_the_tier_at_each_beat() {
    let (mut cluster, _) = start(Plan::default(), QUICK, 24 * SEGMENT);
    let dead = holder(&cluster);
    cluster.kill_node(dead);
    tier(&cluster, "check archive --read").fails();
    // Only a reading would find this.
    let paths = Vec::from_iter(
        fragments(&cluster).into_iter().filter(|of| !of.starts_with(cluster.data(dead))),
    );
    for path in &paths {
        File::options().write(true).open(path).unwrap().write_all_at(b"damage", 9).unwrap();
    }
    // Each beat logs two orders, and is followed by a repetition of the incomplete check.
    let orders = || cluster.metric_sum(r#"ministry_president_logged_orders_total{order="tier"}"#);
    let before = orders();
    wait::until_true(PATIENCE, "four beats pass", || orders() >= before + 8.0);
    assert_eq!(status(&cluster)["unreadable_bytes"], 0);
}

#[test]
fn a_node_leaves_only_without_fragments() {
    let (mut cluster, bytes) = start(Plan::default(), QUICK, 12 * SEGMENT);
    let node = |verb: &str, node: usize| {
        cluster.ctl(&["--timeout", "120s", "node", verb, cluster.id(node)]).within(PATIENCE)
    };
    let first = holder(&cluster);
    node("drain", first).arg("--wait").ok();
    wait::until_true(PATIENCE, "its fragments are deleted", || held_by(&cluster, first).is_empty());
    node("remove", first).ok();
    // Six nodes are left, and each has a fragment of each piece.
    let second = holder(&cluster);
    node("drain", second).ok();
    let refused = node("remove", second).fails();
    assert!(refused.err.contains("holds 12 fragments"), "{refused}");
    cluster.kill_node(first);
    assert!(read_anew(&mut cluster) == bytes);
}

#[test]
fn a_fragment_that_cannot_move_still_counts_in_its_domain() {
    const DOMAINS: [&str; 7] = ["'a'", "'a'", "'a'", "'b'", "'b'", "'c'", "'c'"];
    let mut cluster = Cluster::with(Plan { nodes: 7, ..Plan::default() });
    cluster.kill_all(false);
    (0..7).for_each(|node| cluster.set(node, "failure_domain", DOMAINS[node]));
    cluster.start_all();
    fs::write(cluster.mount(0).join("file"), tree::bytes(1, 24 * SEGMENT)).unwrap();
    tier(&cluster, &format!("create archive --code 4+2 {QUICK}")).ok();
    wait::until_true(PATIENCE, "all cool", || {
        cool_all(&cluster, "archive");
        status(&cluster)["cold_bytes"] == 24 * SEGMENT
    });
    for node in [3, 0] {
        cluster.ctl(&["node", "drain", cluster.id(node)]).ok();
    }
    wait::until_true(PATIENCE, "one is empty", || held_by(&cluster, 0).is_empty());
    assert_eq!([1, 2, 3].map(|node| held_by(&cluster, node).len()), [24; 3]);
}

/// Damages the stores of a node, and waits until it serves with a new identity.
fn rejoin(cluster: &mut Cluster, node: usize) {
    let data = cluster.data(node);
    cluster.stop_node(node);
    Program::script("for file in state/MANIFEST-*; do echo damage 1<>$file; done").dir(&data).ok();
    cluster.start_node(node);
    assert!(data.join("damaged/state").exists(), "it has joined again");
}

#[test]
fn the_old_fragments_of_a_new_identity_are_deleted_when_they_are_replaced() {
    let (mut cluster, bytes) = start(Plan::default(), QUICK, 12 * SEGMENT);
    let node = holder(&cluster);
    let before = held_by(&cluster, node);
    rejoin(&mut cluster, node);
    wait::until_true(PATIENCE, "they are replaced", || {
        before.iter().all(|old| !old.exists()) && fragments(&cluster).len() == 6 * 12
    });
    let find =
        Program::script("find chunks -path '*/fragments/*' -type f").dir(&cluster.data(node));
    assert_eq!(find.ok().lines().count(), held_by(&cluster, node).len());
    assert!(read_anew(&mut cluster) == bytes);
}

#[test]
fn the_deletions_for_a_drained_node_that_is_down_reach_any_node_with_its_disk() {
    let (mut cluster, _) = start(Plan::default(), QUICK, 12 * SEGMENT);
    let (node, other) = (holder(&cluster), cluster.members(1)[0]);
    let before = held_by(&cluster, node);
    cluster.kill_node(node);
    let copy = Program::new("cp").arg("-a").arg(cluster.data(node).join("chunks/fragments"));
    copy.arg(cluster.data(other).join("chunks")).ok();
    cluster.ctl(&["node", "drain", cluster.id(node)]).ok();
    wait::until_true(PATIENCE, "the copies are gone", || {
        status(&cluster)["degraded_bytes"] == 0
            && fragments(&cluster).len() == 6 * 12 + before.len()
    });
}

#[test]
fn the_intact_fragments_of_a_lost_piece_leave_a_drained_node() {
    let (cluster, _) = start(Plan::default(), QUICK, SEGMENT);
    let node = holder(&cluster);
    let own = held_by(&cluster, node);
    for path in fragments(&cluster).iter().filter(|path| !own.contains(path)).take(3) {
        File::options().write(true).open(path).unwrap().write_all_at(b"damage", 9).unwrap();
    }
    let drain = cluster.ctl(&["--timeout", "60s", "node", "drain", cluster.id(node), "--wait"]);
    drain.within(PATIENCE).ok();
    assert_eq!(status(&cluster)["unreadable_bytes"], SEGMENT);
}

#[test]
fn the_old_fragments_of_a_new_identity_stay_while_a_piece_needs_them() {
    let (mut cluster, bytes) = start(Plan::default(), "--test-segment-bytes 262144", SEGMENT);
    let node = holder(&cluster);
    let (data, own) = (cluster.data(node), held_by(&cluster, node));
    // No quick check finds this. With three of them, nothing can be rebuilt.
    let others = Vec::from_iter(fragments(&cluster).into_iter().filter(|path| !own.contains(path)));
    let intact = fs::read(&others[0]).unwrap();
    for path in &others[..3] {
        File::options().write(true).open(path).unwrap().write_all_at(b"damage", 9).unwrap();
    }
    // The id of a node is read from its folder at the first call.
    let known = Vec::from_iter((0..7).map(|of| cluster.id(of).to_owned()));
    rejoin(&mut cluster, node);
    fs::remove_dir_all(data.join("damaged")).unwrap();
    wait::until_true(PATIENCE, "a repair fails", || {
        status(&cluster)["unreadable_bytes"] == SEGMENT
    });
    let new = &wait::until(PATIENCE, "the new identity is listed", || {
        let list = cluster.json(&["node", "list"]);
        let ids = list["nodes"].as_array().unwrap().iter().filter_map(|of| of["node"].as_str());
        ids.map(str::to_owned).find(|id| !known.contains(id))
    });
    cluster.ctl(&["--timeout", "120s", "node", "drain", new, "--wait"]).within(PATIENCE).ok();
    let refused = cluster.ctl(&["node", "remove", new]).fails();
    assert!(refused.err.contains("an earlier identity"), "{refused}");
    fs::write(&others[0], intact).unwrap();
    assert!(read_anew(&mut cluster) == bytes);
}

#[test]
fn a_code_that_lacks_nodes_is_named_by_drain_doctor_and_settings() {
    let (mut cluster, _) = start(Plan::default(), "--test-segment-bytes 262144", SEGMENT);
    let holders = Vec::from_iter((0..7).filter(|node| !held_by(&cluster, *node).is_empty()));
    // The electors and the ministry keep their majorities.
    let (members, nodes) = (cluster.members(1), cluster.json(&["node", "list"]));
    let plain = nodes["nodes"].as_array().unwrap().iter().filter(|of| of["elector"] == false);
    let mut plain = plain.map(|of| cluster.node_of(of["node"].as_str().unwrap()));
    let lost = plain.find(|node| holders.contains(node)).unwrap();
    let away =
        Vec::from_iter(holders.into_iter().filter(|of| *of != lost && !members.contains(of)));
    [lost, away[0], away[1]].into_iter().for_each(|node| cluster.kill_node(node));
    wait::until_true(PATIENCE, "it is unreadable", || {
        status(&cluster)["unreadable_bytes"] == SEGMENT
    });
    let ended = cluster.ctl(&["node", "drain", cluster.id(lost), "--lost"]).run();
    assert!(
        ended.status.success() && ended.err.contains("would lack more than 2 nodes"),
        "{ended}"
    );
    cluster.start_node(away[0]);
    wait::until_true(PATIENCE, "doctor asks for a node", || {
        cluster.ctl(&["doctor"]).ok().contains("Start or add a node")
    });
    let settings = cluster.scratch().join("settings.toml");
    fs::write(&settings, cluster.ctl(&["settings", "export"]).ok().replace("archive", "other"))
        .unwrap();
    let ended = cluster.ctl(&["settings", "apply", "--dry-run"]).arg(&settings).fails();
    assert!(ended.err.contains("needs 6 storage nodes"), "{ended}");
}

#[test]
fn a_revival_names_the_cold_data_that_it_loses() {
    let (mut cluster, _) = start(Plan::default(), QUICK, 12 * SEGMENT);
    let members = cluster.members(1);
    let lost = [members[0], members[1], holder(&cluster)];
    lost.iter().for_each(|node| cluster.kill_node(*node));
    let revive = cluster.ctl(&["revive", "--yes"]).args(lost.map(|node| cluster.id(node)));
    let ended = revive.within(PATIENCE).fails();
    assert!(ended.out.contains("the tier archive: EVEN OLD FILES"), "{ended}");
    assert!(ended.err.contains("of cold data cannot be read"), "{ended}");
    assert_eq!(status(&cluster)["paused"], "the cluster was revived");
}

#[test]
fn fsx_git_and_sqlite_run_beside_the_coding() {
    let cluster = Cluster::start();
    tier(&cluster, &format!("create archive --code 3+2 {}", QUICK.replace("262144", "65536"))).ok();
    exercise(&cluster, "archive");
}
