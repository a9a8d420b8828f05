//! The online check during a migration.

use ministry_types::InodeId;
use ministry_types::check::{Probe, Probed, ScanEnd, ScanRequest};
use ministry_types::format::FeatureLevel;
use ministry_types::government::ClusterMap;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;

use super::world::{ROOT, World};
use crate::{Command, MigrationStep};

/// The target may already have changed it.
#[test]
fn a_check_gets_no_answer_about_a_frozen_inode() {
    let mut world = World::new();
    let (epoch, file) = (world.epoch, world.file(ROOT, "file"));
    world.must(&Command::SetLevel { epoch, level: FeatureLevel::SUPPORTED });
    let step = MigrationStep::Freeze(BatchNumber(1), InodeSet::of([file]));
    world.must(&Command::Migration { epoch, step });
    assert_eq!(world.rules.probe(&world.kv, &[Probe::Inode(file)]).unwrap(), [Probed::Unknown]);
    let numbers = InodeSet::of([ROOT, file]);
    let request = ScanRequest { numbers, after: 0, wants_children: false };
    let page = world.rules.verify(&world.kv, &ClusterMap::default(), &request).unwrap();
    assert_eq!(page.end, ScanEnd::Unserved(file..InodeId(file.0 + 1)));
    assert_eq!((page.inodes, page.links.len()), (1, 1), "the name is passed on");
}
