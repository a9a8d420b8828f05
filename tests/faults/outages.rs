//! The network or the nodes are away for long, while the mounts live. No accepted change is lost, and a hard mount waits.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use ministry_tests::cluster::metric_at;
use ministry_tests::hold::Hold;
use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::network::{Host, METRICS_PORT};
use ministry_tests::process::Spawner;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, tree, wait};
use rand::seq::SliceRandom;
use rustix::fs::{AtFlags, FlockOperation, XattrFlags, flock};

use crate::{GOING_ON, Seed};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than a session exists without its client.
const BEYOND_SESSION: Duration = Duration::from_secs(7);
const PROGRAM_MAX: Duration = Duration::from_secs(900);
const PAGE: usize = 4096;

/// Gives a new thread its own table of descriptors. Else each child of the test would close its files too, and so wait for
/// the end of the outage.
fn hide_files_from_children() {
    // SAFETY: only the new table of this thread changes, and nothing in it has a descriptor yet.
    assert_eq!(unsafe { libc::close_range(3, u32::MAX, libc::CLOSE_RANGE_UNSHARE as i32) }, 0);
}

/// A program that repeats a step until it is stopped, and then returns the number of steps.
struct Job {
    steps: Arc<AtomicU64>,
    must_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Job {
    /// `begin` opens its files, and returns the step.
    fn start<S: FnMut(u64) -> io::Result<()>>(begin: impl FnOnce() -> S + Send + 'static) -> Job {
        let (steps, must_stop) = <(Arc<AtomicU64>, Arc<AtomicBool>)>::default();
        let (done, flag) = (Arc::clone(&steps), Arc::clone(&must_stop));
        let thread = std::thread::spawn(move || {
            hide_files_from_children();
            let mut step = begin();
            for number in (0..).take_while(|_| !flag.load(Ordering::Relaxed)) {
                step(number).unwrap_or_else(|error| panic!("step {number}: {error}"));
                done.store(number + 1, Ordering::Relaxed);
                // Sleep: this paces the load.
                sleep(Duration::from_millis(20));
            }
        });
        Job { steps, must_stop, thread }
    }

    fn steps(&self) -> u64 {
        assert!(!self.thread.is_finished(), "a program has failed");
        self.steps.load(Ordering::Relaxed)
    }

    fn wait_for_steps(&self, count: u64) {
        let goal = self.steps() + count;
        wait::until_true(GOING_ON, "a program goes on", || self.steps() >= goal);
    }

    fn stop(self) -> u64 {
        self.must_stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("no step fails");
        self.steps.load(Ordering::Relaxed)
    }
}

fn hosts() -> Cluster {
    Cluster::with(Plan { nodes: 3, mounts: 0, network: true, ..Plan::default() })
}

/// The first three nodes have the metadata, and the others the data.
fn hosts_with_separate_storage() -> Cluster {
    const METADATA: &str = "--weight=0";
    const DATA: &str = "--metadata=false";
    let flags = &[METADATA, METADATA, METADATA, DATA, DATA, DATA];
    Cluster::with(Plan { nodes: 6, mounts: 0, network: true, flags, ..Plan::default() })
}

fn cut_from_storage(cluster: &Cluster) {
    cluster.network().separate(Host::Mount(0), (3..6).map(Host::Node));
}

/// Cuts the first mount off, and waits until its session has expired. The mount stops relying on it even earlier.
fn isolate_beyond_session(cluster: &Cluster) {
    let expired = || cluster.metric_sum("ministry_minister_sessions_expired_total");
    let before = expired();
    cluster.network().isolate(Host::Mount(0));
    wait::until_true(GOING_ON, "the session expires", || expired() > before);
}

fn mount(cluster: &mut Cluster, options: &str) -> PathBuf {
    let number = cluster.add_mount_with(options);
    cluster.mount(number).to_owned()
}

fn log_of_first_mount(cluster: &mut Cluster) -> String {
    fs::read_to_string(cluster.mount_process(0).process().log()).unwrap()
}

fn line(number: u64) -> String {
    format!("this is line {number:>50}\n")
}

/// Appends lines to a log that is too large for its inode.
fn logger(path: PathBuf) -> Job {
    Job::start(move || {
        let mut log = open_log(&path);
        move |number| log.write_all(line(number).as_bytes())
    })
}

fn open_log(path: &Path) -> File {
    fs::write(path, vec![b'\n'; 2 * PAGE]).unwrap();
    OpenOptions::new().append(true).open(path).unwrap()
}

fn assert_log(path: &Path, lines: u64) {
    let (found, expected) = (fs::read_to_string(path).unwrap(), (0..lines).map(line));
    let found = Vec::from_iter(found[2 * PAGE..].split_inclusive('\n'));
    let first_wrong = expected.zip(&found).position(|(expected, found)| expected != *found);
    assert_eq!((found.len() as u64, first_wrong), (lines, None));
}

fn content(number: u64) -> Vec<u8> {
    tree::bytes(number, [100, 3_000, 30_000][number as usize % 3])
}

/// Creates small files in a new directory, without a sync.
fn creator(directory: PathBuf) -> Job {
    fs::create_dir(&directory).unwrap();
    Job::start(|| move |number| fs::write(directory.join(number.to_string()), content(number)))
}

fn assert_created(directory: &Path, files: u64) {
    let is_wrong =
        |number: &u64| fs::read(directory.join(number.to_string())).ok() != Some(content(*number));
    assert_eq!(Vec::from_iter((0..files).filter(is_wrong)), [0; 0]);
}

/// Checks that the mount reports no loss, and has had nothing to save.
fn assert_synced(cluster: &Cluster, top: &Path) {
    cluster.plain_ctl().arg("sync").arg(top).ok();
    assert!(!top.join(".ministry-unsent-0").exists());
}

#[test]
fn programs_on_a_hard_mount_outlast_an_outage_in_which_all_nodes_restart() {
    let mut cluster = hosts();
    let top = mount(&mut cluster, "hard");
    let sql = |top: &Path, text: &str| {
        Program::new("sqlite3").arg(top.join("db")).arg(text).within(PROGRAM_MAX).ok()
    };
    sql(&top, "create table rows (number, filler)");
    let here = top.clone();
    let database = Job::start(move || {
        move |number| {
            sql(&here, &format!("insert into rows values ({number}, randomblob(3000))"));
            Ok(())
        }
    });
    let here = top.join("build");
    let build = Job::start(|| {
        move |number| {
            let (folder, source) =
                (here.join(number.to_string()), format!("int main() {{ return {number} % 2; }}"));
            fs::create_dir_all(&folder)?;
            fs::write(folder.join("main.c"), source)?;
            Program::new("make").arg("main").dir(&folder).within(PROGRAM_MAX).ok();
            Ok(())
        }
    });
    let path = top.join("image");
    let machine = Job::start(|| {
        let image = File::create_new(path).unwrap();
        flock(&image, FlockOperation::LockExclusive).unwrap();
        move |number| {
            image.write_all_at(&tree::bytes(number, PAGE), number * 3 * PAGE as u64)?;
            if number % 10 == 0 { image.sync_data() } else { Ok(()) }
        }
    });
    let here = top.clone();
    let df = Job::start(|| move |_| Ok(rustix::fs::statvfs(&here).map(drop)?));
    let jobs = [database, build, machine, logger(top.join("log")), df];
    jobs.iter().for_each(|job| job.wait_for_steps(3));

    let (began, outage) = (Instant::now(), size("MINISTRY_OUTAGE_SECONDS", 75, 300));
    cluster.network().switch_off();
    // Sleep: the sessions expire meanwhile, and the test cannot ask the nodes.
    sleep(BEYOND_SESSION);
    let memory = cluster.mount_process(0).memory();
    (0..3).for_each(|node| cluster.stop_node(node));
    (0..3).for_each(|node| cluster.spawn_node(node));
    // Sleep: this is the duration of the fault.
    sleep(Duration::from_secs(outage).saturating_sub(began.elapsed()));
    println!("memory of the mount: from {memory} to {}", cluster.mount_process(0).memory());
    let (ended, steps) = (Instant::now(), jobs.each_ref().map(Job::steps));
    cluster.network().heal();
    let all_go_on = || jobs.iter().zip(steps).all(|(job, before)| job.steps() > before);
    wait::until_true(GOING_ON, "all programs go on", all_go_on);
    println!("all programs go on after {:.1?}", ended.elapsed());
    jobs.iter().for_each(|job| job.wait_for_steps(3));

    let reader = mount(&mut cluster, "cache=none");
    let second = File::open(reader.join("image")).unwrap();
    let locked = flock(&second, FlockOperation::NonBlockingLockShared);
    assert_eq!(locked, Err(rustix::io::Errno::WOULDBLOCK));
    let [rows, programs, pages, lines, _] = jobs.map(Job::stop);
    assert_synced(&cluster, &top);
    let counted = sql(&reader, "pragma integrity_check; select count(*), max(number) from rows");
    assert_eq!(counted, format!("ok\n{rows}|{}\n", rows - 1));
    for number in 0..programs {
        let ended = Program::new(reader.join(format!("build/{number}/main"))).run();
        assert_eq!(ended.status.code(), Some(number as i32 % 2));
    }
    let image = fs::read(reader.join("image")).unwrap();
    for (number, found) in (0..pages).zip(image.chunks(3 * PAGE)) {
        assert!(found[..PAGE] == tree::bytes(number, PAGE), "page {number}");
    }
    assert_eq!(image.len() as u64, (pages * 3 - 2) * PAGE as u64);
    assert_log(&reader.join("log"), lines);
    let log = log_of_first_mount(&mut cluster);
    let count = |text| log.matches(text).count();
    assert_eq!([count("the mount waits for"), count("the mount waits no more")], [1, 1], "{log}");
}

#[test]
fn a_reboot_of_the_switch_loses_no_closed_file() {
    let mut seed = Seed::of("a_reboot_of_the_switch_loses_no_closed_file");
    let mut cluster = hosts();
    let top = mount(&mut cluster, "");
    let jobs = [creator(top.join("files")), logger(top.join("log"))];
    for round in 0..size("MINISTRY_ROUNDS", 2, 20) {
        jobs.iter().for_each(|job| job.wait_for_steps(30));
        let minister = cluster.minister(1);
        let mut order = cluster.network().hosts();
        order.shuffle(&mut seed.random);
        if round == 0 {
            // A new minister begins without the mount.
            order.sort_by_key(|host| (*host == Host::Mount(0), *host == Host::Node(minister)));
        }
        cluster.network().switch_off();
        // Sleep: this is the duration of the fault.
        sleep(10 * SECOND);
        for host in order {
            // Sleep: the hosts return one after the other.
            sleep(if round == 0 { 4 * SECOND } else { seed.millis(0..6_000) });
            cluster.network().reconnect(host);
        }
    }
    jobs.iter().for_each(|job| job.wait_for_steps(3));
    let [files, lines] = jobs.map(Job::stop);
    assert_synced(&cluster, &top);
    let reader = mount(&mut cluster, "cache=none");
    assert_created(&reader.join("files"), files);
    assert_log(&reader.join("log"), lines);
}

#[test]
fn a_soft_mount_keeps_accepted_lines_beyond_the_time_limit_of_its_calls() {
    let mut cluster = hosts();
    let top = mount(&mut cluster, "soft");
    let (path, (sender, results)) = (top.join("log"), std::sync::mpsc::channel());
    let job = Job::start(move || {
        let mut log = open_log(&path);
        move |number| {
            sender.send((number, log.write_all(line(number).as_bytes()))).map_err(io::Error::other)
        }
    });
    job.wait_for_steps(20);
    (1..3).for_each(|node| cluster.pause_node(node));
    // Sleep: the outage lasts longer than the time limit of a call.
    sleep(75 * SECOND);
    (1..3).for_each(|node| cluster.resume_node(node));
    job.wait_for_steps(20);
    job.stop();
    assert_synced(&cluster, &top);

    let found = fs::read_to_string(mount(&mut cluster, "cache=none").join("log")).unwrap();
    let (mut rest, mut failures) = (&found[2 * PAGE..], Vec::new());
    for (number, result) in results.try_iter() {
        let after = rest.strip_prefix(&line(number));
        assert!(after.is_some() || result.is_err(), "line {number} is missing: {:.200?}", rest);
        failures.extend(result.err().map(|error| error.kind()));
        rest = after.unwrap_or(rest);
    }
    assert_eq!((rest, &failures[..]), ("", &[io::ErrorKind::TimedOut][..]));
}

#[test]
fn a_killed_writer_ends_during_an_outage_and_overwrites_no_later_holder_of_its_lock() {
    const WRITER: &str = "
import fcntl, os, sys
file = os.open(sys.argv[1], os.O_RDWR)
fcntl.flock(file, fcntl.LOCK_EX)
while True:
    os.pwrite(file, b'w' * 8192, 0)
    os.write(1, b'.')
";
    let mut cluster = hosts();
    let (top, other) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    let spawner = Spawner::new();
    for (name, successor) in [("here", &top), ("elsewhere", &other)] {
        fs::write(top.join(name), [0; 8192]).unwrap();
        let (mut command, output) = (Command::new("python3"), cluster.scratch().join(name));
        command.args(["-c", WRITER]).arg(top.join(name));
        let mut writer = spawner.start(command, &output);
        wait::until_true(GOING_ON, "it writes", || fs::metadata(&output).unwrap().len() > 10);
        cluster.network().isolate(Host::Mount(0));
        // Sleep: the kept data grows old, so that the writer is blocked when it is killed.
        sleep(2 * SECOND);
        let killed = Instant::now();
        writer.signal(libc::SIGKILL);
        let status = writer.wait(GOING_ON / 2).expect("the writer ends without the network");
        println!("the writer ends after {:.1?}", killed.elapsed());
        assert_eq!(status.signal(), Some(libc::SIGKILL));

        let path = successor.join(name);
        let next = std::thread::spawn(move || {
            let file = OpenOptions::new().write(true).open(path).unwrap();
            flock(&file, FlockOperation::LockExclusive).unwrap();
            file.write_all_at(&[b'n'; 8192], 0).and_then(|()| file.sync_all()).unwrap();
        });
        wait::until_true(GOING_ON, "it has the lock", || name == "here" || next.is_finished());
        cluster.network().heal();
        next.join().unwrap();
        // It fails if the mount had to save the last writes.
        cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).run();
        cluster.plain_ctl().arg("sync").arg(&top).ok();
        assert!(fs::read(other.join(name)).unwrap() == [b'n'; 8192], "{name}");
    }
}

