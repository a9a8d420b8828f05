//! Lists the planners of the president.

use super::view::{Decision, View};
use super::{
    appointments, disks, divergence, electors, group_members, group_splits, learners,
    ministry_members, node_conditions, placement, replicas, retirement, upgrade,
};

/// Returns the urgent decisions that are due, in the order in which they should be proposed.
pub fn plan(view: &View<'_>) -> Vec<Decision> {
    let mut decisions = node_conditions::plan(view);
    decisions.extend(electors::plan(view));
    decisions.extend(placement::plan(view));
    decisions.extend(replicas::plan(view));
    decisions.extend(divergence::plan(view));
    decisions.extend(ministry_members::plan(view));
    decisions.extend(learners::plan(view));
    decisions.extend(appointments::plan(view));
    decisions.extend(retirement::plan(view));
    decisions.extend(upgrade::plan(view));
    decisions
}

/// Returns the decisions that move file data or split its groups.
pub fn plan_data(view: &View<'_>) -> Vec<Decision> {
    let moves = group_members::plan(view).or_else(|| disks::plan(view));
    moves.into_iter().chain(group_splits::plan(view)).collect()
}
