//! Control loop of the president: makes decisions, proposes them as orders, carries these out.
//!
//! [`President::run`] starts when this node becomes leader of the cluster log and returns when it
//! no longer is. All its tasks end with it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use ministry_roles_common::clock::Clock;
use ministry_roles_government::{Order, OrderReply};
use ministry_types::NodeId;
use ministry_types::limits::{ATTEMPT_TIMEOUT, QUORUM_LOST_AFTER};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::context::PresidentContext;
use super::gauges::Gauges;
use super::polling::poll_nodes;
use super::reconciler::Reconciler;
use super::{link_probes, succession};
use crate::observe::steadiness::Steadiness;
use crate::observe::vacancies::Vacancies;
use crate::observe::view::{Decision, Doubts, View};
use crate::plan::balance::Rounds;
use crate::plan::chores::Chores;
use crate::plan::pace::Pace;
use crate::plan::{plan, plan_data, upgrade};

/// Runs the president whenever this node leads the cluster log.
pub async fn run_when_elected(node: Arc<PresidentContext>) {
    let mut status = node.log.group.watch();
    while status.wait_for(|status| status.is_leader).await.is_ok() {
        President::new(Arc::clone(&node)).run().await;
    }
}

/// The president, which exists while this node leads the cluster log.
struct President {
    node: Arc<PresidentContext>,
    since: Instant,
    vacancies: Vacancies,
    steadiness: Steadiness,
    reconciler: Reconciler,
    balancing: Rounds,
    chores: Chores,
    gauges: Gauges,
    pace: Pace,
}

impl President {
    /// Starts with an empty failure detector: reports to an earlier president do not count.
    fn new(node: Arc<PresidentContext>) -> President {
        node.failure_detector.begin_presidency(Instant::now());
        let reconciler = Reconciler::new(Arc::clone(&node));
        let since = Instant::now();
        President {
            balancing: Rounds::new(Arc::clone(&node.balancer)),
            chores: Chores::default(),
            node,
            since,
            vacancies: Vacancies::default(),
            steadiness: Steadiness::default(),
            reconciler,
            gauges: Gauges::new(),
            pace: Pace::new(since),
        }
    }

    /// Runs until this node no longer leads the cluster log.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Orders are in the log, and the next president resumes unfinished work.
    async fn run(mut self) {
        let node = Arc::clone(&self.node);
        let mut map = node.log.map();
        let mut confirmations = node.log.clock.confirmations();
        let news = Arc::new(Notify::new());
        let polling = tokio::spawn(poll_nodes(Arc::clone(&node), Arc::clone(&news)));
        let _polling = AbortOnDropHandle::new(polling);
        let _succession = AbortOnDropHandle::new(tokio::spawn(succession::run(Arc::clone(&node))));
        let _links = AbortOnDropHandle::new(tokio::spawn(link_probes::run(Arc::clone(&node))));
        let _beats = AbortOnDropHandle::new(tokio::spawn(super::beats::run(Arc::clone(&node))));
        let _trashes =
            AbortOnDropHandle::new(tokio::spawn(Arc::clone(&node.volumes).bound_trashes()));
        tracing::info!(term = %node.log.group.status().term, "this node is president");
        loop {
            tokio::select! {
                () = news.notified() => {}
                changed = map.changed() => assert!(changed.is_ok(), "the machine outlives us"),
                _ = confirmations.changed() => {}
                () = self.reconciler.reap() => {}
            }
            if !node.log.group.status().is_leader {
                tracing::info!("this node is no longer president");
                return;
            }
            self.bootstrap_if_needed().await;
            self.raise_level().await;
            if node.log.is_at_level() {
                self.decide().await;
            }
        }
    }

    async fn bootstrap_if_needed(&self) {
        if self.node.log.government().is_founded() {
            return;
        }
        let Some(founding) = self.node.founding.clone() else { return };
        let order = Order::Found {
            cluster: founding.cluster,
            authority: founding.authority,
            initial_nodes: founding.initial_nodes,
        };
        let reason = "the first node was started with the cluster's authority".to_owned();
        if let Err(error) = self.node.log.order(order, reason).await {
            tracing::warn!(%error, "the cluster could not be founded; retrying");
        }
    }

