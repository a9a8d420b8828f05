//! Says what a revival may lose.

use ministry_types::GroupId;
use ministry_types::tiers::Tiers;
use ministry_wire::admin::Status;
use ministry_wire::revival::{Remains, RevivalPlan};

use crate::schema::{LostNodeOut, RevivalPlanOut, RevivedLogOut};
use crate::text::{counted, printable, short, time};

/// Describes a plan.
pub fn plan(status: &Status, tiers: &Tiers, plan: &RevivalPlan) -> RevivalPlanOut {
    let map = &status.map;
    let lost = plan.lost.iter().map(|node| LostNodeOut {
        node: node.to_string(),
        address: map.nodes.get(node).map(|entry| status.address(*node, entry).to_string()),
    });
    let logs = plan.logs.iter().map(|(group, survivor)| RevivedLogOut {
        ministry: group.ministry().map(|id| id.0),
        path: group.ministry().and_then(|id| Some(map.ministries.get(&id)?.path.clone())),
        survivor: survivor.node.to_string(),
        last_entry: survivor.copy.as_ref().map(|copy| copy.last.index.0),
        last_change: survivor.copy.as_ref().and_then(|copy| copy.last_change).map(time),
    });
    let groups = |wanted| {
        plan.groups.iter().filter(|(_, left)| **left == wanted).map(|(pg, _)| pg.0).collect()
    };
    let migrations = status.migrations.iter().filter(|one| {
        let logs = [one.source.group(), one.target.group(), GroupId::CLUSTER];
        logs.iter().any(|group| plan.logs.contains_key(group))
    });
    let at_risk = tiers
        .iter()
        .filter(|(_, tier, _)| tier.code().is_some_and(|of| plan.lost.len() > of.parity.into()));
    RevivalPlanOut {
        tiers_at_risk: at_risk.map(|(_, tier, _)| tier.name.clone()).collect(),
        lost_nodes: lost.collect(),
        logs: logs.collect(),
        groups_in_sync: groups(Remains::InSync),
        groups_outdated: groups(Remains::Outdated),
        groups_lost: groups(Remains::Nothing),
        migrations: migrations.map(|one| (one.source.0, one.target.0)).collect(),
    }
}

/// Formats it for people.
pub fn page(plan: &RevivalPlanOut) -> String {
    let mut lines =
        vec!["These nodes are revoked for good, and must stay switched off:".to_owned()];
    for LostNodeOut { node, address } in &plan.lost_nodes {
        lines.push(format!("  {}  {}", short(node), address.as_deref().unwrap_or_default()));
    }
    lines.extend([String::new(), "What may be lost:".to_owned()]);
    lines.extend(plan.logs.iter().map(loss));
    for (groups, loss) in [
        (
            &plan.groups_in_sync,
            "writes that were not synced; a replica that was last known to be in sync is left",
        ),
        (&plan.groups_outdated, "all writes since the remaining replica fell behind"),
        (&plan.groups_lost, "ALL DATA, which then reads as zeros; no replica is left"),
    ] {
        let count = counted(groups.len() as u64, "placement group", "placement groups");
        lines.extend((!groups.is_empty()).then(|| format!("  {count}: {loss}")));
    }
    for name in &plan.tiers_at_risk {
        lines.push(format!("  the tier {name}: EVEN OLD FILES, where these nodes have more fragments than its code can lose"));
    }
    for (source, target) in &plan.migrations {
        lines.push(format!("  the migration from ministry {source} to {target}: its last batches, even of old files"));
    }
    if plan.logs.iter().any(|log| log.ministry.is_none()) {
        lines.push(
            "  later revocations and rotations of the authority: THE OLD KEYS WORK AGAIN until you repeat these"
                .to_owned(),
        );
    }
    if plan.logs.iter().any(|log| log.ministry.is_some()) {
        lines.push("  mounts: their locks and unsynced changes in these ministries".to_owned());
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

fn loss(log: &RevivedLogOut) -> String {
    let (name, content) = match log.ministry {
        Some(id) => {
            (format!("ministry {id} ({})", log.path.as_deref().unwrap_or("new")), "changes")
        }
        None => ("the cluster log".to_owned(), "orders"),
    };
    let node = short(&log.survivor);
    let Some(entry) = log.last_entry else {
        return format!("  {name}: ALL FILES; no copy is left, and it begins empty at node {node}");
    };
    let time = log.last_change.as_ref().map(|time| format!(" ({time})")).unwrap_or_default();
    format!("  {name}: all {content} after entry {entry}{time}; it goes on from node {node}")
}
