//! Finding out where the time of a call went: traces, slow calls, profiles.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use ministry_tests::{Cluster, Plan, wait};
use serde_json::Value;

use crate::{MINUTE, text};

/// Waits for a line of a mount's log, which must be JSON.
fn logged(cluster: &mut Cluster, mount: usize, wanted: impl Fn(&Value) -> bool) -> Value {
    let log = cluster.mount_process(mount).process().log().to_owned();
    wait::until(MINUTE, "the mount logs the call", || {
        let log = std::fs::read_to_string(&log).unwrap();
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).expect(line)).find(&wanted)
    })
}

#[test]
fn a_traced_write_is_in_the_logs_of_the_minister_and_of_all_replicas() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    std::fs::write(cluster.mount(0).join("untraced"), [1; 100_000]).unwrap();
    assert!((0..3).all(|node| !cluster.log_of(node).contains("trace=")));
    let traced = cluster.add_mount_with("trace,log_format=json");
    cluster.wait_until_healthy();
    let mut file = File::create(cluster.mount(traced).join("traced")).unwrap();
    file.write_all(&[1; 100_000]).unwrap();
    let call = logged(&mut cluster, traced, |line| line["operation"] == "write");
    assert_eq!(call["inode"], file.metadata().unwrap().ino().to_string());
    let id = format!("trace={}", call["trace"].as_str().unwrap());
    let has = |node, wait| {
        cluster.log_of(node).lines().any(|line| line.contains(&id) && line.contains(wait))
    };
    wait::until_true(MINUTE, "the nodes log the write", || {
        (0..3).all(|node| has(node, "disk:")) && (0..3).any(|node| has(node, "log:"))
    });
}

#[test]
fn calls_that_are_sent_later_can_be_followed_to_all_nodes() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let mount = cluster.add_mount_with("trace,log_format=json,cache=full");
    cluster.wait_until_healthy();
    let top = cluster.mount(mount).to_owned();
    let mut file = File::create(top.join("data")).unwrap();
    (0..200).for_each(|_| file.write_all(&[1; 5_000]).unwrap());
    drop(file);
    std::fs::create_dir(top.join("new")).unwrap();
    (0..50).for_each(|name| drop(File::create(top.join(format!("new/{name}"))).unwrap()));
    let log = cluster.mount_process(mount).process().log().to_owned();
    for (operation, at_node) in [("write", "disk:"), ("create", "applied")] {
        let batched = logged(&mut cluster, mount, |line| {
            let Some(id) = line["trace"].as_str().filter(|_| line["message"] == "batched") else {
                return false;
            };
            let call = format!(r#""trace":"{id}","operation":"{operation}""#);
            std::fs::read_to_string(&log).unwrap().contains(&call)
        });
        let id = batched["continues_as"].as_str().unwrap();
        wait::until_true(MINUTE, "all nodes log the batch", || {
            (0..3).all(|node| {
                cluster.log_of(node).lines().any(|line| line.contains(id) && line.contains(at_node))
            })
        });
    }
}

#[test]
fn a_slow_call_is_logged_with_what_it_waited_for() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let mount = cluster.add_mount_with("slow=200ms,log_format=json,cache=none");
    let path = cluster.mount(mount).join("absent");
    assert!(!path.exists());
    (0..3).for_each(|node| cluster.pause_node(node));
    let call = std::thread::spawn(move || path.exists());
    wait::until_a_call_waits(std::process::id());
    // Sleep: this makes the call slow.
    std::thread::sleep(Duration::from_millis(1500));
    (0..3).for_each(|node| cluster.resume_node(node));
    assert!(!call.join().unwrap());
    let line = logged(&mut cluster, mount, |line| {
        line["message"] == "slow call" && line["operation"] == "lookup"
    });
    assert!(line["millis"].as_f64().unwrap() >= 200.0, "{line}");
    assert!(line["waits"].as_str().unwrap().contains("minister:"), "{line}");
    assert_eq!(line["errno"], libc::ENOENT);
}

#[test]
fn a_profile_shows_the_operations_of_a_mount_and_their_waits() {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let top = cluster.mount(0);
    let mut file = File::create(top.join("synced")).unwrap();
    let mut work = || file.write_all(&[1; 10_000]).and_then(|()| file.sync_all()).unwrap();
    work();
    let command = cluster.plain_ctl().args(["profile", text(top), "--for", "500ms"]);
    let profiles = std::thread::spawn(move || {
        [command.clone(), command.arg("--json")].map(|command| {
            wait::until(MINUTE, "a sync ends within a profile", || {
                Some(command.ok()).filter(|out| out.contains("fsync"))
            })
        })
    });
    while !profiles.is_finished() {
        work();
    }
    let [page, json] = profiles.join().unwrap();
    assert!(page.lines().any(|line| line.contains("fsync") && line.contains("storage")), "{page}");
    let profile: Value = serde_json::from_str(&json).unwrap();
    let mut operations = profile["operations"].as_array().unwrap().iter();
    let syncs = operations.find(|one| one["operation"] == "fsync").unwrap();
    let number = |value: &Value| value.as_f64().unwrap();
    assert!(number(&syncs["waits"]["storage"]) <= number(&syncs["seconds"]), "{syncs}");
    assert!(number(&syncs["p50_seconds"]) <= 1.02 * number(&profile["slowest"][0]["seconds"]));
    assert_eq!(profile["leases"]["write"], 1, "the file is being written: {profile}");
    let refused = cluster.plain_ctl().args(["profile", text(&cluster.scratch())]).fails();
    assert!(refused.err.contains("is not a mount point of Ministry"), "{refused}");
}
