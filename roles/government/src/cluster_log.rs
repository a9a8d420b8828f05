//! The cluster log on one node: who leads it, what it has decided, and how orders get into it.
//!
//! The president and the services for operators and joining nodes propose orders. All roles read the
//! government and the cluster map.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_raft::{Group, ProposeError};
use ministry_roles_common::capabilities::CapabilityKey;
use ministry_roles_common::clock::{Clock, ClusterClock};
use ministry_transport::{Admission, Authority, Identity, Revocations, RevokedIds, Security};
use ministry_types::capabilities::IssuedGrant;
use ministry_types::format::FeatureLevel;
use ministry_types::government::{ClusterMap, NodeProfile};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::routing::Routing;
use ministry_types::{Address, ClientId, LogIndex, MapVersion, NodeId};
use ministry_wire::authority::Phase;
use ministry_wire::minister::MapUpdate;
use ministry_wire::node::NodeRefusal;
use ministry_wire::register::{CONTACTS_PER_REPORT_MAX, Contact, News};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::{Government, GovernmentMachine, Order, OrderReply, Proposal, RegisterOrder};

/// Several heartbeats of the cluster log.
const PRESIDENT_SILENT_AFTER: Duration = Duration::from_millis(500);
const PRESIDENT_GONE_AFTER: Duration = Duration::from_secs(3);
/// A node that has closed the authority and then hears no president for so long trusts it again, like one that was away.
/// Otherwise it would never get the rest of the log from a president that has joined later.
const STRANDED_AFTER: Duration = Duration::from_secs(2);

/// An order was not committed, or its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// This node is not the president. The order was not committed.
    #[error("this node is not the president")]
    NotPresident,
    /// The order may have been committed.
    #[error("the outcome of the order is unknown")]
    Unknown,
}

/// This node's replica of the cluster log. Clones share it.
#[derive(Clone)]
pub struct ClusterLog {
    /// This node.
    pub me: NodeId,
    /// The wall clock, for the times of orders.
    pub clock: Arc<ClusterClock>,
    /// The Raft group.
    pub group: Group,
    /// Its state machine.
    pub machine: Arc<GovernmentMachine>,
}

impl ClusterLog {
    /// Returns the government, as far as this node has applied the log.
    pub fn government(&self) -> Arc<Government> {
        self.machine.government()
    }

    /// Returns the key for the capabilities of a limited client.
    pub fn capability_key(&self, client: ClientId, grant: IssuedGrant) -> CapabilityKey {
        let (routing, known) = (self.routing(), parking_lot::Mutex::new((MapVersion(0), None)));
        let newest_snapshot = move || {
            let (map, mut known) = (routing.borrow(), known.lock());
            if known.0 != map.snapshots.version {
                let newest =
                    map.snapshots.overlapping(&map.volumes, grant.grant.volume).next_back();
                *known = (map.snapshots.version, newest.map(|row| row.id));
            }
            known.1
        };
        let machine = Arc::clone(&self.machine);
        CapabilityKey::new(
            self.government().authority(),
            client,
            grant.version,
            Arc::clone(&self.clock) as Arc<dyn Clock>,
        )
        .guarding(newest_snapshot)
        .following(move || machine.government().rotation().keyring.clone())
    }

