//! The bad node's word about a whole object destroys no copy at the others: that it is absent, truncated, merged or purged.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use ministry_storage::chunk_store::object_of_file;
use ministry_tests::{tree, wait};
use serde_json::Value;

use super::{BAD, FILE_BYTES, GOOD, Scene, let_writes_complete, put_back};
use crate::MINUTE;

#[test]
fn the_last_node_to_stop_loses_its_objects_and_another_returns_late() {
    let [late, early] = GOOD;
    let mut scene = Scene::new(40);
    let_writes_complete();
    scene.stop(early);
    [late, BAD].into_iter().for_each(|node| scene.cluster.stop_node(node));
    for object in scene.files().flat_map(|file| scene.save(file)) {
        fs::remove_file(object.0).unwrap();
    }
    scene.cluster.start_nodes([BAD, early]);
    scene.cluster.wait_until_serving();
    // The president waits 30 s for the third node, and the master then waits as long again.
    wait::until_true(3 * MINUTE, "two nodes go on", || {
        let has_early = |set: &Value| set.to_string().contains(scene.cluster.id(early));
        scene.of_groups("in_sync").iter().all(has_early)
    });
    scene.assert_intact(&GOOD);
    scene.start(&[]);
    scene.assert_healed();
}

#[test]
fn replicas_from_before_a_rewrite_do_not_outvote_the_only_right_one() {
    let [good, away] = GOOD;
    let mut scene = Scene::new(40);
    let_writes_complete();
    scene.stop(away);
    let older = Vec::from_iter(scene.files().flat_map(|file| scene.save(file)));
    for file in scene.files() {
        scene.contents[file] = tree::bytes(tree::sum(&scene.contents[file]), FILE_BYTES);
        fs::write(scene.path(file), &scene.contents[file]).unwrap();
        File::open(scene.path(file)).unwrap().sync_all().unwrap();
    }
    let_writes_complete();
    let epochs = scene.of_groups("epoch");
    scene.cluster.stop_node(BAD);
    older.into_iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    scene.cluster.start_node(BAD);
    scene.cluster.wait_until_serving();
    wait::until_true(MINUTE, "the bad node is a master again", || {
        scene.of_groups("epoch").iter().zip(&epochs).all(|(now, before)| now != before)
            && scene.are_in_sync(2)
            && scene.of_groups("master").iter().any(|master| master == scene.cluster.id(BAD))
    });
    scene.start(&[]);
    scene.scrub(&[]);
    scene.assert_intact(&[good]);
    let fresh = scene.cluster.add_mount_with("cache=none");
    for file in scene.files() {
        let read = fs::read(scene.cluster.mount(fresh).join(format!("file-{file}")));
        assert!(read.ok().is_none_or(|read| read == scene.contents[file]), "file {file} is wrong");
    }
    scene.scrub(&["--fs-path", "/", "--prefer", scene.cluster.id(good)]);
    scene.assert_healed();
}

#[test]
fn old_shadows_spoil_no_snapshot_when_another_is_deleted() {
    let mut scene = Scene::new(30);
    let kept = scene.contents.clone();
    let begin_shadows = |scene: &Scene, name: &str| {
        scene.cluster.ctl(&["snapshot", "create", "/", name]).ok();
        for file in scene.files() {
            let open = File::options().write(true).open(scene.path(file)).unwrap();
            open.write_all_at(name.as_bytes(), 0).and_then(|()| open.sync_all()).unwrap();
        }
    };
    begin_shadows(&scene, "kept");
    begin_shadows(&scene, "deleted");
    let shadows = |scene: &Scene| {
        let mut objects = scene.cluster.objects();
        let object = |name: &std::ffi::OsStr| object_of_file(name.to_str()?);
        objects.retain(|path| path.file_name().and_then(object).unwrap().inode.is_shadow());
        objects
    };
    let older =
        shadows(&scene).into_iter().filter(|path| path.starts_with(scene.cluster.data(BAD)));
    let older = older.flat_map(|data| [data.with_extension("sum"), data]);
    let older = Vec::from_iter(older.map(|path| (fs::read(&path).unwrap(), path)));
    // Only the second shadow gets the blocks behind the first.
    scene.files().for_each(|file| scene.overwrite(file));
    // The newest shadow would not be pruned.
    begin_shadows(&scene, "newest");
    assert_eq!(shadows(&scene).len(), 3 * 3 * kept.len());
    let_writes_complete();
    scene.stop(BAD);
    older.into_iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    scene.start(&[]);

    scene.cluster.ctl(&["snapshot", "delete", "/", "deleted"]).ok();
    let is_pruned = || shadows(&scene).len() <= 3 * 2 * kept.len();
    wait::until_true(MINUTE, "the second shadows are gone", is_pruned);
    assert!(scene.scrub(&[]).0.status.success());
    scene.contents = kept;
    let fresh = scene.cluster.add_mount_with("cache=none");
    scene.assert_tree(&scene.cluster.mount(fresh).join(".snapshots/kept"));
}

/// Returns a scene whose bad node is stopped. It has the store of a cluster that has removed files with the same numbers.
fn with_the_store_of_an_earlier_cluster() -> Scene {
    let mut earlier = Scene::new(40);
    earlier.files().for_each(|file| fs::remove_file(earlier.path(file)).unwrap());
    earlier.inodes.iter().for_each(|inode| earlier.cluster.wait_until_purged(*inode, MINUTE));
    earlier.cluster.stop_node(BAD);
    let mut scene = Scene::new(40);
    assert!(scene.inodes.iter().any(|inode| earlier.inodes.contains(inode)));
    scene.stop(BAD);
    let copy = scene.copy(&earlier.cluster.data(BAD).join("chunks"));
    put_back(&copy, &scene.cluster.data(BAD).join("chunks"));
    scene
}

#[test]
fn a_node_refuses_the_store_of_another_cluster() {
    let mut scene = with_the_store_of_an_earlier_cluster();
    let processes = scene.cluster.data(BAD).join("chunks/processes");
    let before = fs::read(&processes).unwrap();
    scene.cluster.spawn_node(BAD);
    let ended = scene.cluster.running(BAD).wait(MINUTE).expect("the node ends");
    let log = scene.cluster.log_of(BAD);
    let error = log.lines().last().unwrap();
    assert!(!ended.success() && error.contains("chunks") && error.contains("cluster"), "{log}");
    scene.assert_intact(&GOOD);
    assert_eq!(fs::read(&processes).unwrap(), before, "the store was not opened");
    scene.cluster.kill_node(BAD);
}

/// The stores of releases do not name their cluster.
#[test]
fn the_tombstones_of_an_unnamed_store_remove_nothing_at_other_nodes() {
    let mut scene = with_the_store_of_an_earlier_cluster();
    fs::remove_file(scene.cluster.data(BAD).join("chunks/cluster")).unwrap();
    scene.start(&[]);
    scene.assert_healed();
}
