//! Builds the input of the policy from what the president knows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_balance::input::{self, Disk, Input, Member, Node, Obstacle, Unfit, Usage};
use ministry_roles_common::disk_room;
use ministry_roles_government::{Government, Ministry};
use ministry_types::balance::LoadDetails;
use ministry_types::load::{MinistryLoad, Permille};
use ministry_types::migration::{Migration, ROOTS_MAX};
use ministry_types::{Epoch, MapVersion, MinistryId, NodeId};
use tokio::time::Instant;

use super::reports::LoadReports;
use crate::observe::view::{View, is_served};
use crate::plan::chores::is_upkeep;
use crate::plan::storage_nodes::has_room;
use crate::plan::{migration_room, migrations};

/// Lag of a member from which its ministry is not balanced.
const BEHIND: Duration = Duration::from_secs(5);

/// Seconds after which a chore counts as a migration.
const LONG_CHORE: i64 = 10;

/// A node's ministries, each with its epoch and its nodes.
type Roles = Vec<(MinistryId, Epoch, BTreeSet<NodeId>)>;

/// Notices when the roles of a node change, whoever has ordered it. Older loads say nothing then.
#[derive(Default)]
pub struct RoleChanges {
    nodes: BTreeMap<NodeId, (Roles, Instant)>,
    /// The ended migrations that the last round has seen. A short one can fall between two rounds.
    ended: BTreeSet<MapVersion>,
    copying: BTreeSet<NodeId>,
}

impl RoleChanges {
    fn update(&mut self, government: &Government, copying: BTreeSet<NodeId>, now: Instant) {
        let mut disturbed = &self.copying | &copying;
        let ended = || government.ended_migrations().map(|ended| &ended.migration);
        let migrated: BTreeSet<_> = ended()
            .filter(|it| !self.ended.contains(&it.id))
            .flat_map(|it| [it.source, it.target])
            .collect();
        let mut roles: BTreeMap<NodeId, Roles> = BTreeMap::new();
        for (id, ministry) in government.ministries() {
            let nodes = nodes_of(government, *id);
            disturbed.extend(nodes.iter().filter(|_| migrated.contains(id)));
            for node in &nodes {
                roles.entry(*node).or_default().push((*id, ministry.epoch, nodes.clone()));
            }
        }
        let nodes = government.nodes().map(|(node, ..)| {
            let roles = roles.remove(&node).unwrap_or_default();
            let known = self.nodes.remove(&node).filter(|_| !disturbed.contains(&node));
            (node, known.filter(|(known, _)| *known == roles).unwrap_or((roles, now)))
        });
        *self = RoleChanges {
            nodes: nodes.collect(),
            ended: ended().map(|it| it.id).collect(),
            copying,
        };
    }
}

fn nodes_of(government: &Government, id: MinistryId) -> BTreeSet<NodeId> {
    migration_room::holders(government, id).into_iter().collect()
}

/// Returns the input of a round, without timers.
pub fn gather(
    view: &View<'_>,
    reports: &LoadReports,
    changes: &mut RoleChanges,
    now: Instant,
) -> Input {
    let government = view.government;
    let ids: Vec<NodeId> = government.nodes().map(|(node, ..)| node).collect();
    let handing_over: BTreeSet<MinistryId> = (government.ministries().iter())
        .filter_map(|(id, ministry)| Some([*id, ministry.handover.as_ref()?.from]))
        .flatten()
        .collect();
    let (mut ministries, mut copying) = (Vec::new(), BTreeSet::new());
    // One that waits copies nothing, and must not take the place of others.
    let running = government.migrations().values().filter(|it| shifts_load(view, it));
    let mut copies = running.filter(|it| migrations::waits_for(view, it.source).is_none()).count();
    for (&id, ministry) in government.ministries() {
        let obstacle = match handing_over.contains(&id) {
            true => Some(Obstacle::Migrating),
            false => obstacle(view, id, ministry),
        };
        if let Some(Obstacle::Migrating | Obstacle::ChangingMembers) = obstacle {
            copying.extend(nodes_of(government, id));
        }
        copies += usize::from(obstacle == Some(Obstacle::ChangingMembers));
        let described = describe(view, reports, &ids, id, ministry);
        ministries.extend(described.map(|it| input::Ministry { obstacle, ..it }));
    }
    changes.update(government, copying, now);
    Input {
        now: view.now,
        state: government.balance().clone(),
        nodes: nodes(view, reports, changes, now),
        ministries,
        next_ministry: government.next_ministry(),
        intervals: government.ownership().intervals().len(),
        copies,
        timers: BTreeMap::new(),
        level: government.level(),
        resources: government.step_resources().clone(),
    }
}

/// Returns whether a migration outdates the loads. Small chores never end, so they are a part of the load.
fn shifts_load(view: &View<'_>, migration: &Migration) -> bool {
    if is_upkeep(view.government, migration) {
        return false;
    }
    !view.government.is_chore(migration)
        || migration.roots.len() > ROOTS_MAX / 4
        || view.now.seconds() - migration.began.seconds() > LONG_CHORE
}

fn details<'a>(view: &View<'a>, node: NodeId) -> Option<&'a LoadDetails> {
    view.last_reports.get(&node)?.checkup.load()
}

/// Returns a ministry's part of the time in which a node writes its log.
fn log_disk(node: &LoadDetails, id: MinistryId) -> Option<Permille> {
    let all = node.ministries.values().map(|it| u64::from(it.logged)).sum();
    let own = u64::from(node.ministries.get(&id)?.logged);
    (own * u64::from(node.log_disk)).checked_div(all)?.try_into().ok()
}

