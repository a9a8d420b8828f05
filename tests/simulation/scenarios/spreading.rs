//! A spread directory, from the operator's order to its removal.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use ministry_client::Caching;
use ministry_types::balance::{Holder, bucket_of};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use parking_lot::Mutex;

use super::governed;
use super::programs::{
    RECOVERS, Signal, begin_migration, call, kill, kill_nodes, minister, mkdir, operate, president,
    recover, start, start_with, until_migrated, until_working,
};
use super::transactions::{delay, until_phase};
use crate::clients::me;
use crate::phases::Phase;
use crate::run::Run;
use crate::trace;

const HOMES: usize = 100;
const RACED: usize = 6;

pub fn play(run: &mut Run) -> bool {
    run.come_up() && cancelled(run).is_some() && life(run).is_some() && recover(run)
}

/// The split that makes a holder waits for a client, and is cancelled. The directories of that time must stay.
fn cancelled(run: &mut Run) -> Option<()> {
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "jobs").await })?;
    make(run, top, 0..4)?;
    let is_over = Signal::default();
    let ends = is_over.clone();
    let bystander = start(run, "bystander", |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        ends.wait().await;
        Ok(client)
    });
    run.steps(200);
    run.world.pause(bystander, 3_500);
    operate(run, move |operator| async move {
        operator.spread(top, Some(2)).await.expect("it is accepted")
    });
    run.until("the holder serves", RECOVERS, |run| governed(run) == 2).then_some(())?;
    run.steps(300);
    let made = make(run, top, 4..10)?;
    assert_eq!(run.routing().migrations[&MinistryId::ROOT].moved, 0, "the split still waits");
    operate(run, move |operator| async move {
        operator.spread(top, None).await.expect("it is accepted");
        operator.cancel_migration(MinistryId::ROOT).await;
    });
    until_migrated(run).then_some(())?;
    is_over.set();
    until_working(run, 0).then_some(())?;
    call(run, |client| async move {
        let caller = me();
        try_join_all(made.iter().map(|directory| client.getattr(&caller, *directory))).await
    })?;
    recover(run).then_some(())
}

fn life(run: &mut Run) -> Option<()> {
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "home").await })?;
    let mut homes = make(run, top, 0..10)?;
    operate(run, move |operator| async move {
        operator.spread(top, Some(3)).await.expect("it is accepted")
    });
    until_placed(run, top, &homes, 3)?;
    for phase in [Phase::Locked, Phase::Committed] {
        for victim in Vec::from_iter(run.map().ministries.keys().copied().take(2)) {
            homes.extend(race(run, top, Some((phase, victim)))?);
            until_placed(run, top, &homes, 3)?;
        }
    }
    run.steps(5_000);
    let (before, born) = (intervals(run), race(run, top, None)?);
    until_placed(run, top, &born, 3)?;
    if intervals(run) > before {
        trace::breach("new directories were not made at their holders");
    }
    // So many at once are made at the owner, and move.
    homes.extend(make(run, top, 10..HOMES)?);
    interrupt(run)?;
    until_placed(run, top, &homes, 3)?;

    // Trees that grow side by side need no further intervals.
    let (before, all) = (intervals(run), homes.clone());
    start_with(run, "builder", Caching::Full, |client| async move {
        for name in ["a", "b"] {
            try_join_all(all.iter().map(|home| mkdir(&client, *home, name))).await?;
        }
        Ok(client)
    });
    until_working(run, 0).then_some(())?;
    if intervals(run) > before.min(2 * HOMES) + 3 {
        trace::breach(format_args!("{before} intervals have become {}", intervals(run)));
    }

    // A merge is refused until the president has seen both ministries serve.
    (run.steps(3_000) && recover(run)).then_some(())?;
    let source = *run.map().ministries.keys().last()?;
    begin_migration(run, MigrationGoal::Merge { source, target: Some(MinistryId::ROOT) })?;
    until_placed(run, top, &homes, 2)?;
    call(run, |client| async move { client.remove_tree(&me(), InodeId::ROOT, b"home").await })?;
    interrupt(run)?;
    let is_tidy = |run: &Run| run.routing().spreads.all().is_empty() && intervals(run) < 40;
    (run.until("the map is small again", 3 * RECOVERS, is_tidy) && until_migrated(run))
        .then_some(())
}

