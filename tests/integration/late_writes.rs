//! A mount returns with an acknowledged write, and the cluster has gone on without it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;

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

#[test]
fn fsync_of_a_new_descriptor_reports_lost_data_that_no_program_was_told_of() {
    const SIZE: u64 = 200_000;
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let has_lost = (0..5).any(|round| {
        let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join(format!("kept-{round}")));
        fs::write(&there, vec![0; SIZE as usize]).unwrap();
        let open = || File::options().write(true).open(&here).unwrap();
        let writer = open();
        for offset in 0..20 {
            writer.write_all_at(b".", offset).and_then(|()| writer.sync_all()).unwrap();
        }
        writer.write_all_at(b"kept", SIZE).unwrap();
        cluster.mount_process(1).process().signal(libc::SIGSTOP);
        let mut other = File::options().append(true).open(&there).unwrap();
        other.write_all(b"newer").and_then(|()| other.sync_all()).unwrap();
        cluster.mount_process(1).process().signal(libc::SIGCONT);
        // This waits for the kept data, and is not told of its loss.
        fs::set_permissions(&here, fs::metadata(&there).unwrap().permissions()).unwrap();
        // A child process closes its copy, and ignores the result.
        drop(writer.try_clone());
        let are_told =
            [open().sync_all(), open().sync_all(), writer.sync_all()].map(|of| of.is_err());
        let is_lost = fs::read(there).unwrap()[SIZE as usize..] == *b"newer";
        assert_eq!(are_told, [is_lost, false, is_lost]);
        is_lost
    });
    assert!(has_lost, "the data was always sent in time");
}