#[test]
fn a_program_with_many_locked_files_ends_when_it_is_killed() {
    const HOLDER: &str = "
import fcntl, os, resource, signal, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
for number in range(1400):
    lock = fcntl.flock if number < 100 else fcntl.lockf
    lock(os.open(f'{sys.argv[1]}/{number}', os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
print(flush=True)
signal.pause()
";
    let mut cluster = hosts();
    let (top, spawner) = (mount(&mut cluster, "hard"), Spawner::new());
    let (mut command, output) = (Command::new("python3"), cluster.scratch().join("output"));
    command.args(["-c", HOLDER]).arg(&top);
    let mut holder = spawner.start(command, &output);
    wait::until_true(3 * GOING_ON, "it has all locks", || fs::metadata(&output).unwrap().len() > 0);
    isolate_beyond_session(&cluster);
    holder.signal(libc::SIGKILL);
    let signal = holder.wait(GOING_ON / 2).and_then(|status| status.signal());
    cluster.network().heal();
    assert_eq!(signal, Some(libc::SIGKILL));
    let last = File::options().write(true).open(mount(&mut cluster, "").join("1399")).unwrap();
    wait::until_true(GOING_ON, "its locks end", || {
        rustix::fs::fcntl_lock(&last, FlockOperation::NonBlockingLockExclusive).is_ok()
    });
}

#[test]
fn a_release_of_a_lock_whose_reply_is_lost_leaves_the_file_usable() {
    let mut cluster = hosts();
    let (top, other) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    let (network, path) = (cluster.network(), other.join("file"));
    fs::write(&path, [0; 2 * PAGE]).unwrap();
    let file = File::options().read(true).write(true).open(top.join("file")).unwrap();
    flock(&file, FlockOperation::LockExclusive).unwrap();
    let rival = File::open(&path).unwrap();
    let is_free = || flock(&rival, FlockOperation::NonBlockingLockShared).is_ok();
    // This also ends a lease, under which the mount would release the lock by itself.
    assert!(!is_free());
    network.cut((0..3).map(|node| (Host::Node(node), Host::Mount(0))));
    std::thread::scope(|scope| {
        scope.spawn(|| flock(&file, FlockOperation::Unlock).unwrap());
        wait::until_true(GOING_ON, "the lock has ended", is_free);
        // Sleep: the reply stays lost for longer than the session lasts.
        sleep(BEYOND_SESSION);
        network.heal();
    });
    file.write_all_at(b"later", 0).and_then(|()| file.sync_all()).unwrap();
    assert!(fs::read(&path).unwrap().starts_with(b"later"));
}

#[test]
fn a_killed_write_that_has_not_reached_storage_is_not_tried_again() {
    const WRITER: &str = "
import os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_SYNC)
while True:
    os.pwrite(file, b'w' * 8192, 0)
    os.write(1, b'.')
";
    let mut cluster = hosts_with_separate_storage();
    let (top, other) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    fs::write(other.join("file"), [0; 8192]).unwrap();
    let (mut command, output) = (Command::new("python3"), cluster.scratch().join("output"));
    command.args(["-c", WRITER]).arg(top.join("file"));
    let spawner = Spawner::new();
    let mut writer = spawner.start(command, &output);
    wait::until_true(GOING_ON, "it writes", || fs::metadata(&output).unwrap().len() > 10);
    cut_from_storage(&cluster);
    // Sleep: the write has made attempts to reach storage when it is killed.
    sleep(SECOND);
    writer.signal(libc::SIGKILL);
    writer.wait(GOING_ON / 2).expect("the writer ends without storage");
    let file = File::options().write(true).open(other.join("file")).unwrap();
    file.write_all_at(&[b'n'; 8192], 0).and_then(|()| file.sync_all()).unwrap();
    cluster.network().heal();
    // This waits behind the killed call.
    File::options().append(true).open(top.join("file")).unwrap().write_all(b"n").unwrap();
    assert!(fs::read(other.join("file")).unwrap() == [b'n'; 8193]);
}

#[test]
fn a_call_that_is_killed_before_it_was_sent_has_no_effect() {
    const CALLS: [&str; 4] = [
        "os.pwrite(file, b'late', 0)",
        "os.ftruncate(file, 0)",
        "os.unlink(name, dir_fd=top)",
        "fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)",
    ];
    let mut cluster = hosts();
    let (top, other) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    let (spawner, scratch) = (Spawner::new(), cluster.scratch());
    let programs = CALLS.iter().enumerate().map(|(name, call)| {
        fs::write(other.join(name.to_string()), [0; 8192]).unwrap();
        let (mut command, output) = (Command::new("python3"), scratch.join(name.to_string()));
        let text = format!(
            "import fcntl, os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
name, top = '{name}', os.open({top:?}, os.O_PATH)
file = os.open(name, os.O_RDWR, dir_fd=top)
print(flush=True)
signal.sigwait([signal.SIGUSR1])
{call}"
        );
        command.args(["-c", &text]);
        let program = spawner.start(command, &output);
        wait::until_true(GOING_ON, "it is ready", || fs::metadata(&output).unwrap().len() > 0);
        program
    });
    let mut programs = Vec::from_iter(programs);
    isolate_beyond_session(&cluster);
    programs.iter_mut().for_each(|program| program.signal(libc::SIGUSR1));
    programs.iter().for_each(|program| wait::until_a_call_waits(program.top_id()));
    for (name, (program, call)) in programs.iter_mut().zip(CALLS).enumerate() {
        program.signal(libc::SIGKILL);
        let signal = program.wait(GOING_ON / 2).and_then(|status| status.signal());
        assert_eq!(signal, Some(libc::SIGKILL), "{call}");
        let file = OpenOptions::new().write(true).open(other.join(name.to_string())).unwrap();
        file.write_all_at(&[b'n'; 8192], 0).unwrap();
    }
    cluster.network().heal();
    for (name, call) in CALLS.iter().enumerate() {
        // These wait behind the killed calls.
        let file = OpenOptions::new().write(true).open(top.join(name.to_string())).expect(call);
        rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).expect(call);
        assert!(fs::read(other.join(name.to_string())).expect(call) == [b'n'; 8192], "{call}");
    }
}

