//! The full stop with which a cluster from before the last release is upgraded.

use std::time::Duration;

use ministry_storage::Marker;
use ministry_tests::cluster::binaries;
use ministry_tests::{Cluster, wait};
use ministry_types::format::{FEATURE_LEVEL, FeatureLevel};

use crate::certificates;
use crate::folders::{isolate, run};
use crate::release::Release;

const PATIENCE: Duration = Duration::from_secs(60);
/// Lists each name with its time and content.
const FOLDER: &str = r"
    find . -printf '%p %y %s %T@\n' | sort
    find . -type f -print0 | sort -z | xargs -0 cksum";

/// Returns the releases whose data folders have feature level 2 or 3.
fn waiting_releases() -> impl Iterator<Item = Release> {
    Release::earlier().filter(Release::has_volumes)
}

fn unpack(release: &Release) -> Cluster {
    let cluster = Cluster::bare();
    release.unpack_into("killed", cluster.top());
    certificates::renew(cluster.top());
    cluster
}

fn level_of_folder(cluster: &Cluster, node: usize) -> FeatureLevel {
    Marker::read(&cluster.data(node)).unwrap().level
}

#[test]
fn an_old_folder_stays_unchanged_until_a_majority_has_the_new_release() {
    isolate();
    for release in waiting_releases() {
        let mut cluster = unpack(&release);
        let before = run(&cluster.data(0), FOLDER);
        cluster.spawn_node(0);
        wait::until_true(PATIENCE, "the operator is told what the node waits for", || {
            let status = cluster.ctl(&["--timeout", "1s", "status"]).fails();
            status.err.contains("waits until a majority")
        });
        cluster.stop_node(0);
        assert_eq!(run(&cluster.data(0), FOLDER), before, "{release}");

        cluster.start_nodes(0..2);
        cluster.wait_until_serving();
        assert_eq!(
            [0, 1].map(|node| level_of_folder(&cluster, node)),
            [FeatureLevel::SERVED_MIN; 2]
        );
        assert!(
            cluster.ctl(&["upgrade", "finalize"]).fails().err.contains("supports feature level")
        );

        // The late node meets only nodes that already run.
        cluster.start_node(2);
        cluster.wait_until_healthy();
        cluster.ctl(&["upgrade", "finalize"]).ok();
        assert_eq!(level_of_folder(&cluster, 2).0, FEATURE_LEVEL);
    }
}

#[test]
fn the_survivor_of_a_lost_majority_can_be_upgraded_alone() {
    isolate();
    let mut cluster = unpack(&waiting_releases().last().unwrap());
    cluster.spawn_node_with(0, &binaries().join("ministryd"), &["--upgrade-alone"]);
    wait::until_true(PATIENCE, "the node opens its folder", || {
        level_of_folder(&cluster, 0) == FeatureLevel::SERVED_MIN
    });
}
