//! A mount makes changes in its new directories itself, and in existing ones that it changes often.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::hold::Hold;
use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::{Cluster, Plan, tree};
use ministry_types::limits::STAGED_FILES_MAX;
use rustix::fs::{FallocateFlags, XattrFlags, fallocate, setxattr};

use crate::budgets::sum;
use crate::operator::get;

/// Returns a cluster with two mounts that write behind, also if the other tests run with another cache.
pub fn cluster() -> (Cluster, [std::path::PathBuf; 2]) {
    cluster_with("cache=full")
}

/// As [`cluster`], for a test that holds unsent changes.
pub fn cluster_with_hold_points() -> (Cluster, [std::path::PathBuf; 2]) {
    cluster_with(&format!("cache=full,{HOLD_POINTS}"))
}

/// Stops a mount with the changes of `work` in its journal.
pub fn stop_with_unsent(cluster: &mut Cluster, mount: usize, work: impl FnOnce()) {
    let mut journal = Hold::at(cluster.mount(mount), "journal");
    work();
    journal.await_arrival();
    cluster.mount_process(mount).process().signal(libc::SIGSTOP);
}

fn cluster_with(options: &str) -> (Cluster, [std::path::PathBuf; 2]) {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let mounts = [(); 2].map(|()| cluster.add_mount_with(options));
    let tops = mounts.map(|mount| cluster.mount(mount).to_owned());
    (cluster, tops)
}

#[test]
fn others_see_everything_in_a_new_tree_at_once() {
    let (_cluster, [here, there]) = cluster();
    for round in 0..5 {
        let name = format!("tree-{round}");
        tree::make(&here.join(&name), 300, round);
        symlink("d0", here.join(&name).join("link")).unwrap();
        fs::rename(here.join(&name).join("link"), here.join(&name).join("moved")).unwrap();
        fs::hard_link(here.join(&name).join("moved"), here.join(&name).join("twice")).unwrap();
        let expected = tree::read(&here.join(&name));
        tree::compare(&expected, &tree::read(&there.join(&name)));
        // Both change the same directories in turn.
        fs::write(there.join(&name).join("there"), "there").unwrap();
        fs::write(here.join(&name).join("here"), "here").unwrap();
        assert_eq!(fs::read_to_string(here.join(&name).join("there")).unwrap(), "there");
        assert_eq!(fs::read_to_string(there.join(&name).join("here")).unwrap(), "here");
        fs::remove_dir_all(here.join(&name)).unwrap();
        assert!(!there.join(&name).exists());
    }
}

