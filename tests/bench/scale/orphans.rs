//! What idle mounts add to the cost of removing small files.

use std::fs::{self, File};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ministry_tests::Cluster;
use serde_json::{Value, json};

use super::Scale;
use super::quotas::cpu_seconds;

/// The sizes of the files, in turn: one is inline, and one at storage.
const FILE_BYTES: [usize; 2] = [1 << 10, 8 << 10];
const FILES_PER_DIRECTORY: usize = 500;
/// Time in which the nodes end the background work of the creation.
const CALMS_DOWN: Duration = Duration::from_secs(4);
/// Length of the sample of idle nodes.
const SAMPLE: Duration = Duration::from_secs(2);
/// Interval between two looks at the disks.
const LOOK: Duration = Duration::from_millis(250);
const PURGED_WITHIN: Duration = Duration::from_secs(120);

/// Removes files with one mount, and beside idle ones.
pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (files, idle) = if scale.quick { (500, 5) } else { (4000, 50) };
    let (alone, mut beside) = (measure(files, 0)?, measure(files, idle)?);
    let rate = |row: &Value| row["removals_per_second"].as_f64().unwrap_or_default();
    beside["share_of_the_rate_alone"] = (rate(&beside) / rate(&alone)).into();
    Ok(vec![alone, beside])
}

fn measure(files: usize, idle: usize) -> Result<Value> {
    let mut cluster = Cluster::start();
    cluster.wait_until_healthy();
    let top = cluster.mount(0).join("tree");
    let directories: Vec<_> =
        (0..files / FILES_PER_DIRECTORY).map(|number| top.join(number.to_string())).collect();
    for directory in &directories {
        fs::create_dir_all(directory)?;
        for number in 0..FILES_PER_DIRECTORY {
            fs::write(directory.join(number.to_string()), vec![1; FILE_BYTES[number % 2]])?;
        }
    }
    File::open(&top)?.sync_all()?;
    for _ in 0..idle {
        let mount = cluster.add_mount();
        // Opens its session.
        fs::metadata(cluster.mount(mount))?;
    }
    sleep(CALMS_DOWN);
    let sessions =
        cluster.metric(cluster.minister(1), r#"ministry_minister_sessions{ministry="1"}"#);
    ensure!(sessions > idle as f64, "only {sessions} mounts have a session");
    ensure!(!cluster.objects().is_empty(), "no file is at storage");

    let nodes: Vec<u32> = (0..cluster.nodes()).map(|node| cluster.running(node).id()).collect();
    let cpu = || nodes.iter().map(|id| cpu_seconds(*id)).sum::<Result<f64>>();
    let at_rest = cpu()?;
    sleep(SAMPLE);
    let (before, began) = (cpu()?, Instant::now());
    directories.iter().try_for_each(fs::remove_dir_all)?;
    File::open(&top)?.sync_all()?;
    let removed = began.elapsed();
    while !cluster.objects().is_empty() {
        ensure!(began.elapsed() < PURGED_WITHIN, "the data of the files stays");
        sleep(LOOK);
    }
    let (used, purged) = (cpu()? - before, began.elapsed());
    Ok(json!({
        "case": format!("remove {files} files of 1 and 8 KiB beside {idle} idle mounts"),
        "removals_per_second": files as f64 / removed.as_secs_f64(),
        "seconds_until_purged": purged.as_secs_f64(),
        "nodes_cpu_seconds": used,
        "nodes_cpu_seconds_if_idle": (before - at_rest) * purged.div_duration_f64(SAMPLE),
    }))
}
