//! Links that are slow, or that lose only large packets.
//!
//! The pauses are only printed, because they depend on the machine. The simulation limits them.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::load::{Kind, Load};
use ministry_tests::network::Host;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, wait};
use rustix::fs::XattrFlags;

use crate::{GOING_ON, REST, Seed};

/// Each writer completes an operation before healing has copied so many further bytes. They take 7 s at 20 Mbit/s.
const HEALED_PER_OPERATION_MAX: u64 = 16 << 20;
/// Time limit for each MiB that a node must catch up with.
const TIME_PER_MIB: Duration = Duration::from_secs(10);
/// The queue of a slow link, unless a test is about that.
const QUEUE: Duration = Duration::from_millis(100);
/// The size of a file that is stored in its inode.
const SMALL_BYTES: u64 = 4_000;
const WRITERS: [(Kind, &str); 2] = [(Kind::Small, "small"), (Kind::Append, "append")];

fn three_hosts(mounts: usize, mtu: u32) -> Cluster {
    Cluster::with(Plan { nodes: 3, mounts, network: true, mtu, ..Plan::default() })
}

fn without_office(cluster: &Cluster) -> usize {
    let leaders = [cluster.minister(1), cluster.president()];
    (0..cluster.nodes()).rfind(|node| !leaders.contains(node)).expect("three nodes")
}

fn content(number: u64, bytes: u64) -> Vec<u8> {
    (number..number + bytes).map(|at| (at % 251) as u8).collect()
}

/// Creates a folder with so many files of one size, and waits until the cluster has them.
fn fill(folder: &Path, files: u64, bytes: u64) {
    fs::create_dir(folder).unwrap();
    for number in 0..files {
        File::create(folder.join(number.to_string()))
            .and_then(|mut file| file.write_all(&content(number, bytes)))
            .unwrap();
    }
    Program::new("sync").arg(folder).args((0..files).map(|n| folder.join(n.to_string()))).ok();
}

fn verify(folder: &Path, files: u64, bytes: u64) {
    for number in 0..files {
        let read = fs::read(folder.join(number.to_string())).unwrap();
        assert!(read == content(number, bytes), "file {number} of {folder:?}");
    }
}

fn longest(load: &Load) -> Duration {
    let operations = WRITERS.iter().flat_map(|(_, name)| load.operations(name));
    operations.map(|one| one.took()).max().unwrap_or_default()
}

/// Returns the number of orders so far whose reason has these words.
fn orders(cluster: &Cluster, words: &str) -> usize {
    let answer = cluster.json(&["events"]);
    let events = answer["events"].as_array().expect("a list").iter();
    events.filter(|event| event["reason"].as_str().is_some_and(|why| why.contains(words))).count()
}

/// Starts a node that has missed so many bytes, and waits until the cluster counts as healthy. By then, the node must have
/// received these bytes, and at most twice as many. Returns the most bytes that were seen in the queue of its link.
/// `look` gets the received bytes again and again.
fn catch_up(cluster: &mut Cluster, node: usize, missed: u64, mut look: impl FnMut(u64)) -> u64 {
    let (before, began) = (cluster.network().received(node), Instant::now());
    let mut queued = 0;
    cluster.spawn_node(node);
    wait::until_true(GOING_ON + TIME_PER_MIB * (missed >> 20) as u32, "it catches up", || {
        let received = cluster.network().received(node) - before;
        assert!(received <= 2 * missed, "it has received {received} bytes for {missed}");
        look(received);
        queued = cluster.network().queued(node).max(queued);
        cluster.json(&["status"])["healthy"] == true
    });
    let received = cluster.network().received(node) - before;
    println!(
        "{received} bytes for {missed} in {:.1?}, at most {queued} in the queue",
        began.elapsed()
    );
    assert!(received >= missed, "the cluster is healthy after {received} of {missed} bytes");
    queued
}

/// Shows that a clerk has all files, because a commit needs it.
fn rely_on(cluster: &mut Cluster, clerk: usize) {
    let minister = cluster.minister(1);
    cluster.kill_node((0..3).find(|node| ![minister, clerk].contains(node)).expect("three nodes"));
    fill(&cluster.mount(0).join("afterwards"), 1, SMALL_BYTES);
}

