//! A load on one ministry, first with the balancer off, and then with its default limits.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::Scale;
use super::callers::Callers;
use super::loads::Load;
use super::rig::{Rig, with_gains};

/// The quota of each node. Linux hands it to cores in slices of 5 ms. With less than two slices in a period, a flush of
/// RocksDB starves the thread that answers pings, and this run is long enough for flushes.
const CORES: f64 = 0.2;
const STEP: Duration = Duration::from_secs(3);
/// The result is the rate in so many last steps.
const LAST_STEPS: usize = 10;
/// The same where flushes and compactions take a throttled disk for seconds, or where equal rates are expected.
const LAST_STEPS_LONG: usize = 30;

pub fn compare(scale: &Scale, load: Load) -> Result<Vec<Value>> {
    let mut rig =
        if load.throttles_disks() { Rig::for_disks()? } else { Rig::for_throughput(CORES)? };
    let callers = load.start(&rig)?;
    rig.limit()?;
    let began = Instant::now();
    let steps =
        if load.throttles_disks() || load == Load::Store { LAST_STEPS_LONG } else { LAST_STEPS };
    // The store slows down until compactions keep up with its deleted records.
    let warm_up = if load == Load::Store { 60 } else { 15 };
    let until = scale.seconds(warm_up + STEP.as_secs() * steps as u64, 6);
    let off = follow(&rig, &callers, "off", (began, until), steps)?;
    // A node gets load only after a minute, an overload with pauses counts slowly, and homes take long to copy.
    let end = match load {
        Load::Homes | Load::Bursts | Load::SlowDisks | Load::MixedDisks => 300,
        Load::Store => 270,
        _ => 165,
    };
    let on = follow(&rig, &callers, "on", (began, scale.seconds(end, 90)), steps)?;
    eprint!("{}", rig.cluster.ctl(&["balance"]).ok());
    callers.stop()?;
    Ok(with_gains(vec![off, on]))
}

fn follow(
    rig: &Rig,
    callers: &Callers,
    mode: &str,
    (began, until): (Instant, Duration),
    last_steps: usize,
) -> Result<Value> {
    let (mut next_order, mut rates, mut orders, mut failovers) =
        (0, Vec::new(), Vec::new(), Vec::new());
    let earlier = rig.orders(&mut next_order);
    let mut led: BTreeSet<_> = earlier.iter().map(|order| order["subject"].to_string()).collect();
    rig.cluster.ctl(&["balance", mode]).ok();
    let (start, mut readings) = (Instant::now(), vec![rig.read(callers)?]);
    while began.elapsed() < until {
        // The last steps must be one whole period of the bursts.
        sleep((STEP * readings.len() as u32).saturating_sub(start.elapsed()));
        let (now, second) = (rig.read(callers)?, began.elapsed().as_secs());
        rates.push((second, now.rate_since(&readings[readings.len() - 1]) as u64));
        readings.push(now);
        for order in rig.orders(&mut next_order) {
            let [word, text, reason] =
                ["order", "text", "reason"].map(|name| order[name].as_str().unwrap_or_default());
            eprintln!("  {second} s: {text}: {reason}");
            match word {
                // The first minister of a new ministry.
                "appoint" if led.insert(order["subject"].to_string()) => {}
                _ if reason.contains("; predicted") => orders.push((second, word.to_owned())),
                "appoint" => failovers.push(order),
                _ => {}
            }
        }
    }
    let (last, case) = (readings.len() - 1, format!("balancing {mode}"));
    let busy = usize::from(mode == "off" && rig.cluster.disks().is_empty());
    let mut row = readings[last].row_since(
        &readings[last.saturating_sub(last_steps)],
        &case,
        busy,
        &failovers,
    );
    (row["rates_by_second"], row["orders_by_second"]) = (json!(rates), json!(orders));
    Ok(row)
}
