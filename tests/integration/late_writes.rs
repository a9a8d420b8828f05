//! A mount returns with a write that the minister has acknowledged, and its successor has gone on without.

use std::fs::{self, File};
use std::io::Write;

use ministry_tests::{Cluster, Plan};

/// The minister dies with an unlogged write. The second mount stands still until the first one has changed the file.
pub fn lose_one(cluster: &mut Cluster) {
    let has_lost = (0..5).any(|round| {
        cluster.wait_until_healthy();
        let minister = cluster.minister(1);
        let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join(format!("lost-{round}")));
        let mut file = File::create(here).unwrap();
        file.write_all(b"unlogged").unwrap();
        cluster.mount_process(1).process().signal(libc::SIGSTOP);
        cluster.kill_node(minister);
        let mut other = File::options().append(true).open(&there).unwrap();
        other.write_all(b"newer").and_then(|()| other.sync_all()).unwrap();
        cluster.mount_process(1).process().signal(libc::SIGCONT);
        let (synced, is_lost) = (file.sync_all(), fs::read(there).unwrap() == b"newer");
        assert!(!is_lost || synced.is_err(), "fsync has confirmed a lost write");
        cluster.start_all();
        is_lost
    });
    assert!(has_lost, "the write was always logged in time");
}

#[test]
fn fsync_reports_a_lost_write_to_a_mount_that_returns_just_after_its_expiry() {
    lose_one(&mut Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() }));
}
