//! Actions on stashes, private edits and audit logs.

use std::fs;

use ministry_tests::{Program, tree, wait};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::scene::{PATIENCE, Scene};

/// Both sides of a stash change, and end equal.
pub fn stash(scene: &Scene, random: &mut SmallRng) -> bool {
    let sides = [scene.local.join("stash"), scene.any_mount(random).join("data/stash")];
    sides.iter().for_each(|side| fs::create_dir(side).unwrap());
    scene.ctl("stash create :/data/stash stash --no-trash").ok();
    for _ in 0..3 {
        let files = ["a", "b", "c"]
            .map(|name| (name, tree::bytes(random.random(), random.random_range(1..20_000))));
        for (name, bytes) in &files {
            fs::write(sides[random.random_range(0..2)].join(name), bytes).unwrap();
        }
        scene.ctl("stash sync stash").ok();
        for (name, bytes) in &files {
            assert!(
                sides.iter().all(|side| fs::read(side.join(name)).unwrap() == *bytes),
                "{name}"
            );
        }
    }
    Program::new("rm").arg("-r").args(sides).ok();
    true
}

/// The log of a directory names the edit in it.
pub fn edit(scene: &Scene, random: &mut SmallRng) -> bool {
    let (directory, log) =
        (scene.any_mount(random).join("team/audited"), scene.local.join("audit"));
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("file"), "old").unwrap();
    let record = scene.ctl("audit record :/team/audited audit --wait 200ms");
    record.ok();
    scene.ctl("edit :/team/audited/file -- sed -i s/old/new/").ok();
    assert_eq!(fs::read(directory.join("file")).unwrap(), b"new");
    wait::until_true(PATIENCE, "the log has the edit", || {
        record.ok();
        fs::read_to_string(&log)
            .unwrap()
            .lines()
            .any(|line| line.contains("moved_to") && line.contains(r#""uid":0"#))
    });
    assert_eq!(scene.json("audit verify audit")["gaps"], 0);
    Program::new("rm").arg("-r").args([directory, log]).ok();
    true
}
