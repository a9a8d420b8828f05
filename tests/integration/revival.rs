//! `ministryctl revive`, after nodes have lost their data folders.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ministry_tests::{Cluster, Plan, tree, wait};
use serde_json::{Value, json};

const REVIVES: Duration = Duration::from_secs(120);
const BYTES: usize = 300_000;

/// Returns the inode number.
fn write_synced(path: &Path, content: &[u8]) -> u64 {
    let mut file = fs::File::create(path).unwrap();
    file.write_all(content).unwrap();
    file.sync_all().unwrap();
    file.metadata().unwrap().ino()
}

#[track_caller]
fn refuses(cluster: &Cluster, words: &[&str], reason: &str) {
    let ended = cluster.ctl(&["revive"]).args(words).fails();
    assert!(ended.err.contains(reason), "{ended}");
}

fn revive<const N: usize>(cluster: &Cluster, lost: [usize; N]) -> (Option<i32>, Value) {
    let command =
        cluster.ctl(&["revive", "--yes", "--json"]).args(lost.map(|node| cluster.id(node)));
    let ended = command.within(REVIVES).run();
    (ended.status.code(), serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended}")))
}

fn column(list: &Value, name: &str) -> Value {
    list.as_array().expect("a list").iter().map(|row| row[name].clone()).collect()
}

fn until_three_are_left(cluster: &Cluster) {
    wait::until_true(REVIVES, "the lost nodes are replaced", || {
        let status = cluster.json(&["status"]);
        status["healthy"] == true
            && column(&status["nodes"], "elector") == json!([true, true, true])
    });
    assert_eq!(cluster.members(1).len(), 3);
}

#[test]
fn a_president_that_is_left_alone_does_not_call_the_cluster_healthy() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    until_three_are_left(&cluster);
    let president = cluster.president();
    (0..3).filter(|node| *node != president).for_each(|node| cluster.kill_node(node));
    wait::until_true(REVIVES / 4, "the doctor names the command", || {
        cluster.ctl(&["doctor"]).run().out.contains("revive --dry-run")
    });
    assert!(cluster.ctl(&["status"]).run().out.contains("1 of 3 answer"));
    wait::until_true(REVIVES / 4, "its health says so too", || {
        cluster.page(president, "/health").contains("no majority")
    });
}

#[test]
fn one_outdated_node_of_three_revives_the_cluster() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let (top, content) = (cluster.mount(0).to_owned(), tree::bytes(1, BYTES));
    let ids = [0, 1, 2].map(|node| cluster.id(node).to_owned());
    write_synced(&top.join("kept"), &content);
    refuses(&cluster, &[], "nothing to revive");
    refuses(&cluster, &[&ids[0], &ids[1], "--yes"], "answers, so it is not lost");
    cluster.stop_node(2);
    let lost = write_synced(&top.join("lost"), b"two nodes have this");
    refuses(&cluster, &[&ids[2], "--yes"], "nothing to revive");
    cluster.kill_all(false);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.spawn_node(2);

    wait::until_true(REVIVES, "the doctor names the command", || {
        cluster.ctl(&["doctor"]).run().out.contains("revive --dry-run")
    });
    let plan = cluster.json(&["revive", "--dry-run"])["plan"].take();
    assert_eq!(column(&plan["logs"], "ministry"), json!([null, 1]), "{plan}");
    assert_eq!(column(&plan["logs"], "survivor"), json!([ids[2], ids[2]]));
    assert!(plan["logs"][1]["last_change"].is_string(), "{plan}");
    assert!(cluster.ctl(&["revive", "--dry-run"]).ok().contains("THE OLD KEYS WORK AGAIN"));
    refuses(&cluster, &[], "without a terminal");
    refuses(&cluster, &["--yes"], "NODE");
    refuses(&cluster, &[&ids[0], "--yes"], "name it as lost too");
    let (code, out) = revive(&cluster, [0, 1]);
    assert_eq!((code, &out["check"]["inodes"]), (Some(0), &json!(2)), "{out}");

    assert!(fs::read(top.join("kept")).unwrap() == content && !top.join("lost").exists());
    assert!(write_synced(&top.join("new"), &content) > lost);
    cluster.spawn_node(1);
    assert_eq!(cluster.running(1).wait(REVIVES).expect("the lost node ends").code(), Some(3));
    assert!(cluster.log_of(1).contains("is revoked"));

    cluster.kill_node(2);
    cluster.start_nodes([2]);
    cluster.add_node();
    cluster.add_node();
    until_three_are_left(&cluster);
    cluster.kill_node(2);
    let other = cluster.add_mount();
    for name in ["kept", "new"] {
        assert!(fs::read(cluster.mount(other).join(name)).unwrap() == content, "{name}");
    }
}

