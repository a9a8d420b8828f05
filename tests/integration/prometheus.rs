//! The dashboards and alerts, with a real Prometheus and real faults.
//!
//! Prometheus runs with the files of `deploy/prometheus`. Only their times are shorter, and some thresholds lower.

mod bad_nodes;
mod credentials;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ministry_telemetry::dashboards::{self, Dashboard};
use ministry_tests::bucket::Bucket;
use ministry_tests::cluster::binaries;
use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::process::{Process, Spawner};
use ministry_tests::sizes::is_long;
use ministry_tests::tiers;
use ministry_tests::{Cluster, Plan, Program, sandbox, tree, wait};
use serde_json::Value;

use crate::own_directories::stop_with_unsent;
use crate::{MINUTE, diverged, late_writes, overload, text, tool};

const ALERTS: &str = include_str!("../../deploy/prometheus/alerts.yml");
const RECORDS: &str = include_str!("../../deploy/prometheus/records.yml");
const DISK_BYTES: u64 = 512 << 20;

/// Thresholds that would take minutes or weeks to reach. `alerts_test.yml` checks the real ones.
const THRESHOLDS: [(&str, &str); 5] = [
    ("> 10000'", "> 50'"),
    ("> 10'", "> 1.5'"),
    ("> 30 * 86400'", "> 20'"),
    ("> 30'", "> 0'"),
    (">= 65536'", ">= 20'"),
];

struct Prometheus {
    address: String,
    fired: BTreeSet<&'static str>,
    /// When no alert was firing.
    quiet_at: Instant,
    _process: Process,
    _spawner: Spawner,
}

impl Prometheus {
    fn start(cluster: &Cluster, mount: &str) -> Prometheus {
        let (folder, address) = (cluster.scratch(), cluster.ports().spare(0));
        let settings = include_str!("../../deploy/prometheus/prometheus.yml").replace("5s", "1s");
        let targets = format!("'{mount}', '{}'", cluster.ports().spare(2));
        let mounts = format!("  - job_name: mounts\n    static_configs: [targets: [{targets}]]\n");
        fs::write(folder.join("prometheus.yml"), settings + &mounts).unwrap();
        let rules = ALERTS.lines().filter(|line| !line.trim().starts_with("for: "));
        let shorter =
            ["[5m]", "[15m]", "[1h]"].map(|range| (range, "[15s]")).into_iter().chain(THRESHOLDS);
        let rules = shorter.fold(rules.collect::<Vec<_>>().join("\n"), |rules, (real, short)| {
            rules.replace(real, short)
        });
        fs::write(folder.join("alerts.yml"), rules).unwrap();
        fs::write(folder.join("records.yml"), RECORDS).unwrap();
        cluster.ctl(&["monitoring", "targets", "--output", text(&folder.join("nodes.json"))]).ok();
        let mut command = Command::new(tool("prometheus"));
        command.current_dir(&folder).args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            "--web.listen-address",
            &address,
        ]);
        let spawner = Spawner::new();
        let process = spawner.start(command, &cluster.top().join("log/prometheus.log"));
        Prometheus {
            address,
            fired: BTreeSet::new(),
            quiet_at: Instant::now(),
            _process: process,
            _spawner: spawner,
        }
    }

    /// Returns whether a query has a result. `None`: Prometheus does not serve yet.
    fn has_data(&self, query: &str) -> Option<bool> {
        Some(!self.series(query)?.is_empty())
    }

    fn series(&self, query: &str) -> Option<Vec<Value>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (mut stream, mut answer) = (TcpStream::connect(&self.address).ok()?, String::new());
        write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n").ok()?;
        stream.read_to_string(&mut answer).ok()?;
        let answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        answer["data"]["result"].as_array().cloned()
    }

    fn wait_for(&self, query: &str) {
        wait::until_true(MINUTE, query, || self.has_data(query) == Some(true));
    }

    /// Waits until the alerts have fired. Repeats `fault` until then.
    fn fires(&mut self, names: &[&'static str], mut fault: impl FnMut()) {
        for name in names {
            wait::until_true(MINUTE, name, || {
                fault();
                let seconds = self.quiet_at.elapsed().as_secs().max(1);
                self.has_data(&format!(
                    "last_over_time(ALERTS{{alertname='Ministry{name}'}}[{seconds}s])"
                )) == Some(true)
            });
            self.fired.insert(name);
        }
    }

    fn ends(&self, name: &str) {
        self.wait_for(&format!("absent(ALERTS{{alertname='Ministry{name}'}})"));
    }

    /// Waits until no alert fires, except those that can come without a fault of the test.
    fn is_quiet(&mut self) {
        self.wait_for(
            "absent(ALERTS{alertname!~'Ministry(MemoryLow|Overloaded|SlowLog|ScrubOverdue)'})",
        );
        self.quiet_at = Instant::now();
    }
}

