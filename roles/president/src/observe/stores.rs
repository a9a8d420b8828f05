//! Judges whether the store of a restarted node has what its earlier process has synced.

use std::collections::{BTreeMap, BTreeSet};

use ministry_roles_government::Government;
use ministry_types::limits::SUSPECT_AFTER;
use ministry_types::{Incarnation, NodeId};

use super::checkups::LastCheckup;
use super::view::{LastReports, View};

/// The verdicts on stores in one view. Many placement groups need the same ones.
pub(crate) struct Stores<'a> {
    view: &'a View<'a>,
    verdicts: BTreeMap<(NodeId, Incarnation), Option<bool>>,
}

impl<'a> Stores<'a> {
    pub fn new(view: &'a View<'a>) -> Stores<'a> {
        Stores { view, verdicts: BTreeMap::new() }
    }

    /// Returns whether the store of a node that answers has all that one of its processes has synced. `None`: the node or a
    /// witness has yet to say.
    pub fn is_current(&mut self, node: NodeId, process: Incarnation) -> Option<bool> {
        *self.verdicts.entry((node, process)).or_insert_with(|| judge(self.view, node, process))
    }
}

fn judge(view: &View<'_>, node: NodeId, process: Incarnation) -> Option<bool> {
    if view.report(node)?.incarnation == process {
        return Some(true);
    }
    let own = match &view.last_reports.get(&node)?.checkup {
        LastCheckup::Awaited => return None,
        LastCheckup::Done { checkup, .. } => &checkup.history,
    };
    let all = view.last_reports.values();
    let mut awaited = all.clone().filter(|last| last.silence < SUSPECT_AFTER);
    if !awaited.all(|last| last.checkup.covers([&process])) {
        return None;
    }
    let witnesses = all.filter_map(|last| match &last.checkup {
        LastCheckup::Done { checkup, .. } => Some(&checkup.history),
        LastCheckup::Awaited => None,
    });
    Some(own.is_current(process, witnesses))
}

/// Returns the processes that have ended, and with whose stores a placement group may have to begin anew.
pub fn ended_processes(government: &Government, reports: &LastReports) -> BTreeSet<Incarnation> {
    let has_ended = |(node, process): &(&NodeId, &Incarnation)| {
        let report = reports.get(node).and_then(|last| last.report.as_ref());
        report.is_some_and(|report| report.incarnation != **process)
    };
    let mut ended = BTreeSet::new();
    for group in &government.pgs().groups {
        let is_stranded = || group.is_stranded(|node| government.is_revoked(node));
        let away = group.away.iter().filter(|_| is_stranded());
        let all = group.in_sync.iter().chain(away.map(|(node, absence)| (node, &absence.process)));
        ended.extend(all.filter(has_ended).map(|(_, process)| *process));
    }
    ended
}
