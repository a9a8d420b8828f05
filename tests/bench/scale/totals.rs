//! How long the totals of a large tree take.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ministry_client::Caching;
use ministry_types::text::from_bytes;
use ministry_types::{Caller, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::FILES_PER_DIRECTORY;
use super::rig::Rig;

const REPEATS: usize = 11;
const PATIENCE: Duration = Duration::from_secs(3600);

/// The times are those of the whole command, with its start and its session.
pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let files = scale.files.max(1).next_multiple_of(FILES_PER_DIRECTORY);
    let (rig, root) = (Rig::for_latency()?, Caller::root());
    let tree = rig.fill(&[InodeId::ROOT], 1, 0)?;
    let (directories, client) = (rig.populate(&tree, files)?, rig.client(Caching::Read)?);
    let path = from_bytes(&rig.runtime.block_on(client.path_of(&root, tree[0]))?);
    let du = |expected: usize| {
        let began = Instant::now();
        let out = rig.cluster.ctl(&["du", "--json", "--fs-path", &path]).within(PATIENCE).ok();
        let time = began.elapsed().as_secs_f64() * 1e3;
        ensure!(serde_json::from_str::<Value>(&out)?["files"] == expected, "wrong totals: {out}");
        Ok(time)
    };
    let median = |measure: &dyn Fn(usize) -> Result<f64>| {
        let mut times = (0..REPEATS).map(measure).collect::<Result<Vec<f64>>>()?;
        times.sort_by(f64::total_cmp);
        anyhow::Ok(times[REPEATS / 2])
    };
    let (first, second, later) = (du(files)?, du(files)?, median(&|_| du(files))?);
    let after_a_change = median(&|round| {
        let (directory, name) = (directories[round % directories.len()], format!("file-{round}"));
        rig.runtime.block_on(client.unlink(&root, directory, name.as_bytes()))?;
        du(files - round - 1)
    })?;
    rig.runtime.block_on(client.shutdown()).ok();
    Ok(vec![json!({
        "case": format!("ministryctl du of {files} files"),
        "first_ms": first,
        "second_ms": second,
        "later_ms": later,
        "after_a_change_ms": after_a_change,
    })])
}
