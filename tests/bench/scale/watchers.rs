//! How long an event takes to reach one of many watchers, and what the change feed costs a writer.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use ministry_client::{Caching, WatchOptions};
use ministry_types::{Caller, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::{mkdir, touch};
use super::rig::Rig;

const WATCHES_PER_CLIENT: usize = 50;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (watchers, changes) = if scale.quick { (20, 10) } else { (1000, 100) };
    let rig = Rig::for_latency()?;
    Ok(vec![
        cost(&rig, 30 * changes, "off")?,
        measure(&rig, watchers, watchers, 2, Duration::from_millis(5))?,
        measure(&rig, watchers, 1, changes, Duration::from_millis(100))?,
        cost(&rig, 30 * changes, "on")?,
    ])
}

/// Creates files one after the other, each with its own commit.
fn cost(rig: &Rig, files: usize, feed: &str) -> Result<Value> {
    let client = rig.client(Caching::None)?;
    let directory = rig.runtime.block_on(mkdir(&client, InodeId::ROOT, feed))?;
    let (cpu, began) = (rig.nodes_cpu_seconds()?, Instant::now());
    for number in 0..files {
        rig.runtime.block_on(touch(&client, directory, &number.to_string()))?;
    }
    let row = json!({
        "case": format!("one writer, change feed {feed}"),
        "calls_per_second": files as f64 / began.elapsed().as_secs_f64(),
        "nodes_cpu_seconds": rig.nodes_cpu_seconds()? - cpu,
    });
    rig.runtime.block_on(client.shutdown()).ok();
    Ok(row)
}

/// Makes `rounds` changes in each directory. Times count from the beginning of the call, so they include its commit.
fn measure(
    rig: &Rig,
    watchers: usize,
    directories: usize,
    rounds: usize,
    pause: Duration,
) -> Result<Value> {
    let clients = (0..watchers.div_ceil(WATCHES_PER_CLIENT)).map(|_| rig.client(Caching::None));
    let (clients, writer) = (clients.collect::<Result<Vec<_>>>()?, rig.client(Caching::None)?);
    let mut delays = rig.runtime.block_on(async {
        let (mut watched, mut tasks, mut began) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..directories {
            watched.push(mkdir(&writer, InodeId::ROOT, &format!("{directories}-{number}")).await?);
        }
        for number in 0..watchers {
            let (client, at) = (&clients[number / WATCHES_PER_CLIENT], number % directories);
            let mut watch =
                client.watch(&Caller::root(), watched[at], WatchOptions::tree()).await?;
            tasks.push(tokio::spawn(async move {
                let mut arrivals = Vec::new();
                for round in 0..rounds {
                    let event = watch.next().await?;
                    ensure!(event.path == round.to_string().as_bytes(), "unexpected: {event:?}");
                    arrivals.push((round * directories + at, Instant::now()));
                }
                Ok(arrivals)
            }));
        }
        for change in 0..rounds * directories {
            tokio::time::sleep(pause).await;
            began.push(Instant::now());
            touch(&writer, watched[change % directories], &(change / directories).to_string())
                .await?;
        }
        let arrivals = tokio::time::timeout(Duration::from_secs(60), try_join_all(tasks)).await??;
        let arrivals = arrivals.into_iter().collect::<Result<Vec<_>>>()?.concat();
        for client in clients.iter().chain([&writer]) {
            client.shutdown().await.ok();
        }
        anyhow::Ok(Vec::from_iter(arrivals.into_iter().map(|(change, at)| at - began[change])))
    })?;
    delays.sort();
    let percentile = |percent: usize| delays[delays.len() * percent / 100].as_secs_f64() * 1e3;
    let what = if directories == 1 { "one directory" } else { "a directory each" };
    Ok(json!({
        "case": format!("{watchers} watchers on {what}, {pause:?} between changes"),
        "events": delays.len(),
        "median_ms": percentile(50),
        "p99_ms": percentile(99),
    }))
}
