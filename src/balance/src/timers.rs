//! Measures how long conditions have held. It counts rounds, so a step of the clock does not matter.

use ministry_types::balance::Limit;
use ministry_types::load::LOAD_INTERVAL;

use crate::cluster::Cluster;
use crate::input::{Condition, Timers};

/// Returns the timers after this round.
///
/// Without valid loads, the timer of a high load starts again, and that of a low load pauses. Else
/// each merge into a ministry would make its other children wait for another hour.
pub fn advance(cluster: &Cluster<'_>) -> Timers {
    let mut timers = Vec::new();
    let mut note = |condition, holds: Option<bool>| {
        let before = || cluster.timers.get(&condition).copied();
        let time = match holds {
            Some(true) => Some(before().unwrap_or_default() + LOAD_INTERVAL),
            Some(false) => None,
            None => before(),
        };
        timers.extend(time.map(|time| (condition, time)));
    };
    let [overloaded, grow_above, shrink_below, merge_below] =
        [Limit::Overloaded, Limit::GrowAbove, Limit::ShrinkBelow, Limit::MergeBelow]
            .map(|limit| cluster.ratio(limit));
    for (index, node) in cluster.nodes.iter().enumerate() {
        let is_high = cluster.is_measured(index) && cluster.utilization(index) > overloaded;
        note(Condition::NodeHigh(node.id), Some(is_high));
    }
    for ministry in &cluster.ministries {
        let (id, is_known) = (ministry.id, cluster.has_loads(ministry));
        let clerks = |fewer| cluster.clerk_utilization(ministry, fewer);
        note(Condition::ApplyHigh(id), Some(is_known && ministry.minister.apply_busy > overloaded));
        note(Condition::ClerksHigh(id), Some(is_known && clerks(0) > grow_above));
        if ministry.clerks.iter().any(|clerk| clerk.is_added) {
            note(Condition::ClerksLow(id), is_known.then(|| clerks(1) <= shrink_below));
        }
        if cluster.state.made.contains(&id) {
            let parent = cluster.parent(ministry).filter(|it| is_known && cluster.has_loads(it));
            let is_quiet = parent.map(|parent| cluster.merged_load(ministry, parent) < merge_below);
            note(Condition::Quiet(id), is_quiet);
        }
    }
    timers.into_iter().collect()
}
