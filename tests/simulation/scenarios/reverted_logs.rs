//! One node at a time returns with an older copy of its log and its state, under load.
//!
//! The oracles of each run notice a committed entry that is lost or changed.

use ministry_types::MinistryId;

use super::serving;
use crate::run::Run;
use crate::world::node_count;

/// Timeout of one step of the recovery, in milliseconds.
const STEP: u64 = 30_000;

pub fn play(run: &mut Run) -> bool {
    run.begin_work().is_some()
        && clerk(run).is_some()
        && leader(run, minister).is_some()
        && leader(run, president).is_some()
        && all_nodes(run).is_some()
        && run.end_work()
}

fn minister(run: &Run) -> Option<usize> {
    serving(run).first().copied()
}

fn president(run: &Run) -> Option<usize> {
    (0..node_count()).find(|node| run.world.status(*node).is_some_and(|status| status.president))
}

/// Waits until the cluster is whole. Returns the clerks of the root ministry.
fn settle(run: &mut Run) -> Option<Vec<usize>> {
    let is_whole =
        |run: &Run| minister(run).is_some() && president(run).is_some() && run.is_at_rest();
    run.until("the cluster is whole", STEP, is_whole).then_some(())?;
    let members = run.map().ministries[&MinistryId::ROOT].members.iter();
    let members = members.filter_map(|id| run.world.number(*id));
    Some(members.filter(|node| Some(*node) != minister(run)).collect())
}

fn pass(run: &mut Run, milliseconds: std::ops::Range<u64>) -> Option<()> {
    let time = run.draw(milliseconds);
    run.steps(time).then_some(())
}

fn revert(run: &mut Run, node: usize) -> Option<()> {
    let copy = run.world.copy_log(node);
    pass(run, 500..2_000)?;
    run.world.crash_node(node, true);
    run.world.put_back_log(node, &copy);
    pass(run, 1..600)?;
    run.world.start_node(node);
    pass(run, 1_000..1_001)
}

/// The minister stays, and names and refills the clerk.
fn clerk(run: &mut Run) -> Option<()> {
    let clerks = settle(run)?;
    let node = clerks.into_iter().find(|node| Some(*node) != president(run))?;
    revert(run, node)?;
    let applied = |run: &Run, node| Some(run.world.state(node)?.state(MinistryId::ROOT.0)?.0);
    let (id, end) = (run.world.id(node), applied(run, minister(run)?)?);
    let is_done =
        |run: &Run| run.world.reverted_logs() == [id].into() && applied(run, node) >= Some(end);
    run.until("the clerk is named and refilled", STEP, is_done).then_some(())
}

fn leader(run: &mut Run, find: fn(&Run) -> Option<usize>) -> Option<()> {
    settle(run)?;
    revert(run, find(run)?)
}

/// One clerk lacks the last entries, the other one forgets them, and the minister starts last.
fn all_nodes(run: &mut Run) -> Option<()> {
    let clerks = settle(run)?;
    let (holder, lagging, reverted) = (minister(run)?, clerks[0], clerks[1]);
    let copy = run.world.copy_log(reverted);
    run.world.crash_node(lagging, true);
    pass(run, 500..1_500)?;
    (0..node_count())
        .filter(|node| *node != lagging)
        .for_each(|node| run.world.crash_node(node, true));
    run.world.put_back_log(reverted, &copy);
    (0..node_count()).filter(|node| *node != holder).for_each(|node| run.world.start_node(node));
    pass(run, 1_200..1_700)?;
    run.world.start_node(holder);
    settle(run).map(drop)
}
