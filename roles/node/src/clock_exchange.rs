//! Asks the electors for their time. Each node does so itself, so it needs no president.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ministry_types::NodeId;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::clock::Reading;
use crate::cluster_log::ClusterLog;
use crate::node_calls::NodeCalls;

/// Interval of the comparisons, and of the questions while the result is in doubt.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of the questions otherwise.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the clock of the cluster log compared. Cancel safe.
pub(crate) async fn compare_clocks(log: ClusterLog, calls: Arc<NodeCalls>) {
    let mut readings = BTreeMap::<NodeId, Reading>::new();
    let (mut answers, mut awaited) = (FuturesUnordered::new(), BTreeSet::new());
    let (mut looks, mut asked) = (interval(LOOK_INTERVAL), Instant::now());
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let may_ask = tokio::select! {
            biased;
            Some((node, answer)) = answers.next() => {
                awaited.remove(&node);
                readings.extend(Option::map(answer, |reading| (node, reading)));
                false
            }
            () = log.clock.wanted.notified() => true,
            _ = looks.tick() => true,
        };
        let government = log.government();
        let electors = government.electors();
        readings.retain(|node, _| electors.contains(node));
        log.clock.compare(log.me, electors, &readings);
        let are_all_due = log.clock.is_unsettled() || asked.elapsed() >= ASK_INTERVAL;
        if may_ask && are_all_due {
            asked = Instant::now();
        }
        // An elector that was never heard may be the one that decides between two others.
        let is_due = |node: &NodeId| may_ask && (are_all_due || !readings.contains_key(node));
        for node in electors.iter().copied().filter(|node| *node != log.me && is_due(node)) {
            if awaited.insert(node) {
                answers.push(read(&calls, node));
            }
        }
    }
}

async fn read(calls: &NodeCalls, node: NodeId) -> (NodeId, Option<Reading>) {
    let asked = Instant::now();
    let reading = match calls.time(node).await {
        // After a pause of this process, it is unknown when the other clock was read.
        Ok(time) if asked.elapsed() <= ATTEMPT_TIMEOUT => Some((time, Instant::now())),
        Ok(_) | Err(_) => None,
    };
    (node, reading)
}
