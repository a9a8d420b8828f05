//! A mount returns with an acknowledged write, and the cluster has gone on without it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ministry_tests::hold::{Hold, keep_writes};
use ministry_tests::{Cluster, Plan, wait};

use crate::own_directories::cluster_with_hold_points;

/// The minister dies with an unlogged write. The second mount stands still until the first one has changed the file.
/// The cluster needs [`Plan::hold_points`].
pub fn lose_one(cluster: &mut Cluster) {
    // The second mount does not own a directory that the first one has made, so its write goes to the minister.
    fs::create_dir(cluster.mount(0).join("lost")).unwrap();
    cluster.wait_until_healthy();
    let minister = cluster.minister(1);
    let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join("lost/file"));
    let mut settling = Hold::at_nodes(cluster.top(), "settling-1");
    settling.await_arrival();
    let mut file = File::create(here).unwrap();
    file.write_all(b"unlogged").unwrap();
    cluster.mount_process(1).process().signal(libc::SIGSTOP);
    cluster.kill_node(minister);
    drop(settling);
    let mut other = File::options().append(true).open(&there).unwrap();
    other.write_all(b"newer").and_then(|()| other.sync_all()).unwrap();
    cluster.mount_process(1).process().signal(libc::SIGCONT);
    let synced = file.sync_all();
    assert_eq!(fs::read(there).unwrap(), b"newer", "the write is lost");
    assert!(synced.is_err(), "fsync has confirmed a lost write");
    cluster.start_all();
}

#[test]
fn fsync_reports_a_lost_write_to_a_mount_that_returns_just_after_its_expiry() {
    lose_one(&mut Cluster::with(Plan {
        nodes: 3,
        mounts: 2,
        hold_points: true,
        ..Plan::default()
    }));
}

/// Makes mount 1 lose data that it has kept. Returns the path there, a writer and a reader, which have not been told.
fn lose_kept_data(cluster: &mut Cluster) -> (PathBuf, File, File) {
    const SIZE: u64 = 200_000;
    let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join("kept"));
    fs::write(&there, vec![0; SIZE as usize]).unwrap();
    let (writer, reader) = (open(&here), File::open(&here).unwrap());
    let kept = keep_writes(cluster.mount(1), &writer);
    writer.write_all_at(b"kept", SIZE).unwrap();
    cluster.mount_process(1).process().signal(libc::SIGSTOP);
    drop(kept);
    let mut other = File::options().append(true).open(&there).unwrap();
    other.write_all(b"newer").and_then(|()| other.sync_all()).unwrap();
    cluster.mount_process(1).process().signal(libc::SIGCONT);
    // This waits for the kept data, and is not told of its loss.
    fs::set_permissions(&here, fs::metadata(&there).unwrap().permissions()).unwrap();
    // A child process closes its copy, and ignores the result.
    drop(writer.try_clone());
    assert_eq!(fs::read(there).unwrap()[SIZE as usize..], *b"newer");
    (here, writer, reader)
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

#[test]
fn fsync_of_a_new_descriptor_reports_lost_data_that_no_program_was_told_of() {
    let (mut cluster, _) = cluster_with_hold_points();
    let (path, writer, _reader) = lose_kept_data(&mut cluster);
    let syncs = [open(&path).sync_all(), open(&path).sync_all(), writer.sync_all()];
    assert_eq!(syncs.map(|of| of.is_err()), [true, false, true]);
}

#[test]
fn the_write_after_lost_data_fails_once_although_a_child_has_closed_the_file() {
    let (mut cluster, _) = cluster_with_hold_points();
    let (_, writer, _reader) = lose_kept_data(&mut cluster);
    assert_eq!([0, 1].map(|offset| writer.write_at(b"x", offset).is_err()), [true, false]);
}

#[test]
fn an_upgrade_of_the_mount_keeps_the_errors_of_each_open_file() {
    let (mut cluster, _) = cluster_with_hold_points();
    let (path, writer, reader) = lose_kept_data(&mut cluster);
    let later = open(&path);
    let upgrade = || {
        wait::until_true(Duration::from_secs(60), "the lost data is saved", || {
            let end = cluster.plain_ctl().args(["mount", "--upgrade"]).arg(cluster.mount(1)).run();
            assert!(end.status.success() || end.err.contains("cannot save yet"), "{end}");
            end.status.success()
        });
    };
    upgrade();
    assert_eq!([0, 1].map(|_| later.sync_all().is_err()), [true, false]);
    later.write_all_at(b"x", 0).unwrap();
    assert_eq!([0, 1].map(|offset| writer.write_at(b"x", offset).is_err()), [true, false]);
    assert_eq!([0, 1].map(|_| writer.sync_all().is_err()), [true, false]);
    upgrade();
    writer.sync_all().unwrap();
    assert_eq!([0, 1].map(|_| reader.sync_all().is_err()), [true, false]);
}