#[test]
fn a_revived_ministry_reports_the_files_that_are_newer_at_storage() {
    let mut cluster = Cluster::start();
    let (top, mut content) = (cluster.mount(0).to_owned(), tree::bytes(1, BYTES));
    cluster.wait_until_healthy();
    let [first, second, survivor] = cluster.members(1)[..] else { panic!("three members") };
    // These files keep a replica that sees all changes.
    let apart = (0..).map(|number| format!("file-{number}")).filter(|name| {
        let objects = cluster.objects_of(write_synced(&top.join(name), &content));
        !objects.iter().any(|object| object.starts_with(cluster.data(survivor)))
    });
    let [cut, removed] = &Vec::from_iter(apart.take(2))[..] else { unreachable!() };
    cluster.ctl(&["check"]).ok();
    cluster.stop_node(survivor);
    content.truncate(BYTES / 2);
    write_synced(&top.join(cut), &content);
    let inode = fs::metadata(top.join(removed)).unwrap().ino();
    fs::remove_file(top.join(removed)).unwrap();
    cluster.wait_until_purged(inode, REVIVES);
    for node in [first, second] {
        cluster.kill_node(node);
        fs::remove_dir_all(cluster.data(node)).unwrap();
    }
    cluster.spawn_node(survivor);
    wait::until_true(REVIVES, "the ministry is down", || {
        let advice = cluster.ctl(&["doctor"]).run().out;
        advice.contains("(/) is down") && advice.contains("revive --dry-run")
    });

    let (code, out) = revive(&cluster, [first, second]);
    assert_eq!((code, column(&out["plan"]["logs"], "ministry")), (Some(1), json!([1])), "{out}");
    assert_eq!(column(&out["repaired"], "path"), json!([format!("/{cut}")]), "{out}");
    assert_eq!(column(&out["check"]["damage"], "path"), json!([format!("/{removed}")]), "{out}");
    content.resize(BYTES, 0);
    assert!(fs::read(top.join(cut)).unwrap() == content);
    fs::remove_file(top.join(removed)).unwrap();
    until_three_are_left(&cluster);
    cluster.ctl(&["revive", "--resume"]).ok();
}

#[test]
fn a_revived_ministry_without_any_member_begins_empty() {
    let mut cluster = Cluster::start();
    let (top, content) = (cluster.mount(0).to_owned(), tree::bytes(1, BYTES));
    let old = write_synced(&top.join("old"), &content);
    cluster.wait_until_healthy();
    let lost: [usize; 3] = cluster.members(1).try_into().unwrap();
    lost.iter().for_each(|node| cluster.kill_node(*node));
    let plan = cluster.ctl(&["revive", "--dry-run"]).ok();
    assert!(plan.contains("ministry 1 (/): ALL FILES"), "{plan}");
    let (code, out) = revive(&cluster, lost);
    assert_eq!((code, &out["check"]["inodes"]), (Some(0), &json!(1)), "{out}");
    // Enough to meet nearly all placement groups.
    for path in (0..200).map(|number| top.join(number.to_string())) {
        assert!(write_synced(&path, &content[..5000]) > old);
    }
    assert_eq!(cluster.json(&["check"])["objects"], 200);
}