#[test]
fn what_was_synced_outlives_a_killed_mount_and_the_rest_is_a_prefix() {
    let (mut cluster, [here, there]) = cluster();
    let top = here.join("new");
    fs::create_dir(&top).unwrap();
    // Every third one is staged.
    let content = |number| tree::bytes(number, if number % 3 == 0 { 30_000 } else { 10 });
    for number in 0..100 {
        fs::write(top.join(format!("{number:03}")), content(number)).unwrap();
    }
    File::open(&top).unwrap().sync_all().unwrap();
    for number in 100..400 {
        fs::write(top.join(format!("{number:03}")), content(number)).unwrap();
    }
    cluster.mount_process(0).kill();
    let began = Instant::now();
    let mut names: Vec<String> = fs::read_dir(there.join("new"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    println!("{} files are left, after {:.1?}", names.len(), began.elapsed());
    names.sort();
    assert!(names.len() >= 100, "synced files are lost: {}", names.len());
    let prefix: Vec<String> = (0..names.len()).map(|number| format!("{number:03}")).collect();
    assert_eq!(names, prefix);
    for (number, name) in (0..).zip(&names) {
        let found = fs::read(there.join("new").join(name)).unwrap();
        let may_be_empty = Some(name) == names.last();
        assert!(found == content(number) || (may_be_empty && found.is_empty()), "{name} differs");
    }
}

#[test]
fn a_killed_mount_loses_only_the_last_files_although_storage_is_slow() {
    let (mut cluster, [here, there]) = cluster();
    fs::create_dir(here.join("new")).unwrap();
    let slow = cluster.delay_calls(0, "pwrite64", Duration::from_millis(5));
    for number in 0..300 {
        fs::write(here.join(format!("new/{number}")), [7; 20_000]).unwrap();
    }
    cluster.mount_process(0).kill();
    drop(slow);
    let is_lost = |number: &u32| {
        !fs::read(there.join(format!("new/{number}"))).is_ok_and(|found| found == [7; 20_000])
    };
    let lost = (0..300).filter(is_lost).count();
    // Those on their way to storage, and those on their way to the log.
    assert!(lost <= 2 * STAGED_FILES_MAX, "{lost} files are lost");
}

#[test]
fn a_staged_file_is_changed_like_any_other_file() {
    type Change = fn(&File);
    let changes: [Change; 8] = [
        |file| file.set_len(100).unwrap(),
        |file| file.set_len(7_000).unwrap(),
        |file| file.set_len(500_000).unwrap(),
        |file| file.write_all_at(b"overwritten", 5).unwrap(),
        |file| file.write_all_at(b"behind a hole", 90_000).unwrap(),
        |file| file.write_all_at(&[7; 300_000], 20_000).unwrap(),
        |file| fallocate(file, FallocateFlags::ZERO_RANGE, 10, 9_000).unwrap(),
        |file| file.sync_all().unwrap(),
    ];
    let (cluster, [here, there]) = cluster();
    let tops = [here.join("new"), cluster.scratch().join("new")];
    tops.iter().for_each(|top| fs::create_dir(top).unwrap());
    // The first files make the mount ask whether the cluster has room.
    for round in 0..3 {
        for (number, change) in changes.iter().enumerate() {
            let [found, expected] = tops.each_ref().map(|top| {
                let path = top.join(format!("{round}-{number}"));
                let mut file = File::create_new(&path).unwrap();
                for part in tree::bytes(round, 20_000).chunks(3_000) {
                    file.write_all(part).unwrap();
                }
                change(&file);
                file.write_all(b"end").unwrap();
                fs::read(path).unwrap()
            });
            assert!(found == expected, "change {number}");
        }
    }
    for entry in fs::read_dir(&tops[1]).unwrap().map(Result::unwrap) {
        let found = fs::read(there.join("new").join(entry.file_name())).unwrap();
        assert!(found == fs::read(entry.path()).unwrap(), "{entry:?}");
    }
}

#[test]
fn changes_of_a_mount_that_stood_still_undo_nothing_of_others() {
    let (mut cluster, [here, there]) = cluster_with_hold_points();
    fs::create_dir(here.join("new")).unwrap();
    let (mine, yours) = (here.join("new/file"), there.join("new/file"));
    fs::write(&mine, "old").unwrap();
    File::open(here.join("new")).unwrap().sync_all().unwrap();
    stop_with_unsent(&mut cluster, 0, || fs::remove_file(&mine).unwrap());
    assert_eq!(fs::read(&yours).unwrap(), b"old");
    fs::write(&yours, "newer").unwrap();
    File::open(&yours).unwrap().sync_all().unwrap();
    // Its successor must know too that the changes of the mount do not count any more.
    let minister = cluster.minister(1);
    cluster.kill_node(minister);
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    assert_eq!(fs::read(&mine).unwrap(), b"newer");
    assert_eq!(fs::read(&yours).unwrap(), b"newer");
    let lost = File::open(here.join("new")).unwrap().sync_all().unwrap_err();
    assert_eq!(lost.raw_os_error(), Some(libc::EIO), "the removal was lost");
    cluster.start_node(minister);
}

#[test]
fn the_next_new_file_in_a_directory_reports_that_others_were_lost() {
    let (mut cluster, [here, there]) = cluster_with_hold_points();
    let new = here.join("new");
    fs::create_dir(&new).unwrap();
    File::create(new.join("synced")).unwrap().sync_all().unwrap();
    stop_with_unsent(&mut cluster, 0, || {
        (0..50).for_each(|number| drop(File::create(new.join(format!("f{number}"))).unwrap()));
    });
    // Takes the directory back, and waits until the session of the stopped mount has ended.
    assert_eq!(fs::read_dir(there.join("new")).unwrap().count(), 1);
    // Without a change of one of its names, the mount could still send the rest.
    fs::create_dir(there.join("new/f0")).unwrap();
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    assert_eq!(File::create(new.join("next")).unwrap_err().raw_os_error(), Some(libc::EIO));
    File::create(new.join("next")).expect("it is reported once");
}

#[test]
fn an_unrelated_name_displaces_no_file_of_a_mount_that_stood_still() {
    let (mut cluster, [here, there]) = cluster_with_hold_points();
    fs::create_dir(here.join("new")).unwrap();
    let names = || (0..50).map(|number| format!("new/f{number}"));
    stop_with_unsent(&mut cluster, 0, || {
        names().for_each(|name| fs::write(here.join(&name), &name).unwrap());
    });
    fs::create_dir(there.join("new/foreign")).unwrap();
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    File::open(&here).unwrap().sync_all().unwrap();
    names().for_each(|name| assert_eq!(fs::read_to_string(there.join(&name)).unwrap(), name));
}

/// Makes each change in a directory wait for the log.
pub fn set_dirsync(directory: &Path) {
    setxattr(directory, "user.ministry.dirsync", b"1", XattrFlags::empty()).unwrap();
}

/// Returns how many changes of a kind have waited for the log of the first minister.
fn waited(cluster: &Cluster, operation: &str) -> f64 {
    let (_, page) = get(&cluster.ports().metrics(cluster.minister(1)), "/metrics");
    let name = format!("ministry_minister_change_seconds_count{{operation=\"{operation}\"");
    sum(&page, &name)
}

#[test]
fn a_tree_of_another_mount_is_removed_without_a_commit_for_each_name() {
    let (cluster, [here, there]) = cluster();
    let old = there.join("old");
    for number in 0..600 {
        let directory = old.join(format!("d{}", number / 100));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(format!("f{number}")), number.to_string()).unwrap();
    }
    fs::hard_link(old.join("d5/f500"), there.join("kept")).unwrap();
    let open = File::open(old.join("d3/f300")).unwrap();
    // The first mount has everything cached.
    tree::compare(&tree::read(&here.join("old")), &tree::read(&old));
    fs::remove_dir_all(here.join("old")).unwrap();
    assert_eq!(open.metadata().unwrap().nlink(), 0);
    assert_eq!(fs::metadata(there.join("kept")).unwrap().nlink(), 1);
    assert!(!old.exists());
    assert_eq!(std::io::read_to_string(open).unwrap(), "300");
    let waited = waited(&cluster, "unlink");
    assert!((1.0..300.0).contains(&waited), "{waited} of 600 removals have waited");
}

#[test]
fn a_new_minister_knows_the_existing_files_that_a_mount_has() {
    let (mut cluster, [here, there]) = cluster();
    fs::create_dir(there.join("old")).unwrap();
    let names = ["a", "b", "c"];
    names.iter().for_each(|name| fs::write(there.join("old").join(name), name).unwrap());
    let open = names.map(|name| File::open(there.join("old").join(name)).unwrap());
    // A series of changes, so that the mount requests the directory.
    (0..20).for_each(|number| drop(File::create(here.join(format!("old/n{number}"))).unwrap()));
    for name in names {
        fs::rename(here.join("old").join(name), here.join(format!("old/{name}2"))).unwrap();
    }
    File::open(here.join("old")).unwrap().sync_all().unwrap();
    let minister = cluster.minister(1);
    cluster.kill_node(minister);
    // Waits for the new minister.
    File::create(there.join("other")).unwrap();
    for (name, open) in names.iter().zip(&open) {
        fs::remove_file(here.join(format!("old/{name}2"))).unwrap();
        assert_eq!(open.metadata().unwrap().nlink(), 0, "{name}");
    }
    assert_eq!(waited(&cluster, "unlink"), 0.0, "the mount has kept the directory and the files");
    cluster.start_node(minister);
}

#[test]
fn no_name_in_a_dirsync_directory_is_lost_with_a_killed_mount() {
    let (mut cluster, [here, there]) = cluster();
    fs::create_dir(here.join("safe")).unwrap();
    set_dirsync(&here.join("safe"));
    fs::create_dir(here.join("safe/below")).unwrap();
    for number in 0..100 {
        File::create(here.join(format!("safe/below/{number}"))).unwrap();
    }
    cluster.mount_process(0).kill();
    assert_eq!(fs::read_dir(there.join("safe/below")).unwrap().count(), 100);
    assert!(waited(&cluster, "create") >= 100.0);
}
