//! Converts answers of the cluster into the structures of [`crate::schema`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use ministry_types::government::{
    ClusterMap, Event, MinistryCondition, MinistryEntry, NodeCondition, NodeEntry,
};
use ministry_types::locks::{LockKind, LockMode, LockRange};
use ministry_types::placement::PlacementGroup;
use ministry_types::text::PathText;
use ministry_types::{InodeId, MinistryId, NodeId, PgId};
use ministry_wire::admin::{ReceivedReport, Status};
use ministry_wire::minister::{LeaseKind, LeaseReport, LockReport, ObjectLeases};
use ministry_wire::node::CatchUpReport;

use crate::availability::Availability;
use crate::findings::{Finding, Urgency, confirmed_findings};
use crate::schema::{
    CatchingUpOut, DoctorOut, EventOut, FindingOut, LeaseOut, LeasesOut, LockOut, MinistryOut,
    NodeDrainedOut, NodeOut, OkToStopOut, PgOut, PgSummaryOut, PoolOut, PoolsOut, RecallOut,
    RoleOut, StatusOut, UsageOut,
};
pub use crate::text::time;
use crate::{load, migrations};

/// Causes of failing calls that the summary names. The findings have all.
const FAILURES_SHOWN: usize = 4;

/// `status`.
pub fn status(status: &Status) -> StatusOut {
    status_with(status, Vec::new())
}

/// `status`, with the findings of [`crate::findings::of_health`].
pub fn status_with(status: &Status, of_health: Vec<Finding>) -> StatusOut {
    let notices = of_health.iter().filter(|one| one.urgency == Urgency::Notice);
    let warnings = notices.map(|one| one.text.clone()).collect();
    let found = [confirmed_findings(status), of_health].concat();
    let effects = effects(status, &found);
    let problems: Vec<String> = found
        .into_iter()
        .filter(|one| one.urgency != Urgency::Notice)
        .map(|one| one.text)
        .collect();
    let map = &status.map;
    StatusOut {
        cluster: map.cluster.to_string(),
        answered_by: status.node.to_string(),
        president: status.president.map(|president| president.to_string()),
        term: status.term.0,
        applied: status.applied.0,
        map_version: map.version.0,
        effects,
        spare_nodes: Availability::of(status).spare_nodes(),
        contents: None,
        healthy: problems.is_empty(),
        problems,
        warnings,
        usage: status.usage.map(|usage| UsageOut {
            total_bytes: usage.total_bytes,
            free_bytes: usage.free_bytes,
            available_bytes: usage.available_bytes,
            inodes: usage.inodes,
        }),
        placement_groups: pg_summary(map),
        catching_up: catching_up(status),
        ministries: ministries(status),
        nodes: nodes(status),
        migrations: migrations::all(status),
        balancing: status.balance.settings.mode.name().to_owned(),
        ownership_intervals: map.ownership.intervals().len(),
    }
}

/// Returns what programs notice, and how many more nodes may fail.
pub fn effects(status: &Status, findings: &[Finding]) -> Vec<String> {
    let mut failures = Vec::from_iter(findings.iter().filter_map(|one| one.effect.clone()));
    if failures.len() > FAILURES_SHOWN {
        let more = failures.split_off(FAILURES_SHOWN - 1).len();
        failures.push(format!("Calls fail for {more} more such reasons."));
    }
    Availability::of(status).effects(failures)
}

/// `node ok-to-stop`. Only the president's status shows which members are current. `cut`: nodes that would need each other
/// then, of which the first does not reach the second.
pub fn ok_to_stop(status: &Status, node: NodeId, cut: &[(NodeId, NodeId)]) -> OkToStopOut {
    let without = Availability::without(status, node);
    let unreached = status.reports.iter().flat_map(|received| received.report.unreached.keys());
    let is_needed = |other: &&NodeId| {
        let is_alive = |of: &NodeEntry| of.condition == NodeCondition::Alive;
        **other != node && status.map.nodes.get(other).is_some_and(is_alive)
    };
    let of_clients = std::collections::BTreeSet::from_iter(unreached.filter(is_needed))
        .into_iter()
        .map(|other| {
            format!("Programs may wait, because a client does not reach node {}.", other.short())
        });
    let of_nodes = cut.iter().map(|(from, to)| {
        format!(
            "Programs may wait, because node {} does not reach node {}.",
            from.short(),
            to.short()
        )
    });
    let doubts = Vec::from_iter(of_nodes.chain(of_clients));
    OkToStopOut {
        node: node.to_string(),
        ok: without.spare_nodes().is_some() && doubts.is_empty(),
        effects: without.effects(doubts),
    }
}

