//! What a suspended session can still send.

use ministry_types::format::FeatureLevel;
use ministry_types::kv::Kv;
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::operations::{
    JournalStep, LockWait, Operation, Outcome, Preconditions, RenameMode, SetAttributes,
};
use ministry_types::{Caller, ChangeStamp, FsError, InodeId, SessionId, Timestamp};

use super::world::{ROOT, SESSION, World};
use crate::{Command, CommandReply, Overlay, Retold, SuspensionStep};

const OTHER: SessionId = SessionId([2; 16]);
const LEVEL: FeatureLevel = FeatureLevel::OUTAGES;
const REJECTED: (u32, Option<FsError>) = (0, Some(FsError::Stale));

type Step = (JournalStep, Preconditions);

/// Returns a world with two sessions, and a directory with the files `one` and `two`.
fn begin() -> (World, InodeId, InodeId) {
    begin_at(FeatureLevel::SUPPORTED)
}

fn begin_at(level: FeatureLevel) -> (World, InodeId, InodeId) {
    let mut world = World::new();
    world.must(&Command::SetLevel { epoch: world.epoch, level });
    world.open_session(OTHER);
    let directory = world.directory(ROOT, "directory");
    let file = world.file(directory, "one");
    world.file(directory, "two");
    (world, directory, file)
}

/// Renames a file to `target` in a copy of the state.
fn rename(world: &World, session: SessionId, parent: InodeId, name: &str) -> Step {
    let (name, new_name, mode) = (name.into(), b"target".to_vec(), RenameMode::Replace);
    let operation = Operation::Rename { parent, name, new_parent: parent, new_name, mode };
    let (view, time) = (world.kv.view(), Timestamp(world.time.0 + 1));
    let made =
        world.rules.rehearse(&mut Overlay::new(&*view), session, &Caller::root(), time, &operation);
    let preconditions = world.rules.preconditions(&world.kv, &operation).unwrap();
    (made.unwrap().unwrap().step.unwrap(), preconditions)
}

fn suspension(world: &mut World, session: SessionId, step: SuspensionStep) -> CommandReply {
    world.apply(&Command::Suspension { epoch: world.epoch, session, step })
}

fn suspend(world: &mut World, session: SessionId) {
    let time = Timestamp(world.time.0 + 100);
    let begin = SuspensionStep::Begin { time, open: Vec::new(), heir: None };
    assert_eq!(suspension(world, session, begin), CommandReply::Done);
}

fn send(world: &mut World, session: SessionId, (step, needs): Step) -> (u32, Option<FsError>) {
    let journal = SuspensionStep::ConditionalJournal {
        level: world.rules.level(&world.kv).unwrap(),
        slot: (1, 1),
        steps: vec![step],
        preconditions: vec![needs],
        open: Vec::new(),
        time: Timestamp(world.time.0 + 200),
    };
    match suspension(world, session, journal) {
        CommandReply::Change(Ok(Outcome::Journaled { done, error })) => (done, error),
        other => panic!("{other:?}"),
    }
}

fn lock(world: &mut World, inode: InodeId) {
    let (owner, range) = (LockOwner { number: 1, kind: LockKind::Flock }, LockRange::WHOLE);
    let (mode, wait) = (LockMode::Exclusive, LockWait::No);
    world.root(Operation::Lock { inode, owner, pid: 1, range, mode, wait }).unwrap();
}

#[test]
fn of_two_suspended_changes_of_one_name_only_the_first_to_return_applies() {
    let mut mounts = [(SESSION, "one"), (OTHER, "two")];
    for _ in 0..2 {
        let (mut world, directory, _) = begin();
        let [first, second] =
            mounts.map(|(session, name)| rename(&world, session, directory, name));
        mounts.iter().for_each(|(session, _)| suspend(&mut world, *session));
        assert_eq!(send(&mut world, mounts[0].0, first), (1, None));
        assert_eq!(send(&mut world, mounts[1].0, second), REJECTED);
        let mut names = Vec::from_iter(world.list(directory, 0, 9).0.into_iter().map(|of| of.name));
        names.sort();
        let mut expected = [b"target", mounts[1].1.as_bytes()];
        expected.sort();
        assert_eq!(names, expected);
        mounts.reverse();
    }
}

