//! Bits flip on the disks of single nodes. No wrong byte is served, and everything is repaired.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ministry_raft::{Applied, FileSpool, SnapshotSpool};
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, tree, wait};
use ministry_types::GroupId;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::MINUTE;

/// Flips a random bit in a part of a file.
fn flip(path: &Path, bytes: Range<u64>, random: &mut SmallRng) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let at = random.random_range(bytes);
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << random.random_range(0..8)], at).unwrap();
}

/// Returns the largest file whose name contains this.
fn largest(folder: &Path, part: &str) -> PathBuf {
    let files = fs::read_dir(folder).unwrap().flatten();
    let named = files.filter(|file| file.file_name().to_string_lossy().contains(part));
    named.max_by_key(|file| file.metadata().unwrap().len()).expect("there is one").path()
}

/// Leaves a snapshot as a node does that dies while it installs one.
fn interrupt_an_install(folder: &Path) {
    let mut spool =
        FileSpool::open(folder).unwrap().begin(GroupId(1), &Applied::default()).unwrap();
    spool.write(&tree::bytes(1, 10_000)).unwrap();
    spool.finish().unwrap().mark().unwrap();
}

fn marker(cluster: &Cluster, node: usize) -> String {
    fs::read_to_string(cluster.data(node).join("ministry.toml")).unwrap_or_default()
}

#[test]
fn nodes_with_a_damaged_log_or_state_are_refilled_one_after_the_other() {
    const PLACES: [(&str, &str); 6] = [
        ("log/db", ".log"),
        ("state", ".sst"),
        ("snapshots", "installing"),
        ("log", "watermark"),
        ("state", "MANIFEST"),
        ("log/db", "CURRENT"),
    ];
    let mut random = SmallRng::seed_from_u64(1);
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    tree::make(&cluster.mount(0).join("tree"), 300, 1);
    let expected = tree::read(&cluster.mount(0).join("tree"));
    for round in 0..size("MINISTRY_ROUNDS", 2, 15) as usize {
        let (node, (store, part)) = (round % 3, PLACES[round % PLACES.len()]);
        let (before, damaged) = (marker(&cluster, node), cluster.data(node).join("damaged"));
        cluster.stop_node(node);
        cluster.set(node, "recovery.compare_states_every", "2");
        if store == "snapshots" {
            interrupt_an_install(&cluster.data(node).join(store));
        }
        // The end of a table has filters and padding, whose damage does no harm.
        let file = largest(&cluster.data(node).join(store), part);
        flip(&file, 0..file.metadata().unwrap().len() / 2, &mut random);
        let mut files = 0;
        wait::until_true(
            3 * MINUTE,
            &format!("node {node} is refilled after a flip in {part}"),
            || {
                if !cluster.runs(node) {
                    // As its service manager does.
                    cluster.kill_node(node);
                    cluster.spawn_node(node);
                }
                files += 1;
                fs::write(cluster.mount(0).join(format!("busy-{}", files % 8)), [1; 9_000])
                    .unwrap();
                let status = cluster.json(&["status"]);
                let nodes = status["nodes"].as_array().unwrap();
                let is_gone =
                    nodes.iter().all(|one| !before.contains(one["node"].as_str().unwrap()));
                is_gone && nodes.len() == 3 && status["healthy"] == true
            },
        );
        assert!(damaged.join(store).exists(), "nothing is deleted");
        fs::remove_dir_all(damaged).unwrap();
    }
    let fresh = cluster.add_mount();
    tree::compare(&expected, &tree::read(&cluster.mount(fresh).join("tree")));
    assert!(cluster.ctl(&["events", "--json"]).ok().contains("it is retired"));
}

#[test]
fn a_damaged_node_keeps_its_stores_if_they_are_needed_or_it_was_damaged_before() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let (data, before) = (cluster.data(0), marker(&cluster, 0));
    cluster.stop_node(0);
    fs::write(data.join("log/watermark"), "nonsense").unwrap();
    let refused = |cluster: &Cluster, why| {
        let ended = cluster.ministryd(&["run", "--data"]).arg(&data).within(MINUTE).fails();
        assert!(ended.err.contains("'log' is damaged") && ended.err.contains(why), "{ended}");
        assert_eq!(marker(cluster, 0), before);
    };
    fs::create_dir(data.join("damaged")).unwrap();
    refused(&cluster, "damaged before");
    fs::remove_dir(data.join("damaged")).unwrap();
    cluster.stop_node(1);
    refused(&cluster, "nothing was changed");
}

#[test]
fn flipped_bits_in_data_and_checksums_are_never_served_and_one_scrub_repairs_all() {
    /// The 50 blocks of a file, their checksums, and the header.
    static PLACES: [(&str, Range<u64>); 3] =
        [("data", 0..204_800), ("sum", 4096..4296), ("sum", 0..48)];
    let mut random = SmallRng::seed_from_u64(2);
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let files = size("MINISTRY_FLIPS", 60, 300);
    for number in 0..files {
        fs::write(cluster.mount(0).join(number.to_string()), tree::bytes(number, 204_800)).unwrap();
    }
    let masters = |cluster: &Cluster| -> Vec<String> {
        let pgs = cluster.json(&["pgs"]);
        pgs["placement_groups"]
            .as_array()
            .unwrap()
            .iter()
            .map(|pg| pg["master"].to_string())
            .collect()
    };
    let preferred = masters(&cluster);
    // Without open files, so that the node reads all of each file again.
    cluster.stop_node(1);
    let mut replicas = cluster.objects();
    replicas.retain(|path| path.starts_with(cluster.data(1)));
    replicas.sort();
    assert_eq!(replicas.len() as u64, files);
    let damaged = replicas.iter().zip(PLACES.iter().cycle());
    let damaged: Vec<_> =
        damaged.map(|(path, (ending, bytes))| (path.with_extension(ending), bytes)).collect();
    let good: Vec<Vec<u8>> = damaged.iter().map(|(path, _)| fs::read(path).unwrap()).collect();
    damaged.iter().for_each(|(path, bytes)| flip(path, (*bytes).clone(), &mut random));
    let scrub = |cluster: &Cluster| cluster.ctl(&["scrub", "--wait"]).within(2 * MINUTE).ok();
    wait::until_true(MINUTE, "other nodes are the masters", || masters(&cluster) != preferred);
    let partial = cluster.ctl(&["scrub", "--wait"]).within(2 * MINUTE).fails();
    assert!(partial.out.contains("64 placement groups"), "it has not verified the absent node");
    cluster.start_node(1);
    let id = cluster.id(1)[..8].to_owned();
    wait::until_true(MINUTE, "the node is named for its damage", || {
        cluster.json(&["status"])["warnings"].to_string().contains(&id)
    });
    cluster.wait_until_healthy();
    let fresh = cluster.add_mount();
    for number in 0..files / 2 {
        let read = fs::read(cluster.mount(fresh).join(number.to_string())).unwrap();
        assert!(read == tree::bytes(number, 204_800), "file {number}");
    }
    scrub(&cluster);
    for ((path, _), good) in damaged.iter().zip(good) {
        assert!(fs::read(path).unwrap() == good, "{path:?} is not repaired");
    }
    cluster.assert_all_run();
}
