//! Unlogged and logged changes give the same results to queries, whenever they are settled.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::format::FeatureLevel;
use ministry_types::operations::{
    AccessTimes, Answer, ChangeResult, Operation, Outcome, Query, RenameMode, SetAttributes,
    SetTime, WriteAt,
};
use ministry_types::{
    Attributes, Caller, ChangeStamp, Epoch, FileKind, InodeId, SessionId, Timestamp,
};
use proptest::prelude::*;

use super::world::{ROOT, SESSION, World, create, user};
use crate::sessions::unlogged::{
    Replay, ReplayNumber, Retold, Unlogged, UnloggedResult, UnloggedView, WriteCommand,
    access_is_due,
};
use crate::{Command, CommandReply};

/// The memory of a minister, and the writes that clients keep.
#[derive(Default)]
struct Memory {
    files: BTreeMap<InodeId, Arc<Unlogged>>,
    /// Writes by their time. None is ever removed, because a client that sends too many must do no
    /// harm.
    kept: BTreeMap<Timestamp, Kept>,
}

/// A write that its client keeps.
struct Kept {
    session: SessionId,
    caller: Caller,
    epoch: Epoch,
    operation: Operation,
}

impl Memory {
    fn look_up(&self) -> impl Fn(InodeId) -> Option<Arc<Unlogged>> + '_ {
        |inode| self.files.get(&inode).cloned()
    }

    fn settle(&mut self, world: &mut World, which: impl Fn(InodeId) -> bool) {
        let unlogged: Vec<_> =
            self.files.values().filter(|one| which(one.inode)).map(|one| (**one).clone()).collect();
        self.files.retain(|inode, _| !which(*inode));
        let epoch = world.epoch;
        world.must(&Command::Settle { epoch, unlogged, then: None });
    }

    fn write(&mut self, world: &mut World, caller: &Caller, operation: &Operation) -> ChangeResult {
        self.write_by(SESSION, world, caller, operation)
    }

    fn write_by(
        &mut self,
        session: SessionId,
        world: &mut World,
        caller: &Caller,
        operation: &Operation,
    ) -> ChangeResult {
        world.sequence += 1;
        world.time.0 += 10;
        let epoch = world.epoch;
        let stamp = ChangeStamp { time: world.time, epoch };
        let number = Some(ReplayNumber { slot: 0, sequence: world.sequence });
        let write = WriteCommand { caller, stamp, now: world.time, session, number, operation };
        let inode = operation.routing_inode();
        let before = self.files.get(&inode).cloned();
        let unlogged = {
            let view = ministry_types::kv::Kv::view(&world.kv);
            let look_up = self.look_up();
            let unlogged_view = UnloggedView::new(world.rules, &*view, &look_up);
            world.rules.write_unlogged(&unlogged_view, &write, before.as_deref()).unwrap()
        };
        match unlogged {
            UnloggedResult::Answer(result) => result,
            UnloggedResult::Written { outcome, unlogged } => {
                let newest = unlogged.newest().unwrap();
                world.time = world.time.max(newest);
                let placed = match (&outcome, operation) {
                    (Outcome::Written { offset, .. }, Operation::WriteInline { data, .. }) => {
                        inline(inode, WriteAt::Offset(*offset), data)
                    }
                    _ => operation.clone(),
                };
                let caller = caller.clone();
                self.kept.insert(newest, Kept { session, caller, epoch, operation: placed });
                self.files.insert(inode, Arc::new(unlogged));
                Ok(outcome)
            }
            UnloggedResult::MustBeLogged => {
                self.settle(world, |other| other == inode);
                world.sequence -= 1;
                world.time.0 -= 10;
                world.change(caller, operation.clone())
            }
        }
    }

    /// The minister fails, and the clients send all writes to the next one.
    fn die(&mut self, world: &mut World) {
        self.files.clear();
        world.reign();
        let mut kept = std::mem::take(&mut self.kept);
        for (time, write) in &mut kept {
            self.tell(world, *time, write);
            write.epoch = world.epoch;
        }
        self.kept = kept;
    }

    fn tell(&mut self, world: &World, time: Timestamp, write: &Kept) {
        let Kept { session, caller, epoch, operation } = write;
        let (inode, stamp) = (operation.routing_inode(), ChangeStamp { time, epoch: *epoch });
        let again = WriteCommand {
            caller,
            stamp,
            now: world.time,
            session: *session,
            number: None,
            operation,
        };
        let unlogged = {
            let view = ministry_types::kv::Kv::view(&world.kv);
            let look_up = |inode| self.files.get(&inode).cloned();
            let unlogged_view = UnloggedView::new(world.rules, &*view, &look_up);
            match world.rules.retold(&unlogged_view, *session, operation, stamp).unwrap() {
                Retold::Done | Retold::Covered => return,
                Retold::Due => {}
                Retold::Overtaken => panic!("{time:?}: nobody changed the file without it"),
            }
            let before = look_up(inode);
            world.rules.write_unlogged(&unlogged_view, &again, before.as_deref()).unwrap()
        };
        match unlogged {
            UnloggedResult::Written { unlogged, .. } => {
                assert_eq!(unlogged.newest(), Some(time), "it keeps its identity");
                self.files.insert(inode, Arc::new(unlogged));
            }
            other => panic!("{time:?}: {other:?}"),
        }
    }

    fn ask(&self, world: &World, query: &Query) -> Answer {
        let view = ministry_types::kv::Kv::view(&world.kv);
        let look_up = self.look_up();
        let unlogged_view = UnloggedView::new(world.rules, &*view, &look_up);
        world.rules.query(&unlogged_view, &Caller::root(), query).unwrap().unwrap()
    }
}