#[test]
fn a_mount_that_reaches_no_storage_keeps_no_file_from_others_for_ever() {
    let mut cluster = hosts_with_separate_storage();
    let metrics = format!("{}:{METRICS_PORT}", Host::Mount(0).address());
    let top = mount(&mut cluster, &format!("hard,metrics={metrics}"));
    let other = mount(&mut cluster, "hard,cache=none");
    let path = top.join("pages");
    let job = Job::start(move || {
        let mut file = open_log(&path);
        move |number| file.write_all(&tree::bytes(number, PAGE))
    });
    job.wait_for_steps(20);
    cut_from_storage(&cluster);
    // Sleep: the kept data grows old, so that the recall finds a blocked writer.
    sleep(SECOND);
    let read = |top: &Path| Program::new("cksum").arg(top.join("pages")).within(2 * GOING_ON).ok();
    read(&other);
    let soft = mount(&mut cluster, "soft,cache=none");
    wait::until_true(GOING_ON, "the mount has taken the file and given it up again", || {
        read(&soft);
        metric_at(&metrics, "ministry_client_sessions_lost_total") >= 2.0
    });
    cluster.network().heal();
    job.wait_for_steps(3);
    let pages = (0..job.stop()).flat_map(|number| tree::bytes(number, PAGE));
    assert_synced(&cluster, &top);
    assert!(pages.eq(fs::read(other.join("pages")).unwrap().split_off(2 * PAGE)));
}

