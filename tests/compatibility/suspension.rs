//! The suspended session in the data folders: a mount has died with a lock and a removed open file.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::mount::Mount;
use ministry_tests::process::Spawner;
use ministry_tests::{Cluster, wait};

use crate::folders::run;

/// The file with the inode number of the removed file.
pub const RECORD: &str = "suspended.txt";
const MINUTE: Duration = Duration::from_secs(60);

pub fn fill(cluster: &Cluster, spawner: &Spawner, fixture: &str) {
    let name = format!("silent-{fixture}");
    let (top, identity) = (cluster.top().join(&name), cluster.new_client(&name));
    let (program, log) = (binaries().join("ministryctl"), cluster.top().join("log").join(&name));
    let mut mount = Mount::start(spawner, &program, (&top, "noatime"), &identity, &log, None);
    let locked = File::create(top.join("suspended")).unwrap();
    locked.lock().unwrap();
    let mut removed = File::create_new(top.join("orphan")).unwrap();
    removed.write_all(&[b's'; 300_000]).and_then(|()| removed.sync_all()).unwrap();
    fs::remove_file(top.join("orphan")).unwrap();
    File::open(&top).unwrap().sync_all().unwrap();
    fs::write(cluster.top().join(RECORD), removed.metadata().unwrap().ino().to_string()).unwrap();

    let metric = r#"ministry_minister_suspended_sessions{ministry="1"}"#;
    let suspended = || cluster.metric(cluster.minister(1), metric);
    let before = suspended();
    mount.kill();
    wait::until_true(MINUTE, "the session is suspended", || suspended() > before);
}

fn removed(cluster: &Cluster) -> u64 {
    fs::read_to_string(cluster.top().join(RECORD)).unwrap().parse().unwrap()
}

/// No node runs yet.
pub fn assert_kept(cluster: &Cluster) {
    let find = format!("find chunks -name '{:016x}.*.data'", removed(cluster));
    assert_ne!(run(&cluster.data(0), &find), "", "the release has kept the file");
}

pub fn check(cluster: &Cluster) {
    run(cluster.mount(0), "flock --timeout 30 suspended true");
    cluster.wait_until_purged(removed(cluster), MINUTE);
}
