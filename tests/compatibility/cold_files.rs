//! The mounts of releases use cold files, of which they know nothing.

use std::fs;

use ministry_tests::cluster::binaries;
use ministry_tests::tiers::{PATIENCE, QUICK, SEGMENT, cool_all, fragments, tier};
use ministry_tests::{Cluster, Plan, Program, tree, wait};

use crate::rolling::programs_of;

/// Runs in a mount and in a local folder.
const CHANGES: &str = "
    printf changed | dd of=written bs=1 seek=300000 conv=notrunc,fsync status=none
    truncate -s 400000 cut; truncate -s 900000 cut
    cp copied replaced; echo more >>appended; rm removed; sync *";

#[test]
fn mounts_of_the_releases_read_write_cut_and_remove_cold_files() {
    let mut cluster = Cluster::with(Plan { mounts: 0, ..Plan::default() });
    tier(&cluster, &format!("create archive --code 3+2 {QUICK}")).ok();
    let reader = cluster.add_mount_with("cache=none");
    for release in ["bdb654a", "9cb064b"] {
        cluster.use_programs(&programs_of(release));
        let old = cluster.add_mount();
        cluster.use_programs(&binaries());
        let [old, new] = [old, reader].map(|number| cluster.mount(number).join(release));
        let local = cluster.scratch().join(release);
        for top in [&old, &local] {
            fs::create_dir(top).unwrap();
            for (seed, name) in
                (0..).zip(["written", "cut", "copied", "replaced", "appended", "removed"])
            {
                fs::write(top.join(name), tree::bytes(seed, 3 * SEGMENT - 100)).unwrap();
            }
            Program::script("sync *").dir(top).ok();
        }
        let compare = || {
            for top in [&old, &new] {
                Program::new("diff").arg("-r").args([top, &local]).ok();
            }
        };
        cool_all(&cluster, "archive");
        assert_eq!(fragments(&cluster).len(), 6 * 3 * 5);
        for top in [&old, &local] {
            Program::script(CHANGES).dir(top).ok();
        }
        compare();
        cool_all(&cluster, "archive");
        compare();
        fs::remove_dir_all(&old).unwrap();
        wait::until_true(PATIENCE, "the tier is empty", || fragments(&cluster).is_empty());
    }
}