/// Returns the inodes whose directories [`doctor`] names.
pub fn stuck_inodes(status: &Status) -> Vec<InodeId> {
    confirmed_findings(status).into_iter().flat_map(|finding| finding.inodes).collect()
}

/// `doctor`. `further`: what the caller has found beside the status.
pub fn doctor(
    status: &Status,
    directories: &BTreeMap<InodeId, String>,
    further: Vec<Finding>,
) -> DoctorOut {
    let path = |inode: &InodeId| {
        directories.get(inode).cloned().unwrap_or_else(|| format!("inode {inode}"))
    };
    let mut findings = [confirmed_findings(status), further].concat();
    findings.sort_by_key(|finding| finding.urgency);
    let out = |finding: &Finding| FindingOut {
        urgency: finding.urgency.word().to_owned(),
        text: finding.text.clone(),
        next: finding.next.clone(),
        command: finding.command.clone(),
        paths: BTreeSet::from_iter(finding.inodes.iter().map(path)).into_iter().collect(),
    };
    let place = |(node, entry): (&NodeId, &NodeEntry)| {
        let (id, address) = (node.short(), status.address(*node, entry));
        let is_bare =
            |of: &Finding| of.text.contains(&id) && !of.text.contains(&format!("{id} at "));
        let domain = &entry.profile.failure_domain;
        findings
            .iter()
            .any(is_bare)
            .then(|| format!("Node {id} is at {address}, in the failure domain {domain}."))
    };
    DoctorOut {
        places: status.map.nodes.iter().filter_map(place).collect(),
        effects: effects(status, &findings),
        spare_nodes: Availability::of(status).spare_nodes(),
        needs_you: findings.iter().any(|finding| finding.urgency == Urgency::Act),
        findings: findings.iter().map(out).collect(),
    }
}

/// Returns whether there are a president and placement groups, and all ministries serve.
pub fn serves(status: &Status) -> bool {
    let all = ministries(status);
    status.president.is_some()
        && !status.map.pgs.groups.is_empty()
        && !all.is_empty()
        && all.iter().all(is_serving)
}

/// Returns whether a ministry serves, as last reported to the president.
pub fn is_serving(ministry: &MinistryOut) -> bool {
    ministry.condition == "governed" && ministry.serving == Some(true)
}

/// Counts the placement groups by their state.
pub fn pg_summary(map: &ClusterMap) -> PgSummaryOut {
    let whole = |(pg, group): &(PgId, &PlacementGroup)| {
        group.is_whole()
            && group.members.len() >= map.pools.of_group(*pg).nodes_min()
            && group.members.iter().all(|node| is_alive(map, *node))
    };
    PgSummaryOut { total: map.pgs.groups.len(), whole: map.pgs.iter().filter(whole).count() }
}

/// Adds up what the masters of a node's placement groups report.
pub(crate) fn catching_up(status: &Status) -> Vec<CatchingUpOut> {
    let reports = status.reports.iter().flat_map(|received| &received.report.storage.catching_up);
    let mut nodes = BTreeMap::<NodeId, Vec<&CatchUpReport>>::new();
    for report in reports {
        nodes.entry(report.node).or_default().push(report);
    }
    let sum = |(node, parts): (NodeId, Vec<&CatchUpReport>)| {
        let groups: u32 = parts.iter().map(|part| part.groups).sum();
        let done: u64 =
            parts.iter().map(|part| u64::from(part.permille) * u64::from(part.groups)).sum();
        let queued = status.queued_groups.get(&node).copied().unwrap_or(0);
        CatchingUpOut {
            node: node.to_string(),
            placement_groups: groups,
            queued_placement_groups: queued,
            compared_bytes: parts.iter().map(|part| part.compared_bytes).sum(),
            copied_bytes: parts.iter().map(|part| part.copied_bytes).sum(),
            percent: (done / u64::from(groups.max(1)) / 10) as u32,
            seconds: parts.iter().map(|part| part.elapsed.as_secs()).max().unwrap_or_default(),
            seconds_left: CatchUpReport::time_left_of(&parts, queued).map(|time| time.as_secs()),
        }
    };
    nodes.into_iter().map(sum).collect()
}

