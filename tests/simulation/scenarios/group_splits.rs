//! Placement groups split under load. Nodes fail right after each split.

use ministry_types::ObjectId;

use crate::group_splits;
use crate::run::Run;
use crate::world::node_count;

/// Timeout of one step, in milliseconds.
const STEP: u64 = 30_000;

#[derive(Clone, Copy)]
enum Trouble {
    None,
    MasterCrashes,
    SlaveCrashes,
    /// A slave gets neither the last changes nor the map. Then the master crashes.
    SlaveLags,
    Blackout,
}

pub fn play(run: &mut Run) -> bool {
    let troubles = [
        Trouble::None,
        Trouble::MasterCrashes,
        Trouble::SlaveCrashes,
        Trouble::SlaveLags,
        Trouble::Blackout,
    ];
    run.begin_work().is_some()
        && troubles.into_iter().all(|trouble| split(run, trouble))
        && run.end_work()
}

fn being_written(run: &Run) -> Option<ObjectId> {
    run.shared.with(|history| history.files.being_written().next())
}

fn split(run: &mut Run, trouble: Trouble) -> bool {
    if !run.until("a file is written", STEP, |run| run.is_at_rest() && being_written(run).is_some())
    {
        return false;
    }
    let pg = run.map().pools.group_of(being_written(run).expect("it was waited for"));
    let (group, before) = (run.map().pgs.get(pg).expect("it has data"), run.map().pgs.groups.len());
    let number = |id| run.world.number(id).expect("a node");
    let presides = |node: &usize| run.world.status(*node).is_some_and(|status| status.president);
    let master = number(group.master);
    let slave = group.slaves().map(number).find(|node| !presides(node)).expect("there are two");
    if let Trouble::SlaveLags = trouble {
        run.world.pause(slave, 200);
        run.steps(40);
    }
    group_splits::order(
        &run.world,
        &run.shared.with(|history| Vec::from_iter(history.files.objects())),
    );
    let delay = run.world.tick() % 16;
    if !run.until("the groups split", STEP, |run| run.map().pgs.groups.len() > before)
        || !run.steps(delay)
    {
        return false;
    }
    let victims = match trouble {
        Trouble::None => Vec::new(),
        Trouble::MasterCrashes | Trouble::SlaveLags => vec![master],
        Trouble::SlaveCrashes => vec![slave],
        Trouble::Blackout => (0..node_count()).collect(),
    };
    victims.iter().for_each(|node| run.world.crash_node(*node, false));
    let is_well = run.steps(700);
    victims.iter().for_each(|node| run.world.start_node(*node));
    let is_back = |run: &Run| {
        let mut members = run.map().pgs.groups.iter().flat_map(|group| &group.in_sync);
        run.is_at_rest() && members.all(|(node, process)| run.world.is_running(*node, *process))
    };
    is_well && run.until("all members are in sync", STEP, is_back)
}
