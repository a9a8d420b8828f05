use std::sync::Arc;

use futures::FutureExt;
use ministry_namespace::{Command, CommandReply};
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{Kv, MemoryKv};
use ministry_types::operations::{
    AccessTimes, Answer, Query, RenameMode, SetAttributes, WriteAt, XattrMode,
};
use ministry_types::{ClientId, Epoch, NodeId};

use ministry_wire::minister::{OwnReply, ReignId};

use super::existing::Requested;
use super::*;

mod pages;
mod staging;

const SESSION: SessionId = SessionId([1; 16]);
const MINISTRY: MinistryId = MinistryId(1);

/// A ministry with one new directory that the journal has.
struct Bench {
    kv: MemoryKv,
    rules: Namespace,
    cache: RecordCache,
    journal: Journal,
    directory: InodeId,
    sequence: u64,
}

impl Bench {
    fn new() -> Bench {
        let (kv, rules) = (MemoryKv::default(), Namespace::new(MINISTRY.0, MINISTRY));
        let cache = RecordCache::new(MINISTRY, true, Arc::default());
        let journal = Journal::new(MINISTRY, SESSION, true);
        let directory = InodeId::ROOT;
        let mut bench = Bench { kv, rules, cache, journal, directory, sequence: 0 };
        let (epoch, session, node) = (Epoch(1), SESSION, NodeId([1; 32]));
        bench.apply(&Command::Reign { epoch, node, time: Timestamp(1) });
        bench.apply(&Command::SetLevel { epoch, level: FeatureLevel::SERVED_MIN });
        bench.apply(&Command::AddRanges { epoch, ranges: vec![(InodeId(0), InodeId(1 << 40))] });
        bench.apply(&Command::Found { epoch, time: Timestamp(1) });
        bench.apply(&Command::OpenSession { epoch, session, client: ClientId::default() });
        let created = bench.change(create(InodeId::ROOT, "mine", FileKind::Directory));
        let Outcome::Attributes(of) = created else { panic!("{created:?}") };
        bench.directory = of.inode;
        let record = bench.rules.new_directory(&bench.kv, SESSION, of.inode).unwrap().unwrap();
        let own = OwnDirectory {
            volume: Default::default(),
            record: record.into(),
            time: Timestamp(1000),
        };
        bench.journal.adopt(of.inode, own, &bench.cache, 0);
        let reserved = bench.change(Operation::ReserveNumbers { inode: of.inode });
        let Outcome::Numbers { first, end } = reserved else { panic!("{reserved:?}") };
        bench.journal.add_numbers(first, end);
        bench
    }

    fn apply(&self, command: &Command) -> CommandReply {
        let view = self.kv.view();
        let mut state = Overlay::new(&*view);
        let reply = self.rules.apply(&mut state, command).unwrap();
        self.kv.write(state.into_batch()).unwrap();
        reply
    }

