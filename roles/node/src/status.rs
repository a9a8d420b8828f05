//! What a node knows about the cluster, for `ministryctl` and the node's status page.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_types::NodeId;
use ministry_types::government::NodeCondition;
use ministry_types::settings::RecoverySettings;
use ministry_wire::admin::{ReceivedReport, Status};
use ministry_wire::checkup::{ClusterHealth, Link};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::cluster_log::ClusterLog;
use crate::contacts::Contacts;
use crate::discovery::Discovery;
use crate::node_calls::NodeCalls;
use crate::president::failure_detector::FailureDetector;
use crate::president::{
    Balancer, Nodes, SnapshotManager, View, VolumeManager, group_members, replicas, storage_nodes,
};
use crate::reporter::KnownUsage;
use crate::rotation::Rotator;
use crate::snapshot_space::SnapshotSpace;
use crate::tiering::Tiering;

/// The sources of the cluster's status.
pub struct StatusSource {
    pub log: ClusterLog,
    pub failure_detector: Arc<FailureDetector>,
    pub balancer: Arc<Balancer>,
    pub volumes: Arc<VolumeManager>,
    pub snapshots: Arc<SnapshotManager>,
    pub calls: Arc<NodeCalls>,
    pub usage: KnownUsage,
    pub discovery: Arc<Discovery>,
    pub recovery: RecoverySettings,
    pub(crate) contacts: Arc<Contacts>,
    pub(crate) rotator: Arc<Rotator>,
    pub(crate) snapshot_space: Arc<SnapshotSpace>,
    pub(crate) tiering: Arc<Tiering>,
}

impl StatusSource {
    /// Returns the state of the cluster. Only the president has the reports of the nodes.
    pub fn status(&self) -> Status {
        let raft = self.log.group.status();
        let of_president = |view: &View<'_>| {
            let reports = view.last_reports.values().filter_map(|last| {
                Some(ReceivedReport { report: last.report.as_deref()?.clone(), age: last.silence })
            });
            (reports.collect(), group_members::queued(view), storage_nodes::weights(view))
        };
        let (reports, queued_groups, weights) =
            if raft.is_leader { self.with_view(of_president) } else { Default::default() };
        let government = self.log.government();
        let routing = government.routing();
        Status {
            node: self.log.me,
            map: routing.map,
            president: raft.leader,
            term: raft.term,
            applied: self.log.machine.applied_index(),
            reports,
            queued_groups,
            weights,
            usage: self.usage.get(),
            migrations: routing.migrations.into_values().collect(),
            learners: routing.learners,
            host_names: government.host_names(),
            moved: self.discovery.moved(),
            bad_links: self.bad_links(),
            black_holes: BTreeSet::new(),
            ended_migrations: government.ended_migrations().cloned().collect(),
            other_subtrees: government.other_subtrees().clone(),
            balance: self.balancer.status(government.balance()),
        }
    }

    /// As [`StatusSource::status`]. While no president can be elected, nobody logs which nodes answer, so this node tries them.
    pub async fn probed_status(&self) -> Status {
        let status = self.status();
        if self.log.hears_president() {
            return status;
        }
        let reached = self.calls.reached(status.map.nodes.keys().copied().collect()).await;
        let (mut status, government) = (self.status(), self.log.government());
        let electors = government.electors();
        if !self.log.hears_president()
            && 2 * electors.intersection(&reached).count() <= electors.len()
        {
            status.president = None;
            for (node, entry) in &mut status.map.nodes {
                entry.condition = match entry.condition {
                    NodeCondition::Revoked => NodeCondition::Revoked,
                    _ if reached.contains(node) => NodeCondition::Alive,
                    _ => NodeCondition::Down,
                };
            }
        }
        status
    }

    /// Returns what this node knows of stores and clocks, if it is the president.
    pub fn health(&self) -> ClusterHealth {
        if !self.log.is_president() {
            return ClusterHealth::default();
        }
        self.with_view(|view| {
            let answering = view.answering().into_iter();
            let nodes = answering.filter_map(|node| Some((node, view.health(node)?.clone())));
            let mut stuck_electors = self.failure_detector.stuck();
            stuck_electors
                .retain(|node, _| view.answers(*node) && view.government.electors().contains(node));
            ClusterHealth {
                nodes: nodes.collect(),
                undecided: replicas::undecided(view),
                stuck_electors,
                balance: self.balancer.details(view),
            }
        })
    }

    /// Returns the links that do not work, if this node is the president.
    pub fn bad_links(&self) -> BTreeSet<Link> {
        match self.log.is_president() {
            true => self.failure_detector.links().bad(self.log.me, Instant::now()),
            false => BTreeSet::new(),
        }
    }

    /// Returns the nodes that keep falling silent, if this node is the president.
    pub fn flapping_nodes(&self) -> BTreeSet<NodeId> {
        match self.log.is_president() {
            true => self.failure_detector.silences().flapping(Instant::now()),
            false => BTreeSet::new(),
        }
    }

    /// Calls a function with what the president knows, without its vacancies, its doubts and its time in office.
    pub fn with_view<T>(&self, work: impl FnOnce(&View<'_>) -> T) -> T {
        work(&View {
            me: self.log.me,
            in_office: Default::default(),
            government: &self.log.government(),
            last_reports: &self.failure_detector.snapshot(Instant::now()),
            vacancies: &Default::default(),
            doubts: &Default::default(),
            recovery: self.recovery,
            now: self.log.clock.now(),
            confirmed_now: self.log.clock.confirmed_now(),
        })
    }
}
