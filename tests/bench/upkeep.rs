//! The cluster's own work: what it costs when idle, and how fast it heals.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ministry_tests::{Cluster, Plan, Program, tree};

use crate::figures::Side;
use crate::sizes::{MIB, Sizes};
use crate::timing::once;

/// Time after which new ministries rest.
const CALMS_DOWN: Duration = Duration::from_secs(12);
/// Length of a sample.
const SAMPLE: Duration = Duration::from_secs(10);
/// The nodes are quiet if they use at most this much of a core during a sample.
const QUIET_PERCENT: f64 = 15.0;
const QUIET_SAMPLE: Duration = Duration::from_millis(300);
/// Longest wait for that.
const QUIET_WITHIN: Duration = Duration::from_secs(20);
/// Number of files that are healed.
const FILES: usize = 16;

/// Prints the CPU time of five idle nodes with twenty ministries.
pub fn idle() -> Result<()> {
    let mut cluster = Cluster::start();
    for number in 2..=20 {
        let path = cluster.mount(0).join(number.to_string());
        fs::create_dir(&path)?;
        cluster.ctl(&["ministry", "create", "--subtree", &format!("/{number}"), "--wait"]).ok();
        fs::write(path.join("file"), "content")?;
    }
    println!(
        "idle, a mount has used all 20 ministries: {:.1} % of a core",
        idle_percent(&mut cluster)?
    );
    cluster.mount_process(0).process().stop(CALMS_DOWN).context("the mount does not end")?;
    println!("idle, no mount: {:.1} % of a core", idle_percent(&mut cluster)?);
    Ok(())
}

/// Waits until the nodes have ended their background work, such as the purge of removed files.
pub fn until_quiet(cluster: &mut Cluster) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < QUIET_WITHIN {
        let had_orphans = has_orphans(cluster);
        let is_idle = cpu_percent(cluster, QUIET_SAMPLE)? <= QUIET_PERCENT;
        if is_idle && !had_orphans && !has_orphans(cluster) {
            break;
        }
    }
    Ok(())
}

/// The nodes are idle until each mount has checked the removed files, which takes seconds. Only then does the purge begin.
fn has_orphans(cluster: &Cluster) -> bool {
    let queued = r#"ministry_minister_orphans_queued{ministry="1"}"#;
    (0..cluster.nodes()).any(|node| cluster.metric(node, queued) > 0.0)
}

fn idle_percent(cluster: &mut Cluster) -> Result<f64> {
    sleep(CALMS_DOWN);
    cpu_percent(cluster, SAMPLE)
}

/// Returns the CPU time of all nodes during a sample, in percent of a core.
fn cpu_percent(cluster: &mut Cluster, sample: Duration) -> Result<f64> {
    let nodes: Vec<u32> = (0..cluster.nodes()).map(|node| cluster.running(node).id()).collect();
    // Fields 14 and 15 of proc_pid_stat(5), in hundredths of a second.
    let ticks = |id: &u32| -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{id}/stat"))?;
        status.split(' ').skip(13).take(2).map(|field| Ok(field.parse::<f64>()?)).sum()
    };
    let all = || nodes.iter().map(ticks).sum::<Result<f64>>();
    let before = all()?;
    sleep(sample);
    Ok((all()? - before) / sample.as_secs_f64())
}

/// Replaces a dead node of three, which had all data: once without clients, and once with one.
pub fn healing(sizes: &Sizes) -> Result<()> {
    let (mut cluster, mib) =
        (Cluster::with(Plan { nodes: 3, ..Plan::default() }), sizes.sequential_mib);
    let content = tree::bytes(9, mib * MIB / FILES);
    for number in 0..FILES {
        let mut file = File::create(cluster.mount(0).join(number.to_string()))?;
        file.write_all(&content).and_then(|()| file.sync_all())?;
    }
    let copy = Program::script("cp -r $from copy; sync -f copy");
    let copy = copy.dir(&cluster.scratch()).env("from", cluster.data(2).join("chunks"));
    let copied = once(mib, || {
        copy.ok();
        Ok(())
    })?;
    println!("plain copy of a node's files, synced: {:.0} MiB/s", copied.rate);
    let path = cluster.mount(0).join("0");
    let healthy = client(&path, |time| time > SAMPLE)?;
    let report = |when, side: Side| {
        let [p99, usual] = [&side, &healthy].map(|side| side.p99_ms.unwrap_or(f64::NAN));
        println!(
            "a client {when}: rate {:.2} of healthy, p99 {p99:.1} ms, {:.2} of healthy",
            side.rate / healthy.rate,
            p99 / usual
        );
    };
    for (old, has_client) in [(0, false), (1, true)] {
        cluster.kill_node(old);
        // The first call waits for the failover.
        client(&path, |time| time > SAMPLE / 5)?;
        report("while a node is dead", client(&path, |time| time > SAMPLE / 2)?);
        // A new node gets its share as soon as it has joined.
        let began = Instant::now();
        let new = cluster.add_node();
        let replace = cluster.ctl(&["node", "replace", cluster.id(old), "--by", cluster.id(new)]);
        let replacing = std::thread::spawn(move || replace.within(60 * SAMPLE).ok());
        if has_client {
            report("during healing", client(&path, |_| replacing.is_finished())?);
        }
        replacing.join().ok().context("the node was not replaced")?;
        let rate = mib as f64 / began.elapsed().as_secs_f64();
        let beside = if has_client { "beside a client" } else { "alone" };
        println!("healing {beside}: {rate:.0} MiB/s, {:.2} of the plain copy", rate / copied.rate);
    }
    Ok(())
}

/// Overwrites pages with a sync each, until `is_over` says so.
fn client(path: &Path, is_over: impl Fn(Duration) -> bool) -> Result<Side> {
    let file = File::options().write(true).open(path)?;
    let (began, mut calls) = (Instant::now(), Vec::new());
    while !is_over(began.elapsed()) {
        let call = Instant::now();
        file.write_all_at(&[1; 4096], calls.len() as u64 % 256 * 4096)?;
        file.sync_data()?;
        calls.push(call.elapsed());
    }
    Ok(Side::new(calls.len() as f64, began.elapsed(), &calls))
}
