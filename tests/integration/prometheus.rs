//! The dashboards and alerts, with a real Prometheus and real faults.
//!
//! Prometheus runs with the files of `deploy/prometheus`. Only their times are shorter.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;
use std::time::Instant;

use ministry_tests::process::{Process, Spawner};
use ministry_tests::{Cluster, Plan, tree, wait};
use serde_json::Value;

use crate::{MINUTE, diverged, text, tool};

const ALERTS: &str = include_str!("../../deploy/prometheus/alerts.yml");
const RECORDS: &str = include_str!("../../deploy/prometheus/records.yml");
const DISK_BYTES: u64 = 512 << 20;

/// Alerts whose faults this test does not make. `alerts_test.yml` checks them with made-up values.
const NOT_PROVOKED: [&str; 9] = [
    "ApplyLag",
    "Busy",
    "ManyAppointments",
    "MemoryLow",
    "ScrubOverdue",
    "SlowLog",
    "VersionsDiffer",
    "WritesLost",
    "WritesWait",
];

/// Panels that are empty until their fault happens.
const EMPTY_WHEN_WELL: [&str; 2] = ["Rejected connections", "Repeated attempts"];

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
        let mounts = format!("  - job_name: mounts\n    static_configs: [targets: ['{mount}']]\n");
        fs::write(folder.join("prometheus.yml"), settings + &mounts).unwrap();
        let rules = ALERTS.lines().filter(|line| !line.trim().starts_with("for: "));
        let rules = ["[5m]", "[15m]", "[1h]"]
            .iter()
            .fold(rules.collect::<Vec<_>>().join("\n"), |rules, range| {
                rules.replace(range, "[15s]")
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
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (mut stream, mut answer) = (TcpStream::connect(&self.address).ok()?, String::new());
        write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n").ok()?;
        stream.read_to_string(&mut answer).ok()?;
        let answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        Some(!answer["data"]["result"].as_array()?.is_empty())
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

    /// Waits until no alert fires, except those about the machine that runs the test.
    fn is_quiet(&mut self) {
        self.wait_for("absent(ALERTS{alertname!~'Ministry(MemoryLow|SlowLog)'})");
        self.quiet_at = Instant::now();
    }
}

/// Returns the queries of all dashboards, with the titles of their panels.
fn queries() -> Vec<(String, String)> {
    let all: Value = toml::from_str(include_str!("../../deploy/grafana/dashboards.toml")).unwrap();
    let list = |value: &Value| value.as_array().unwrap().clone();
    let mut found = Vec::new();
    for panel in list(&all["dashboard"]).iter().flat_map(|dashboard| list(&dashboard["panel"])) {
        for query in list(&panel["queries"]) {
            let query = query[0].as_str().unwrap().replace("$__rate_interval", "5m");
            found.push((panel["title"].as_str().unwrap().to_owned(), query));
        }
    }
    found
}

#[test]
fn panels_have_data_and_alerts_come_and_go_with_their_faults() {
    let mut cluster =
        Cluster::with(Plan { nodes: 3, disk_bytes: Some(DISK_BYTES), ..Plan::default() });
    let address = cluster.ports().spare(1);
    cluster.add_mount_with(&format!("metrics={address},cache=full"));
    let mut prometheus = Prometheus::start(&cluster, &address);
    for mount in [1, 0, 1] {
        let mut file = File::create(cluster.mount(mount).join("file")).unwrap();
        file.write_all(&tree::bytes(1, 100_000)).and_then(|()| file.sync_all()).unwrap();
        fs::read(cluster.mount(1 - mount).join("file")).unwrap();
        assert!((0..3).all(|_| cluster.mount(1).exists()));
    }
    prometheus.wait_for("sum(up) == 4");
    let (later, now): (Vec<_>, Vec<_>) =
        queries().into_iter().partition(|(title, _)| EMPTY_WHEN_WELL.contains(&title.as_str()));
    now.iter().for_each(|(_, query)| prometheus.wait_for(query));
    for record in RECORDS.lines().filter_map(|line| line.trim().strip_prefix("- record: ")) {
        prometheus.wait_for(record);
    }
    prometheus.is_quiet();

    falsify_a_state(&mut cluster, &mut prometheus);
    stop_a_mount(&mut cluster, &mut prometheus);
    damage(&cluster, &mut prometheus);
    prometheus.fires(&["ConnectionsRefused"], || {
        let mut stranger = TcpStream::connect(cluster.ports().node(0)).unwrap();
        stranger.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let _refusal = stranger.read(&mut [0; 64]);
    });
    fill_a_disk(&cluster, &mut prometheus);
    prometheus.is_quiet();
    kill_nodes(&mut cluster, &mut prometheus);
    prometheus.is_quiet();

    later.iter().for_each(|(_, query)| prometheus.wait_for(query));
    let all = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: Ministry"));
    let others: BTreeSet<&str> = all.filter(|name| !prometheus.fired.contains(name)).collect();
    assert_eq!(others, NOT_PROVOKED.into());
}

fn falsify_a_state(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    diverged::restart_a_node_with_a_wrong_record(cluster);
    // `increase` needs a sample of the new process from before the repair.
    prometheus.wait_for("count(timestamp(ministry_minister_refills_total) > time() - 1) == 3");
    prometheus.fires(&["StateReplaced"], || drop(cluster.ctl(&["scrub"]).ok()));
}

/// The mount stands still until its session has ended. It may have sent everything just before.
fn stop_a_mount(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let has_lost = (0..5).any(|round| {
        let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join(format!("new-{round}")));
        fs::create_dir(&here).unwrap();
        File::create(here.join("synced")).unwrap().sync_all().unwrap();
        (0..50).for_each(|name| drop(File::create(here.join(name.to_string())).unwrap()));
        cluster.mount_process(1).process().signal(libc::SIGSTOP);
        let arrived = fs::read_dir(there).unwrap().count();
        cluster.mount_process(1).process().signal(libc::SIGCONT);
        let _lost = File::open(here).and_then(|directory| directory.sync_all());
        arrived <= 50
    });
    assert!(has_lost, "the mount was never stopped in time");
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

/// The president survives, and still believes that it leads.
fn kill_nodes(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let president = cluster.president();
    cluster.kill_node((president + 1) % 3);
    prometheus.fires(&["NodeDown", "ReplicasMissing"], || {});
    cluster.kill_node((president + 2) % 3);
    prometheus.fires(&["NodesDown", "WithoutPresident", "WithoutMinister"], || {});
    let path = cluster.mount(1).join("waits");
    let waits = std::thread::spawn(move || fs::metadata(path).map(drop));
    prometheus.wait_for("ministry_client_retries_total");
    cluster.start_all();
    assert_eq!(crate::errno(waits.join().unwrap()), libc::ENOENT);
}
