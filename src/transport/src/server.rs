//! The server end: accepts connections, authenticates callers and passes them to the handler.
//!
//! A node runs one [`Server`] for its port. Each connection goes through TLS, the caller's
//! [`ministry_wire::hello::Hello`], the checks and the reply. Then the [`Handler`] gets the stream,
//! with its service and peer.
//!
//! # Invariants
//!
//! Every service except Join needs a certificate of this cluster's authority, and a role that
//! [`Service::admits`]. A revoked peer is rejected, and its open connections are closed. The number
//! of connections and the number and duration of handshakes are limited, with a reserve for nodes
//! ([`crate::connection_limits`]). Each rejection is sent to the caller and logged.
//!
//! # Failure modes
//!
//! An error of one connection, or a panic in its handler, closes only that connection. Dropping
//! [`Server::run`] closes all.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_types::format::{FeatureLevel, LAST_RELEASE, WIRE_VERSION};
use ministry_types::limits::CONNECT_TIMEOUT;
use ministry_types::{ClusterId, NodeId, Timestamp};
use ministry_wire::hello::{
    self, Hello, HelloError, HelloReply, PeerIdentity, Refusal, RefusalKind, Service, Welcome,
};
use ministry_wire::versions::WireVersions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use crate::SOFTWARE;
use crate::connection_limits::{ConnectionLimits, ConnectionPermit};
use crate::name;
use crate::panics::contained;
use crate::refusals::Refusals;
use crate::revocations::Revocations;
use crate::security::{Accepted, Security, tls_reason};
use crate::stream::{BoxedStream, Listener};
use crate::trust::Chain;

/// Pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long a rejected caller has to read the reason.
const LINGER: Duration = Duration::from_millis(500);
/// How many bytes of a rejected caller are read and discarded.
const LINGER_BYTES_MAX: usize = 64 << 10;

/// An accepted connection.
pub struct Incoming {
    /// The peer; `None` only at the Join service.
    pub peer: Option<PeerIdentity>,
    /// Whether its certificate is valid only together with a grant.
    pub is_limited: bool,
    /// The requested service.
    pub service: Service,
    /// Address of the peer.
    pub address: SocketAddr,
    /// The connection.
    pub stream: BoxedStream,
    /// Its wire version. A reply must have nothing of a later one.
    pub wire_version: u32,
    /// The highest feature level of the peer.
    pub level: FeatureLevel,
    /// The program of the peer, in its own words.
    pub software: String,
    /// The name of its machine, in its own words.
    pub host: Option<String>,
    /// When its certificate expires. A simulation has none.
    pub expires: Option<Timestamp>,
    /// SHA-256 of the authority that it trusts.
    pub authority: Option<[u8; 32]>,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Incoming({:?} from {} at {})", self.peer, self.address, self.service)
    }
}

impl Incoming {
    /// Returns the peer of a service that needs a certificate.
    pub fn known_peer(&self) -> PeerIdentity {
        assert!(self.service.needs_certificate(), "the Join service is open to strangers");
        self.peer.expect("the server lets nobody without a certificate in at this service")
    }
}

/// Handles the accepted connections of a node.
pub trait Handler: Send + Sync + 'static {
    /// Returns whether the service is available now. Called before the caller is accepted.
    fn admit(&self, _door: Service, _peer: Option<&PeerIdentity>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Returns whether the grant of a limited client is known here. Otherwise the client is rejected.
    fn knows_grant(&self, _client: &PeerIdentity) -> bool {
        false
    }

    /// Learns of a caller that is rejected because only an earlier authority vouches for it.
    fn note_stranger(&self, _peer: &PeerIdentity, _address: SocketAddr, _host: Option<&str>) {}

    /// Learns of a caller that is rejected because its program is older than the last release.
    fn note_outdated(&self, _peer: &PeerIdentity, _address: SocketAddr) {}

    /// Handles a connection until it ends, in its own task. The task is dropped when the server is
    /// dropped or the peer is revoked.
    fn handle(&self, incoming: Incoming) -> BoxFuture<'static, ()>;
}

impl<F> Handler for F
where
    F: Fn(Incoming) -> BoxFuture<'static, ()> + Send + Sync + 'static,
{
    fn handle(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        self(incoming)
    }
}

/// The listener of a node, with all its connections.
pub struct Server {
    listener: Box<dyn Listener>,
    shared: Arc<Shared>,
}

struct Shared {
    cluster: ClusterId,
    node: NodeId,
    security: Arc<Security>,
    revocations: Revocations,
    handler: Arc<dyn Handler>,
    refusals: Refusals,
    limits: Arc<ConnectionLimits>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Server({})", self.shared.node)
    }
}

