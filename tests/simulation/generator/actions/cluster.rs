//! Migrations, faults and repairs. None of them changes the model.

use std::collections::BTreeSet;

use ministry_transport::Subject;
use ministry_types::{InodeId, Layout, MinistryId, ObjectId};
use ministry_wire::admin::MigrationGoal;

use super::mirror;
use crate::faults::{self, Fault};
use crate::generator::model::Object;
use crate::generator::stage::{Actor, MOUNTS, Stage};
use crate::generator::survey::first_wrong_byte;
use crate::run::Run;
use crate::scenarios::bad_node::harm::Harm;
use crate::scenarios::bad_node::{SETTLED, is_whole};
use crate::world::node_count;
use crate::{checker, group_splits, operator, tier, trace};

/// With so many ministries, [`split`] does nothing.
const MINISTRIES_MAX: usize = 3;
/// Timeout of a scrub, in milliseconds.
const SCRUB: u64 = 90_000;

/// The migration goes on beside the next actions. The president may refuse it.
fn migrate(stage: &mut Stage<'_>, goal: MigrationGoal) -> Option<()> {
    let batch = stage.one_of([3, 4, 8, 64]);
    stage.operate(|operator| async move { operator.begin_migration(goal, batch).await })?.map(drop)
}

fn other_ministry(stage: &mut Stage<'_>, than: MinistryId) -> Option<MinistryId> {
    stage.choose(stage.run.map().ministries.keys().copied().filter(|id| *id != than).collect())
}

pub fn split(stage: &mut Stage<'_>) -> Option<()> {
    (stage.run.map().ministries.len() < MINISTRIES_MAX).then_some(())?;
    let root = stage.object(Actor::OPERATOR, Object::is_directory)?;
    split_at(stage, root)
}

pub fn split_at(stage: &mut Stage<'_>, root: InodeId) -> Option<()> {
    migrate(stage, MigrationGoal::Split { roots: vec![root], nodes: Vec::new() })
}

/// Spreads a directory, or now and then ends the spread that there is.
pub fn spread(stage: &mut Stage<'_>) -> Option<()> {
    let (directory, ministries) = match stage.run.routing().spreads.all().keys().next().copied() {
        Some(directory) => stage.one_in(3).then_some((directory, None))?,
        None if stage.run.map().ministries.len() > MINISTRIES_MAX => return None,
        None => (stage.object(Actor::OPERATOR, Object::is_directory)?, Some(2)),
    };
    stage.operate(|operator| async move { operator.spread(directory, ministries).await })?
}

pub fn move_directory(stage: &mut Stage<'_>) -> Option<()> {
    let root = stage.object(Actor::OPERATOR, Object::is_directory)?;
    let target = other_ministry(stage, stage.run.map().ownership.owner(root)?)?;
    migrate(stage, MigrationGoal::Move { roots: vec![root], source: None, target })
}

pub fn merge(stage: &mut Stage<'_>) -> Option<()> {
    let source = other_ministry(stage, MinistryId::ROOT)?;
    let target = other_ministry(stage, source);
    migrate(stage, MigrationGoal::Merge { source, target })
}

/// Returns the objects that the named files may have at storage.
fn objects(stage: &Stage<'_>) -> Vec<ObjectId> {
    let large = stage.model.names.values().filter(|inode| stage.model[**inode].was_large);
    let object = |inode: &InodeId| stage.run.map().object_of(*inode, 0);
    BTreeSet::from_iter(large).into_iter().filter_map(object).collect()
}

pub fn split_groups(stage: &mut Stage<'_>) -> Option<()> {
    let object = stage.choose(objects(stage)).filter(|_| is_calm(stage.run))?;
    group_splits::order(&stage.run.world, &[object]);
    Some(())
}

pub fn check(stage: &mut Stage<'_>) -> Option<()> {
    let shared = (!stage.is_harmed).then(|| stage.run.shared.clone())?;
    let report =
        stage.operate(|operator| async move { checker::check(&operator, &shared).await })?;
    stage.require(report.damage.is_empty(), format_args!("the check reports {:?}", report.damage))
}

fn is_calm(run: &Run) -> bool {
    run.faults.as_ref().is_none_or(|faults| faults.have_ended(&run.world)) && is_whole(run)
}

pub fn await_calm(stage: &mut Stage<'_>) -> Option<()> {
    stage.until("the cluster has recovered", is_calm)
}

