//! The RPC services of a node: one file per tarpc service, a thin layer over the roles that it serves.
//!
//! [`ServiceRouter`] is the [`Handler`] of the node's server. It gets the peer's identity, from the
//! certificate, and the requested service, and serves the connection until it ends.

mod admin;
mod admission;
mod gate;
mod join;
mod ministry;
mod node;
mod raft;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_raft::Groups;
use ministry_transport::server::{Handler, Incoming};
use ministry_transport::{PeerIdentity, Role, Service, TimeSlices, serve, serve_in_slices};
use ministry_types::capabilities::IssuedGrant;
use ministry_wire::admin::Admin as _;
use ministry_wire::fragments::Fragments as _;
use ministry_wire::join::Join as _;
use ministry_wire::node::Node as _;
use ministry_wire::raft::RaftRpc as _;
use tarpc::server::Serve;

use crate::activity::Activities;
use crate::government::Grants;
use crate::node_calls::NodeCalls;
use crate::outdated::OutdatedCallers;
use crate::revival::Reviver;
use crate::status::StatusSource;
use crate::storekeeper::Storekeeper;

/// All services of a node.
pub(crate) struct ServiceRouter {
    groups: Groups,
    calls: Arc<NodeCalls>,
    status: Arc<StatusSource>,
    storekeeper: Arc<Storekeeper>,
    ministries: Arc<ministry::Ministries>,
    reviver: Arc<Reviver>,
    activities: Arc<Activities>,
    outdated: Arc<OutdatedCallers>,
}

impl ServiceRouter {
    pub fn new(
        groups: Groups,
        calls: Arc<NodeCalls>,
        status: Arc<StatusSource>,
        storekeeper: Arc<Storekeeper>,
        client_slices: Arc<TimeSlices>,
    ) -> ServiceRouter {
        let ministries = Arc::new(ministry::Ministries {
            log: status.log.clone(),
            replicas: Arc::clone(&calls.replicas),
            usage: status.usage.clone(),
            client_reports: Arc::clone(&calls.reporter.client_reports),
            slices: client_slices,
            admission: admission::Admission::default(),
            waiting: admission::Admission::default(),
        });
        ServiceRouter {
            reviver: Arc::new(Reviver::new(status.log.clone(), groups.clone(), Arc::clone(&calls))),
            groups,
            calls,
            status,
            storekeeper,
            ministries,
            activities: Arc::default(),
            outdated: Arc::default(),
        }
    }

    /// Returns the task that serves a connection. `None`: the service is only for nodes.
    fn route(
        &self,
        incoming: Incoming,
        grant: Option<IssuedGrant>,
    ) -> Option<BoxFuture<'static, ()>> {
        let (log, contacts) = (self.status.log.clone(), &self.status.contacts);
        let contact = contacts.note(&incoming);
        Some(match incoming.service {
            Service::Join => {
                let service = join::JoinService {
                    log,
                    caller: incoming.peer.map(|peer| peer.subject),
                    is_limited: grant.is_some(),
                    seen: contacts.sighting(&incoming),
                    contact,
                    contacts: Arc::clone(contacts),
                };
                serve(incoming.stream, service.serve(), Serve::serve).boxed()
            }
            Service::Raft => {
                let from = incoming.known_peer().node()?;
                let service = raft::RaftService { groups: self.groups.clone(), from };
                serve(incoming.stream, service.serve(), Serve::serve).boxed()
            }
            Service::Node => {
                let service = node::NodeService {
                    reviver: Arc::clone(&self.reviver),
                    log,
                    discovery: Arc::clone(&self.status.discovery),
                    replicas: Arc::clone(&self.calls.replicas),
                    reporter: Arc::clone(&self.calls.reporter),
                    calls: Arc::clone(&self.calls),
                    failure_detector: Arc::clone(&self.status.failure_detector),
                    storekeeper: Arc::clone(&self.storekeeper),
                    rotator: Arc::clone(&self.status.rotator),
                    snapshot_space: Arc::clone(&self.status.snapshot_space),
                    buckets: Arc::clone(&self.status.tiering.buckets),
                    from: incoming.known_peer().node()?,
                };
                serve(incoming.stream, service.serve(), Serve::serve).boxed()
            }
            Service::Fragments => {
                incoming.known_peer().node()?;
                let service = self.status.tiering.fragments.clone();
                serve(incoming.stream, service.serve(), Serve::serve).boxed()
            }
            Service::Client => {
                let peer = incoming.known_peer();
                let activity = self.activities.of(peer, incoming.address);
                let service = ministry::MinistryService {
                    shared: Arc::clone(&self.ministries),
                    grant,
                    peer,
                    activity,
                };
                let slices = Arc::clone(&self.ministries.slices);
                let listed = contacts.list(&incoming);
                serve_in_slices(incoming.stream, service, gate::serve, slices)
                    .map(|()| drop(listed))
                    .boxed()
            }
            Service::Admin => {
                let service = admin::AdminService {
                    reviver: Arc::clone(&self.reviver),
                    log,
                    replicas: Arc::clone(&self.calls.replicas),
                    calls: Arc::clone(&self.calls),
                    status: Arc::clone(&self.status),
                    storekeeper: Arc::clone(&self.storekeeper),
                    activities: Arc::clone(&self.activities),
                    outdated: Arc::clone(&self.outdated),
                    caller: incoming.known_peer().subject,
                };
                serve(incoming.stream, service.serve(), Serve::serve).boxed()
            }
            Service::Data => {
                let peer = incoming.known_peer();
                let activity = self.activities.of(peer, incoming.address);
                let storekeeper = Arc::clone(&self.storekeeper);
                let meter = Arc::clone(&self.calls.reporter.meter);
                let key = peer
                    .client()
                    .zip(grant)
                    .map(|(client, grant)| log.capability_key(client, grant));
                let stream = incoming.stream;
                Box::pin(async move {
                    meter.time_data(storekeeper.serve(peer, key, activity, stream)).await
                })
            }
        })
    }
}

impl Handler for ServiceRouter {
    fn knows_grant(&self, client: &PeerIdentity) -> bool {
        self.status.log.machine.grants().borrow().of(client.subject).is_some()
    }

    fn note_stranger(&self, peer: &PeerIdentity, address: SocketAddr, host: Option<&str>) {
        self.status.contacts.note_stranger(peer.subject, address, host);
    }

    fn note_outdated(&self, peer: &PeerIdentity, address: SocketAddr) {
        self.outdated.note(peer.subject, address);
    }

    fn handle(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        incoming.peer.inspect(|peer| self.outdated.forget(peer.subject, incoming.address));
        let (mut grants, peer) = (self.status.log.machine.grants(), incoming.peer);
        let grant_in = move |grants: &Grants| grants.of(peer?.subject);
        let grant = grant_in(&grants.borrow());
        let is_unknown = incoming.is_limited && grant.is_none();
        let served = if is_unknown { None } else { self.route(incoming, grant) };
        let served = served.unwrap_or_else(|| std::future::ready(()).boxed());
        // A key with an unmarked certificate gets a grant too, if it uses a token that has one.
        if peer.is_none_or(|peer| peer.role() != Role::Client) {
            return served;
        }
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = grants.wait_for(|grants| grant_in(grants) != grant) => {}
                () = served => {}
            }
        })
    }
}
