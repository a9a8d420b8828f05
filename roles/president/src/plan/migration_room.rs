//! Whether the disks of a migration's target have room for it. A node that cannot write its state ends.

use ministry_balance::input::room_needed;
use ministry_roles_common::disk_room;
use ministry_roles_government::Government;
use ministry_types::migration::Migration;
use ministry_types::{MinistryId, NodeId};

use crate::observe::checkups::LastCheckup;
use crate::observe::view::LastReports;

const MIB: u64 = 1 << 20;

/// Returns how many bytes migrations may still use at a node, if it has reported its disk.
fn room(reports: &LastReports, node: NodeId) -> Option<u64> {
    Some(disk_room::of(&reports.get(&node)?.report.as_ref()?.disk)?.room)
}

/// Returns the size of a ministry's state, if its minister has reported it.
pub(crate) fn size(government: &Government, reports: &LastReports, id: MinistryId) -> Option<u64> {
    match &reports.get(&government.ministries().get(&id)?.minister?)?.checkup {
        LastCheckup::Done { checkup, .. } => checkup.state_bytes.get(&id).copied(),
        LastCheckup::Awaited => None,
    }
}

/// Returns the nodes that store the state of a ministry.
pub(crate) fn holders(government: &Government, id: MinistryId) -> Vec<NodeId> {
    let Some(ministry) = government.ministries().get(&id) else { return Vec::new() };
    let joining = ministry.replacement.map(|replacement| replacement.joining);
    ministry.members.iter().chain(government.learners(id)).copied().chain(joining).collect()
}

/// Fails with a sentence for operators unless each of these nodes can take another batch.
pub(crate) fn check(reports: &LastReports, nodes: &[NodeId]) -> Result<(), String> {
    let needed = room_needed(0);
    let tightest = nodes.iter().filter_map(|node| Some((room(reports, *node)?, node))).min();
    match tightest {
        Some((room, node)) if room < needed => Err(format!(
            "the disk of node {} is too full: it has {} MiB left for migrations, and this one \
                 needs at least {} MiB; free space there, or choose another target",
            node.short(),
            room / MIB,
            needed.div_ceil(MIB)
        )),
        _ => Ok(()),
    }
}

/// Returns why a running migration must end. A merge that has moved everything needs no more room.
pub(crate) fn shortage(
    government: &Government,
    reports: &LastReports,
    migration: &Migration,
) -> Option<String> {
    let shortage = check(reports, &holders(government, migration.target)).err();
    shortage.filter(|_| government.ownership().has_owner(migration.source))
}
