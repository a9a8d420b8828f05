//! Raises the feature level: to the first one that serves, and at the end of a rolling upgrade.
//!
//! # Invariants
//!
//! A level that a program which can still connect may lack is logged only after the data folder of
//! every node refuses that program.

use ministry_roles_government::{Government, Order};
use ministry_types::format::{FeatureLevel, LAST_RELEASE};
use ministry_types::government::{NodeCondition, NodeProfile};

use crate::observe::view::{Decision, View};

/// Returns the orders that let a cluster serve. A new cluster begins at the president's highest level, and
/// one from old data folders at the lowest level that serves.
///
/// [`Order::SetLevel`] demands that the profiles of all nodes have the level, also those of nodes that never
/// return. The handshake admits no node without the lowest level, so the president can log it for them.
pub fn to_first_level(government: &Government, highest: FeatureLevel) -> Vec<Decision> {
    let is_new = government.nodes().next().is_none();
    let level = if is_new { highest } else { FeatureLevel::SERVED_MIN };
    let (host_names, mut orders) = (government.host_names(), Vec::new());
    for (node, profile, condition) in government.nodes() {
        if condition == NodeCondition::Revoked || profile.feature_level >= level.0 {
            continue;
        }
        let profile = NodeProfile { feature_level: level.0, ..profile.clone() };
        orders.push(match host_names.get(&node) {
            Some(name) => Order::RegisterNamed { node, profile, name: name.to_string() },
            None => Order::Register { node, profile },
        });
        // A registration marks its node as alive.
        if condition != NodeCondition::Alive {
            orders.push(Order::SetNodeCondition { node, condition });
        }
    }
    let reason = format!("the node can return only with release {LAST_RELEASE} or a later one");
    let for_nodes = orders.into_iter().map(|order| Decision { order, reason: reason.clone() });
    let reason = "this version of ministryd needs it".to_owned();
    for_nodes.chain([Decision { order: Order::SetLevel { level }, reason }]).collect()
}

/// Returns the next step of a finalization, if it is due.
pub fn plan(view: &View<'_>) -> Option<Decision> {
    let upgrade = view.government.upgrade();
    if let Some(level) = upgrade.prepared {
        let is_marked = |node| view.report(node).is_some_and(|report| report.folder_level >= level);
        let is_due =
            view.government.node_levels().all(|(node, max)| max >= level && is_marked(node));
        return is_due.then(|| Decision {
            order: Order::SetLevel { level },
            reason: "the data folders of all nodes demand it".to_owned(),
        });
    }
    upgrade.due().filter(|due| Some(*due) <= view.confirmed_now)?;
    let order = Order::PrepareLevel { level: target(view).ok()? };
    Some(Decision { order, reason: "all nodes have supported it for 24 hours".to_owned() })
}

/// Returns the level that can be finalized now, or what prevents that. It is the present one if no
/// node has a higher one.
pub fn target(view: &View<'_>) -> Result<FeatureLevel, String> {
    let government = view.government;
    let Some((level, _)) = government.upgrade().available else {
        let highest =
            government.node_levels().map(|(_, max)| max).fold(government.folder_level(), Ord::max);
        return government.check_support(highest).map(|()| government.level());
    };
    // A node that is away may have been rolled back.
    match government.node_levels().find(|(node, _)| !view.answers(*node)) {
        Some((node, _)) => {
            Err(format!("node {} does not answer: start it, or remove it", node.short()))
        }
        None => Ok(level),
    }
}
