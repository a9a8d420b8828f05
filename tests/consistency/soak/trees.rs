//! Runs random sequences, and keeps their trees for a while, so that these meet faults and services.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use ministry_tests::Cluster;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::scene::{MOUNTS, Scene};
use crate::comparison::{self, World};
use crate::{generator, snapshot};

const STEPS: usize = 50;
/// Enough for a tree to live through a fault.
const KEPT: usize = 20;

/// The sequences of one directory.
pub struct Trees {
    directory: &'static str,
    world: World,
    /// Paths from the root, the oldest first.
    kept: Mutex<VecDeque<String>>,
}

impl Trees {
    pub fn new(cluster: &Cluster, directory: &'static str, is_spread: bool) -> Trees {
        let tops: Vec<_> = (0..MOUNTS).map(|mount| cluster.mount(mount).join(directory)).collect();
        let tops: Vec<&Path> = tops.iter().map(PathBuf::as_path).collect();
        let mut world = World::new(cluster.top(), &cluster.scratch().join(directory), &tops);
        world.is_spread = is_spread;
        Trees { directory, world, kept: Mutex::default() }
    }

    /// Runs a sequence.
    pub fn grow(&self, scene: &Scene, random: &mut SmallRng) -> bool {
        let world = &self.world;
        let draw = if world.is_spread { generator::spread_sequence } else { generator::sequence };
        let steps = draw(random.random(), STEPS, MOUNTS);
        let path = format!("{}/{}", self.directory, world.next_folder());
        let (ran, difference) = world.confined(|| comparison::run(world, &steps));
        if let Some(difference) = difference {
            scene.note("a sequence differs");
            for (step, answer) in steps.iter().zip(&ran.answers) {
                println!("  {step}\n       expected: {answer}");
            }
            panic!("{path}: {}: {}", difference.kind, difference.text);
        }
        self.kept.lock().push_back(path);
        self.shrink_to(KEPT, scene, scene.any_mount(random));
        true
    }

    /// Lends the oldest tree to `work`, if there is one. It must be the same afterwards.
    pub fn lend(&self, scene: &Scene, work: impl FnOnce(&str)) -> bool {
        let Some(path) = self.kept.lock().pop_front() else { return false };
        work(&path);
        for mount in &scene.mounts {
            assert_same(&mount.join(&path), &scene.local.join(&path));
        }
        self.kept.lock().push_back(path);
        true
    }

    /// Compares the oldest trees once more, and removes them.
    pub fn shrink_to(&self, count: usize, scene: &Scene, mount: &Path) {
        let old: Vec<String> = {
            let mut kept = self.kept.lock();
            let excess = kept.len().saturating_sub(count);
            kept.drain(..excess).collect()
        };
        for path in old {
            let (found, expected) = (mount.join(&path), scene.local.join(&path));
            assert_same(&found, &expected);
            fs::remove_dir_all(found).expect(&path);
            fs::remove_dir_all(expected).expect(&path);
        }
    }
}

#[track_caller]
pub fn assert_same(found: &Path, expected: &Path) {
    let read = |top| snapshot::tree(top).unwrap_or_else(|error| panic!("{top:?}: {error}"));
    assert_eq!(snapshot::differences(&read(found), &read(expected)), None, "{found:?}");
}
