//! Changes move the same times and link counts as on a local disk, and no others.

use bytes::Bytes;
use ministry_types::format::FeatureLevel;
use ministry_types::operations::{
    Operation, RenameMode, SetAttributes, SetTime, WriteAt, XattrMode,
};
use ministry_types::{FileKind, InodeId, Timestamp};

use super::world::{ROOT, World, create};
use crate::Command;

/// Returns which times and counts differ from `before`.
fn moved(world: &World, before: &[ministry_types::Attributes]) -> Vec<&'static str> {
    let told = before.iter().map(|old| {
        let new = world.stat(old.inode);
        assert_eq!((new.atime, new.btime), (old.atime, old.btime));
        match (new.ctime > old.ctime, new.mtime > old.mtime) {
            (true, true) => "mc",
            (true, false) => "c",
            (false, false) => "-",
            (false, true) => panic!("mtime moves with ctime"),
        }
    });
    told.collect()
}

fn name(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn rename(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> Operation {
    Operation::Rename {
        parent: from.0,
        name: name(from.1),
        new_parent: to.0,
        new_name: name(to.1),
        mode,
    }
}

/// Applies an operation, and returns what changed for each inode.
fn after(world: &mut World, objects: &[InodeId], operation: Operation) -> Vec<&'static str> {
    let before: Vec<_> = objects.iter().map(|inode| world.stat(*inode)).collect();
    world.root(operation).unwrap();
    moved(world, &before)
}

#[test]
fn names_move_the_times_of_their_folder_and_of_what_they_name() {
    let mut world = World::new();
    let top = world.directory(ROOT, "d");
    let file = world.file(top, "f");
    assert_eq!(
        after(&mut world, &[ROOT, top, file], create(top, "g", FileKind::Fifo, 0)),
        ["-", "mc", "-"]
    );
    let link = Operation::Link { inode: file, parent: ROOT, name: name("l") };
    assert_eq!(after(&mut world, &[ROOT, top, file], link), ["mc", "-", "c"]);
    assert_eq!(world.stat(file).links, 2);
    let unlink = Operation::Unlink { parent: top, name: name("f") };
    assert_eq!(after(&mut world, &[ROOT, top, file], unlink), ["-", "mc", "c"]);
    let last = Operation::Unlink { parent: ROOT, name: name("l") };
    assert_eq!(after(&mut world, &[ROOT, top, file], last), ["mc", "-", "c"]);
    assert_eq!(world.stat(file).links, 0);
    let below = world.directory(top, "below");
    assert_eq!(world.stat(top).links, 3);
    let rmdir = Operation::RemoveDirectory { parent: top, name: name("below") };
    assert_eq!(after(&mut world, &[ROOT, top, below], rmdir), ["-", "mc", "c"]);
    assert_eq!((world.stat(top).links, world.stat(below).links), (2, 0));
}

#[test]
fn renames_move_the_times_of_both_folders_the_moved_and_the_displaced() {
    let mut world = World::new();
    let (a, b) = (world.directory(ROOT, "a"), world.directory(ROOT, "b"));
    let (one, two) = (world.file(a, "1"), world.file(b, "2"));
    let all = [a, b, one, two];
    let within = rename((a, "1"), (a, "x"), RenameMode::Replace);
    assert_eq!(after(&mut world, &all, within), ["mc", "-", "c", "-"]);
    let exchange = rename((a, "x"), (b, "2"), RenameMode::Exchange);
    assert_eq!(after(&mut world, &all, exchange), ["mc", "mc", "c", "c"]);
    let over = rename((a, "x"), (b, "2"), RenameMode::Replace);
    assert_eq!(after(&mut world, &all, over), ["mc", "mc", "c", "c"]);
    assert_eq!((world.stat(one).links, world.stat(two).links), (0, 1));
    // A directory takes its `..` along, so the link counts of both parents change.
    let folder = world.directory(a, "folder");
    let links = |world: &World| (world.stat(a).links, world.stat(b).links);
    assert_eq!(links(&world), (3, 2));
    let across = rename((a, "folder"), (b, "folder"), RenameMode::NoReplace);
    assert_eq!(after(&mut world, &[a, b, folder], across), ["mc", "mc", "c"]);
    assert_eq!(links(&world), (2, 3));
    let exchange = rename((b, "folder"), (b, "2"), RenameMode::Exchange);
    assert_eq!(after(&mut world, &[a, b, folder, two], exchange), ["-", "mc", "c", "c"]);
    // Two names of one inode: nothing happens.
    world.root(Operation::Link { inode: two, parent: a, name: name("same") }).unwrap();
    let nothing = rename((a, "same"), (b, "folder"), RenameMode::Replace);
    assert_eq!(after(&mut world, &[a, b, two], nothing), ["-", "-", "-"]);
    assert_eq!(world.stat(two).links, 2);
}

#[test]
fn an_attribute_that_is_set_to_its_own_value_moves_no_time() {
    let mut world = World::new();
    let inode = world.file(ROOT, "f");
    let set = |value: &'static str| Operation::SetXattr {
        inode,
        name: name("user.a"),
        value: Bytes::from_static(value.as_bytes()),
        mode: XattrMode::Either,
    };
    for (value, moved) in [("", "c"), ("", "-"), ("1", "c"), ("1", "-"), ("2", "c")] {
        assert_eq!(after(&mut world, &[inode], set(value)), [moved], "{value:?}");
    }
}