pub(crate) fn is_alive(map: &ClusterMap, node: NodeId) -> bool {
    map.nodes.get(&node).is_some_and(|entry| entry.condition == NodeCondition::Alive)
}

/// `ministries`.
pub fn ministries(status: &Status) -> Vec<MinistryOut> {
    let all = status.map.ministries.iter();
    all.map(|(&number, entry)| {
        let report = load::minister_report(status, number);
        MinistryOut {
            subtrees: subtrees(status, number, entry),
            added_clerks: added_clerks(status, number).map(|clerk| clerk.to_string()).collect(),
            inodes: report.map(|report| report.objects),
            load: load::of_ministry(status, number),
            detached_directories: report.map(|report| report.unfinished.detached),
            ..ministry(number, entry, &status.reports)
        }
    })
    .collect()
}

fn subtrees(status: &Status, ministry: MinistryId, entry: &MinistryEntry) -> Vec<String> {
    let others = status.other_subtrees.get(&ministry).into_iter().flatten();
    let all = std::iter::once((&entry.root, &entry.path)).chain(others);
    let owned = all.filter(|(root, _)| status.map.ownership.owner(**root) == Some(ministry));
    owned.map(|(_, path)| path.clone()).collect()
}

fn added_clerks(status: &Status, ministry: MinistryId) -> impl Iterator<Item = NodeId> {
    status.learners.get(&ministry).into_iter().flatten().copied()
}

/// All pools.
pub fn pools(map: &ClusterMap) -> PoolsOut {
    let pools = map.pools.ids(&map.pgs).map(|pool| {
        let in_sync = || map.pools.groups(&map.pgs, pool).map(|(_, group)| group.in_sync.len());
        let users = map.ministries.values().filter(|ministry| ministry.pool == pool);
        PoolOut {
            pool: pool.0,
            replicas: map.pools.get(pool).max,
            min_replicas: map.pools.get(pool).min,
            placement_groups: in_sync().count(),
            in_sync_min: in_sync().min().unwrap_or_default(),
            in_sync_max: in_sync().max().unwrap_or_default(),
            directories: users.map(|ministry| ministry.path.clone()).collect(),
        }
    });
    PoolsOut { pools: pools.collect() }
}

/// One ministry, without what only [`ministries`] adds.
pub fn ministry(
    number: MinistryId,
    entry: &MinistryEntry,
    reports: &[ReceivedReport],
) -> MinistryOut {
    let (condition, reason) = match &entry.condition {
        MinistryCondition::Forming(step) => ("forming", Some(step.clone())),
        MinistryCondition::Governed => ("governed", None),
        MinistryCondition::Down(reason) => ("down", Some(reason.clone())),
    };
    MinistryOut {
        ministry: number.0,
        path: entry.path.clone(),
        root: entry.root.0,
        condition: condition.to_owned(),
        reason,
        epoch: entry.epoch.0,
        minister: entry.minister.map(|minister| minister.to_string()),
        clerks: clerks(entry).map(|clerk| clerk.to_string()).collect(),
        serving: serving(number, entry, reports),
        subtrees: Vec::new(),
        added_clerks: Vec::new(),
        inodes: None,
        load: None,
        detached_directories: None,
    }
}

fn clerks(entry: &MinistryEntry) -> impl Iterator<Item = NodeId> {
    entry.members.iter().copied().filter(|member| Some(*member) != entry.minister)
}

