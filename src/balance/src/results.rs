//! Measures what earlier steps have achieved.

use std::time::Duration;

use ministry_types::balance::{BalanceOrder, Resource, Rule, Step, percent, time_text};
use ministry_types::load::Permille;

use crate::cluster::{Cluster, WHOLE};
use crate::input::Ministry;

/// Time from the end of a step to its measurement, unless `rest` lets the next step begin sooner.
const MEASURED_AFTER: Duration = Duration::from_secs(120);
/// How much longer a measurement waits for valid loads.
const PATIENCE: Duration = Duration::from_secs(60);
/// Writes per second below which their cost is mostly noise.
const WRITES_MIN: u32 = 20;
const MILLION: u64 = 1_000_000;

/// See [`Step::write_cost`].
pub fn write_cost(ministry: &Ministry) -> Option<u64> {
    let minister = &ministry.minister;
    let load = u64::from(minister.write + minister.apply);
    (minister.writes >= WRITES_MIN).then(|| load * MILLION / u64::from(minister.writes))
}

/// Returns the results that should be recorded now, with their reasons.
pub fn due(cluster: &Cluster<'_>) -> Vec<(BalanceOrder, String)> {
    let wait = |step: &Step| MEASURED_AFTER.min(cluster.waits().rest(step.rule));
    let ledger = cluster.state.ledger.iter();
    let open = ledger
        .filter(|(_, entry)| !entry.has_result && entry.age(cluster.now) >= wait(&entry.step));
    let results = open.filter_map(|(&index, entry)| {
        let (step, age) = (&entry.step, entry.age(cluster.now));
        let resource = cluster.resources.get(&index).copied().unwrap_or(Resource::Cpu);
        let measured = measure(cluster, step, resource);
        let sigma = measured.and_then(|_| sigma(cluster, step));
        let what = match resource {
            Resource::LogDisk => "the highest busy time of the log's disk at the nodes concerned",
            Resource::Space => "the used space on the fullest disk concerned",
            Resource::Size => "the size of the larger ministry, as a part of the limit",
            _ if step.watched.is_empty() => "the busy time of apply",
            _ => "the highest utilization of the nodes concerned",
        };
        let mut reason = match measured {
            Some(_) => format!("{what}, {} after the end", time_text(age)),
            None if age < wait(step) + PATIENCE => return None,
            None => "its nodes were silent, or took part in other orders".to_owned(),
        };
        reason.extend(sigma.map(|it| format!("; a clerk costs the minister {} (σ)", percent(it))));
        Some((BalanceOrder::RecordResult { index, measured, sigma }, reason))
    });
    results.collect()
}

fn measure(cluster: &Cluster<'_>, step: &Step, resource: Resource) -> Option<Permille> {
    if step.watched.is_empty() {
        return step.ministries().try_fold(0, |most, id| {
            let ministry = cluster.ministry(id).filter(|it| cluster.has_loads(it))?;
            Some(most.max(if resource == Resource::Size {
                ministry.size()
            } else {
                ministry.minister.apply_busy
            }))
        });
    }
    step.watched.iter().try_fold(0, |most, id| {
        let node = cluster.nodes.binary_search_by_key(id, |node| node.id).ok()?;
        cluster.is_measured(node).then(|| cluster.level(resource, node).max(most))
    })
}

/// Returns the mean of the old σ and the measured one, because the mix of writes changes too.
fn sigma(cluster: &Cluster<'_>, step: &Step) -> Option<Permille> {
    let ministry = cluster.ministry(step.ministry).filter(|it| cluster.has_loads(it))?;
    let (before, after) = (step.write_cost?, write_cost(ministry)?);
    let (fewer, more) = if step.rule == Rule::Grow { (before, after) } else { (after, before) };
    let load = more.saturating_sub(fewer).saturating_mul(ministry.minister.writes.into()) / MILLION;
    Some(cluster.state.sigma(step.ministry).midpoint(load.min(WHOLE.into()) as Permille))
}
