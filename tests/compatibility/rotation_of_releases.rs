//! The mounts and commands of the last release go on while these nodes replace their authority.

use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, Plan, wait};

use crate::rolling::old_programs;

#[test]
fn the_mounts_of_the_last_release_see_no_error_in_two_rotations() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    cluster.use_programs(&old_programs());
    let mounts = [cluster.add_mount(), cluster.add_limited_mount(&["--map-uids", "0:0:65536"])];
    cluster.use_programs(&binaries());
    let running = mounts.map(|number| {
        let folders = ["small", "large"].map(|name| format!("{name}-{number}"));
        let mut load = Load::new(1, &[(Kind::Small, &folders[0]), (Kind::Overwrite, &folders[1])]);
        load.prepare(cluster.mount(number));
        load.start(cluster.mount(number))
    });
    for _ in 0..2 {
        cluster.ctl(&["authority", "rotate", "--yes", "--wait"]).ok();
        // Only new connections show the new certificates.
        for node in 0..cluster.nodes() {
            cluster.stop_node(node);
            cluster.start_all();
            cluster.wait_until_healthy();
            running.iter().for_each(|load| load.wait_until_all_go_on(Duration::from_secs(60)));
        }
    }
    let reader = cluster.add_mount_with("cache=none");
    running.into_iter().for_each(|load| load.stop().verify(cluster.mount(reader)));

    // A mount asks for the authority at most once a minute.
    wait::until_true(Duration::from_secs(240), "both mounts have followed", || {
        cluster.json(&["authority", "status"])["machines"].as_array().unwrap().is_empty()
    });
    cluster.use_programs(&old_programs());
    cluster
        .plain_ctl()
        .args(["client", "renew", "--identity"])
        .arg(cluster.top().join("clients/client-0"))
        .ok();
    // It joins with a new token, and mounts.
    cluster.add_mount();
}