/// Returns whether the minister serves. Only the president receives node reports; for other nodes
/// the answer is `None`.
fn serving(number: MinistryId, entry: &MinistryEntry, reports: &[ReceivedReport]) -> Option<bool> {
    if reports.is_empty() {
        return None;
    }
    let Some(minister) = entry.minister else { return Some(false) };
    let received = reports.iter().find(|received| received.report.node == minister);
    let group = received.and_then(|received| {
        received.report.groups.iter().find(|report| report.group == number.group())
    });
    Some(group.is_some_and(|group| group.serves(entry.epoch)))
}

/// `node list`.
pub fn nodes(status: &Status) -> Vec<NodeOut> {
    status.map.nodes.iter().map(|(id, entry)| node(*id, entry, status)).collect()
}

fn condition(entry: &NodeEntry) -> String {
    let word = match entry.condition {
        NodeCondition::Alive => "alive",
        NodeCondition::Down => "down",
        NodeCondition::Revoked => "revoked",
    };
    word.to_owned()
}

fn node(id: NodeId, entry: &NodeEntry, status: &Status) -> NodeOut {
    let received = status.reports.iter().find(|received| received.report.node == id);
    let disk = received.map(|received| &received.report.disk);
    let profile = &entry.profile;
    NodeOut {
        host: None,
        node: id.to_string(),
        address: status.address(id, entry).to_string(),
        // A browser follows this link, and may not know names such as those of containers.
        metrics_address: match profile.metrics_address {
            Some(address) if !address.ip().is_loopback() => Some(address.to_string()),
            _ => status.metrics_address(id),
        },
        failure_domain: profile.failure_domain.clone(),
        condition: condition(entry),
        elector: entry.elector,
        draining: entry.draining,
        offers_metadata: profile.offers_metadata,
        storage_weight: match status.weights.get(&id) {
            Some(weight) if *weight != profile.storage_weight => {
                (weight * 1e3).round().max(1.0) / 1e3
            }
            _ => profile.storage_weight,
        },
        version: profile.version.clone(),
        answered_ms_ago: received.map(|received| received.age.as_millis() as u64),
        disk_total_bytes: disk.map(|disk| disk.total_bytes),
        disk_available_bytes: disk.map(|disk| disk.available_bytes),
        utilization: load::utilization(status, id),
    }
}

/// `node drain`.
pub fn drained(status: &Status, node: NodeId) -> NodeDrainedOut {
    let map = &status.map;
    let has_group = |group: &&PlacementGroup| group.members.contains(&node);
    let has_ministry =
        |entry: &&MinistryEntry| entry.members.contains(&node) || entry.joining == Some(node);
    let placement_groups = map.pgs.groups.iter().filter(has_group).count();
    let ministries = map.ministries.values().filter(has_ministry).count()
        + status.learners.values().filter(|learners| learners.contains(&node)).count();
    let elector = map.nodes.get(&node).is_some_and(|entry| entry.elector);
    let president = status.president == Some(node);
    let is_empty = placement_groups == 0 && ministries == 0 && !elector && !president;
    let node = node.to_string();
    NodeDrainedOut {
        node,
        placement_groups,
        ministries,
        elector,
        president,
        fragments: Some(0),
        is_empty,
    }
}

/// `roles`.
pub fn roles(status: &Status) -> Vec<RoleOut> {
    let map = &status.map;
    let role = |(id, entry): (&NodeId, &NodeEntry)| {
        let governs = |ministry: &MinistryEntry| ministry.minister == Some(*id);
        let serves = |ministry: &MinistryEntry| clerks(ministry).any(|clerk| clerk == *id);
        let numbers = |wanted: &dyn Fn(&MinistryEntry) -> bool| -> Vec<u64> {
            let all = map.ministries.iter().filter(|(_, ministry)| wanted(ministry));
            all.map(|(number, _)| number.0).collect()
        };
        let (minister_of, mut clerk_of) = (numbers(&governs), numbers(&serves));
        let added_to = status.learners.iter().filter(|(_, learners)| learners.contains(id));
        clerk_of.extend(added_to.map(|(number, _)| number.0));
        clerk_of.sort_unstable();
        let groups = &map.pgs.groups;
        let president = status.president == Some(*id);
        let follows = |group: &&PlacementGroup| group.is_slave(*id);
        RoleOut {
            node: id.to_string(),
            address: status.address(*id, entry).to_string(),
            condition: condition(entry),
            president,
            elector: entry.elector,
            idle: !president && minister_of.is_empty() && clerk_of.is_empty(),
            minister_of,
            clerk_of,
            master_of_pgs: groups.iter().filter(|group| group.master == *id).count(),
            slave_in_pgs: groups.iter().filter(follows).count(),
        }
    };
    map.nodes.iter().map(role).collect()
}

