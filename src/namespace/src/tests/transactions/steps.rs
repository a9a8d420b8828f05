//! What happens between the steps of a transaction, and if they are late or repeated.

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::FsError::*;
use ministry_types::format::FeatureLevel;
use ministry_types::limits::TRANSACTIONS_MAX;
use ministry_types::operations::{
    AccessTimes, Operation, Outcome, Query, RenameMode, SetAttributes, WriteAt, XattrMode,
};
use ministry_types::transactions::LockSet;
use ministry_types::{Caller, Epoch, InodeId, MinistryId, SessionId, Timestamp};

use super::cluster::{Cluster, rename_as};
use crate::tests::world::{ROOT, SESSION, World, create};
use crate::{Command, CommandReply, Commit, Overlay, Scope, TransactionStep, Unlogged};

const EAST: MinistryId = MinistryId(2);
const WEST: MinistryId = MinistryId(3);

/// Adds `/east` and `/west`, each in its ministry, and `/east/file`.
fn populate(mut cluster: Cluster) -> (Cluster, [InodeId; 3]) {
    let [east, west] = [("east", EAST), ("west", WEST)].map(|(name, ministry)| {
        let directory = cluster.make(ROOT, name, Directory);
        cluster.hand_over(directory, ministry).unwrap();
        directory
    });
    let file = cluster.make(east, "file", Regular);
    (cluster, [east, west, file])
}

fn rename(from: (InodeId, &str), to: (InodeId, &str)) -> Operation {
    rename_as(from, to, RenameMode::Replace)
}

fn link(inode: InodeId, parent: InodeId, name: &str) -> Operation {
    Operation::Link { inode, parent, name: name.into() }
}

fn unlink(parent: InodeId, name: &str) -> Operation {
    Operation::Unlink { parent, name: name.into() }
}

fn rmdir(parent: InodeId, name: &str) -> Operation {
    Operation::RemoveDirectory { parent, name: name.into() }
}

#[track_caller]
fn assert_waits(cluster: &mut Cluster, operation: Operation) {
    assert_eq!(cluster.scope(&operation), Scope::Locked, "{operation:?}");
    let (before, plan) = (cluster.dump(), cluster.plan(operation));
    assert_eq!(cluster.send(&plan), CommandReply::Retry);
    assert_eq!(cluster.dump(), before, "not even the slot is used");
}

#[test]
fn changes_of_locked_inodes_wait_and_others_do_not() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let other = cluster.make(east, "other", Directory);
    cluster.run(link(file, other, "second")).unwrap();
    let commit = cluster.begin(rename((east, "file"), (west, "file")));
    let (name, set) = (b"user.a".to_vec(), SetAttributes { uid: Some(7), ..Default::default() });
    let (value, mode) = (vec![1].into(), XattrMode::Either);
    let waiting = [
        create(west, "new", Regular, 0),
        Operation::Put {
            parent: east,
            name: name.clone(),
            permissions: 0,
            umask: 0,
            data: "".into(),
        },
        Operation::SetAttributes { inode: file, set },
        Operation::SetXattr { inode: west, name: name.clone(), value, mode },
        Operation::RemoveXattr { inode: west, name },
        link(file, other, "third"),
        unlink(other, "second"),
        rename((east, "other"), (east, "renamed")),
    ];
    waiting.iter().for_each(|operation| assert_waits(&mut cluster, operation.clone()));
    cluster.make(other, "free", Regular);
    cluster.complete(&commit).unwrap();
    for operation in waiting {
        cluster.run(operation).unwrap();
    }
    assert_eq!(cluster.of(file).stat(file).links, 2);
}

#[test]
fn only_queries_that_show_a_locked_name_wait() {
    let (mut cluster, [east, west, _]) = populate(Cluster::new());
    let commit = cluster.begin(rename((east, "file"), (west, "new")));
    let (_, record) = cluster.commit(&commit).unwrap();
    let access = AccessTimes::Never;
    let queries = [
        Query::Lookup { parent: west, name: "new".into() },
        Query::Get { parent: west, name: "new".into() },
        Query::List { inode: west, after: 0, entries_max: 1, attributes: false, access },
        Query::Lookup { parent: west, name: "other".into() },
        Query::GetAttributes { inode: west },
    ];
    let delayed = |World { rules, kv, .. }: &World| {
        queries.each_ref().map(|query| rules.transactions(kv).unwrap().delays(query))
    };
    assert_eq!(delayed(cluster.of(west)), [true, true, true, false, false]);
    cluster.finish(&record);
    assert_eq!(delayed(cluster.of(west)), [false; 5]);
}

