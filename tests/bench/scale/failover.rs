//! The pause of a mount that creates and syncs files, when the minister is killed alone or with an idle mount.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use ministry_tests::{Cluster, Plan};
use serde_json::{Value, json};

use super::Scale;

/// Time from the start of the work until the kill.
const WARM_UP: Duration = Duration::from_millis(300);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let mut cluster = Cluster::with(Plan { nodes: 5, mounts: 1, ..Plan::default() });
    // Without an own directory, changes wait for the read leases of the old minister.
    let (shared, mut rows) = (cluster.add_mount_with("cache=read"), Vec::new());
    // With a mount, the work lasts until its session has ended.
    for (case, with_mount, working, seconds) in [
        ("minister killed", false, 0, 2),
        ("minister and an idle mount killed", true, 0, 6),
        ("the same, without write-behind", true, shared, 6),
    ] {
        let mut pauses = Vec::new();
        for round in 0..if scale.quick { 1 } else { 5 } {
            cluster.wait_until_healthy();
            let idle = with_mount.then(|| cluster.add_mount());
            if let Some(idle) = idle {
                fs::write(cluster.mount(idle).join("idle"), "it has a session")?;
            }
            let directory = cluster.mount(working).join(format!("{case} {round}"));
            fs::create_dir(&directory)?;
            let minister = cluster.minister(1);
            let end = Instant::now() + WARM_UP + Duration::from_secs(seconds);
            let worker = thread::spawn(move || longest_file(&directory, end));
            thread::sleep(WARM_UP);
            if let Some(idle) = idle {
                cluster.mount_process(idle).kill();
            }
            cluster.kill_node(minister);
            pauses.push(worker.join().expect("the worker does not panic")?);
            cluster.start_node(minister);
        }
        pauses.sort();
        rows.push(json!({
            "case": case,
            "rounds": pauses.len(),
            "median_pause_seconds": pauses[pauses.len() / 2].as_secs_f64(),
            "longest_pause_seconds": pauses[pauses.len() - 1].as_secs_f64(),
        }));
    }
    Ok(rows)
}

/// Creates and syncs files. Returns the longest time for one.
fn longest_file(directory: &Path, end: Instant) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for number in (0u64..).take_while(|_| Instant::now() < end) {
        let began = Instant::now();
        let mut file = File::create(directory.join(number.to_string()))?;
        file.write_all(&[1; 100])?;
        file.sync_all()?;
        drop(file);
        longest = longest.max(began.elapsed());
    }
    Ok(longest)
}
