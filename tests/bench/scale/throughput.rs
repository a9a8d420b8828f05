//! Throughput under CPU quotas, with ministries and clerks that are set by hand.

use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ministry_client::Caching;
use ministry_types::load::LOAD_INTERVAL;
use ministry_types::{Caller, InodeId};
use serde_json::Value;

use super::Scale;
use super::callers::Callers;
use super::rig::{CLIENTS, Rig, with_gains};
use crate::figures::Side;

/// The quota of each node. Five saturated nodes and their clients must fit on two cores.
const CORES: f64 = 0.12;

/// Committed creates with one, two and three ministries on separate nodes.
pub fn writes(scale: &Scale) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for (ministries, case) in [(1, "1 ministry"), (2, "2 ministries"), (3, "3 ministries")] {
        let mut rig = Rig::for_throughput(CORES)?;
        let tops = rig.fill(&[InodeId::ROOT], ministries, 0)?;
        let trees = rig.fill(&tops, CLIENTS / ministries, if scale.quick { 10 } else { 1000 })?;
        for (top, nodes) in (1..ministries).zip(rig.spare_nodes().chunks(3)) {
            rig.split(&format!("/{top}"), nodes)?;
        }
        let callers = Callers::create(rig.runtime.handle(), &rig.clients()?, &trees);
        sleep(scale.seconds(1, 0));
        let (began, before) = (Instant::now(), callers.calls());
        sleep(scale.seconds(3, 1));
        let unlimited = (callers.calls() - before) as f64 / began.elapsed().as_secs_f64();
        rig.limit()?;
        let mut row = measure(scale, &rig, callers, scale.seconds(2, 1), (case, ministries))?;
        row["calls_per_second_without_quotas"] = unlimited.into();
        rows.push(row);
    }
    Ok(with_gains(rows))
}

/// Uncached listings of 100 files with their attributes, with one, two and three ministries on separate nodes.
pub fn listings(scale: &Scale) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for (ministries, case) in [(1, "1 ministry"), (2, "2 ministries"), (3, "3 ministries")] {
        let mut rig = Rig::for_throughput(CORES)?;
        let directories =
            rig.fill(&rig.fill(&[InodeId::ROOT], ministries, 0)?, CLIENTS / ministries, 100)?;
        for (top, nodes) in (1..ministries).zip(rig.spare_nodes().chunks(3)) {
            rig.split(&format!("/{top}"), nodes)?;
        }
        let (clients, calls) = (rig.clients_with(Caching::None)?, Arc::new(Mutex::new(Vec::new())));
        rig.limit()?;
        let (warm_up, began, timed) = (2 * LOAD_INTERVAL, Instant::now(), Arc::clone(&calls));
        let callers = Callers::start(rig.runtime.handle(), &clients, 2, move |client, place, _| {
            let (directory, timed, start) =
                (directories[place], Arc::clone(&timed), Instant::now());
            async move {
                let listing = client.list(&Caller::root(), directory, 0, 200, true).await?;
                ensure!(listing.entries.len() == 100, "a listing is incomplete");
                timed
                    .lock()
                    .expect("no panic")
                    .extend((start > began + warm_up).then(|| start..Instant::now()));
                Ok(())
            }
        });
        let mut row = measure(scale, &rig, callers, warm_up, (case, ministries))?;
        let side = Side::of_calls(calls.lock().expect("no panic").clone());
        (row["p50_ms"], row["p99_ms"]) = (side.p50_ms.into(), side.p99_ms.into());
        rows.push(row);
    }
    Ok(with_gains(rows))
}

/// Cold lookups by the minister alone, and with two and four clerks.
pub fn reads(scale: &Scale) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for clerks in [0, 2, 4] {
        let mut rig = Rig::for_throughput(CORES)?;
        if clerks == 0 {
            rig.restart_with("clerk_reads", "false");
        }
        if clerks == 4 {
            rig.cluster.ctl(&["ministry", "clerks", "1", "2", "--wait"]).ok();
        }
        let files = if scale.quick { 20_000 } else { 50_000 };
        let directories = rig.populate(&[InodeId::ROOT], files)?;
        // A cache would fetch whole directories after some misses, and then answer by itself.
        let clients = rig.clients_with(Caching::None)?;
        rig.limit()?;
        let callers = Callers::look_up(rig.runtime.handle(), &clients, &directories);
        // The minister names its clerks when it has measured the load.
        let warm_up = if clerks == 0 { scale.seconds(2, 1) } else { 2 * LOAD_INTERVAL };
        rows.push(measure(scale, &rig, callers, warm_up, (&format!("{clerks} clerks"), 1))?);
    }
    Ok(with_gains(rows))
}

fn measure(
    scale: &Scale,
    rig: &Rig,
    callers: Callers,
    warm_up: Duration,
    (case, busy): (&str, usize),
) -> Result<Value> {
    let mut next_order = 0;
    rig.orders(&mut next_order);
    sleep(warm_up);
    let before = rig.read(&callers)?;
    sleep(scale.seconds(12, 2));
    let after = rig.read(&callers)?;
    callers.stop()?;
    Ok(after.row_since(&before, case, busy, &rig.orders(&mut next_order)))
}
