//! What a split, a removal and a rename across ministries take, without quotas.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use ministry_client::Caching;
use ministry_types::operations::RenameMode;
use ministry_types::{Caller, InodeId, MinistryId};
use rand::RngExt;
use serde_json::{Value, json};

use super::Scale;
use super::callers::FILES_PER_DIRECTORY;
use super::rig::Rig;
use crate::figures::Side;

/// Between two rounds of the program that works in the tree.
const THINK_TIME: Duration = Duration::from_millis(10);
/// From then on, new files should land at the target.
const REDIRECTED_AFTER: Duration = Duration::from_secs(5);
const PAUSE_GOAL: Duration = Duration::from_millis(200);

/// What a program has seen.
#[derive(Default)]
struct Seen {
    calls: Vec<Duration>,
    /// Of each file created after [`REDIRECTED_AFTER`].
    is_at_target: Vec<bool>,
}

/// Splits a tree off to three other nodes while a program works in it. Each directory has so many `files`.
pub fn split(scale: &Scale, files: usize) -> Result<Vec<Value>> {
    let (mut rig, directories) = (Rig::for_latency()?, scale.files.div_ceil(files));
    rig.fill(&rig.fill(&[InodeId::ROOT], 1, 0)?, directories, files)?;
    let mount = rig.cluster.add_mount();
    let (tree, nodes) = (rig.cluster.mount(mount).join("0"), rig.spare_nodes());
    let client = rig.client(Caching::Read)?;
    let has_left = |inode| client.map().borrow().ownership.owner(inode) != Some(MinistryId::ROOT);
    // Resets the peaks.
    rig.processes.iter().try_for_each(|id| fs::write(format!("/proc/{id}/clear_refs"), "5"))?;
    let (before, began) = (peak_mib(&rig)?, Instant::now());
    let (seen, ended) = std::thread::scope(|scope| {
        let split = scope.spawn(|| rig.split("/0", &nodes));
        (work(&tree, [directories, files], has_left, || split.is_finished()), split.join())
    });
    let (seen, ended) = (seen?, ended.map_err(|_| anyhow!("the split has failed"))??);
    let side =
        Side::new(ended["moved_inodes"].as_f64().unwrap_or(0.0), began.elapsed(), &seen.calls);
    let after = peak_mib(&rig)?;
    let growth = |nodes: &[usize]| Vec::from_iter(nodes.iter().map(|at| after[*at] - before[*at]));
    let at_target = seen.is_at_target.iter().filter(|is| **is).count();
    Ok(vec![json!({
        "case": format!("{} files", directories * files),
        "state": ended["state"],
        "seconds": side.seconds,
        "inodes_per_second": side.rate,
        "more_mib_at_source": growth(&rig.cluster.members(1)),
        "more_mib_at_target": growth(&nodes),
        "calls": seen.calls.len(),
        "calls_p50_ms": side.p50_ms,
        "calls_p99_ms": side.p99_ms,
        "calls_longest_ms": seen.calls.iter().max().map(|time| time.as_secs_f64() * 1e3),
        "calls_above_200_ms": seen.calls.iter().filter(|time| **time > PAUSE_GOAL).count(),
        "new_files_at_target_percent": 100.0 * at_target as f64 / seen.is_at_target.len() as f64,
    })])
}

/// Creates files in the last four directories, and reads the attributes of random old ones.
fn work(
    tree: &Path,
    [directories, files]: [usize; 2],
    has_left: impl Fn(InodeId) -> bool,
    is_over: impl Fn() -> bool,
) -> Result<Seen> {
    let (began, mut seen, mut random) = (Instant::now(), Seen::default(), rand::rng());
    for round in (0..).take_while(|_| !is_over()) {
        let new = tree.join(format!("{}/new-{round}", directories.saturating_sub(1 + round % 4)));
        let old = [directories, files].map(|count| random.random_range(0..count));
        let first = Instant::now();
        let inode = InodeId(File::create_new(new)?.metadata()?.ino());
        let second = Instant::now();
        if first - began >= REDIRECTED_AFTER {
            seen.is_at_target.push(has_left(inode));
        }
        fs::metadata(tree.join(format!("{}/file-{}", old[0], old[1])))?;
        seen.calls.extend([second - first, second.elapsed()]);
        sleep(THINK_TIME);
    }
    Ok(seen)
}

/// Returns the highest resident memory of each node.
fn peak_mib(rig: &Rig) -> Result<Vec<i64>> {
    let of = |id: &u32| {
        let status = fs::read_to_string(format!("/proc/{id}/status"))?;
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        Ok(kib.context("a node has ended")?.parse::<i64>()? / 1024)
    };
    rig.processes.iter().map(of).collect()
}

/// Removes a tree of which each of four ministries has a quarter.
pub fn remove(scale: &Scale) -> Result<Vec<Value>> {
    let rig = Rig::for_latency()?;
    let quarters = rig.fill(&rig.fill(&[InodeId::ROOT], 1, 0)?, 4, 0)?;
    for quarter in 1..4 {
        rig.split(&format!("/0/{quarter}"), &[])?;
    }
    let files = rig.populate(&quarters, scale.files)?.len() * FILES_PER_DIRECTORY;
    let inodes = || -> Option<u64> {
        let answer = rig.cluster.json(&["ministries"]);
        answer["ministries"].as_array()?.iter().map(|one| one["inodes"].as_u64()).sum()
    };
    sleep(Duration::from_secs(2));
    ensure!(inodes() > Some(files as u64), "the cluster counts {:?} inodes", inodes());
    let began = Instant::now();
    rig.cluster.ctl(&["rm", "--fs-path", "/0"]).ok();
    let call = began.elapsed();
    // Only the root stays.
    while inodes() != Some(1) {
        ensure!(began.elapsed() < scale.seconds(3600, 120), "{:?} inodes are left", inodes());
        sleep(Duration::from_secs(1));
    }
    Ok(vec![json!({
        "case": format!("{files} files in 4 ministries"),
        "command_ms": call.as_secs_f64() * 1e3,
        "seconds_until_gone": began.elapsed().as_secs_f64(),
    })])
}

/// Committed renames of files by one caller, within a ministry and to another one.
pub fn rename(scale: &Scale) -> Result<Vec<Value>> {
    let (rig, count) = (Rig::for_latency()?, if scale.quick { 20 } else { 500 });
    let directories = rig.fill(&[InodeId::ROOT], 3, count)?;
    rig.split("/2", &rig.spare_nodes())?;
    let (client, root, mut rows) = (rig.client(Caching::Read)?, Caller::root(), Vec::new());
    for (pair, case) in directories.windows(2).zip(["within a ministry", "across ministries"]) {
        let (before, mut calls) = (rig.cluster.transactions(), Vec::new());
        for file in 0..count {
            let [old, new] = ["file", "moved"].map(|name| format!("{name}-{file}").into_bytes());
            let rename =
                client.rename(&root, (pair[0], &old), (pair[1], &new), RenameMode::Replace);
            let began = Instant::now();
            rig.runtime.block_on(rename)?;
            calls.push(began..Instant::now());
        }
        let mut row = json!(Side::of_calls(calls));
        (row["case"], row["transactions"]) =
            (case.into(), (rig.cluster.transactions() - before).into());
        rows.push(row);
    }
    Ok(rows)
}