impl Server {
    /// Creates the server of a node. It accepts connections when [`Server::run`] is called.
    ///
    /// # Panics
    /// If `security` does not belong to a node, because only nodes accept connections.
    pub fn new(
        listener: impl Listener,
        security: Arc<Security>,
        revocations: Revocations,
        handler: Arc<dyn Handler>,
    ) -> Server {
        let peer = security.peer();
        let node = peer.node().expect("only a node has a server");
        let shared = Shared {
            cluster: peer.cluster,
            node,
            security,
            revocations,
            handler,
            refusals: Refusals::default(),
            limits: ConnectionLimits::new(),
        };
        Server { listener: Box::new(listener), shared: Arc::new(shared) }
    }

    /// Returns the local address.
    pub fn local_address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_address()
    }

    /// Accepts and handles connections until the future is dropped.
    pub async fn run(self) {
        let mut connections = JoinSet::new();
        loop {
            while let Some(ended) = connections.try_join_next() {
                report_panic(ended);
            }
            let accepted = tokio::select! {
                biased;
                accepted = self.listener.accept() => accepted,
                Some(ended) = connections.join_next() => {
                    report_panic(ended);
                    continue;
                }
            };
            match accepted {
                Ok((stream, address)) => {
                    let shared = self.shared.clone();
                    if shared.limits.has_room(address.ip(), connections.len()) {
                        connections.spawn(contained(shared.serve(stream, address)));
                    } else {
                        let reason = "too many connections";
                        shared.refusals.refused(address, None, "overloaded", reason);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections; trying again");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

/// The refusal can pass, so a mount waits with its changes until it is admitted.
fn stranger(peer: PeerIdentity) -> Refusal {
    let (role, id) = (peer.role(), peer.subject.id());
    let flag = if role == hello::Role::Operator { " --operator" } else { "" };
    let text = format!(
        "this {role} has a certificate of an earlier authority, and is unknown or blocked: an operator who knows its \
         machine can run 'ministryctl certificate admit {id}{flag}'"
    );
    Refusal::new(RefusalKind::NotServed, text)
}

fn report_panic(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "the handler of a connection panicked; the connection was closed");
    }
}

/// The reason why a connection was rejected.
struct Rejected {
    service: Option<Service>,
    kind: &'static str,
    reason: String,
    /// The peer closed the connection without sending anything, as port scans and health checks do.
    silent: bool,
}

impl Shared {
    async fn serve(self: Arc<Self>, stream: BoxedStream, address: SocketAddr) {
        // A caller stops waiting after this time.
        let Ok(handshake) = timeout(CONNECT_TIMEOUT, self.limits.handshake(address.ip())).await
        else {
            let reason = "too many handshakes";
            return self.refusals.refused(address, None, "overloaded", reason);
        };
        let established = timeout(CONNECT_TIMEOUT, self.establish(stream, address)).await;
        drop(handshake);
        let (incoming, chain, _permit) = match established {
            Ok(Ok(incoming)) => incoming,
            Ok(Err(rejected)) if rejected.silent => {
                tracing::debug!(%address, "connection closed before the handshake");
                return;
            }
            Ok(Err(Rejected { service, kind, reason, .. })) => {
                return self.refusals.refused(address, service, kind, &reason);
            }
            Err(_) => {
                let reason = format!("the handshake took longer than {CONNECT_TIMEOUT:?}");
                return self.refusals.refused(address, None, "timeout", &reason);
            }
        };
        let service = incoming.service;
        let gauge = metrics::gauge!("ministry_transport_connections",
            "service" => service.name(), "door" => service.name());
        let _open = Open::count(gauge);
        let Some(peer) = incoming.peer else {
            return self.handler.handle(incoming).await;
        };
        tracing::debug!(%address, %peer, %service, "connected");
        tokio::select! {
            biased;
            () = self.revocations.revoked(peer.subject) => {
                let reason = format!("{peer} was revoked: its connection is closed");
                self.refusals.refused(address, Some(service), "revoked", &reason);
            }
            () = self.revocations.shut_out(peer.subject, &chain) => {
                self.refusals.refused(address, Some(service), "not_served", &stranger(peer).text);
            }
            () = self.handler.handle(incoming) => {}
        }
    }

    /// Turns a raw stream into a connection with a service and an authenticated peer.
    async fn establish(
        &self,
        stream: BoxedStream,
        address: SocketAddr,
    ) -> Result<(Incoming, Chain, Option<ConnectionPermit>), Rejected> {
        let (mut stream, certified, chain) = match self.security.accept(stream).await {
            Accepted::Secure { stream, peer, chain } => (stream, peer, chain),
            Accepted::Failed { stream, reason, silent } => {
                close_gently(stream).await;
                return Err(Rejected { service: None, kind: "tls", reason, silent });
            }
        };
        let versions = self.security.versions();
        let holder = certified.as_ref().ok().copied().flatten();
        let hello = match hello::read_hello(&mut stream).await {
            Ok(hello) => hello,
            Err(HelloError::WireVersion { theirs }) => {
                let difference = mismatch(versions, WireVersions::only(theirs));
                return Err(refuse(stream, None, self.outdated(holder, address, &difference)).await);
            }
            Err(error @ HelloError::Io(_)) => return Err(broken(None, &error)),
            Err(error) => {
                let refusal = Refusal::new(RefusalKind::Malformed, error.to_string());
                return Err(refuse(stream, None, refusal).await);
            }
        };
        let is_limited = chain.first().is_some_and(|certificate| name::is_limited(certificate));
        let service = hello.service;
        let wire_version = match self.negotiate(&hello, holder, address) {
            Ok(wire_version) => wire_version,
            Err(refusal) => return Err(refuse(stream, Some(service), refusal).await),
        };
        let checked = match certified {
            Ok(certified) => self.check(&hello, certified, is_limited),
            Err(error) => Err(Refusal::new(RefusalKind::BadCertificate, error.to_string())),
        };
        let admitted = checked.and_then(|peer| {
            if let Some(peer) = peer.filter(|peer| !self.revocations.admits(peer.subject, &chain)) {
                self.handler.note_stranger(&peer, address, hello.host.as_deref());
                return Err(stranger(peer));
            }
            let permit = peer.map(|peer| self.limits.admit(peer, address.ip())).transpose()?;
            Ok((peer, permit))
        });
        let (peer, permit) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return Err(refuse(stream, Some(service), refusal).await),
        };
        let welcome = HelloReply::Welcome(Welcome {
            cluster: self.cluster,
            node: self.node,
            software: SOFTWARE.to_owned(),
            wire_version,
            feature_level: self.security.level().0,
            stores: self.security.stores(),
        });
        let Hello { level, software, host, .. } = hello;
        match hello::write_reply(&mut stream, &welcome).await {
            Ok(()) => Ok((
                Incoming {
                    peer,
                    is_limited,
                    service,
                    address,
                    stream,
                    wire_version,
                    level,
                    software,
                    host,
                    expires: chain.first().and_then(|certificate| name::expiry(certificate)),
                    authority: chain.get(1).map(|root| name::sha256(root)),
                },
                chain,
                permit,
            )),
            Err(error) => Err(broken(Some(service), &error)),
        }
    }

    /// Returns the wire version of a connection, unless one end is too old for the other.
    fn negotiate(
        &self,
        hello: &Hello,
        holder: Option<PeerIdentity>,
        address: SocketAddr,
    ) -> Result<u32, Refusal> {
        let ours = self.security.versions();
        match ours.common(hello.versions) {
            Some(version) if hello.level >= FeatureLevel::SERVED_MIN => Ok(version),
            Some(_) => {
                let difference = format!(
                    "MINISTRY_MAX_LEVEL limits the caller to feature level {}, and must be unset",
                    hello.level
                );
                Err(self.outdated(holder, address, &difference))
            }
            None if hello.versions.max < ours.min => {
                Err(self.outdated(holder, address, &mismatch(ours, hello.versions)))
            }
            None => {
                let text = format!("{}: upgrade this node", mismatch(ours, hello.versions));
                Err(Refusal::new(RefusalKind::WireVersion, text))
            }
        }
    }

    /// Notes a caller that is older than the last release, and returns its refusal. The caller's program
    /// shows that text to its user, and this node logs it.
    fn outdated(
        &self,
        holder: Option<PeerIdentity>,
        address: SocketAddr,
        difference: &str,
    ) -> Refusal {
        let holder = holder.filter(|peer| peer.cluster == self.cluster);
        holder.inspect(|peer| self.handler.note_outdated(peer, address));
        let caller = holder.map_or("the caller".to_owned(), |peer| peer.subject.to_string());
        let text = format!(
            "{difference}: upgrade {caller} at {} to release {LAST_RELEASE} or a later one, and \
             start it again",
            address.ip().to_canonical()
        );
        Refusal::new(RefusalKind::WireVersion, text)
    }

    /// Returns the peer if it may use the service.
    fn check(
        &self,
        hello: &Hello,
        certified: Option<PeerIdentity>,
        is_limited: bool,
    ) -> Result<Option<PeerIdentity>, Refusal> {
        // An unproven claim is used only in simulations.
        let peer = if self.security.is_plain() { hello.claimed } else { certified };
        let named = hello.cluster.into_iter().chain(peer.map(|peer| peer.cluster));
        if let Some(other) = named.into_iter().find(|cluster| *cluster != self.cluster) {
            return Err(Refusal::new(
                RefusalKind::WrongCluster,
                format!(
                    "this is cluster {}, the caller belongs to {other}: check the address, or \
                     join this cluster",
                    self.cluster
                ),
            ));
        }
        if let Some(wanted) = hello.node.filter(|wanted| *wanted != self.node) {
            return Err(Refusal::new(
                RefusalKind::WrongNode,
                format!(
                    "this is node {}, the caller wants {}: two nodes share an address, or the \
                     caller's map is outdated",
                    self.node.short(),
                    wanted.short()
                ),
            ));
        }
        let service = hello.service;
        match peer {
            None if service.needs_certificate() => {
                return Err(Refusal::new(
                    RefusalKind::NoCertificate,
                    format!(
                        "service '{service}' needs a certificate: join the cluster with a token"
                    ),
                ));
            }
            Some(peer) if self.revocations.contains(peer.subject) => {
                return Err(Refusal::new(
                    RefusalKind::Revoked,
                    format!(
                        "{} is revoked: join again with a new key and a new token",
                        peer.subject
                    ),
                ));
            }
            Some(peer) if let Some(reason) = self.wiped(peer, hello) => {
                return Err(Refusal::new(RefusalKind::Wiped, reason));
            }
            Some(peer) if !service.admits(peer.role()) => {
                return Err(Refusal::new(
                    RefusalKind::RoleNotAdmitted,
                    format!(
                        "a {} may not use service '{service}': it needs a certificate of another role",
                        peer.role()
                    ),
                ));
            }
            Some(peer) if is_limited && !self.handler.knows_grant(&peer) => {
                return Err(Refusal::new(
                    RefusalKind::NotServed,
                    format!(
                        "this node does not know the grant of {} yet; if `ministryctl client list` \
                         lacks it too, join again with a new token",
                        peer.subject
                    ),
                ));
            }
            _ => {}
        }
        self.handler.admit(service, peer.as_ref())?;
        Ok(peer)
    }
}

impl Shared {
    /// Returns the reason if the caller is a node whose disk was wiped.
    fn wiped(&self, peer: PeerIdentity, hello: &Hello) -> Option<String> {
        self.revocations.wiped(peer.node()?, hello.stores)
    }
}

fn mismatch(ours: WireVersions, theirs: WireVersions) -> String {
    format!("this node speaks {ours}, the caller {theirs}")
}

fn broken(service: Option<Service>, error: &HelloError) -> Rejected {
    let reason = match error {
        HelloError::Io(error) => tls_reason(error),
        other => other.to_string(),
    };
    Rejected { service, kind: "broken", reason, silent: false }
}

/// Sends the caller the reason for the rejection.
async fn refuse(mut stream: BoxedStream, service: Option<Service>, refusal: Refusal) -> Rejected {
    let kind = refusal.kind.name();
    let reason = refusal.text.clone();
    let reply = HelloReply::Refused { wire_version: WIRE_VERSION, refusal };
    // If this fails, the caller has left. The reason is logged in any case.
    let _ = hello::write_reply(&mut stream, &reply).await;
    close_gently(stream).await;
    Rejected { service, kind, reason, silent: false }
}

/// Closes the stream after the peer could read the last message. If unread bytes were left, the
/// kernel would send a reset, which can overtake that message.
async fn close_gently(mut stream: BoxedStream) {
    let _ = timeout(LINGER, async {
        stream.shutdown().await?;
        let mut thrown_away = 0;
        let mut buffer = [0; 1024];
        while thrown_away < LINGER_BYTES_MAX {
            match stream.read(&mut buffer).await? {
                0 => break,
                bytes => thrown_away += bytes,
            }
        }
        std::io::Result::Ok(())
    })
    .await;
}

/// Counts an open connection in a gauge.
struct Open(metrics::Gauge);

impl Open {
    fn count(gauge: metrics::Gauge) -> Open {
        gauge.increment(1.0);
        Open(gauge)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}
