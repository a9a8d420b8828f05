//! The trash, in one ministry and across several.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{Batch, KvRead};
use ministry_types::operations::{ChangeResult, Operation, Outcome, RenameMode, SetAttributes};
use ministry_types::transactions::DetachedEntry;
use ministry_types::trash::{TrashChange, TrashPolicy, TrashQuery, Trashed};
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{Caller, FsError, InodeId, Timestamp};
use proptest::prelude::*;

use super::cluster::{Cluster, MINISTRIES, rename_as};
use super::volumes::{begin, change_table, finish, label, new_volume, volume_of};
use crate::state::keys::{Keys, Kind};
use crate::tests::world::{ROOT, SESSION, World, create, user};
use crate::{Command, Overlay, RemovalStep, TrashScan};

const DONE: ChangeResult = Ok(Outcome::Done);

fn keep(cluster: &mut Cluster, root: InodeId, seconds: u64) {
    let policy = TrashPolicy { keep: Duration::from_secs(seconds) };
    change_table(cluster, |table| {
        let mut volume = table.get(VolumeId(root)).unwrap().clone();
        volume.settings.set(VolumeSetting::Trash(Some(policy)));
        table.insert(volume);
    });
}

fn with_trash() -> Cluster {
    let mut cluster = Cluster::new();
    keep(&mut cluster, ROOT, 10);
    cluster
}

fn list(cluster: &Cluster, directory: InodeId) -> Vec<Trashed> {
    let World { rules, kv, .. } = cluster.of(directory);
    let query = TrashQuery { directory, name: None, from: None };
    rules.records(kv).list_trash(&Caller::root(), &query).unwrap().entries
}

fn restore(of: &Trashed) -> Operation {
    restore_to(of, of.id.directory)
}

fn restore_to(of: &Trashed, parent: InodeId) -> Operation {
    let name = of.record.name.clone();
    Operation::Trash(TrashChange::Restore { id: of.id, parent, name, rewinds_mtime: true })
}

fn unlink(parent: InodeId, name: &str) -> Operation {
    Operation::Unlink { parent, name: name.into() }
}

