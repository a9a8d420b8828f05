//! What it costs to take snapshots, and to have them.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use ministry_tests::{Cluster, Plan, Program, tree};
use serde_json::{Value, json};

use super::Scale;

const BLOCKS: u64 = 16_384;
const OVERWRITES: u64 = 1000;
const SNAPSHOTS: usize = 100;

fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

fn quantile(times: impl Iterator<Item = f64>, percent: usize) -> f64 {
    let mut times = Vec::from_iter(times);
    times.sort_by(f64::total_cmp);
    times[(times.len() - 1) * percent / 100]
}

fn take(cluster: &Cluster, path: &str) -> f64 {
    seconds(|| cluster.ctl(&["snapshot", "create", path]).ok())
}

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    cluster.add_mount_with("cache=none");
    for volume in ["data", "tree"] {
        fs::create_dir(cluster.mount(0).join(volume))?;
        cluster.ctl(&["volume", "create", &format!(":/{volume}")]).ok();
    }
    Ok(vec![data(&cluster)?, names(&cluster, scale.files)?])
}

fn data(cluster: &Cluster) -> Result<Value> {
    let (file, block) =
        (File::create_new(cluster.mount(0).join("data/file"))?, tree::bytes(2, 4096));
    file.write_all_at(&tree::bytes(1, BLOCKS as usize * 4096), 0).and_then(|()| file.sync_all())?;
    let write = |number: u64| {
        seconds(|| {
            file.write_all_at(&block, number * 7919 % BLOCKS * 4096)
                .and_then(|()| file.sync_data())
                .expect("a write")
        })
    };
    let read = |path: &Path| {
        let dd = Program::new("dd").arg(format!("if={}", path.display())).args([
            "of=/dev/null",
            "bs=1M",
            "iflag=nocache",
        ]);
        quantile((0..5).map(|_| seconds(|| dd.ok())), 50)
    };
    let stored =
        || cluster.objects().iter().flat_map(fs::metadata).map(|of| of.blocks() * 512).sum::<u64>();
    let live = cluster.mount(1).join("data/file");
    let (plain_write, plain_read, before, memory) =
        (quantile((0..OVERWRITES).map(write), 50), read(&live), stored(), cluster.memory());
    cluster.ctl(&["snapshot", "create", ":/data", "first"]).ok();
    let (first_write, saved, mut numbers) =
        (quantile((0..OVERWRITES).map(write), 50), stored() - before, OVERWRITES..);
    let longest_write = |_| {
        std::thread::scope(|scope| {
            let taking = scope.spawn(|| take(cluster, ":/data"));
            numbers.by_ref().take_while(|_| !taking.is_finished()).map(write).fold(0.0, f64::max)
        })
    };
    let pauses = Vec::from_iter((1..SNAPSHOTS).map(longest_write));
    Ok(json!({
        "case": format!("synced overwrites of 4 KiB in a file of 64 MiB, through {SNAPSHOTS} snapshots"),
        "first_overwrite_times_plain": first_write / plain_write,
        "bytes_per_overwrite_and_replica": saved / OVERWRITES / 3,
        "longest_write_p50_ms": 1e3 * quantile(pauses.iter().copied(), 50),
        "longest_write_p99_ms": 1e3 * quantile(pauses.into_iter(), 99),
        "live_read_times_plain": read(&live) / plain_read,
        "oldest_snapshot_read_times_plain": read(&cluster.mount(1).join("data/.snapshots/first/file")) / plain_read,
        "more_memory_of_all_nodes_mib": cluster.memory().saturating_sub(memory) >> 20,
    }))
}

fn names(cluster: &Cluster, files: usize) -> Result<Value> {
    let (mut times, directories) = (Vec::new(), files.div_ceil(1000).max(2));
    for directory in 0..directories {
        let folder = cluster.mount(0).join(format!("tree/{directory}"));
        fs::create_dir(&folder)?;
        (0..1000).try_for_each(|name| File::create_new(folder.join(name.to_string())).map(drop))?;
        if directory == 0 || directory + 1 == directories {
            times.push(quantile((0..9).map(|_| take(cluster, ":/tree")), 50));
        }
    }
    Ok(json!({
        "case": format!("create with {directories} thousand files"),
        "milliseconds": 1e3 * times[1],
        "times_one_thousand": times[1] / times[0],
    }))
}
