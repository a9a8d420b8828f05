//! With `kernel_cache`, the kernel answers alone, follows other mounts, and does not hold up its own.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ministry_tests::program::Program;
use ministry_tests::sizes::{is_long, share, size};
use ministry_tests::{Cluster, Plan, wait};

use crate::MINUTE;

mod gates;

const LEVELS: [&str; 3] = ["names", "attributes", "full"];
const REQUESTS: &str = "ministry_fuse_operation_seconds_count";
const TIMEOUTS: &str = "ministry_fuse_kernel_timeouts_total";
const EXPIRIES: &str = "ministry_fuse_kernel_expiries_total";

/// A mount with kernel caches.
struct Caching {
    number: usize,
    path: PathBuf,
    metrics: String,
}

impl Caching {
    fn add(cluster: &mut Cluster, level: &str, port: usize) -> Caching {
        let metrics = cluster.ports().spare(port);
        let number = cluster.add_mount_with(&format!("kernel_cache={level},metrics={metrics}"));
        Caching { number, path: cluster.mount(number).to_owned(), metrics }
    }

    /// Returns the sum of a counter over its labels.
    fn count(&self, name: &str) -> u64 {
        let (mut stream, mut page) = (TcpStream::connect(&self.metrics).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut page).unwrap();
        let lines = page.lines().filter(|line| line.starts_with(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }
}

fn cluster() -> Cluster {
    Cluster::with(Plan { nodes: 3, mounts: 1, ..Plan::default() })
}

#[test]
fn a_repeated_stat_takes_one_request_with_names_and_none_with_attributes() {
    let mut cluster = cluster();
    fs::create_dir_all(cluster.mount(0).join("a/b/c")).unwrap();
    for (level, requests) in [("off", 4), ("names", 1), ("attributes", 0)] {
        let mount = Caching::add(&mut cluster, level, requests);
        wait::until_true(MINUTE, &format!("{level}: a stat takes {requests} requests"), || {
            let before = mount.count(REQUESTS);
            (0..10).for_each(|_| assert!(mount.path.join("a/b/c").is_dir()));
            mount.count(REQUESTS) - before == 10 * requests as u64
        });
    }
}

#[test]
fn a_kernel_that_checks_permissions_caches_private_names_and_keeps_them_private() {
    let mut cluster = cluster();
    let mount = Caching::add(&mut cluster, "attributes,permissions=kernel", 0);
    let shell = |script| Program::script(script).dir(&mount.path).ok();
    shell("mkdir -m 700 private; mkdir -m 755 open; touch {private,open}/file");
    wait::until_true(MINUTE, "a stat takes no request", || {
        let before = mount.count(REQUESTS);
        (0..10).for_each(|_| assert!(mount.path.join("private/file").is_file()));
        mount.count(REQUESTS) == before
    });
    shell(
        r#"nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
        stat private/file
        fails_with denied nobody stat private/file
        nobody stat open/file
        chmod 700 open
        fails_with denied nobody stat open/file"#,
    );
}

#[test]
fn cached_names_keep_permissions_and_nested_mounts_and_end_in_time() {
    for level in ["attributes", "full"] {
        let mut cluster = cluster();
        let [a, b] = [0, 1].map(|port| Caching::add(&mut cluster, level, port));
        let process = cluster.mount_process(a.number).process().id().to_string();
        let python = Program::python("integration/kernel_cache.py");
        python.args([&a.path, &b.path]).arg(process).within(2 * MINUTE).ok();
        assert!(a.count(EXPIRIES) > 0 && b.count(TIMEOUTS) > 0, "{level}");
    }
}

/// One directory, as the reading and the changing mount see it. Its file has the number of its changes as its size.
struct Subject {
    here: PathBuf,
    there: PathBuf,
    size: AtomicU64,
}

impl Subject {
    fn size_here(&self) -> Option<u64> {
        match fs::metadata(self.here.join("file")) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found.unwrap().size()),
        }
    }

    /// Warms the kernel, makes one change through the other mount, and checks that it shows.
    fn change(&self, round: u64, has_attributes: bool) {
        let (file, other) = (self.there.join("file"), self.there.join("other"));
        let size = self.size.load(Ordering::SeqCst) + 1;
        let resize = |path: &Path| {
            let file = File::options().create(true).append(true).open(path).unwrap();
            file.set_len(size).unwrap();
        };
        (0..3).for_each(|_| assert_eq!(self.size_here(), Some(size - 1)));
        match round % if has_attributes { 4 } else { 2 } {
            0 => {
                fs::rename(&file, &other).unwrap();
                assert_eq!(self.size_here(), None, "after the rename of {file:?}");
                return fs::rename(&other, &file).unwrap();
            }
            1 => {
                let new = self.there.with_extension("new").join("file");
                resize(&new);
                // The old file keeps a name, so that only its lookup can be at fault.
                let exchange = rustix::fs::RenameFlags::EXCHANGE;
                rustix::fs::renameat_with(rustix::fs::CWD, &new, rustix::fs::CWD, &file, exchange)
                    .unwrap();
            }
            2 => resize(&file),
            _ => File::options().append(true).open(&file).unwrap().write_all(b"x").unwrap(),
        }
        self.size.store(size, Ordering::SeqCst);
        assert_eq!(self.size_here(), Some(size), "after change {round} of {file:?}");
    }
}

