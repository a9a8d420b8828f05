//! Trees that change their ministry, or are removed at once: what programs hold of them survives.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, tree, wait};
use serde_json::Value;

use crate::{MINUTE, errno, file_handles, healthy, text};

fn run(folder: &Path, script: &str) -> String {
    Program::script(script).dir(folder).ok()
}

fn content(file: &File) -> Vec<u8> {
    let mut content = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut content, 0).unwrap();
    content
}

fn owner(cluster: &Cluster, path: &str) -> Value {
    cluster.json(&["where", "--fs-path", path])["ministry"]["ministry"].clone()
}

/// Returns the sum of a field over all ministries.
fn total(cluster: &Cluster, field: &str) -> Option<u64> {
    let status = cluster.json(&["status"]);
    status["ministries"].as_array().unwrap().iter().map(|one| one[field].as_u64()).sum()
}

#[test]
fn open_files_numbers_handles_and_listings_survive_a_split_a_move_and_a_merge() {
    let mut cluster = Cluster::with_two_mounts();
    let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join("tree"));
    // With long names, the listing takes many calls.
    run(
        cluster.mount(0),
        "mkdir -p other tree/many; cd tree/many; seq -f %0200g 1500 | xargs touch",
    );
    let data = tree::bytes(1, 300_000);
    let files = ["kept", "removed-0", "removed-1", "removed-2"].map(|name| {
        fs::write(here.join(name), &data).unwrap();
        File::options().read(true).write(true).open(there.join(name)).unwrap()
    });
    let inodes = files.each_ref().map(|file| file.metadata().unwrap().ino());
    let attributes = r"find kept many -printf '%p %i %n %s %T@ %C@\n'";
    let before = run(&here, attributes);
    let handle = file_handles::handle(&here.join("kept")).unwrap();
    let mut listing = fs::read_dir(there.join("many")).unwrap().map(|one| one.unwrap().file_name());
    let mut listed = Vec::new();

    cluster.add_ministries(&["other"]);
    let steps: [(&[&str], u64); 3] = [
        (&["split", text(&here)], 3),
        (&["move", text(&here), "--to", "2"], 2),
        (&["merge", "2"], 1),
    ];
    for (step, (words, target)) in steps.into_iter().enumerate() {
        fs::remove_file(here.join(format!("removed-{step}"))).unwrap();
        listed.extend(listing.by_ref().take(200));
        assert!(cluster.migrate(words) > 1_500);
        assert_eq!(owner(&cluster, "/tree/kept"), target);
        assert_eq!(run(&here, attributes), before);
        let opened = file_handles::open(&File::open(&here).unwrap(), &handle, libc::O_RDONLY);
        assert!(content(&opened.unwrap()) == data);
    }
    cluster.migrate(&["merge", "3", "--into", "1"]);
    assert_eq!(cluster.ministries(), [1]);
    listed.extend(listing);
    listed.sort();
    assert!(
        listed == Vec::from_iter((1..=1_500).map(|name| OsString::from(format!("{name:0200}"))))
    );

    // Sleep: a few keep-alives, after which a minister purges the files that no session has claimed.
    std::thread::sleep(Duration::from_secs(4));
    for file in files {
        file.write_all_at(b"more", data.len() as u64).and_then(|()| file.sync_all()).unwrap();
        assert!(content(&file) == [&data[..], b"more"].concat());
    }
    inodes[1..].iter().for_each(|inode| cluster.wait_until_purged(*inode, MINUTE));
    healthy(&mut cluster);
}

#[test]
fn a_locked_file_stays_behind_with_its_lock_and_follows_when_it_is_free() {
    let cluster = Cluster::with_two_mounts();
    run(cluster.mount(0), "mkdir tree; touch tree/{first,second,free}");
    let open = |mount, name| File::open(cluster.mount(mount).join("tree").join(name)).unwrap();
    let is_locked = |name| matches!(open(1, name).try_lock(), Err(TryLockError::WouldBlock));
    let owners =
        || ["first", "second", "free"].map(|name| owner(&cluster, &format!("/tree/{name}")));
    let (first, second) = (open(0, "first"), open(0, "second"));

    first.lock().unwrap();
    let split = cluster.json(&["ministry", "split", "--fs-path", "/tree", "--wait"]);
    assert_eq!(split["stayed"]["paths"], serde_json::json!(["/tree/first"]), "{split}");
    assert_eq!(owners(), [1, 2, 2]);
    assert!(is_locked("first"));

    second.lock().unwrap();
    let waiter = open(1, "second");
    let waiting = std::thread::spawn(move || waiter.lock());
    let merge = cluster.ctl(&["ministry", "merge", "2", "--wait"]).fails();
    assert!(merge.to_string().contains("/tree/second"), "{merge}");
    assert_eq!(owners(), [1, 2, 1]);
    assert!(is_locked("first") && is_locked("second") && !waiting.is_finished());

    drop(second);
    waiting.join().unwrap().unwrap();
    cluster.migrate(&["merge", "2"]);
    assert!(cluster.ministries() == [1] && is_locked("first") && !is_locked("second"));
}

