//! Kills all processes at random moments, repeatedly, mostly with a loss of power of all disks. The
//! cluster must recover each time.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ministry_tests::load::{Kind, Load};
use ministry_tests::loop_disk::LoopDisk;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, tree, wait};
use ministry_types::limits::STAGED_FILE_BYTES_MAX;
use rand::RngExt;

use crate::Seed;

/// Share of rounds in which everything is killed again during the recovery.
const KILLED_TWICE: f64 = 0.25;

/// Kills everything. With `power_too`, the disks then lose what was not synced.
fn kill(cluster: &mut Cluster, power_too: bool) {
    cluster.kill_all(true);
    if !power_too || cluster.disks().is_empty() {
        return;
    }
    let unsynced = cluster.data(0).join("unsynced");
    std::fs::write(&unsynced, "lost").unwrap();
    cluster.disks().iter().for_each(LoopDisk::fail);
    cluster.disks().iter().for_each(LoopDisk::recover);
    assert_ne!(
        std::fs::read(&unsynced).unwrap_or_default(),
        b"lost",
        "the disk has kept everything"
    );
    // Its name may have survived.
    let _ = std::fs::remove_file(unsynced);
}

/// Runs the load until a random moment, kills everything and starts it again.
fn round(cluster: &mut Cluster, load: Load, seed: &mut Seed, power_too: bool) -> Load {
    let running = load.start(cluster.mount(0));
    wait::until_true(Duration::from_secs(60), "the load has begun", || {
        running.done().iter().sum::<u64>() >= 20
    });
    // Sleep: this chooses the moment of the fault.
    std::thread::sleep(seed.millis(50..1_500));
    running.falling();
    kill(cluster, power_too);
    let load = running.stop();
    if seed.random.random_bool(KILLED_TWICE) {
        for node in 0..cluster.nodes() {
            cluster.spawn_node(node);
        }
        // Sleep: this chooses the moment of the second kill, during the start.
        std::thread::sleep(seed.millis(0..600));
        kill(cluster, power_too);
    }
    cluster.start_all();
    cluster.add_mount();
    load
}

/// Removes everything. Only staged content that the log has given to no file may stay, because its mount could still return.
fn nothing_is_left_behind(cluster: &Cluster, folders: &[&str]) {
    let mut removed = Vec::new();
    for folder in folders.iter().map(|folder| cluster.mount(0).join(folder)) {
        let find = Program::new("find").arg(&folder).args(["-size", "+8", "-printf", "%i\\n"]);
        removed.extend(
            find.ok().lines().map(|inode| format!("{:016x}.", inode.parse::<u64>().unwrap())),
        );
        std::fs::remove_dir_all(folder).expect("a tree can be removed");
    }
    assert!(!removed.is_empty());
    let is_staged = |object: &PathBuf| {
        let name = object.file_name().unwrap().to_string_lossy();
        !removed.iter().any(|inode| name.starts_with(inode))
            && object.metadata().is_ok_and(|of| of.len() <= STAGED_FILE_BYTES_MAX as u64)
    };
    wait::until_true(Duration::from_secs(60), "the data of removed files is gone", || {
        cluster.objects().iter().all(is_staged)
    });
}

#[test]
fn everything_synced_survives_the_death_of_all_processes() {
    let mut seed = Seed::of("everything_synced_survives_the_death_of_all_processes");
    let rounds = size("MINISTRY_ROUNDS", 4, 80);
    let mut cluster =
        Cluster::with(Plan { loop_disks: true, ..Plan::default() }.with_short_grace());
    std::fs::create_dir(cluster.mount(0).join("second")).unwrap();
    let made = cluster.create_ministry("/second");
    assert!(made.status.success(), "{made}");

    let places = [
        (Kind::Small, "small"),
        (Kind::Small, "second/small"),
        (Kind::Large, "large"),
        (Kind::Overwrite, "second/overwrite"),
        (Kind::Append, "append"),
        (Kind::Rename, "rename"),
        (Kind::Rename, "second/rename"),
    ];
    let mut load = Load::new(seed.number, &places).synced();
    load.prepare(cluster.mount(0));
    let (mut interrupted, mut operations) = (0, 0);
    for number in 0..rounds {
        let began = Instant::now();
        let power_too = number % 4 != 1;
        load = round(&mut cluster, load, &mut seed, power_too);
        let (cut_off, count) = (load.interrupted(), load.count());
        interrupted += cut_off;
        operations += count;
        let back = began.elapsed();
        if power_too {
            load.verify_after_power_loss(cluster.mount(0));
        } else {
            load.verify(cluster.mount(0));
        }
        println!(
            "round {number}: {count} operations, {cut_off} interrupted, back after {back:.2?}, \
             checked after {:.2?}",
            began.elapsed()
        );
    }
    // A run proves nothing if no operation was pending when everything was killed.
    assert!(interrupted as u64 >= rounds, "only {interrupted} operations were interrupted");
    assert!(operations as u64 >= 20 * rounds, "only {operations} operations were acknowledged");
    println!("{operations} operations acknowledged, {interrupted} interrupted in {rounds} rounds");
    nothing_is_left_behind(&cluster, &places.map(|(_, folder)| folder));
    cluster.assert_all_run();
}