/// Returns the queries of the panels that need an event, or of the others.
fn queries(node: &str, need_an_event: bool) -> impl Iterator<Item = String> {
    let panels = dashboards::all().iter().flat_map(|dashboard| &dashboard.panel);
    let panels = panels.filter(move |panel| panel.empty_until.is_some() == need_an_event);
    panels.flat_map(|panel| &panel.queries).map(|(query, _)| dashboards::expression(query, node))
}

/// Returns the title of each panel in which Chromium shows neither a line nor a number.
fn empty_panels(cluster: &Cluster, dashboard: &Dashboard) -> Vec<String> {
    let flags = "--headless --no-sandbox --disable-gpu --no-first-run --no-proxy-server \
                 --disable-background-networking --disable-component-update --dump-dom";
    let url = format!("http://{}/dashboards/{}", cluster.ports().metrics(0), dashboard.id);
    let browser =
        Program::new("chromium").env("HOME", cluster.scratch()).env("TMPDIR", cluster.scratch());
    let page = browser.args(flags.split(' ')).arg(url).ok();
    let sections: Vec<&str> = page.split("<section>").skip(1).collect();
    assert!(sections.len() == dashboard.panel.len() && !page.contains("{{"), "{page}");
    let panels = dashboard.panel.iter().zip(sections);
    panels
        .filter(|(_, shown)| {
            !shown.contains(r#"class="line" d="M"#) && !shown.contains(r#"class="numbers""#)
        })
        .map(|(panel, _)| panel.title.clone())
        .collect()
}

/// Uses files on both mounts.
fn work(cluster: &Cluster) {
    for mount in [1, 0, 1] {
        let mut file = File::create(cluster.mount(mount).join("file")).unwrap();
        file.write_all(&tree::bytes(1, 100_000)).and_then(|()| file.sync_all()).unwrap();
        fs::read(cluster.mount(1 - mount).join("file")).unwrap();
        assert!((0..3).all(|_| cluster.mount(1).exists()));
    }
}

#[test]
fn panels_have_data_and_alerts_come_and_go_with_their_faults() {
    let (bucket, plan) = (Bucket::start(), Plan { nodes: 3, ..Plan::default() });
    let mut cluster =
        bucket.cluster(Plan { disk_bytes: Some(DISK_BYTES), hold_points: true, ..plan });
    let address = cluster.ports().spare(1);
    cluster.add_mount_with(&format!("metrics={address},cache=full,{HOLD_POINTS}"));
    let mut prometheus = Prometheus::start(&cluster, &address);
    the_overview_counts_changes_that_are_written_behind(&cluster, &prometheus);
    work(&cluster);
    fs::remove_file(cluster.mount(0).join("file")).unwrap();
    work(&cluster);
    let spawner = Spawner::new();
    let _mirror = start_a_mirror(&cluster, &spawner);
    prometheus.wait_for("sum(up) == 5");
    prometheus.wait_for("time() - ministry_mirror_complete_timestamp_seconds < 60");
    let node = cluster.id(0)[..8].to_owned();
    queries(&node, false).for_each(|query| prometheus.wait_for(&query));
    for record in RECORDS.lines().filter_map(|line| line.trim().strip_prefix("- record: ")) {
        // The comparison excludes NaN, which is the quantile of a histogram without events.
        wait::until_true(MINUTE, record, || {
            work(&cluster);
            prometheus.has_data(&format!("{record} >= 0")) == Some(true)
        });
    }
    each_series_has_the_labels_of_its_legend(&prometheus, &node);
    prometheus.is_quiet();
    // The real faults take minutes. `tests/run lint` tests each alert with made-up values.
    if !is_long() {
        return;
    }

    falsify_a_state(&mut cluster, &mut prometheus);
    stop_a_mount(&mut cluster, &mut prometheus);
    prometheus.fires(&["ScrubOverdue"], || {});
    damage(&cluster, &mut prometheus);
    prometheus.ends("ScrubOverdue");
    lack_memory(&cluster, &mut prometheus);
    overload::provoke(&cluster);
    prometheus.fires(&["Busy"], || {});
    prometheus.fires(&["ConnectionsRefused"], || {
        let mut stranger = TcpStream::connect(cluster.ports().node(0)).unwrap();
        stranger.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let _refusal = stranger.read(&mut [0; 64]);
    });
    cluster.ctl(&["quota", "set", "/", "--bytes", "1", "--files", "1"]).ok();
    prometheus.fires(&["QuotaAlmostFull"], || {});
    cluster.ctl(&["quota", "set", "/", "--bytes", "1T", "--files", "1G"]).ok();
    prometheus.ends("QuotaAlmostFull");
    fill_a_disk(&cluster, &mut prometheus);
    keep_too_many_snapshots(&cluster, &mut prometheus);
    slow_a_disk(&mut cluster, &mut prometheus);
    lose_a_write(&mut cluster, &mut prometheus);
    prometheus.is_quiet();
    prometheus.ends("SlowLog");
    kill_nodes(&mut cluster, &mut prometheus);
    slow_a_transaction(&mut cluster, &mut prometheus);
    slow_a_migration(&mut cluster, &mut prometheus);
    overload_without_relief(&cluster, &mut prometheus);
    spoil_a_tier(&cluster, &bucket, &mut prometheus);
    run_another_version(&mut cluster, &mut prometheus);

    cluster.start_node_with(
        0,
        &binaries().join("ministryd"),
        &["--prometheus", &prometheus.address],
    );
    cluster.wait_until_healthy();
    for dashboard in dashboards::all() {
        assert_eq!(empty_panels(&cluster, dashboard), [""; 0], "{}", dashboard.id);
    }
    queries(&node, true)
        .for_each(|query| prometheus.wait_for(&format!("last_over_time(({query})[15m:2s])")));
    prometheus.is_quiet();
    bad_nodes::provoke(&mut cluster, &mut prometheus);
    prometheus.is_quiet();
    credentials::provoke(&mut cluster, &mut prometheus);
    let all = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: Ministry"));
    let others: BTreeSet<&str> = all.filter(|name| !prometheus.fired.contains(name)).collect();
    assert_eq!(others, BTreeSet::new());
}

fn the_overview_counts_changes_that_are_written_behind(cluster: &Cluster, prometheus: &Prometheus) {
    const CREATES: usize = 300;
    let overview = dashboards::all().iter().find(|one| one.id == "overview").unwrap();
    let mut queries = overview.panel.iter().flat_map(|panel| &panel.queries);
    let (rate, _) = queries.find(|(_, legend)| legend == "changes").unwrap();
    // A rate is an estimate that depends on the times of the scrapes. Its counters are exact.
    let total = rate.replace("rate(", "(").replace("[$__rate_interval]", "");
    let own = cluster.mount(1).join("own");
    fs::create_dir(&own).unwrap();
    (0..CREATES).for_each(|name| drop(File::create(own.join(name.to_string())).unwrap()));
    File::open(&own).unwrap().sync_all().unwrap();
    prometheus.wait_for(&format!("({total}) >= {CREATES} < {}", 2 * CREATES));
}

/// A mount that is drawn among the nodes lacks the label `node`.
fn each_series_has_the_labels_of_its_legend(prometheus: &Prometheus, node: &str) {
    prometheus.wait_for("ministry_process_resident_bytes{job='mounts'}");
    let panels = dashboards::all().iter().flat_map(|dashboard| &dashboard.panel);
    for (query, legend) in panels.flat_map(|panel| &panel.queries) {
        for series in prometheus.series(&dashboards::expression(query, node)).unwrap() {
            for (label, _) in legend.split("{{").filter_map(|part| part.split_once("}}")) {
                assert!(series["metric"][label].is_string(), "{query}: no {label} in {series}");
            }
        }
    }
}

/// Between local folders, so that no fault concerns it.
fn start_a_mirror(cluster: &Cluster, spawner: &Spawner) -> Process {
    fs::create_dir(cluster.scratch().join("source")).unwrap();
    let mut command = Command::new(binaries().join("ministryctl"));
    command.args(["mirror", "source", "target", "--follow", "--metrics"]);
    command.arg(cluster.ports().spare(2)).current_dir(cluster.scratch());
    spawner.start(command, &cluster.top().join("log/mirror.log"))
}

fn falsify_a_state(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    diverged::restart_a_node_with_a_wrong_record(cluster);
    // `increase` needs a sample of the new process from before the repair.
    prometheus.wait_for("count(timestamp(ministry_minister_refills_total) > time() - 1) == 3");
    prometheus.fires(&["StateReplaced"], || drop(cluster.ctl(&["scrub"]).ok()));
}

/// The mount stands still with unsent changes until its session has ended.
fn stop_a_mount(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join("new"));
    fs::create_dir(&here).unwrap();
    File::create(here.join("synced")).unwrap().sync_all().unwrap();
    stop_with_unsent(cluster, 1, || drop(File::create(here.join("unsent")).unwrap()));
    // Otherwise the mount would apply its changes when it returns.
    fs::remove_dir_all(there).unwrap();
    cluster.mount_process(1).process().signal(libc::SIGCONT);
    let _lost = File::open(here).and_then(|directory| directory.sync_all());
    prometheus.fires(&["MountLostData"], || {});
}

