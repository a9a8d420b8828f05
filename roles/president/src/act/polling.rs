//! Polls every node for its report each [`HEARTBEAT_INTERVAL`], and for a checkup now and then.
//!
//! This is a separate task: a slow commit of an order must not delay the polls, or the president
//! would mistake its own delay for silence of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ministry_types::limits::{HEARTBEAT_INTERVAL, SUSPECT_AFTER};
use ministry_types::{Incarnation, NodeId};
use ministry_wire::node::Ping;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::context::PresidentContext;
use crate::observe::checkups::LastCheckup;
use crate::observe::fs_usage::usage;
use crate::observe::stores::ended_processes;
use crate::observe::view::LastReports;

/// Timeout of a ping. Longer than the time after which a node is suspected, so that a slow reply
/// still shows that the node is alive.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
const _: () = assert!(PING_TIMEOUT.as_millis() > SUSPECT_AFTER.as_millis());
/// Maximum number of concurrent pings to one node. A hanging ping must not block the next.
const PINGS_PER_NODE_MAX: usize = 3;
/// Interval of the checkups of a node, while no decision waits for one.
const CHECKUP_INTERVAL: Duration = Duration::from_secs(1);

/// The same for the minister of a spread directory, whose new subdirectories wait for it.
const SPREAD_CHECKUP_INTERVAL: Duration = Duration::from_millis(200);

/// Polls until dropped. Notifies `news` after each round, and when a ministry's state changes.
pub(crate) async fn poll_nodes(node: Arc<PresidentContext>, news: Arc<Notify>) {
    let mut polling = Polling {
        node,
        news,
        pings: JoinSet::new(),
        asked: Vec::new(),
        checkups: JoinSet::new(),
        checked: BTreeMap::new(),
    };
    let mut ticks = interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => polling.ping_all(),
            Some(done) = polling.pings.join_next() => {
                let Ok((node, is_new)) = done else { continue };
                polling.forget_question(node);
                if is_new {
                    polling.check_up(&polling.node.failure_detector.snapshot(Instant::now()));
                }
            }
            Some(done) = polling.checkups.join_next() => {
                if let Ok(node) = done { polling.checked.insert(node, Some(Instant::now())); }
            }
        }
    }
}

struct Polling {
    node: Arc<PresidentContext>,
    news: Arc<Notify>,
    /// Each ends with its node, and whether a new process has answered.
    pings: JoinSet<(NodeId, bool)>,
    asked: Vec<NodeId>,
    checkups: JoinSet<NodeId>,
    /// When the last checkup of each node ended. `None`: it is under way.
    checked: BTreeMap<NodeId, Option<Instant>>,
}

impl Polling {
    fn forget_question(&mut self, node: NodeId) {
        if let Some(place) = self.asked.iter().position(|asked| *asked == node) {
            self.asked.swap_remove(place);
        }
    }

    fn ping_all(&mut self) {
        let now = Instant::now();
        let government = self.node.log.government();
        let last_reports = self.node.failure_detector.snapshot(now);
        let mut usage = usage(&last_reports, government.pgs(), government.pools());
        if let Some(usage) = &mut usage {
            usage.total_bytes += self.node.saved_bytes.load(Ordering::Relaxed);
        }
        let ping = Ping { usage, wants_load: self.node.balancer.wants_loads(now) };
        let nodes = || government.nodes().map(|(node, _, _)| node);
        let round = self.node.failure_detector.begin_round(now, nodes());
        for node in nodes() {
            let under_way = self.asked.iter().filter(|asked| **asked == node).count();
            if under_way < PINGS_PER_NODE_MAX {
                self.asked.push(node);
                self.ask(node, ping.clone(), round);
            }
        }
        self.check_up(&last_reports);
        self.news.notify_one();
    }

    /// Begins the checkups that are due.
    fn check_up(&mut self, last_reports: &LastReports) {
        let government = self.node.log.government();
        let ended = Arc::new(ended_processes(&government, last_reports));
        let owners =
            government.spreads().all().keys().filter_map(|at| government.ownership().owner(*at));
        let spreading: BTreeSet<_> =
            owners.filter_map(|id| government.ministries().get(&id)?.minister).collect();
        self.checked.retain(|node, _| last_reports.contains_key(node));
        for (node, last) in last_reports.iter().filter(|(_, last)| last.answers()) {
            let is_awaited = !last.checkup.covers(ended.iter());
            let interval =
                if spreading.contains(node) { SPREAD_CHECKUP_INTERVAL } else { CHECKUP_INTERVAL };
            let is_due = self
                .checked
                .get(node)
                .is_none_or(|at| at.is_some_and(|at| is_awaited || at.elapsed() >= interval));
            if is_due && last.report.is_some() {
                self.checked.insert(*node, None);
                self.examine(*node, Arc::clone(&ended), is_awaited);
            }
        }
    }

    fn examine(&mut self, to: NodeId, asked: Arc<BTreeSet<Incarnation>>, is_awaited: bool) {
        let (node, news) = (Arc::clone(&self.node), Arc::clone(&self.news));
        self.checkups.spawn(async move {
            let large = node.balancer.large_ministries();
            let Ok(checkup) = node.calls.checkup(to, &asked, &large).await else { return to };
            let process = checkup.incarnation;
            let checkup = LastCheckup::Done { asked, checkup: checkup.into() };
            node.failure_detector.record_checkup(to, process, checkup);
            if is_awaited {
                news.notify_one();
            }
            to
        });
    }

    fn ask(&mut self, to: NodeId, ping: Ping, round: Duration) {
        let (node, news) = (Arc::clone(&self.node), Arc::clone(&self.news));
        self.pings.spawn(async move {
            let report = node.calls.ping(to, ping, PING_TIMEOUT).await.ok();
            let Some(report) = report.filter(|report| report.node == to) else {
                return (to, false);
            };
            let is_new = node.failure_detector.process(to) != Some(report.incarnation);
            node.failure_detector.links().note_report(&report);
            node.balancer.record(&report, Instant::now());
            if node.failure_detector.record(round, report) {
                news.notify_one();
            }
            (to, is_new)
        });
    }
}
