//! The events of changes, their outbox, and the feed.

use std::sync::Arc;

use ministry_types::feed::{Change, FeedEntry, Gap, Publication, Reach};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::{FEED_BYTES_MAX, FEED_RETENTION, OUTBOX_BYTES_MAX};
use ministry_types::operations::{Operation, RenameMode, SetAttributes, WriteAt};
use ministry_types::volumes::{VolumeId, VolumeSetting, Volumes};
use ministry_types::{Caller, Epoch, FileKind, InodeId, MapVersion, MinistryId, Timestamp};

use super::cluster::{Cluster, MINISTRIES, rename_as};
use crate::tests::world::{ROOT, World, user};
use crate::{Command, FeedFilter, FeedStep, RevivalStep, VolumeStep};

fn switch(world: &mut World, is_on: bool) {
    let mut table = Volumes::default();
    table.version = MapVersion(if is_on { 1 } else { 2 });
    table.set(VolumeId::ROOT, VolumeSetting::Feed(is_on));
    world.must(&Command::Volume { epoch: Epoch(1), step: VolumeStep::Table(Arc::new(table)) });
}

fn watched() -> World {
    let mut world = World::new();
    switch(&mut world, true);
    world
}

fn step(world: &mut World, step: FeedStep) {
    world.must(&Command::Feed { epoch: Epoch(1), step });
}

/// Empties the outbox.
fn take(world: &mut World) -> Vec<FeedEntry> {
    let offsets = world.rules.outbox(&world.kv).unwrap();
    let entries = world.rules.outbox_entries(&world.kv, offsets.clone()).unwrap();
    step(world, FeedStep::Release(offsets.end));
    entries.into_iter().map(|(entry, _)| entry).collect()
}

fn told(world: &mut World) -> String {
    let line = |entry| match entry {
        FeedEntry::Change(of) | FeedEntry::Authored(of, _) => {
            format!("{} {}", of.kind.word(), of.event(0, of.path.len()).path.escape_ascii())
        }
        FeedEntry::Gone(..) => "gone".to_owned(),
        FeedEntry::Gap(gap, _) => format!("{gap:?}"),
    };
    Vec::from_iter(take(world).into_iter().map(line)).join(", ")
}

fn last_change(world: &mut World) -> Change {
    take(world).pop().unwrap().change().unwrap().clone()
}

fn publish(world: &mut World, offset: u64, time: i64, entries: Vec<FeedEntry>) {
    let part = Publication { source: MinistryId(2), offsets: offset..offset + 1, entries };
    step(world, FeedStep::Publish(Timestamp(time), part));
}

fn numbered(numbers: std::ops::Range<u64>) -> Vec<FeedEntry> {
    numbers.map(|number| FeedEntry::Gone(InodeId(number), Vec::new())).collect()
}

fn read(world: &World, from: u64) -> Result<Vec<FeedEntry>, Gap> {
    world.rules.feed_entries(&world.kv, from, 1 << 10).unwrap()
}

#[test]
fn each_change_posts_its_events_while_the_feed_is_on() {
    let mut world = World::new();
    let d = world.directory(ROOT, "d");
    switch(&mut world, true);
    let (a, _) = (world.file(d, "a"), world.file(d, "b"));
    world.write(a, WriteAt::Offset(0), b"x").unwrap();
    world.mode(a, 0o600);
    world.mode(d, 0o700);
    assert_eq!(
        told(&mut world),
        "created d/a, created d/b, modified d/a, attributes d/a, attributes d"
    );
    for (operation, events) in [
        (Operation::Access { inode: a }, ""),
        (rename_as((d, "a"), (d, "b"), RenameMode::NoReplace), ""),
        (rename_as((d, "a"), (d, "b"), RenameMode::Replace), "moved_from d/a, moved_to d/b"),
        (Operation::Link { inode: a, parent: ROOT, name: "l".into() }, "created l"),
        (Operation::Unlink { parent: d, name: "b".into() }, "removed d/b"),
        (rename_as((ROOT, "l"), (d, "l"), RenameMode::Replace), "moved_from l, moved_to d/l"),
        (Operation::RemoveTree { parent: ROOT, name: "d".into() }, "removed d, gone"),
    ] {
        let result = world.root(operation);
        assert_eq!(told(&mut world), events, "{result:?}");
    }
    switch(&mut world, false);
    world.file(ROOT, "unseen");
    assert_eq!(told(&mut world), "SwitchedOff");
}

#[test]
fn each_owner_posts_its_part_of_a_transaction_and_nothing_of_a_migration() {
    let mut cluster = Cluster::new();
    let d = cluster.make(ROOT, "d", FileKind::Directory);
    let e = cluster.make(ROOT, "e", FileKind::Directory);
    cluster.worlds.values_mut().for_each(|world| switch(world, true));
    cluster.migrate(d, MINISTRIES[1]);
    cluster.migrate(e, MINISTRIES[2]);
    cluster.run(rename_as((ROOT, "e"), (d, "f"), RenameMode::Replace)).unwrap();
    cluster.run(Operation::RemoveDirectory { parent: d, name: "f".into() }).unwrap();
    let events = MINISTRIES.map(|ministry| told(cluster.at(ministry)));
    assert_eq!(events, ["moved_from e", "moved_to f, removed f", "gone"]);
}

#[test]
fn a_removed_directory_leaves_its_path_for_earlier_events() {
    let mut world = watched();
    let d = world.directory(ROOT, "d");
    let created = last_change(&mut world);
    world.root(Operation::RemoveDirectory { parent: ROOT, name: "d".into() }).unwrap();
    assert_eq!(world.rules.former_path(&world.kv, d, 0).unwrap(), created.path);
}

