//! How much metadata nine small disks take until the first `ENOSPC`, with the balancer off and on.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use ministry_client::Caching;
use ministry_tests::Plan;
use ministry_types::{FsError, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::{SMALL_FILE_BYTES, put};
use super::rig::Rig;

const DISK_BYTES: u64 = 384 << 20;
const DIRECTORIES: usize = 96;
/// Time in which each directory gets a file while the balancer is on. One disk then fills in five minutes.
const ROUND: Duration = Duration::from_millis(300);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (off, on) = (fill(scale, "off", ROUND / 4)?, fill(scale, "on", ROUND)?);
    let row = |case: &str, (files, ministries): (u64, usize)| {
        let mebibytes = (files * SMALL_FILE_BYTES as u64) >> 20;
        json!({"case": case, "mebibytes": mebibytes, "ministries": ministries, "gain": files as f64 / off.0 as f64})
    };
    Ok(vec![row("balancing off", off), row("balancing on", on)])
}

/// Returns the numbers of files and of ministries at the end.
fn fill(scale: &Scale, mode: &str, round: Duration) -> Result<(u64, usize)> {
    let plan = Plan {
        nodes: 9,
        mounts: 0,
        disk_bytes: Some(DISK_BYTES),
        threads: Some(16),
        ..Plan::default()
    };
    let mut rig = Rig::start(plan, None)?;
    let (directories, client) =
        (rig.fill(&[InodeId::ROOT], DIRECTORIES, 0)?, rig.client(Caching::Read)?);
    let (began, mut files, mut next_order) = (Instant::now(), 0, 0);
    rig.orders(&mut next_order);
    rig.cluster.ctl(&["balance", mode]).ok();
    for number in (1..).take_while(|_| began.elapsed() < scale.seconds(3600, 5)) {
        let started = Instant::now();
        let puts = directories.iter().zip(files..).map(|(at, file)| put(&client, *at, file));
        match rig.runtime.block_on(try_join_all(puts)) {
            Err(FsError::NoSpace) => break,
            made => files += made?.len() as u64,
        }
        for order in if number % 32 == 0 { rig.orders(&mut next_order) } else { Vec::new() } {
            eprintln!("  {files} files: {}: {}", order["text"], order["reason"]);
        }
        sleep(round.saturating_sub(started.elapsed()));
    }
    eprint!("{}", rig.cluster.ctl(&["balance"]).ok());
    rig.cluster.assert_all_run();
    Ok((files, rig.cluster.ministries().len()))
}