    /// Logs the first feature level that serves.
    async fn raise_level(&self) {
        let log = &self.node.log;
        let is_due = || log.government().is_founded() && !log.is_at_level();
        // After a restart, the order may be in the part of the log that is not applied yet.
        if is_due() && log.group.linearize(ATTEMPT_TIMEOUT).await.is_ok() && is_due() {
            self.give(upgrade::to_first_level(&log.government(), log.machine.max_level())).await;
        }
    }

    async fn decide(&mut self) {
        let now = Instant::now();
        let government = self.node.log.government();
        let last_reports = self.node.failure_detector.snapshot(now);
        let time = self.node.failure_detector.time(now);
        let vacancies = self.vacancies.update(&government, &last_reports, time);
        self.node.failure_detector.silences().update(&last_reports, now);
        let doubts = Doubts {
            unsteady: self.steadiness.update(&government, &last_reports, time),
            links: self.node.failure_detector.links().doubtful(),
        };
        let view = View {
            me: self.node.log.me,
            in_office: now - self.since,
            government: &government,
            last_reports: &last_reports,
            vacancies: &vacancies,
            doubts: &doubts,
            recovery: self.node.recovery,
            now: self.node.log.clock.now(),
            confirmed_now: self.node.log.clock.confirmed_now(),
        };
        self.gauges.update(&view);
        let mut decisions = plan(&view);
        decisions.extend(self.balancing.plan(&view, now, &decisions));
        if decisions.is_empty() {
            decisions = self.chores.plan(&view, now);
        }
        if !self.give(decisions).await {
            return;
        }
        self.reconcile();
        // Last, so that a failover does not wait for it.
        let (government, version) =
            (self.node.log.government(), self.node.log.map().borrow().version);
        if self.pace.admits(now, version, government.pgs().groups.len()) {
            let view = View { government: &government, ..view };
            self.gauges.update_catch_up(&view);
            self.gauges.update_overdue(view.government, self.node.log.clock.now());
            self.give(plan_data(&view)).await;
        }
    }

    /// Proposes all orders at once, so that they share the latency of one commit. Returns `false`
    /// if not all of them could be logged.
    async fn give(&self, decisions: Vec<Decision>) -> bool {
        // Each order would fail and fill the log file, ten times a second.
        if !decisions.is_empty() && self.node.log.group.quorum_silence() >= Some(QUORUM_LOST_AFTER)
        {
            return false;
        }
        let given = decisions.into_iter().map(|Decision { order, reason }| {
            let word = order.word();
            if !matches!(order, Order::BeginChore(_)) {
                tracing::info!(order = word, %reason, "order");
            }
            let reply = self.node.log.order(order, reason);
            async move { (word, reply.await) }
        });
        let mut all_logged = true;
        for (word, reply) in join_all(given).await {
            match reply {
                Ok(OrderReply::Refused(why)) => {
                    tracing::info!(order = word, why, "order rejected");
                }
                Ok(_) => {
                    metrics::counter!("ministry_president_orders_total", "order" => word)
                        .increment(1);
                }
                Err(error) => {
                    tracing::warn!(order = word, %error, "order could not be logged");
                    all_logged = false;
                }
            }
        }
        all_logged
    }

    /// Starts tasks for orders in the log that are not in effect yet.
    fn reconcile(&mut self) {
        let government = self.node.log.government();
        let last_reports = self.node.failure_detector.snapshot(Instant::now());
        let answering = last_reports.iter().filter(|(_, last)| last.answers());
        let answering: BTreeSet<NodeId> = answering.map(|(node, _)| *node).collect();
        self.reconciler.members(&government, &answering);
        self.reconciler.appointments(&government, &last_reports);
        self.reconciler.handovers(&government, &last_reports);
        self.reconciler.migrations(&government);
        self.reconciler.volumes(&government);
        self.reconciler.snapshots(&government);
        self.reconciler.replacements(&government, &last_reports);
    }
}