#[test]
fn an_unsynced_append_does_not_harm_synced_bytes_of_its_block() {
    let mut cluster = Cluster::with(Plan { nodes: 3, loop_disks: true, ..Plan::default() });
    let other = cluster.add_mount();
    let (synced, added) = ([b's'; 12_199], [b'a'; 131]);
    let mut file = std::fs::File::create(cluster.mount(0).join("file")).unwrap();
    file.write_all(&synced).and_then(|()| file.sync_all()).unwrap();
    file.write_all(&added).unwrap();
    drop(file);
    // The minister logs the size before another mount sees it.
    let size = std::fs::read(cluster.mount(other).join("file")).unwrap().len();
    kill(&mut cluster, true);
    cluster.start_all();
    cluster.add_mount();
    let found = std::fs::read(cluster.mount(0).join("file")).unwrap();
    assert_eq!(found.len(), size);
    let tail = found.strip_prefix(&synced).expect("the synced bytes are there");
    assert!(tail.iter().all(|byte| [0, b'a'].contains(byte)), "{tail:?}");
    println!(
        "{} of {} added bytes are zeros",
        tail.iter().filter(|byte| **byte == 0).count(),
        tail.len()
    );
}

#[test]
fn fsync_reports_unsynced_data_after_a_crash_of_all_nodes_and_not_after_a_restart() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let file = std::fs::File::create_new(cluster.mount(0).join("file")).unwrap();
    file.write_all_at(&[b's'; 1 << 20], 0).and_then(|()| file.sync_all()).unwrap();
    // The close of a copy of the descriptor returns when storage has the data.
    let write = || {
        file.write_all_at(&[b'a'; 4096], 0).unwrap();
        drop(file.try_clone().unwrap());
    };
    write();
    (0..3).for_each(|node| cluster.stop_node(node));
    cluster.start_all();
    file.sync_all().expect("the nodes have synced everything at their end");

    cluster.wait_until_healthy();
    write();
    cluster.kill_all(false);
    cluster.start_all();
    assert_eq!(file.sync_all().map_err(|error| error.raw_os_error()), Err(Some(libc::EIO)));
    write();
    file.sync_all().expect("a loss is reported once");
}

#[test]
fn closed_files_survive_after_a_sync_of_the_mount() {
    let mut cluster = Cluster::with(Plan { nodes: 3, loop_disks: true, ..Plan::default() });
    let refused = cluster.plain_ctl().args(["sync", "/dev/null"]).fails();
    assert!(refused.err.contains("in a Ministry mount"), "{}", refused.err);
    let root = cluster.mount(0).to_owned();
    // Many files are synced with the whole disk, few ones one by one.
    let ways = [
        (300, Program::new("sync").arg("-f").arg(root.join("0"))),
        (10, cluster.plain_ctl().arg("sync").arg(root.join("1/1"))),
        (10, Program::new("sync").arg(&root)),
    ];
    for (round, (count, sync)) in ways.into_iter().enumerate() {
        let directory = root.join(round.to_string());
        let content = |number| tree::bytes(number, if number == 0 { 400_000 } else { 20_000 });
        let files = (0..count).map(|number| (directory.join(format!("{number}")), content(number)));
        std::fs::create_dir(&directory).unwrap();
        files.clone().for_each(|(path, content)| std::fs::write(path, content).unwrap());
        sync.ok();
        cluster.mount_process(0).kill();
        kill(&mut cluster, true);
        cluster.start_all();
        cluster.add_mount();
        let lost =
            files.filter(|(path, content)| std::fs::read(path).ok().as_ref() != Some(content));
        assert_eq!(lost.count(), 0, "files lost after {}", sync.line());
    }
}
