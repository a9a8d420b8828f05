//! How long a large stash takes to sync, how far it lags, and how much memory it needs.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use ministry_tests::{Cluster, Plan};
use serde_json::{Value, json};

use super::Scale;
use super::follower::{FILE_BYTES, Follower, PATIENCE, fill, longest_lag};

const LAG_SAMPLES: usize = 5;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let (local, mounted) = (cluster.scratch().join("local"), cluster.mount(0).join("tree"));
    fill(&local, scale.files)?;
    std::fs::create_dir(&mounted)?;
    let seconds = |words: &[&str]| {
        let began = Instant::now();
        cluster.ctl(words).args([&local]).within(PATIENCE).ok();
        began.elapsed().as_secs_f64()
    };
    let first = seconds(&["stash", "create", "--no-trash", ":/tree"]);
    let mut again = [(); 3].map(|()| seconds(&["stash", "sync"]));
    again.sort_by(f64::total_cmp);
    let follower = Follower::start(&cluster, &["stash", "sync"], &[&local])?;
    let lag = |sides: [&Path; 2]| longest_lag(sides, scale.files, LAG_SAMPLES);
    Ok(vec![json!({
        "case": format!("{} files of {FILE_BYTES} bytes", scale.files),
        "create_seconds": first,
        "sync_without_changes_seconds": again[1],
        "longest_pull_lag_seconds": lag([&mounted, &local])?.as_secs_f64(),
        "longest_push_lag_seconds": lag([&local, &mounted])?.as_secs_f64(),
        "peak_memory_mib": follower.stop()?,
    })])
}