#[test]
fn a_split_goes_around_the_files_of_a_mount_that_is_away() {
    let mut cluster = hosts();
    let (top, reader) = (mount(&mut cluster, ""), mount(&mut cluster, "cache=none"));
    fs::create_dir(reader.join("tree")).unwrap();
    tree::make(&reader.join("tree/old"), 30, 1);
    let jobs = [creator(top.join("tree/files")), logger(top.join("tree/log"))];
    jobs.iter().for_each(|job| job.wait_for_steps(30));
    isolate_beyond_session(&cluster);
    let split = cluster.ctl(&["--json", "ministry", "split", "--fs-path", "/tree", "--wait"]).run();
    let end: serde_json::Value = serde_json::from_str(&split.out).unwrap();
    assert!(end["moved_inodes"].as_u64() >= Some(30) && end["state"] == "incomplete", "{split}");
    cluster.network().heal();
    jobs.iter().for_each(|job| job.wait_for_steps(10));
    let [files, lines] = jobs.map(Job::stop);
    assert_synced(&cluster, &top);
    assert_created(&reader.join("tree/files"), files);
    assert_log(&reader.join("tree/log"), lines);
}

#[test]
fn a_change_that_conflicts_is_saved_for_its_user_and_sync_names_the_folder() {
    const USER: u32 = 1_000;
    let mut cluster = hosts();
    let (top, rival) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    fs::create_dir(rival.join("home")).unwrap();
    std::os::unix::fs::chown(rival.join("home"), Some(USER), Some(USER)).unwrap();
    let (network, signals) = (cluster.network(), cluster.scratch());
    std::os::unix::fs::chown(&signals, Some(USER), None).unwrap();
    let story = r#"
        mkdir work; cd work; for n in $(seq 30); do echo mine $n > $n; done; sync .
        touch "$SIGNALS/synced"; until test -e "$SIGNALS/cut"; do sleep 0.01; done
        echo mine 31 > 31"#;
    let writer = Program::script(story).dir(&top.join("home")).env("SIGNALS", &signals);
    std::thread::scope(|scope| {
        scope.spawn(|| writer.user(USER, USER, &[]).within(GOING_ON).ok());
        wait::until_true(GOING_ON, "it has synced", || signals.join("synced").exists());
        network.isolate(Host::Mount(0));
        fs::write(signals.join("cut"), "").unwrap();
    });
    fs::write(rival.join("home/work/31"), "theirs").unwrap();
    network.heal();
    let refusal = cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    let home = rival.join(format!("home/.ministry-unsent-{USER}"));
    let folder = fs::read_dir(&home).unwrap().next().unwrap().unwrap();
    let name = format!("/home/.ministry-unsent-{USER}/{}", folder.file_name().to_string_lossy());
    assert!(refusal.err.contains(&name), "{refusal}");
    assert!(log_of_first_mount(&mut cluster).contains(&name));
    let found = fs::metadata(&home).unwrap();
    assert_eq!((found.uid(), found.mode() & 0o777), (USER, 0o700));
    assert_eq!(fs::read_to_string(rival.join("home/work/31")).unwrap(), "theirs");
    let list = fs::read_to_string(folder.path().join("changes.txt")).unwrap();
    assert!(list.contains("/home/work/31"), "{list}");
    let copies = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
    let copies = Vec::from_iter(copies.map(|path| fs::read_to_string(path).unwrap()));
    assert!(copies.contains(&"mine 31\n".to_owned()), "{copies:?}");
}

