//! Calls the service `Node` of any node by its id. Calls to this node do not use the network.
//!
//! # Failure modes
//!
//! A [`CallError`] means that no answer arrived in time. All calls can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use ministry_transport::{CallError, Peers, Service, Target};
use ministry_types::check::{BATCH, Probe, Probed};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::{ATTEMPT_TIMEOUT, SUSPECT_AFTER};
use ministry_types::migration::Survey;
use ministry_types::{Attributes, Incarnation, InodeId, MinistryId, NodeId, Timestamp};
use ministry_wire::checkup::Checkup;
use ministry_wire::migration::{
    BATCH_WAIT, BatchRequest, BatchStatus, SURVEY_TIME_MAX, SurveyRequest,
};
use ministry_wire::minister::Refusal;
use ministry_wire::node::{
    Appointment, Handover, MemberChange, NodeClient, NodeRefusal, NodeReport, Ping,
};
use ministry_wire::snapshots::SnapshotTask;
use ministry_wire::volumes::{TaskReply, VolumeTask};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::president::{Answered, Nodes};
use crate::replicas::{MEMBERS_TIMEOUT, Replicas};
use crate::reporter::Reporter;

/// Calls to nodes.
pub struct NodeCalls {
    pub me: NodeId,
    pub peers: Peers,
    pub map: watch::Receiver<Arc<ClusterMap>>,
    /// Serves the calls to this node that concern ministries.
    pub replicas: Arc<Replicas>,
    /// Serves the pings of this node.
    pub reporter: Arc<Reporter>,
}

impl NodeCalls {
    /// Reads the clock of another node.
    pub async fn time(&self, to: NodeId) -> Result<Timestamp, CallError> {
        self.call(to, ATTEMPT_TIMEOUT, |client, context| async move { client.time(context).await })
            .await
    }

    /// Makes a minister count what a migration would move.
    pub async fn survey(
        &self,
        minister: NodeId,
        request: SurveyRequest,
    ) -> Result<Survey, NodeRefusal> {
        if minister == self.me {
            let replica =
                self.replicas.get(request.source).ok_or(NodeRefusal::NotServing(request.source))?;
            return replica.survey(request).await;
        }
        let asked =
            self.call(minister, SURVEY_TIME_MAX + ATTEMPT_TIMEOUT, |client, context| async move {
                client.survey(context, request).await
            });
        asked.await.map_err(unanswered)?
    }

    /// Returns an answer for each probe. The read is not linearizable.
    pub async fn probe(&self, probes: Vec<Probe>) -> Vec<Probed> {
        let mut owned = BTreeMap::<MinistryId, Vec<usize>>::new();
        for (at, probe) in probes.iter().enumerate() {
            if let Some(owner) = self.map.borrow().ownership.owner(probe.subject()) {
                owned.entry(owner).or_default().push(at);
            }
        }
        let mut answers = vec![Probed::Unknown; probes.len()];
        for (owner, places) in owned {
            for places in places.chunks(BATCH) {
                let batch = places.iter().map(|at| probes[*at]).collect();
                let Some(found) = self.probe_at(owner, batch).await else { break };
                places.iter().zip(found).for_each(|(at, answer)| answers[*at] = answer);
            }
        }
        answers
    }

    /// Reads this node's replica, or else that of a clerk.
    async fn probe_at(&self, owner: MinistryId, probes: Vec<Probe>) -> Option<Vec<Probed>> {
        let map = Arc::clone(&self.map.borrow());
        let ministry = map.ministries.get(&owner)?;
        if ministry.members.contains(&self.me) {
            return self.replicas.get(owner)?.probe(probes).await;
        }
        let is_alive =
            |node| map.nodes.get(node).is_some_and(|of| of.condition == NodeCondition::Alive);
        // Nodes prefer different clerks.
        let to = ministry.members.iter().min_by_key(|node| {
            (!is_alive(*node), ministry.minister == Some(**node), node.0[0] ^ self.me.0[0])
        })?;
        let asked = self.call(*to, ATTEMPT_TIMEOUT, |client, context| async move {
            client.probe(context, owner, probes).await
        });
        asked.await.ok()?
    }

    /// Returns the attributes of those inodes whose ministries answer and have them. The read is not linearizable.
    pub async fn attributes_of(&self, inodes: Vec<InodeId>) -> BTreeMap<InodeId, Attributes> {
        let mut owned = BTreeMap::<MinistryId, Vec<InodeId>>::new();
        for inode in inodes {
            if let Some(owner) = self.map.borrow().ownership.owner(inode) {
                owned.entry(owner).or_default().push(inode);
            }
        }
        let asked = owned.into_iter().map(|(owner, inodes)| self.attributes(owner, inodes));
        join_all(asked).await.into_iter().flatten().flatten().map(|one| (one.inode, one)).collect()
    }

    /// Reads attributes from this node's replica, or else at the minister.
    async fn attributes(&self, owner: MinistryId, inodes: Vec<InodeId>) -> Option<Vec<Attributes>> {
        if let Some(replica) = self.replicas.get(owner) {
            return Some(replica.attributes(inodes).await);
        }
        let minister = self.map.borrow().ministries.get(&owner)?.minister;
        let asked = self.call(
            minister.filter(|to| *to != self.me)?,
            ATTEMPT_TIMEOUT,
            |client, context| async move { client.attributes(context, owner, inodes).await },
        );
        asked.await.ok()
    }