fn intervals(run: &Run) -> usize {
    run.map().ownership.intervals().len()
}

fn make(run: &mut Run, top: InodeId, numbers: Range<usize>) -> Option<Vec<InodeId>> {
    let names: Vec<String> = numbers.map(|number| number.to_string()).collect();
    call(run, move |client| async move {
        try_join_all(names.iter().map(|name| mkdir(&client, top, name))).await
    })
}

/// Two clients make the same directories, as `mkdir -p` does, and use them at once. A minister fails after a phase.
fn race(run: &mut Run, top: InodeId, fault: Option<(Phase, MinistryId)>) -> Option<Vec<InodeId>> {
    let (tick, made) = (trace::tick(), Arc::new(Mutex::new(Vec::new())));
    for racer in ["first", "second"] {
        let made = Arc::clone(&made);
        start_with(run, racer, Caching::Full, move |client| async move {
            for name in (0..RACED).map(|number| format!("{tick}-{number}")) {
                match mkdir(&client, top, &name).await {
                    Err(FsError::Exists) => {}
                    result => made.lock().push(result?),
                }
                mkdir(&client, client.lookup(&me(), top, name.as_bytes()).await?.inode, racer)
                    .await?;
            }
            Ok(client)
        });
    }
    let is_struck = match fault {
        Some((phase, victim)) => {
            until_phase(run, (MinistryId::ROOT, phase)) && kill(run, Some(victim))
        }
        // A holder gets its result late.
        None => {
            let source = MinistryId::ROOT;
            let apart = run
                .map()
                .ministries
                .keys()
                .copied()
                .find(|id| minister(run, *id) != minister(run, source));
            apart.is_none_or(|holder| {
                until_phase(run, (holder, Phase::Locked))
                    && until_phase(run, (source, Phase::Committed))
                    && delay(run, source, holder)
            })
        }
    };
    (is_struck && until_working(run, 0) && recover(run)).then_some(())?;
    let made = made.lock().clone();
    assert_eq!(made.len(), RACED, "each is made once");
    Some(made)
}

/// Kills the president or one of the two ministers during the next chore.
pub fn interrupt(run: &mut Run) -> Option<()> {
    run.until("a chore begins", 2 * RECOVERS, |run| !run.routing().migrations.is_empty());
    let chore = run.routing().migrations.values().next()?;
    let node = [president(run)?, minister(run, chore.source), minister(run, chore.target)]
        [trace::tick() as usize % 3];
    (run.steps(trace::tick() % 61) && kill_nodes(run, node..node + 1)).then_some(())
}

fn until_placed(run: &mut Run, top: InodeId, homes: &[InodeId], ministries: usize) -> Option<()> {
    let is_placed = |run: &Run, home: &InodeId| {
        let holder = run
            .routing()
            .spreads
            .all()
            .get(&top)
            .map(|it| it.holder(bucket_of(*home), MinistryId::ROOT));
        holder == run.map().ownership.owner(*home).map(Holder::Ministry)
    };
    let are_placed = |run: &Run| {
        run.routing().migrations.is_empty() && homes.iter().all(|home| is_placed(run, home))
    };
    run.until("the homes are placed", 2 * RECOVERS, are_placed).then_some(())?;
    let owners = BTreeSet::from_iter(homes.iter().map(|home| run.map().ownership.owner(*home)));
    // A racer that loses uses up a bucket too, so the few directories of one race can miss a holder.
    let missed = usize::from(homes.len() <= RACED);
    assert!(owners.len() + missed >= ministries, "{owners:?}");
    assert_eq!(run.map().ministries.len(), ministries);
    Some(())
}
