//! Snapshots of the whole file system. Each is compared with a local copy of the large files, which only their lane changes.

use std::fs;

use ministry_tests::Program;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::scene::Scene;
use super::trees::assert_same;

const KEPT: usize = 4;

fn names(scene: &Scene) -> Vec<String> {
    let list = scene.json("snapshot list");
    list["snapshots"]
        .as_array()
        .unwrap()
        .iter()
        .map(|of| of["name"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the names of the large files in a local folder.
fn large_files(scene: &Scene, folder: &str) -> Vec<String> {
    (0..4)
        .map(|number| format!("large-{number}"))
        .filter(|name| scene.local.join(folder).join(name).exists())
        .collect()
}

pub fn take(scene: &Scene, random: &mut SmallRng) -> bool {
    let name = format!("snapshot-{}", random.random::<u64>());
    scene.ctl(&format!("snapshot create :/ {name}")).ok();
    fs::create_dir(scene.local.join(&name)).unwrap();
    for file in large_files(scene, "data") {
        Program::new("cp").args(["-a", &format!("data/{file}"), &name]).dir(&scene.local).ok();
    }
    shrink_to(KEPT, scene, random);
    true
}

pub fn restore(scene: &Scene, random: &mut SmallRng) -> bool {
    let Some(name) = names(scene).choose(random).cloned() else { return false };
    let Some(file) = large_files(scene, &name).choose(random).cloned() else { return false };
    let path = format!("data/{file}");
    scene.ctl(&format!("snapshot restore :/{path} {name} --force")).ok();
    Program::new("cp").args(["-a", &format!("{name}/{file}"), &path]).dir(&scene.local).ok();
    assert_same(&scene.any_mount(random).join(&path), &scene.local.join(&path));
    true
}

/// Compares any snapshots, and deletes them.
pub fn shrink_to(count: usize, scene: &Scene, random: &mut SmallRng) {
    let mut all = names(scene);
    all.shuffle(random);
    for name in all.iter().skip(count) {
        for file in large_files(scene, name) {
            let copy = scene.local.join(name).join(&file);
            assert_same(
                &scene.any_mount(random).join(format!(".snapshots/{name}/data/{file}")),
                &copy,
            );
            fs::remove_file(copy).unwrap();
        }
        scene.ctl(&format!("snapshot delete :/ {name}")).ok();
    }
}