fn inline(inode: InodeId, at: WriteAt, data: &[u8]) -> Operation {
    Operation::WriteInline { inode, at, data: Bytes::copy_from_slice(data) }
}

fn attributes(world: &World, memory: &Memory, inode: InodeId) -> Attributes {
    match memory.ask(world, &Query::GetAttributes { inode }) {
        Answer::Attributes(attributes) => attributes,
        other => panic!("{other:?}"),
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write { file: usize, offset: u64, length: usize },
    Append { file: usize, length: usize },
    Report { file: usize, offset: u64, length: u64 },
    Cut { file: usize, size: u64 },
    Mode { file: usize, mode: u32, other: bool },
    Widen { file: usize, bits: u32 },
    Owner { file: usize, uid: Option<u32> },
    Times { file: usize, time: Option<i64>, access: bool, other: bool },
    Rename { file: usize, back: bool },
    Link { file: usize, serial: u16 },
    Settle { file: usize },
    SettleAll,
}

fn step() -> impl Strategy<Value = Step> {
    let file = 0usize..3;
    prop_oneof![
        5 => (file.clone(), 0u64..600, 1usize..300)
            .prop_map(|(file, offset, length)| Step::Write { file, offset, length }),
        3 => (file.clone(), 1usize..300).prop_map(|(file, length)| Step::Append { file, length }),
        3 => (file.clone(), 0u64..9_000, 1u64..9_000)
            .prop_map(|(file, offset, length)| Step::Report { file, offset, length }),
        2 => (file.clone(), 0u64..9_000).prop_map(|(file, size)| Step::Cut { file, size }),
        1 => (file.clone(), 0u32..0o10000, any::<bool>())
            .prop_map(|(file, mode, other)| Step::Mode { file, mode, other }),
        2 => (file.clone(), 0u32..0o1000).prop_map(|(file, bits)| Step::Widen { file, bits }),
        1 => (file.clone(), prop::option::of(prop::sample::select(vec![0u32, 77])))
            .prop_map(|(file, uid)| Step::Owner { file, uid }),
        3 => (file.clone(), prop::option::of(0i64..100_000), any::<bool>(), any::<bool>())
            .prop_map(|(file, time, access, other)| Step::Times { file, time, access, other }),
        2 => (file.clone(), any::<bool>()).prop_map(|(file, back)| Step::Rename { file, back }),
        1 => (file.clone(), any::<u16>()).prop_map(|(file, serial)| Step::Link { file, serial }),
        1 => file.prop_map(|file| Step::Settle { file }),
        1 => Just(Step::SettleAll),
    ]
}

/// Runs a step in both name spaces, and returns the two results.
fn both(
    step: &Step,
    files: &[InodeId],
    (unlogged_view, memory): (&mut World, &mut Memory),
    direct: &mut World,
) -> Option<[ChangeResult; 2]> {
    let other = user(77, 77, &[]);
    let root = Caller::root();
    let operation = match step {
        Step::Write { file, offset, length } => {
            inline(files[*file], WriteAt::Offset(*offset), &vec![*length as u8; *length])
        }
        Step::Append { file, length } => {
            inline(files[*file], WriteAt::End, &vec![*length as u8; *length])
        }
        Step::Report { file, offset, length } => {
            let inode = files[*file];
            let known = attributes(unlogged_view, memory, inode);
            let truncate_sequence = known.layout.truncate_sequence();
            let (offset, end) = (*offset, offset + length);
            let allocated = vec![(0, end.next_multiple_of(4096))];
            Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn: 0 }
        }
        Step::Cut { file, size } => {
            let set = SetAttributes { size: Some(*size), ..Default::default() };
            Operation::SetAttributes { inode: files[*file], set }
        }
        Step::Mode { file, mode, .. } => {
            let set = SetAttributes { permissions: Some(*mode), ..Default::default() };
            Operation::SetAttributes { inode: files[*file], set }
        }
        Step::Widen { file, bits } => {
            let is = attributes(unlogged_view, memory, files[*file]).permissions;
            let set = SetAttributes { permissions: Some(is | bits), ..Default::default() };
            Operation::SetAttributes { inode: files[*file], set }
        }
        Step::Owner { file, uid } => {
            let set = SetAttributes { uid: *uid, ..Default::default() };
            Operation::SetAttributes { inode: files[*file], set }
        }
        Step::Times { file, time, access, .. } => {
            let time = Some(time.map_or(SetTime::Now, |time| SetTime::At(Timestamp(time))));
            let atime = time.filter(|_| *access);
            let set = SetAttributes { atime, mtime: time, ..Default::default() };
            Operation::SetAttributes { inode: files[*file], set }
        }
        // Renames a file there or back. One of both fails. A rename settles nothing, and moves
        // `ctime`.
        Step::Rename { file, back } => {
            let (mut name, mut new_name) =
                (format!("f{file}").into_bytes(), format!("moved{file}").into_bytes());
            if *back {
                std::mem::swap(&mut name, &mut new_name);
            }
            let mode = RenameMode::NoReplace;
            Operation::Rename { parent: ROOT, name, new_parent: ROOT, new_name, mode }
        }
        Step::Link { file, serial } => {
            let name = format!("l{serial}").into_bytes();
            Operation::Link { inode: files[*file], parent: ROOT, name }
        }
        Step::Settle { file } => {
            let inode = files[*file];
            memory.settle(unlogged_view, |other| other == inode);
            return None;
        }
        Step::SettleAll => {
            memory.settle(unlogged_view, |_| true);
            return None;
        }
    };
    let is_write = matches!(step, Step::Write { .. } | Step::Append { .. } | Step::Report { .. });
    let sets_as_other =
        matches!(step, Step::Mode { other: true, .. } | Step::Times { other: true, .. });
    let caller = if is_write || sets_as_other { &other } else { &root };
    let answered = if operation.may_stay_unlogged() {
        memory.write(unlogged_view, caller, &operation)
    } else {
        if let Some(inode) = operation.settles() {
            memory.settle(unlogged_view, |other| other == inode);
        }
        unlogged_view.change(caller, operation.clone())
    };
    // The sequence of a mark depends on `ctime`, which may be later after a write was sent again.
    let by_log = match operation {
        Operation::ReportWrite { inode, offset, end, allocated, turn, .. } => {
            let known = attributes(direct, &Memory::default(), inode);
            let truncate_sequence = known.layout.truncate_sequence();
            Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn }
        }
        other => other,
    };
    Some([answered, direct.change(caller, by_log)])
}

