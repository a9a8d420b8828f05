//! Locks across two mounts: `flock`, `fcntl` and locks of open files, by real processes.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use ministry_tests::stalls::Stalls;
use ministry_tests::{Cluster, Program, wait};

use crate::budgets::sum;
use crate::operator::get;
use crate::{MINUTE, healthy, text};

/// How long a test watches for an answer that must not come.
const WAITS: Duration = Duration::from_millis(700);

/// A program that reads commands and prints their results.
const LOCKER: &str = r#"
import errno, fcntl, os, signal, struct, sys, time
MODES = {"sh": fcntl.F_RDLCK, "ex": fcntl.F_WRLCK, "un": fcntl.F_UNLCK}
NAMES = {mode: name for name, mode in MODES.items()}
FLOCK = {"sh": fcntl.LOCK_SH, "ex": fcntl.LOCK_EX, "un": fcntl.LOCK_UN}
OFD = {"ofd": True, "posix": False}
files = {}

class Interrupted(Exception):
    pass

def alarm(number, frame):
    raise Interrupted()

signal.signal(signal.SIGALRM, alarm)
# Shells ignore SIGINT in background jobs, and their children inherit this.
signal.signal(signal.SIGINT, signal.default_int_handler)

def flock64(mode, first, length):
    return struct.pack("hhqqi0q", MODES[mode], os.SEEK_SET, int(first), int(length), 0)

def command(ofd, waits):
    if ofd:
        return 38 if waits else 37
    return fcntl.F_SETLKW if waits else fcntl.F_SETLK

def do(word, *words):
    if word == "open":
        files[words[0]] = os.open(words[1], os.O_RDWR)
    elif word == "dup":
        files[words[1]] = os.dup(files[words[0]])
    elif word == "close":
        os.close(files.pop(words[0]))
    elif word == "flock":
        flags = FLOCK[words[1]] | (0 if "wait" in words else fcntl.LOCK_NB)
        fcntl.flock(files[words[0]], flags)
    elif word in OFD:
        record = flock64(*words[1:4])
        fcntl.fcntl(files[words[0]], command(OFD[word], "wait" in words), record)
    elif word == "get":
        found = fcntl.fcntl(files[words[0]], fcntl.F_GETLK, flock64(*words[1:4]))
        mode, _, first, length, pid = struct.unpack("hhqqi0q", found)
        name = NAMES[mode]
        return "free" if name == "un" else f"{name} {first} {length} {pid}"
    elif word == "repeat":
        while True:
            do(*words)
            do(*words[:2], "un", *words[3:])
            # Sleep: leaves the cores to others.
            time.sleep(0.01)
    elif word == "write":
        os.pwrite(files[words[0]], b"x", 0)
    else:
        raise ValueError(word)
    return "ok"

for line in sys.stdin:
    try:
        answer = do(*line.split())
    except Interrupted:
        answer = "interrupted"
    except OSError as error:
        # Two names of one error number.
        answer = "EDEADLK" if error.errno == errno.EDEADLK else errno.errorcode[error.errno]
    print(answer, flush=True)
"#;

/// Waits until the minister has so many waiting requests for locks of `/file`.
pub fn await_waiters(cluster: &Cluster, count: usize) {
    wait::until_true(MINUTE, &format!("{count} requests wait for a lock"), || {
        let found = cluster.json(&["leases", "--fs-path", "/file"]);
        let locks = found["locks"].as_array().unwrap().iter();
        locks.filter(|lock| lock["waiting"] == true).count() == count
    });
}

/// A process that takes locks.
struct Locker {
    child: Child,
    words: ChildStdin,
    answers: Receiver<String>,
}

impl Locker {
    /// Starts the process with the file open as `f`.
    fn start(file: &Path) -> Locker {
        let mut child = Command::new("python3")
            .args(["-c", LOCKER])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3 is there");
        let (words, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (send, answers) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if send.send(line).is_err() {
                    return;
                }
            }
        });
        let mut locker = Locker { child, words, answers };
        locker.does(&format!("open f {}", text(file)), "ok");
        locker
    }

    fn says(&mut self, words: &str) {
        writeln!(self.words, "{words}").unwrap();
    }

    /// Returns the answer to the last command.
    #[track_caller]
    fn answers(&self) -> String {
        self.answers.recv_timeout(MINUTE).expect("an answer in time")
    }

    /// Sends a command and requires this answer.
    #[track_caller]
    fn does(&mut self, words: &str, answer: &str) {
        self.says(words);
        assert_eq!(self.answers(), answer, "{words}");
    }

    /// Sends a command and requires that it blocks, as the last of so many `waiters`.
    #[track_caller]
    fn waits(&mut self, cluster: &Cluster, waiters: usize, words: &str) {
        await_waiters(cluster, waiters - 1);
        self.says(words);
        await_waiters(cluster, waiters);
        self.still_waits();
    }

    #[track_caller]
    fn still_waits(&self) {
        assert_eq!(self.answers.recv_timeout(WAITS), Err(RecvTimeoutError::Timeout));
    }

    fn signal(&self, signal: &str) {
        Program::new("kill").args([signal, &self.child.id().to_string()]).ok();
    }

    /// Sends a signal and waits until the process has exited.
    fn ends_by(&mut self, signal: &str) {
        self.signal(signal);
        let what = format!("{signal} ends the process");
        wait::until(MINUTE, &what, || self.child.try_wait().unwrap());
    }
}