/// The first damaged block of a node must be enough.
fn damage(cluster: &Cluster, prometheus: &mut Prometheus) {
    cluster.wait_until_healthy();
    let inode = fs::metadata(cluster.mount(0).join("file")).unwrap().ino();
    let replica = File::options().write(true).open(&cluster.objects_of(inode)[0]).unwrap();
    replica.write_all_at(b"damage", 5_000).unwrap();
    cluster.ctl(&["scrub", "--wait"]).ok();
    prometheus.fires(&["DamagedBlocks"], || {});
}

fn spoil_a_tier(cluster: &Cluster, bucket: &Bucket, prometheus: &mut Prometheus) {
    let directory = cluster.mount(0).join("cold");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("file"), tree::bytes(1, tiers::SEGMENT)).unwrap();
    tiers::create_cloud(cluster, bucket);
    tiers::tier(cluster, "set :/cold cloud --after 0s --wait").ok();
    bucket.set(&bucket.list("/pieces/")[0], None);
    tiers::tier(cluster, "check cloud").fails();
    let own = bucket.list("/beats/").remove(0);
    bucket.set(&format!("{}/7", own.rsplit_once('/').unwrap().0), Some(b""));
    prometheus.fires(&["ColdDataDamaged", "TierPaused"], || {});
    bucket.grant("cloud", "stranger");
    prometheus.fires(&["TierUnreachable"], || drop(tiers::status(cluster)));
    bucket.grant("cloud", "owner");
    fs::remove_file(directory.join("file")).unwrap();
    wait::until_true(MINUTE, "the tier works", || {
        tiers::status(cluster)["failures"].as_object().unwrap().is_empty()
    });
    bucket.set(&format!("{}/7", own.rsplit_once('/').unwrap().0), None);
    tiers::tier(cluster, "claim cloud").ok();
}