#[test]
fn locks_are_exclusive_bounded_and_taken_all_or_none() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let [first, second] = [(); 2].map(|()| cluster.plan(link(file, west, "new")).id);
    let set = |inodes: &[InodeId]| LockSet {
        inodes: inodes.iter().copied().collect(),
        ..LockSet::default()
    };
    assert!(cluster.lock(EAST, first, &set(&[file])).is_some());
    assert_eq!(cluster.lock(EAST, second, &set(&[east, file])), None);
    assert_eq!(cluster.lock(EAST, second, &set(&[east, west])), None, "not its inode");
    assert!(cluster.lock(EAST, second, &set(&[east])).is_some());
    let more = (0..TRANSACTIONS_MAX).filter_map(|_| cluster.lock(EAST, second, &set(&[])));
    assert_eq!(more.count(), TRANSACTIONS_MAX - 2);
    cluster.abort(second);
    assert_eq!(cluster.lock(EAST, second, &set(&[file])), None);
    cluster.abort(first);
    assert!(cluster.is_idle());
}

#[test]
fn a_locked_directory_is_not_handed_over_and_a_given_one_is_not_locked() {
    let (mut cluster, [_, _, file]) = populate(Cluster::new());
    let empty = cluster.make(ROOT, "empty", Directory);
    let plan = cluster.plan(link(file, empty, "new"));
    cluster.prepare(&plan).unwrap();
    assert_eq!(cluster.hand_over(empty, WEST), None);
    cluster.abort(plan.id);
    assert!(cluster.hand_over(empty, WEST).is_some());
    assert_eq!(cluster.prepare(&plan), None);
}

#[test]
fn writes_and_reads_during_a_transaction_are_kept() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    cluster.run(link(file, west, "old")).unwrap();
    let commit = cluster.begin(rename((west, "old"), (east, "new")));
    cluster
        .run(Operation::WriteInline { inode: file, at: WriteAt::End, data: "data".into() })
        .unwrap();
    let unlogged = vec![Unlogged::access(east, Timestamp(900))];
    cluster.at(EAST).must(&Command::Settle { epoch: Epoch(1), unlogged, then: None });
    let written = cluster.of(file).stat(file);
    cluster.complete(&commit).unwrap();
    let [after, directory] = [file, east].map(|inode| cluster.of(inode).stat(inode));
    assert_eq!((after.size, after.mtime, after.links), (4, written.mtime, 2));
    assert!(after.ctime > written.ctime);
    assert_eq!((directory.atime, directory.mtime), (Timestamp(900), commit.time));
}

#[test]
fn a_journal_does_not_remove_a_locked_file() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let World { rules, kv, .. } = cluster.of(east);
    let (root, removal) = (Caller::root(), unlink(east, "file"));
    let made = rules.rehearse(&mut Overlay::new(kv), SESSION, &root, Timestamp(900), &removal);
    let steps = vec![made.unwrap().unwrap().step.unwrap()];
    let commit = cluster.begin(link(file, west, "new"));
    let journal =
        Command::Journal { epoch: Epoch(1), session: SESSION, slot: 63, sequence: 1, steps };
    let reply = cluster.at(EAST).apply(&journal);
    cluster.close(file);
    cluster.complete(&commit).unwrap();
    assert_eq!(reply, CommandReply::Change(Ok(Outcome::Journaled { done: 0, error: Some(Stale) })));
    assert_eq!(cluster.find(east, "file"), Some(file));
}

