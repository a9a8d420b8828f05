//! Several ministries: subtrees with their own ministry, and operations between them.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::mpsc::sync_channel;

use ministry_tests::{Cluster, Program, tree, wait};

use crate::{MINUTE, errno, healthy, text};

fn with_two_subtrees() -> Cluster {
    let cluster = Cluster::with_two_mounts();
    cluster.add_ministries(&["one", "two"]);
    cluster
}

#[test]
fn a_subtree_is_governed_by_its_own_ministry_and_used_like_any_other() {
    let mut cluster = with_two_subtrees();
    cluster.wait_until_healthy();
    let told = cluster.json(&["ministries"]);
    let paths: Vec<&str> = told["ministries"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| {
            assert_eq!(one["serving"], true, "{one}");
            assert_eq!(one["clerks"].as_array().unwrap().len(), 2, "{one}");
            one["path"].as_str().unwrap()
        })
        .collect();
    assert_eq!(paths, ["/", "/one", "/two"]);
    // A tree in each subtree, written at the same time through different mounts.
    let source = cluster.scratch().join("source");
    std::fs::create_dir(&source).unwrap();
    tree::make(&source, 300, 9);
    std::thread::scope(|scope| {
        for (mount, place) in [(0, "one"), (1, "two"), (0, "three")] {
            let (source, to) = (&source, cluster.mount(mount).join(place).join("copy"));
            scope.spawn(move || {
                std::fs::create_dir_all(to.parent().unwrap()).unwrap();
                Program::new("cp").args(["-a", text(source), text(&to)]).within(5 * MINUTE).ok()
            });
        }
    });
    for place in ["one", "two", "three"] {
        tree::same(&source, &cluster.mount(0).join(place).join("copy"));
        tree::same(&source, &cluster.mount(1).join(place).join("copy"));
        // Deep paths belong to the ministry of the subtree too.
        let path = cluster.mount(0).join(place).join("copy/d0/e0/file-0.txt");
        let told = cluster.json(&["where", text(&path)]);
        let expected = if place == "three" { "/".to_owned() } else { format!("/{place}") };
        assert_eq!(told["ministry"]["path"], expected.as_str(), "{place}");
    }
    let found = Program::new("find").args([text(cluster.mount(1)), "-type", "f"]).ok();
    assert_eq!(found.lines().count(), 900);
    // Renames and links within one ministry work.
    let one = cluster.mount(1).join("one");
    std::fs::rename(one.join("copy/d0"), one.join("moved")).unwrap();
    std::fs::hard_link(one.join("moved/e0/file-0.txt"), one.join("linked")).unwrap();
    assert_eq!(std::fs::metadata(cluster.mount(0).join("one/linked")).unwrap().nlink(), 2);
    healthy(&mut cluster);
}

#[test]
fn a_moved_file_keeps_its_number_its_handles_its_lock_and_unsynced_data() {
    let mut cluster = with_two_subtrees();
    let (top, there) = (cluster.mount(0), cluster.mount(1));
    // Inline, staged, and in chunks. In a new directory, the minister may not know the file yet.
    for size in [100, 20_000, 600_000] {
        let (new, content) = (top.join(format!("one/{size}")), tree::bytes(1, 3 * size));
        fs::create_dir(&new).unwrap();
        let mut file = File::create_new(new.join("file")).unwrap();
        let inode = file.metadata().unwrap().ino();
        file.write_all(&content[..size]).unwrap();
        fs::rename(new.join("file"), top.join("file")).unwrap();
        file.lock().unwrap();
        file.write_all(&content[size..2 * size]).unwrap();
        fs::rename(there.join("file"), there.join("two/file")).unwrap();
        file.write_all(&content[2 * size..]).unwrap();
        fs::hard_link(top.join("two/file"), top.join("link")).unwrap();

        assert!(!new.join("file").exists() && !top.join("file").exists());
        let other = File::open(there.join("two/file")).unwrap();
        let found = other.metadata().unwrap();
        assert_eq!((found.ino(), found.nlink()), (inode, 2));
        assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));
        assert!(fs::read(there.join("link")).unwrap() == content, "{size}");
        file.sync_all().unwrap();

        // Neither name is in the ministry of the file.
        for name in ["two/file", "link"] {
            fs::remove_file(top.join(name)).unwrap();
        }
        drop(file);
        let mut read = vec![0; content.len()];
        other.read_exact_at(&mut read, 0).unwrap();
        assert!(read == content && other.metadata().unwrap().nlink() == 0);
        if size == 600_000 {
            assert_eq!(cluster.objects_of(inode).len(), 3);
            drop(other);
            cluster.wait_until_purged(inode, MINUTE);
        }
    }
    healthy(&mut cluster);
}