fn nodes(view: &View<'_>, reports: &LoadReports, changes: &RoleChanges, now: Instant) -> Vec<Node> {
    let answers = view.last_reports.keys().filter_map(|node| view.report(*node));
    let unreached: BTreeSet<_> = answers.flat_map(|report| report.unreached.keys()).collect();
    let (mut domains, mut devices) = (BTreeMap::new(), BTreeMap::new());
    let nodes = view.government.nodes().enumerate().map(|(index, (id, profile, _))| {
        let storage = view.report(id).map(|report| &report.storage);
        let causes = [
            (!view.answers(id) || view.government.is_revoked(id), Unfit::Silent),
            // The history of the balancer is stored, so a wrong clock has no cause of its own.
            (!profile.offers_metadata || view.has_wrong_clock(id), Unfit::OnlyData),
            (view.government.is_draining(id), Unfit::Drained),
            (!has_room(view, id), Unfit::Full),
            (storage.is_some_and(|it| it.disk_stalled.or(it.disk_slow).is_some()), Unfit::SlowDisk),
            (unreached.contains(&id), Unfit::Unreached),
        ];
        let heard = reports.get(id);
        let usage = heard.and_then(|heard| heard.load.as_ref()).map(|(load, arrived)| Usage {
            age: load.age.saturating_add(now - *arrived),
            utilization: load.utilization,
            cpu: load.cpu,
            thread: details(view, id).map_or(0, |it| it.thread),
            log_disk: details(view, id).map_or(0, |it| it.log_disk),
            capacity: load.capacity,
            machine: load.machine,
        });
        Node {
            id,
            domain: *domains.entry(&profile.failure_domain).or_insert(index),
            unfit: causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause)),
            answered_for: heard.map_or(Duration::ZERO, |heard| now - heard.since),
            settled_for: changes.nodes.get(&id).map_or(Duration::ZERO, |(_, since)| now - *since),
            is_copying: changes.copying.contains(&id),
            usage,
            disk: view.report(id).and_then(|report| {
                let device = *devices.entry(&report.disk.device).or_insert(index);
                Some(Disk { device, ..disk_room::of(&report.disk)? })
            }),
        }
    });
    nodes.collect()
}

fn lag(view: &View<'_>, id: MinistryId, ministry: &Ministry, node: NodeId) -> Option<Duration> {
    view.group(ministry.minister?, id)?.leader.as_ref()?.lagging.get(&node).copied()
}

fn obstacle(view: &View<'_>, id: MinistryId, ministry: &Ministry) -> Option<Obstacle> {
    let government = view.government;
    let nodes = nodes_of(government, id);
    let is_served = is_served(view.last_reports, id, ministry);
    let is_filling = |node: &NodeId| {
        is_served
            && view.answers(*node)
            && view.group(*node, id).is_none_or(|it| it.reign < ministry.epoch)
    };
    let gets_member =
        ministry.replacement.is_some() || government.learners(id).iter().any(is_filling);
    let causes = [
        (government.migration_of(id).is_some_and(|it| shifts_load(view, it)), Obstacle::Migrating),
        (gets_member, Obstacle::ChangingMembers),
        (!is_served, Obstacle::Unserved),
        (nodes.iter().any(|node| view.group(*node, id).is_none()), Obstacle::MemberMissing),
        (government.diverged(id).is_some(), Obstacle::MemberDiverged),
        (
            nodes.iter().any(|node| lag(view, id, ministry, *node) >= Some(BEHIND)),
            Obstacle::MemberBehind,
        ),
    ];
    causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
}

/// Returns the members of a ministry with their loads. Reports of another epoch are dropped.
fn describe(
    view: &View<'_>,
    reports: &LoadReports,
    ids: &[NodeId],
    id: MinistryId,
    ministry: &Ministry,
) -> Option<input::Ministry> {
    let load = |node: NodeId| {
        let (load, _) = reports.get(node)?.load.as_ref()?;
        load.ministries.get(&id).filter(|load| load.epoch == ministry.epoch)
    };
    let (learners, unknown) = (view.government.learners(id), MinistryLoad::default());
    let member = |node: NodeId| {
        let MinistryLoad { read, write, apply, apply_busy, writes, .. } =
            *load(node).unwrap_or(&unknown);
        let (is_added, lags) = (learners.contains(&node), lag(view, id, ministry, node).is_some());
        let log_disk = details(view, node).and_then(|of| log_disk(of, id)).unwrap_or(0);
        let node = ids.binary_search(&node).ok()?;
        Some(Member { node, is_added, lags, read, write, apply, apply_busy, writes, log_disk })
    };
    let minister = ministry.minister.or(ministry.members.first().copied())?;
    let clerks = ministry.members.iter().chain(learners).copied().filter(|node| *node != minister);
    let is_complete = clerks.clone().all(|node| load(node).is_some());
    let report = load(minister).filter(|_| is_complete).and_then(|load| load.minister.clone());
    let details = view.details(id).map(|it| it.minister.clone());
    Some(input::Ministry {
        id,
        pool: ministry.pool(),
        minister: member(minister)?,
        clerks: clerks.filter_map(member).collect(),
        report,
        details: details.unwrap_or_default(),
        inodes: view.group(minister, id).map_or(0, |it| it.objects),
        obstacle: None,
        bytes: migration_room::size(view.government, view.last_reports, id),
    })
}