fn compare(unlogged_view: &World, memory: &Memory, direct: &World, files: &[InodeId]) {
    for inode in files {
        let query = Query::Read { inode: *inode, access: AccessTimes::Never };
        let nothing = Memory::default();
        assert_eq!(memory.ask(unlogged_view, &query), nothing.ask(direct, &query));
    }
}

proptest! {
    #[test]
    fn whoever_looks_sees_the_same_as_if_every_write_were_logged(
        steps in prop::collection::vec(step(), 1..60)
    ) {
        let (mut unlogged_view, mut direct) = (World::new(), World::new());
        let mut memory = Memory::default();
        let names = ["f0", "f1", "f2"];
        let files: Vec<_> = names.iter().map(|name| unlogged_view.file(ROOT, name)).collect();
        for name in names {
            direct.file(ROOT, name);
        }
        for step in &steps {
            if let Some([unlogged, by_log]) =
                both(step, &files, (&mut unlogged_view, &mut memory), &mut direct)
            {
                prop_assert_eq!(unlogged, by_log);
            }
            compare(&unlogged_view, &memory, &direct, &files);
        }
        let before = memory.files.clone();
        memory.settle(&mut unlogged_view, |_| true);
        compare(&unlogged_view, &memory, &direct, &files);
        // Settling the same changes again has no effect.
        let unlogged = before.values().map(|one| (**one).clone()).collect();
        let epoch = unlogged_view.epoch;
        unlogged_view.must(&Command::Settle { epoch, unlogged, then: None });
        compare(&unlogged_view, &memory, &direct, &files);
    }
}