#[test]
fn a_clerk_catches_up_behind_five_megabits() {
    let mut cluster = three_hosts(1, 1500);
    let (clerk, files) =
        (without_office(&cluster), (size("MINISTRY_MISSED_MIB", 8, 32) << 20) / SMALL_BYTES);
    cluster.stop_node(clerk);
    fill(&cluster.mount(0).join("missed"), files, SMALL_BYTES);
    cluster.network().limit_rate(clerk, 5, QUEUE);
    catch_up(&mut cluster, clerk, files * SMALL_BYTES, drop);
    assert!(!cluster.log_of(clerk).contains("installing"), "the log had all entries");
    rely_on(&mut cluster, clerk);
}

#[test]
fn a_clerk_gets_a_snapshot_behind_five_megabits() {
    let mut cluster = three_hosts(1, 1500);
    let (clerk, files) =
        (without_office(&cluster), (size("MINISTRY_MISSED_MIB", 6, 32) << 20) / SMALL_BYTES);
    cluster.stop_node(clerk);
    let index = |cluster: &Cluster, which: &str| {
        cluster.metric(cluster.minister(1), &format!("ministry_raft_{which}_index{{group=\"1\"}}"))
    };
    let left_at = index(&cluster, "applied");
    let folder = cluster.mount(0).join("missed");
    fill(&folder, files, SMALL_BYTES);
    // More than the 64 MiB that a log keeps.
    for round in 0..1_200 {
        let value = content(round, 60_000);
        rustix::fs::setxattr(&folder, "user.churn", &value, XattrFlags::empty()).unwrap();
    }
    File::open(&folder).and_then(|folder| folder.sync_all()).unwrap();
    // A purge waits for a flush. A clerk that returns before it gets the whole log instead.
    wait::until_true(GOING_ON, "the log is purged", || index(&cluster, "purged") > left_at);
    cluster.network().limit_rate(clerk, 5, QUEUE);
    catch_up(&mut cluster, clerk, files * SMALL_BYTES, drop);
    assert_eq!(cluster.log_of(clerk).matches("installing").count(), 1);
    rely_on(&mut cluster, clerk);
}

/// Returns as [`catch_up`].
fn heal_behind_twenty_megabits(queue: Duration, mib: u64) -> u64 {
    let seed = Seed::of("slow_links::healing");
    let mut cluster = three_hosts(1, 1500);
    let (node, files) = (without_office(&cluster), size("MINISTRY_MISSED_MIB", mib, 220) / 4);
    let mut load = Load::new(seed.number, &WRITERS);
    load.prepare(cluster.mount(0));
    cluster.stop_node(node);
    fill(&cluster.mount(0).join("missed"), files, 4 << 20);
    cluster.network().limit_rate(node, 20, queue);
    let silences = orders(&cluster, "has not answered");
    let running = load.start(cluster.mount(0));
    running.slow_down(2 * REST);
    // For each writer: its operations, and the bytes that the node had received when their number last grew.
    let mut progress = [(0, 0); WRITERS.len()];
    let queued = catch_up(&mut cluster, node, files * (4 << 20), |received| {
        for ((seen, since), done) in progress.iter_mut().zip(running.done()) {
            if done > *seen {
                (*seen, *since) = (done, received);
            }
            assert!(received - *since < HEALED_PER_OPERATION_MAX, "a writer waits for the healing");
        }
    });
    load = running.stop();
    let silences = orders(&cluster, "has not answered") - silences;
    println!("longest operation {:.2?}, {silences} orders for silence", longest(&load));
    load.verify(cluster.mount(0));
    queued
}

#[test]
fn healing_yields_to_writers_behind_a_short_queue() {
    heal_behind_twenty_megabits(Duration::from_millis(50), 64);
}

#[test]
fn healing_leaves_room_for_heartbeats_in_a_long_queue() {
    let queued = heal_behind_twenty_megabits(Duration::from_millis(500), 32);
    // The president suspects a node whose replies wait for 300 ms. The looks can miss a peak, so the limit is lower.
    assert!(queued < 200 * (20_000 / 8), "{queued} bytes have waited in the queue");
}

