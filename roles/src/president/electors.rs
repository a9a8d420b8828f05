//! Chooses the electors: the voters of the cluster log.

use std::collections::BTreeSet;

use ministry_types::NodeId;
use ministry_types::limits::ELECTORS_MAX;

use super::view::{Decision, View};
use crate::government::Order;

/// Raises the number of electors to the largest odd number that the answering nodes allow, at most
/// [`ELECTORS_MAX`]. Otherwise replaces one that is gone for good or drained.
///
/// An elector that is down still counts for the majority. It is never removed without replacement,
/// unless it is drained. The next electors must have a majority that answers.
pub fn plan(view: &View<'_>) -> Option<Decision> {
    let mut present = view.government.electors().clone();
    let answering = view.answering();
    let is_drained = |node: &NodeId| view.government.is_draining(*node);
    let registered: BTreeSet<NodeId> = view
        .government
        .nodes()
        .map(|(node, _, _)| node)
        .filter(|node| answering.contains(node) && !is_drained(node))
        .collect();
    if present.is_empty() {
        // The founder is already a voter. Electors without it would depose it before any node knows
        // its address, and it would never learn of it.
        if !registered.contains(&view.me) {
            return None;
        }
        present.insert(view.me);
    }
    let usable = present.union(&registered).filter(|node| !is_drained(node)).count();
    // Use an odd number: an even one tolerates no more failures.
    let target = usable.min(ELECTORS_MAX).saturating_sub(1) | 1;
    let is_gone = |node: &NodeId| {
        is_drained(node) || view.silence(*node) >= view.recovery.replace_elector_after.get()
    };
    let new = || registered.iter().copied().filter(|node| !present.contains(node));
    let (electors, why) = if view.government.electors().len() < target {
        let missing = target.saturating_sub(present.len());
        let why = format!("{} nodes answer", answering.len());
        (present.iter().copied().chain(new().take(missing)).collect::<BTreeSet<_>>(), why)
    } else {
        let gone = || present.iter().copied().filter(is_gone);
        let leaving = gone().find(is_drained).or_else(|| gone().next())?;
        let others = present.iter().copied().filter(|node| *node != leaving);
        let electors: BTreeSet<NodeId> = match new().next() {
            Some(new) => others.chain([new]).collect(),
            // One elector more leaves, so that their number stays odd.
            None if is_drained(&leaving) && target >= 3 => {
                let mut others: Vec<NodeId> = others.collect();
                others.sort_by_key(|node| (!answering.contains(node), *node != view.me, *node));
                others.into_iter().take(target).collect()
            }
            None => return None,
        };
        (electors, format!("node {} is drained or gone", leaving.short()))
    };
    let answer = electors.iter().filter(|node| answering.contains(node)).count();
    if answer <= electors.len() / 2 || electors == *view.government.electors() {
        return None;
    }
    let reason = format!(
        "{why}, so {} electors survive the loss of {}; there were {}",
        electors.len(),
        electors.len() / 2,
        view.government.electors().len(),
    );
    Some(Decision { order: Order::SetElectors { electors }, reason })
}
