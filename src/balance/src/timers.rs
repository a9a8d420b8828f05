//! Measures how long conditions have held. It counts rounds, so a step of the clock does not matter.

use std::time::Duration;

use ministry_types::balance::{Limit, Resource};
use ministry_types::load::LOAD_INTERVAL;

use crate::cluster::{Cluster, WHOLE, recent_usage};
use crate::input::{Condition, Obstacle, Timers};

/// What a round does to a timer.
#[derive(Clone, Copy)]
enum Tick {
    Up,
    /// At half the speed, because an interval in which a burst begins or ends is low too.
    Down,
    Pause,
    Reset,
}

/// For a high load. Loads from before a change of roles say nothing.
fn high(is_known: bool, holds: bool) -> Tick {
    match (is_known, holds) {
        (true, true) => Tick::Up,
        (true, false) => Tick::Down,
        _ => Tick::Reset,
    }
}

/// For a low load. Without the pause, each merge into a ministry would make its other children wait anew.
fn low(holds: Option<bool>) -> Tick {
    holds.map_or(Tick::Pause, |holds| if holds { Tick::Up } else { Tick::Reset })
}

/// Returns the timers after this round.
pub fn advance(cluster: &Cluster<'_>) -> Timers {
    let (mut timers, remembered) = (Vec::new(), 2 * cluster.time(Limit::OverloadedFor));
    let mut note = |condition, tick| {
        let before = || cluster.timers.get(&condition).copied().unwrap_or_default();
        let time = match tick {
            Tick::Up => before() + LOAD_INTERVAL,
            Tick::Down => before().min(remembered).saturating_sub(LOAD_INTERVAL / 2),
            Tick::Pause => before(),
            Tick::Reset => Duration::ZERO,
        };
        timers.extend((!time.is_zero()).then_some((condition, time)));
    };
    let [overloaded, grow_above, shrink_below, merge_below] =
        [Limit::Overloaded, Limit::GrowAbove, Limit::ShrinkBelow, Limit::MergeBelow]
            .map(|limit| cluster.ratio(limit));
    for (index, node) in cluster.nodes.iter().enumerate() {
        let tick = match recent_usage(node) {
            Some(_) => high(cluster.is_measured(index), cluster.utilization(index) > overloaded),
            None => Tick::Down,
        };
        note(Condition::NodeHigh(node.id), tick);
        let is_busy = cluster.level(Resource::LogDisk, index) > overloaded;
        note(Condition::LogBusy(node.id), high(true, is_busy));
    }
    for ministry in &cluster.ministries {
        let (id, is_known) = (ministry.id, cluster.has_loads(ministry));
        let (clerks, is_made) =
            (|fewer| cluster.clerk_utilization(ministry, fewer), cluster.state.made.contains(&id));
        note(Condition::ApplyHigh(id), high(is_known, ministry.minister.apply_busy > overloaded));
        note(Condition::ClerksHigh(id), high(is_known, clerks(0) > grow_above));
        if ministry.clerks.iter().any(|clerk| clerk.is_added) {
            note(Condition::ClerksLow(id), low(is_known.then(|| clerks(1) <= shrink_below)));
        }
        if is_made {
            let parent = cluster.parent(ministry).filter(|it| is_known && cluster.has_loads(it));
            let is_quiet = parent.map(|parent| {
                let log_disk = ministry.minister.log_disk + parent.minister.log_disk;
                cluster.merged_load(ministry, parent).max(log_disk) < merge_below
            });
            note(Condition::Quiet(id), low(is_quiet));
        }
        let is_congested = cluster.congested_member(ministry).is_some();
        // A saturated disk can cause failovers, which must not put its relief off for ever.
        let is_paused = !is_known && ministry.obstacle != Some(Obstacle::Migrating);
        note(
            Condition::LogHigh(id),
            if is_paused { Tick::Pause } else { high(is_known, is_congested) },
        );
        let is_large = ministry.size() > WHOLE || cluster.crowded_member(ministry).is_some();
        note(Condition::Large(id), high(ministry.obstacle.is_none(), is_large));
        note(
            Condition::Entangled(id),
            high(is_known, is_made && cluster.partner(ministry).is_some()),
        );
    }
    timers.into_iter().collect()
}
