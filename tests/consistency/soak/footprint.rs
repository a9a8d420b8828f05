//! Measures what an empty cluster occupies.
//!
//! A ministry's log grows to 64 MiB and is then cut to half, and RocksDB's buffers fill and empty
//! too. One sample of a node would only show where they are in their cycles. So an attribute is
//! overwritten until the log is full, and a node's figures are the means over further cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ministry_tests::process::Process;
use ministry_tests::{Cluster, threads, tree, wait};
use rustix::fs::{XattrFlags, removexattr, setxattr};

use super::scene::{MOUNTS, NODES, PATIENCE, STATE_CACHE_MIB, SURVIVOR, Scene, UPGRADED};

const GROWTH_MAX: f64 = 1.2;
/// Each thread of a mount keeps the status files of its last eight callers open. That cache can take longer to fill than the warm-up.
const STATUS_FILES: usize = 8 * threads::MANY;
const BALLAST: &str = "user.ballast";
/// The samples span several of the intervals at which processes return free memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Figures by name, and all metric series that they count.
#[derive(Default)]
pub struct Footprint(BTreeMap<String, f64>, BTreeSet<String>);

impl Footprint {
    pub fn at_rest(scene: &Scene) -> Footprint {
        let (cluster, root) = (&mut *scene.cluster.lock(), &scene.mounts[0]);
        println!("before the log is filled: {:.1?}", Footprint::sample(cluster).0);
        println!(
            "status files and other descriptors of mount 0: {:?}",
            descriptors(cluster.mount_process(0).process())
        );
        assert!(cluster.members(1).contains(&SURVIVOR), "the ballast would miss it");
        // The balancer would take the ballast for load.
        scene.ctl("balance off").ok();
        fill_state_cache(root);
        let log_mib = ministry_raft::Compaction::default().bytes >> 20;
        let value = tree::bytes(0, 64 << 10);
        let log_one_mib =
            || (0..16).for_each(|_| setxattr(root, BALLAST, &value, XattrFlags::empty()).unwrap());
        (0..log_mib).for_each(|_| log_one_mib());
        let mut mean = Footprint::default();
        for _ in 0..log_mib {
            log_one_mib();
            // Sleep: this spreads the samples over the cycles of the logs and buffers.
            std::thread::sleep(SAMPLE_INTERVAL);
            for (name, value) in Footprint::sample(cluster).0 {
                mean.add(name, value / log_mib as f64);
            }
        }
        removexattr(root, BALLAST).unwrap();
        mean.add_metrics(cluster);
        scene.ctl("balance on").ok();
        mean
    }

    /// Prints both, and fails if a figure has grown by more than a fifth.
    pub fn assert_near(&self, warm: &Footprint) {
        println!("{:32} {:>8} {:>8}", "", "warm", "end");
        for (name, value) in &self.0 {
            println!("{name:32} {:8.1} {value:8.1}", warm.0[name]);
        }
        self.1.difference(&warm.1).for_each(|series| println!("new: {series}"));
        let has_grown = |name: &&String| self.0[*name] > warm.0[*name] * GROWTH_MAX;
        let grown: Vec<&String> = self.0.keys().filter(has_grown).collect();
        assert!(grown.is_empty(), "grown by more than a fifth: {grown:?}");
    }

    fn sample(cluster: &mut Cluster) -> Footprint {
        let mut sample = Footprint::default();
        sample.add_process(&format!("node {SURVIVOR}"), cluster.running(SURVIVOR), 0);
        for mount in 0..MOUNTS {
            let cached = if mount == UPGRADED { 0 } else { STATUS_FILES };
            sample.add_process(
                &format!("mount {mount}"),
                cluster.mount_process(mount).process(),
                cached,
            );
        }
        for node in 0..NODES {
            sample.add(format!("disk MiB of node {node}"), mib(disk_use(&cluster.data(node))));
        }
        sample
    }

    /// `cached`: so many status files count, even if fewer are open.
    fn add_process(&mut self, name: &str, process: &Process, cached: usize) {
        self.add(format!("memory MiB of {name}"), mib(process.memory()));
        let (status_files, others) = descriptors(process);
        self.add(format!("descriptors of {name}"), (status_files.max(cached) + others) as f64);
    }

    fn add_metrics(&mut self, cluster: &Cluster) {
        let ports = cluster.ports();
        self.add_series(&format!("node {SURVIVOR}"), &ports.metrics(SURVIVOR));
        // A new worker inherits no series. It has those of the few calls that happen to reach it.
        for mount in (0..MOUNTS).filter(|mount| *mount != UPGRADED) {
            self.add_series(&format!("mount {mount}"), &ports.spare(mount));
        }
        let intervals = wait::until(PATIENCE, "the president counts the intervals", || {
            let name = "ministry_president_ownership_intervals";
            Some(cluster.metric(cluster.president(), name)).filter(|count| *count > 0.0)
        });
        self.add("intervals of the map".to_owned(), intervals);
    }

    fn add_series(&mut self, process: &str, address: &str) {
        let all = series(address);
        self.add(format!("series of {process}"), all.len() as f64);
        self.1.extend(all.iter().map(|series| format!("{process}: {series}")));
    }

    fn add(&mut self, name: String, value: f64) {
        assert!(value > 0.0, "not measured: {name}");
        *self.0.entry(name).or_default() += value;
    }
}

/// A node's cache of metadata would otherwise grow for the whole run. Each member reads an attribute that it removes.
fn fill_state_cache(root: &Path) {
    // Zeros take no room on the disk.
    let value = vec![0; 32 << 10];
    let files = 3 * (STATE_CACHE_MIB << 20) / value.len();
    let paths = Vec::from_iter((0..files).map(|number| root.join(format!("ballast-{number}"))));
    for path in &paths {
        fs::write(path, "").unwrap();
        setxattr(path, BALLAST, &value, XattrFlags::empty()).unwrap();
    }
    for path in &paths {
        removexattr(path, BALLAST).unwrap();
        fs::remove_file(path).unwrap();
    }
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Returns the numbers of the status files of callers, and of all others.
fn descriptors(process: &Process) -> (usize, usize) {
    let all = Vec::from_iter(fs::read_dir(format!("/proc/{}/fd", process.id())).unwrap().flatten());
    let targets = all.iter().filter_map(|entry| fs::read_link(entry.path()).ok());
    let status_files = targets
        .filter(|of| of.starts_with("/proc") && of.to_string_lossy().contains("/status"))
        .count();
    (status_files, all.len() - status_files)
}

/// Files can vanish meanwhile.
fn disk_use(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = below.map(|entry| disk_use(&entry.path())).sum();
    below + fs::symlink_metadata(path).map_or(0, |of| of.blocks() * 512)
}

/// A histogram counts once. Otherwise the buckets of a role that a node takes for the first time would look like a leak,
/// and hide a leak of gauges.
fn series(address: &str) -> Vec<String> {
    let (mut stream, mut page) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    let all = page.lines().filter(|line| line.starts_with("ministry_"));
    let is_part = |series: &str| {
        let name = series.split('{').next().unwrap();
        name.ends_with("_bucket") || name.ends_with("_sum")
    };
    let all = all.map(|line| line.rsplit_once(' ').unwrap().0);
    all.filter(|series| !is_part(series)).map(str::to_owned).collect()
}
