//! What happens to the records of each tag. Logs are replayed, so the answer for a tag never changes.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{Batch, Kv, Step};
use ministry_types::transactions::{LockSet, TransactionId};
use ministry_types::trash::TrashId;
use ministry_types::{Caller, ChangeStamp, InodeId, Layout, MapVersion, MinistryId};

use super::world::{ROOT, SESSION, World};
use crate::state::acl_kinds::AclsKept;
use crate::state::command::encode;
use crate::state::keys::{Keys, Travels, Watched};
use crate::state::records::{InodeRecord, Ruled, Work};
use crate::state::volume_records::VolumeHeader;
use crate::{ChangeSet, Command, CommandReply, Overlay, TransactionStep};

const KEYS: Keys = Keys { keyspace: MinistryId::ROOT.0 };
const INODE: InodeId = InodeId(7);

/// Returns the keys with a tag and an inode: without and with a further number.
fn keys_of(tag: u8, inode: InodeId) -> [Vec<u8>; 2] {
    [0, 8].map(|rest| KEYS.local(&[&[tag][..], &inode.0.to_be_bytes(), &[0; 8][..rest]].concat()))
}

fn hex(tags: impl IntoIterator<Item = u8>) -> String {
    Vec::from_iter(tags.into_iter().map(|tag| format!("{tag:02x}"))).join(" ")
}

fn tags_where(holds: impl Fn(&[u8]) -> bool) -> String {
    hex((0..=u8::MAX).filter(|tag| keys_of(*tag, INODE).iter().any(|key| holds(key))))
}

#[test]
fn each_tag_keeps_its_properties() {
    let rules = World::new().rules;
    let migrates = |key: &[u8]| {
        let state = BTreeMap::from([(key.to_vec(), Vec::new())]);
        !rules.export_part(&state, &InodeSet::of([INODE]), &[]).unwrap().records.is_empty()
    };
    assert_eq!(
        tags_where(migrates),
        "10 11 12 13 15 18 1b 20 21 22 60 68 80 81 82 83 84 95 96 97 a0 a1"
    );
    assert_eq!(tags_where(|key| KEYS.versioned(key).is_some()), "10 11 12 13 20 21 22");
    assert_eq!(tags_where(|key| rules.lease_of(key).is_some()), "10 11 12 13 20 21 22 68 75");
    let watched = |key: &[u8]| KEYS.owner_if(key, |of| of.watched != Watched::No).is_some();
    assert_eq!(tags_where(watched), "10 12 20 21 22 75");
    let travels = |key: &[u8]| KEYS.owner_if(key, |of| of.travels != Travels::No).is_some();
    assert_eq!(tags_where(travels), "10 11 12 13 20 21 22 68 75 80 81 82 83 84");
    let in_copy = rules.records_about(SESSION, INODE);
    let in_copy = |key: &[u8]| in_copy.iter().any(|(from, to)| **from <= *key && *key < **to);
    assert_eq!(tags_where(in_copy), "10 11 12 13 15 16 17 18 1e 20 21 22 68");
}

/// Returns a directory with records of all tags, except those that would stop its removal or handover.
fn with_all_tags(edit: impl FnOnce(&mut InodeRecord)) -> (World, InodeId) {
    let (mut world, mut batch) = (World::new(), Batch::default());
    world.must(&Command::SetLevel { epoch: world.epoch, level: FeatureLevel::TRASH_PATHS });
    let inode = world.directory(ROOT, "d");
    let mut record = world.rules.records(&world.kv).inode(inode).unwrap();
    (record.acls, record.xattr_bytes) = (AclsKept { access: true, default: true }, 1);
    edit(&mut record);
    for tag in (0x11..u8::MAX).filter(|tag| ![0x19, 0x30, 0x6a, 0x80, 0x83].contains(tag)) {
        keys_of(tag, inode).into_iter().for_each(|key| batch.put(key, encode(&0_u8)));
    }
    batch.put(KEYS.inode(inode), encode(&record));
    let header = VolumeHeader { version: MapVersion(1), relabelling: None };
    batch.put(KEYS.volume_header(), encode(&header));
    world.kv.write(batch).unwrap();
    (world, inode)
}