#[test]
fn nothing_enters_or_leaves_a_directory_while_it_moves() {
    let (mut cluster, [east, west, _]) = populate(Cluster::new());
    let [parent, outside] = ["parent", "outside"].map(|name| cluster.make(east, name, Directory));
    let moving = cluster.make(parent, "moving", Directory);
    let [inside, beside] = ["inside", "beside"].map(|name| cluster.make(moving, name, Directory));
    cluster.make(inside, "leaf", Directory);
    let above = cluster.make(outside, "above", Directory);
    cluster.run(rename((ROOT, "west"), (above, "west"))).unwrap();
    let commit = cluster.begin(rename((parent, "moving"), (west, "moving")));
    let closes_a_loop = rename((outside, "above"), (inside, "above"));
    assert_waits(&mut cluster, closes_a_loop.clone());
    assert_waits(&mut cluster, rename((inside, "leaf"), (outside, "leaf")));
    cluster.run(rename((inside, "leaf"), (beside, "leaf"))).unwrap();
    cluster.complete(&commit).unwrap();
    assert_eq!(cluster.run(closes_a_loop), Err(Invalid));
}

#[test]
fn of_two_opposite_moves_one_fails() {
    let (mut cluster, [east, west, _]) = populate(Cluster::new());
    let [in_east, in_west] = [east, west].map(|top| {
        let moving = cluster.make(top, "moving", Directory);
        cluster.make(moving, "below", Directory)
    });
    let first = cluster.begin(rename((east, "moving"), (in_west, "new")));
    let second = cluster.plan(rename((west, "moving"), (in_east, "new")));
    assert_eq!(cluster.prepare(&second), None, "they share only the mutex");
    let mut without_mutex = second.clone();
    without_mutex.parents = None;
    let commit = cluster.prepare(&without_mutex).unwrap();
    assert_eq!(cluster.commit(&commit), None);
    cluster.abort(commit.id);
    cluster.complete(&first).unwrap();
    let second = cluster.prepare(&second).unwrap();
    assert_eq!(cluster.complete(&second), Err(Invalid));
    assert!(cluster.is_idle());
}

#[test]
fn a_move_out_of_a_file_or_a_removed_directory_needs_no_transaction() {
    let mut cluster = Cluster::new();
    let [gone, _] = ["gone", "target"].map(|name| cluster.make(ROOT, name, Directory));
    cluster.run(rmdir(ROOT, "gone")).unwrap();
    for (parent, error) in [(gone, NotFound), (cluster.make(ROOT, "file", Regular), NotDirectory)] {
        let plan = cluster.plan(rename((parent, "any"), (ROOT, "target")));
        assert_eq!(cluster.send(&plan), CommandReply::Change(Err(error)));
    }
}

#[test]
fn a_removed_directory_is_below_no_other() {
    for (level, error) in [(FeatureLevel(1), Invalid), (FeatureLevel::TRANSACTIONS, NotFound)] {
        let mut cluster = Cluster::at_level(level);
        let moving = cluster.make(ROOT, "moving", Directory);
        let gone = cluster.make(moving, "gone", Directory);
        cluster.run(rmdir(moving, "gone")).unwrap();
        assert_eq!(cluster.run(rename((ROOT, "moving"), (gone, "new"))), Err(error));
    }
}

#[test]
fn a_name_that_changed_before_it_was_locked_aborts() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let plan = cluster.plan(rename((east, "file"), (west, "new")));
    let new = cluster.make(west, "new", Regular);
    let commit = cluster.prepare(&plan).unwrap();
    assert_eq!(cluster.commit(&commit), None);
    cluster.abort(plan.id);
    assert_eq!((cluster.find(east, "file"), cluster.find(west, "new")), (Some(file), Some(new)));
    assert!(cluster.is_idle());
}

#[test]
fn a_repeated_request_gets_its_reply_when_all_have_finished() {
    let (mut cluster, [_, west, file]) = populate(Cluster::new());
    let plan = cluster.plan(link(file, west, "new"));
    let commit = cluster.prepare(&plan).unwrap();
    let (result, record) = cluster.commit(&commit).unwrap();
    assert_eq!(cluster.send(&plan), CommandReply::Retry);
    cluster.finish(&record);
    cluster.run(unlink(west, "new")).unwrap();
    let again = cluster.prepare(&plan).unwrap();
    assert_eq!(cluster.commit(&again), None);
    assert_eq!(cluster.send(&plan), CommandReply::Change(result));
    assert_eq!((cluster.find(west, "new"), cluster.of(file).stat(file).links), (None, 1));
}

