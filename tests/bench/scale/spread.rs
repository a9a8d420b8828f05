//! How evenly files lie on 30 equal nodes.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ministry_tests::{Cluster, Plan};
use serde_json::{Value, json};

use super::Scale;

const WRITERS: usize = 8;
const FILE_BYTES: usize = 300_000;
/// Several plans of the president.
const QUIET: Duration = Duration::from_secs(3);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (nodes, files) = if scale.quick { (10, 300) } else { (30, 3000) };
    // In memory, because each sync on a shared disk would wait for the data of all nodes.
    let cluster = Cluster::with(Plan { nodes, disk_bytes: Some(2 << 30), ..Plan::default() });
    let settling = settle(&cluster)?;
    let content = vec![7; FILE_BYTES];
    let mount = cluster.mount(0);
    let write = |first: usize| {
        (first..files).step_by(WRITERS).try_for_each(|number| {
            let mut file = File::create(mount.join(number.to_string()))?;
            file.write_all(&content)?;
            file.sync_all()
        })
    };
    std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..WRITERS).map(|first| scope.spawn(move || write(first))));
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })?;
    settle(&cluster)?;
    // What is on the disks, so that leftovers of moves count too.
    let objects = cluster.objects();
    ensure!(objects.len() >= 3 * files, "only {} replicas are stored", objects.len());
    let shares = (0..nodes).map(|node| cluster.data(node)).map(|folder| {
        let held = objects.iter().filter(|path| path.starts_with(&folder)).count();
        (held * nodes) as f64 / objects.len() as f64
    });
    Ok(vec![json!({
        "case": format!("{files} files of 300 kB on {nodes} equal nodes"),
        "fullest_of_mean": shares.clone().fold(0.0, f64::max),
        "emptiest_of_mean": shares.fold(f64::MAX, f64::min),
        "replicas": objects.len(),
        "seconds_to_settle": settling.as_secs_f64(),
    })])
}

/// Waits until the cluster is healthy and gives no more orders. Returns the time until the last one.
fn settle(cluster: &Cluster) -> Result<Duration> {
    let (began, mut next, mut time) = (Instant::now(), 0, Duration::ZERO);
    loop {
        ensure!(time < Duration::from_secs(300), "the placement groups do not settle");
        std::thread::sleep(QUIET / 6);
        let answer = cluster.json(&["events", "--from", &next.to_string()]);
        if let Some(index) =
            answer["events"].as_array().and_then(|all| all.last()?["index"].as_u64())
        {
            (next, time) = (index + 1, began.elapsed());
        } else if began.elapsed() > time + QUIET {
            cluster.wait_until_healthy();
            return Ok(time);
        }
    }
}
