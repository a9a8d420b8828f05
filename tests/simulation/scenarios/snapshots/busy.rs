//! Snapshots on a busy machine, whose nodes stall and whose disks are slow. No writer may see an error.

use std::ops::Range;

use ministry_client::Caching;
use ministry_types::MinistryId;
use ministry_types::government::NodeCondition;

use super::{MOUNTS, Relay, prepare};
use crate::run::Run;
use crate::scenarios::bad_node::is_whole;
use crate::scenarios::programs::{RECOVERS, president, start_with, until_working};
use crate::trace;
use crate::world::node_count;

/// The attempts that `ministryctl snapshot create` makes.
const ATTEMPTS: u32 = 20;
/// Timeout of a snapshot, in milliseconds.
const TAKEN: u64 = 180_000;
/// Duration of a stall of two nodes, in milliseconds.
const LONG_STALL: u64 = 3_000;
/// Durations of the stalls of single nodes, in milliseconds. Most are long enough for a failover.
const SHORT_STALLS: Range<u64> = 100..800;
/// Duration of a sync of a slow log, in milliseconds. A commit still ends before its timeout.
const SLOW_SYNC: u64 = 1_500;
/// After so many failed attempts, a hold of 4 s was too short.
const FAILURES_OF_LONG_HOLD: u32 = 3;

pub fn play(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let (relay, _) = prepare(run, 6)?;
    for mount in 0..MOUNTS {
        let relay = relay.clone();
        start_with(run, "writer", Caching::Full, move |client| relay.write(client, mount));
    }
    run.steps(500).then_some(())?;
    for take in [take_in_long_stall, take_in_short_stalls, take_with_slow_disks] {
        take(run, &relay)?;
        run.until("all nodes are back", RECOVERS, is_whole).then_some(())?;
    }
    relay.is_over.set();
    until_working(run, 0).then_some(())?;
    relay.read_all(run).map(drop)
}

/// Most members of a ministry count as down when the request arrives. The president does not refuse it.
fn take_in_long_stall(run: &mut Run, relay: &Relay) -> Option<()> {
    let president = run.world.id(president(run)?);
    let members = run.map().ministries[&MinistryId::ROOT].members.iter().copied();
    let stalled = Vec::from_iter(members.filter(|node| *node != president).take(2));
    for node in &stalled {
        run.world.pause(run.world.number(*node)?, LONG_STALL);
    }
    let are_down = |run: &Run| {
        stalled.iter().all(|node| run.map().nodes[node].condition == NodeCondition::Down)
    };
    run.until("the nodes count as down", LONG_STALL, are_down).then_some(())?;
    relay.order(run);
    let has_begun = |run: &Run| are_down(run) && run.routing().snapshots.taking.is_some();
    run.until("an attempt begins in the stall", LONG_STALL, has_begun).then_some(())?;
    await_snapshot(run, relay, |_| {}).map(drop)
}

/// One node after the other stalls.
fn take_in_short_stalls(run: &mut Run, relay: &Relay) -> Option<()> {
    let mut next = 0;
    for _ in 0..3 {
        relay.order(run);
        await_snapshot(run, relay, |run| {
            if run.world.tick() >= next {
                let (node, time) = (run.draw(0..node_count() as u64), run.draw(SHORT_STALLS));
                run.world.pause(node as usize, time);
                next = run.world.tick() + time;
            }
        })?;
    }
    Some(())
}

/// The hold doubles until it is long enough. Only a snapshot that meets a change under way needs more than 4 s.
fn take_with_slow_disks(run: &mut Run, relay: &Relay) -> Option<()> {
    (0..node_count()).for_each(|node| run.world.slow_disk(node, Some(SLOW_SYNC)));
    for _ in 0..8 {
        relay.order(run);
        if await_snapshot(run, relay, |_| {})? >= FAILURES_OF_LONG_HOLD {
            (0..node_count()).for_each(|node| run.world.slow_disk(node, None));
            return Some(());
        }
    }
    trace::breach("no snapshot has needed a long hold");
    None
}

/// Runs until the snapshot that was ordered is taken. Returns the number of failed attempts.
fn await_snapshot(
    run: &mut Run,
    relay: &Relay,
    mut meanwhile: impl FnMut(&mut Run),
) -> Option<u32> {
    let (before, deadline, mut failures) = (relay.taken.lock().len(), trace::tick() + TAKEN, 0);
    while relay.taken.lock().len() == before {
        let failure = run.routing().snapshots.failure.as_ref();
        failures = failures.max(failure.map_or(0, |last| last.count));
        if failures >= ATTEMPTS || trace::tick() > deadline {
            trace::breach(format_args!("no snapshot is taken: {failure:?}"));
        }
        meanwhile(run);
        run.steps(1).then_some(())?;
    }
    trace::note(format_args!("a snapshot is taken after {failures} failed attempts"));
    Some(failures)
}