/// Returns size, allocation, permissions and content of a file, but no times.
fn content(world: &World, memory: &Memory, inode: InodeId) -> (u64, u64, u32, Option<Bytes>) {
    match memory.ask(world, &Query::Read { inode, access: AccessTimes::Never }) {
        Answer::Content { attributes, inline } => {
            let Attributes { size, allocated_bytes, permissions, .. } = attributes;
            (size, allocated_bytes, permissions, inline)
        }
        other => panic!("{other:?}"),
    }
}

proptest! {
    /// Links are added and removed in between, which moves `ctime`.
    #[test]
    fn a_minister_that_dies_takes_no_write_along(
        steps in prop::collection::vec((step(), prop::bool::weighted(0.1)), 1..60)
    ) {
        let (mut unlogged_view, mut direct) = (World::new(), World::new());
        let mut memory = Memory::default();
        let files: Vec<_> = ["f0", "f1", "f2"].map(|name| unlogged_view.file(ROOT, name)).into();
        for name in ["f0", "f1", "f2"] {
            direct.file(ROOT, name);
        }
        for (step, dies) in &steps {
            both(step, &files, (&mut unlogged_view, &mut memory), &mut direct);
            if *dies {
                memory.die(&mut unlogged_view);
            }
            for file in &files {
                let nothing = Memory::default();
                let wanted = content(&direct, &nothing, *file);
                prop_assert_eq!(content(&unlogged_view, &memory, *file), wanted, "{:?}", step);
            }
        }
        memory.settle(&mut unlogged_view, |_| true);
        for file in &files {
            let nothing = Memory::default();
            prop_assert_eq!(content(&unlogged_view, &nothing, *file), content(&direct, &nothing, *file));
        }
    }
}

/// Creates a chunked file of this size.
fn chunked(world: &mut World, size: u64) -> InodeId {
    let file = world.file(ROOT, "chunked");
    let set = SetAttributes { size: Some(size), ..Default::default() };
    world.set(file, set).unwrap();
    file
}

fn report(of: &Attributes, offset: u64, end: u64) -> Operation {
    let truncate_sequence = of.layout.truncate_sequence();
    let (inode, allocated) = (of.inode, vec![(0, end.next_multiple_of(4096))]);
    Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn: 0 }
}

