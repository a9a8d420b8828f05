//! Directories have their own numbers of replicas.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, tree, wait};

use crate::MINUTE;

fn wait_for_replicas(cluster: &Cluster, count: u64) {
    wait::until_true(2 * MINUTE, "all groups of the pool have these replicas", || {
        let pool = &cluster.json(&["pools"])["pools"][1];
        pool["in_sync_min"] == count && pool["in_sync_max"] == count
    });
}

/// Writes a file. Returns its inode.
fn write(cluster: &Cluster, name: &str) -> u64 {
    let path = cluster.mount(0).join(name);
    fs::write(&path, tree::bytes(1, 100_000)).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    fs::metadata(&path).unwrap().ino()
}

#[test]
fn a_directory_has_the_replicas_of_its_pool_and_follows_changes_under_load() {
    let mut cluster = Cluster::with_two_mounts();
    let [vault, theirs] = [0, 1].map(|mount| cluster.mount(mount).join("vault"));
    let create = ["ministry", "create", "--subtree", "/vault", "--wait", "--replicas"];
    fs::create_dir_all(vault.join("inner")).unwrap();
    for (numbers, why) in [
        (&["2"][..], "give 3 to 7"),
        (&["7", "--min-replicas", "6"], "needs 6 storage nodes"),
        (&["3"], "abandoned"),
    ] {
        let refused = cluster.ctl(&create).args(numbers).fails();
        assert!(refused.err.contains(why), "{refused}");
    }
    fs::remove_dir(vault.join("inner")).unwrap();
    cluster.ctl(&create).arg("4").ok();
    wait_for_replicas(&cluster, 4);
    fs::create_dir(vault.join("inner")).unwrap();
    assert!(cluster.create_ministry("/vault/inner").status.success());
    let files = ["plain", "vault/file", "vault/inner/file"].map(|name| write(&cluster, name));
    assert_eq!(files.map(|inode| cluster.objects_of(inode).len()), [3, 4, 4]);

    let mut load = Load::new(1, &[(Kind::Overwrite, "overwrite"), (Kind::Append, "append")]);
    load.prepare(&vault);
    let running = load.start(&vault);
    cluster.ctl(&["pool", "set", "1", "--replicas", "5"]).ok();
    wait_for_replicas(&cluster, 5);
    assert_eq!(files.map(|inode| cluster.objects_of(inode).len()), [3, 5, 5]);
    fs::remove_file(vault.join("inner/file")).unwrap();
    cluster.wait_until_purged(files[2], MINUTE);

    // Two nodes fail that the ministries on the path can spare.
    let ministries = [1, 3].map(|ministry| cluster.members(ministry));
    let mut pairs = (0..5).flat_map(|one| (0..one).map(move |other| [one, other]));
    let spare =
        pairs.find(|pair| ministries.iter().all(|of| !pair.iter().all(|node| of.contains(node))));
    let spare = spare.expect("two ministries have at most six of ten pairs");
    spare.iter().for_each(|node| cluster.kill_node(*node));
    wait_for_replicas(&cluster, 3);
    running.wait_until_all_go_on(MINUTE);
    cluster.start_nodes(spare);
    wait_for_replicas(&cluster, 5);

    cluster.ctl(&["pool", "set", "1", "--replicas", "3"]).ok();
    wait_for_replicas(&cluster, 3);
    running.stop().verify(&theirs);
    assert!(fs::read(theirs.join("file")).unwrap() == tree::bytes(1, 100_000));
}

#[test]
fn writes_wait_below_the_minimum_and_a_drain_may_go_down_to_it() {
    let mut cluster = Cluster::start();
    fs::create_dir(cluster.mount(0).join("vault")).unwrap();
    let create = ["ministry", "create", "--subtree", "/vault", "--wait"];
    cluster.ctl(&create).args(["--replicas", "5", "--min-replicas", "5"]).ok();
    write(&cluster, "vault/file");
    let file = File::options().write(true).open(cluster.mount(0).join("vault/file")).unwrap();
    cluster.kill_node(4);
    wait_for_replicas(&cluster, 4);
    let writer = std::thread::spawn(move || file.write_all_at(b"new", 0).and(file.sync_all()));
    write(&cluster, "plain");
    // Sleep: a write that is wrongly accepted ends meanwhile. A right one does nothing.
    std::thread::sleep(Duration::from_secs(2));
    assert!(!writer.is_finished(), "four replicas are not enough");
    cluster.ctl(&["pool", "set", "1", "--min-replicas", "4"]).ok();
    writer.join().unwrap().unwrap();

    cluster.start_node(4);
    cluster.wait_until_healthy();
    cluster.ctl(&["node", "drain", cluster.id(3), "--wait"]).within(2 * MINUTE).ok();
    wait_for_replicas(&cluster, 4);
}
