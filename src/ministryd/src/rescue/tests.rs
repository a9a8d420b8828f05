//! Rescues two ministries that have stopped while `/moved` became `/part/moved`, or during a migration.

use std::fs;
use std::sync::Arc;

use ministry_namespace::{
    ColdStep, Command, CommandReply, Commit, MigrationStep, Namespace, Overlay, TransactionStep,
};
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_types::cold::{Content, MARKED, SegmentChange, SegmentId, SegmentStep};
use ministry_types::format::FeatureLevel;
use ministry_types::government::ClusterMap;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{Kv, MemoryKv};
use ministry_types::migration::BatchNumber;
use ministry_types::operations::{Operation, Outcome, RenameMode, WriteAt};
use ministry_types::placement::PlacementGroup;
use ministry_types::tiers::TierId;
use ministry_types::transactions::{LockSet, Prepared, TransactionId};
use ministry_types::{
    Caller, ClientId, Epoch, FileKind, Incarnation, InodeId, MinistryId, NodeId, SessionId,
    Timestamp,
};

use super::cold::ColdReader;
use super::files::write_tree;
use super::metadata::Metadata;

const ROOT: InodeId = InodeId::ROOT;
const EPOCH: Epoch = Epoch(1);
const TIME: Timestamp = Timestamp(1);
const SESSION: SessionId = SessionId([1; 16]);
const ID: TransactionId =
    TransactionId { coordinator: MinistryId::ROOT, epoch: EPOCH, incarnation: 1, number: 1 };

struct Ministry {
    id: MinistryId,
    kv: MemoryKv,
}

impl Ministry {
    fn new(id: u64) -> Ministry {
        let (ministry, epoch) = (Ministry { id: MinistryId(id), kv: MemoryKv::default() }, EPOCH);
        for command in [
            Command::Reign { epoch, node: NodeId::default(), time: TIME },
            Command::SetLevel { epoch, level: FeatureLevel::TRANSACTIONS },
            Command::AddRanges {
                epoch,
                ranges: vec![(InodeId(id << 40), InodeId((id + 1) << 40))],
            },
            Command::OpenSession { epoch, session: SESSION, client: ClientId([1; 16]) },
        ] {
            ministry.apply(&command);
        }
        ministry
    }

    fn apply(&self, command: &Command) -> CommandReply {
        let mut state = Overlay::new(&self.kv);
        let reply = Namespace::new(self.id.0, self.id).apply(&mut state, command).unwrap();
        self.kv.write(state.into_batch()).unwrap();
        reply
    }

    fn step(&self, step: TransactionStep) -> CommandReply {
        self.apply(&Command::Transaction { epoch: EPOCH, step })
    }

    fn migrate(&self, step: MigrationStep) {
        assert_eq!(self.apply(&Command::Migration { epoch: EPOCH, step }), CommandReply::Done);
    }

    fn create(&self, slot: u32, name: &str, kind: FileKind) -> InodeId {
        let (name, target) = (name.into(), Vec::new());
        let operation = Operation::Create {
            parent: ROOT,
            name,
            kind,
            permissions: 0o755,
            umask: 0,
            device: 0,
            target,
        };
        match self.change(slot, operation) {
            Outcome::Attributes(created) => created.inode,
            other => panic!("{other:?}"),
        }
    }