proptest! {
    /// Clients append to one file in turns. The minister fails together with some of them. What the
    /// others wrote after the lost data must still be there.
    #[test]
    fn appends_of_survivors_outlive_the_appends_before_them(
        appends in prop::collection::vec((0u8..3, 1u64..500, prop::bool::weighted(0.2)), 1..20),
        survivors in prop::collection::btree_set(0u8..3, 0..4),
    ) {
        let (mut world, mut memory) = (World::new(), Memory::default());
        let file = chunked(&mut world, 9_000);
        let mut wanted = 0;
        for (who, length, settled) in &appends {
            let of = attributes(&world, &memory, file);
            let session = SessionId([*who; 16]);
            let append = report(&of, of.size, of.size + length);
            memory.write_by(session, &mut world, &Caller::root(), &append).unwrap();
            if *settled {
                memory.settle(&mut world, |_| true);
            }
            if *settled || survivors.contains(who) {
                wanted = of.size + length;
            }
        }
        memory.kept.retain(|_, kept| survivors.contains(&kept.session.0[0]));
        memory.die(&mut world);
        let size = attributes(&world, &memory, file).size;
        prop_assert!(size >= wanted, "{} bytes of {}", size, wanted);
        memory.settle(&mut world, |_| true);
        prop_assert_eq!(attributes(&world, &Memory::default(), file).size, size);
    }
}

#[test]
fn a_write_that_comes_late_does_not_undo_what_was_logged_without_it() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    let mode = |mode| SetAttributes { permissions: Some(mode), ..SetAttributes::default() };
    let open = Operation::SetAttributes { inode: file, set: mode(0o666) };
    memory.write(&mut world, &Caller::root(), &open).unwrap();
    let (time, Kept { epoch, session, .. }) = memory.kept.pop_first().unwrap();
    let stamp = ChangeStamp { time, epoch };
    let retold = |world: &World| world.rules.retold(&world.kv, session, &open, stamp).unwrap();
    assert_eq!(retold(&world), Retold::Due);
    // The next minister does not receive it, and logs a change.
    world.reign();
    let (epoch, other) = (world.epoch, SessionId([99; 16]));
    world.apply(&Command::BeginWithout { epoch, sessions: vec![session] });
    world.set(file, mode(0o600)).unwrap();
    assert_eq!(retold(&world), Retold::Overtaken);
    let of_other = world.rules.retold(&world.kv, other, &open, stamp).unwrap();
    assert_eq!(of_other, Retold::Covered, "that minister had the writes of the other session");
    // A later minister has all reports, but the file stays without the write.
    world.reign();
    world.set(file, mode(0o600)).unwrap();
    assert_eq!(retold(&world), Retold::Overtaken);
    let (epoch, caller) = (world.epoch, Caller::root());
    let again = Command::WriteAgain { epoch, caller, stamp, operation: open, session };
    assert!(matches!(world.apply(&again), CommandReply::Change(Err(_))), "it is told to be lost");
    assert_eq!(world.stat(file).permissions, 0o600);
}

#[test]
fn a_write_is_not_lost_for_a_name_that_changes_meanwhile() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    memory.write(&mut world, &Caller::root(), &inline(file, WriteAt::End, b"kept")).unwrap();
    let (time, write) = memory.kept.pop_first().unwrap();
    memory.files.clear();
    world.reign();
    let link = Operation::Link { inode: file, parent: ROOT, name: b"g".to_vec() };
    world.root(link).unwrap();
    memory.tell(&world, time, &write);
    memory.settle(&mut world, |_| true);
    assert_eq!(world.content(file).unwrap(), b"kept");
}

#[test]
fn a_time_at_the_end_of_time_does_not_hide_later_writes() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    let caller = Caller::root();
    let operation = inline(file, WriteAt::Offset(0), b"old");
    let write = Kept { session: SESSION, caller, epoch: world.epoch, operation };
    memory.tell(&world, Timestamp(i64::MAX), &write);
    for text in [b"one", b"two"] {
        let write = inline(file, WriteAt::Offset(0), text);
        memory.write(&mut world, &Caller::root(), &write).unwrap();
        let shown = memory.ask(&world, &Query::Read { inode: file, access: AccessTimes::Never });
        assert!(matches!(shown, Answer::Content { inline: Some(bytes), .. } if *bytes == *text));
    }
}

