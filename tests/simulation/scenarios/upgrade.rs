//! A rolling upgrade: from the last release to this one, or to the level that stands for the next.
//!
//! A node that gets an entry or a state above its own level gives up, which ends the run.

use ministry_client::{Caching, Client, NewObject};
use ministry_namespace::Namespace;
use ministry_types::format::{FeatureLevel, WIRE_VERSION};
use ministry_types::placement::PlacementGroup;
use ministry_types::upgrade::FINALIZE_AFTER;
use ministry_types::{FsError, InodeId, MinistryId};

use super::governed;
use super::programs::{
    RECOVERS, Signal, create_ministries, minister, mkdir, operate, president, recover, start_with,
    until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const LAST_RELEASE: FeatureLevel = FeatureLevel(FeatureLevel::SUPPORTED.0 - 1);
/// Time in which a level that rises too early would have risen, in milliseconds.
const HOLDS: u64 = 500;

/// Returns the old and the new level.
fn levels(seed: u64) -> [FeatureLevel; 2] {
    match seed % 4 {
        0 | 1 => [LAST_RELEASE, FeatureLevel::SUPPORTED],
        _ => [FeatureLevel::SUPPORTED, FeatureLevel::TRIAL],
    }
}

/// Selects the release of the nodes and clients that start from now on.
fn select(run: &mut Run, level: FeatureLevel) {
    run.world.level = level;
    run.world.wire_version_max = WIRE_VERSION + level.0 - FeatureLevel::SUPPORTED.0;
}

pub fn idle(run: &mut Run, seed: u64) -> bool {
    select(run, levels(seed)[0]);
    if !run.come_up() {
        return false;
    }
    create_ministries(run, 1);
    until_working(run, 0) && upgrade(run, seed) && recover(run)
}

pub fn busy(run: &mut Run, seed: u64) -> bool {
    let [old, new] = levels(seed);
    select(run, old);
    if !run.come_up() {
        return false;
    }
    select(run, if seed % 3 == 1 { old } else { new });
    run.begin_work().is_some() && upgrade(run, seed) && run.end_work()
}

fn upgrade(run: &mut Run, seed: u64) -> bool {
    let levels @ [old, new] = levels(seed);
    let new_mode = if new == FeatureLevel::TRIAL { 0o755 } else { 0o777 };
    // The first acts before the finalization, the others after it.
    let [early, old, new] = [(new, 0o777), (old, 0o777), (new, new_mode)]
        .map(|(level, mode)| start_mount(run, level, mode));
    roll_forth_and_back(run, levels)
        && let_act(run, &early)
        && finalize(run, levels, seed.is_multiple_of(2))
        && let_act(run, &old)
        && let_act(run, &new)
}

fn roll_forth_and_back(run: &mut Run, levels @ [old, new]: [FeatureLevel; 2]) -> bool {
    if !(0..node_count()).all(|node| install(run, node, new)) {
        return false;
    }
    let node = minister(run, MinistryId::ROOT);
    if !install(run, node, old) {
        return false;
    }
    operate(run, |operator| async move {
        if let Some(level) = operator.finalize().await {
            trace::breach(format_args!("level {level} is finalized with an old node"));
        }
    });
    stays_old(run, levels) && install(run, node, new)
}

/// A node is rolled back at the moment of the order. The president and a minister then crash.
fn finalize(run: &mut Run, levels @ [old, new]: [FeatureLevel; 2], by_itself: bool) -> bool {
    if !until_healthy(run) {
        return false;
    }
    let first = president(run).expect("it was waited for");
    let late = (first + 1) % node_count();
    run.world.pause(late, RECOVERS);
    if by_itself {
        // More, because the clocks differ.
        let later = 2 * FINALIZE_AFTER.as_millis() as i64;
        (0..node_count()).for_each(|node| run.world.move_clock(node, later));
    } else {
        operate(run, |operator| async move { _ = operator.finalize().await });
    }
    let has_risen = run
        .until("the rollback ends", RECOVERS, |run| run.routing().folder_level == new)
        && stays_old(run, levels)
        && install(run, late, old)
        && install(run, first, new)
        && stays_old(run, levels)
        && restart(run, late, new)
        && run.until("the level rises", RECOVERS, |run| run.routing().level == new);
    if has_risen && (0..node_count()).any(|node| run.world.folder_level(node) != new) {
        trace::breach("an old program would accept a data folder");
    }
    let follow = |run: &Run| ministry_levels(run).iter().all(|level| *level == new);
    has_risen
        && install(run, minister(run, MinistryId::ROOT), new)
        && run.until("the ministries follow", RECOVERS, follow)
}

fn restart(run: &mut Run, node: usize, level: FeatureLevel) -> bool {
    run.world.crash_node(node, true);
    select(run, level);
    run.world.start_node(node);
    run.until("the node announces its level", RECOVERS, |run| {
        run.map().nodes[&run.world.id(node)].profile.feature_level == level.0
    })
}

fn install(run: &mut Run, node: usize, level: FeatureLevel) -> bool {
    restart(run, node, level) && until_healthy(run)
}

fn until_healthy(run: &mut Run) -> bool {
    run.until("the cluster is healthy", RECOVERS, |run| {
        let is_whole = |group: &PlacementGroup| {
            group.is_whole()
                && group.in_sync.iter().all(|(node, process)| run.world.is_running(*node, *process))
        };
        run.map().pgs.groups.iter().all(is_whole)
            && president(run).is_some()
            && governed(run) == run.map().ministries.len()
    })
}

fn stays_old(run: &mut Run, [old, new]: [FeatureLevel; 2]) -> bool {
    if run.steps(HOLDS) && (run.routing().level != old || ministry_levels(run).contains(&new)) {
        trace::breach("a level has risen too early");
    }
    !trace::is_broken()
}

/// Returns the level of each member of each ministry.
fn ministry_levels(run: &Run) -> Vec<FeatureLevel> {
    let levels = run.map().ministries.iter().flat_map(|(id, entry)| {
        let states =
            entry.members.iter().filter_map(|node| run.world.state(run.world.number(*node)?));
        states.map(|state| Namespace::new(id.0, *id).level(&**state).expect("a state in memory"))
    });
    levels.collect()
}

/// Starts a client that opens its session now. At the signal it checks the rule that differs.
fn start_mount(run: &mut Run, level: FeatureLevel, mode: u32) -> Signal {
    let signal = Signal::default();
    let awaited = signal.clone();
    select(run, level);
    start_with(run, "mount", Caching::Full, move |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        awaited.wait().await;
        // The next keep-alive brings the level.
        tokio::time::sleep(ministry_types::limits::KEEP_ALIVE_INTERVAL).await;
        check_link(&client, mode).await?;
        Ok(client)
    });
    signal
}

fn let_act(run: &mut Run, mount: &Signal) -> bool {
    mount.set();
    until_working(run, run.shared.working() - 1)
}

/// The sync fails if the ministry repeats the journal with other rules than the client's.
async fn check_link(client: &Client, mode: u32) -> Result<(), FsError> {
    let directory = mkdir(client, InodeId::ROOT, "links").await?;
    let found =
        client.create(&me(), directory, b"link", NewObject::symlink("x")).await?.permissions;
    if found != mode {
        trace::breach(format_args!("a link has mode {found:o}, not {mode:o}"));
    }
    client.fsync_directory(directory).await?;
    client.remove_tree(&me(), InodeId::ROOT, b"links").await.map(drop)
}