fn fill_a_disk(cluster: &Cluster, prometheus: &mut Prometheus) {
    let filler = tempfile::tempfile_in(cluster.data(0)).unwrap();
    let disk = rustix::fs::fstatvfs(&filler).unwrap();
    // A tenth of the disk is its reserve.
    for (percent_left, alert) in [(15, "DiskAlmostFull"), (8, "DiskFull")] {
        let bytes = disk.f_bavail * disk.f_frsize - DISK_BYTES * percent_left / 100;
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
        prometheus.fires(&[alert], || {});
    }
}

fn keep_too_many_snapshots(cluster: &Cluster, prometheus: &mut Prometheus) {
    let snapshot = |words: &str| cluster.ctl(&["snapshot"]).args(words.split(' ')).ok();
    let (path, data) = (cluster.mount(0).join("kept"), tree::bytes(1, DISK_BYTES as usize / 16));
    let file = File::create_new(&path).unwrap();
    for number in 0..128 {
        if number < 11 {
            file.write_all_at(&data, 0).unwrap();
        }
        snapshot(&format!("create :/ {number}"));
    }
    prometheus.fires(&["SnapshotsFillDisks"], || {});
    snapshot("schedule :/ --every 1m --keep 1");
    cluster.ctl(&["backup", "record", ":/", "--next-within", "1s"]).ok();
    // Sleep: a schedule is overdue when it is five minutes late.
    std::thread::sleep(5 * MINUTE);
    prometheus.fires(&["SnapshotOverdue", "BackupOverdue"], || {});
    cluster.ctl(&["backup", "forget", ":/"]).ok();
    snapshot("schedule :/ --off");
    (0..128).for_each(|number| drop(snapshot(&format!("delete :/ {number}"))));
    fs::remove_file(path).unwrap();
}