    fn change(&self, slot: u32, operation: Operation) -> Outcome {
        let (epoch, session, caller, time) = (EPOCH, SESSION, Caller::root(), TIME);
        match self.apply(&Command::Change {
            epoch,
            session,
            slot,
            sequence: 1,
            caller,
            time,
            operation,
        }) {
            CommandReply::Change(Ok(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Locks the inodes, and the name in the first of them.
    fn prepare(&self, id: TransactionId, inodes: &[InodeId]) -> Prepared {
        let names = vec![(inodes[0], "moved".into())];
        let set = LockSet { inodes: inodes.iter().copied().collect(), names, ..LockSet::default() };
        match self.step(TransactionStep::Prepare(id, set)) {
            CommandReply::Prepared(prepared) => prepared,
            other => panic!("{other:?}"),
        }
    }
}

/// Returns the coordinator and the participant, both prepared, and the decision.
fn prepared(id: TransactionId, kind: FileKind) -> (Ministry, Ministry, TransactionStep) {
    let (one, two, epoch) = (Ministry::new(1), Ministry::new(2), EPOCH);
    one.apply(&Command::Found { epoch, time: TIME });
    let (part, moved) = (one.create(0, "part", FileKind::Directory), one.create(1, "moved", kind));
    let given = one.apply(&Command::GiveAway { epoch, inode: part, to: two.id, generation: 2 });
    let CommandReply::GivenAway(Ok(record)) = given else { panic!("{given:?}") };
    two.apply(&Command::Adopt { epoch, record, generation: 2 });
    let lock = one.prepare(id, &[ROOT, moved]).lock;
    let (name, new_name, mode) = ("moved".into(), "moved".into(), RenameMode::Replace);
    let commit = Commit {
        id,
        request: (SESSION, 2, 1),
        caller: Caller::root(),
        time: TIME,
        operation: Operation::Rename { parent: ROOT, name, new_parent: part, new_name, mode },
        has_room: true,
        lock,
        others: vec![two.prepare(id, &[part])],
        rename_mutex: Some(lock),
        ancestors: vec![vec![ROOT], vec![part, ROOT]],
    };
    (one, two, TransactionStep::Commit(Box::new(commit)))
}

/// Returns whether the old and the new name are rescued, and the reported lines.
fn rescue(ministries: [&Ministry; 2]) -> ([bool; 2], Vec<String>) {
    // The map is from before the handover.
    let (target, missing) = rescue_with_owner(ministries, MinistryId::ROOT);
    (["moved", "part/moved"].map(|name| fs::exists(target.path().join(name)).unwrap()), missing)
}

/// Rescues by a map that gives all inodes to one ministry.
fn rescue_with_owner(
    ministries: [&Ministry; 2],
    owner: MinistryId,
) -> (tempfile::TempDir, Vec<String>) {
    let mut map = ClusterMap::default();
    let group = PlacementGroup::new(EPOCH, vec![(NodeId::default(), Incarnation(1))]);
    map.pgs.groups = vec![group.unwrap(); 64];
    map.ownership.assign(ROOT, InodeId(2 << 40), owner);
    let open =
        |of: &Ministry| (of.id, NamespaceMachine::open(of.id, Arc::new(of.kv.clone())).unwrap());
    let metadata = Metadata::new(Arc::new(map), ministries.map(open).into(), Vec::new());
    let target = tempfile::tempdir().unwrap();
    let cold = ColdReader::new(Arc::default(), ministry_roles_node::cold::no_shelves(), Vec::new())
        .unwrap();
    let report = write_tree(&[], &metadata, cold, target.path()).unwrap();
    (target, report.missing)
}

#[test]
fn the_commit_decides_which_name_is_rescued() {
    for kind in [FileKind::Regular, FileKind::Directory] {
        let (coordinator, participant, commit) = prepared(ID, kind);
        assert_eq!(rescue([&coordinator, &participant]), ([true, false], vec![]));
        coordinator.step(commit);
        for _ in ["prepared", "finished"] {
            assert_eq!(rescue([&coordinator, &participant]), ([false, true], vec![]));
        }
    }
}

#[test]
fn a_lock_of_another_transaction_gets_no_result() {
    let (coordinator, _, commit) = prepared(ID, FileKind::Regular);
    let (_, other, _) = prepared(TransactionId { number: 2, ..ID }, FileKind::Regular);
    coordinator.step(commit);
    assert_eq!(rescue([&coordinator, &other]).0, [false, false]);
}

#[test]
fn a_directory_with_two_names_is_rescued_once() {
    let (coordinator, participant, commit) = prepared(ID, FileKind::Directory);
    let CommandReply::Committed(_, mut record) = coordinator.step(commit) else {
        panic!("aborted")
    };
    participant.step(TransactionStep::Finish(record.completions.remove(0)));
    let (outdated, ..) = prepared(ID, FileKind::Directory);
    let ([old, new], lines) = rescue([&outdated, &participant]);
    assert_ne!(old, new);
    assert!(matches!(&lines[..], [line] if line.contains("is rescued as")), "{lines:?}");
}

#[test]
fn the_newest_complete_copy_is_rescued_after_each_step_of_a_batch() {
    let (source, target, batch) = (Ministry::new(1), Ministry::new(2), BatchNumber(7));
    source.apply(&Command::Found { epoch: EPOCH, time: TIME });
    let inode = source.create(0, "file", FileKind::Regular);
    let write = |text: &'static str| Operation::WriteInline {
        inode,
        at: WriteAt::Offset(0),
        data: text.into(),
    };
    let expect = |content: &str| {
        for owner in [source.id, target.id] {
            let (folder, missing) = rescue_with_owner([&source, &target], owner);
            assert!(missing.is_empty(), "{missing:?}");
            assert_eq!(fs::read_to_string(folder.path().join("file")).unwrap(), content);
        }
    };
    source.change(1, write("old"));
    let numbers = InodeSet::of([inode]);
    source.migrate(MigrationStep::Freeze(batch, numbers.clone()));
    expect("old");
    let exported = Namespace::new(1, source.id).export_part(&source.kv, &numbers, &[]).unwrap();
    for (part, record) in (0..).zip(exported.records) {
        let (numbers, records) = (numbers.clone(), vec![record]);
        target.migrate(MigrationStep::Import { batch, is_last: true, numbers, part, records });
        expect("old");
    }
    target.migrate(MigrationStep::Keep(batch));
    target.change(0, write("newer"));
    expect("newer");
    source.migrate(MigrationStep::Discard(batch));
    expect("newer");
}

#[test]
fn the_holes_of_a_cold_file_are_not_taken_for_its_data() {
    let (one, two, epoch) = (Ministry::new(1), Ministry::new(2), EPOCH);
    one.apply(&Command::Found { epoch, time: TIME });
    one.apply(&Command::SetLevel { epoch, level: FeatureLevel::TIERS });
    let inode = one.create(0, "cold", FileKind::Regular);
    let Outcome::Attributes(grown) = one.change(1, Operation::Extend { inode, size: 1 << 30 })
    else {
        panic!()
    };
    let (sequence, start) = ((grown.layout.truncate_sequence() + 1) | MARKED, 1 << 29);
    one.apply(&Command::Cold { epoch, inode, step: ColdStep::Mark });
    one.apply(&Command::TruncatesDone { epoch, done: vec![(inode, sequence)] });
    for (step, missing) in [
        (
            SegmentStep::Begin { end: start + 8192, tier: TierId(1), sequence, holders: vec![] },
            vec![],
        ),
        (
            SegmentStep::Commit(Content { bytes: 8000, blocks: vec![0b11], ..Content::default() }),
            vec!["/cold: lacks 8192 bytes in a tier that no folder knows"],
        ),
    ] {
        let step = ColdStep::Segment(
            SegmentChange { start, id: SegmentId([1; 16]), step },
            Default::default(),
        );
        assert_eq!(one.apply(&Command::Cold { epoch, inode, step }), CommandReply::Done);
        assert_eq!(rescue_with_owner([&one, &two], one.id).1, missing);
    }
}