    /// Calls another node.
    pub async fn call<R, F: Future<Output = Result<R, RpcError>>>(
        &self,
        to: NodeId,
        limit: Duration,
        request: impl FnOnce(NodeClient, Context) -> F,
    ) -> Result<R, CallError> {
        let Some(address) = self.map.borrow().address(to) else {
            let target = Target::node(to, SocketAddr::from(([0, 0, 0, 0], 0)));
            return Err(CallError::NoConnection { target, after: limit });
        };
        self.peers.call(Target::node(to, address), Service::Node, limit, request).await
    }
}

impl Nodes for NodeCalls {
    fn ping(
        &self,
        to: NodeId,
        ping: Ping,
        limit: Duration,
    ) -> BoxFuture<'_, Result<NodeReport, CallError>> {
        Box::pin(async move {
            if to == self.me {
                self.reporter.note(&ping);
                return Ok(self.reporter.report(&ping));
            }
            self.call(to, limit, |client, context| async move { client.ping(context, ping).await })
                .await
        })
    }

    fn checkup<'a>(
        &'a self,
        to: NodeId,
        ended: &'a BTreeSet<Incarnation>,
        large: &'a BTreeSet<MinistryId>,
    ) -> BoxFuture<'a, Result<Checkup, CallError>> {
        Box::pin(async move {
            if to == self.me {
                return Ok(self.reporter.checkup(ended, large).await);
            }
            self.call(to, ATTEMPT_TIMEOUT, |client, context| async move {
                client.checkup(context, ended.clone(), large.clone()).await
            })
            .await
        })
    }

    fn appoint(&self, appointment: Appointment) -> BoxFuture<'_, Answered<()>> {
        Box::pin(async move {
            if appointment.minister == self.me {
                return Ok(self.replicas.appoint(appointment).await);
            }
            self.call(appointment.minister, ATTEMPT_TIMEOUT, |client, context| async move {
                client.appoint(context, appointment).await
            })
            .await
        })
    }

    fn change_members(
        &self,
        minister: NodeId,
        change: MemberChange,
    ) -> BoxFuture<'_, Answered<()>> {
        Box::pin(async move {
            if minister == self.me {
                return Ok(self.replicas.change_members(change).await);
            }
            self.call(minister, MEMBERS_TIMEOUT + ATTEMPT_TIMEOUT, |client, context| async move {
                client.change_members(context, change).await
            })
            .await
        })
    }

    fn hand_over(&self, minister: NodeId, step: Handover) -> BoxFuture<'_, Answered<Vec<u8>>> {
        Box::pin(async move {
            if minister == self.me {
                return Ok(self.replicas.hand_over(step).await);
            }
            self.call(minister, ATTEMPT_TIMEOUT, |client, context| async move {
                client.hand_over(context, step).await
            })
            .await
        })
    }

    fn migrate(
        &self,
        minister: NodeId,
        request: BatchRequest,
    ) -> BoxFuture<'_, Result<BatchStatus, NodeRefusal>> {
        Box::pin(async move {
            let limit = 2 * BATCH_WAIT;
            if minister == self.me {
                let replica = self
                    .replicas
                    .get(request.source)
                    .ok_or(NodeRefusal::NotServing(request.source))?;
                return timeout(limit, replica.migrate(request)).await.map_err(unanswered)?;
            }
            let asked = self.call(minister, limit, |client, context| async move {
                client.migrate(context, request).await
            });
            asked.await.map_err(unanswered)?
        })
    }

    fn volume_task(
        &self,
        minister: NodeId,
        ministry: MinistryId,
        task: VolumeTask,
    ) -> BoxFuture<'_, Result<Result<TaskReply, Refusal>, CallError>> {
        // A recall and a commit can each take an attempt.
        Box::pin(self.call(minister, 2 * ATTEMPT_TIMEOUT, move |node, context| async move {
            node.volume_task(context, ministry, task).await
        }))
    }

    fn snapshot_task(
        &self,
        minister: NodeId,
        ministry: MinistryId,
        task: SnapshotTask,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Result<(), String>, CallError>> {
        Box::pin(self.call(minister, timeout, move |node, context| async move {
            node.snapshot_task(context, ministry, task).await
        }))
    }

    fn reached(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, BTreeSet<NodeId>> {
        Box::pin(async move {
            let asked = nodes.into_iter().map(|to| async move {
                self.ping(to, Ping { usage: None, wants_load: false }, SUSPECT_AFTER)
                    .await
                    .ok()
                    .map(|_| to)
            });
            join_all(asked).await.into_iter().flatten().collect()
        })
    }

    fn reached_by(
        &self,
        other: NodeId,
        nodes: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, BTreeSet<NodeId>> {
        Box::pin(async move {
            // It first waits for the silent nodes.
            let asked = self.call(other, 2 * SUSPECT_AFTER, |client, context| async move {
                client.reach(context, nodes).await
            });
            asked.await.unwrap_or_default()
        })
    }
}

fn unanswered(error: impl ToString) -> NodeRefusal {
    NodeRefusal::Failed(error.to_string())
}
