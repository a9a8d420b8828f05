//! `--scale`: what more ministries and clerks gain, and what migrations cost.
//!
//! More processes on the same cores add no capacity. So for throughput each node gets a CPU quota, and their sum stays
//! below the machine. Latencies are measured without quotas.

mod automatic;
mod borders;
mod callers;
mod crowd;
mod distance;
mod failover;
mod files;
mod follower;
mod latency;
mod loads;
mod memory;
mod mirror;
mod orphans;
mod plot;
mod queue;
mod quotas;
mod rig;
mod rows;
mod small_disks;
mod snapshots;
mod spread;
mod stash;
mod throughput;
mod totals;
mod validation;
mod watchers;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Map, Value, json};

use self::loads::Load;
use crate::context;

/// The options of `--scale`.
pub struct Scale {
    pub quick: bool,
    /// Size of the tree that is split or removed.
    pub files: usize,
    pub plot: Option<PathBuf>,
}

impl Scale {
    fn seconds(&self, full: u64, quick: u64) -> Duration {
        Duration::from_secs(if self.quick { quick } else { full })
    }
}

/// Returns rows of figures.
type Part = fn(&Scale) -> Result<Vec<Value>>;

const PARTS: &[(&str, Part)] = &[
    ("writes", throughput::writes),
    ("reads", throughput::reads),
    ("validation", validation::run),
    ("automatic", |scale| automatic::compare(scale, Load::Trees)),
    ("load-homes", |scale| automatic::compare(scale, Load::Homes)),
    ("load-jobs", |scale| automatic::compare(scale, Load::Jobs)),
    ("load-store", |scale| automatic::compare(scale, Load::Store)),
    ("load-bursts", |scale| automatic::compare(scale, Load::Bursts)),
    ("load-storm", |scale| automatic::compare(scale, Load::Storm)),
    ("slow-disks", |scale| automatic::compare(scale, Load::SlowDisks)),
    ("mixed-disks", |scale| automatic::compare(scale, Load::MixedDisks)),
    ("small-disks", small_disks::run),
    ("listings", throughput::listings),
    ("rows", rows::run),
    ("split", |scale| latency::split(scale, callers::FILES_PER_DIRECTORY)),
    ("large-directory", |scale| latency::split(scale, scale.files)),
    ("borders", borders::run),
    ("queue", queue::run),
    ("remove", latency::remove),
    ("rename", latency::rename),
    ("orphans", orphans::run),
    ("spread", spread::run),
    ("failover", failover::run),
    ("files", files::run),
    ("memory", memory::run),
    ("mirror", mirror::run),
    ("stash", stash::run),
    ("snapshots", snapshots::run),
    ("crowd", crowd::run),
    ("watchers", watchers::run),
    ("totals", totals::run),
];

/// Runs the parts whose name contains a word of `only`, or all if it is empty.
pub fn run(scale: &Scale, only: &[String], as_json: bool) -> Result<()> {
    let (before, mut parts) = (context::load(), Map::new());
    let is_chosen = |name: &str| only.is_empty() || only.iter().any(|word| name.contains(word));
    for (name, part) in PARTS.iter().filter(|(name, _)| is_chosen(name)) {
        eprintln!("{name} ...");
        let rows = part(scale)?;
        if !as_json {
            rows.iter().for_each(|row| print_row(name, row));
        }
        parts.insert((*name).to_owned(), rows.into());
    }
    let names: Vec<&str> = PARTS.iter().map(|(name, _)| *name).collect();
    ensure!(!parts.is_empty(), "--only '{}': give {}", only.join(" "), names.join(", "));
    if let Some(path) = &scale.plot {
        let written = std::fs::write(path, plot::svg(&parts)?);
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    let context = context::collect(&std::env::temp_dir(), before);
    match as_json {
        true => println!("{:#}", json!({"quick": scale.quick, "context": context, "scale": parts})),
        false => println!("{context}"),
    }
    Ok(())
}

fn print_row(part: &str, row: &Value) {
    println!("{part}: {}", row["case"].as_str().unwrap_or_default());
    for (name, value) in row.as_object().into_iter().flatten().filter(|(name, _)| *name != "case") {
        let name = name.replace('_', " ");
        match value.as_f64().filter(|_| value.is_f64()) {
            Some(number) => println!("  {name:34}{number:.2}"),
            None => println!("  {name:34}{value}"),
        }
    }
}