#[test]
fn a_change_that_nobody_may_save_waits_until_its_user_has_a_directory() {
    const USER: u32 = 2_000;
    let mut cluster = hosts();
    let squashed = cluster.add_limited_mount(&["--all-squash", "2000:2000"]);
    let (top, rival) = (cluster.mount(squashed).to_owned(), mount(&mut cluster, "cache=none"));
    let give = |path: &Path, user| std::os::unix::fs::chown(path, Some(user), None).unwrap();
    fs::create_dir(rival.join("home")).unwrap();
    give(&rival.join("home"), USER);
    let (work, network) = (top.join("home/work"), cluster.network());
    fs::create_dir(&work).unwrap();
    (0..30).for_each(|number| fs::write(work.join(number.to_string()), "early").unwrap());
    File::open(&work).unwrap().sync_all().unwrap();
    network.isolate(Host::Mount(0));
    fs::write(work.join("late"), "mine").unwrap();
    fs::write(rival.join("home/work/late"), "theirs").unwrap();
    ["home", "home/work"].into_iter().for_each(|path| give(&rival.join(path), 0));
    network.heal();
    for _ in 0..2 {
        cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    }
    assert!(log_of_first_mount(&mut cluster).contains("cannot be saved yet"));
    let refusal = cluster.plain_ctl().args(["mount", "--upgrade"]).arg(&top).fails();
    assert!(refusal.err.contains("cannot save yet"), "{refusal}");

    give(&rival.join("home"), USER);
    cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).ok();
    let saved = Program::script("cat .ministry-unsent-*/*/*-late").dir(&rival.join("home")).ok();
    assert_eq!(saved, "mine");
    assert_eq!(fs::read_to_string(rival.join("home/work/late")).unwrap(), "theirs");
}

