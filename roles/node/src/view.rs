//! What the status page of a node may ask.

use std::sync::{Arc, Weak};

use ministry_raft::StateError;
use ministry_transport::{Service, Target};
use ministry_types::LogIndex;
use ministry_types::government::Event;
use ministry_types::limits::{ATTEMPT_TIMEOUT, HISTORY_MAX};
use ministry_wire::admin::{AdminClient, Status};
use ministry_wire::checkup::ClusterHealth;
use ministry_wire::inventory::Inventory;
use ministry_wire::register::Connection;

use crate::inventory::{self, PATIENCE};
use crate::status::StatusSource;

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
    pub(crate) fn of(source: &Arc<StatusSource>) -> NodeView {
        NodeView { source: Arc::downgrade(source) }
    }

    /// Returns the state of the cluster. `None`: the node has ended.
    pub fn cluster_status(&self) -> Option<Status> {
        Some(self.source.upgrade()?.status())
    }

    /// Returns the state of the cluster, its stores and its clocks: the president's view, or else this node's.
    pub async fn best_status(&self) -> Option<(Status, ClusterHealth)> {
        let source = self.source.upgrade()?;
        let other = source.log.live_president().filter(|president| *president != source.log.me);
        let target = other.and_then(|node| {
            Some(Target::node(node, source.log.government().profile(node)?.address))
        });
        if let Some(target) = target {
            let request = |client: AdminClient, context| async move {
                tokio::try_join!(client.status(context), client.health(context))
            };
            let asked = source.calls.peers.call(target, Service::Admin, PATIENCE, request);
            if let Ok(answer) = asked.await {
                return Some(answer);
            }
        }
        Some((source.probed_status().await, source.health()))
    }

    /// Asks the ministers for the sizes of the volumes.
    pub async fn inventory(&self) -> Option<Inventory> {
        Some(Box::pin(inventory::take(&*self.source.upgrade()?)).await)
    }

    /// Returns the programs that use files, each with the name of its certificate, and whether all ministers have answered.
    pub async fn mounts(&self) -> Option<(Vec<(Connection, Option<String>)>, bool)> {
        let source = self.source.upgrade()?;
        let (mounts, is_complete) = Box::pin(inventory::mounts(&source)).await;
        let government = source.log.government();
        let named = |of: Connection| {
            let name = government.holder(of.subject).and_then(|holder| holder.name.clone());
            (of, name)
        };
        Some((mounts.into_iter().map(named).collect(), is_complete))
    }

    /// Returns the state of the cluster as the president knows it. `None`: there is none, or it does not answer.
    pub async fn president_status(&self) -> Option<Status> {
        let source = self.source.upgrade()?;
        let president = source.log.president()?;
        if president == source.log.me {
            return Some(source.status());
        }
        let target = Target::node(president, source.log.government().profile(president)?.address);
        let peers = source.calls.peers.clone();
        drop(source);
        let request = |client: AdminClient, context| async move { client.status(context).await };
        peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, request).await.ok()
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