    fn change(&mut self, operation: Operation) -> Outcome {
        self.sequence += 1;
        let (epoch, session, slot, sequence) = (Epoch(1), SESSION, 0, self.sequence);
        let (caller, time) = (Caller::root(), Timestamp(100));
        let change = Command::Change { epoch, session, slot, sequence, caller, time, operation };
        match self.apply(&change) {
            CommandReply::Change(Ok(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Carries out an operation here.
    fn here(&self, operation: &Operation) -> Result<Outcome, FsError> {
        match self.journal.change(&Caller::root(), operation) {
            Here::Done(result) => result,
            other => panic!("{operation:?}: {other:?}"),
        }
    }

    fn create(&self, parent: InodeId, name: &str, kind: FileKind) -> InodeId {
        match self.here(&create(parent, name, kind)) {
            Ok(Outcome::Attributes(of)) => of.inode,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the next changes, as the task of the session does.
    fn send(&mut self) -> usize {
        let Batch { steps, announcements, level, .. } = self.journal.next_batch();
        self.sequence += 1;
        let (epoch, session, slot, sequence) = (Epoch(1), SESSION, 1, self.sequence);
        let count = steps.len();
        let (request, time) = ((session, slot, sequence), Timestamp(2000));
        let journal = Command::JournalReceived { epoch, level, request, steps, time };
        let done = Ok(Outcome::Journaled { done: count as u32, error: None });
        assert_eq!(self.apply(&journal), CommandReply::Change(done));
        self.journal.sent(count - announcements, time, &self.cache);
        count - announcements
    }
}

fn create(parent: InodeId, name: &str, kind: FileKind) -> Operation {
    let (name, permissions, umask, device, target) = (name.into(), 0o755, 0, 0, Vec::new());
    Operation::Create { parent, name, kind, permissions, umask, device, target }
}

fn lookup(parent: InodeId, name: &str) -> Query {
    Query::Lookup { parent, name: name.into() }
}

#[tokio::test(start_paused = true)]
async fn changes_are_made_here_and_reach_the_minister_when_the_directory_is_given_back() {
    let mut bench = Bench::new();
    let below = bench.create(bench.directory, "below", FileKind::Directory);
    let file = bench.create(below, "file", FileKind::Regular);
    let data = b"content".as_slice().into();
    bench.here(&Operation::WriteInline { inode: file, at: WriteAt::End, data }).unwrap();
    assert_eq!(bench.here(&create(below, "file", FileKind::Regular)), Err(FsError::Exists));
    let read = Query::Read { inode: file, access: AccessTimes::Never };
    let Here::Done(Ok(Answer::Content { inline, .. })) =
        bench.journal.query(&Caller::root(), &read)
    else {
        panic!("the file is here")
    };
    assert_eq!(inline.unwrap(), "content");
    assert!(bench.rules.find(&bench.kv, bench.directory, b"below").unwrap().is_none());

    let inodes = [bench.directory];
    let journal = Journal::new(MINISTRY, SESSION, true);
    let journal = std::mem::replace(&mut bench.journal, journal);
    let mut given = Box::pin(journal.give_back(&inodes, &bench.cache));
    assert!(given.as_mut().now_or_never().is_none(), "the changes are not in the log");
    assert_eq!(journal.change(&Caller::root(), &create(below, "x", FileKind::Regular)), Here::Wait);
    drop(given);
    bench.journal = journal;
    assert_eq!(bench.send(), 3);
    bench.journal.give_back(&inodes, &bench.cache).await;
    assert!(!bench.journal.has(bench.directory) && bench.journal.has(below));
    assert!(bench.rules.find(&bench.kv, below, b"file").unwrap().is_some());
    let asked = bench.journal.query(&Caller::root(), &lookup(bench.directory, "below"));
    assert_eq!(asked, Here::Elsewhere);
}

#[tokio::test(start_paused = true)]
async fn what_is_not_here_as_a_whole_is_left_to_the_minister() {
    let mut bench = Bench::new();
    let root = Caller::root();
    let directory = bench.directory;
    let file = bench.create(directory, "file", FileKind::Regular);
    let below = bench.create(directory, "below", FileKind::Directory);
    assert_eq!(
        bench.journal.change(&root, &create(InodeId::ROOT, "x", FileKind::Regular)),
        Here::Elsewhere
    );
    let (name, new_name, mode) = (b"file".to_vec(), b"out".to_vec(), RenameMode::Replace);
    let out =
        Operation::Rename { parent: directory, name, new_parent: InodeId::ROOT, new_name, mode };
    assert_eq!(bench.journal.change(&root, &out), Here::GiveBack(vec![directory, directory]));
    assert_eq!(bench.journal.query(&root, &Query::Parent { inode: directory }), Here::Flush);
    while bench.send() > 0 {}
    bench.journal.give_back(&[below], &bench.cache).await;
    let remove = Operation::RemoveDirectory { parent: directory, name: b"below".to_vec() };
    assert_eq!(bench.journal.change(&root, &remove), Here::GiveBack(vec![directory, directory]));
    assert!(bench.journal.has(file));
}

#[tokio::test(start_paused = true)]
async fn lost_changes_end_all_waits() {
    let bench = Bench::new();
    let file = bench.create(bench.directory, "file", FileKind::Regular);
    let mut flushed = Box::pin(bench.journal.flush());
    assert!(flushed.as_mut().now_or_never().is_none());
    let (count, inodes) = bench.journal.lose(&bench.cache, drop);
    assert_eq!((count, inodes), (1, vec![bench.directory, file]));
    assert_eq!(flushed.now_or_never(), Some(false));
    assert!(bench.journal.flush().await, "there is nothing to send");
    assert!(!bench.journal.has(file));
}

#[tokio::test(start_paused = true)]
async fn after_a_doubt_nothing_is_answered_until_the_minister_has_the_changes() {
    let mut bench = Bench::new();
    bench.create(bench.directory, "file", FileKind::Regular);
    bench.journal.doubt();
    let root = Caller::root();
    assert_eq!(bench.journal.query(&root, &lookup(bench.directory, "file")), Here::Wait);
    bench.send();
    assert_eq!(bench.journal.query(&root, &lookup(bench.directory, "file")), Here::Elsewhere);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_sets_an_access_time_waits_while_its_directory_is_given_back() {
    let bench = Bench::new();
    let file = bench.create(bench.directory, "file", FileKind::Regular);
    let read = |access| bench.journal.query(&Caller::root(), &Query::Read { inode: file, access });
    let directories = [bench.directory];
    // The journal is not sent, so this call does not end.
    let mut giving_back = Box::pin(bench.journal.give_back(&directories, &bench.cache));
    assert!(giving_back.as_mut().now_or_never().is_none());
    assert!(matches!(read(AccessTimes::Never), Here::Done(Ok(_))));
    assert_eq!(read(AccessTimes::Relative), Here::Wait);
    drop(giving_back);
    assert!(matches!(read(AccessTimes::Relative), Here::Done(Ok(_))));
}

#[test]
fn a_directory_that_was_taken_back_before_it_arrived_is_not_adopted() {
    let bench = Bench::new();
    let record = bench.rules.new_directory(&bench.kv, SESSION, bench.directory).unwrap().unwrap();
    let own = || OwnDirectory {
        volume: Default::default(),
        record: record.clone().into(),
        time: Timestamp(1000),
    };
    let journal = Journal::new(MINISTRY, SESSION, true);
    let before = bench.cache.ask().1;
    bench.cache.recall(&[bench.directory]);
    journal.adopt(bench.directory, own(), &bench.cache, before);
    assert!(!journal.has(bench.directory));
    journal.adopt(bench.directory, own(), &bench.cache, bench.cache.ask().1);
    assert!(journal.has(bench.directory));
}

/// Otherwise storage could learn of a truncation that is lost with this client.
#[tokio::test(start_paused = true)]
async fn a_truncation_of_a_file_in_chunks_is_shown_when_the_minister_has_it() {
    let mut bench = Bench::new();
    let root = Caller::root();
    let file = bench.create(bench.directory, "file", FileKind::Regular);
    let extend = |size| Operation::Extend { inode: file, size };
    bench.here(&extend(1 << 20)).unwrap();
    assert!(!bench.journal.is_truncating(file), "it was in no chunks before");
    bench.here(&extend(2 << 20)).unwrap();
    let queries = [lookup(bench.directory, "file"), Query::GetAttributes { inode: file }];
    for query in &queries {
        assert_eq!(bench.journal.query(&root, query), Here::Wait);
    }
    assert_eq!(bench.journal.change(&root, &extend(3 << 20)), Here::Wait);
    while bench.send() > 0 {}
    assert!(queries.iter().all(|query| bench.journal.query(&root, query) != Here::Wait));
}

/// Returns a bench with a further directory that the journal does not have, and the files in it.
fn with_existing(names: &[&str]) -> (Bench, InodeId, Vec<InodeId>) {
    let mut bench = Bench::new();
    bench.cache.begin_reign(ReignId::default());
    let mut make = |parent, name: &str, kind| match bench.change(create(parent, name, kind)) {
        Outcome::Attributes(of) => of.inode,
        other => panic!("{other:?}"),
    };
    let old = make(InodeId::ROOT, "old", FileKind::Directory);
    let files = names.iter().map(|name| make(old, name, FileKind::Regular)).collect();
    (bench, old, files)
}

fn unlink(parent: InodeId, name: &str) -> Operation {
    Operation::Unlink { parent, name: name.into() }
}

impl Bench {
    /// Repeats a change until the journal requests inodes for it.
    fn request(&self, operation: &Operation) -> (Requested<'_>, OwnReply) {
        let mut tries = (0..3).map(|_| self.journal.wanted(operation, &self.cache, |_| true));
        let Some(Wanted::Request(requested)) = tries.find(|of| !matches!(of, Wanted::Nothing))
        else {
            panic!("nothing is requested for {operation:?}")
        };
        let records = |inode: &InodeId| {
            self.rules.own_records(&self.kv, *inode, requested.entries_max).unwrap()
        };
        let given = requested.inodes.iter().filter_map(records).collect();
        (requested, OwnReply { given, time: Timestamp(1000) })
    }

    /// Requests what a change needs next.
    fn get(&self, operation: &Operation) {
        let (requested, reply) = self.request(operation);
        requested.answered(reply, &self.cache);
    }
}

#[tokio::test(start_paused = true)]
async fn names_in_an_existing_directory_are_changed_here() {
    let (mut bench, old, files) = with_existing(&["a", "b", "c"]);
    bench.get(&unlink(old, "a"));
    assert_eq!(bench.here(&create(old, "b", FileKind::Regular)), Err(FsError::Exists));
    // The directory has numbers left in a block of the ministry. The minister would reject them.
    let new = bench.create(old, "new", FileKind::Regular);
    assert!(matches!(bench.journal.change(&Caller::root(), &unlink(old, "a")), Here::GiveBack(_)));
    bench.get(&unlink(old, "a"));
    assert_eq!(bench.journal.names(), [files[0]], "a single removal takes no other file");
    bench.here(&unlink(old, "a")).unwrap();
    let (name, new_name, mode) = (b"b".to_vec(), b"c".to_vec(), RenameMode::Replace);
    let rename = Operation::Rename { parent: old, name, new_parent: old, new_name, mode };
    bench.get(&rename);
    bench.here(&rename).unwrap();
    assert_eq!(bench.send(), 3);
    let mut left = bench.rules.children(&bench.kv, old).unwrap();
    left.sort_by_key(|(inode, _)| *inode);
    assert_eq!(left, [(new, FileKind::Regular), (files[1], FileKind::Regular)]);
}

#[tokio::test(start_paused = true)]
async fn any_other_use_of_an_existing_file_gives_it_back_without_its_directory() {
    let (bench, old, files) = with_existing(&["a"]);
    let (root, inode) = (Caller::root(), files[0]);
    (0..2).for_each(|_| bench.get(&unlink(old, "a")));
    assert!(bench.journal.has(inode) && !bench.journal.owns(inode));
    assert!(matches!(
        bench.journal.query(&root, &Query::GetAttributes { inode }),
        Here::Done(Ok(_))
    ));
    let read = Query::Read { inode, access: AccessTimes::Never };
    for query in [read, Query::Get { parent: old, name: b"a".to_vec() }] {
        assert_eq!(bench.journal.query(&root, &query), Here::GiveBack(vec![inode]));
    }
    let write = Operation::WriteInline { inode, at: WriteAt::End, data: vec![1].into() };
    assert_eq!(bench.journal.change(&root, &write), Here::GiveBack(vec![inode]));
    bench.journal.give_back(&[inode], &bench.cache).await;
    assert!(bench.journal.has(old) && !bench.journal.has(inode));
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_a_recall_or_a_new_minister_has_overtaken_is_ignored() {
    for is_recall in [true, false] {
        let (bench, old, _) = with_existing(&[]);
        let operation = create(old, "new", FileKind::Regular);
        let (requested, reply) = bench.request(&operation);
        assert!(matches!(bench.journal.wanted(&operation, &bench.cache, |_| true), Wanted::Wait));
        match is_recall {
            true => bench.journal.give_back(&[old], &bench.cache).await,
            false => bench.cache.end_reign(),
        }
        requested.answered(reply, &bench.cache);
        assert!(!bench.journal.has(old));
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_with_the_dirsync_attribute_and_its_new_directories_are_not_given() {
    let (mut bench, old, _) = with_existing(&[]);
    let (name, mode) = (DIRSYNC_XATTR.to_vec(), XattrMode::Create);
    let set = |inode| Operation::SetXattr { inode, name: name.clone(), value: "".into(), mode };
    let mine = bench.directory;
    assert_eq!(bench.journal.change(&Caller::root(), &set(mine)), Here::GiveBack(vec![mine]));
    bench.change(set(old));
    let Outcome::Attributes(below) = bench.change(create(old, "below", FileKind::Directory)) else {
        panic!("no directory")
    };
    for inode in [old, below.inode, InodeId::ROOT] {
        assert_eq!(bench.rules.own_records(&bench.kv, inode, 100).unwrap(), None);
    }
    assert_eq!(bench.rules.new_directory(&bench.kv, SESSION, below.inode).unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn times_follow_a_minister_whose_clock_is_behind_the_last_one() {
    let mut bench = Bench::new();
    bench.journal.sent(0, Timestamp(i64::MAX / 2), &bench.cache);
    bench.create(bench.directory, "ahead", FileKind::Regular);
    bench.send();
    bench.create(bench.directory, "now", FileKind::Regular);
    assert!(bench.journal.next_batch().steps[0].time < Timestamp(2_000_000_000));
}

#[tokio::test(start_paused = true)]
async fn an_fdatasync_waits_for_the_log_unless_only_the_times_of_overwrites_are_missing() {
    let mut bench = Bench::new();
    let inode = bench.create(bench.directory, "file", FileKind::Regular);
    let set = SetAttributes { size: Some(8192), ..SetAttributes::default() };
    let Ok(Outcome::Attributes(of)) = bench.here(&Operation::SetAttributes { inode, set }) else {
        panic!("the file is here")
    };
    bench.send();
    let truncate_sequence = of.layout.truncate_sequence();
    let report = |bench: &Bench, end, bytes| {
        let (offset, allocated, turn) = (0, vec![(0, bytes)], 0);
        let report =
            Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn };
        assert!(matches!(bench.here(&report), Ok(Outcome::Written { .. })));
    };
    let waits = |bench: &Bench, data_only| {
        let waits = bench.journal.change(&Caller::root(), &Operation::Settle { inode, data_only })
            == Here::Flush;
        let elsewhere = Operation::Settle { inode: InodeId::ROOT, data_only };
        assert_eq!(
            bench.journal.lets_pass(&elsewhere),
            !waits,
            "the same for a file that is not here"
        );
        waits
    };
    for (end, allocated) in [(4096, 4096), (9000, 4096)] {
        report(&bench, end, allocated);
        assert!(waits(&bench, true), "the allocation or the size has changed");
        bench.send();
    }
    report(&bench, 4096, 4096);
    assert!(!waits(&bench, true) && waits(&bench, false));
    bench.create(bench.directory, "other", FileKind::Regular);
    assert!(waits(&bench, true), "earlier changes of names come first");
}

#[tokio::test(start_paused = true)]
async fn the_change_after_a_flush_waits_for_others() {
    let mut bench = Bench::new();
    bench.create(bench.directory, "synced", FileKind::Regular);
    assert_eq!(bench.journal.flush().now_or_never(), None);
    bench.send();
    bench.create(bench.directory, "next", FileKind::Regular);
    assert_eq!(bench.journal.due().now_or_never(), None);
    assert_eq!(bench.journal.flush().now_or_never(), None);
    assert_eq!(bench.journal.due().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn no_change_is_accepted_while_another_has_waited_for_100_ms() {
    let mut bench = Bench::new();
    let file = bench.create(bench.directory, "first", FileKind::Regular);
    tokio::time::advance(Duration::from_millis(99)).await;
    bench.create(bench.directory, "second", FileKind::Regular);
    tokio::time::advance(Duration::from_millis(1)).await;
    let (root, third) = (Caller::root(), create(bench.directory, "third", FileKind::Regular));
    assert_eq!(bench.journal.change(&root, &third), Here::Wait);
    assert_eq!(bench.journal.stage(&root, file, None, &vec![1; 9_000].into()), Here::Wait);
    assert!(matches!(bench.journal.query(&root, &lookup(bench.directory, "first")), Here::Done(_)));
    assert_eq!(bench.send(), 2);
    bench.here(&third).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_that_has_waited_behind_a_request_does_not_wait_again() {
    let bench = Bench::new();
    bench.create(bench.directory, "file", FileKind::Regular);
    tokio::time::advance(GATHER).await;
    let began = Instant::now();
    bench.journal.due().await;
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_session_changes_its_level_only_while_no_change_waits() {
    let (mut bench, level) = (Bench::new(), FeatureLevel::TRIAL);
    let link = |bench: &Bench, name| {
        let mut operation = create(bench.directory, name, FileKind::Symlink);
        if let Operation::Create { target, .. } = &mut operation {
            target.push(b'x');
        }
        let Ok(Outcome::Attributes(of)) = bench.here(&operation) else { panic!("no link") };
        of.permissions
    };
    assert_eq!(link(&bench, "before"), 0o777);
    bench.rules = bench.rules.up_to(level);
    bench.apply(&Command::SetLevel { epoch: Epoch(1), level });
    bench.journal.allow_level(level);
    assert_eq!((link(&bench, "during"), bench.send()), (0o777, 2));
    assert_eq!((link(&bench, "after"), bench.send()), (0o755, 1));
}

#[tokio::test(start_paused = true)]
async fn an_existing_file_leaves_when_its_own_changes_are_in_the_log() {
    let (bench, old, files) = with_existing(&["a", "b"]);
    ["a", "a", "b"].into_iter().for_each(|name| bench.get(&unlink(old, name)));
    bench.here(&unlink(old, "a")).unwrap();
    let leaves = |file| bench.journal.give_back(&[file], &bench.cache).now_or_never().is_some();
    assert_eq!([leaves(files[0]), leaves(files[1])], [false, true]);
}

#[tokio::test(start_paused = true)]
async fn files_without_a_name_are_created_and_linked_here() {
    let (mut bench, parent, _) = with_existing(&[]);
    let create = Operation::CreateUnnamed { parent, permissions: 0o600, umask: 0 };
    bench.get(&create);
    let [closed, linked] = [(); 2].map(|()| match bench.here(&create) {
        Ok(Outcome::Attributes(of)) => of.inode,
        other => panic!("{other:?}"),
    });
    bench.here(&Operation::LinkUnnamed { inode: linked, parent, name: "new".into() }).unwrap();
    assert_eq!(bench.send(), 3);
    assert_eq!(bench.rules.children(&bench.kv, parent).unwrap(), [(linked, FileKind::Regular)]);
    assert_eq!(bench.journal.forget(&[closed, linked], &bench.cache), [linked]);
    assert_eq!([closed, linked].map(|file| bench.journal.has(file)), [false, true]);
    let number = closed.0.to_be_bytes();
    let left = bench.journal.inner.read().copy.keys().filter(|key| key.ends_with(&number)).count();
    assert_eq!(left, 1, "only the reservation, which begins with this number");
}

#[tokio::test(start_paused = true)]
async fn the_minister_links_a_file_without_a_name_whose_directory_has_left() {
    let mut bench = Bench::new();
    let parent = bench.create(bench.directory, "below", FileKind::Directory);
    let created = bench.here(&Operation::CreateUnnamed { parent, permissions: 0o600, umask: 0 });
    let Ok(Outcome::Attributes(Attributes { inode, .. })) = created else { panic!("{created:?}") };
    bench.send();
    bench.journal.give_back(&[parent], &bench.cache).await;
    let link = Operation::LinkUnnamed { inode, parent: bench.directory, name: "new".into() };
    assert!(matches!(bench.journal.change(&Caller::root(), &link), Here::GiveBack(_)));
}