/// Mounts the first mount, whose kept data the test can hold, and a rival.
fn holder_and_rival(cluster: &mut Cluster) -> (PathBuf, PathBuf) {
    (mount(cluster, &format!("hard,{HOLD_POINTS}")), mount(cluster, "cache=none"))
}

/// Lets the first mount keep 3 MiB for the start of a file, cuts it off, and kills the writer. Returns these bytes.
fn keep_in_a_cut(cluster: &Cluster, file: &Path) -> Vec<u8> {
    const WRITER: &str = "
import os, signal, sys
file, signs = os.open(sys.argv[1], os.O_RDWR), sys.argv[2]
data = open(signs + '/data', 'rb').read()
# Only frequent writes are kept. The first of them gets a flush of its own, and is too large for a small quota too.
while not os.path.exists(signs + '/held'):
    os.pwrite(file, data[:65536], 0)
assert os.pwrite(file, data, 0) == len(data)
os.mkdir(signs + '/kept')
signal.pause()
";
    // A mount keeps no data of a file that another one has just written.
    fs::write(file, vec![b'o'; 100_000]).unwrap();
    assert_synced(cluster, cluster.mount(0));
    let data = String::from_iter((0..(3 << 20) / 8).map(|number| format!("{number:>7},")));
    let (signs, spawner, mut command) =
        (cluster.scratch(), Spawner::new(), Command::new("python3"));
    fs::write(signs.join("data"), &data).unwrap();
    command.args(["-c", WRITER]).arg(file).arg(&signs);
    let mut writer = spawner.start(command, &cluster.top().join("log/writer.log"));
    // It is dropped before the writer, whose end may wait for the data.
    let mut hold = Hold::at(cluster.mount(0), "kept-data");
    hold.await_arrival();
    fs::write(signs.join("held"), "").unwrap();
    wait::until_true(GOING_ON, "the mount accepts all", || signs.join("kept").exists());
    cluster.network().isolate(Host::Mount(0));
    writer.signal(libc::SIGKILL);
    writer.wait(GOING_ON).expect("the writer ends without the network");
    data.into()
}