#[test]
fn a_write_that_was_settled_is_answered_again_and_not_done_again() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    let append = inline(file, WriteAt::End, b"once");
    memory.write(&mut world, &Caller::root(), &append).unwrap();
    memory.settle(&mut world, |_| true);
    let view = ministry_types::kv::Kv::view(&world.kv);
    let replayed = world.rules.replayed(&*view, SESSION, 0, world.sequence).unwrap();
    match replayed {
        Some(Replay::Answered(Ok(Outcome::Written { offset: 0, attributes }))) => {
            assert_eq!(attributes.size, 4);
        }
        other => panic!("{other:?}"),
    }
    let stale = world.rules.replayed(&*view, SESSION, 0, world.sequence - 1).unwrap();
    assert_eq!(stale, Some(Replay::Stale));
    let new = world.rules.replayed(&*view, SessionId([9; 16]), 0, 1).unwrap();
    assert_eq!(new, None);
}

#[test]
fn settling_comes_before_the_command_in_the_same_entry() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    memory.write(&mut world, &Caller::root(), &inline(file, WriteAt::End, b"abcdef")).unwrap();
    let set = SetAttributes { size: Some(3), ..Default::default() };
    let cut = world.command(&Caller::root(), Operation::SetAttributes { inode: file, set });
    let unlogged = vec![(*memory.files[&file]).clone()];
    let epoch = world.epoch;
    let reply = world.apply(&Command::Settle { epoch, unlogged, then: Some(Box::new(cut)) });
    assert!(matches!(reply, CommandReply::Change(Ok(Outcome::Attributes(of))) if of.size == 3));
    let content =
        Memory::default().ask(&world, &Query::Read { inode: file, access: AccessTimes::Never });
    assert!(matches!(content, Answer::Content { inline: Some(bytes), .. } if bytes == "abc"));
}

#[test]
fn what_decides_over_rights_is_logged_and_what_only_names_it_is_not() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    let is = attributes(&world, &memory, file);
    let mut set = |set: SetAttributes| {
        let operation = Operation::SetAttributes { inode: file, set };
        memory.write(&mut world, &Caller::root(), &operation).unwrap();
        std::mem::take(&mut memory.files).len()
    };
    let nothing = SetAttributes::default();
    let same = SetAttributes {
        permissions: Some(is.permissions),
        uid: Some(is.uid),
        gid: Some(is.gid),
        ..nothing.clone()
    };
    assert_eq!(set(same), 1, "mode and owner as they are: ctime moves");
    let time = Some(SetTime::At(Timestamp(7)));
    assert_eq!(set(SetAttributes { atime: time, mtime: time, ..nothing.clone() }), 1);
    let mode = |mode| SetAttributes { permissions: Some(mode), ..SetAttributes::default() };
    assert_eq!(set(mode(0o600)), 0, "rights are taken");
    assert_eq!(set(mode(0o640)), 1, "and given");
    assert_eq!(set(mode(0o4600)), 0, "a bit that lends rights");
    assert_eq!(set(SetAttributes { uid: Some(5), ..nothing.clone() }), 0);
    assert_eq!(set(SetAttributes { gid: Some(5), ..nothing }), 0);
}

