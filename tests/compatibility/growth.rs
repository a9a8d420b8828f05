//! A cluster that a release has stored grows under load, so that its placement groups split and move.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, sizes, wait};
use serde_json::Value;

use crate::folders::{CONTENTS, isolate, run, start_stored};
use crate::release::Release;
use crate::{certificates, volumes};

/// Time limit for all splits and moves.
const MOVES: Duration = Duration::from_secs(1200);
/// Time without a change of any group after which the president has nothing left to do.
const AT_REST: Duration = Duration::from_secs(4);

pub fn groups(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["pgs"])["placement_groups"].as_array().unwrap().clone()
}

/// Adds nodes, and waits until each has data and no group changes any more.
pub fn grow(cluster: &mut Cluster, nodes: usize) -> Vec<Value> {
    while cluster.nodes() < nodes {
        cluster.add_node();
    }
    let mut before = Vec::new();
    wait::until(MOVES, "the placement groups have spread", || {
        // Sleep: nothing announces that the president plans no further move, so the groups must stay equal for a while.
        std::thread::sleep(AT_REST);
        let now = groups(cluster);
        let in_sync = || now.iter().map(|group| group["in_sync"].as_array().unwrap());
        let used: BTreeSet<_> = in_sync().flatten().map(Value::as_str).collect();
        let has_spread = used.len() == nodes && in_sync().all(|members| members.len() == 3);
        (std::mem::replace(&mut before, now.clone()) == now && has_spread).then_some(now)
    })
}

/// Lists the files of the fixture.
fn stored_contents() -> String {
    CONTENTS
        .replace("-mindepth 1", "")
        .replace("find .", "find . -mindepth 1 -name 'load-*' -prune -o")
}

fn check(release: &Release, nodes: usize) {
    isolate();
    let mut cluster = Cluster::bare();
    release.unpack_into("killed", cluster.top());
    // Joins need the authority in the cluster log, so the certificates cannot be renewed.
    certificates::return_to_their_time(&mut cluster);
    let stored = fs::read_to_string(cluster.top().join("contents.txt")).unwrap();
    start_stored(&mut cluster, 3);
    let unsplit = grow(&mut cluster, 5).len();
    // The second mount must not be the limited one.
    let _ = fs::remove_dir_all(cluster.top().join(volumes::LIMITED));
    let [writing, reading] = ["noatime", "noatime,cache=none"].map(|options| {
        let number = cluster.add_mount_with(options);
        cluster.mount(number).to_owned()
    });

    // `part` has a pool of its own.
    let places = [
        (Kind::Large, "load-large"),
        (Kind::Overwrite, "load-pages"),
        (Kind::Append, "part/load-logs"),
        (Kind::Overwrite, "part/load-pages"),
    ];
    let mut load = Load::new(1, &places);
    load.prepare(&writing);
    let (running, begun) = (load.start(&writing), Instant::now());
    running.slow_down(Duration::from_millis(100));
    let grown = std::thread::scope(|scope| {
        let (_growing, ended) = std::sync::mpsc::channel::<()>();
        let (reading, stored) = (&reading, &stored);
        scope.spawn(move || {
            while ended.recv_timeout(AT_REST) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                assert!(
                    run(reading, &stored_contents()) == *stored,
                    "a stored file reads differently"
                );
            }
        });
        grow(&mut cluster, nodes)
    });
    running.wait_until_all_go_on(Duration::from_secs(60));
    let mut load = running.stop();
    println!(
        "{nodes} nodes and {} groups after {:.0?}\n{}",
        grown.len(),
        begun.elapsed(),
        load.summary()
    );
    assert!(grown.len() > unsplit, "no group has split");
    load.verify(&reading);
    assert_eq!(run(&reading, &stored_contents()), stored);

    let scrub = cluster.json(&["scrub", "--wait"]);
    let reports = scrub["nodes"].as_array().unwrap();
    let sum = |field| reports.iter().map(|node| node[field].as_u64().unwrap()).sum::<u64>();
    assert!(sum("files") > 0 && sum("repaired_bytes") == 0 && sum("failed") == 0, "{scrub}");
    run(&writing, "sync -f .");
    cluster.assert_all_run();
    cluster.kill_all(true);

    // Former members still have outdated copies, so the rescue must know the group of each object.
    let target = cluster.scratch().join("rescued");
    let rescue = cluster.ministryd(&["rescue", "--to"]).arg(&target).arg("--from");
    rescue.args((0..nodes).map(|node| cluster.data(node))).within(MOVES).ok();
    load.verify(&target);
    assert_eq!(run(&target, &stored_contents()), stored);
}

#[test]
fn a_stored_cluster_grows_under_load_without_an_error_or_a_wrong_byte() {
    let nodes = sizes::size("MINISTRY_GROWTH_NODES", 10, 30) as usize;
    // Groups that have split once split again only from 17 nodes on.
    let splitting = Release::all().filter(|release| !release.has_volumes() || nodes >= 17);
    splitting.for_each(|release| check(&release, nodes));
}
