//! Joins what the nodes report about feature levels.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_wire::levels::LevelReport;

use crate::schema::{MinistryLevelOut, MountLevelOut, NodeLevelOut, UpgradeOut, UpgradeState};
use crate::text;

/// Returns the state of an upgrade. `newest` is the report of the node whose map this is.
pub fn upgrade(
    map: &ClusterMap,
    newest: &LevelReport,
    reports: &BTreeMap<NodeId, LevelReport>,
) -> UpgradeOut {
    let nodes = map.nodes.iter().filter(|(_, entry)| entry.condition != NodeCondition::Revoked);
    let nodes = Vec::from_iter(nodes.map(|(id, entry)| NodeLevelOut {
        id: id.to_string(),
        node: id.to_string(),
        address: entry.profile.address.to_string(),
        version: entry.profile.version.clone(),
        max_level: entry.profile.feature_level,
        folder_level: reports.get(id).map(|report| report.folder.0),
    }));
    let ministries = Vec::from_iter(map.ministries.keys().map(|id| MinistryLevelOut {
        id: id.0,
        level: reports.values().filter_map(|report| Some(report.ministries.get(id)?.0)).max(),
    }));
    let clients: BTreeSet<_> = reports.values().flat_map(|report| &report.clients).collect();
    let mounts = clients.into_iter().map(|of| MountLevelOut {
        client: of.client.to_string(),
        address: of.address.to_string(),
        version: of.software.trim_start_matches("ministry ").to_owned(),
        max_level: of.level.0,
    });
    let level = newest.cluster.0;
    let highest = nodes.iter().map(|node| node.max_level).fold(level, u32::max);
    let lags = ministries.iter().filter_map(|of| of.level).any(|own| own < level);
    let (state, target_level) = match (newest.upgrade.prepared, newest.upgrade.available) {
        (Some(prepared), _) => (UpgradeState::Finalizing, prepared.0),
        _ if lags => (UpgradeState::Finalizing, level),
        (_, Some((available, _))) => (UpgradeState::Ready, available.0),
        _ if highest > level => (UpgradeState::Rolling, highest),
        _ => (UpgradeState::Current, level),
    };
    let finalizes_at = newest.upgrade.due().map(text::time);
    UpgradeOut {
        state,
        level,
        target_level,
        finalizes_at,
        nodes,
        ministries,
        mounts: mounts.collect(),
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::format::FeatureLevel;
    use ministry_types::upgrade::Upgrade;
    use ministry_types::{MinistryId, Timestamp};

    use super::*;
    use crate::sample::{id, sample};

    #[test]
    fn the_state_follows_the_steps_of_an_upgrade() {
        let (available, prepared) = (Some((FeatureLevel(3), Timestamp(0))), Some(FeatureLevel(3)));
        let none = Upgrade::default();
        for (node, steps, cluster, ministry, state) in [
            (2, none, 2, 2, UpgradeState::Current),
            (3, none, 2, 2, UpgradeState::Rolling),
            (3, Upgrade { available, ..none }, 2, 2, UpgradeState::Ready),
            (3, Upgrade { available, prepared }, 2, 2, UpgradeState::Finalizing),
            (3, none, 3, 2, UpgradeState::Finalizing),
            (3, none, 3, 3, UpgradeState::Current),
        ] {
            let mut map = sample(3).map;
            map.nodes.get_mut(&id(1)).unwrap().profile.feature_level = node;
            let report = LevelReport {
                cluster: FeatureLevel(cluster),
                upgrade: steps,
                ministries: [(MinistryId::ROOT, FeatureLevel(ministry))].into(),
                ..LevelReport::default()
            };
            let out = upgrade(&map, &report, &[(id(1), report.clone())].into());
            assert_eq!((out.state, out.target_level), (state, node));
            let due = (state == UpgradeState::Ready).then_some("1970-01-02T00:00:00Z");
            assert_eq!(out.finalizes_at.as_deref(), due);
        }
    }
}
