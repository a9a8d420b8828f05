//! What a mirror sends, how far it lags, and how much memory it needs.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use ministry_tests::{Cluster, Plan};
use serde_json::{Value, json};

use super::Scale;
use super::follower::{FILE_BYTES, Follower, PATIENCE, change, fill, longest_lag};

const LAG_SAMPLES: usize = 20;

/// Imports a folder, and backs the cluster up.
pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let (local, backup) = (cluster.scratch().join("local"), cluster.scratch().join("backup"));
    fill(&local, scale.files)?;
    let (inside, mounted) = (Path::new(":/tree"), cluster.mount(0).join("tree"));
    Ok(vec![
        measure(&cluster, "import", scale.files, [&local, inside], [&local, &mounted])?,
        measure(&cluster, "back up", scale.files, [inside, &backup], [&mounted, &backup])?,
    ])
}

/// `trees`: the arguments of the command. `source` and `target`: where this program sees them.
fn measure(
    cluster: &Cluster,
    case: &str,
    files: usize,
    trees: [&Path; 2],
    [source, target]: [&Path; 2],
) -> Result<Value> {
    let (began, follower) = (Instant::now(), Follower::start(cluster, &["mirror"], &trees)?);
    let (first, lag) = (began.elapsed(), longest_lag([source, target], files, LAG_SAMPLES)?);
    let peak = follower.stop()?;

    (0..files).step_by(100).try_for_each(|number| change(source, number).map(drop))?;
    let began = Instant::now();
    let again: Value = serde_json::from_str(
        &cluster.ctl(&["--json", "mirror"]).args(trees).within(PATIENCE).ok(),
    )?;
    let percent = |field: &str| {
        again[field].as_f64().map(|bytes| 100.0 * bytes / (files * FILE_BYTES) as f64)
    };
    Ok(json!({
        "case": format!("{case} {files} files of {FILE_BYTES} bytes, follow, then change 1 % and repeat"),
        "first_pass_seconds": first.as_secs_f64(),
        "longest_lag_seconds": lag.as_secs_f64(),
        "peak_memory_mib": peak,
        "repeat_seconds": began.elapsed().as_secs_f64(),
        "percent_of_file_data_read": percent("read_bytes"),
        "percent_of_file_data_sent": percent("sent_bytes"),
    }))
}