#[test]
fn a_write_that_takes_set_id_bits_away_has_to_be_logged() {
    let (mut world, memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    let set = SetAttributes { permissions: Some(0o4755), ..Default::default() };
    world.root(Operation::SetAttributes { inode: file, set }).unwrap();
    let view = ministry_types::kv::Kv::view(&world.kv);
    let look_up = memory.look_up();
    let unlogged_view = UnloggedView::new(world.rules, &*view, &look_up);
    let (caller, operation) = (user(5, 5, &[]), inline(file, WriteAt::End, b"x"));
    let write = WriteCommand {
        caller: &caller,
        stamp: ChangeStamp { time: Timestamp(5_000), epoch: world.epoch },
        now: Timestamp(5_000),
        session: SESSION,
        number: Some(ReplayNumber { slot: 0, sequence: 99 }),
        operation: &operation,
    };
    assert_eq!(
        world.rules.write_unlogged(&unlogged_view, &write, None).unwrap(),
        UnloggedResult::MustBeLogged
    );
}

#[test]
fn a_time_of_access_set_by_hand_outlives_older_reads_that_are_settled_late() {
    let mut world = World::new();
    let file = world.file(ROOT, "f");
    world.time.0 += 10;
    let read = Unlogged::access(file, world.time);
    let settle = |world: &mut World, read: Unlogged| {
        let epoch = world.epoch;
        world.must(&Command::Settle { epoch, unlogged: vec![read], then: None });
        attributes(world, &Memory::default(), file).atime
    };
    assert_eq!(settle(&mut world, read.clone()), world.time);
    let set = SetAttributes { atime: Some(SetTime::At(Timestamp(7))), ..Default::default() };
    world.root(Operation::SetAttributes { inode: file, set }).unwrap();
    assert_eq!(settle(&mut world, read), Timestamp(7), "the read came first");
    world.time.0 += 10;
    let later = Unlogged::access(file, world.time);
    assert_eq!(settle(&mut world, later), world.time);
}

#[test]
fn a_time_of_access_set_unlogged_outlives_older_reads_too() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = world.file(ROOT, "f");
    world.time.0 += 10;
    let read = Unlogged::access(file, world.time);
    let set = SetAttributes { atime: Some(SetTime::At(Timestamp(7))), ..Default::default() };
    let operation = Operation::SetAttributes { inode: file, set };
    memory.write(&mut world, &Caller::root(), &operation).unwrap();
    assert_eq!(attributes(&world, &memory, file).atime, Timestamp(7));
    memory.settle(&mut world, |_| true);
    let epoch = world.epoch;
    world.must(&Command::Settle { epoch, unlogged: vec![read], then: None });
    assert_eq!(attributes(&world, &memory, file).atime, Timestamp(7), "the read came first");
}

#[test]
fn a_read_is_noted_once_after_each_change_and_once_a_day() {
    let mut world = World::new();
    let file = world.made(&Caller::root(), create(ROOT, "f", FileKind::Regular, 0o644));
    let day = 24 * 3600 * 1_000_000_000;
    let mut of = file;
    let relative = AccessTimes::Relative;
    assert!(access_is_due(&of, relative, Timestamp(of.ctime.0 + 1)));
    assert!(!access_is_due(&of, AccessTimes::Never, Timestamp(of.ctime.0 + 1)));
    of.atime = Timestamp(of.ctime.0 + 1);
    assert!(!access_is_due(&of, relative, Timestamp(of.atime.0 + day - 1)));
    assert!(access_is_due(&of, AccessTimes::Always, Timestamp(of.atime.0 + 1)));
    assert!(access_is_due(&of, relative, Timestamp(of.atime.0 + day)));
}

#[test]
fn a_write_over_existing_bytes_changes_times_alone() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let file = chunked(&mut world, 10_000);
    let first = report(&world.stat(file), 0, 10_000);
    memory.write(&mut world, &Caller::root(), &first).unwrap();
    assert!(!memory.files[&file].changes_times_alone(&world.stat(file)), "it has new blocks");
    memory.settle(&mut world, |_| true);
    let logged = world.stat(file);
    memory.write(&mut world, &Caller::root(), &report(&logged, 0, 10_000)).unwrap();
    assert!(attributes(&world, &memory, file).mtime > logged.mtime);
    assert!(memory.files[&file].changes_times_alone(&logged));
    memory.write(&mut world, &Caller::root(), &report(&logged, 9_000, 10_001)).unwrap();
    assert!(!memory.files[&file].changes_times_alone(&logged), "it is longer");
}

#[test]
fn the_content_of_an_inline_file_is_more_than_times() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let inode = world.file(ROOT, "f");
    let logged = world.stat(inode);
    let set = SetAttributes { mtime: Some(SetTime::Now), ..Default::default() };
    let touch = Operation::SetAttributes { inode, set };
    memory.write(&mut world, &Caller::root(), &touch).unwrap();
    assert!(memory.files[&inode].changes_times_alone(&logged));
    memory.write(&mut world, &Caller::root(), &inline(inode, WriteAt::Offset(0), b"x")).unwrap();
    assert!(!memory.files[&inode].changes_times_alone(&logged));
}

