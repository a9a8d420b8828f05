//! `ministryctl scrub` of a path and of a node.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use ministry_tests::{Cluster, tree};

use crate::text;

#[test]
fn a_scrub_repairs_what_it_is_asked_for_and_nothing_else() {
    let cluster = Cluster::start();
    cluster.wait_until_healthy();
    let (top, content) = (cluster.mount(0), tree::bytes(1, 40_960));
    fs::create_dir_all(top.join("tree/below")).unwrap();
    let replicas = ["tree/below/file", "single", "other"].map(|name| {
        fs::write(top.join(name), &content).unwrap();
        File::open(top.join(name)).unwrap().sync_all().unwrap();
        let replicas = cluster.objects_of(fs::metadata(top.join(name)).unwrap().ino());
        File::options()
            .write(true)
            .open(&replicas[0])
            .unwrap()
            .write_all_at(b"damage", 5_000)
            .unwrap();
        replicas
    });
    let intact_after = |arguments: &[&str]| {
        cluster.ctl(&["scrub"]).args(arguments).ok();
        replicas.each_ref().map(|replicas| fs::read(&replicas[0]).unwrap() == content)
    };
    assert_eq!(intact_after(&[text(&top.join("tree"))]), [true, false, false]);
    assert_eq!(intact_after(&["--fs-path", "/single"]), [true, true, false]);
    let has = |node: &usize| {
        replicas[2].iter().any(|path: &PathBuf| path.starts_with(cluster.data(*node)))
    };
    let (with, without): (Vec<_>, Vec<_>) = (0..cluster.nodes()).partition(has);
    assert_eq!(intact_after(&["--node", cluster.id(without[0])]), [true, true, false]);
    assert_eq!(intact_after(&["--node", cluster.id(with[0])]), [true; 3]);
    assert!(cluster.ctl(&["scrub", "--fs-path", "/absent"]).fails().err.contains("/absent"));
}
