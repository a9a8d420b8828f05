//! Polls every node for its report each [`HEARTBEAT_INTERVAL`].
//!
//! This is a separate task: a slow commit of an order must not delay the polls, or the president
//! would mistake its own delay for silence of all nodes.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::NodeId;
use ministry_types::limits::{HEARTBEAT_INTERVAL, SUSPECT_AFTER};
use ministry_wire::node::Ping;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::context::PresidentContext;
use super::fs_usage::usage;

/// Timeout of a ping. Longer than the time after which a node is suspected, so that a slow reply
/// still shows that the node is alive.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
const _: () = assert!(PING_TIMEOUT.as_millis() > SUSPECT_AFTER.as_millis());
/// Maximum number of concurrent pings to one node. A hanging ping must not block the next.
const PINGS_PER_NODE_MAX: usize = 3;

/// Polls until dropped. Notifies `news` after each round, and when a ministry's state changes.
pub(super) async fn poll_nodes(node: Arc<PresidentContext>, news: Arc<Notify>) {
    let mut polling = Polling { node, news, pings: JoinSet::new(), asked: Vec::new() };
    let mut ticks = interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => polling.ping_all(),
            Some(done) = polling.pings.join_next() => {
                if let Ok(node) = done { polling.forget_question(node); }
            }
        }
    }
}

struct Polling {
    node: Arc<PresidentContext>,
    news: Arc<Notify>,
    pings: JoinSet<NodeId>,
    asked: Vec<NodeId>,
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
        let usage =
            usage(&self.node.failure_detector.snapshot(now), government.pgs(), government.pools());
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
        self.news.notify_one();
    }

    fn ask(&mut self, to: NodeId, ping: Ping, round: Duration) {
        let (node, news) = (Arc::clone(&self.node), Arc::clone(&self.news));
        self.pings.spawn(async move {
            let report = node.calls.ping(to, ping, PING_TIMEOUT).await.ok();
            if let Some(report) = report.filter(|report| report.node == to) {
                node.balancer.record(&report, Instant::now());
                if node.failure_detector.record(round, report) {
                    news.notify_one();
                }
            }
            to
        });
    }
}
