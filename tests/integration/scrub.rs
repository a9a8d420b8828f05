//! `ministryctl scrub` of a path and of a node, and the repair of a block by hand.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use ministry_tests::{Cluster, Plan, Program, tree};

use crate::{errno, text};

const RUNBOOK: &str = include_str!("../../docs/operations/runbooks/damaged-blocks.md");

/// Returns the first script of the runbook that contains this.
pub fn runbook_script(part: &str) -> &'static str {
    let mut scripts = RUNBOOK.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    scripts.find(|script| script.contains(part)).expect("the runbook has the script")
}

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

#[test]
fn the_runbook_restores_a_block_that_only_a_returning_node_had() {
    const LAST_BLOCK: u64 = 9;
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    cluster.wait_until_healthy();
    let content = tree::bytes(1, 40_000);
    let file = File::create(cluster.mount(0).join("file")).unwrap();
    let write = || file.write_all_at(&content, 0).and_then(|()| file.sync_all()).unwrap();
    write();
    cluster.stop_node(2);
    // The node misses this write, so its blocks are compared when it returns.
    write();
    let inode = file.metadata().unwrap().ino();
    drop(file);
    let replicas = cluster.objects_of(inode);
    for data in replicas.iter().filter(|path| !path.starts_with(cluster.data(2))) {
        for (extension, at) in [("data", 4096 * LAST_BLOCK), ("sum", 4096 + 4 * LAST_BLOCK)] {
            let replica = File::options().write(true).open(data.with_extension(extension));
            replica.unwrap().write_all_at(b"junk", at).unwrap();
        }
    }
    cluster.start_node(2);
    cluster.wait_until_healthy();
    let uncached = cluster.add_mount_with("cache=none");
    let path = cluster.mount(uncached).join("file");
    assert_eq!(errno(fs::read(&path).map(drop)), libc::EIO);

    Program::script(runbook_script("chunks/spoiled"))
        .env("MOUNT", cluster.mount(0))
        .env("DATA", cluster.data(2))
        .env("KEPT", format!("{inode}.{LAST_BLOCK}"))
        .ok();
    assert!(fs::read(path).unwrap() == content);
    assert!(replicas.iter().all(|replica| fs::read(replica).unwrap().starts_with(&content)));
}
