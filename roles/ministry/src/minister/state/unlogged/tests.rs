//! Tests unlogged writes on top of a real state: which writes may build on which others.

use bytes::Bytes;
use ministry_namespace::{Command, CommandReply, Overlay};
use ministry_types::kv::{Kv, MemoryKv};
use ministry_types::operations::{
    AccessTimes, Answer, Operation, Outcome, Query, SetAttributes, SetTime, WriteAt,
};
use ministry_types::{ClientId, Epoch, FileKind, MinistryId, NodeId};

use super::*;

const REIGN: ReignId = ReignId { epoch: Epoch(1), incarnation: 1 };
const ONE: SessionId = SessionId([1; 16]);
const TWO: SessionId = SessionId([2; 16]);

/// One small file, and a table of unlogged changes.
struct World {
    namespace: Namespace,
    state: MemoryKv,
    unlogged: Arc<UnloggedTable>,
    file: InodeId,
}

fn id(session: SessionId, sequence: u64) -> RequestId {
    RequestId { session, slot: 0, sequence }
}

fn append(inode: InodeId, text: &'static str) -> Operation {
    Operation::WriteInline { inode, at: WriteAt::End, data: Bytes::from_static(text.as_bytes()) }
}

impl World {
    fn new() -> World {
        let namespace = Namespace::new(MinistryId::ROOT.0, MinistryId::ROOT);
        let (state, unlogged) = (MemoryKv::default(), Arc::default());
        let mut world = World { namespace, state, unlogged, file: InodeId::ROOT };
        let (epoch, time, client) = (REIGN.epoch, Timestamp(1), ClientId::default());
        world.apply(&Command::Reign { epoch, node: NodeId([1; 32]), time });
        world.apply(&Command::Found { epoch, time });
        let ranges = vec![(InodeId(1), InodeId(1 << 40))];
        world.apply(&Command::AddRanges { epoch, ranges });
        for session in [ONE, TWO] {
            world.apply(&Command::OpenSession { epoch, session, client });
        }
        let create = Operation::Create {
            parent: InodeId::ROOT,
            name: b"f".to_vec(),
            kind: FileKind::Regular,
            permissions: 0o666,
            umask: 0,
            device: 0,
            target: Vec::new(),
        };
        match world.change(ONE, 1, create) {
            CommandReply::Change(Ok(Outcome::Attributes(made))) => world.file = made.inode,
            other => panic!("{other:?}"),
        }
        world
    }

    fn apply(&self, command: &Command) -> CommandReply {
        let mut overlay = Overlay::new(&self.state);
        let reply = self.namespace.apply(&mut overlay, command).unwrap();
        let batch = overlay.into_batch();
        self.state.write(batch).unwrap();
        reply
    }

    fn change(&self, session: SessionId, sequence: u64, operation: Operation) -> CommandReply {
        let (epoch, time, caller) = (REIGN.epoch, Timestamp(100), Caller::root());
        let slot = 0;
        self.apply(&Command::Change { epoch, session, slot, sequence, caller, time, operation })
    }

    fn write(&self, id: RequestId, operation: &Operation) -> WriteOutcome {
        let (caller, now) = (&Caller::root(), Timestamp(1_000));
        let write = Write { id, caller, operation, reign: REIGN, now };
        let outcome = self.unlogged.write(self.namespace, &self.state, &write).unwrap();
        outcome.expect("no change is under way")
    }

    /// Reports a write that an earlier minister acknowledged at `time`.
    fn write_again(&self, session: SessionId, time: i64, operation: &Operation) -> ReplayOutcome {
        self.write_reported(session, time, REIGN.epoch, operation)
    }

    /// The same for a write that the minister of another epoch has accepted since.
    fn write_reported(
        &self,
        session: SessionId,
        time: i64,
        epoch: Epoch,
        operation: &Operation,
    ) -> ReplayOutcome {
        let stamp = ChangeStamp { time: Timestamp(time), epoch: REIGN.epoch };
        let last_known = ChangeStamp { epoch, ..stamp };
        let again = WriteCommand {
            caller: &Caller::root(),
            stamp,
            now: stamp.time,
            session,
            number: None,
            operation,
        };
        let rewrote = self
            .unlogged
            .write_again(self.namespace, &self.state, &again, last_known, false)
            .unwrap();
        rewrote.expect("no change is under way")
    }

