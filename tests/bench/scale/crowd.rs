//! Throughput, idle cost and failover with 5 and with 500 library clients.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use ministry_client::{Caching, Client};
use ministry_types::InodeId;
use serde_json::{Value, json};

use super::Scale;
use super::callers::{mkdir, touch};
use super::rig::{Rig, with_gains};

/// Parallel calls of all clients together. They use the clients in turns.
const CALLERS: usize = 100;
/// All clients are on one machine, which gets a limited number of connections for each certificate.
const CLIENTS_PER_CERTIFICATE: usize = 100;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let counts = [5, if scale.quick { 20 } else { 500 }];
    Ok(with_gains(counts.into_iter().map(|count| measure(scale, count)).collect::<Result<_>>()?))
}

fn measure(scale: &Scale, count: usize) -> Result<Value> {
    let mut rig = Rig::for_latency()?;
    let (clients, period) = (connect(&rig, count)?, scale.seconds(8, 1));
    let (minister, cpu) = (rig.cluster.minister(1), rig.nodes_cpu_seconds()?);
    sleep(period);
    let idle = (rig.nodes_cpu_seconds()? - cpu) / period.as_secs_f64();
    let memory = rig.cluster.running(minister).memory();

    let calls = AtomicUsize::new(0);
    let create = async || {
        let number = calls.fetch_add(1, Relaxed);
        let (client, directory) = &clients[number % count];
        touch(client, *directory, &number.to_string()).await
    };
    let began = Instant::now();
    rig.runtime.block_on(try_join_all((0..CALLERS).map(async |_| {
        while began.elapsed() < period {
            create().await?;
        }
        anyhow::Ok(())
    })))?;
    let rate = calls.load(Relaxed) as f64 / began.elapsed().as_secs_f64();

    let (minister, began) = (rig.cluster.minister(1), Instant::now());
    rig.cluster.kill_node(minister);
    let pauses = (0..count).map(async |_| create().await.map(|()| began.elapsed()));
    let mut pauses: Vec<Duration> = rig.runtime.block_on(try_join_all(pauses))?;
    pauses.sort();
    Ok(json!({
        "case": format!("{count} clients"),
        "idle_nodes_cores": idle,
        "idle_minister_mib": memory >> 20,
        "calls_per_second": rate,
        "failover_median_seconds": pauses[count / 2].as_secs_f64(),
        "failover_longest_seconds": pauses[count - 1].as_secs_f64(),
    }))
}

/// Returns clients with a directory each.
fn connect(rig: &Rig, count: usize) -> Result<Vec<(Client, InodeId)>> {
    let identities = 0..count.div_ceil(CLIENTS_PER_CERTIFICATE);
    let identities: Vec<_> =
        identities.map(|number| rig.cluster.new_client(&format!("crowd-{number}"))).collect();
    let connect = async |number: usize| {
        let identity = &identities[number / CLIENTS_PER_CERTIFICATE];
        let client = Client::from_credentials(identity, Caching::Read).await?;
        let directory = mkdir(&client, InodeId::ROOT, &number.to_string()).await?;
        Ok((client, directory))
    };
    (0..count).map(|number| rig.runtime.block_on(connect(number))).collect()
}