#[test]
fn a_late_step_conflicts_only_over_its_own_names() {
    let mode = |permissions| SetAttributes { permissions: Some(permissions), ..Default::default() };
    let outcome = |level, change: &dyn Fn(&mut World, InodeId, InodeId)| {
        let (mut world, directory, file) = begin_at(level);
        let step = rename(&world, OTHER, directory, "one");
        suspend(&mut world, OTHER);
        change(&mut world, directory, file);
        send(&mut world, OTHER, step)
    };
    let create = |name| move |world: &mut World, directory, _| _ = world.file(directory, name);
    let level = FeatureLevel::CONFLICTS_BY_NAME;
    assert_eq!(outcome(level, &create("unrelated")), (1, None));
    assert_eq!(outcome(LEVEL, &create("unrelated")), REJECTED);
    assert_eq!(outcome(level, &create("target")), REJECTED);
    assert_eq!(outcome(level, &|world, _, file| drop(world.set(file, mode(0o600)))), REJECTED);
}

#[test]
fn a_late_step_needs_its_permissions_again() {
    let (mut world, directory, _) = begin();
    let (mut step, needs) = rename(&world, OTHER, directory, "one");
    step.caller = Caller { uid: 7, gid: 7, groups: Vec::new() };
    suspend(&mut world, OTHER);
    let closed = SetAttributes { permissions: Some(0o700), ..Default::default() };
    world.set(directory, closed).unwrap();
    assert_eq!(send(&mut world, OTHER, (step, needs)), (0, Some(FsError::PermissionDenied)));
}

#[test]
fn a_journal_applies_after_a_failover_and_after_the_grace() {
    let (mut world, directory, _) = begin();
    let step = rename(&world, SESSION, directory, "one");
    world.reign();
    world.must(&Command::BeginWithout { epoch: world.epoch, sessions: vec![SESSION] });
    suspend(&mut world, SESSION);
    for locks in [false, true] {
        suspension(&mut world, SESSION, SuspensionStep::Release { locks });
    }
    assert_eq!(send(&mut world, SESSION, step), (1, None));
}

#[test]
fn a_journal_ends_with_a_lock_and_pins_end_with_the_grace() {
    for (locks, expected) in [(false, (1, None)), (true, REJECTED)] {
        let (mut world, directory, file) = begin();
        lock(&mut world, file);
        let step = rename(&world, SESSION, directory, "two");
        suspend(&mut world, SESSION);
        let is_fixed =
            |world: &World| world.rules.records(&world.kv).fixed_numbers().unwrap().contains(file);
        assert!(is_fixed(&world));
        suspension(&mut world, SESSION, SuspensionStep::Release { locks });
        assert!(!is_fixed(&world));
        assert_eq!(send(&mut world, SESSION, step), expected);
    }
}

#[test]
fn a_write_of_a_late_session_counts_as_lost_before_and_after_its_suspension() {
    for level in [FeatureLevel::SUSPENSIONS, LEVEL, FeatureLevel::FORGOTTEN_LATE_SESSIONS] {
        let mut world = World::new();
        world.must(&Command::SetLevel { epoch: world.epoch, level });
        let file = world.file(ROOT, "file");
        let stamp = ChangeStamp { time: Timestamp(world.time.0 + 1), epoch: world.epoch };
        let (mut heir, stranger) = (OTHER, SessionId([3; 16]));
        heir.0[15] += 1;
        [OTHER, heir, stranger].into_iter().for_each(|session| world.open_session(session));
        world.reign();
        world.must(&Command::BeginWithout { epoch: world.epoch, sessions: vec![OTHER] });
        world.set(file, SetAttributes { permissions: Some(0o600), ..Default::default() }).unwrap();
        let write = Operation::SetAttributes { inode: file, set: SetAttributes::default() };
        let verdicts = |world: &World| {
            [heir, stranger].map(|of| world.rules.retold(&world.kv, of, &write, stamp).unwrap())
        };
        assert_eq!(verdicts(&world), [Retold::Overtaken, Retold::Covered], "{level:?}");
        suspend(&mut world, OTHER);
        assert_eq!(verdicts(&world), [Retold::Overtaken, Retold::Covered], "{level:?}");
        // Newer suspensions displace it.
        suspension(&mut world, OTHER, SuspensionStep::End);
        let is_reported = verdicts(&world)[0] == Retold::Overtaken;
        assert_eq!(is_reported, level >= FeatureLevel::FORGOTTEN_LATE_SESSIONS, "{level:?}");
    }
}