/// The president survives, and still believes that it leads.
fn kill_nodes(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let president = cluster.president();
    cluster.kill_node((president + 1) % 3);
    prometheus.fires(&["NodeDown", "ReplicasMissing"], || {});
    prometheus.fires(&["ApplyLag"], || work(cluster));
    cluster.kill_node((president + 2) % 3);
    prometheus.fires(&["NodesDown", "WithoutPresident", "WithoutMinister"], || {});
    let path = cluster.mount(1).join("waits");
    let waits = std::thread::spawn(move || fs::metadata(path).map(drop));
    prometheus.wait_for("ministry_client_retries_total");
    cluster.start_all();
    assert_eq!(crate::errno(waits.join().unwrap()), libc::ENOENT);
}

/// The kernel's figures are replaced in the mount namespace of the test, as LXCFS does for a container.
fn lack_memory(cluster: &Cluster, prometheus: &mut Prometheus) {
    let figures = cluster.scratch().join("meminfo");
    let set = |available| {
        fs::write(&figures, format!("MemTotal: 1000000 kB\nMemAvailable: {available} kB\n"))
            .unwrap()
    };
    set(10_000);
    rustix::mount::mount_bind(&figures, "/proc/meminfo").unwrap();
    prometheus.fires(&["MemoryLow"], || {});
    set(500_000);
    prometheus.ends("MemoryLow");
    sandbox::detach("/proc/meminfo".as_ref());
}