#[test]
fn renames_and_links_between_pools_answer_exdev_and_mv_copies() {
    let cluster = Cluster::start();
    let (top, content) = (cluster.mount(0), tree::bytes(1, 100_000));
    fs::create_dir(top.join("vault")).unwrap();
    cluster.ctl(&["ministry", "create", "--subtree", "/vault", "--replicas", "4", "--wait"]).ok();
    fs::write(top.join("file"), &content).unwrap();
    Program::script("touch vault/inner; mkdir folder").dir(top).ok();
    for (from, to) in [("file", "vault/file"), ("vault/inner", "inner")] {
        assert_eq!(errno(fs::rename(top.join(from), top.join(to))), libc::EXDEV, "{from}");
        assert_eq!(errno(fs::hard_link(top.join(from), top.join(to))), libc::EXDEV, "{from}");
    }
    assert_eq!(errno(fs::rename(top.join("folder"), top.join("vault/folder"))), libc::EXDEV);
    // The top directory of a pool moves within the outer pool.
    fs::rename(top.join("vault"), top.join("folder/vault")).unwrap();
    Program::script("mv file folder/vault; sync folder/vault/file").dir(top).ok();
    let moved = top.join("folder/vault/file");
    assert!(fs::read(&moved).unwrap() == content && !top.join("file").exists());
    assert_eq!(cluster.objects_of(moved.metadata().unwrap().ino()).len(), 4);
}

#[test]
fn renames_take_effect_once_although_ministers_are_killed() {
    let mut cluster = with_two_subtrees();
    let top = cluster.mount(0).to_owned();
    Program::script("touch one/file-0; mkdir one/folder-0").dir(&top).ok();
    let name = |kind: &str, step: usize| format!("{}/{kind}-{step}", ["one", "two"][step % 2]);
    // A rename that ran twice, or the one after a lost rename, would answer `ENOENT`.
    let movers = ["file", "folder"].map(|kind| {
        let (top, (progress, steps)) = (top.clone(), sync_channel(100_000));
        let mover = std::thread::spawn(move || {
            let (inode, mut step) = (top.join(name(kind, 0)).metadata().unwrap().ino(), 0);
            while progress.send(()).is_ok() {
                fs::rename(top.join(name(kind, step)), top.join(name(kind, step + 1))).unwrap();
                step += 1;
            }
            format!("{} {inode}", name(kind, step))
        });
        (steps, mover)
    });
    let go_on = || {
        for (steps, _) in &movers {
            steps.try_iter().for_each(drop);
            (0..3).for_each(|_| steps.recv_timeout(MINUTE).expect("the renames go on"));
        }
    };
    // The first has the rename mutex. The others take turns as coordinator.
    for ministry in 1..=3 {
        cluster.wait_until_healthy();
        let minister = cluster.minister(ministry);
        go_on();
        cluster.kill_node(minister);
        go_on();
        cluster.start_node(minister);
    }
    let mut expected = movers.map(|(steps, mover)| {
        drop(steps);
        mover.join().unwrap()
    });
    expected.sort();
    let list = Program::script(r"find one two -mindepth 1 -printf '%p %i\n' | sort");
    assert_eq!(Vec::from_iter(list.dir(cluster.mount(1)).ok().lines()), expected);
}

