//! The minister's CPU time for a cold query that it answers, and for one that it only validates.
//! Their ratio bounds the gain from clerks.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use ministry_client::{Caching, Client};
use ministry_types::limits::ACCESS_SETTLE_INTERVAL;
use ministry_types::{Caller, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::FILES_PER_DIRECTORY;
use super::quotas::cpu_seconds;
use super::rig::Rig;

/// A query of a client about a directory, or about the file with this number in it.
type Query<'a> = (&'a Client, InodeId, Option<usize>);

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (alone, with_clerks) = (measure(scale, false)?, measure(scale, true)?);
    let cases = ["lookup", "listing of 1,000 files with attributes"].into_iter().enumerate();
    let rows = cases.map(|(place, case)| {
        let ([answering, _], [validating, share]) = (alone[place], with_clerks[place]);
        json!({
            "case": case,
            "answering_microseconds": answering,
            "validating_microseconds": validating,
            "percent_answered_by_clerks": share,
            "ratio": validating / answering,
        })
    });
    Ok(rows.collect())
}

/// Returns [`cost`] for lookups and for listings.
fn measure(scale: &Scale, has_clerks: bool) -> Result<[[f64; 2]; 2]> {
    let mut rig = Rig::for_latency()?;
    match has_clerks {
        true => drop(rig.cluster.ctl(&["ministry", "clerks", "1", "2", "--wait"]).ok()),
        false => rig.restart_with("clerk_reads", "false"),
    }
    let directories = rig.populate(&[InodeId::ROOT], if scale.quick { 10_000 } else { 100_000 })?;
    let (looked_up, listed) = directories.split_at(directories.len() / 5);
    // The first listing changes the access time, which only the minister can do.
    let first = rig.client(Caching::None)?;
    cost(&rig, directories.iter().map(|directory| (&first, *directory, None)).collect(), 1)?;
    sleep(ACCESS_SETTLE_INTERVAL + Duration::from_secs(1));

    let clients = rig.clients()?;
    let of_all = |directory, file| clients.iter().map(move |client| (client, directory, file));
    let files =
        (0..FILES_PER_DIRECTORY).flat_map(|file| looked_up.iter().map(move |at| (*at, file)));
    let lookups = files.flat_map(|(directory, file)| of_all(directory, Some(file)));
    let listings = listed.iter().flat_map(|directory| of_all(*directory, None));
    Ok([cost(&rig, lookups.collect(), 288)?, cost(&rig, listings.collect(), 12)?])
}

/// Returns the minister's microseconds for each query, and the percentage that clerks have answered.
fn cost(rig: &Rig, queries: Vec<Query<'_>>, at_once: usize) -> Result<[f64; 2]> {
    let (minister, count) = (rig.processes[rig.cluster.minister(1)], queries.len() as f64);
    let answered = || -> f64 {
        let name = "ministry_clerk_queries_total{result=\"answered\"}";
        (0..rig.cluster.nodes()).map(|node| rig.cluster.metric(node, name)).sum()
    };
    let (answered_before, cpu_before) = (answered(), cpu_seconds(minister)?);
    let answers = stream::iter(queries).map(ask).buffer_unordered(at_once);
    rig.runtime.block_on(answers.try_collect::<()>())?;
    let cpu = cpu_seconds(minister)? - cpu_before;
    Ok([1e6 * cpu / count, 100.0 * (answered() - answered_before) / count])
}

async fn ask((client, directory, file): Query<'_>) -> Result<()> {
    let root = Caller::root();
    match file {
        Some(file) => {
            _ = client.lookup(&root, directory, format!("file-{file}").as_bytes()).await?
        }
        None => _ = client.list(&root, directory, 0, FILES_PER_DIRECTORY, true).await?,
    }
    Ok(())
}
