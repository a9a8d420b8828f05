//! A node starts with a log that is an older copy, or that has lost a part.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use ministry_tests::{Cluster, Plan, Program, tree, wait};

use crate::{MINUTE, text};

fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    Program::new("cp").args(["-a", text(from), text(to)]).ok();
}

/// Syncs some small files, which are in the ministry's log.
fn sync_files(cluster: &Cluster, round: &str) {
    for number in 0..20 {
        let mut file = File::create(cluster.mount(0).join(format!("{round}-{number}"))).unwrap();
        file.write_all(round.as_bytes()).unwrap();
        file.sync_all().unwrap();
    }
}

fn assert_has_files(mount: &Path, rounds: &[&str]) {
    for (round, number) in rounds.iter().flat_map(|round| (0..20).map(move |n| (round, n))) {
        assert_eq!(fs::read_to_string(mount.join(format!("{round}-{number}"))).unwrap(), *round);
    }
}

#[test]
fn a_clerk_with_an_older_log_or_folder_is_named_and_refilled() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    for (round, part) in [("log", "log"), ("folder", "")] {
        cluster.wait_until_healthy();
        let (minister, president) = (cluster.minister(1), cluster.president());
        let clerk = (0..3).find(|node| ![minister, president].contains(node)).unwrap();
        let (store, older) = (cluster.data(clerk).join(part), cluster.scratch().join("older"));
        cluster.stop_node(clerk);
        copy(&store, &older);
        cluster.bring_back(clerk);
        sync_files(&cluster, round);
        let applied = |cluster: &Cluster, node| {
            cluster.metric(node, "ministry_raft_applied_index{group=\"1\"}")
        };
        let catch_up = |cluster: &Cluster| {
            cluster.wait_until_healthy();
            let end = applied(cluster, minister);
            wait::until_true(MINUTE, "the clerk has the log", || applied(cluster, clerk) >= end);
        };
        catch_up(&cluster);
        // This flushes the state, so it is newer than the older log.
        cluster.stop_node(clerk);
        copy(&older, &store);
        cluster.spawn_node(clerk);
        // Such a state has the entries that the log has lost, so only the whole folder must be noticed.
        if part.is_empty() {
            let named = format!("the log of node {} went back in time", &cluster.id(clerk)[..8]);
            let is_named = || cluster.ctl(&["doctor"]).run().out.contains(&named);
            wait::until_true(MINUTE, &named, is_named);
        }
        sync_files(&cluster, "later");
        catch_up(&cluster);
    }
    let fresh = cluster.add_mount();
    assert_has_files(cluster.mount(fresh), &["log", "folder", "later"]);
    cluster.assert_all_run();
}

/// Stops all nodes and puts an older folder back at one. Returns the only node that then has the files "synced".
fn revert_while_all_are_down() -> (Cluster, usize) {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let holder = cluster.minister(1);
    let (lagging, reverted) = ((holder + 1) % 3, (holder + 2) % 3);
    let older = cluster.scratch().join("older");
    cluster.stop_node(reverted);
    copy(&cluster.data(reverted), &older);
    cluster.bring_back(reverted);
    cluster.stop_node(lagging);
    sync_files(&cluster, "synced");
    cluster.kill_all(false);
    copy(&older, &cluster.data(reverted));
    (cluster, holder)
}

#[test]
fn after_a_restart_of_all_nodes_the_one_with_the_synced_names_may_be_late() {
    let (mut cluster, holder) = revert_while_all_are_down();
    (0..3).filter(|node| *node != holder).for_each(|node| cluster.spawn_node(node));
    // Sleep: the two others must not go on by themselves meanwhile.
    std::thread::sleep(std::time::Duration::from_secs(8));
    cluster.start_all();
    let fresh = cluster.add_mount();
    assert_has_files(cluster.mount(fresh), &["synced"]);
    cluster.assert_all_run();
}

#[test]
fn after_a_restart_of_all_nodes_one_older_folder_loses_no_synced_name() {
    let (mut cluster, holder) = revert_while_all_are_down();
    // The node with the entries is there when the others start, but cannot lead alone.
    cluster.spawn_node(holder);
    wait::until_true(MINUTE, "the first node runs", || {
        cluster.health(holder).is_some_and(|health| health["reason"] != "the node is starting")
    });
    cluster.start_all();
    let fresh = cluster.add_mount();
    assert_has_files(cluster.mount(fresh), &["synced"]);
    cluster.assert_all_run();
}