/// `pgs`.
pub fn pgs(map: &ClusterMap) -> Vec<PgOut> {
    map.pgs.iter().map(|(number, group)| pg(map, number, group)).collect()
}

fn pg(map: &ClusterMap, number: PgId, group: &PlacementGroup) -> PgOut {
    let range = map.pools.range(number);
    PgOut {
        pg: number.0,
        pool: map.pools.pool_of(number).0,
        shard: range.shard.0,
        shard_fraction: range.share(),
        epoch: group.epoch.0,
        master: Some(group.master.to_string()),
        slaves: group.slaves().map(|slave| slave.to_string()).collect(),
        in_sync: group.in_sync.keys().map(ToString::to_string).collect(),
    }
}

/// `leases`.
pub fn leases(path: &Path, found: &ObjectLeases) -> LeasesOut {
    let lease = |lease: &LeaseReport| LeaseOut {
        client: lease.client.to_string(),
        lease: match lease.kind {
            LeaseKind::Cache => "cache",
            LeaseKind::Write => "write",
            LeaseKind::WriteLater => "write-later",
            LeaseKind::OwnDirectory => "own-directory",
            LeaseKind::OwnName => "own-name",
        }
        .to_owned(),
        regions: lease
            .regions
            .as_ref()
            .map(|regions| regions.ranges().iter().map(|range| [range.start, range.end]).collect()),
        age_seconds: lease.age.as_secs_f64(),
        recalled: lease.is_recalled,
    };
    let recall = |(ago, took): (Duration, Duration)| RecallOut {
        seconds_ago: ago.as_secs_f64(),
        took_seconds: took.as_secs_f64(),
    };
    let lock = |lock: &LockReport| LockOut {
        client: lock.client.to_string(),
        pid: lock.pid,
        kind: match lock.kind {
            LockKind::Flock => "flock",
            LockKind::Posix => "fcntl",
            LockKind::Lease => "lease",
        }
        .to_owned(),
        mode: match lock.mode {
            LockMode::Shared => "shared",
            LockMode::Exclusive => "exclusive",
        }
        .to_owned(),
        first: lock.range.first,
        last: (lock.range.last < LockRange::LAST).then_some(lock.range.last),
        waiting: lock.is_waiting,
    };
    LeasesOut {
        path: path.text(),
        inode: found.inode.0,
        open: found.open.iter().map(ToString::to_string).collect(),
        leases: found.leases.iter().map(lease).collect(),
        locks: found.locks.iter().map(lock).collect(),
        last_recall: found.last_recall.map(recall),
    }
}

