//! Random calls on all services, compared with one model.
//!
//! A seed draws volumes, mounts and the weights of the [`Action`]s. One call runs at a time, so the model knows each answer.
//! Write-behind, migrations, removals of trees, the mirror and the faults go on beside the calls. The faults are too short to
//! excuse a timeout or a loss. Longer ones, and calls that race, are the subject of [`crate::workloads`].

mod actions;
mod model;
mod stage;
mod survey;

use std::mem::ManuallyDrop;

use ministry_roles_node::government::{GrantOrder, Order};
use ministry_types::grants::{Grant, IdMap, Squash};
use ministry_types::volumes::VolumeId;
use rand::seq::IndexedRandom;

pub use self::actions::Action;
pub use self::actions::mounts::REPLAYED;
use self::actions::{
    cluster, cold, coordination, data, feed, mirror, mounts, names, snapshots, trash, volumes,
};
use self::stage::{Actor, MOUNTS, Stage, client_id};
use crate::run::Run;
use crate::trace;

/// Number of actions that a seed draws.
const ACTIONS: usize = 220;
/// Of so many consecutive seeds, one favours each action until that succeeds. So reaching a rare one needs no luck.
const ROTATION: usize = 10;
/// The weight that this adds, in the second half of a run.
const FAVOUR: u32 = 100;

/// Returns the number of nodes.
pub fn nodes(seed: u64) -> usize {
    if seed.is_multiple_of(4) { 4 } else { 3 }
}

pub fn play(run: &mut Run, seed: u64, has_tier: bool) -> Option<()> {
    run.come_up().then_some(())?;
    // After a failure it has open files, which only their hosts can drop.
    let stage = &mut *ManuallyDrop::new(Stage::new(run, seed)?);
    configure(stage)?;
    let is_coded = matches!(seed % 4, 0 | 3);
    if has_tier {
        cold::begin(stage, is_coded)?;
    }
    let actions =
        Action::ALL.iter().filter(|of| !of.needs_tier() || (has_tier && of.suits(is_coded)));
    let weights = Vec::from_iter(actions.map(|of| (*of, of.draw_weight(&mut stage.rng))));
    let (turn, open_for) = (stage.one_of([3, 10, 40]), stage.one_of([1, 4, 16]));
    trace::note(format_args!("weights: {weights:?}"));
    for number in 0..ACTIONS {
        if stage.one_in(turn) || stage.mounts[stage.current].grant.read_only {
            stage.current = stage.below(MOUNTS);
        }
        let is_favoured = |action: Action| {
            let is_its_turn = match number >= ACTIONS / 2 {
                true => action as usize % ROTATION == seed as usize % ROTATION,
                // These need a cluster that has not been harmed, or no snapshot.
                false => (5..ACTIONS / 4).contains(&number) && action.needs_tier(),
            };
            is_its_turn && !stage.run.reached.contains_key(&action.coverage())
        };
        let weight = |of: &(Action, u32)| of.1 + FAVOUR * u32::from(is_favoured(of.0));
        let action = weights.choose_weighted(&mut stage.rng, weight).ok()?.0;
        stage.action = format!("action {number} ({action:?})");
        trace::note(&stage.action);
        if action.run(stage).is_some() {
            stage.count(action.coverage());
        }
        (!trace::is_broken()).then_some(())?;
        if stage.one_in(open_for) {
            data::close(stage, |_| true)?;
        }
    }
    stage.action = "the last comparison".to_owned();
    finish(stage)
}

fn configure(stage: &mut Stage<'_>) -> Option<()> {
    if !stage.one_in(4) {
        feed::begin(stage)?;
    }
    let mut roots = vec![stage.model.top];
    for name in &model::NAMES[..stage.below(3)] {
        let parent = stage.choose(roots.clone())?;
        let root = names::make_directory(stage, Actor::OPERATOR, (parent, name), 0o777)?;
        volumes::create_at(stage, root)?;
        roots.push(root);
    }
    for root in &roots {
        if stage.one_in(3) {
            volumes::set_quota_of(stage, *root)?;
        }
        if !stage.one_in(3) {
            volumes::set_trash_of(stage, *root)?;
        }
    }
    if stage.one_in(3) {
        let parent = stage.choose(roots.clone())?;
        // A quota may refuse it.
        coordination::prepare_directory(stage, (parent, model::NAMES[2]));
    }
    for mount in 0..MOUNTS {
        if mount > 0 && !stage.one_in(4) {
            let all = Squash::All { uid: model::USERS[1].uid, gid: model::USERS[1].gid };
            let squash = stage.one_of([Squash::None, Squash::None, Squash::Root, all]);
            let grant = Grant {
                volume: VolumeId(stage.choose(roots.clone())?),
                read_only: mount == 2 && stage.one_in(2),
                ids: IdMap { squash, ..IdMap::default() },
            };
            let client = client_id(mount);
            stage.run.world.order(&Order::Grant(GrantOrder::Set { client, grant }));
            stage.mounts[mount].grant = grant;
            stage.pass(200)?;
        }
        stage.connect(mount)?;
    }
    Some(())
}

/// Compares each service with the model. Then nothing may be left of what was removed.
fn finish(stage: &mut Stage<'_>) -> Option<()> {
    let top = stage.model.top;
    cluster::await_calm(stage)?;
    mirror::end(stage)?;
    names::audit_by(stage, Actor::root_at(0))?;
    (0..MOUNTS).try_for_each(|mount| mounts::unmount(stage, mount))?;
    // A new mount has cached nothing, and a bad node has not been repaired yet.
    stage.connect(0)?;
    data::read_at_once(stage, Actor::root_at(0))?;
    mounts::unmount(stage, 0)?;
    if stage.is_harmed { cluster::scrub(stage) } else { cluster::compare_replicas(stage) }?;
    feed::catch_up(stage)?;
    volumes::compare_all_usage(stage)?;
    cluster::check(stage)?;
    snapshots::delete_all(stage)?;
    trash::purge_below(stage, top)?;
    if stage.run.routing().tiers.were_used() {
        cold::end(stage)?;
    }
    mounts::unmount(stage, Actor::OPERATOR.mount)?;
    stage.until("the migrations end", |run| run.routing().migrations.is_empty())?;
    stage.run.check_tree().then_some(())?;
    stage.until("removed files are gone", Run::has_no_orphans)
}
