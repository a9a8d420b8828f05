//! Actions that take nodes away, and end when the cluster has healed.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::scene::{NODES, SURVIVOR, Scene};

pub fn kill(scene: &Scene, random: &mut SmallRng) -> bool {
    let mut cluster = scene.cluster.lock();
    let node = (SURVIVOR + random.random_range(1..NODES)) % NODES;
    cluster.assert_all_run();
    scene.note(&format!("killing node {node}"));
    cluster.kill_node(node);
    // Sleep: this is the duration of the fault.
    std::thread::sleep(Duration::from_millis(random.random_range(0..8_000)));
    cluster.bring_back(node);
    scene.note("healthy");
    true
}

/// Without this, the survivor would collect all roles, and kills would cause no more failovers.
pub fn pause(scene: &Scene, random: &mut SmallRng) -> bool {
    let mut cluster = scene.cluster.lock();
    scene.note(&format!("pausing node {SURVIVOR}"));
    cluster.pause_node(SURVIVOR);
    // Sleep: this is the duration of the fault.
    std::thread::sleep(Duration::from_millis(random.random_range(2_000..4_000)));
    cluster.resume_node(SURVIVOR);
    cluster.wait_until_healthy();
    scene.note("healthy");
    true
}

/// No mount reaches a node for longer than its session lasts.
pub fn outage(scene: &Scene, random: &mut SmallRng) -> bool {
    let _no_commands = scene.commands.write();
    let mut cluster = scene.cluster.lock();
    scene.note("pausing all nodes");
    (0..NODES).for_each(|node| cluster.pause_node(node));
    // Sleep: this is the duration of the fault.
    std::thread::sleep(Duration::from_millis(random.random_range(6_000..12_000)));
    (0..NODES).for_each(|node| cluster.resume_node(node));
    cluster.wait_until_healthy();
    scene.note("healthy");
    true
}
