//! Registers a node in the cluster log: it sends the president its profile until the log has it.

use std::sync::Arc;
use std::time::Duration;

use ministry_transport::{CallError, ConnectError, Peers, Service};
use ministry_types::NodeId;
use ministry_types::government::NodeProfile;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::hello::RefusalKind;
use ministry_wire::node::{NodeClient, NodeRefusal};
use tokio::sync::watch;

use crate::cluster_log::ClusterLog;
use crate::discovery::Discovery;

/// Interval between two attempts to register.
const REGISTER_AGAIN: Duration = Duration::from_millis(100);

/// The registration of this node.
pub struct Registration {
    log: ClusterLog,
    peers: Peers,
    profile: NodeProfile,
    discovery: Arc<Discovery>,
    /// Why the cluster does not accept this node.
    refused: watch::Sender<Option<String>>,
}

impl Registration {
    pub fn new(
        log: ClusterLog,
        peers: Peers,
        profile: NodeProfile,
        discovery: Arc<Discovery>,
    ) -> Registration {
        Registration { log, peers, profile, discovery, refused: watch::Sender::default() }
    }

    /// Waits until the cluster refuses this node for good, and returns the reason.
    pub async fn refused(&self) -> String {
        let mut refused = self.refused.subscribe();
        let reason = refused.wait_for(Option::is_some).await.expect("the sender is in self");
        reason.clone().unwrap_or_default()
    }

    /// Returns whether the cluster log has this node's profile.
    pub fn is_registered(&self) -> bool {
        let map = self.log.map();
        let map = map.borrow();
        map.nodes.get(&self.log.me).is_some_and(|entry| entry.profile == self.profile)
            && self.log.government().address(self.log.me).as_ref() == Some(&self.discovery.own)
    }

    /// Keeps this node's profile in the cluster log. The local copy can be outdated at the start, so another profile may
    /// appear later.
    pub async fn run(self: Arc<Self>) {
        let mut map = self.log.map();
        self.register().await;
        while map.changed().await.is_ok() && self.refused.borrow().is_none() {
            if self.log.government().profile(self.log.me).is_some() && !self.is_registered() {
                self.register().await;
            }
        }
    }

    /// Repeats the registration until the cluster log has this node's profile.
    async fn register(&self) {
        let mut hint: Option<NodeId> = None;
        while !self.is_registered() {
            if self.log.is_president() {
                let written =
                    self.log.register(self.log.me, self.profile.clone(), &self.discovery.own).await;
                if let Err(refusal) = written {
                    tracing::debug!(%refusal, "registration failed");
                }
            } else {
                match self.register_elsewhere(hint).await {
                    Ok(heard) => hint = heard,
                    Err(reason) => {
                        tracing::error!(reason, "the cluster does not accept this node");
                        self.refused.send_replace(Some(reason));
                        return;
                    }
                }
            }
            tokio::time::sleep(REGISTER_AGAIN).await;
        }
        tracing::info!("this node is registered");
    }

    /// Sends the profile to every known address once. Returns the president's id, if reported. Fails
    /// if the node is refused for good.
    async fn register_elsewhere(&self, hint: Option<NodeId>) -> Result<Option<NodeId>, String> {
        let mut heard = None;
        for address in self.discovery.places(hint.or(self.log.president())) {
            let own = self.discovery.own.clone();
            let (me, profile) = (self.log.me, self.profile.clone());
            let call = self.peers.call_at(
                &address,
                Service::Node,
                ATTEMPT_TIMEOUT,
                |client: NodeClient, context| async move {
                    client.register(context, me, profile, own).await
                },
            );
            match call.await {
                Ok(Ok(())) => return Ok(heard),
                Ok(Err(NodeRefusal::NotPresident { hint })) => heard = hint.or(heard),
                Ok(Err(NodeRefusal::Failed(reason))) => return Err(reason),
                Ok(Err(refusal)) => tracing::warn!(%address, %refusal, "registration failed"),
                Err(CallError::Connect(ConnectError::Refused { refusal, .. }))
                    if matches!(refusal.kind, RefusalKind::Wiped | RefusalKind::Revoked) =>
                {
                    return Err(refusal.text);
                }
                Err(error) => tracing::debug!(%address, %error, "registration failed"),
            }
        }
        Ok(heard)
    }
}
