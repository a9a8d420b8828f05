//! Name changes without a mount, compared with puts into etcd. Each run has a new cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ministry_tests::{Cluster, Program, sandbox};
use serde_json::Value;

use crate::etcd::{Etcd, VALUE};
use crate::figures::Line;
use crate::library::Library;
use crate::profile::Processes;
use crate::sizes::Sizes;
use crate::timing::Limit;
use crate::upkeep;

/// Returns name, callers and count of each line.
fn rounds(sizes: &Sizes) -> [(&'static str, usize, usize); 3] {
    [
        ("library: create, by 1", 1, sizes.names),
        ("library: create, by 8", 8, sizes.names_by_eight),
        ("library: create, by 64", 64, sizes.library),
    ]
}

/// The same for compare-and-swap. Each caller has a value of its own, so all comparisons hold.
fn swap_rounds(sizes: &Sizes) -> [(&'static str, usize, usize); 3] {
    [
        ("library: compare and swap, by 1", 1, sizes.names / 2),
        ("library: compare and swap, by 8", 8, sizes.names_by_eight / 2),
        ("library: compare and swap, by 64", 64, sizes.library / 2),
    ]
}

pub fn library(sizes: &Sizes, limit: Limit, record: &mut dyn FnMut(Line)) -> Result<Processes> {
    // With idle mounts, as in the benchmarks of releases.
    let mut cluster = Cluster::with_two_mounts();
    upkeep::until_quiet(&mut cluster)?;
    let library = Library::connect(&cluster.new_client("library"))?;
    for (name, callers, count) in rounds(sizes) {
        let side = library.creates(&format!("library-{callers}"), callers, count, limit)?;
        record(Line { name, unit: "file", side });
    }
    for (name, callers, count) in swap_rounds(sizes) {
        record(Line { name, unit: "swap", side: library.swaps(callers, count, &VALUE, limit)? });
    }
    Ok(Processes::of_nodes(&mut cluster))
}

/// Runs the benchmark of other programs, because a library speaks only the protocol of its own build.
pub fn other_library(programs: &Path, quick: bool, record: &mut dyn FnMut(Line)) -> Result<()> {
    let paths = ["examples/ministry-bench", "ministry-bench"].map(|name| programs.join(name));
    let path = paths.iter().find(|path| path.exists());
    let bench = Program::new(path.with_context(|| format!("{programs:?} has no ministry-bench"))?);
    let bench = bench.args(["--only", "library", "--json"]).args(quick.then_some("--quick"));
    let bench = bench.env("MINISTRY_BIN", programs).within(Duration::from_secs(300));
    let report: Value = serde_json::from_str(&bench.ok())?;
    for (name, ..) in rounds(&Sizes::FULL) {
        let mut figures = report["figures"].as_array().into_iter().flatten();
        let figure = figures.find(|figure| figure["name"] == name).context("a line is missing")?;
        let mut side = figure["ministry"].clone();
        side["count"] = figure["count"].clone();
        record(Line { name, unit: "file", side: serde_json::from_value(side)? });
    }
    Ok(())
}

pub fn etcd(sizes: &Sizes, record: &mut dyn FnMut(Line)) -> Result<()> {
    let folder = sandbox::folder();
    let etcd = Etcd::start(folder.path())?;
    let on_mounts = [Some("create, empty"), Some("create, empty, by 8"), None];
    for ((name, callers, count), on_mount) in rounds(sizes).into_iter().zip(on_mounts) {
        let side = etcd.puts(callers, count / 2)?;
        for name in on_mount.into_iter().chain([name]) {
            record(Line { name, unit: "file", side: side.clone() });
        }
    }
    for (name, callers, count) in swap_rounds(sizes) {
        record(Line { name, unit: "swap", side: etcd.swaps(callers, count)? });
    }
    Ok(())
}