fn deleted_by(world: &World, rule: impl FnOnce(&mut Work<'_>) -> Ruled<()>) -> String {
    let mut state = Overlay::new(&world.kv);
    let stamp = ChangeStamp { time: world.time, epoch: world.epoch };
    assert!(world.rules.attempt(&mut state, &Caller::root(), stamp, rule).unwrap().is_ok());
    let tag =
        |step| if let Step::Delete(key) = step { Some(Keys::portable(&key)[0]) } else { None };
    hex(BTreeSet::from_iter(state.into_batch().steps.into_iter().filter_map(tag)))
}

#[test]
fn the_same_tags_die_with_an_inode() {
    for (layout, tags) in [
        (Layout::Inline, "10 11 1e 20 21 22 68 82"),
        (Layout::Chunked { chunk_bytes: 1, truncates: vec![] }, "10 11 15 18 1e 20 21 22 68 82"),
    ] {
        let (world, inode) =
            with_all_tags(|of| (of.attributes.links, of.attributes.layout) = (0, layout));
        assert_eq!(deleted_by(&world, |work| work.free_orphan(inode)), tags);
    }
}

#[test]
fn the_same_tags_leave_in_a_handover() {
    let (world, inode) = with_all_tags(|_| ());
    let deleted = deleted_by(&world, |work| work.give_away(inode, MinistryId(2), 1).map(drop));
    assert_eq!(deleted, "10 20 21 22 68");
}

#[test]
fn a_participant_exports_the_same_tags_in_the_same_order() {
    let (mut world, inode) = with_all_tags(|_| ());
    let (trashed, mut batch) = (TrashId { directory: inode, cookie: 1, inode }, Batch::default());
    batch.put(KEYS.trash(trashed), Vec::new());
    world.kv.write(batch).unwrap();
    let (epoch, names) = (world.epoch, vec![(ROOT, b"d".to_vec())]);
    let inodes = [ROOT, inode].into();
    let set = LockSet { inodes, names, rename_mutex: false, trashed: Some(trashed) };
    let id = TransactionId { coordinator: MinistryId(2), epoch, incarnation: 1, number: 1 };
    let reply =
        world.apply(&Command::Transaction { epoch, step: TransactionStep::Prepare(id, set) });
    let CommandReply::Prepared(prepared) = reply else { panic!("{reply:?}") };
    assert_eq!(
        hex(prepared.records.iter().map(|(key, _)| key[0])),
        "68 68 10 22 10 20 80 81 80 12"
    );
}

#[test]
fn each_probe_of_a_change_set_notices_only_its_writes() {
    let world = World::new();
    let noticed = |probe: fn(&ChangeSet<'_>) -> bool| {
        let notices = |step| probe(&world.rules.changes(&world.kv, &Batch { steps: vec![step] }));
        let set = tags_where(|key| notices(Step::Put(key.to_vec(), vec![1])));
        [set, tags_where(|key| notices(Step::Delete(key.to_vec())))]
    };
    assert_eq!(noticed(|of| of.changes_feed()), ["70 72"; 2]);
    assert_eq!(noticed(|of| of.changes_trash()), ["80 81 82 83 84"; 2]);
    assert_eq!(noticed(|of| of.detaches()), ["1b", ""]);
    assert_eq!(noticed(|of| of.imports_ephemerals()), ["61", ""]);
    assert_eq!(noticed(|of| of.ends_session()), ["", "04"]);
    assert_eq!(noticed(|of| of.lowest_purge() == Some(INODE)), ["17", ""]);
    assert_eq!(
        noticed(|of| of.leased_inodes() == Some(vec![INODE])),
        ["10 11 12 13 20 21 22 68 75"; 2]
    );
}

#[test]
fn a_deleted_range_concerns_one_lease_or_all() {
    let world = World::new();
    let leased = |(from, to)| {
        let writes = Batch { steps: vec![Step::DeleteRange(from, to)] };
        world.rules.changes(&world.kv, &writes).leased_inodes()
    };
    assert_eq!(leased(KEYS.backlinks(INODE)), Some(vec![INODE]));
    assert_eq!(leased(KEYS.slots(SESSION)), Some(vec![]));
    assert_eq!(leased(KEYS.inodes(&(ROOT..INODE))), None);
    assert_eq!(leased((KEYS.outbox(0), KEYS.outbox(9))), Some(vec![]));
}