/// The port of a node without office, of the minister and of the president in turn passes less than the hosts send.
fn lose_large_packets(of_hosts: u32, of_port: u32) {
    let seed = Seed::of("slow_links::a_node");
    let cluster = three_hosts(2, of_hosts);
    let mut load = Load::new(seed.number, &WRITERS);
    load.prepare(cluster.mount(0));
    type Victim = fn(&Cluster) -> usize;
    let victims: [(&str, Victim); 3] = [
        ("a master and slave", without_office),
        ("the minister", |cluster| cluster.minister(1)),
        ("the president", Cluster::president),
    ];
    for (what, victim) in victims {
        let node = victim(&cluster);
        let running = load.start(cluster.mount(0));
        running.slow_down(REST);
        running.wait_until_all_go_on(GOING_ON);
        cluster.network().limit_mtu(node, of_port);
        // Each master gets some of these.
        let (folder, began) = (cluster.mount(1).join(what), Instant::now());
        fill(&folder, 16, 300_000);
        println!("{what} (node {node}): 16 files take {:.2?}", began.elapsed());
        let hole = format!("node {} at {}", &cluster.id(node)[..8], Host::Node(node).address());
        wait::until_true(GOING_ON, "doctor names the node and its MTU", || {
            let said = cluster.ctl(&["doctor", "--json"]).run().out;
            said.lines().any(|line| line.contains(&hole) && line.contains("MTU"))
        });
        let groups = cluster.json(&["pgs"]);
        for group in groups["placement_groups"].as_array().expect("a list") {
            assert!(!group["in_sync"].to_string().contains(cluster.id(node)), "{group}");
        }
        // No program waits for the repair of the port.
        running.wait_until_all_go_on(GOING_ON);
        verify(&cluster.mount(0).join(what), 16, 300_000);
        cluster.network().heal();
        cluster.wait_until_healthy();
        load = running.stop();
        println!("{what}: longest operation {:.2?}", longest(&load));
        load.verify(cluster.mount(1));
    }
}

#[test]
fn a_node_whose_port_drops_jumbo_frames_loses_its_roles() {
    lose_large_packets(9000, 1500);
}

#[test]
fn a_node_whose_port_passes_only_1400_bytes_loses_its_roles() {
    lose_large_packets(1500, 1400);
}

#[test]
fn a_mount_works_behind_one_megabit() {
    let cluster = three_hosts(2, 1500);
    let (slow, fast) = (cluster.mount(0), cluster.mount(1));
    let at_once = |work: &(dyn Fn(usize) + Sync)| {
        std::thread::scope(|scope| (0..6).for_each(|number| _ = scope.spawn(move || work(number))));
    };
    at_once(&|number| fill(&fast.join(format!("theirs-{number}")), 1, 1 << 19));
    cluster.network().limit_rate(Host::Mount(0), 1, QUEUE);
    // Each journal, each write and each read takes longer than its time limit.
    let (journal, began) = (slow.join("journal"), Instant::now());
    fill(&journal, 8, 0);
    let (files, value) = (|| (0..8).map(|number| number.to_string()), content(0, 60_000));
    for file in files() {
        rustix::fs::setxattr(journal.join(file), "user.large", &value, XattrFlags::empty())
            .unwrap();
    }
    Program::new("sync").args(files()).dir(&journal).ok();
    for file in files() {
        let (path, mut read) = (fast.join("journal").join(file), vec![0; value.len()]);
        rustix::fs::getxattr(path, "user.large", &mut read[..]).unwrap();
        assert!(read == value);
    }
    println!("the journals are sent after {:.1?}", began.elapsed());
    at_once(&|number| fill(&slow.join(format!("own-{number}")), 1, 300_000));
    at_once(&|number| verify(&fast.join(format!("own-{number}")), 1, 300_000));
    println!("the files are written after {:.1?}", began.elapsed());
    let before = cluster.network().received(Host::Mount(0));
    at_once(&|number| verify(&slow.join(format!("theirs-{number}")), 1, 1 << 19));
    let received = cluster.network().received(Host::Mount(0)) - before;
    println!("{received} bytes for 3 MiB after {:.1?}", began.elapsed());
    assert!(received < 2 * (3 << 20));
}

#[test]
fn doctor_names_a_node_that_loses_packets_and_the_presidency_settles() {
    let cluster = three_hosts(0, 1_500);
    let node = without_office(&cluster);
    let finding = format!("node {} at", &cluster.id(node)[..8]);
    cluster.network().lose_packets(node, 12, || {
        wait::until_true(3 * GOING_ON, "doctor names the node", || {
            let findings = cluster.ctl(&["doctor"]).run().out;
            findings.lines().any(|line| line.contains(&finding) && line.contains("keeps falling"))
        });
    });
    let logs = String::from_iter((0..3).map(|node| cluster.log_of(node)));
    let count = |text| logs.matches(text).count();
    assert!(count("waits before it returns") > 0 && count("passes its office") <= 8, "{logs}");
}