#[test]
fn kept_data_is_saved_if_a_rival_has_replaced_its_file_and_only_when_it_fits_whole() {
    let mut cluster = hosts();
    // A mount asks for room only if it knows of a quota, and it learns of none while it is cut off.
    cluster.ctl(&["quota", "set", "--fs-path", "/", "--bytes", "10G"]).ok();
    let (top, rival) = holder_and_rival(&mut cluster);
    let kept = keep_in_a_cut(&cluster, &top.join("text"));
    fs::write(rival.join("new"), "theirs").unwrap();
    fs::rename(rival.join("new"), rival.join("text")).unwrap();
    cluster.ctl(&["quota", "set", "--fs-path", "/", "--bytes", "32K"]).ok();
    cluster.network().heal();
    cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    assert!(!rival.join(".ministry-unsent-0").exists(), "nothing is written without room");

    cluster.ctl(&["quota", "remove", "--fs-path", "/"]).ok();
    let sync = || cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).run().status.success();
    wait::until_true(GOING_ON, "the changes are saved", sync);
    let saved = Program::script("cat .ministry-unsent-0/*/[0-9]*").dir(&rival).ok();
    assert!(saved.as_bytes() == kept, "{} of {} bytes", saved.len(), kept.len());
    wait::until_true(GOING_ON, "doctor names the machine", || {
        let check = cluster.ctl(&["doctor", "--check"]).run();
        !check.status.success() && check.out.contains(") could not apply changes")
    });
    assert_eq!(fs::read_to_string(rival.join("text")).unwrap(), "theirs");
}

#[test]
fn sync_names_the_folder_with_the_kept_data_of_a_removed_file() {
    let mut cluster = hosts();
    let (top, rival) = holder_and_rival(&mut cluster);
    keep_in_a_cut(&cluster, &top.join("text"));
    fs::remove_file(rival.join("text")).unwrap();
    // Sleep: the session expires, and the minister purges the file meanwhile if it may.
    sleep(BEYOND_SESSION);
    cluster.network().heal();
    let refusal = cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    assert!(refusal.err.contains(".ministry-unsent-0"), "{refusal}");
}

#[test]
fn kept_data_behind_what_a_full_disk_refuses_leaves_no_zeros() {
    // With less than 2 GiB of room, a mount keeps no data.
    let disk_bytes = Some(3 << 30);
    let mut cluster =
        Cluster::with(Plan { nodes: 3, mounts: 0, network: true, disk_bytes, ..Plan::default() });
    let (top, rival) = holder_and_rival(&mut cluster);
    keep_in_a_cut(&cluster, &top.join("text"));
    // Three quarters of the reserve are left, so only new blocks are refused.
    let fill = "fallocate -l $(($(df --output=avail -m . | tail -1) - 230))M ballast";
    (0..cluster.nodes()).for_each(|node| drop(Program::script(fill).dir(&cluster.data(node)).ok()));
    let is_full = |node| cluster.metric(node, "ministry_node_disk_available_bytes") == 0.0;
    wait::until_true(GOING_ON, "all disks are full", || (0..cluster.nodes()).all(is_full));
    cluster.network().heal();
    cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    let text = fs::read(rival.join("text")).unwrap();
    assert_eq!(text.iter().position(|byte| *byte == 0), None, "of {} bytes", text.len());
}

#[test]
fn root_saves_the_lines_of_a_replaced_log_for_their_user_and_the_waiting_write_fails() {
    const USER: u32 = 1_000;
    const SIZE: u64 = 600 << 20;
    const LOGGER: &str = "
import itertools, os, sys, time
log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
for number in itertools.count():
    os.write(log, b'this is line %50d\\n' % number)
    print(number, flush=True)
    # Sleep: this paces the load.
    time.sleep(0.01)
";
    let mut cluster = hosts();
    let (top, rival) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    File::create_new(rival.join("log")).unwrap().set_len(SIZE).unwrap();
    std::os::unix::fs::chown(rival.join("log"), Some(USER), None).unwrap();
    let as_user = |name: &str| Program::new(name).user(USER, USER, &[]).within(2 * GOING_ON);
    let ended = std::thread::scope(|scope| {
        let writer =
            scope.spawn(|| as_user("python3").args(["-c", LOGGER]).arg(top.join("log")).run());
        let has_lines = || fs::metadata(top.join("log")).unwrap().len() > SIZE + 50 * 64;
        wait::until_true(GOING_ON, "it writes", has_lines);
        cluster.network().isolate(Host::Mount(0));
        fs::rename(rival.join("log"), rival.join("rotated")).unwrap();
        // It has no room for the saved lines at their offsets.
        cluster.ctl(&["quota", "set", "--fs-path", "/", "--bytes", "1G"]).ok();
        cluster.network().heal();
        writer.join().unwrap()
    });
    assert!(ended.err.contains("Input/output error"), "{ended}");

    let file = File::open(rival.join("rotated")).unwrap();
    let mut applied = vec![0; (file.metadata().unwrap().len() - SIZE) as usize];
    file.read_exact_at(&mut applied, SIZE).unwrap();
    let refusal = cluster.plain_ctl().arg("sync").arg(&top).within(GOING_ON).fails();
    let home = format!(".ministry-unsent-{USER}-by-root");
    assert!(refusal.err.contains(&home), "{refusal}");
    let read = format!("cat {home}/*/*@*-rotated; if touch {home}/mine; then exit 1; fi");
    let saved = as_user("bash").args(["-ec", &read]).dir(&rival).ok();
    let lines = String::from_iter((0..ended.out.lines().count() as u64).map(line));
    // Storage may have had some of the saved lines.
    assert!(lines.as_bytes().starts_with(&applied) && lines.ends_with(&saved), "{saved}");
    assert!(applied.len() < lines.len() && lines.len() <= applied.len() + saved.len());
    let stranger = Program::new("ls").arg(rival.join(&home)).user(USER + 1, USER, &[]).fails();
    assert!(stranger.err.contains("Permission denied"), "{stranger}");
}

