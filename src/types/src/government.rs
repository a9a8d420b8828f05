//! The public part of the government state: nodes, ministries, cluster map and history.
//!
//! The state of the cluster log and its orders are in `roles`. The types here are sent to
//! `ministryctl` and to clients, which cache the [`ClusterMap`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::fencing::{Epoch, Era, LogIndex, MapVersion};
use crate::ids::{ClusterId, InodeId, MinistryId, NodeId, ObjectId, PgId, StoresId};
use crate::inode::Timestamp;
use crate::layout::ChunkNumber;
use crate::limits::PLACEMENT_GROUPS;
use crate::ownership::OwnershipMap;
use crate::placement::PgMap;
use crate::pools::{PoolId, Pools};

/// What a node reports about itself when it registers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeProfile {
    /// Address for other nodes and clients.
    pub address: SocketAddr,
    /// Address of `http://…/metrics` and `/health`.
    pub metrics_address: Option<SocketAddr>,
    /// Failure domain, for example `rack1/host3`: nodes with the same label can fail together.
    pub failure_domain: String,
    /// Whether the node accepts metadata roles.
    pub offers_metadata: bool,
    /// Relative share of the data; with 0 or less the node stores none.
    pub storage_weight: f64,
    /// Version of `ministryd`.
    pub version: String,
    /// Highest feature level that the node supports.
    pub feature_level: u32,
    /// Its stores. `None` only in simulations.
    pub stores: Option<StoresId>,
}

/// Condition of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCondition {
    /// The node answers.
    Alive,
    /// The node does not answer.
    Down,
    /// The node's certificate is revoked.
    Revoked,
}

/// A node in the state of the cluster log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// What the node reported about itself.
    pub profile: NodeProfile,
    /// Its condition.
    pub condition: NodeCondition,
    /// Whether it votes in the cluster log.
    pub elector: bool,
    /// Whether its data and roles are being moved to other nodes.
    pub draining: bool,
    /// Percent of its storage weight that is in effect. Less than 100: its disk was nearly full.
    pub share: u8,
}

impl NodeEntry {
    /// Returns whether it may get new fragments of cold data.
    pub fn takes_fragments(&self) -> bool {
        self.condition == NodeCondition::Alive
            && !self.draining
            && self.profile.storage_weight > 0.0
    }
}

/// Condition of a ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MinistryCondition {
    /// It is being formed; the text names the next step.
    Forming(String),
    /// A minister is appointed.
    Governed,
    /// No majority of the members answers; the text names the missing ones.
    Down(String),
}

/// A member of a ministry whose state differs from that of the majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The member.
    pub node: NodeId,
    /// The last entry of the ministry's log after which it was seen to differ.
    pub index: LogIndex,
}

/// A ministry in the state of the cluster log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinistryEntry {
    /// Epoch of the last appointment.
    pub epoch: Epoch,
    /// The appointed minister.
    pub minister: Option<NodeId>,
    /// All members, including the minister.
    pub members: Vec<NodeId>,
    /// The node that is becoming a member, in place of another one.
    pub joining: Option<NodeId>,
    /// The member whose state differs from that of the others, until it is refilled.
    pub diverged: Option<Divergence>,
    /// Its condition.
    pub condition: MinistryCondition,
    /// The directory for which it was formed.
    pub root: InodeId,
    /// The path of that directory at that time.
    pub path: String,
    /// The pool that stores the data of its files.
    pub pool: PoolId,
}

/// What clients and servers need to route requests. The version only grows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Default)]
pub struct ClusterMap {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Era of the cluster.
    pub era: Era,
    /// Version of this map.
    pub version: MapVersion,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, NodeEntry>,
    /// All ministries.
    pub ministries: BTreeMap<MinistryId, MinistryEntry>,
    /// The ministry that owns each part of the name space.
    pub ownership: OwnershipMap,
    /// The nodes of each placement group.
    pub pgs: PgMap,
    /// The epoch in which each group has last got a master that may lack acknowledged changes.
    pub losses: BTreeMap<PgId, Epoch>,
    /// The replication of each pool, and the objects of each group.
    #[serde(with = "crate::pools::with_ranges")]
    pub pools: Pools,
    /// Number of nodes needed before the first ministry is formed.
    pub initial_nodes: u32,
}

impl ClusterMap {
    /// Returns the addresses of all nodes, sorted.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses: Vec<_> =
            self.nodes.values().map(|entry| entry.profile.address).collect();
        addresses.sort();
        addresses
    }

    /// Returns the number of shards of a pool; 0 if it does not exist.
    pub fn shards(&self, pool: PoolId) -> u32 {
        self.pools.shards(&self.pgs).saturating_sub(pool.first_shard().0).min(PLACEMENT_GROUPS)
    }

    /// Returns the object that has a chunk; `None` if its pool has no groups. All later maps give the same.
    pub fn object_of(&self, inode: InodeId, chunk: ChunkNumber) -> Option<ObjectId> {
        let pool = PoolId::of_inode(inode);
        Some(ObjectId { inode, shard: pool.shard_of(self.shards(pool), inode, chunk)? })
    }

    /// Returns the objects of a range of chunks.
    pub fn objects_of(&self, inode: InodeId, chunks: Range<ChunkNumber>) -> BTreeSet<ObjectId> {
        let (mut objects, shards) = (BTreeSet::new(), self.shards(PoolId::of_inode(inode)));
        for chunk in chunks {
            objects.extend(self.object_of(inode, chunk));
            // A large file has chunks in all shards, so the loop can end early.
            if objects.len() == shards as usize {
                break;
            }
        }
        objects
    }

    /// Returns the group of a chunk; `None` if its pool has no groups. A split can change it.
    pub fn group_of(&self, inode: InodeId, chunk: ChunkNumber) -> Option<PgId> {
        Some(self.pools.group_of(self.object_of(inode, chunk)?))
    }

    /// Returns the write verifier of a group, as in NFS (RFC 1813). If it has changed between the acknowledgements of a write
    /// and of a sync, the write may be lost.
    pub fn verifier(&self, pg: PgId) -> Epoch {
        self.losses.get(&pg).copied().unwrap_or_default()
    }

    /// Returns the address of a node.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.nodes.get(&node).map(|entry| entry.profile.address)
    }
}

/// An order with its reason, as shown by `ministryctl events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Index of the order in the cluster log.
    pub index: u64,
    /// Time of the order.
    pub time: Timestamp,
    /// The president that issued it.
    pub president: NodeId,
    /// Kind of the order, one word: `appoint`, `register`, `form-ministry`, ….
    pub order: String,
    /// What the order changes: a ministry, a node, a placement group.
    pub subject: String,
    /// Description of the order, one sentence.
    pub text: String,
    /// Reason for the order.
    pub reason: String,
}
