//! The CPU time of the nodes for files that a mount makes in one directory and renames into another.

use std::fs::{self, File};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use ministry_types::InodeId;
use serde_json::{Value, json};

use super::Scale;
use super::rig::Rig;

/// Removed inodes are freed in the background.
const AFTERMATH: Duration = Duration::from_secs(3);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (mut rig, count) = (Rig::for_latency()?, if scale.quick { 50 } else { 2000 });
    rig.fill(&[InodeId::ROOT], 1, 0)?;
    rig.split("/0", &rig.spare_nodes())?;
    let mount = rig.cluster.add_mount();
    let [spool, near, far] =
        ["own/spool", "own/near", "0"].map(|name| rig.cluster.mount(mount).join(name));
    let idle = measure(&rig, 0.0, || Ok(()))? / AFTERMATH.as_secs_f64();
    let deliver = |to: &Path, count: usize| {
        let cost = measure(&rig, idle, || {
            for name in (0..count).map(|number| number.to_string()) {
                File::create_new(spool.join(&name))?;
                fs::rename(spool.join(&name), to.join(&name))?;
            }
            Ok(File::open(to)?.sync_all()?)
        });
        cost.map(|seconds| seconds / count as f64)
    };
    let remove = |from: &Path, count: usize| {
        let cost = measure(&rig, idle, || {
            (0..count).try_for_each(|number| fs::remove_file(from.join(number.to_string())))?;
            Ok(File::open(from)?.sync_all()?)
        });
        cost.map(|seconds| seconds / count as f64)
    };
    [&spool, &near].into_iter().try_for_each(fs::create_dir_all)?;
    // Work that is written behind needs more files, to stand out from the idle nodes.
    let within = [deliver(&near, 10 * count)?, remove(&near, 10 * count)?];
    let across = [deliver(&far, count)?, remove(&far, count)?];
    deliver(&far, count)?;
    let collect = ["ministry", "move", "--fs-path", "/0", "--from", "1", "--to", "2", "--wait"];
    let moved = measure(&rig, idle, || {
        rig.cluster.ctl(&collect).ok();
        Ok(())
    });
    let followed = moved? / count as f64 + remove(&far, count)?;
    let row = |case: &str, seconds: f64, base: f64| json!({"case": case, "cpu_us": seconds * 1e6, "times": seconds / base});
    Ok(vec![
        row("create and rename within a ministry", within[0], within[0]),
        row("create and rename across a border", across[0], within[0]),
        row("remove within a ministry", within[1], within[1]),
        row("remove across a border", across[1], within[1]),
        row("move the files to their names, and remove them", followed, within[1]),
    ])
}

/// Returns the CPU seconds of the nodes for some work, less the `idle` cores.
fn measure(rig: &Rig, idle: f64, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let (before, began) = (rig.nodes_cpu_seconds()?, Instant::now());
    work()?;
    sleep(AFTERMATH);
    Ok(rig.nodes_cpu_seconds()? - before - idle * began.elapsed().as_secs_f64())
}