    /// Settles the files of changes with an unknown outcome, as the minister does.
    fn resolve(&self) {
        let doubtful = self.unlogged.take_doubtful();
        for inode in &doubtful {
            self.settle_file(*inode);
        }
        self.unlogged.resolved(doubtful, true);
    }

    fn settle_file(&self, inode: InodeId) {
        let begun = self.unlogged.begin_settling(inode);
        let unlogged = begun.unlogged.iter().map(|one| (**one).clone()).collect();
        self.apply(&Command::Settle { epoch: REIGN.epoch, unlogged, then: None });
        begun.logged();
    }

    fn settle(&self) {
        let (until, files) = self.unlogged.to_settle(true);
        for inode in files {
            self.settle_file(inode);
        }
        self.unlogged.settled(until);
    }
}

#[test]
fn a_write_over_the_unlogged_write_of_another_session_goes_through_the_log() {
    let world = World::new();
    let write = append(world.file, "one");
    assert!(matches!(world.write(id(ONE, 2), &write), WriteOutcome::Answered(Ok(_), Some(_))));
    assert!(matches!(world.write(id(ONE, 3), &write), WriteOutcome::Answered(Ok(_), Some(_))));
    assert!(matches!(world.write(id(TWO, 1), &write), WriteOutcome::MustBeLogged));
    world.settle();
    assert!(matches!(world.write(id(TWO, 1), &write), WriteOutcome::Answered(Ok(_), Some(_))));
}

#[test]
fn a_report_over_the_unlogged_attributes_of_another_session_goes_through_the_log() {
    let chmod = SetAttributes { permissions: Some(0o777), ..Default::default() };
    let utimes = SetAttributes { atime: Some(SetTime::At(Timestamp(7))), ..Default::default() };
    for change in [chmod, utimes] {
        let world = World::new();
        let inode = world.file;
        let set = |set| Operation::SetAttributes { inode, set };
        world.change(ONE, 2, set(SetAttributes { size: Some(100_000), ..Default::default() }));
        let file = world.namespace.attributes(&world.state, inode).unwrap().unwrap();
        let (truncate_sequence, allocated) = (file.layout.truncate_sequence(), vec![(0, 4096)]);
        let (offset, end, turn) = (0, 9, 0);
        let report =
            Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn };
        let is_unlogged = |id, write: &Operation| {
            matches!(world.write(id, write), WriteOutcome::Answered(Ok(_), Some(_)))
        };
        assert!(is_unlogged(id(ONE, 3), &report) && is_unlogged(id(TWO, 1), &report));
        world.settle();
        assert!(is_unlogged(id(ONE, 4), &set(change)) && is_unlogged(id(ONE, 5), &report));
        assert!(matches!(world.write(id(TWO, 2), &report), WriteOutcome::MustBeLogged));
        world.settle();
        assert!(is_unlogged(id(TWO, 2), &report));
    }
}

#[test]
fn writes_of_an_ended_session_take_no_replay_slots_of_the_one_that_tells_them() {
    let world = World::new();
    let written = world.write_again(TWO, 500, &append(world.file, "told"));
    assert_eq!(written, ReplayOutcome::Done);
    world.settle();
    // The first change of the new session, in the same slot.
    let first = world.write(id(TWO, 1), &append(world.file, "new"));
    assert!(matches!(first, WriteOutcome::Answered(Ok(_), Some(_))), "{first:?}");
}

#[test]
fn what_is_told_twice_is_done_once() {
    let world = World::new();
    let write = append(world.file, "once");
    for _ in 0..2 {
        assert_eq!(world.write_again(ONE, 500, &write), ReplayOutcome::Done);
    }
    world.settle();
    assert_eq!(world.write_again(ONE, 500, &write), ReplayOutcome::Done);
    let found = world.namespace.attributes(&world.state, world.file).unwrap().unwrap();
    assert_eq!(found.size, 4);
}

/// The minister of epoch 2 has failed after the first of the two reports.
#[test]
fn a_write_that_a_failed_successor_has_accepted_does_not_hide_later_writes() {
    let world = World::new();
    world.write_reported(ONE, 500, Epoch(2), &append(world.file, "one"));
    world.write_again(TWO, 501, &append(world.file, "two"));
    world.settle();
    let found = world.namespace.attributes(&world.state, world.file).unwrap().unwrap();
    assert_eq!(found.size, 6);
}