#[test]
fn late_copies_of_all_steps_change_nothing() {
    let (mut cluster, [_, west, file]) = populate(Cluster::new());
    let plan = cluster.plan(link(file, west, "new"));
    let commit = cluster.prepare(&plan).unwrap();
    let (_, record) = cluster.commit(&commit).unwrap();
    cluster.finish(&record);
    cluster.run(unlink(west, "new")).unwrap();
    cluster.lock(EAST, plan.id, &plan.sets[&EAST]).unwrap();
    let before = cluster.dump();
    assert_eq!(cluster.commit(&commit), None);
    cluster.finish(&record);
    assert_eq!(cluster.of(file).stat(file).links, 1);
    assert_eq!(cluster.dump(), before);
    cluster.abort(plan.id);
    assert!(cluster.is_idle());
}

#[test]
fn nothing_commits_after_an_abort_a_new_reign_or_the_end_of_its_session() {
    let (mut cluster, [_, west, file]) = populate(Cluster::new());
    let aborted = cluster.begin(link(file, west, "new"));
    cluster.abort(aborted.id);
    let commit = cluster.begin(link(file, west, "new"));
    assert_eq!(cluster.commit(&aborted), None);
    cluster.at(WEST).reign();
    let step = TransactionStep::Commit(Box::new(commit.clone()));
    let late = cluster.at(WEST).apply(&Command::Transaction { epoch: Epoch(1), step });
    assert_eq!(late, CommandReply::StaleReign { current: Epoch(2) });
    cluster.at(WEST).must(&Command::EndSession { epoch: Epoch(2), session: SESSION });
    assert_eq!(cluster.commit(&commit), None);
    assert_eq!(cluster.find(west, "new"), None);
}

#[test]
fn a_decision_outlives_its_session_and_all_ministers() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let commit = cluster.begin(rename((east, "file"), (west, "new")));
    cluster.commit(&commit).unwrap().0.unwrap();
    cluster.at(EAST).must(&Command::EndSession { epoch: Epoch(1), session: SESSION });
    cluster.worlds.values_mut().for_each(World::reign);
    let records = cluster.of(east).rules.commit_records(&cluster.of(east).kv).unwrap();
    records.iter().for_each(|record| cluster.finish(record));
    assert_eq!((cluster.find(east, "file"), cluster.find(west, "new")), (None, Some(file)));
    assert!(cluster.is_idle());
}

#[test]
fn an_orphan_waits_for_the_sessions_of_its_owner() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    let unused = cluster.make(east, "unused", Regular);
    for name in ["file", "unused"] {
        cluster.run(rename((east, name), (west, name))).unwrap();
    }
    let (commit, reader) = (cluster.begin(unlink(west, "file")), SessionId([2; 16]));
    cluster.at(EAST).open_session(reader);
    assert_eq!(cluster.complete(&commit), Ok(Outcome::Unlinked { inode: file, orphan: true }));
    cluster.at(EAST).release_orphans(1, &[(0, reader)]);
    for session in [SESSION, reader] {
        assert!(cluster.exists(file));
        cluster.at(EAST).must(&Command::EndSession { epoch: Epoch(1), session });
    }
    cluster.run(unlink(west, "unused")).unwrap();
    assert_eq!(
        (cluster.exists(file), cluster.exists(unused), cluster.objects()),
        (false, false, 3)
    );
}

#[test]
fn an_orphan_can_end_while_it_is_locked() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    cluster.run(unlink(east, "file")).unwrap();
    let commit = cluster.begin(link(file, west, "new"));
    cluster.close(file);
    assert_eq!(cluster.complete(&commit), Err(NotFound));
    assert!(!cluster.exists(file) && cluster.is_idle());
}