const SECOND: i64 = 1_000_000_000;
const YEAR: i64 = 365 * 24 * 3600 * SECOND;

/// Returns a ministry whose root and file were changed by a clock that was so far ahead, and was then corrected.
fn after_a_clock(ahead: i64, level: FeatureLevel) -> (World, InodeId) {
    let mut world = World::new();
    world.must(&Command::SetLevel { epoch: world.epoch, level });
    world.time = Timestamp(YEAR + ahead);
    let file = world.file(ROOT, "f");
    world.file(ROOT, "g");
    world.time = Timestamp(YEAR);
    (world, file)
}

/// Returns each kind of change that sets `mtime`, with the inode that gets it.
fn changes_of_mtime(file: InodeId) -> Vec<(InodeId, Operation)> {
    let set = |inode, set| (inode, Operation::SetAttributes { inode, set });
    let now = Some(SetTime::Now);
    let touch = SetAttributes { atime: now, mtime: now, ..SetAttributes::default() };
    vec![
        (file, Operation::WriteInline { inode: file, at: WriteAt::End, data: Bytes::from("x") }),
        set(file, SetAttributes { size: Some(9), ..SetAttributes::default() }),
        set(file, touch.clone()),
        set(ROOT, touch),
        (ROOT, create(ROOT, "new", FileKind::Regular, 0o644)),
        (ROOT, Operation::Unlink { parent: ROOT, name: name("g") }),
        (ROOT, rename((ROOT, "f"), (ROOT, "g"), RenameMode::Exchange)),
    ]
}

#[test]
fn after_a_wrong_clock_a_change_sets_mtime_to_the_present_and_ctime_goes_on() {
    let file = after_a_clock(YEAR, FeatureLevel::PRESENT_MTIME).1;
    for (inode, operation) in changes_of_mtime(file) {
        let (mut world, _) = after_a_clock(YEAR, FeatureLevel::PRESENT_MTIME);
        let before = world.stat(inode);
        world.root(operation.clone()).unwrap();
        let after = world.stat(inode);
        // A rename within one directory changes it twice.
        assert!((0..=1).contains(&(after.mtime.0 - world.time.0)), "{operation:?}");
        assert!(after.ctime > before.ctime, "{operation:?}");
    }
}

#[test]
fn mtime_follows_ctime_after_a_small_skew_and_below_level_3() {
    for (ahead, level) in [(59 * SECOND, FeatureLevel::PRESENT_MTIME), (YEAR, FeatureLevel(2))] {
        for (inode, operation) in changes_of_mtime(after_a_clock(ahead, level).1) {
            let (mut world, _) = after_a_clock(ahead, level);
            let before = world.stat(inode);
            world.root(operation.clone()).unwrap();
            let after = world.stat(inode);
            assert!(after.mtime > before.mtime && after.mtime == after.ctime, "{operation:?}");
        }
    }
}

#[test]
fn a_corrected_mtime_grows_with_each_write_although_the_next_clock_is_a_little_behind() {
    let (mut world, file) = after_a_clock(YEAR, FeatureLevel::PRESENT_MTIME);
    world.write(file, WriteAt::End, b"x").unwrap();
    for back in [10, SECOND] {
        let before = world.stat(file).mtime;
        world.time.0 -= back;
        world.write(file, WriteAt::End, b"x").unwrap();
        assert_eq!(world.stat(file).mtime, Timestamp(before.0 + 1));
    }
}
