//! Actions that take nodes or a mount's process away, and end when all has healed.

use std::fs;
use std::time::Duration;

use ministry_tests::{Program, tree, wait};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::scene::{NODES, PATIENCE, SURVIVOR, Scene};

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

/// The serving process of one more mount is killed just after it has closed many files.
pub fn crash_mount(scene: &Scene, random: &mut SmallRng) -> bool {
    let mut cluster = scene.cluster.lock();
    let victim = cluster.add_mount();
    let worker = cluster.mount_process(victim).process().id().to_string();
    let [there, elsewhere] =
        [cluster.mount(victim), scene.any_mount(random)].map(|top| top.join("crashed"));
    let content = |number: u64| tree::bytes(number, [100, 3_000, 20_000][number as usize % 3]);
    let files = 0..random.random_range(50..300);
    fs::create_dir(&there).unwrap();
    for number in files.clone() {
        fs::write(there.join(number.to_string()), content(number)).unwrap();
    }
    scene.note("killing the serving process of a mount");
    Program::new("kill").arg("-KILL").arg(worker).ok();
    wait::until_true(PATIENCE, "the mount serves", || fs::read_dir(&there).is_ok());
    for number in files {
        assert!(fs::read(elsewhere.join(number.to_string())).unwrap() == content(number));
    }
    fs::remove_dir_all(elsewhere).unwrap();
    cluster.unmount_last();
    true
}
