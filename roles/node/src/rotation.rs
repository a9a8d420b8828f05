//! Takes a node through the rotation of the authority, and lets the president order its steps. See `docs/design/authority.md`.
//!
//! # Failure modes
//!
//! After a crash, the next president goes on. A node that answers and does not get the log holds the rotation up.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use ministry_transport::{Authority, Security};
use ministry_types::NodeId;
use ministry_types::government::NodeCondition;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::authority::Phase;
use ministry_wire::node::NodeClient;
use tokio::time::sleep;

use crate::clock::Clock;
use crate::cluster_log::ClusterLog;
use crate::government::{AuthorityOrder, EarlierAuthority, Government, Order, Rotation};
use crate::node_calls::NodeCalls;

/// Pause before each look at the nodes while a rotation is under way.
const PAUSE: Duration = Duration::from_millis(200);

/// The part of one node in the rotations.
pub(crate) struct Rotator {
    log: ClusterLog,
    calls: Arc<NodeCalls>,
    security: Arc<Security>,
    /// The step that its handshakes follow.
    step: AtomicU64,
}

impl Rotator {
    pub fn new(log: ClusterLog, calls: Arc<NodeCalls>, security: Arc<Security>) -> Rotator {
        Rotator { log, calls, security, step: AtomicU64::new(0) }
    }

    pub fn step(&self) -> u64 {
        self.step.load(Ordering::Acquire)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.log.clock.now().seconds()).unwrap_or(0)
    }

    /// Gives this node a certificate of the present authority. The revocations must be those of this government already.
    pub fn follow(&self, government: &Government) {
        let Rotation { step, phase, .. } = *government.rotation();
        metrics::gauge!("ministry_authority_rotating").set(u8::from(phase.is_some()));
        if step != self.step() {
            match self.adopt(government) {
                Ok(()) => self.step.store(step, Ordering::Release),
                Err(error) => {
                    tracing::error!(error, "this node cannot change to the new authority")
                }
            }
        }
    }

    fn adopt(&self, government: &Government) -> Result<(), Box<dyn Error>> {
        let Some(own) = self.security.identity() else { return Ok(()) };
        let (authority, rotation) =
            (Authority::from_pem(government.authority())?, government.rotation());
        let is_due = match own.authority_hash() == authority.hash() {
            // It may have been renewed at the start, from an older state.
            true => !own.is_signed_by_its_authority(),
            // A node that catches up passes the authorities before its own. It knows only the last few of them.
            false => {
                let is_forgotten = own.present_authority().1 >= Rotation::EARLIER_MAX
                    && authority.ends_at() < own.authority_until();
                !own.trusts(authority.hash()) && !is_forgotten
            }
        };
        if is_due {
            let certificate =
                authority.renew(&own.signing_request()?, own.peer().subject, self.now())?;
            let trusted = authority.certificate_pem() + &rotation.earlier_certificates();
            self.security.reload(own.renewed(&(certificate + &rotation.bridges()), &trusted)?)?;
            tracing::info!(
                rotations = rotation.count,
                "this node has changed to the new authority"
            );
        }
        Ok(())
    }

    /// Orders each next step while this node is president. Cancel safe.
    pub async fn run(self: Arc<Self>) {
        let mut map = self.log.map();
        while map.wait_for(|_| self.log.government().rotation().phase.is_some()).await.is_ok() {
            sleep(PAUSE).await;
            let government = self.log.government();
            if !self.log.is_president() {
                continue;
            }
            let Some(nodes) = self.all_following(&government).await else { continue };
            self.log.clock.settled().await;
            let reason =
                format!("all {} nodes that answer have followed the last step", nodes.len());
            match self.next_order(&government, nodes).map_err(|error| error.to_string()) {
                Ok(Some(order)) => drop(self.log.order(Order::Authority(order), reason).await),
                Ok(None) => {}
                Err(error) => tracing::error!(error, "the next authority cannot be created"),
            }
        }
    }

    /// Returns the nodes that are alive, if all have followed the last step.
    async fn all_following(&self, government: &Government) -> Option<BTreeSet<NodeId>> {
        let alive = government.nodes().filter(|(.., condition)| *condition == NodeCondition::Alive);
        let alive = BTreeSet::from_iter(alive.map(|(node, ..)| node));
        let ask = async |node: NodeId| {
            if node == self.log.me {
                return Some(self.step());
            }
            let request =
                |client: NodeClient, context| async move { client.rotation_step(context).await };
            self.calls.call(node, ATTEMPT_TIMEOUT, request).await.ok()
        };
        let steps = join_all(Vec::from_iter(alive.iter().copied().map(ask))).await;
        steps.iter().all(|step| *step >= Some(government.rotation().step)).then_some(alive)
    }

    fn next_order(
        &self,
        government: &Government,
        nodes: BTreeSet<NodeId>,
    ) -> Result<Option<AuthorityOrder>, Box<dyn Error>> {
        let count = government.rotation().count;
        Ok(match government.rotation().phase {
            None => None,
            Some(Phase::Closed) => {
                let old = Authority::from_pem(government.authority())?;
                let (new, bridge) = old.succeed(count + 1, self.now())?;
                let earlier = EarlierAuthority { certificate: old.certificate_pem(), bridge };
                Some(AuthorityOrder::Switch {
                    rotations: count,
                    authority: new.to_pem(),
                    hash: new.hash(),
                    earlier,
                })
            }
            Some(Phase::Switched) => Some(AuthorityOrder::Complete { rotations: count - 1, nodes }),
        })
    }
}
