//! What nodes and ministries have reported to the president about their work.

use ministry_types::government::NodeCondition;
use ministry_types::load::Permille;
use ministry_types::{MinistryId, NodeId};
use ministry_wire::admin::Status;
use ministry_wire::node::{GroupReport, NodeReport};

use crate::schema::MinistryLoadOut;

fn ratio(permille: Permille) -> f64 {
    f64::from(permille) / 1000.0
}

/// The last report of a node that is down says nothing about the present.
fn node_report(status: &Status, node: NodeId) -> Option<&NodeReport> {
    status.map.nodes.get(&node).filter(|entry| entry.condition == NodeCondition::Alive)?;
    status.reports.iter().map(|received| &received.report).find(|report| report.node == node)
}

/// Returns the last report of a member of a ministry.
pub fn group_report(status: &Status, node: NodeId, ministry: MinistryId) -> Option<&GroupReport> {
    node_report(status, node)?.groups.iter().find(|report| report.group == ministry.group())
}

/// Returns the last report of a ministry's minister.
pub fn minister_report(status: &Status, ministry: MinistryId) -> Option<&GroupReport> {
    group_report(status, status.map.ministries.get(&ministry)?.minister?, ministry)
}

/// Returns the utilization of a node, if it is known.
pub fn utilization(status: &Status, node: NodeId) -> Option<f64> {
    status.balance.nodes.get(&node).map(|load| ratio(load.utilization))
}

/// Returns the load of a ministry, if it is known.
pub fn of_ministry(status: &Status, ministry: MinistryId) -> Option<MinistryLoadOut> {
    let load = status.balance.ministries.get(&ministry)?;
    let learners = status.learners.get(&ministry).into_iter().flatten();
    let members = status.map.ministries.get(&ministry)?.members.iter().chain(learners);
    let parts = members
        .filter_map(|node| node_report(status, *node)?.load.as_ref()?.ministries.get(&ministry));
    Some(MinistryLoadOut {
        minister: ratio(load.minister),
        read: ratio(load.read),
        write: ratio(load.write),
        queries: parts.clone().map(|part| u64::from(part.reads)).sum(),
        changes: parts.map(|part| u64::from(part.writes)).max().unwrap_or(0),
    })
}
