//! Actions on ministries, and the cluster's own checks.

use std::time::{Duration, Instant};

use ministry_tests::wait;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

use super::scene::{DIRECTORIES, PATIENCE, Scene};

/// No split is ordered once there are so many.
const MINISTRIES_MAX: usize = 5;
/// The ministry of the root directory.
const FIRST: u64 = 1;
/// Why an order may be refused: another order or a fault has come first.
const RACES: [&str; 7] = [
    "already the root",
    "is migrating",
    "at the same time",
    "belongs to ministry",
    "there is no ministry",
    "needs three nodes",
    // A fault has hit the node that took the order.
    "may or may not have been applied",
];

pub fn split(scene: &Scene, random: &mut SmallRng) -> bool {
    let path = DIRECTORIES.choose(random).unwrap();
    ministries(scene).len() < MINISTRIES_MAX && migrate(scene, &format!("split --fs-path /{path}"))
}

pub fn spread(scene: &Scene, _: &mut SmallRng) -> bool {
    // It makes one attempt, at the present president.
    let _no_fault = scene.cluster.lock();
    scene.ctl("ministry spread --fs-path /plain --ministries 2").ok();
    true
}

pub fn merge(scene: &Scene, random: &mut SmallRng) -> bool {
    let pair: Vec<u64> = ministries(scene).sample(random, 2).copied().collect();
    match pair[..] {
        [target @ FIRST, source] | [source, target] => {
            migrate(scene, &format!("merge {source} --into {target}"))
        }
        _ => false,
    }
}

pub fn merge_all(scene: &Scene) {
    wait::until_true(PATIENCE, "one ministry is left", || {
        let all = ministries(scene);
        for source in all.iter().filter(|ministry| **ministry != FIRST) {
            migrate(scene, &format!("merge {source} --into {FIRST}"));
        }
        all == [FIRST]
    });
}

pub fn scrub(scene: &Scene, _: &mut SmallRng) -> bool {
    // It fails if it cannot verify all replicas.
    let _no_fault = scene.cluster.lock();
    let report = scene.json("scrub --wait");
    let nodes = report["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["repaired_bytes"] == 0), "{report}");
    true
}

pub fn check(scene: &Scene, _: &mut SmallRng) -> bool {
    scene.ctl("check").ok();
    true
}

pub fn rotate(scene: &Scene, _: &mut SmallRng) -> bool {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    // A mount follows within two minutes, and must not miss more than five rotations.
    if LAST.lock().is_some_and(|last| last.elapsed() < Duration::from_secs(150)) {
        return false;
    }
    {
        // The first order is not repeated. The further steps meet the faults.
        let _no_fault = scene.cluster.lock();
        scene.ctl("authority rotate --yes").ok();
    }
    wait::until_true(PATIENCE, "the rotation is complete", || {
        scene.json("authority status")["rotating"] == false
    });
    scene.note("the authority is replaced");
    *LAST.lock() = Some(Instant::now());
    true
}

pub fn look(scene: &Scene, _: &mut SmallRng) -> bool {
    let status = scene.json("status");
    assert!(status["spare_nodes"].as_u64() <= Some(1), "{status}");
    status["contents"]["file_bytes"].is_u64() && status["contents"]["snapshot_bytes"].is_u64()
}

fn ministries(scene: &Scene) -> Vec<u64> {
    let list = scene.json("ministries");
    let list = list["ministries"].as_array().unwrap();
    list.iter().map(|one| one["ministry"].as_u64().unwrap()).collect()
}

/// Returns whether inodes have moved.
fn migrate(scene: &Scene, order: &str) -> bool {
    let ended = scene.ctl(&format!("ministry {order} --wait --batch-inodes 64")).run();
    let end: Value = serde_json::from_str(&ended.out).unwrap_or_default();
    let Some(moved) = end["moved_inodes"].as_u64() else {
        let why = RACES.iter().find(|why| ended.to_string().contains(**why));
        scene.note(&format!("{order}: {}", why.unwrap_or_else(|| panic!("{order}: {ended}"))));
        return false;
    };
    scene.note(&format!("{order}: {}, {moved} inodes", end["state"]));
    assert!(end["state"] == "done" || end["stayed"]["in_use"].as_u64() > Some(0), "{ended}");
    moved > 0
}
