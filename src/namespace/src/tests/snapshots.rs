//! The versions and shadows of snapshots. The simulation's generator compares whole trees.

use std::cell::Cell;

use ministry_types::MapVersion;
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{KvError, KvRead, Visit};
use ministry_types::operations::{Operation, SetAttributes};
use ministry_types::snapshots::SnapshotId;
use ministry_types::transactions::DetachedEntry;
use ministry_types::volumes::VolumeId;

use super::world::{ROOT, SESSION, World};
use crate::{Command, RemovalStep, SnapshotStep};

impl World {
    fn snapshot_step(&mut self, step: SnapshotStep) {
        let command = Command::Snapshot { epoch: self.epoch, step };
        assert!(Command::is_bulk(&command.encode()));
        self.must(&command);
    }

    /// Takes and deletes snapshots of the root, until it has these.
    pub(super) fn have_snapshots(&mut self, ids: &[u64]) {
        let complete = ids.iter().map(|id| (SnapshotId(*id), VolumeId::ROOT)).collect();
        self.snapshot_step(SnapshotStep::Table {
            version: MapVersion(100),
            complete,
            taking: None,
        });
        while let Some(id) = self.rules.expiring(&self.kv).unwrap() {
            self.snapshot_step(SnapshotStep::Expire(id));
        }
    }
}

struct Counted<'a>(&'a dyn KvRead, Cell<usize>);

impl KvRead for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.1.update(|reads| reads + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.update(|reads| reads + 1);
            visit(key, value)
        })
    }
}

#[test]
fn a_diff_reads_as_many_records_in_a_tree_of_any_size() {
    let [small, large] = [10, 1000].map(|count| {
        let mut world = World::new();
        let files = Vec::from_iter((0..count).map(|number| world.file(ROOT, &number.to_string())));
        world.have_snapshots(&[1]);
        files.iter().step_by(count / 10).for_each(|file| world.mode(*file, 0));
        let state = Counted(&world.kv, Cell::new(0));
        assert_eq!(
            world
                .rules
                .changes_since(&state, (SnapshotId(1), None), ROOT)
                .unwrap()
                .unwrap()
                .0
                .len(),
            10
        );
        state.1.get()
    });
    println!("{large} records");
    assert!(small == large && large < 300, "{small} and {large}");
}

#[test]
fn a_snapshot_inherits_many_versions_from_a_deleted_one() {
    let mut world = World::new();
    let files = Vec::from_iter((0..600).map(|number| world.file(ROOT, &number.to_string())));
    let listed = world.rules.children(&world.kv, ROOT).unwrap();
    world.have_snapshots(&[1, 2]);
    for number in 0..files.len() {
        world.root(Operation::Unlink { parent: ROOT, name: number.to_string().into() }).unwrap();
        world.file(ROOT, &format!("new-{number}"));
    }
    world.have_snapshots(&[1]);
    let then = world.rules.at(&world.kv, SnapshotId(1), ROOT).unwrap().unwrap();
    assert_eq!(world.rules.children(&then, ROOT).unwrap(), listed);
    let (mut from, mut changes) = (ROOT, 0);
    while from.0 < 1 << 40 {
        let (page, end) =
            world.rules.changes_since(&world.kv, (SnapshotId(1), None), from).unwrap().unwrap();
        (from, changes) = (end, changes + page.len());
    }
    assert_eq!(changes, 2 * files.len() + 1);
    world.have_snapshots(&[]);
    assert!(!world.rules.keeps_snapshots(&world.kv).unwrap());
}

#[test]
fn a_shadow_reaches_as_far_as_the_file_in_any_snapshot() {
    let mut world = World::new();
    let file = world.file(ROOT, "file");
    for (snapshots, size) in [(&[][..], 900_000), (&[1], 500_000), (&[1, 2], 400_000)] {
        world.have_snapshots(snapshots);
        world.set(file, SetAttributes { size: Some(size), ..Default::default() }).unwrap();
    }
    let shadows = world.rules.shadows(&world.kv, file).unwrap();
    assert_eq!(Vec::from_iter(shadows.iter().map(|of| of.end)), [900_000; 2]);
}

#[test]
fn a_tree_that_is_removed_without_any_session_stays_in_its_snapshot() {
    let mut world = World::new();
    let (epoch, top) = (world.epoch, world.directory(ROOT, "top"));
    world.must(&Command::SetLevel { epoch, level: FeatureLevel::SUPPORTED });
    let inode = world.file(top, "file");
    let cookie = world.list(top, 0, 1).0[0].cookie;
    world.have_snapshots(&[1]);
    world.root(Operation::RemoveTree { parent: ROOT, name: "top".into() }).unwrap();
    world.must(&Command::EndSession { epoch, session: SESSION });
    let entry = DetachedEntry { directory: top, cookie, inode, ctime: world.stat(top).ctime };
    world.must(&Command::Removal {
        epoch,
        time: world.time,
        step: RemovalStep::DropLinks(vec![entry]),
    });
    world.release_orphans(u64::MAX, &[]);
    assert!(world.rules.is_retained(&world.kv, inode).unwrap());
    assert!(world.rules.at(&world.kv, SnapshotId(1), inode).unwrap().is_some());
}

#[test]
fn a_cut_of_what_a_snapshot_has_gets_a_notice_from_level_4_on() {
    for (level, notices) in [(FeatureLevel::SNAPSHOTS, 0), (FeatureLevel::FREEING_CUTS, 1)] {
        let mut world = World::new();
        world.must(&Command::SetLevel { epoch: world.epoch, level });
        let file = world.file(ROOT, "file");
        let sizes = [900_000, 500_000, 700_000, 600_000, 0];
        for (snapshots, size) in [&[][..], &[], &[1], &[1], &[1]].into_iter().zip(sizes) {
            world.have_snapshots(snapshots);
            world.set(file, SetAttributes { size: Some(size), ..Default::default() }).unwrap();
        }
        let marks = world.stat(file).layout.marks().to_vec();
        let announced = marks.windows(2).filter(|pair| pair[0].is_notice());
        assert_eq!(Vec::from_iter(announced.map(|pair| pair[1].size)), vec![0; notices]);
    }
}