#[test]
fn after_a_wrong_clock_unlogged_writes_show_the_present_also_at_the_next_minister() {
    const NOW: Timestamp = Timestamp(1_000_000);
    let (mut world, mut memory, root) = (World::new(), Memory::default(), Caller::root());
    world.must(&Command::SetLevel { epoch: world.epoch, level: FeatureLevel::PRESENT_MTIME });
    world.time = Timestamp(i64::MAX / 2);
    let file = world.file(ROOT, "f");
    let now = Some(SetTime::Now);
    let touch = SetAttributes { atime: now, mtime: now, ..SetAttributes::default() };
    world.write(file, WriteAt::End, b"future").unwrap();
    world.set(file, touch.clone()).unwrap();
    let wrong = world.stat(file);

    world.time = NOW;
    let written = memory.write(&mut world, &root, &inline(file, WriteAt::End, b"x"));
    let Ok(Outcome::Written { attributes, .. }) = written else { panic!("{written:?}") };
    assert_eq!(attributes.mtime, Timestamp(NOW.0 + 10));
    assert_eq!(world.stat(file), wrong, "it is not logged");
    world.time = Timestamp(2 * NOW.0);
    memory.die(&mut world);
    memory.settle(&mut world, |_| true);
    let settled = world.stat(file);
    assert_eq!((settled.size, settled.mtime, settled.ctime), (7, world.time, attributes.ctime));

    memory.write(&mut world, &root, &Operation::SetAttributes { inode: file, set: touch }).unwrap();
    memory.settle(&mut world, |_| true);
    let (touched, now) = (world.stat(file), Timestamp(2 * NOW.0 + 10));
    assert_eq!((touched.atime, touched.mtime), (now, now));
}

#[test]
fn an_extension_is_lost_if_only_a_later_report_of_another_session_is_repeated() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let (file, other) = (chunked(&mut world, 100_000), SessionId([99; 16]));
    world.open_session(other);
    let before = world.stat(file);
    let (extends, overwrites) = (report(&before, 100_000, 100_020), report(&before, 0, 10));
    memory.write(&mut world, &Caller::root(), &extends).unwrap();
    memory.write_by(other, &mut world, &Caller::root(), &overwrites).unwrap();
    let (time, Kept { epoch, session, .. }) = memory.kept.pop_first().unwrap();
    memory.die(&mut world);
    memory.settle(&mut world, |_| true);
    assert_eq!(world.stat(file).size, 100_000);
    let stamp = ChangeStamp { time, epoch };
    let verdicts = |world: &World| {
        [&extends, &overwrites].map(|of| world.rules.retold(&world.kv, session, of, stamp).unwrap())
    };
    assert_eq!(verdicts(&world), [Retold::Overtaken, Retold::Covered]);
    // The end of a lock adds a mark that cuts nothing.
    world.reign();
    world.must(&Command::BeginWithout { epoch: world.epoch, sessions: vec![session] });
    world.must(&Command::Fence { epoch: world.epoch, inode: file });
    assert_eq!(verdicts(&world), [Retold::Overtaken, Retold::Covered]);
}

#[test]
fn the_blocks_of_a_late_write_into_a_hole_are_lost_if_only_a_later_report_is_repeated() {
    let (mut world, mut memory) = (World::new(), Memory::default());
    let (file, other) = (chunked(&mut world, 100_000), SessionId([99; 16]));
    world.open_session(other);
    let before = world.stat(file);
    let (fills, overwrites) = (report(&before, 0, 50_000), report(&before, 0, 10));
    memory.write(&mut world, &Caller::root(), &fills).unwrap();
    memory.write_by(other, &mut world, &Caller::root(), &overwrites).unwrap();
    let (time, Kept { epoch, session, .. }) = memory.kept.pop_first().unwrap();
    memory.die(&mut world);
    memory.settle(&mut world, |_| true);
    assert_eq!(world.stat(file).allocated_bytes, 4096);
    let stamp = ChangeStamp { time, epoch };
    let verdicts = |world: &World| {
        [&fills, &overwrites].map(|of| world.rules.retold(&world.kv, session, of, stamp).unwrap())
    };
    assert_eq!(verdicts(&world), [Retold::Covered; 2], "the other report may have freed them");
    world.reign();
    world.must(&Command::BeginWithout { epoch: world.epoch, sessions: vec![session] });
    assert_eq!(verdicts(&world), [Retold::Overtaken, Retold::Covered]);
}
