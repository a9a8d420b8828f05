//! A mount is killed or paused, alone or together with nodes. Its locks and open files are
//! released, acknowledged and visible writes are kept, and the other mounts continue.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::Plan;
use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, tree};
use rustix::fs::{FlockOperation, flock};

use crate::{GOING_ON, REST, Seed, appointments};

/// Longer than a session exists without its client.
const BEYOND_SESSION: Duration = Duration::from_secs(7);
/// Timeout for the removal of data that only a killed mount had open.
const FREED_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn files_that_a_dead_mount_held_open_are_freed_and_the_other_mount_goes_on() {
    let seed = Seed::of("files_that_a_dead_mount_held_open_are_freed_and_the_other_mount_goes_on");
    let mut cluster = Cluster::with(Plan { mounts: 2, ..Plan::default() }.with_short_grace());
    let mut load = Load::new(
        seed.number,
        &[(Kind::Small, "small"), (Kind::Large, "large"), (Kind::Rename, "rename")],
    );
    load.prepare(cluster.mount(0));
    let content = tree::bytes(seed.number, 200_000);
    std::fs::write(cluster.mount(0).join("held"), &content).unwrap();
    let held = std::fs::File::open(cluster.mount(1).join("held")).unwrap();
    let inode = held.metadata().unwrap().ino();

    let running = load.start(cluster.mount(0));
    running.slow_down(REST);
    std::fs::remove_file(cluster.mount(0).join("held")).unwrap();
    // Sleep: longer than a session lasts without keep-alives. The holder sends them, so the file must continue to exist.
    std::thread::sleep(BEYOND_SESSION);
    let mut read = vec![0; content.len()];
    held.read_exact_at(&mut read, 0).expect("a file that is open reads");
    assert!(read == content, "an unlinked file changed while it was open");
    assert!(!cluster.objects_of(inode).is_empty());

    let killed = Instant::now();
    cluster.mount_process(1).kill();
    cluster.wait_until_purged(inode, FREED_WITHIN);
    println!("freed {:.2?} after the death of the mount", killed.elapsed());
    held.read_exact_at(&mut read[..1], 0).expect_err("the mount is gone");

    running.wait_until_all_go_on(GOING_ON);
    load = running.stop();
    println!("{}", load.summary());
    println!("appointments: {:#?}", appointments(&cluster));
    let third = cluster.add_mount();
    load.verify(cluster.mount(third));
    load.verify(cluster.mount(0));
}

/// Opens a file whose writes must be durable when they return.
fn synchronous(path: &Path, flag: i32) -> File {
    OpenOptions::new().append(true).create(true).custom_flags(flag).open(path).unwrap()
}

#[test]
fn what_a_synchronous_write_returned_outlives_the_death_of_everything_in_the_same_moment() {
    let mut cluster = Cluster::start();
    let mut wanted: Vec<(&str, Vec<u8>)> = Vec::new();
    for (round, flag) in [libc::O_DSYNC, libc::O_SYNC, libc::O_DSYNC].into_iter().enumerate() {
        // Inline, in chunks, and growing from the one to the other.
        for (name, bytes) in [("small", 700), ("large", 50_000), ("growing", 3_000)] {
            let record = vec![b'a' + round as u8; bytes];
            let mut file = synchronous(&cluster.mount(0).join(name), flag);
            file.write_all(&record).unwrap();
            match wanted.iter_mut().find(|(known, _)| *known == name) {
                Some((_, content)) => content.extend(record),
                None => wanted.push((name, record)),
            }
        }
        // Before the minister logs changes that no caller waits for.
        cluster.kill_all(true);
        cluster.start_all();
        cluster.add_mount();
        for (name, content) in &wanted {
            let found = std::fs::read(cluster.mount(0).join(name)).unwrap();
            assert!(found == *content, "round {round}: {name} has {} bytes", found.len());
        }
    }
}

#[test]
fn what_one_mount_has_seen_of_another_outlives_that_one_and_the_minister() {
    let mut cluster = Cluster::with_two_mounts();
    let mut writer = 0;
    // Inline, and in chunks, where the reader first recalls the last writes.
    for (round, part_bytes) in [10, 10_000, 10].into_iter().enumerate() {
        let (name, content) = (format!("seen-{round}"), tree::bytes(round as u64, 10 * part_bytes));
        let minister = cluster.minister(1);
        let mut file = File::create_new(cluster.mount(writer).join(&name)).unwrap();
        content.chunks(part_bytes).for_each(|part| file.write_all(part).unwrap());
        let is_seen = |top: &Path| std::fs::read(top.join(&name)).unwrap() == content;
        assert!(is_seen(cluster.mount(1)), "mounts are coherent");
        // Before the minister logs changes that no caller waits for.
        cluster.pause_node(minister);
        cluster.mount_process(writer).kill();
        cluster.kill_node(minister);
        assert!(is_seen(cluster.mount(1)), "round {round}");
        cluster.start_node(minister);
        cluster.wait_until_serving();
        writer = cluster.add_mount();
        assert!(is_seen(cluster.mount(writer)), "round {round}: only the reader's cache had it");
    }
}

#[test]
fn a_mount_that_stood_still_does_not_write_over_the_next_holder_of_its_lock() {
    let mut cluster = Cluster::with_two_mounts();
    let open = |cluster: &Cluster, mount: usize| {
        let path = cluster.mount(mount).join("locked");
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap()
    };
    let first = open(&cluster, 0);
    first.write_all_at(&[1; 100_000], 0).unwrap();
    flock(&first, FlockOperation::LockExclusive).unwrap();
    let stopped = Instant::now();
    cluster.mount_process(0).process().signal(libc::SIGSTOP);

    let second = open(&cluster, 1);
    flock(&second, FlockOperation::LockExclusive).unwrap();
    println!("the lock was free after {:.2?}", stopped.elapsed());
    second.write_all_at(&[2; 100_000], 0).unwrap();
    // Sleep: the mount must find by its own clock that its session is over.
    std::thread::sleep(BEYOND_SESSION.saturating_sub(stopped.elapsed()));

    cluster.mount_process(0).process().signal(libc::SIGCONT);
    let refused = first.write_at(&[7; 100_000], 0).expect_err("its lock is another's");
    assert_eq!(refused.raw_os_error(), Some(libc::EIO));
    let refused = first.read_at(&mut [0; 10], 0).expect_err("its lock is another's");
    assert_eq!(refused.raw_os_error(), Some(libc::EIO));
    for mount in [1, 0] {
        let content = std::fs::read(cluster.mount(mount).join("locked")).unwrap();
        assert!(
            content == [2; 100_000],
            "mount {mount} shows what nobody with the lock has written"
        );
    }
}