#[test]
fn with_a_full_disk_names_move_and_go_but_none_is_added() {
    let (mut cluster, [east, west, file]) = populate(Cluster::new());
    for (operation, error, links) in [
        (link(file, west, "new"), Some(NoSpace), 1),
        (link(file, ROOT, "east"), Some(Exists), 1),
        (rename_as((east, "file"), (west, "new"), RenameMode::Whiteout), Some(NoSpace), 1),
        (rename((east, "file"), (west, "new")), None, 1),
        (unlink(west, "new"), None, 0),
    ] {
        let commit = Commit { has_room: false, ..cluster.begin(operation) };
        assert_eq!(cluster.complete(&commit).err(), error, "{:?}", commit.operation);
        assert_eq!((cluster.of(file).stat(file).links, cluster.objects()), (links, 4));
    }
}

#[test]
fn a_removed_ministry_root_stays_removed_and_its_files_live_on() {
    let mut cluster = Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let adopt = cluster.hand_over(top, EAST).unwrap();
    let file = cluster.make(top, "file", Regular);
    assert_eq!(cluster.run(rmdir(ROOT, "top")), Err(NotEmpty));
    cluster.run(rename((top, "file"), (ROOT, "file"))).unwrap();
    cluster.run(rmdir(ROOT, "top")).unwrap();
    cluster.close(top);
    cluster.at(EAST).must(&adopt);
    assert_eq!((cluster.exists(top), cluster.objects()), (false, 2));
    assert_eq!(cluster.run(rename((ROOT, "file"), (top, "file"))), Err(NotFound));
    assert_eq!(cluster.run(link(file, top, "file")), Err(NotFound));
    assert_eq!(
        cluster.run(unlink(ROOT, "file")),
        Ok(Outcome::Unlinked { inode: file, orphan: true })
    );
}

#[test]
fn entries_from_before_the_level_keep_their_replies() {
    let (mut cluster, [east, west, file]) = populate(Cluster::at_level(FeatureLevel(1)));
    let old = [
        (rename((east, "file"), (west, "new")), CrossMinistry),
        (link(file, west, "new"), CrossMinistry),
        (rename((ROOT, "west"), (ROOT, "new")), Busy),
        (rmdir(ROOT, "west"), Busy),
    ];
    let old = old.map(|(operation, error)| (cluster.plan(operation), error));
    for level in [FeatureLevel(1), FeatureLevel::TRANSACTIONS] {
        for (plan, error) in &old {
            cluster.at(plan.id.coordinator).must(&Command::SetLevel { epoch: Epoch(1), level });
            assert_eq!(cluster.send(plan), CommandReply::Change(Err(*error)));
        }
    }
    assert_eq!(cluster.run(rmdir(ROOT, "west")), Ok(Outcome::Done));
}

fn create_unnamed(cluster: &mut Cluster, parent: InodeId) -> InodeId {
    match cluster.run(Operation::CreateUnnamed { parent, permissions: 0o600, umask: 0 }) {
        Ok(Outcome::Attributes(made)) if made.links == 0 => made.inode,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_unnamed_file_is_no_orphan_after_a_link_in_any_ministry() {
    let (mut cluster, [east, west, _]) = populate(Cluster::new());
    let objects = cluster.objects();
    for (parent, migrates) in [(east, false), (west, false), (east, true), (west, true)] {
        let inode = create_unnamed(&mut cluster, east);
        if migrates {
            cluster.migrate(inode, WEST);
        }
        assert_eq!(cluster.run(link(inode, parent, "new")), Err(NotFound));
        cluster.run(Operation::LinkUnnamed { inode, parent, name: "new".into() }).unwrap();
        cluster.close(inode);
        assert_eq!(cluster.of(inode).stat(inode).links, 1);
        cluster.run(unlink(parent, "new")).unwrap();
        cluster.close(inode);
        assert_eq!(cluster.objects(), objects);
    }
}

#[test]
fn an_unnamed_file_that_is_closed_during_its_link_waits_for_the_decision() {
    let (mut cluster, [east, parent, _]) = populate(Cluster::new());
    for result in [None, Some(Ok(())), Some(Err(Exists))] {
        let inode = create_unnamed(&mut cluster, east);
        let commit = cluster.begin(Operation::LinkUnnamed { inode, parent, name: "new".into() });
        cluster.close(inode);
        match result {
            Some(result) => assert_eq!(cluster.complete(&commit).map(drop), result),
            None => cluster.abort(commit.id),
        }
        assert_eq!(cluster.exists(inode), result == Some(Ok(())));
    }
}
