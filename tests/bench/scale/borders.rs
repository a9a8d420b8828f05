//! The CPU time of the nodes for files that a mount makes in one directory and renames into another.

use std::fs::{self, File};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use ministry_client::RenameMode;
use ministry_types::{Caller, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::touch;
use super::rig::{CLIENTS, Rig};

/// Removed inodes are freed in the background.
const AFTERMATH: Duration = Duration::from_secs(3);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (mut rig, count) = (Rig::for_latency()?, if scale.quick { 100 } else { 1000 });
    let tops = rig.fill(&[InodeId::ROOT], 2, 0)?;
    let (top, spools) = (tops[0], rig.fill(&tops[1..], CLIENTS, 0)?);
    rig.split("/0", &rig.spare_nodes())?;
    let mount = rig.cluster.add_mount();
    let [spool, near, far] =
        ["own/spool", "own/near", "0"].map(|name| rig.cluster.mount(mount).join(name));
    let idle = measure(&rig, 0.0, || Ok(()))? / AFTERMATH.as_secs_f64();
    let deliver = |to: &Path, count: usize, wait: Duration| {
        let cost = measure(&rig, idle, || {
            for name in (0..count).map(|number| number.to_string()) {
                File::create_new(spool.join(&name))?;
                fs::rename(spool.join(&name), to.join(&name))?;
            }
            sleep(wait);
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
    let within = [deliver(&near, 10 * count, Duration::ZERO)?, remove(&near, 10 * count)?];
    let across = [deliver(&far, count, Duration::ZERO)?, remove(&far, count)?];
    rig.cluster.ctl(&["balance", "on"]).ok();
    // The last files gather for ten seconds, and up to 63 stay.
    let delivered = deliver(&far, count, Duration::from_secs(16))?;
    let last = rig.cluster.json(&["where", "--fs-path", &format!("/0/{}", count - 64)]);
    ensure!(
        last["ministry"]["ministry"] == 2,
        "too many files have not followed their names: {last}"
    );
    let followed = [delivered, remove(&far, count)?];
    rig.cluster.ctl(&["balance", "off"]).ok();
    let [local, shared] = [spools[0], top].map(|to| concurrently(&rig, idle, &spools, to, count));
    let (local, shared) = (local?, shared?);
    let row = |case: &str, seconds: f64, base: f64| json!({"case": case, "cpu_us": seconds * 1e6, "times": seconds / base});
    Ok(vec![
        row("create and rename within a ministry", within[0], within[0]),
        row("create and rename across a border", across[0], within[0]),
        row("remove within a ministry", within[1], within[1]),
        row("remove across a border", across[1], within[1]),
        row("create, rename across a border, and follow the name", followed[0], within[0]),
        row("remove after the file has followed", followed[1], within[1]),
        row("concurrent commits: create and rename within a ministry", local, local),
        row("concurrent commits: create and rename across a border", shared, local),
    ])
}

/// Each client delivers from its spool to a new directory below `top`. So the steps of their transactions share the syncs and
/// messages of the logs, which is what batching could save.
fn concurrently(
    rig: &Rig,
    idle: f64,
    spools: &[InodeId],
    top: InodeId,
    count: usize,
) -> Result<f64> {
    let (clients, targets, each) = (rig.clients()?, rig.fill(&[top], CLIENTS, 0)?, count / 4);
    let deliver = async |place: usize| {
        for name in (0..each).map(|number| format!("file-{number}")) {
            touch(&clients[place], spools[place], &name).await?;
            let [from, to] = [spools[place], targets[place]].map(|at| (at, name.as_bytes()));
            clients[place].rename(&Caller::root(), from, to, RenameMode::Replace).await?;
        }
        anyhow::Ok(())
    };
    let all = || rig.runtime.block_on(try_join_all((0..CLIENTS).map(&deliver))).map(drop);
    let seconds = measure(rig, idle, all)?;
    clients.iter().try_for_each(|client| rig.runtime.block_on(client.shutdown()))?;
    Ok(seconds / (each * CLIENTS) as f64)
}

/// Returns the CPU seconds of the nodes for some work, less the `idle` cores.
fn measure(rig: &Rig, idle: f64, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let (before, began) = (rig.nodes_cpu_seconds()?, Instant::now());
    work()?;
    sleep(AFTERMATH);
    Ok(rig.nodes_cpu_seconds()? - before - idle * began.elapsed().as_secs_f64())
}