#[test]
fn nodes_that_are_killed_in_a_split_give_back_every_file_and_finish_it() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let top = cluster.mount(0).to_owned();
    tree::make(&top.join("tree"), 200, 7);
    run(&top, "ln tree/d0/e0/file-3.txt outside; find . -type f,d -exec sync {} +");
    let expected = tree::read(&top);
    cluster.ctl(&["ministry", "split", "--fs-path", "/tree", "--batch-inodes", "1"]).ok();
    let migration = |cluster: &Cluster| cluster.json(&["status"])["migrations"][0].clone();
    wait::until_true(MINUTE, "a part has moved", || {
        migration(&cluster)["moved_inodes"].as_u64().expect("it runs") >= 10
    });
    cluster.kill_all(false);
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        let target = cluster.scratch().join(format!("{one}-{other}"));
        let rescue = cluster.ministryd(&["rescue", "--to", text(&target), "--from"]);
        rescue.args([cluster.data(one), cluster.data(other)]).ok();
        tree::compare(&expected, &tree::read(&target));
    }
    cluster.start_all();
    wait::until_true(2 * MINUTE, "the split ends", || migration(&cluster).is_null());
    tree::compare(&expected, &tree::read(&top));
    wait::until_true(MINUTE, "each inode has one ministry", || {
        let ministries = &cluster.json(&["status"])["ministries"];
        ministries[0]["inodes"] == 1 && ministries[1]["inodes"] == expected.len() - 1
    });
}

#[test]
fn rm_frees_a_tree_of_three_ministries_although_all_nodes_are_killed() {
    let mut cluster = Cluster::with_two_mounts();
    let [top, there] = [0, 1].map(|mount| cluster.mount(mount).to_owned());
    cluster.add_ministries(&["tree/one", "tree/one/two"]);
    for place in ["tree", "tree/one", "tree/one/two"] {
        tree::make(&top.join(place), size("MINISTRY_FILES", 100, 5_000) as usize, 3);
    }
    let data = tree::bytes(1, 300_000);
    ["linked", "open"]
        .iter()
        .for_each(|name| fs::write(top.join("tree/one").join(name), &data).unwrap());
    run(&top, "ln tree/one/linked .; mv tree/d0/e0/* tree/one/two; sync linked tree/one/open");
    let open = File::open(there.join("tree/one/open")).unwrap();

    cluster.ctl(&["rm", text(&top.join("tree"))]).ok();
    assert_eq!(errno(there.join("tree").metadata()), libc::ENOENT);
    cluster.kill_all(false);
    assert!(cluster.objects().len() > 6, "the removal was over before the kill");
    cluster.start_all();
    wait::until_true(5 * MINUTE, "only two files have data", || cluster.objects().len() <= 6);
    assert!(content(&open) == data && fs::read(there.join("linked")).unwrap() == data);
    drop(open);
    wait::until_true(MINUTE, "only the root and the linked file are left", || {
        total(&cluster, "inodes") == Some(2) && cluster.objects().len() == 3
    });
    assert_eq!(run(&there, "stat -c '%n %h' . *"), ". 2\nlinked 1\n");
    for ministry in ["3", "2"] {
        cluster.migrate(&["merge", ministry]);
    }
    assert_eq!((cluster.ministries(), total(&cluster, "detached_directories")), (vec![1], Some(0)));
    healthy(&mut cluster);
}

#[test]
fn a_drained_node_and_limits_that_contradict_each_other_are_refused() {
    let cluster = Cluster::start();
    run(cluster.mount(0), "mkdir tree");
    cluster.ctl(&["node", "drain", cluster.id(4)]).ok();
    let nodes = [2, 3, 4].map(|node| cluster.id(node)).join(",");
    let limits = || cluster.json(&["balance"]).get("limits").cloned().expect("the limits");
    let before = limits();
    for (line, cause) in [
        (format!("ministry split --fs-path /tree --nodes {nodes}").as_str(), "drain"),
        ("balance set rest=5m merge-below=90", "must be below overloaded"),
        ("balance set rest=9d", "must not be shorter than rest"),
    ] {
        let refused = cluster.ctl(&[]).args(line.split(' ')).fails();
        assert!(refused.err.contains(cause), "{refused}");
        assert_eq!((cluster.ministries(), limits()), (vec![1], before.clone()), "{line}");
    }
    cluster.ctl(&["balance", "set", "rest=5m"]).ok();
    assert_ne!(limits(), before);
}

#[test]
fn a_spread_directory_deals_old_and_new_trees_out_until_that_is_ended() {
    let cluster = Cluster::light(1);
    let spread = |words: &[&str]| cluster.ctl(&["ministry", "spread", "--fs-path"]).args(words);
    run(cluster.mount(0), "mkdir -p home/{0..5}; for n in {0..5}; do echo $n >home/$n/file; done");
    for (words, cause) in [
        (&["/home", "--off"][..], "is not spread"),
        (&["/home", "--ministries", "1"], "2..=64"),
        (&["/home/0/file"], "directory"),
    ] {
        let ended = spread(words).fails();
        assert!(ended.to_string().contains(cause), "{ended}");
    }
    let until_dealt = |homes: std::ops::Range<u32>| {
        wait::until_true(MINUTE, "each ministry has a home", || {
            let owners = Vec::from_iter(
                homes.clone().map(|it| owner(&cluster, &format!("/home/{it}/file"))),
            );
            (1..=3).all(|ministry| owners.contains(&ministry.into()))
        });
    };
    spread(&["/home"]).ok();
    until_dealt(0..6);
    run(cluster.mount(0), "mkdir home/{6..11}; for n in {6..11}; do echo $n >home/$n/file; done");
    until_dealt(6..12);
    run(cluster.mount(0), "cat home/{0..11}/file | cmp - <(seq 0 11)");
    spread(&["/home"]).ok();
    assert_eq!(cluster.json(&["balance"])["spread"][0]["ministries"], serde_json::json!([1, 2, 3]));
    spread(&["/home", "--off"]).ok();
    assert_eq!(cluster.json(&["balance"])["spread"], serde_json::json!([]));
}
