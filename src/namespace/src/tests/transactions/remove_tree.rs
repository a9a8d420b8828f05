//! The removal of a tree that spans ministries.

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::operations::{Operation, Outcome};
use ministry_types::transactions::DetachedEntry;
use ministry_types::{FsError, InodeId, Timestamp};

use super::cluster::{Cluster, MINISTRIES};
use crate::tests::world::{ROOT, World, create, user};
use crate::{Command, RemovalStep};

fn detached(cluster: &Cluster) -> Vec<InodeId> {
    let of = |world: &World| world.rules.detached(&world.kv, InodeId(0), 10).unwrap();
    cluster.worlds.values().flat_map(of).collect()
}

fn log_twice(cluster: &mut Cluster, step: RemovalStep) {
    let owner = cluster.owner(step.inodes()[0]);
    let world = cluster.at(owner);
    let command = Command::Removal { epoch: world.epoch, time: Timestamp(1_000), step };
    world.must(&command);
    let once = world.dump();
    world.must(&command);
    assert_eq!(world.dump(), once, "{command:?}");
}

#[test]
fn repeated_steps_remove_a_tree_and_keep_links_from_outside() {
    let mut cluster = Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let inner = cluster.make(top, "inner", Directory);
    let [file, kept] = ["file", "kept"].map(|name| cluster.make(inner, name, Regular));
    cluster.run(Operation::Link { inode: kept, parent: ROOT, name: "kept".into() }).unwrap();
    cluster.migrate(top, MINISTRIES[1]);
    let remove = Operation::RemoveTree { parent: ROOT, name: "top".into() };
    assert_eq!(cluster.run_as(&user(7, 7, &[]), remove.clone()), Err(FsError::NotPermitted));
    assert_eq!(cluster.run(remove), Ok(Outcome::Done));
    assert_eq!((cluster.find(ROOT, "top"), cluster.find(top, "inner")), (None, None));
    assert_eq!(cluster.run(create(top, "new", Regular, 0o644)), Err(FsError::NotFound));
    for directory in [top, inner] {
        cluster.migrate(directory, MINISTRIES[2]);
        assert_eq!(detached(&cluster), [directory]);
        let World { rules, kv, .. } = cluster.of(directory);
        let (entries, _) = rules.entries(kv, directory, 0, 10).unwrap();
        for of in entries {
            let ctime = cluster.of(directory).stat(directory).ctime;
            let entry = DetachedEntry { directory, cookie: of.cookie, inode: of.inode, ctime };
            log_twice(&mut cluster, RemovalStep::DropLinks(vec![entry]));
            log_twice(&mut cluster, RemovalStep::DropEntries(vec![(directory, vec![of.cookie])]));
        }
    }
    assert!(detached(&cluster).is_empty());
    for inode in [top, inner, file] {
        cluster.close(inode);
    }
    assert_eq!((cluster.objects(), cluster.of(kept).stat(kept).links), (2, 1));
}