fn slow_a_disk(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let leaders = [cluster.minister(1), cluster.president()];
    let node = (0..3).find(|node| !leaders.contains(node)).unwrap();
    let slow = cluster.delay_calls(node, "fdatasync", Duration::from_secs(1));
    let name = cluster.mount(0).join("slow");
    prometheus.fires(&["SlowLog"], || File::create(&name).unwrap().sync_all().unwrap());
    drop(slow);
    cluster.wait_until_healthy();
    let hangs = cluster.delay_calls(node, "pwrite64", MINUTE);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let began = Instant::now();
        let (is_over, name) = (&is_over, &name);
        scope.spawn(move || {
            while !is_over.load(Ordering::Relaxed) && began.elapsed() < MINUTE {
                fs::write(name, [1; 10_000]).unwrap();
            }
        });
        prometheus.fires(&["WritesWait"], || {});
        is_over.store(true, Ordering::Relaxed);
        drop(hangs);
    });
}

fn slow_a_transaction(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    cluster.wait_until_healthy();
    cluster.add_ministries(&["part"]);
    let mut names = ["part", "renamed"].map(|name| cluster.mount(0).join(name));
    let _slow =
        [0, 1].map(|node| cluster.delay_calls(node, "fdatasync", Duration::from_millis(200)));
    prometheus.fires(&["TransactionStuck"], || {
        fs::rename(&names[0], &names[1]).unwrap();
        names.reverse();
    });
}

/// The two trees grow side by side, so a split needs many intervals. The removed ministry leaves no alert.
fn slow_a_migration(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    cluster.wait_until_healthy();
    let grow = "for n in $(seq 20); do mkdir -p left/$n/sub right/$n/sub; done";
    Program::script(grow).dir(cluster.mount(0)).ok();
    let slow =
        [0, 1].map(|node| cluster.delay_calls(node, "fdatasync", Duration::from_millis(200)));
    cluster.ctl(&["ministry", "split", "/left", "--batch-inodes", "1"]).ok();
    prometheus.fires(&["MigrationStuck"], || {});
    drop(slow);
    prometheus.fires(&["MapNearlyFull"], || {});
    wait::until_true(MINUTE, "the split ends", || {
        cluster.json(&["status"])["migrations"][0].is_null()
    });
    cluster.ctl(&["ministry", "merge", "/left", "--wait"]).ok();
    prometheus.wait_for("count(count by (group) (ministry_raft_term)) == 3");
    prometheus.ends("MapNearlyFull");
    prometheus.ends("WithoutMinister");
}

/// Nodes on one machine cannot relieve each other.
fn overload_without_relief(cluster: &Cluster, prometheus: &mut Prometheus) {
    let limits = ["overloaded=2", "overloaded-for=5s", "gain=1", "move-below=1", "merge-below=1"];
    cluster.ctl(&["balance", "set"]).args(limits).ok();
    prometheus.fires(&["Overloaded"], || work(cluster));
    cluster.ctl(&["balance", "set", "overloaded=99"]).ok();
    prometheus.ends("Overloaded");
}

fn lose_a_write(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    late_writes::lose_one(cluster);
    prometheus.fires(&["WritesLost"], || {});
    prometheus.wait_for("increase(ministry_minister_accession_seconds_count[1m]) > 0");
    prometheus.fires(&["ManyAppointments"], || {
        let minister = cluster.minister(1);
        cluster.pause_node(minister);
        // Sleep: this is the duration of the fault.
        std::thread::sleep(Duration::from_millis(1500));
        cluster.resume_node(minister);
        cluster.wait_until_healthy();
    });
}

/// Runs a copy of the program with another version number as node 0, and leaves that node stopped.
fn run_another_version(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let (ours, copy) = (env!("CARGO_PKG_VERSION"), cluster.scratch().join("ministryd"));
    let edit = format!("s/{}/9{}/g", ours.replace('.', "[.]"), &ours[1..]);
    fs::copy(binaries().join("ministryd"), &copy).unwrap();
    Program::new("sed").env("LC_ALL", "C").args(["-i", &edit, text(&copy)]).ok();
    cluster.stop_node(0);
    cluster.start_node_with(0, &copy, &[]);
    prometheus.fires(&["VersionsDiffer"], || {});
    cluster.stop_node(0);
}
