//! Provokes the alerts about a node whose store or clock is wrong.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use ministry_tests::{Cluster, Program, tree, wait};

use super::Prometheus;
use crate::MINUTE;

const BAD: usize = 1;

pub(super) fn provoke(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    dispute_a_file(cluster, prometheus);
    damage_many_files(cluster, prometheus);

    for script in ["cp -a chunks chunks.old", "rm -r chunks; mv chunks.old chunks"] {
        cluster.stop_node(BAD);
        Program::script(script).dir(&cluster.data(BAD)).ok();
        cluster.bring_back(BAD);
        write(cluster, "newer", 1);
    }
    prometheus.fires(&["StoreWentBack"], || {});

    cluster.stop_node(BAD);
    cluster.start_node_on_day(BAD, 8);
    prometheus.fires(&["ClockDiffers"], || {});
    cluster.stop_node(BAD);
    cluster.bring_back(BAD);
}

/// Writes a file without a truncation, and returns the data file of its replica on the bad node.
fn write(cluster: &Cluster, name: &str, seed: u64) -> PathBuf {
    let path = cluster.mount(0).join(name);
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(&tree::bytes(seed, 300_000), 0).and_then(|()| file.sync_all()).unwrap();
    let replicas = cluster.objects_of(file.metadata().unwrap().ino());
    replicas.into_iter().find(|path| path.starts_with(cluster.data(BAD))).unwrap()
}

/// One of the two replicas that are in sync goes back.
fn dispute_a_file(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let replica = write(cluster, "disputed", 1);
    let parts = ["data", "sum"].map(|ending| replica.with_extension(ending));
    let older = parts.map(|path| (fs::read(&path).unwrap(), path));
    write(cluster, "disputed", 2);
    cluster.stop_node(2);
    let scrub = |cluster: &Cluster| cluster.ctl(&["scrub", "--wait"]).run().status.success();
    wait::until_true(MINUTE, "two nodes are in sync", || {
        let groups = cluster.json(&["pgs"]);
        let mut groups = groups["placement_groups"].as_array().unwrap().iter();
        groups.all(|group| group["in_sync"].as_array().unwrap().len() == 2)
    });
    // The takeovers compare unfinished writes. A scrub waits for them.
    scrub(cluster);
    older.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    assert!(!scrub(cluster));
    prometheus.fires(&["FilesDisputed"], || {});
    cluster.ctl(&["scrub", "--fs-path", "/disputed", "--prefer", cluster.id(0)]).ok();
    prometheus.ends("FilesDisputed");
    cluster.bring_back(2);
}

fn damage_many_files(cluster: &Cluster, prometheus: &mut Prometheus) {
    for number in 0..8 {
        let replica = write(cluster, &format!("damaged-{number}"), number);
        File::options().write(true).open(replica).unwrap().write_all_at(b"damage", 5_000).unwrap();
    }
    cluster.ctl(&["scrub", "--wait"]).ok();
    prometheus.fires(&["DamagedNode"], || {});
}
