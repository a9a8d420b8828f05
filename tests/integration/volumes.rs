//! `ministryctl volume` with real mounts.

use std::fs;
use std::io::ErrorKind::CrossesDevices;
use std::path::Path;

use ministry_tests::sizes::size;
use ministry_tests::upheaval::{self, Stage};
use ministry_tests::{Cluster, Plan, Program, wait};

use crate::MINUTE;

fn volume(cluster: &Cluster, command: &str, path: &str) -> Program {
    cluster.ctl(&["volume", command, "--fs-path", path])
}

fn paths(cluster: &Cluster, words: &[&str]) -> Vec<String> {
    let out = cluster.json(&[&["volume", "list"], words].concat());
    out["volumes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|of| of["path"].as_str().unwrap().to_owned())
        .collect()
}

/// Uses new directories, which the mount has for itself. A rejected journal would fail the `fsync`.
fn is_border(one: &Path, other: &Path) -> bool {
    let [from, to] = [one, other].map(|parent| parent.join("probe"));
    [&from, &to].into_iter().for_each(|new| fs::create_dir(new).unwrap());
    fs::write(from.join("file"), "text").unwrap();
    let linked = fs::hard_link(from.join("file"), to.join("link")).map_err(|error| error.kind());
    assert_eq!(
        fs::rename(from.join("file"), to.join("file")).map_err(|error| error.kind()),
        linked
    );
    assert!(matches!(linked, Ok(()) | Err(CrossesDevices)), "{linked:?}");
    for new in [from, to] {
        fs::File::open(&new).unwrap().sync_all().unwrap();
        fs::remove_dir_all(new).unwrap();
    }
    linked.is_err()
}

#[test]
fn a_tree_becomes_a_volume_through_failovers_a_split_and_a_merge() {
    let cluster = &mut Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let root = &cluster.mount(0).to_owned();
    let [team, src, nested] = &["team", "team/src", "team/src/nested"].map(|path| root.join(path));
    fs::create_dir_all(nested).unwrap();
    // More than one batch.
    for number in 0..size("MINISTRY_VOLUME_FILES", 1_100, 50_000) {
        fs::write(src.join(number.to_string()), "").unwrap();
    }
    fs::hard_link(src.join("1"), team.join("inside")).unwrap();
    fs::hard_link(src.join("2"), root.join("outside")).unwrap();
    volume(cluster, "create", "/team/src/nested").ok();
    for (command, path, error) in [
        ("create", "/team", "a hard link outside, /outside;"),
        ("create", "/outside", "only a directory"),
        ("remove", "/team", "no volume begins at /team"),
        ("remove", "/", "cannot be removed"),
    ] {
        let ended = volume(cluster, command, path).fails();
        assert!(ended.err.contains(error), "{ended}");
    }
    fs::remove_file(root.join("outside")).unwrap();
    upheaval::pass_with(cluster, "/team/src", |cluster, stage| {
        if stage == Stage::Split {
            let ended = volume(cluster, "create", "/team").run();
            assert!(ended.status.success() && ended.err.contains("EXDEV"), "{ended}");
        }
        let borders = [team, nested, root].map(|other| is_border(src, other));
        assert_eq!(borders, [false, true, stage != Stage::Failover], "{stage:?}");
    });
    cluster.ctl(&["check"]).ok();
    fs::rename(team, root.join("crew")).unwrap();
    assert_eq!(
        paths(cluster, &["--fs-path", "/crew/src/nested"]),
        ["/", "/crew", "/crew/src/nested"]
    );
    fs::remove_dir(root.join("crew/src/nested")).unwrap();
    volume(cluster, "remove", "/crew").ok();
    assert!(!is_border(&root.join("crew/src"), root));
    cluster.ctl(&["check"]).ok();
    wait::until_true(MINUTE, "the volume without a root goes", || paths(cluster, &[]) == ["/"]);
}
