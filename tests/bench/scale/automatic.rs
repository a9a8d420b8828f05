//! Creates under CPU quotas, from one ministry on, with the balancer off and on.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ministry_types::InodeId;
use serde_json::{Value, json};

use super::Scale;
use super::callers::Callers;
use super::plot::{self, Course};
use super::rig::{CLIENTS, Rig, with_gains};

/// The quota of each node. Linux hands it to cores in slices of 5 ms. With less than two slices in a period, a flush of
/// RocksDB starves the thread that answers pings, and this run is long enough for flushes.
const CORES: f64 = 0.24;
const STEP: Duration = Duration::from_secs(3);
/// The result is the rate in so many last steps.
const LAST_STEPS: usize = 10;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (off, without) = follow(scale, "off", scale.seconds(120, 6))?;
    let (on, with) = follow(scale, "on", scale.seconds(120, 90))?;
    if let Some(path) = &scale.plot {
        let written = std::fs::write(path, plot::svg(&with, &without)?);
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(with_gains(vec![off, on]))
}

fn follow(scale: &Scale, mode: &str, time: Duration) -> Result<(Value, Course)> {
    let mut rig = Rig::for_throughput(CORES)?;
    let trees = rig.fill(&[InodeId::ROOT], CLIENTS, if scale.quick { 10 } else { 1000 })?;
    let clients = rig.clients()?;
    rig.cluster.ctl(&["balance", mode]).ok();
    let (mut next_order, mut course, mut failovers) = (0, Course::default(), Vec::new());
    let founded = rig.orders(&mut next_order);
    let mut led: BTreeSet<_> = founded.iter().map(|order| order["subject"].to_string()).collect();
    if mode == "on" {
        // A node gets load only after a minute. All should be that old when the overload counts.
        sleep(Duration::from_secs(30));
    }
    rig.limit()?;
    let callers = Callers::create(rig.runtime.handle(), &clients, &trees);
    let (began, mut readings) = (Instant::now(), vec![rig.read(&callers)?]);
    while began.elapsed() < time {
        sleep(STEP);
        let (now, second) = (rig.read(&callers)?, began.elapsed().as_secs());
        course.rates.push((second, now.rate_since(&readings[readings.len() - 1]) as u64));
        readings.push(now);
        for order in rig.orders(&mut next_order) {
            let [word, text, reason] =
                ["order", "text", "reason"].map(|name| order[name].as_str().unwrap_or_default());
            eprintln!("  {second} s: {text}: {reason}");
            match word {
                // The first minister of a new ministry.
                "appoint" if led.insert(order["subject"].to_string()) => {}
                "appoint" if !reason.contains("predicted") => failovers.push(order),
                "ministry-condition" | "grant-range" | "result" => {}
                _ => course.orders.push((second, word.to_owned())),
            }
        }
    }
    callers.stop()?;
    let (last, case) = (readings.len() - 1, format!("balancing {mode}"));
    let mut row =
        readings[last].row_since(&readings[last.saturating_sub(LAST_STEPS)], &case, 1, &failovers);
    (row["rates_by_second"], row["orders_by_second"]) = (json!(course.rates), json!(course.orders));
    Ok((row, course))
}