#[test]
fn a_watch_gets_only_what_it_wants_and_may_list() {
    let mut world = watched();
    let (a, other) = (world.directory(ROOT, "a"), world.directory(ROOT, "other"));
    let b = world.directory(a, "b");
    world.mode(b, 0o751);
    world.file(b, "f");
    let change = last_change(&mut world);
    let (member, stranger) = (&user(7, 0, &[]), &user(7, 7, &[]));
    for (caller, root, directory, reach, path) in [
        (member, ROOT, ROOT, Reach::Tree, Some("a/b/f")),
        (member, a, a, Reach::Tree, Some("b/f")),
        (member, a, b, Reach::Entries, Some("f")),
        (member, ROOT, a, Reach::Entries, None),
        (member, ROOT, other, Reach::Tree, None),
        (member, ROOT, b, Reach::Name("g".into()), None),
        (stranger, ROOT, b, Reach::Name("f".into()), Some("f")),
        (stranger, ROOT, a, Reach::Tree, None),
        (&Caller::root(), b, a, Reach::Tree, None),
        (&Caller::root(), other, b, Reach::Tree, None),
    ] {
        let filter = FeedFilter { caller, root, directory, reach: &reach };
        assert_eq!(filter.select(0, &change).map(|of| of.path), path.map(Vec::from), "{filter:?}");
    }
}

#[test]
fn the_feed_has_each_publication_once_until_it_expires() {
    let mut world = watched();
    publish(&mut world, 0, 1, numbered(0..3));
    publish(&mut world, 1, 9, numbered(3..5));
    publish(&mut world, 0, 9, numbered(0..3));
    (0..=5).for_each(|from| assert_eq!(read(&world, from), Ok(numbered(from..5))));
    assert_eq!(read(&world, 6), Err(Gap::Revived));
    publish(&mut world, 2, 5 + FEED_RETENTION.as_nanos() as i64, numbered(5..6));
    assert_eq!((read(&world, 2), read(&world, 3)), (Err(Gap::TooOld), Ok(numbered(3..6))));
    switch(&mut world, false);
    let gap = take(&mut world);
    publish(&mut world, 3, 0, gap.clone());
    assert_eq!((read(&world, 5), read(&world, 6)), (Err(Gap::SwitchedOff), Ok(gap)));
}

#[test]
fn outbox_and_feed_are_bounded_and_say_what_they_drop() {
    let mut world = watched();
    world.file(ROOT, "f");
    let mut large = last_change(&mut world);
    large.path[0].acl = Some(vec![0; OUTBOX_BYTES_MAX].into());
    let large = FeedEntry::Change(large);
    let (rules, view) = (world.rules, world.kv.clone());
    let (mut state, stamp) = (
        crate::Overlay::new(&view),
        ministry_types::ChangeStamp { time: Timestamp(0), epoch: Epoch(1) },
    );
    assert!(
        rules
            .attempt(&mut state, &Caller::root(), stamp, |work| Ok(work.post(&large)?))
            .unwrap()
            .is_ok()
    );
    ministry_types::kv::Kv::write(&view, state.into_batch()).unwrap();
    world.file(ROOT, "dropped");
    assert_eq!(told(&mut world), "created f");
    world.file(ROOT, "kept");
    assert_eq!(told(&mut world), "Outage, created kept");
    for offset in 0..FEED_BYTES_MAX / OUTBOX_BYTES_MAX {
        publish(&mut world, offset as u64, 1, vec![large.clone()]);
    }
    let head = rules.feed_head(&view).unwrap();
    assert_eq!((head.gap_at(0), head.gap_at(1)), (Some(Gap::TooOld), None));
}

#[test]
fn a_revival_ends_all_watches() {
    let revive = Command::Revival { epoch: Epoch(1), step: RevivalStep::Abandon(InodeId(1 << 41)) };
    let (mut root, mut other) = (watched(), World::bare(MinistryId(2)));
    root.must(&revive);
    publish(&mut root, 0, 1, numbered(0..3));
    assert_eq!(read(&root, 2), Err(Gap::Revived), "a lost entry may have had this position");
    other.must(&revive);
    assert_eq!(told(&mut other), "Revived");
}

#[test]
fn events_name_their_user_also_at_a_participant_but_only_from_their_level_on() {
    for (level, expected) in
        [(FeatureLevel::TRANSACTIONS, None), (FeatureLevel::AUTHORS, Some((7, true)))]
    {
        let mut cluster = Cluster::at_level(level);
        let d = cluster.make(ROOT, "d", FileKind::Directory);
        cluster.make(ROOT, "f", FileKind::Regular);
        for inode in [ROOT, d] {
            let set = SetAttributes { permissions: Some(0o777), ..Default::default() };
            cluster.run(Operation::SetAttributes { inode, set }).unwrap();
        }
        cluster.worlds.values_mut().for_each(|world| switch(world, true));
        cluster.migrate(d, MINISTRIES[1]);
        let caller = Caller { uid: 7, gid: 7, groups: Vec::new() };
        cluster.run_as(&caller, rename_as((ROOT, "f"), (d, "f"), RenameMode::Replace)).unwrap();
        let entries = MINISTRIES.map(|ministry| take(cluster.at(ministry))).concat();
        let authors =
            entries.iter().map(|entry| entry.author().map(|of| (of.uid, of.client.is_some())));
        assert_eq!(Vec::from_iter(authors), [expected; 2]);
    }
}
