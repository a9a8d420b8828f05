//! What every member of a ministry has: the replicated state, and the way into its log.

mod access;
pub(crate) mod command_counts;
mod coordinator;
mod digests;
pub(crate) mod entry_changes;
mod ephemeral_signals;
mod grants;
mod learners;
mod lock_waits;
mod purge_floor;
mod state_machine;
mod tree_changes;
mod tree_sums;
mod write_history;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_cold::Pieces;
use ministry_namespace::{Command, CommandReply};
use ministry_raft::{Group, ProposeError, Proposed};
use ministry_roles_common::clock::Clock;
use ministry_roles_common::disk_space::DiskSpace;
use ministry_roles_common::load::{MinistryMeter, NodeMeter};
use ministry_roles_common::threads::Threads;
use ministry_roles_government::cluster_log::ClusterLog;
use ministry_transport::data_stream::DataStreams;
use ministry_transport::trace::{self, Stage};
use ministry_transport::{Peers, TimeSlices};
use ministry_types::format::FeatureLevel;
use ministry_types::kv::KvError;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::routing::Routing;
use ministry_types::{Epoch, InodeId, LogIndex, MinistryId, NodeId, Timestamp};
use ministry_wire::minister::Refusal;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use coordinator::Coordinator;
pub use state_machine::NamespaceMachine;

/// How far the time of a change can be ahead of this node's clock.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// What a replica needs from its node.
#[derive(Clone)]
pub struct ReplicaContext {
    /// This node.
    pub me: NodeId,
    /// Random number of this start of the node. Distinguishes its reigns from earlier ones.
    pub incarnation: u64,
    /// The wall clock, for the times of files.
    pub clock: Arc<dyn Clock>,
    /// The cluster map, as known on this node.
    pub map: watch::Receiver<Arc<Routing>>,
    /// Knows the president.
    pub cluster_log: ClusterLog,
    /// Connections to the storage nodes, for truncates and purges.
    pub data: Arc<DataStreams>,
    /// Connections for other calls to nodes.
    pub peers: Peers,
    /// The tiers, for checks, repairs and the deletion of garbage.
    pub pieces: Pieces,
    /// Held during the repair of a piece. All ministers of a node share it, because a repair needs much memory.
    pub repair_turn: Arc<tokio::sync::Mutex<()>>,
    /// Time after which a node that is down loses its fragments.
    pub move_data_after: Duration,
    /// Free space on this node's disk.
    pub disk: Arc<DiskSpace>,
    /// Threads for reading the whole state.
    pub threads: Threads,
    /// Interval at which the members compare their states.
    pub compare_every: Duration,
    /// How long a suspended session keeps its open files.
    pub silent_grace: Duration,
    /// Number of inodes of one ministry that clients may cache.
    pub leased_inodes_max: usize,
    /// Runs the requests of clients, and knows whether they wait for long.
    pub client_slices: Arc<TimeSlices>,
    /// Measures the load of this node.
    pub load: Arc<NodeMeter>,
    /// Whether a busy minister sends clients to its clerks.
    pub clerk_reads: bool,
    /// The highest feature level of this node.
    pub max_level: FeatureLevel,
}

/// This node as a member of a ministry's Raft group. It outlives the reigns.
pub(super) struct Member {
    pub ministry: MinistryId,
    pub group: Group,
    pub machine: Arc<NamespaceMachine>,
    pub context: ReplicaContext,
    pub coordinator: Coordinator,
    pub meter: Arc<MinistryMeter>,
    /// Held while the members are changed, which takes several log entries.
    pub membership: tokio::sync::Mutex<()>,
}

impl Member {
    pub fn not_minister(&self) -> Refusal {
        let map = self.context.map.borrow();
        let entry = map.ministries.get(&self.ministry);
        let me = self.context.me;
        Refusal::NotMinister {
            ministry: self.ministry,
            epoch: entry.map_or(Epoch(0), |entry| entry.epoch),
            hint: entry.and_then(|entry| entry.minister).filter(|node| *node != me),
        }
    }

    pub fn elsewhere(&self, owner: MinistryId) -> Refusal {
        Refusal::WrongMinistry { owner, map_version: self.context.map.borrow().version }
    }

    /// Returns a refusal after which the client asks again. The comparison of states replaces a
    /// minister whose state is wrong, and its log entry ends a node whose disk has failed.
    pub fn unreadable(&self, error: &KvError) -> Refusal {
        tracing::error!(ministry = %self.ministry, %error, "the state could not be read");
        self.machine.digests.hurry();
        Refusal::Unknown
    }

    /// Returns the refusal for an inode that the state does not own. The map can lag, or be ahead.
    pub fn not_owner(&self, inode: InodeId) -> Refusal {
        let owner = self.context.map.borrow().ownership.owner(inode);
        self.elsewhere(owner.unwrap_or(self.ministry))
    }

    /// Returns the time of a client's change. It follows the client's earlier ones, whose ministers have other clocks.
    pub fn time_after(&self, earlier: Timestamp) -> Timestamp {
        let now = self.context.clock.now().0;
        Timestamp(
            earlier.0.saturating_add(1).clamp(now, now.saturating_add(AHEAD_MAX.as_nanos() as i64)),
        )
    }

    /// Logs a command and returns the reply of `apply`, within [`ATTEMPT_TIMEOUT`].
    ///
    /// # Cancel safety
    ///
    /// The command may still be applied. Retry with the same request identity.
    pub async fn command(&self, command: &Command) -> Result<(LogIndex, CommandReply), Refusal> {
        let _waiting = trace::waiting(Stage::Log);
        let encoded = match trace::current().id {
            Some(id) => Command::Traced { id: id.0, command: Box::new(command.clone()) }.encode(),
            None => command.encode(),
        };
        command_counts::count(command);
        let (began, proposed) = (Instant::now(), self.group.propose(Bytes::from(encoded)));
        let proposed =
            timeout(ATTEMPT_TIMEOUT, proposed).await.unwrap_or(Err(ProposeError::Unknown));
        self.meter.count_commit(began.elapsed());
        let Proposed { position, reply } = proposed.map_err(|error| match error {
            ProposeError::NotLeader { .. } => self.not_minister(),
            ProposeError::Busy => Refusal::Busy { retry_after: Duration::from_millis(20) },
            ProposeError::TooLarge(_) | ProposeError::Unknown | ProposeError::Fatal(_) => {
                Refusal::Unknown
            }
        })?;
        match CommandReply::decode(&reply) {
            Ok(CommandReply::StaleReign { .. }) => Err(self.not_minister()),
            Ok(CommandReply::UnknownSession) => Err(Refusal::UnknownSession),
            Ok(CommandReply::StaleSequence) => Err(Refusal::StaleRequest),
            Ok(CommandReply::Elsewhere { owner }) => Err(self.elsewhere(owner)),
            Ok(reply) => Ok((position.index, reply)),
            Err(error) => {
                tracing::error!(ministry = %self.ministry, %error, "a reply could not be decoded");
                Err(Refusal::Unknown)
            }
        }
    }
}