fn start_until_refilled(cluster: &mut Cluster, node: usize) {
    let old = cluster.id(node).to_owned();
    cluster.spawn_node(node);
    wait::until_true(3 * MINUTE, "the node is refilled", || {
        if !cluster.runs(node) {
            // As its service manager does.
            cluster.kill_node(node);
            cluster.spawn_node(node);
        }
        let status = cluster.json(&["status"]);
        let nodes = status["nodes"].as_array().unwrap();
        let is_gone = nodes.iter().all(|one| one["node"] != old.as_str());
        is_gone && nodes.len() == 3 && status["healthy"] == true
    });
}

#[test]
fn a_node_that_has_applied_entries_which_the_others_have_lost_is_refilled() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let holder = cluster.minister(1);
    let (lagging, reverted) = ((holder + 1) % 3, (holder + 2) % 3);
    let older = cluster.scratch().join("older");
    cluster.stop_node(reverted);
    copy(&cluster.data(reverted).join("log"), &older);
    copy(&cluster.data(reverted).join("state"), &older.with_extension("state"));
    cluster.bring_back(reverted);
    // Elections without it could give the holder a later term than the others reach, and its log would then win.
    while cluster.president() == lagging {
        cluster.stop_node(lagging);
        cluster.bring_back(lagging);
    }
    cluster.stop_node(lagging);
    sync_files(&cluster, "lost");
    cluster.stop_node(holder);
    cluster.kill_all(true);
    copy(&older, &cluster.data(reverted).join("log"));
    copy(&older.with_extension("state"), &cluster.data(reverted).join("state"));
    cluster.start_nodes([lagging, reverted]);
    wait::until_true(MINUTE, "they go on without the third node", || {
        let mut pages = [lagging, reverted].into_iter().filter_map(|node| cluster.health(node));
        pages.any(|health| health["ministries"][0]["serving"] == true)
    });
    let fresh = cluster.add_mount();
    assert!(!cluster.mount(fresh).join("lost-0").exists(), "only the absent node has it");

    let (running, target) = (cluster.scratch().join("running"), cluster.scratch().join("rescued"));
    cluster.pause_node(lagging);
    copy(&cluster.data(lagging), &running);
    cluster.resume_node(lagging);
    let rescue = cluster.ministryd(&["rescue", "--to", text(&target), "--from", text(&running)]);
    let ended = rescue.arg(cluster.data(holder)).fails();
    let named = format!("ministry 1 lacks changes that only {} has", text(&cluster.data(holder)));
    assert!(ended.out.contains(&named), "{ended}");

    start_until_refilled(&mut cluster, holder);
    assert!(cluster.log_of(holder).contains("have lost entries that this node has applied"));
    assert!(cluster.data(holder).join("damaged/log").exists());
}

fn manifest(data: &Path) -> PathBuf {
    let current = fs::read_to_string(data.join("log/db/CURRENT")).unwrap();
    data.join("log/db").join(current.trim())
}

#[test]
fn a_log_with_a_cut_manifest_is_not_called_valid_and_is_refilled() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let node = (0..3).find(|node| *node != cluster.president()).unwrap();
    let data = cluster.data(node);
    let check = |cluster: &Cluster| cluster.ministryd(&["check", "--data"]).arg(&data);
    cluster.stop_node(node);
    cluster.bring_back(node);
    tree::make(&cluster.mount(0).join("tree"), 40, 1);
    let expected = tree::read(&cluster.mount(0).join("tree"));
    cluster.wait_until_healthy();
    assert!(check(&cluster).ok().contains("the data folder is valid"));
    cluster.stop_node(node);
    assert!(check(&cluster).ok().contains("the data folder is valid"));

    for log in ["processes", "tombstones", "intents"] {
        let path = data.join("chunks").join(log);
        let intact = fs::read(&path).unwrap();
        fs::write(&path, [7; 64]).unwrap();
        let ended = check(&cluster).fails();
        assert!(ended.err.contains(&format!("first record of {log} is damaged")), "{ended}");
        fs::write(&path, intact).unwrap();
    }

    let file = File::options().write(true).open(manifest(&data)).unwrap();
    file.set_len(file.metadata().unwrap().len() * 4 / 5).unwrap();
    let ended = check(&cluster).fails();
    assert_eq!(ended.status.code(), Some(3), "{ended}");
    assert!(ended.err.contains("'log' is damaged"), "{ended}");

    start_until_refilled(&mut cluster, node);
    assert!(data.join("damaged/log").exists());
    let is_named = || cluster.ctl(&["doctor"]).run().out.contains("has joined again, because");
    wait::until_true(MINUTE, "doctor names the node", is_named);
    fs::remove_dir_all(data.join("damaged")).unwrap();
    wait::until_true(MINUTE, "doctor no longer names it", || !is_named());
    let fresh = cluster.add_mount();
    tree::compare(&expected, &tree::read(&cluster.mount(fresh).join("tree")));
}