#[test]
fn clients_may_forget_writes_only_when_the_log_has_them() {
    let world = World::new();
    world.write_again(ONE, 500, &append(world.file, "told"));
    let outcome = world.write(id(ONE, 2), &append(world.file, "new"));
    let WriteOutcome::Answered(_, Some(mark)) = outcome else { panic!("{outcome:?}") };
    assert!(mark.number > RECLAIMED_WRITES);
    let (until, _) = world.unlogged.to_settle(false);
    assert_eq!(until, mark.number);
    assert_eq!(world.unlogged.logged_until(), 0);
    world.settle();
    assert_eq!(world.unlogged.logged_until(), mark.number);
}

/// Such a write is reported together with acknowledged ones, and its client keeps both.
#[test]
fn a_write_that_is_answered_during_the_reclaim_has_a_number_of_its_own() {
    let world = World::new();
    let outcome = world.write(id(ONE, 2), &append(world.file, "asked again"));
    let WriteOutcome::Answered(_, Some(mark)) = outcome else { panic!("{outcome:?}") };
    assert!(mark.number > RECLAIMED_WRITES);
    world.settle();
    assert_eq!(world.unlogged.logged_until(), mark.number);
}

#[test]
fn a_snapshot_stays_as_it_was_while_writes_are_settled() {
    let world = World::new();
    world.write(id(ONE, 2), &append(world.file, "one"));
    let snapshot = world.unlogged.snapshot();
    world.settle();
    assert!(snapshot.get(&world.file).is_some());
    assert!(world.unlogged.snapshot().is_empty());
}

fn size(world: &World) -> u64 {
    world.namespace.attributes(&world.state, world.file).unwrap().unwrap().size
}

#[test]
fn writes_go_on_while_earlier_ones_are_settled() {
    let world = World::new();
    world.write(id(ONE, 2), &append(world.file, "one"));
    let begun = world.unlogged.begin_settling(world.file);
    let first = begun.unlogged.iter().map(|one| (**one).clone()).collect();
    let outcome = world.write(id(ONE, 3), &append(world.file, "two"));
    assert!(matches!(outcome, WriteOutcome::Answered(Ok(_), Some(_))), "{outcome:?}");
    assert!(!world.unlogged.is_clean(world.file));
    let settle = Command::Settle { epoch: REIGN.epoch, unlogged: first, then: None };
    world.apply(&settle);
    begun.logged();
    assert_eq!(size(&world), 3);
    assert!(!world.unlogged.is_clean(world.file), "the second write is not logged");
    world.settle();
    assert_eq!(size(&world), 6);
    // An entry that is applied late takes nothing back.
    world.apply(&settle);
    assert_eq!(size(&world), 6);
    assert!(world.unlogged.is_clean(world.file));
}

/// Otherwise the last write would count as logged, because it has the same content as the first.
#[test]
fn a_settling_that_ends_after_a_later_one_takes_no_write_back() {
    let world = World::new();
    let write = |sequence, text: &'static str| {
        let data = Bytes::from_static(text.as_bytes());
        let operation = Operation::WriteInline { inode: world.file, at: WriteAt::Offset(0), data };
        let outcome = world.write(id(ONE, sequence), &operation);
        assert!(matches!(outcome, WriteOutcome::Answered(Ok(_), Some(_))), "{outcome:?}");
    };
    write(2, "a");
    let first = world.unlogged.begin_settling(world.file);
    let unlogged = first.unlogged.iter().map(|one| (**one).clone()).collect();
    world.apply(&Command::Settle { epoch: REIGN.epoch, unlogged, then: None });
    write(3, "b");
    world.settle_file(world.file);
    write(4, "a");
    first.logged();
    world.settle();
    let read = Query::Read { inode: world.file, access: AccessTimes::Never };
    let answer = world.namespace.query(&world.state, &Caller::root(), &read).unwrap().unwrap();
    let Answer::Content { inline: Some(content), .. } = answer else { panic!("{answer:?}") };
    assert_eq!(content, "a");
}

#[test]
fn after_a_lost_settling_writes_go_on_and_nothing_is_missing() {
    let world = World::new();
    world.write(id(ONE, 2), &append(world.file, "one"));
    drop(world.unlogged.begin_settling(world.file));
    world.write(id(ONE, 3), &append(world.file, "two"));
    assert!(world.unlogged.take_doubtful().is_empty());
    world.settle();
    assert_eq!(size(&world), 6);
}

