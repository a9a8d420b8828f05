//! A mount of the last release falls silent. These nodes treat it as those of its own release do.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::{Cluster, Plan, wait};

use crate::rolling::old_programs;

/// What programs notice after the return of the mount.
#[derive(Debug, PartialEq, Eq)]
struct Noticed {
    /// The errors of a write under a lock that nobody else has asked for, and under one that a rival has taken.
    errors: [Option<i32>; 2],
    /// The contents of these two files.
    contents: [String; 2],
    names: Vec<String>,
}

fn fall_silent(nodes: &Path, mount: &Path) -> Noticed {
    let mut cluster =
        Cluster::with_programs(Plan { nodes: 3, mounts: 0, ..Plan::default() }, nodes);
    let rival = cluster.add_mount_with("cache=none");
    cluster.use_programs(mount);
    let silent = cluster.add_mount();
    let [here, there] = [silent, rival].map(|number| cluster.mount(number).to_owned());
    let files = ["quiet", "wanted"].map(|name| {
        let file = File::create_new(here.join(name)).unwrap();
        file.lock().unwrap();
        file.write_all_at(b"early", 0).and_then(|()| file.sync_all()).unwrap();
        file
    });
    // No program can start while the mount is stopped, because it would wait in closing its copies of these files.
    let minister = cluster.minister(1);
    cluster.mount_process(silent).process().signal(libc::SIGSTOP);
    let wanted = File::options().write(true).open(there.join("wanted")).unwrap();
    wanted.lock().unwrap();
    wanted.write_all_at(b"rival", 0).unwrap();
    drop(wanted);
    wait::until_true(Duration::from_secs(60), "the session is suspended", || {
        let metric = r#"ministry_minister_suspended_sessions{ministry="1"}"#;
        cluster.metric(minister, metric) > 0.0
    });
    cluster.mount_process(silent).process().signal(libc::SIGCONT);
    let errors = files.map(|file| {
        let written = file.write_all_at(b"later", 0).and_then(|()| file.sync_all());
        written.err().and_then(|error| error.raw_os_error())
    });
    let names = fs::read_dir(&there).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names.map(|name| name.into_string().unwrap()));
    names.sort();
    let contents = ["quiet", "wanted"].map(|name| fs::read_to_string(there.join(name)).unwrap());
    Noticed { errors, contents, names }
}

#[test]
fn a_silent_mount_of_the_last_release_keeps_and_loses_what_it_did_before() {
    let old = old_programs();
    let (before, now) = (fall_silent(&old, &old), fall_silent(&binaries(), &old));
    println!("{now:?}");
    assert_eq!(now, before);
    assert_eq!(now.errors, [None, Some(libc::EIO)]);
    assert_eq!(now.contents, ["later", "rival"]);
}