fn inject(stage: &mut Stage<'_>, fault: Fault, delay: u64) -> Option<()> {
    let hosts = stage.mounts[..MOUNTS].iter().map(|mount| mount.host).collect();
    stage.run.faults.as_mut().map(|faults| faults.add(trace::tick() + delay, fault, hosts))
}

/// A fault begins during one of the next calls. The last one is over by then, because two together may lose unsynced data.
pub fn fault(stage: &mut Stage<'_>) -> Option<()> {
    (is_calm(stage.run) || stage.one_in(2)).then(|| await_calm(stage))??;
    let (fault, delay) = (faults::draw_harmless(&mut stage.rng, MOUNTS), stage.below(100));
    inject(stage, fault, delay as u64)
}

/// All nodes lose power right after all mounts have synced.
pub fn blackout(stage: &mut Stage<'_>) -> Option<()> {
    blackout_during(stage, 0, |_| Some(()))
}

/// The same so many milliseconds after the begin of a call, which writes no data.
pub fn blackout_during(
    stage: &mut Stage<'_>,
    delay: u64,
    call: impl FnOnce(&mut Stage<'_>) -> Option<()>,
) -> Option<()> {
    mirror::end(stage)?;
    await_calm(stage)?;
    stage.sync(|_| true)?;
    inject(stage, Fault::Blackout(300), delay)?;
    let called = call(stage);
    stage.pass(delay + 1).and(called)
}

/// The files of one node are harmed, and the actions go on. Harm that no read can notice is left to the scenario `bad-node`.
pub fn bad_node(stage: &mut Stage<'_>) -> Option<()> {
    let harm = Some(Harm::draw(&mut stage.rng)).filter(|of| !of.is_silent() && !stage.is_harmed)?;
    await_calm(stage)?;
    stage.sync(|_| true)?;
    let (node, restarts) = (stage.suspect.0, stage.one_in(2));
    let (mut objects, stored) = (objects(stage), stage.run.world.objects(node));
    objects.retain(|object| stored.contains(object));
    let is_shadow = |of: &&ObjectId| {
        of.inode.is_shadow() && objects.iter().any(|live| live.inode == of.inode.file())
    };
    objects.extend(Vec::from_iter(stored.iter().filter(is_shadow)));
    objects.first()?;
    trace::note(format_args!("node {node} is bad: {harm:?} of {objects:?}"));
    if restarts {
        inject(stage, Fault::Crash(faults::Victim::Node(node), 300), 0)?;
        stage.pass(1)?;
    }
    harm.inflict(stage.run.world.disk(node), &stage.suspect.1, &objects, &mut stage.rng);
    stage.is_harmed = true;
    Some(())
}

/// Afterwards, each replica must have the bytes of the model.
pub fn scrub(stage: &mut Stage<'_>) -> Option<()> {
    stage.sync(|_| true)?;
    if std::mem::take(&mut stage.is_harmed) {
        // A scrub trusts the open files of recent changes.
        stage.pass(SETTLED)?;
    }
    let mut scrubbed = None;
    while scrubbed.as_ref() != Some(&stage.run.map().pgs) {
        await_calm(stage)?;
        scrubbed = Some(stage.run.map().pgs.clone());
        stage.run.guest("scrub", Subject::Operator, operator::scrub, SCRUB).then_some(())?;
    }
    let node = stage.below(node_count());
    stage.suspect = (node, stage.run.world.disk(node).copy());
    compare_replicas(stage)
}

pub fn compare_replicas(stage: &mut Stage<'_>) -> Option<()> {
    for object in objects(stage) {
        let inode = object.inode;
        let found = stage
            .must(Actor::OPERATOR, |client, me| async move { client.getattr(&me, inode).await })?;
        let Layout::Chunked { truncates, .. } = &found.layout else { continue };
        let (map, world, expected) =
            (stage.run.map(), &stage.run.world, &stage.model[inode].content);
        let records = tier::records(stage.run, inode);
        for member in map.pgs.get(map.pools.group_of(object))?.in_sync.keys() {
            let node = world.number(*member)?;
            let wrong = world.stored_now(node, object, 0..found.size, truncates).map(|bytes| {
                // A hole at the end is not stored.
                let mut bytes = bytes.to_vec();
                bytes.resize(expected.len(), 0);
                tier::overlay(stage.run, inode, &records, &mut bytes)
                    .expect("the tier has its pieces");
                first_wrong_byte(&bytes, expected)
            });
            let what = format_args!("node {node} has a wrong byte of {object}: {wrong:?}");
            stage.require(matches!(wrong, Ok(None)), what)?;
        }
    }
    Some(())
}