#[test]
fn the_operator_finds_moved_files_under_their_present_paths() {
    let cluster = with_two_subtrees();
    let top = cluster.mount(0);
    let moves = "touch file; mkdir -p one/a/b one/empty; mv file one/a/b; mv one/* two; mv two new; rmdir one";
    Program::script(moves).dir(top).ok();
    let path = top.join("new/a/b/file");
    for (path, owner) in path.ancestors().zip([1, 2, 2, 3]) {
        assert_eq!(cluster.json(&["where", text(path)])["ministry"]["ministry"], owner, "{path:?}");
    }
    let file = File::create(&path).unwrap();
    file.lock().unwrap();
    assert_eq!(cluster.json(&["leases", text(&path)])["locks"][0]["pid"], std::process::id());
    let busiest = wait::until(MINUTE, "top sees the writes", || {
        std::thread::scope(|scope| {
            let asking =
                scope.spawn(|| cluster.json(&["top", "--depth", "9"])["subtrees"][0].clone());
            while !asking.is_finished() {
                file.write_all_at(&[7; 100_000], 0).and_then(|()| file.sync_all()).unwrap();
            }
            asking.join().ok().filter(|row| row["written_bytes"].as_f64() > Some(0.0))
        })
    });
    assert_eq!(busiest["path"], "/new/a/b");

    // A ministry belongs to an inode, and its path is only a label.
    let again = cluster.create_ministry("/new");
    assert!(!again.status.success() && again.err.contains("already"), "{again}");
    cluster.add_ministries(&["one", "new/empty"]);
    let status = cluster.wait_until_healthy();
    let labels = status["ministries"].as_array().unwrap().iter().map(|one| &one["path"]);
    assert_eq!(Vec::from_iter(labels), ["/", "/one", "/two", "/one", "/new/empty"]);
}

#[test]
fn the_root_of_a_ministry_is_a_directory_like_any_other() {
    let mut cluster = with_two_subtrees();
    let (top, there) = (cluster.mount(0), cluster.mount(1));
    let rename = |from: &str, to: &str| fs::rename(top.join(from), top.join(to));
    Program::script("mkdir empty; touch one/f").dir(top).ok();
    let inode = there.join("one").metadata().unwrap().ino();
    assert_eq!(errno(fs::remove_dir(top.join("one"))), libc::ENOTEMPTY);
    assert_eq!(errno(rename("empty", "one")), libc::ENOTEMPTY);
    assert_eq!(errno(rename("one", "one/in")), libc::EINVAL);
    assert_eq!(errno(fs::remove_file(top.join("one"))), libc::EISDIR);
    for step in ["one", "other", "empty", "two/in", "two2", "two", "one"].windows(2) {
        rename(step[0], step[1]).unwrap();
        assert!(!there.join(step[0]).exists(), "{step:?}");
        assert_eq!(there.join(step[1]).metadata().unwrap().ino(), inode, "{step:?}");
    }
    // The attributes of the root can be changed like those of any directory.
    Program::script("chmod 700 one; chown 1000:1000 one; touch -d 2001-02-03 one").dir(top).ok();
    let is = std::fs::metadata(cluster.mount(1).join("one")).unwrap();
    assert_eq!((is.mode() & 0o7777, is.uid()), (0o700, 1000));
    let denied = Program::new("ls").arg("one").dir(top).user(1001, 1001, &[]).fails();
    assert!(denied.err.contains("Permission denied"), "{denied}");
    Program::script("touch one/mine; ls one").dir(top).user(1000, 1000, &[]).ok();
    Program::new("rm").args(["-r", "one"]).dir(top).ok();
    assert_eq!((fs::read_dir(there).unwrap().count(), there.metadata().unwrap().nlink()), (0, 2));
    healthy(&mut cluster);
}