fn expire(cluster: &mut Cluster, seconds: i64) {
    for ministry in MINISTRIES {
        // All keys, so that `apply` must tell which are due.
        let World { rules, kv, .. } = cluster.at(ministry);
        let mut all = rules.scan_trash(kv, &mut TrashScan::default(), Timestamp(i64::MAX)).unwrap();
        let stays = |of| cluster.of(of).rules.leads_to_trash(&cluster.of(of).kv, of).unwrap();
        all.retain(|record| !record.directory.is_some_and(stays));
        let keys = all.into_iter().map(|record| record.key).collect();
        let (world, time) = (cluster.at(ministry), Timestamp::new(seconds, 0));
        world.must(&Command::ExpireTrash { epoch: world.epoch, time, keys });
        world.release_orphans(u64::MAX, &[]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_file_exists_while_it_has_a_name_in_the_tree_or_in_the_trash(
        steps in prop::collection::vec((0..9_u8, 0..60_usize, 0..60_usize), 1..60)
    ) {
        let mut cluster = with_trash();
        let directories = [ROOT, cluster.make(ROOT, "other", Directory)];
        let place = |number: usize| (directories[number % 2], ["a", "b"][number / 2 % 2]);
        let (mut names, mut files) = (BTreeMap::new(), Vec::new());
        let mut trash = std::collections::BTreeSet::new();
        for (what, one, other) in steps {
            let (at, to) = (place(one), place(other));
            let chosen = list(&cluster, at.0).into_iter().find(|of| of.record.name == at.1.as_bytes());
            match (what, names.get(&at).copied(), chosen) {
                (0..4, None, _) => {
                    files.push(cluster.make(at.0, at.1, Regular));
                    names.insert(at, files[files.len() - 1]);
                }
                (0 | 1, Some(inode), _) => {
                    cluster.run(unlink(at.0, at.1)).unwrap();
                    names.remove(&at);
                    trash.insert((at, inode));
                }
                (2, Some(inode), _) if !names.contains_key(&to) => {
                    cluster.run(Operation::Link { inode, parent: to.0, name: to.1.into() }).unwrap();
                    names.insert(to, inode);
                }
                (3, Some(inode), _) if names.get(&to) != Some(&inode) => {
                    cluster.run(rename_as(at, to, RenameMode::Replace)).unwrap();
                    names.remove(&at);
                    trash.extend(names.insert(to, inode).map(|replaced| (to, replaced)));
                }
                (4 | 5, _, Some(of)) if names.contains_key(&(to.0, at.1)) => {
                    prop_assert_eq!(cluster.run(restore_to(&of, to.0)), Err(FsError::Exists));
                }
                (4 | 5, _, Some(of)) => {
                    prop_assert_eq!(cluster.run(restore_to(&of, to.0)), DONE);
                    names.insert((to.0, at.1), of.id.inode);
                    prop_assert!(trash.remove(&(at, of.id.inode)));
                }
                (6, _, Some(of)) => {
                    prop_assert_eq!(cluster.run(Operation::Trash(TrashChange::Purge(of.id))), DONE);
                    prop_assert!(trash.remove(&(at, of.id.inode)));
                }
                _ => {
                    let inode = *files.get(one % (files.len() + 1)).unwrap_or(&directories[1]);
                    if let Some(batch) = cluster.freeze(&[inode], MINISTRIES[other % 3]) {
                        cluster.import(&batch);
                        cluster.decide(batch, true);
                    }
                }
            }
            files.iter().filter(|_| other < 30).for_each(|file| cluster.close(*file));
            prop_assert_eq!(directories.map(|of| list(&cluster, of)).concat().len(), trash.len());
        }
        for seconds in [9, 11] {
            expire(&mut cluster, seconds);
            for &file in &files {
                cluster.close(file);
                let links = names.values().filter(|of| **of == file).count() as u32;
                let is_kept = seconds < 10 && trash.iter().any(|(_, of)| *of == file);
                let found = cluster.exists(file).then(|| cluster.of(file).stat(file).links);
                prop_assert_eq!(found, (links > 0 || is_kept).then_some(links));
            }
        }
        prop_assert!(cluster.dump().iter().all(|(key, _)| !Kind::of(key).unwrap().is_trash()));
    }
}

#[test]
fn a_remote_file_is_kept_without_sessions_and_does_not_expire_during_its_restore() {
    let mut cluster = with_trash();
    let file = cluster.make(ROOT, "file", Regular);
    cluster.migrate(file, MINISTRIES[1]);
    let owner = cluster.at(MINISTRIES[1]);
    owner.must(&Command::EndSession { epoch: owner.epoch, session: SESSION });
    cluster.run(unlink(ROOT, "file")).unwrap();
    let commit = cluster.begin(restore(&list(&cluster, ROOT)[0]));
    expire(&mut cluster, 11);
    assert_eq!(cluster.complete(&commit), DONE);
    expire(&mut cluster, 11);
    assert_eq!(cluster.of(file).stat(file).links, 1);
}

#[test]
fn a_late_step_of_a_removal_spares_a_restored_tree() {
    let mut cluster = with_trash();
    let directory = cluster.make(ROOT, "top", Directory);
    let inode = cluster.make(directory, "file", Regular);
    let (mut steps, mtime) = (Vec::new(), cluster.of(ROOT).stat(directory).mtime);
    let log = |cluster: &mut Cluster, step| {
        let world = cluster.at(MINISTRIES[0]);
        world.must(&Command::Removal { epoch: world.epoch, time: Timestamp(1), step });
    };
    for _ in 0..2 {
        cluster.run(Operation::RemoveTree { parent: ROOT, name: "top".into() }).unwrap();
        assert_eq!(cluster.run(restore(&list(&cluster, ROOT)[0])), Err(FsError::Busy));
        let (cookie, ctime) =
            (crate::state::keys::first_cookie(b"file"), cluster.of(ROOT).stat(directory).ctime);
        steps.push(RemovalStep::DropLinks(vec![DetachedEntry { directory, cookie, inode, ctime }]));
        steps.push(RemovalStep::DropEntries(vec![(directory, vec![cookie])]));
        steps[steps.len() - 2..].iter().for_each(|step| log(&mut cluster, step.clone()));
        for parent in [ROOT, directory] {
            assert_eq!(cluster.run(restore(&list(&cluster, parent)[0])), DONE);
        }
        steps.iter().for_each(|step| log(&mut cluster, step.clone()));
        let world = cluster.of(ROOT);
        assert_eq!((world.stat(inode).links, world.stat(directory).mtime), (1, mtime));
    }
}

#[test]
fn only_its_owner_or_its_remover_restores_a_name() {
    let mut cluster = with_trash();
    let [shared, other] = ["shared", "other"].map(|name| cluster.make(ROOT, name, Directory));
    let [owner, remover, stranger] = [1, 2, 3].map(|id| user(id, id, &[]));
    cluster.run_as(&owner, create(shared, "file", Regular, 0o600)).unwrap();
    for (caller, target) in [(&remover, shared), (&owner, other)] {
        cluster.run_as(&remover, unlink(shared, "file")).unwrap();
        let of = &list(&cluster, shared)[0];
        assert!(cluster.hand_over(shared, MINISTRIES[1]).is_none());
        for (caller, operation, error) in [
            (&stranger, restore(of), FsError::NotPermitted),
            (&remover, restore_to(of, other), FsError::NotPermitted),
            (&owner, restore_to(of, ROOT), FsError::PermissionDenied),
            (&owner, Operation::Trash(TrashChange::Purge(of.id)), FsError::NotPermitted),
        ] {
            assert_eq!(cluster.run_as(caller, operation), Err(error));
        }
        assert_eq!(cluster.run_as(caller, restore_to(of, target)), DONE);
    }
}

#[test]
fn outside_of_a_trash_only_the_path_to_a_removed_volume_is_kept() {
    let mut cluster = Cluster::new();
    let [above, _] = ["above", "beside"].map(|name| cluster.make(ROOT, name, Directory));
    let team = new_volume(&mut cluster, above, "team");
    keep(&mut cluster, team, 10);
    for parent in [above, team] {
        cluster.make(parent, "file", Regular);
        cluster.run(unlink(parent, "file")).unwrap();
    }
    for (parent, name) in [(above, "team"), (ROOT, "above"), (ROOT, "beside")] {
        cluster.run(Operation::RemoveDirectory { parent, name: name.into() }).unwrap();
    }
    for parent in [ROOT, above, team] {
        let [only] = &list(&cluster, parent)[..] else { panic!("the trash of {parent}") };
        cluster.close(only.id.inode);
        assert_eq!(cluster.run(restore(only)), DONE);
    }
}

#[test]
fn a_restored_file_follows_its_directory_into_a_new_volume() {
    let mut cluster = with_trash();
    let top = cluster.make(ROOT, "top", Directory);
    let file = cluster.make(top, "file", Regular);
    cluster.migrate(file, MINISTRIES[1]);
    cluster.run(unlink(top, "file")).unwrap();
    begin(&mut cluster, top, false);
    label(&mut cluster, top, &[]);
    finish(&mut cluster, &[]);
    assert_eq!(cluster.run(restore(&list(&cluster, top)[0])), DONE);
    assert_eq!(volume_of(&cluster, file), top);
    keep(&mut cluster, top, 0);
    cluster.run(unlink(top, "file")).unwrap();
    cluster.close(file);
    assert!(!cluster.exists(file), "its volume is exempt");
}

#[test]
fn a_directory_stays_as_long_as_a_name_below_it_whatever_the_retention_becomes() {
    for (later, owner) in [0, 2].into_iter().flat_map(|later| [(later, 0), (later, 1)]) {
        let mut cluster = Cluster::at_level(FeatureLevel::TRASH_PATHS);
        keep(&mut cluster, ROOT, 100);
        let outer = cluster.make(ROOT, "outer", Directory);
        let [inner, empty] = ["inner", "empty"].map(|name| cluster.make(outer, name, Directory));
        let file = cluster.make(inner, "file", Regular);
        cluster.run(unlink(inner, "file")).unwrap();
        if owner > 0 {
            [inner, empty].into_iter().for_each(|of| cluster.migrate(of, MINISTRIES[owner]));
        }
        keep(&mut cluster, ROOT, later);
        for (parent, name) in [(outer, "inner"), (outer, "empty"), (ROOT, "outer")] {
            cluster.run(Operation::RemoveDirectory { parent, name: name.into() }).unwrap();
        }
        assert_eq!(list(&cluster, outer).len(), if later == 0 { 1 } else { 2 });
        [outer, inner, empty, file].into_iter().for_each(|inode| cluster.close(inode));
        (0..4).for_each(|_| expire(&mut cluster, 50));
        for (parent, child) in [(ROOT, outer), (outer, inner), (inner, file)] {
            let names = Vec::from_iter(list(&cluster, parent).iter().map(|of| of.id.inode));
            assert!(names == [child] && cluster.exists(child), "{later} s, ministry {owner}");
        }
        (0..4).for_each(|_| expire(&mut cluster, 200));
        assert_eq!(cluster.objects(), 1);
        assert!(cluster.dump().iter().all(|(key, _)| !Kind::of(key).unwrap().is_trash()));
    }
}

#[test]
fn a_backdated_removal_is_kept_for_the_whole_time() {
    let mut cluster = with_trash();
    cluster.make(ROOT, "file", Regular);
    let (world, removal) = (cluster.at(MINISTRIES[0]), unlink(ROOT, "file"));
    let copy = &mut Overlay::new(&world.kv);
    let made = world.rules.rehearse(copy, SESSION, &Caller::root(), Timestamp(1), &removal);
    let journal = Command::JournalReceived {
        epoch: world.epoch,
        level: FeatureLevel::UNRECORDED,
        request: (SESSION, 9, u64::MAX),
        steps: Vec::from_iter(made.unwrap().unwrap().step),
        time: Timestamp::new(1000, 0),
    };
    world.apply(&journal);
    assert_eq!(list(&cluster, ROOT)[0].record.expires, Timestamp::new(1010, 0));
}

#[test]
fn a_purge_after_the_expiry_of_the_backlink_queues_no_orphan_again() {
    let mut cluster = with_trash();
    let file = cluster.make(ROOT, "file", Regular);
    cluster.run(unlink(ROOT, "file")).unwrap();
    cluster.close(file);
    let (id, world) = (list(&cluster, ROOT)[0].id, cluster.at(MINISTRIES[0]));
    let keys = vec![Keys::portable(&world.rules.keys.trash_backlink(id))];
    world.must(&Command::ExpireTrash { epoch: world.epoch, time: Timestamp::new(11, 0), keys });
    assert_eq!(cluster.run(Operation::Trash(TrashChange::Purge(id))), DONE);
    let World { rules, kv, .. } = cluster.of(file);
    assert_eq!(rules.orphan_queue(kv).unwrap(), 0..1);
}

#[test]
fn the_trash_counts_a_write_that_is_logged_after_its_file_was_closed() {
    const END: u64 = 1 << 20;
    let mut cluster = with_trash();
    let [inode, other] = ["file", "other"].map(|name| cluster.make(ROOT, name, Regular));
    let set = SetAttributes { size: Some(END), ..Default::default() };
    cluster.run(Operation::SetAttributes { inode, set }).unwrap();
    cluster.run(unlink(ROOT, "file")).unwrap();
    cluster.close(inode);
    let truncate_sequence = cluster.of(inode).stat(inode).layout.truncate_sequence();
    let (offset, end, allocated, turn) = (0, END, vec![(0, END)], 0);
    let report = Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, turn };
    cluster.run(report).unwrap();

    let (World { rules, kv, .. }, mut scan) = (cluster.of(inode), TrashScan::default());
    assert!(rules.is_retained(kv, inode).unwrap());
    rules.scan_trash(kv, &mut scan, Timestamp(0)).unwrap();
    assert_eq!([scan.bytes, scan.take_shares()[&VolumeId::ROOT].bytes], [END; 2]);
    let starts_a_scan = |inode| {
        let (key, mut batch) = (rules.keys.inode(inode), Batch::default());
        batch.put(key.clone(), kv.get(&key).unwrap().unwrap());
        rules.changes(kv, &batch).changes_trash()
    };
    assert_eq!([inode, other].map(starts_a_scan), [true, false]);
}