/// A write must not build on unlogged changes that were logged together with a truncation.
#[test]
fn a_truncation_with_an_unknown_outcome_is_not_undone_by_a_later_write() {
    let world = World::new();
    world.write(id(ONE, 2), &append(world.file, "secret"));
    let begun = world.unlogged.begin(Some(world.file));
    let unlogged = begun.unlogged.iter().map(|one| (**one).clone()).collect();
    let truncate = |sequence| {
        let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
        Box::new(Command::Change {
            epoch: REIGN.epoch,
            session: ONE,
            slot: 1,
            sequence,
            caller: Caller::root(),
            time: Timestamp(2_000),
            operation: Operation::SetAttributes { inode: world.file, set },
        })
    };
    world.apply(&Command::Settle { epoch: REIGN.epoch, unlogged, then: Some(truncate(1)) });
    drop(begun);
    world.resolve();
    let touch = SetAttributes { mtime: Some(SetTime::Now), ..SetAttributes::default() };
    let touch = Operation::SetAttributes { inode: world.file, set: touch };
    let outcome = world.write(id(ONE, 3), &touch);
    assert!(matches!(outcome, WriteOutcome::Answered(Ok(_), Some(_))), "{outcome:?}");
    world.settle();
    assert_eq!(size(&world), 0);
    let again = world.apply(&truncate(2));
    assert!(matches!(again, CommandReply::Change(Ok(_))), "{again:?}");
}

/// Otherwise the record of a file that is written to all the time would grow without a bound.
#[test]
fn what_was_logged_leaves_the_record_of_a_file_that_is_written_to() {
    let world = World::new();
    let mut bytes = 0;
    for round in 0..20 {
        world.write(id(ONE, 2 * round + 2), &append(world.file, "x"));
        let begun = world.unlogged.begin_settling(world.file);
        let unlogged = begun.unlogged.iter().map(|one| (**one).clone()).collect();
        let touch = SetAttributes { mtime: Some(SetTime::Now), ..SetAttributes::default() };
        let touch = Operation::SetAttributes { inode: world.file, set: touch };
        world.write(id(ONE, 2 * round + 3), &touch);
        world.apply(&Command::Settle { epoch: REIGN.epoch, unlogged, then: None });
        begun.logged();
        let now = world.unlogged.snapshot().get(&world.file).unwrap().bytes();
        assert!(round == 0 || now == bytes, "{now} bytes after {round} rounds, {bytes} before");
        bytes = now;
    }
    assert_eq!(size(&world), 20);
}

#[test]
fn no_write_is_applied_while_another_change_is_logged() {
    let world = World::new();
    let begun = world.unlogged.begin(Some(world.file));
    let (caller, now) = (&Caller::root(), Timestamp(1_000));
    let operation = &append(world.file, "one");
    let write = Write { id: id(ONE, 2), caller, operation, reign: REIGN, now };
    let attempt = || world.unlogged.write(world.namespace, &world.state, &write).unwrap();
    assert!(attempt().is_none());
    drop(begun);
    assert!(attempt().is_none(), "the change may still be applied");
    let doubtful = world.unlogged.take_doubtful();
    world.unlogged.resolved(doubtful, true);
    assert!(attempt().is_some());
}

#[test]
fn times_of_access_leave_places_for_writes() {
    let world = World::new();
    for inode in 0..UNLOGGED_FILES_MAX as u64 + 10 {
        world.unlogged.access(InodeId(1_000_000 + inode), Timestamp(1));
    }
    let outcome = world.write(id(ONE, 2), &append(world.file, "one"));
    assert!(matches!(outcome, WriteOutcome::Answered(Ok(_), Some(_))), "{outcome:?}");
}

#[test]
fn a_read_sets_the_access_time_while_a_write_is_settled() {
    let world = World::new();
    world.write(id(ONE, 2), &append(world.file, "one"));
    let begun = world.unlogged.begin_settling(world.file);
    world.unlogged.access(world.file, Timestamp(2_000));
    let unlogged = begun.unlogged.iter().map(|one| (**one).clone()).collect();
    world.apply(&Command::Settle { epoch: REIGN.epoch, unlogged, then: None });
    begun.logged();
    world.settle();
    let found = world.namespace.attributes(&world.state, world.file).unwrap().unwrap();
    assert_eq!((found.size, found.atime), (3, Timestamp(2_000)));
}