#[test]
fn only_a_folder_gets_a_ministry_and_each_only_once() {
    let cluster = with_two_subtrees();
    let top = cluster.mount(0);
    std::fs::write(top.join("file"), "").unwrap();
    let refused = |subtree: &str, code: i32, why: &str| {
        let made = cluster.ctl(&["ministry", "create", "--subtree", subtree]).run();
        assert_eq!(made.status.code(), Some(code), "{made}");
        assert!(made.err.contains(why), "{made}");
    };
    refused("/", 2, "root");
    refused("relative", 2, "path");
    refused("/nowhere", 1, "no such file");
    refused("/file", 1, "only a directory");
    refused("/one", 1, "already");
    // A ministry inside another one.
    std::fs::create_dir(top.join("one/inner")).unwrap();
    let made = cluster.create_ministry("/one/inner");
    assert!(made.status.success(), "{made}");
    std::fs::write(top.join("one/inner/f"), "inner").unwrap();
    assert_eq!(std::fs::read(cluster.mount(1).join("one/inner/f")).unwrap(), b"inner");
    let told = cluster.json(&["where", "--fs-path", "/one/inner/f"]);
    assert_eq!(told["ministry"]["path"], "/one/inner");
    // A directory that is not empty gets no pool. Nothing changes, and the events show the reason.
    std::fs::create_dir(top.join("full")).unwrap();
    std::fs::write(top.join("full/f"), "").unwrap();
    let made = cluster
        .ctl(&["--timeout", "20s", "ministry", "create", "--subtree", "/full", "--wait"])
        .args(["--replicas", "4"])
        .run();
    assert!(!made.status.success(), "{made}");
    assert!(Path::new(&top.join("full/f")).exists());
    let events = cluster.ctl(&["--json", "events"]).ok();
    assert!(events.contains("directory not empty"), "the reason is among the events");
    assert_eq!(cluster.ministries().len(), 4);
    cluster.add_ministries(&["full"]);
    assert_eq!(cluster.json(&["where", "--fs-path", "/full/f"])["ministry"]["path"], "/full");
}

#[test]
fn ministries_come_back_with_all_they_hold_after_everything_was_stopped() {
    let mut cluster = with_two_subtrees();
    for place in ["", "one", "two"] {
        let folder = cluster.mount(0).join(place).join("kept");
        std::fs::create_dir(&folder).unwrap();
        tree::make(&folder, 60, place.len() as u64);
    }
    let read = |cluster: &Cluster| {
        ["kept", "one/kept", "two/kept"].map(|place| tree::read(&cluster.mount(1).join(place)))
    };
    let before = read(&cluster);
    for node in 0..cluster.nodes() {
        cluster.stop_node(node);
    }
    cluster.start_all();
    // The mounts continue without errors.
    let after = read(&cluster);
    for (before, after) in before.iter().zip(&after) {
        tree::compare(before, after);
    }
    std::fs::write(cluster.mount(0).join("two/new"), "new").unwrap();
    assert_eq!(std::fs::read(cluster.mount(1).join("two/new")).unwrap(), b"new");
    healthy(&mut cluster);
}

#[test]
fn create_waits_for_a_migration_and_is_no_order_of_the_president() {
    let mut cluster = Cluster::start();
    Program::script("mkdir tree other; touch tree/f; sync .").dir(cluster.mount(0)).ok();
    // Takes the mount's own directories back, so that the commands find their paths at once.
    for path in ["/other", "/tree/f"] {
        cluster.json(&["where", "--fs-path", path]);
    }
    cluster.mount(0).join("tree/f").metadata().unwrap();
    // The stopped mount holds the split up until its leases lapse.
    cluster.mount_process(0).process().signal(libc::SIGSTOP);
    let split = cluster.ctl(&["ministry", "split", "/tree", "--fs-path"]).run();
    let made = cluster.create_ministry("/other");
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    assert!(split.status.success() && made.status.success(), "{split}\n{made}");

    let count = |metric: &str, order: &str| -> f64 {
        let name = format!("ministry_president_{metric}_total{{order=\"{order}\"}}");
        (0..cluster.nodes()).map(|node| cluster.metric(node, &name)).sum()
    };
    assert!(count("orders", "appoint") >= 3.0);
    for order in ["split", "invite", "first-minister"] {
        assert!(count("orders", order) == 0.0 && count("logged_orders", order) > 0.0, "{order}");
    }
}