#[test]
fn a_file_whose_removal_is_unanswered_stays_open_although_all_nodes_restart() {
    let mut cluster = hosts();
    let (top, content) = (mount(&mut cluster, "hard"), tree::bytes(1, 90_000));
    let written = mount(&mut cluster, "cache=none").join("file");
    fs::write(&written, &content).and_then(|()| File::open(&written)?.sync_all()).unwrap();
    let (file, directory) = (File::open(top.join("file")).unwrap(), File::open(&top).unwrap());
    let is_cut = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Under a lease, the removal needs no earlier reply.
            while !is_cut.load(Ordering::Relaxed) {
                rustix::fs::statat(&directory, "file", AtFlags::empty()).unwrap();
                // Sleep: this paces the load.
                sleep(Duration::from_millis(10));
            }
            rustix::fs::unlinkat(&directory, "file", AtFlags::empty()).unwrap();
        });
        // Sleep: longer than the pause after which the mount gets a lease on a file that another one has written.
        sleep(2 * SECOND);
        cluster.network().cut((0..3).map(|node| (Host::Node(node), Host::Mount(0))));
        is_cut.store(true, Ordering::Relaxed);
        // Sleep: the minister gets the removal meanwhile, if the lease lasted. The file must stay open in both cases.
        sleep(SECOND);
        (0..3).for_each(|node| cluster.stop_node(node));
        cluster.start_all();
        // Sleep: the new minister stops waiting for the mount, and then purges what it may.
        sleep(2 * BEYOND_SESSION);
        cluster.network().heal();
    });
    let mut found = Vec::new();
    io::Read::read_to_end(&mut &file, &mut found).unwrap();
    assert!(found == content);
}

#[test]
fn a_large_new_file_is_written_through_a_cut() {
    let mut cluster = hosts();
    let (top, reader) = (mount(&mut cluster, "hard"), mount(&mut cluster, "cache=none"));
    let part = |number| tree::bytes(number, 100_000);
    // In each round, a report may or may not be unsent at the cut.
    for round in 0..size("MINISTRY_ROUNDS", 3, 12) {
        let directory = top.join(round.to_string());
        let copy = Job::start(move || {
            fs::create_dir(&directory).unwrap();
            let mut file = File::create_new(directory.join("copy")).unwrap();
            move |number| file.write_all(&part(number))
        });
        copy.wait_for_steps(20);
        isolate_beyond_session(&cluster);
        cluster.network().heal();
        copy.wait_for_steps(3);
        let expected = Vec::from_iter((0..copy.stop()).map(part)).concat();
        assert_synced(&cluster, &top);
        assert!(fs::read(reader.join(format!("{round}/copy"))).unwrap() == expected);
    }
}

#[test]
fn a_mount_takes_none_of_its_own_changes_for_a_conflict() {
    let mut cluster = hosts();
    let top = mount(&mut cluster, "hard");
    type Change = fn(&Path, &Path) -> io::Result<()>;
    let changes: [(&str, Change); 5] = [
        ("renamed", |log, other| fs::rename(log, other)),
        ("replaced", |log, other| fs::write(other, "").and_then(|()| fs::rename(other, log))),
        ("linked", |log, other| fs::hard_link(log, other)),
        ("removed", |log, _| fs::remove_file(log)),
        ("marked", |log, _| Ok(rustix::fs::setxattr(log, "user.a", b"1", XattrFlags::empty())?)),
    ];
    let all = Barrier::new(changes.len() + 1);
    let write_log = |name: &str, change: Change| {
        hide_files_from_children();
        let path = top.join(name);
        let (mut log, reader) = (open_log(&path), File::open(&path).unwrap());
        for number in 0..100 {
            log.write_all(line(number).as_bytes()).unwrap();
            // Sleep: this paces the load.
            sleep(Duration::from_millis(10));
        }
        change(&path, &path.with_extension("other")).unwrap();
        log.metadata().unwrap();
        // The link is cut between these two, while the mount would still keep the next line.
        all.wait();
        all.wait();
        log.write_all(line(100).as_bytes()).and_then(|()| log.sync_all()).expect(name);
        let expected = "\n".repeat(2 * PAGE) + &String::from_iter((0..=100).map(line));
        assert!(io::read_to_string(reader).unwrap() == expected, "{name}");
    };
    std::thread::scope(|scope| {
        for (name, change) in changes {
            scope.spawn(move || write_log(name, change));
        }
        all.wait();
        cluster.network().isolate(Host::Mount(0));
        all.wait();
        // Sleep: this is the duration of the fault.
        sleep(BEYOND_SESSION);
        cluster.network().heal();
    });
}
