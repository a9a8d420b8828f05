//! What each file costs in a ministry, and in one with ten times as many.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::{StreamExt, TryStreamExt, stream};
use ministry_client::Caching;
use ministry_tests::{Program, wait};
use ministry_types::{Caller, InodeId};
use rand::seq::index::sample;
use serde_json::{Value, json};

use super::Scale;
use super::callers::FILES_PER_DIRECTORY;
use super::rig::Rig;

/// One of so many files is looked up, and removed. They are from all over the tree.
const LOOKED_UP: usize = 5;
const REMOVED: usize = 20;
const CALLERS: usize = 32;
const PATIENCE: Duration = Duration::from_secs(3600);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (small, large) = (measure(scale.files / 10)?, measure(scale.files)?);
    let mut ratios = json!({"case": "the second to the first"});
    for (name, value) in large.as_object().into_iter().flatten() {
        if let Some((large, small)) = value.as_f64().zip(small[name].as_f64()) {
            ratios[name] = (large / small).into();
        }
    }
    Ok(vec![small, large, ratios])
}

fn measure(files: usize) -> Result<Value> {
    let files = files.max(1).next_multiple_of(FILES_PER_DIRECTORY);
    let (mut rig, mut row) = (Rig::for_latency()?, json!({"case": format!("{files} files")}));
    let tree = rig.fill(&[InodeId::ROOT], 1, 0)?;
    let directories = cost(&rig, &mut row, "create", files, || rig.populate(&tree, files))?;
    let minister = rig.cluster.minister(1);
    row["minister_mib"] = (rig.cluster.running(minister).memory() >> 20).into();
    let used = Program::new("du").arg("-sb").arg(rig.cluster.data(minister).join("state")).run();
    let bytes: usize = used.out.split('\t').next().context("no output of du")?.parse()?;
    row["state_bytes_for_each"] = (bytes / files).into();

    let began = Instant::now();
    rig.restart();
    row["restart_seconds"] = began.elapsed().as_secs_f64().into();

    let (client, root) = (rig.client(Caching::Read)?, Caller::root());
    let some_files = |one_of: usize| {
        stream::iter(sample(&mut rand::rng(), files, files / one_of)).map(|at| {
            let name = format!("file-{}", at % FILES_PER_DIRECTORY).into_bytes();
            anyhow::Ok((directories[at / FILES_PER_DIRECTORY], name))
        })
    };
    let lookups = some_files(LOOKED_UP)
        .try_for_each_concurrent(CALLERS, async |(directory, name)| {
            Ok(client.lookup(&root, directory, &name).await.map(drop)?)
        });
    cost(&rig, &mut row, "cold_lookup", files / LOOKED_UP, || rig.runtime.block_on(lookups))?;
    let removals = some_files(REMOVED)
        .try_for_each_concurrent(CALLERS, async |(directory, name)| {
            Ok(client.unlink(&root, directory, &name).await.map(drop)?)
        });
    cost(&rig, &mut row, "removal", files / REMOVED, || rig.runtime.block_on(removals))?;
    rig.runtime.block_on(client.shutdown()).ok();
    sleep(Duration::from_secs(3));
    cost(&rig, &mut row, "refill", files, || add_clerk(&rig))?;
    cost(&rig, &mut row, "check", files, || Ok(rig.cluster.ctl(&["check"]).within(PATIENCE).ok()))?;
    Ok(row)
}

/// Adds the time and the nodes' CPU time for each of `count` files to the row.
fn cost<T>(
    rig: &Rig,
    row: &mut Value,
    name: &str,
    count: usize,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (cpu, began, each) = (rig.nodes_cpu_seconds()?, Instant::now(), 1e6 / count as f64);
    let result = work()?;
    row[format!("{name}_us")] = (began.elapsed().as_secs_f64() * each).into();
    row[format!("{name}_nodes_cpu_us")] = ((rig.nodes_cpu_seconds()? - cpu) * each).into();
    Ok(result)
}

/// Returns when another node has the state of the ministry.
fn add_clerk(rig: &Rig) -> Result<()> {
    let applied = |node| rig.cluster.metric(node, "ministry_raft_applied_index{group=\"1\"}");
    let (goal, spare) = (applied(rig.cluster.minister(1)), rig.spare_nodes());
    anyhow::ensure!(goal > 0.0, "the minister does not report its log");
    rig.cluster.ctl(&["ministry", "clerks", "1", "1"]).ok();
    wait::until_true(PATIENCE, "a new clerk has the state", || {
        spare.iter().any(|node| applied(*node) >= goal)
    });
    Ok(())
}
