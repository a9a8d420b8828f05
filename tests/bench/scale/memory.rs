//! The memory of a mount after many names. The files are empty, so its data cache is too.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ministry_tests::{Cluster, Program};
use serde_json::{Value, json};

use super::Scale;
use super::callers::FILES_PER_DIRECTORY;

/// One of so many files is in a single large directory.
const IN_LARGE_DIRECTORY: usize = 4;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let mut cluster = Cluster::with_two_mounts();
    let (began, large) = (Instant::now(), scale.files / IN_LARGE_DIRECTORY);
    let mut directory = cluster.mount(0).to_owned();
    for number in 0..scale.files {
        if number == 0 || (number >= large && number % FILES_PER_DIRECTORY == 0) {
            directory = cluster.mount(0).join(number.to_string());
            fs::create_dir(&directory)?;
        }
        File::create_new(directory.join(format!("file-{number}")))?;
    }
    File::open(directory)?.sync_all()?;
    let created = row(&mut cluster, 0, &format!("a mount creates {} files", scale.files), began)?;

    let began = Instant::now();
    // Prints one digit for each file, and needs its attributes for that.
    let find = Program::new("find").arg(cluster.mount(1)).args(["-type", "f", "-printf", "%s"]);
    let found = find.within(Duration::from_secs(3600)).ok().len();
    ensure!(found == scale.files, "{found} of {} files are found", scale.files);
    Ok(vec![created, row(&mut cluster, 1, "another reads their attributes", began)?])
}

fn row(cluster: &mut Cluster, mount: usize, case: &str, began: Instant) -> Result<Value> {
    let process = cluster.mount_process(mount).process();
    let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak_kib: u64 = peak.context("the mount has ended")?.trim().parse()?;
    Ok(json!({
        "case": case,
        "seconds": began.elapsed().as_secs_f64(),
        "resident_mib": process.memory() >> 20,
        "peak_mib": peak_kib >> 10,
    }))
}