/// Runs until so many changes have met running timeouts. `racers`: threads that read the files during their changes.
fn race(level: &str, changes: u64, racers: u64) {
    // A directory gets its next timeouts a second after a change.
    let (workers, each) = if changes > 1_000 { (16, 128) } else { (4, 6) };
    // Disks in memory, because each change is a commit.
    let plan = Plan { nodes: 3, mounts: 0, disk_bytes: Some(4 << 30), ..Plan::default() };
    let mut cluster = Cluster::with(plan);
    cluster.add_mount_with("cache=read,kernel_cache=off");
    let reader = Caching::add(&mut cluster, level, 0);
    let subjects = Vec::from_iter((0..workers * each).map(|number| {
        let [here, there] = [&reader.path, cluster.mount(0)].map(|at| at.join(number.to_string()));
        fs::create_dir(&there).and_then(|()| fs::create_dir(there.with_extension("new"))).unwrap();
        File::create(there.join("file")).unwrap();
        Subject { here, there, size: AtomicU64::new(0) }
    }));
    let (began, current) = (Instant::now(), AtomicU64::new(0));
    for round in 0.. {
        let next_round = Instant::now() + Duration::from_millis(1200);
        let work = |worker| {
            for number in worker * each..(worker + 1) * each {
                current.store(number, Ordering::SeqCst);
                subjects[number as usize].change(round + number, level != "names");
            }
        };
        let read = || {
            let subject = &subjects[current.load(Ordering::SeqCst) as usize];
            let least = subject.size.load(Ordering::SeqCst);
            assert!(subject.size_here().is_none_or(|size| size >= least), "{:?}", subject.here);
        };
        thread::scope(|scope| {
            let running = Vec::from_iter((0..workers).map(|one| scope.spawn(move || work(one))));
            thread::scope(|scope| {
                for _ in 0..racers {
                    scope.spawn(|| {
                        while !running.iter().all(|worker| worker.is_finished()) {
                            read();
                        }
                    });
                }
            });
        });
        let (made, met) = ((round + 1) * workers * each, reader.count(EXPIRIES));
        assert!(made < 500 + 10 * met, "{level}: only {met} of {made} changes have met a timeout");
        if met.min(made) >= changes {
            return println!("{level}: {made} changes, {met} expiries, {:.1?}", began.elapsed());
        }
        // Sleep: a changed directory gets no timeouts for a second, and the next changes must meet some.
        thread::sleep(next_round.saturating_duration_since(Instant::now()));
    }
}

#[test]
fn changes_by_another_mount_reach_warm_kernels() {
    const PIECES: u64 = 4;
    let changes = size("MINISTRY_KERNEL_CHANGES", 16, 1_000_000);
    // With attributes, concurrent readers of one file meet a race within the kernel: see docs/caching.md.
    let attribute_racers = size("MINISTRY_ATTRIBUTE_RACERS", 0, 0);
    let racers = [1, attribute_racers, attribute_racers];
    let pieces = if is_long() { PIECES } else { 1 };
    for (level, racers) in share((0..pieces).flat_map(|_| LEVELS.into_iter().zip(racers))) {
        race(level, changes / pieces, racers);
    }
}

const PROGRAMS: &str = r#"
    mkdir -p "$LOCAL"/tree/{open,private}/{a,b}
    for folder in "$LOCAL"/tree/*/*; do
        for number in $(seq "$FILES"); do echo "$number" >"$folder/$number"; done
        ln "$folder/1" "$folder/linked"
    done
    chmod -R go= "$LOCAL/tree/private"
    tar -C "$LOCAL" -c tree | tar -x
    rsync -aH "$LOCAL/tree/" copy
    rsync -aHI --delay-updates tree/ copy
    diff -r "$LOCAL/tree" copy
    mv copy/open/a/2 copy/private/
    mv copy/open/b copy/open/a/
    git() { command git -C tree -c user.name=test -c user.email=test@example.com "$@"; }
    git init -q -b first; git add .; git commit -qm first
    git checkout -qb second; git mv open moved; git commit -qm second
    git checkout -q first
    diff -r -x .git "$LOCAL/tree" tree
    if [[ -n ${MINISTRY_LONG:-} ]]; then
        cargo new -q --vcs none small
        for _ in 1 2; do
            echo >>small/src/main.rs
            CARGO_INCREMENTAL=1 cargo build -q --offline --manifest-path small/Cargo.toml --target-dir target
        done
    fi
    rm -r ./* "$LOCAL/tree"
"#;

#[test]
fn a_mount_that_works_alone_waits_for_no_timeout() {
    // A call at a gate can wait for an expiry.
    for level in &LEVELS[usize::from(!is_long())..2] {
        let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
        let mount = Caching::add(&mut cluster, level, 0);
        let script = Program::script(PROGRAMS).env("FILES", if is_long() { "100" } else { "2" });
        script.env("LOCAL", cluster.scratch()).dir(&mount.path).within(10 * MINUTE).ok();
        assert!(mount.count(TIMEOUTS) > 0 && mount.count(EXPIRIES) > 0, "{level}");
        assert_eq!(mount.count("ministry_fuse_kernel_waits_total"), 0, "{level}");
        let waits =
            [0, 1, 2].map(|node| cluster.metric(node, "ministry_minister_kernel_waits_total"));
        assert_eq!(waits, [0.0; 3], "{level}");
    }
}