/// One order.
pub fn event(event: &Event) -> EventOut {
    EventOut {
        index: event.index,
        time: time(event.time),
        president: event.president.to_string(),
        order: event.order.clone(),
        subject: event.subject.clone(),
        text: event.text.clone(),
        reason: event.reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::limits::DATA_FRAME_BYTES_MAX;
    use ministry_types::{Epoch, Timestamp};
    use ministry_wire::node::DiskReport;

    use super::*;
    use crate::sample::{id, part, sample};

    #[test]
    fn what_is_wrong_is_said_in_sentences() {
        let out = status(&sample(3));
        assert!(!out.healthy);
        let all = out.problems.join("\n");
        assert!(all.contains("node 03030303 at 10.0.0.3:7400 does not answer"), "{all}");
        assert!(all.contains("is down: no majority of its members answers"), "{all}");
        assert!(all.contains("4 of 4 placement groups lack a replica"), "{all}");
        assert!(!all.contains("full") && !all.contains("wait for node"), "{all}");

        let mut state = sample(3);
        state.map.pgs.groups[0].in_sync.retain(|node, _| *node == id(3));
        let all = status(&state).problems.join("\n");
        assert!(all.contains("1 placement groups wait for node 03030303"), "{all}");

        let mut state = sample(4);
        let group = &mut state.map.pgs.groups[0];
        (group.members, group.in_sync) = (vec![id(1)], [(id(1), group.in_sync[&id(1)])].into());
        assert_eq!(pg_summary(&state.map).whole, 3, "one member is too few");
        state.map.nodes.get_mut(&id(2)).unwrap().condition = NodeCondition::Down;
        state.map.nodes.get_mut(&id(3)).unwrap().condition = NodeCondition::Revoked;
        let all = status(&state).problems.join("\n");
        assert!(all.contains("3 placement groups wait for node 02020202"), "{all}");
        assert!(!all.contains("wait for node 03030303"), "{all}");
    }

    #[test]
    fn an_answer_of_another_node_than_the_president_is_a_problem() {
        let mut state = sample(4);
        let is_doubted =
            |state: &Status| status(state).problems.concat().contains("may be outdated");
        assert!(!is_doubted(&state));
        state.node = state.reports[1].report.node;
        assert!(is_doubted(&state));
    }

    #[test]
    fn the_progress_of_a_returning_node_is_the_sum_of_its_masters() {
        let mut state = sample(4);
        state.reports[1].report.storage.catching_up = vec![part(1, 100, 40)];
        state.reports.truncate(2);
        let out = status(&state).catching_up;
        assert_eq!((out.len(), out[0].placement_groups, out[0].percent), (1, 4, 40));
        assert_eq!((out[0].compared_bytes, out[0].seconds_left), (2 << 30, Some(360)));
        assert_eq!((out[0].copied_bytes, out[0].seconds), (2 << 20, 60));
        state.queued_groups = [(part(1, 100, 40).node, 8)].into();
        assert_eq!(status(&state).catching_up[0].seconds_left, Some(360 + 2 * 400));
    }

    #[test]
    fn a_full_disk_is_a_problem_and_one_that_nobody_has_looked_at_is_none() {
        let mut state = sample(4);
        state.reports[0].report.disk.available_bytes = DATA_FRAME_BYTES_MAX as u64 - 1;
        state.reports[1].report.disk = DiskReport::default();
        let all = status(&state).problems.join("\n");
        assert!(all.contains("the disk of node 01010101 is full"), "{all}");
        assert!(!all.contains("the disk of node 02020202"), "{all}");
    }

    #[test]
    fn a_ministry_serves_only_under_the_epoch_of_its_appointment() {
        let mut state = sample(4);
        state.map.ministries.remove(&MinistryId(2));
        assert!(serves(&state));
        let root = state.map.ministries.get_mut(&MinistryId::ROOT).unwrap();
        root.epoch = Epoch(5);
        assert!(!serves(&state), "the reign of the newest appointment has not begun");
        state.reports.clear();
        assert_eq!(ministries(&state)[0].serving, None, "another node has not heard");
        assert!(!serves(&state));
    }

    #[test]
    fn a_node_without_office_is_idle_whatever_it_stores() {
        let roles = roles(&sample(5));
        let idle: Vec<bool> = roles.iter().map(|role| role.idle).collect();
        assert_eq!(idle, [false, false, false, true, true]);
        assert_eq!((roles[0].master_of_pgs, roles[1].slave_in_pgs), (4, 4));
    }

    #[test]
    fn an_added_clerk_has_a_role_that_a_drain_waits_for() {
        let mut state = sample(7);
        assert!(drained(&state, id(6)).is_empty);
        state.learners = [(MinistryId::ROOT, [id(6)].into())].into();
        assert!(!drained(&state, id(6)).is_empty);
        assert_eq!(roles(&state)[5].clerk_of, [1]);
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(time(Timestamp::new(1_800_000_000, 0)), "2027-01-15T08:00:00Z");
    }
}
