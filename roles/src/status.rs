//! What a node knows about the cluster, for `ministryctl` and the node's status page.

use std::sync::{Arc, Weak};

use ministry_raft::StateError;
use ministry_types::LogIndex;
use ministry_types::government::Event;
use ministry_types::limits::HISTORY_MAX;
use ministry_wire::admin::{ReceivedReport, Status};
use tokio::time::Instant;

use crate::cluster_log::ClusterLog;
use crate::president::failure_detector::FailureDetector;
use crate::reporter::KnownUsage;

/// The sources of the cluster's status.
pub struct StatusSource {
    pub log: ClusterLog,
    pub failure_detector: Arc<FailureDetector>,
    pub usage: KnownUsage,
}

impl StatusSource {
    /// Returns the state of the cluster. Only the president has the reports of the nodes.
    pub fn status(&self) -> Status {
        let raft = self.log.group.status();
        let reports = if raft.is_leader {
            let last_reports = self.failure_detector.snapshot(Instant::now()).into_values();
            let answered = last_reports.filter_map(|last| Some((last.report?, last.silence)));
            answered.map(|(report, age)| ReceivedReport { report, age }).collect()
        } else {
            Vec::new()
        };
        Status {
            node: self.log.me,
            map: self.log.government().map(),
            president: raft.leader,
            term: raft.term,
            applied: self.log.machine.applied_index(),
            reports,
            usage: self.usage.get(),
        }
    }

    /// Returns a handle that does not keep the node running.
    pub fn view(self: &Arc<Self>) -> NodeView {
        NodeView { source: Arc::downgrade(self) }
    }
}

/// What a node knows about the cluster, for its status page. Does not keep the node running.
#[derive(Clone)]
pub struct NodeView {
    source: Weak<StatusSource>,
}

impl std::fmt::Debug for NodeView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeView").finish_non_exhaustive()
    }
}

impl NodeView {
    /// Returns the state of the cluster. `None`: the node has ended.
    pub fn cluster_status(&self) -> Option<Status> {
        Some(self.source.upgrade()?.status())
    }

    /// Returns the newest orders, oldest first. Reads the node's disk.
    pub fn newest_orders(&self, count: usize) -> Result<Vec<Event>, StateError> {
        let Some(source) = self.source.upgrade() else { return Ok(Vec::new()) };
        let government = &source.log.machine;
        let newest = government.applied_index().0;
        // The log also has entries that are no orders.
        let mut window = 4 * count as u64;
        loop {
            let from = newest.saturating_sub(window);
            let mut found = government.events(LogIndex(from), HISTORY_MAX)?;
            if found.len() >= count || from == 0 {
                found.drain(..found.len().saturating_sub(count));
                return Ok(found);
            }
            window *= 8;
        }
    }
}