impl Drop for Locker {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts two mounts with a file and one process on each.
fn two() -> (Cluster, Locker, Locker) {
    let cluster = Cluster::with_two_mounts();
    std::fs::write(cluster.mount(0).join("file"), "content").unwrap();
    let [here, there] = [0, 1].map(|mount| Locker::start(&cluster.mount(mount).join("file")));
    (cluster, here, there)
}

#[test]
fn flock_holds_over_both_mounts_until_the_last_descriptor_is_closed() {
    let (mut cluster, mut here, mut there) = two();
    here.does("flock f sh", "ok");
    there.does("flock f sh", "ok");
    there.does("flock f ex", "EAGAIN");
    here.does("flock f un", "ok");
    there.does("flock f ex", "ok");
    here.does("flock f sh", "EAGAIN");
    there.does("flock f sh", "ok");
    here.does("flock f sh", "ok");
    there.does("flock f un", "ok");
    here.does("flock f ex", "ok");
    // A second descriptor of the same open file is the same holder.
    here.does("dup f g", "ok");
    here.does("close f", "ok");
    there.does("flock f ex", "EAGAIN");
    there.waits(&cluster, 1, "flock f ex wait");
    here.does("close g", "ok");
    assert_eq!(there.answers(), "ok");
    // Another open file in the same process is another holder.
    let file = cluster.mount(1).join("file");
    there.does(&format!("open h {}", text(&file)), "ok");
    there.does("flock h sh", "EAGAIN");
    // `flock` and `fcntl` locks are independent.
    let mut third = Locker::start(&cluster.mount(0).join("file"));
    third.does("posix f ex 0 0", "ok");
    third.does("flock f ex", "EAGAIN");
    healthy(&mut cluster);
}

#[test]
fn ranges_of_fcntl_are_split_and_joined_and_go_with_the_first_close() {
    let (mut cluster, mut here, mut there) = two();
    here.does("posix f ex 0 100", "ok");
    here.does("posix f sh 40 20", "ok");
    let pid = here.child.id();
    there.does("get f ex 0 0", "ex 0 40 0");
    there.does("get f ex 40 0", "sh 40 20 0");
    there.does("get f sh 40 20", "free");
    there.does("get f sh 40 0", "ex 60 40 0");
    let mut neighbour = Locker::start(&cluster.mount(0).join("file"));
    neighbour.does("get f ex 0 0", &format!("ex 0 40 {pid}"));
    there.does("posix f sh 50 5", "ok");
    there.does("posix f ex 100 0", "ok");
    here.does("posix f sh 99 2", "EAGAIN");
    here.does("posix f un 10 80", "ok");
    there.does("get f sh 0 50", "ex 0 10 0");
    there.does("get f sh 10 90", "ex 90 10 0");
    here.does("posix f ex 10 10", "ok");
    there.does("get f sh 0 50", "ex 0 20 0");
    // Closing any descriptor of the file releases all locks of the process.
    let file = cluster.mount(0).join("file");
    here.does(&format!("open g {}", text(&file)), "ok");
    here.does("close g", "ok");
    there.does("posix f ex 0 0", "ok");
    healthy(&mut cluster);
}

#[test]
fn locks_of_open_files_stay_until_that_open_file_is_closed() {
    let (mut cluster, mut here, mut there) = two();
    let file = cluster.mount(0).join("file");
    here.does("ofd f ex 0 10", "ok");
    here.does(&format!("open g {}", text(&file)), "ok");
    here.does("ofd g sh 0 1", "EAGAIN");
    here.does("close g", "ok");
    there.does("posix f ex 0 1", "EAGAIN");
    there.waits(&cluster, 1, "ofd f sh 9 1 wait");
    here.does("close f", "ok");
    assert_eq!(there.answers(), "ok");
    healthy(&mut cluster);
}

#[test]
fn locks_go_with_their_process_and_with_their_mount() {
    let (mut cluster, mut here, mut there) = two();
    here.does("flock f ex", "ok");
    here.does("posix f ex 0 0", "ok");
    there.waits(&cluster, 1, "flock f ex wait");
    here.ends_by("-KILL");
    assert_eq!(there.answers(), "ok");
    there.does("posix f ex 0 0", "ok");
    // The exit of a process releases its locks at once.
    let mut here = Locker::start(&cluster.mount(0).join("file"));
    here.waits(&cluster, 1, "flock f sh wait");
    there.ends_by("-KILL");
    assert_eq!(here.answers(), "ok");
    let mut there = Locker::start(&cluster.mount(1).join("file"));
    there.does("posix f ex 0 0", "ok");
    here.waits(&cluster, 1, "posix f ex 0 0 wait");
    // The session of a killed mount expires after five seconds.
    let (stalls, killed) = (Stalls::watch(), Instant::now());
    cluster.mount_process(1).kill();
    assert_eq!(here.answers(), "ok");
    let freed = killed.elapsed();
    println!("freed after {freed:?}");
    let stalled = stalls.total();
    assert!(freed + stalled > Duration::from_secs(3), "{freed:?}");
    assert!(freed < Duration::from_secs(9) + stalled, "{freed:?}");
}

#[test]
fn who_waits_for_longer_comes_first() {
    let (mut cluster, mut here, mut there) = two();
    let mut third = Locker::start(&cluster.mount(0).join("file"));
    here.does("posix f sh 0 10", "ok");
    there.waits(&cluster, 1, "posix f ex 0 10 wait");
    // This request is compatible with the first lock, but then the second process would have to
    // wait for it too. (A request that does not wait is granted if no holder conflicts, because it
    // does not delay others for long.)
    third.does("posix f sh 0 10", "ok");
    third.does("posix f un 0 0", "ok");
    third.says("posix f sh 0 10 wait");
    await_waiters(&cluster, 2);
    here.does("posix f un 0 0", "ok");
    assert_eq!(there.answers(), "ok");
    third.still_waits();
    there.does("posix f un 0 0", "ok");
    assert_eq!(third.answers(), "ok");
    // No process waits forever only for its turn, because the holder may be waiting for it.
    there.waits(&cluster, 1, "posix f ex 0 10 wait");
    here.says("posix f sh 0 10 wait");
    assert_eq!(here.answers(), "ok");
    there.still_waits();
    healthy(&mut cluster);
}

#[test]
fn a_deadlock_over_two_mounts_is_found_for_fcntl_alone() {
    let (mut cluster, mut here, mut there) = two();
    here.does("posix f ex 0 1", "ok");
    there.does("posix f ex 1 1", "ok");
    here.waits(&cluster, 1, "posix f ex 1 1 wait");
    there.does("posix f ex 0 1 wait", "EDEADLK");
    there.does("posix f un 1 1", "ok");
    assert_eq!(here.answers(), "ok");
    here.does("posix f un 0 0", "ok");
    // Locks of open files wait, as on a local file system.
    here.does("ofd f ex 0 1", "ok");
    there.does("ofd f ex 1 1", "ok");
    here.waits(&cluster, 1, "ofd f ex 1 1 wait");
    there.waits(&cluster, 2, "ofd f ex 0 1 wait");
    here.signal("-ALRM");
    assert_eq!(here.answers(), "interrupted");
    here.does("ofd f un 0 0", "ok");
    assert_eq!(there.answers(), "ok");
    healthy(&mut cluster);
}

#[test]
fn signals_end_a_wait_and_leave_no_lock_behind() {
    let (mut cluster, mut here, mut there) = two();
    for lock in ["flock f ex wait", "posix f ex 0 0 wait", "ofd f ex 0 0 wait"] {
        let again = lock.replace(" wait", "");
        here.does(lock, "ok");
        // Each wait must end while this lock is still held.
        there.waits(&cluster, 1, lock);
        there.signal("-ALRM");
        assert_eq!(there.answers(), "interrupted");
        there.does(&again, "EAGAIN");
        // Ctrl-C and the signal that cannot be caught.
        for signal in ["-INT", "-KILL"] {
            let mut third = Locker::start(&cluster.mount(1).join("file"));
            third.waits(&cluster, 1, lock);
            third.ends_by(signal);
        }
        here.does(&again.replace("ex", "un"), "ok");
        there.does(&again, "ok");
        there.does(&again.replace("ex", "un"), "ok");
    }
    healthy(&mut cluster);
}

#[test]
fn locks_and_waits_outlive_their_minister() {
    let (mut cluster, mut here, mut there) = two();
    here.does("posix f ex 0 10", "ok");
    here.does("flock f ex", "ok");
    there.waits(&cluster, 1, "posix f ex 5 10 wait");
    let minister = cluster.minister(1);
    cluster.kill_node(minister);
    there.still_waits();
    let mut third = Locker::start(&cluster.mount(1).join("file"));
    third.does("flock f sh", "EAGAIN");
    third.waits(&cluster, 2, "flock f sh wait");
    here.does("posix f un 0 0", "ok");
    assert_eq!(there.answers(), "ok");
    cluster.start_node(minister);
    cluster.wait_until_serving();
    let minister = cluster.minister(1);
    cluster.kill_node(minister);
    here.does("flock f un", "ok");
    assert_eq!(third.answers(), "ok");
    cluster.start_node(minister);
    cluster.wait_until_serving();
    healthy(&mut cluster);
}

#[test]
fn shells_on_both_mounts_count_without_losing_one() {
    let mut cluster = Cluster::light(2);
    std::fs::write(cluster.mount(0).join("count"), "0\n").unwrap();
    std::fs::write(cluster.mount(0).join("lock"), "").unwrap();
    let count = r#"for i in $(seq 15); do
        flock lock sh -c 'read n < count; echo $((n + 1)) > count'
    done"#;
    let (here, there) = (cluster.mount(0), cluster.mount(1));
    std::thread::scope(|scope| {
        for mount in [here, there, here, there] {
            scope.spawn(move || Program::script(count).dir(mount).within(3 * MINUTE).ok());
        }
    });
    assert_eq!(std::fs::read_to_string(there.join("count")).unwrap(), "60\n");
    // Other uses of util-linux `flock`.
    let mut holder = Locker::start(&here.join("lock"));
    holder.does("flock f ex", "ok");
    let script = |text: &str| Program::script(text).dir(there).within(MINUTE).ok();
    assert_eq!(script("flock -n lock true || echo $?"), "1\n");
    assert_eq!(script("flock -w 1 lock true || echo $?"), "1\n");
    assert_eq!(script("flock -s -n lock true || echo $?"), "1\n");
    holder.does("close f", "ok");
    assert_eq!(script("flock -n lock echo free"), "free\n");
    healthy(&mut cluster);
}

#[test]
fn locks_that_a_mount_has_granted_itself_hold_for_others_and_outlive_the_minister() {
    let (mut cluster, mut here, mut there) = two();
    let file = cluster.mount(0).join("file");
    // It takes and releases a lock all the time, so that its mount keeps the lease.
    let mut busy = Locker::start(&file);
    busy.says("repeat posix f ex 100 1");
    let is_leased = |cluster: &Cluster| {
        let who = cluster.json(&["leases", "--fs-path", "/file"]);
        who["locks"]
            .as_array()
            .is_some_and(|locks| locks.iter().any(|lock| lock["kind"] == "lease"))
    };
    let leased = |cluster: &Cluster| wait::until_true(MINUTE, "a lease", || is_leased(cluster));
    leased(&cluster);
    here.does("posix f ex 0 10", "ok");
    there.does("get f sh 0 50", "ex 0 10 0");
    leased(&cluster);
    here.does("posix f un 0 5", "ok");
    here.does("flock f sh", "ok");
    let minister = cluster.minister(1);
    cluster.kill_node(minister);
    there.does("flock f ex", "EAGAIN");
    there.does("posix f ex 5 1", "EAGAIN");
    there.does("posix f ex 0 5", "ok");
    there.does("posix f un 0 0", "ok");
    cluster.start_node(minister);
    leased(&cluster);
    cluster.mount_process(0).kill();
    there.does("posix f ex 0 0 wait", "ok");
}

/// Returns the numbers of logged lock requests and of lock tests at the minister, during `work`.
fn lock_messages(cluster: &Cluster, work: impl FnOnce()) -> (f64, f64) {
    let address = cluster.ports().metrics(cluster.minister(1));
    let count = || {
        let (_, page) = get(&address, "/metrics");
        (
            sum(&page, "ministry_minister_change_seconds_count{operation=\"lock\"}"),
            sum(&page, "ministry_minister_query_seconds_count{query=\"test_lock\"}"),
        )
    };
    let before = count();
    work();
    let after = count();
    (after.0 - before.0, after.1 - before.1)
}

#[test]
fn a_refusal_costs_one_test_and_is_retried_only_after_a_close() {
    let (cluster, mut here, mut there) = two();
    // Sleep: a new minister expects closes of all files for this time, and does not report its end.
    std::thread::sleep(ministry_types::locks::CLOSING_FOR);
    let requests = ["flock f ex", "ofd f ex 0 1", "posix f ex 1 1"];
    for request in requests {
        here.does(request, "ok");
        let polls = || (0..10).for_each(|_| there.does(request, "EAGAIN"));
        assert_eq!(lock_messages(&cluster, polls), (1.0, 10.0), "{request}");
    }
    let after_a_close = lock_messages(&cluster, || {
        here.does("dup f g", "ok");
        here.does("close g", "ok");
        there.does(requests[0], "EAGAIN");
    });
    assert_eq!(after_a_close, (0.0, 4.0));
    here.does("flock f un", "ok");
    there.does(requests[0], "ok");
}
