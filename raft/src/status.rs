//! Status of a group as seen by this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::{LogIndex, LogPosition, NodeId, Term};
use openraft::RaftMetrics;
use openraft::async_runtime::Instant as _;

use crate::type_config::{Peer, TypeConfig};

/// Status of a group on this node.
///
/// Positions are the default (term 0, index 0) while there is none. `initialised` distinguishes an
/// empty group from one with a single entry at index 0.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupStatus {
    /// The leader, if known here.
    pub leader: Option<NodeId>,
    /// This node leads: a majority voted for it, and it knows of no newer leader. This alone does
    /// not permit reads, see [`crate::Group::linearize`].
    pub is_leader: bool,
    /// The current term.
    pub term: Term,
    /// Last entry in this node's log. Appointments compare the whole position.
    pub last_log: LogPosition,
    /// Last applied entry.
    pub applied: LogIndex,
    /// Last entry known to be committed.
    pub committed: LogIndex,
    /// Voters, of both configurations during a joint change.
    pub voters: BTreeSet<NodeId>,
    /// Learners.
    pub learners: BTreeSet<NodeId>,
    /// A membership change is in progress (joint configuration, or not yet committed).
    pub changing: bool,
    /// Last entry purged from the log.
    pub purged: LogIndex,
    /// Last entry known to be flushed into the state.
    pub snapshot: LogIndex,
    /// The group has its first membership.
    pub initialised: bool,
    /// Last replicated index of each other member, if this node leads.
    pub replication: BTreeMap<NodeId, LogIndex>,
    /// Why the group has stopped on this node, if it has.
    pub stopped: Option<String>,
}

impl GroupStatus {
    /// Returns how many entries `member` lacks, if this node leads.
    pub fn lag(&self, member: NodeId) -> Option<u64> {
        let reached = self.replication.get(&member)?;
        Some(self.last_log.index.0.saturating_sub(reached.0))
    }
}

fn index(id: &Option<crate::type_config::LogId>) -> LogIndex {
    LogIndex(id.as_ref().map_or(0, |id| id.index))
}

/// Returns whether a change of members is in progress.
pub(crate) fn is_changing(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.membership_config.membership().get_joint_config().len() > 1
        || metrics.membership_config.log_id() != metrics.committed_membership_config.log_id()
}

/// Returns the time since a majority has acknowledged this leader. openraft does not renew that for an only voter.
pub(crate) fn since_quorum(metrics: &RaftMetrics<TypeConfig>) -> Option<Duration> {
    let is_alone = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
    if is_alone && metrics.state.is_leader() {
        return Some(Duration::ZERO);
    }
    Some(metrics.last_quorum_acked?.into_inner().elapsed())
}

/// Builds the status from openraft's metrics. `last_log` comes from the log, which is never stale.
pub(crate) fn status(
    metrics: &RaftMetrics<TypeConfig>,
    last_log: Option<LogPosition>,
) -> GroupStatus {
    let membership = metrics.membership_config.membership();
    let replication = metrics.replication.iter().flatten();
    let replication =
        replication.map(|(peer, matched): (&Peer, _)| (peer.0, index(matched))).collect();
    GroupStatus {
        leader: metrics.current_leader.map(|peer| peer.0),
        is_leader: metrics.state.is_leader(),
        term: Term(metrics.current_term),
        last_log: last_log.unwrap_or_default(),
        applied: index(&metrics.last_applied),
        committed: index(&metrics.local_committed),
        voters: membership.voter_ids().map(|peer| peer.0).collect(),
        learners: membership.non_write_voter_ids().map(|peer| peer.0).collect(),
        changing: is_changing(metrics),
        purged: index(&metrics.purged),
        snapshot: index(&metrics.snapshot),
        initialised: metrics.last_log_index.is_some() || last_log.is_some(),
        replication,
        stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
    }
}