    /// Subscribes to the cluster map.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.machine.map()
    }

    /// Subscribes to the cluster map with what only nodes need.
    pub fn routing(&self) -> watch::Receiver<Arc<Routing>> {
        self.machine.routing()
    }

    /// See [`GovernmentMachine::map_since`].
    pub fn map_since(&self, known: MapVersion) -> Option<MapUpdate> {
        self.machine.map_since(known)
    }

    /// Returns whether this node leads the cluster log.
    pub fn is_president(&self) -> bool {
        self.group.status().is_leader
    }

    /// Returns whether the cluster is founded and has a feature level that serves. Until then,
    /// the president gives no other orders.
    pub fn is_at_level(&self) -> bool {
        self.government().level() >= FeatureLevel::SERVED_MIN
    }

    /// Waits a moment for that, and for the registration of this node. A new or upgraded cluster has
    /// a president shortly before. Returns whether both are logged.
    pub async fn await_ready(&self) -> bool {
        let mut map = self.map();
        let ready = map.wait_for(|map| map.nodes.contains_key(&self.me) && self.is_at_level());
        matches!(timeout(ATTEMPT_TIMEOUT, ready).await, Ok(Ok(_)))
    }

    /// Returns the president, if known here. A recent election may be missing.
    pub fn president(&self) -> Option<NodeId> {
        self.group.status().leader
    }

    /// Returns whether this node has heard from the president lately, or as the president from a majority. Raft keeps a
    /// leader until the next one is elected, also across restarts.
    pub fn hears_president(&self) -> bool {
        self.president_silence().is_some_and(|silence| silence < PRESIDENT_SILENT_AFTER)
    }

    /// As [`ClusterLog::president`], but `None` if it has been out of touch for longer than an election takes.
    pub fn live_president(&self) -> Option<NodeId> {
        self.president().filter(|_| self.president_silence() < Some(PRESIDENT_GONE_AFTER))
    }

    fn president_silence(&self) -> Option<Duration> {
        match self.is_president() {
            true => self.group.quorum_silence(),
            false => self.president().map(|_| self.group.leader_silence()),
        }
    }

    /// Returns the president's address, if known here.
    pub fn president_address(&self) -> Option<Address> {
        self.government().address(self.president()?)
    }

    /// Proposes an order to the cluster log. Orders are logged in the order of the calls, whenever
    /// the futures are polled.
    ///
    /// Times out after [`ATTEMPT_TIMEOUT`], because an isolated node could wait forever.
    ///
    /// # Cancel safety
    ///
    /// The order may be committed even if the future is dropped.
    pub fn order(
        &self,
        order: Order,
        reason: String,
    ) -> impl Future<Output = Result<OrderReply, OrderError>> + Send + 'static {
        let is_routine = order.is_about_batch() || matches!(order, Order::Certificates(_));
        let label = (!is_routine).then(|| order.metric_label());
        let proposal = Proposal { president: self.me, time: self.clock.now(), reason, order };
        let proposed = self.group.propose(Bytes::from(proposal.encode()));
        async move {
            let proposed =
                timeout(ATTEMPT_TIMEOUT, proposed).await.unwrap_or(Err(ProposeError::Unknown));
            let proposed = proposed.map_err(|error| match error {
                ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::TooLarge(_) => {
                    OrderError::NotPresident
                }
                ProposeError::Unknown | ProposeError::Fatal(_) => OrderError::Unknown,
            })?;
            let reply = OrderReply::decode(&proposed.reply).map_err(|_| OrderError::Unknown)?;
            if let Some(label) = label.filter(|_| !matches!(reply, OrderReply::Refused(_))) {
                metrics::counter!("ministry_president_logged_orders_total", "order" => label)
                    .increment(1);
            }
            Ok(reply)
        }
    }

    /// As [`ClusterLog::order`], for a request that others may repeat. It is not logged if it changes nothing.
    pub fn order_if_new(
        &self,
        order: Order,
        reason: String,
    ) -> BoxFuture<'_, Result<OrderReply, OrderError>> {
        let proposal = Proposal { president: self.me, time: self.clock.now(), reason, order };
        Box::pin(async move {
            let next = || LogIndex(self.machine.applied_index().0 + 1);
            let is_in_effect = || self.government().is_in_effect(next(), &proposal);
            // Only after the log is confirmed does this node know that no later order has undone it.
            if is_in_effect()
                && self.group.linearize(ATTEMPT_TIMEOUT).await.is_ok()
                && is_in_effect()
            {
                return Ok(OrderReply::Done);
            }
            self.order(proposal.order, proposal.reason).await
        })
    }

    /// Registers a node, if this node is the president.
    pub async fn register(
        &self,
        node: NodeId,
        profile: NodeProfile,
        address: &Address,
    ) -> Result<(), NodeRefusal> {
        let hint = self.president();
        if !self.is_president() || !self.is_at_level() {
            return Err(NodeRefusal::NotPresident { hint });
        }
        // The time of this order can begin the day after which an upgrade is finalized.
        if !self.government().electors().is_empty() {
            self.clock.compared().await;
        }
        let reason = "the node registered".to_owned();
        let order = match address.host_name() {
            Some(_) => Order::RegisterNamed { node, profile, name: address.to_string() },
            None => Order::Register { node, profile },
        };
        match self.order_if_new(order, reason).await {
            Ok(OrderReply::Refused(why)) => Err(NodeRefusal::Failed(why)),
            Ok(_) => Ok(()),
            Err(_) => Err(NodeRefusal::NotPresident { hint: None }),
        }
    }

    /// Logs the contacts that are news, if this node is the president. Returns whether the register has them all.
    pub async fn record_contacts(&self, mut contacts: Vec<Contact>) -> bool {
        let government = self.government();
        if !self.is_president()
            || !government.has_register()
            || contacts.len() > CONTACTS_PER_REPORT_MAX
        {
            return false;
        }
        contacts.retain(|contact| government.news(contact) != News::None);
        contacts.is_empty()
            || self
                .order(Order::Certificates(RegisterOrder::Contacts(contacts)), String::new())
                .await
                == Ok(OrderReply::Done)
    }

    /// Returns whom the cluster refuses, for the node with these TLS settings.
    pub fn revoked_ids(&self, security: &Security) -> RevokedIds {
        self.refused(security, false)
    }

    /// `is_stranded`: the node hears no president, and its log ends where the authority is closed.
    fn refused(&self, security: &Security, is_stranded: bool) -> RevokedIds {
        let government = self.government();
        let (revoked, rotation) = (government.revoked(), government.rotation());
        // A new node has its authorities before it has the log, and must not take the earlier ones for open.
        let is_ahead = |own: &Identity| {
            rotation.hash.is_none_or(|hash| hash != own.authority_hash() && own.trusts(hash))
        };
        let ahead = security.identity().filter(is_ahead).map(|own| own.present_authority());
        let ahead = ahead.and_then(|(present, earlier)| (earlier > 0).then_some(present));
        let admission = (rotation.step > 0 || ahead.is_some()).then(|| {
            let open = Authority::from_pem(government.authority())
                .ok()
                .filter(|_| rotation.phase != Some(Phase::Closed) || is_stranded);
            let open_authority = ahead.or(open.map(|authority| authority.certificate_pem()));
            Admission { registered: government.vouched_for(), open_authority }
        });
        RevokedIds {
            nodes: revoked.iter().filter_map(|id| id.parse().ok()).collect(),
            clients: revoked.iter().filter_map(|id| id.parse().ok()).collect(),
            stores: government
                .nodes()
                .filter_map(|(node, profile, _)| Some((node, profile.stores?)))
                .collect(),
            admission,
        }
    }

    /// Keeps the list of revoked certificates in sync with the government. Calls `then` with the government of each list.
    pub async fn follow_revocations(
        self,
        revocations: Revocations,
        security: Arc<Security>,
        mut then: impl FnMut(&Government),
    ) {
        let (mut map, mut heard, mut is_closed) = (self.map(), Instant::now(), false);
        loop {
            // Read first, so that the list is at least as new.
            let government = self.government();
            let was_closed = std::mem::replace(
                &mut is_closed,
                government.rotation().phase == Some(Phase::Closed),
            );
            if !is_closed || !was_closed || self.hears_president() {
                heard = Instant::now();
            }
            revocations.set(self.refused(&security, heard.elapsed() >= STRANDED_AFTER));
            then(&government);
            tokio::select! {
                biased;
                changed = map.changed() => if changed.is_err() { return },
                () = sleep(PRESIDENT_SILENT_AFTER / 5), if is_closed => {}
            }
        }
    }
}
