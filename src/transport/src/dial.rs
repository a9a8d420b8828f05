//! The client end: opens a connection to a node and authenticates it.
//!
//! [`crate::peers`] uses it for calls; storage and clients use it for data streams. After
//! [`Dialer::connect`], the stream carries the requested service.
//!
//! # Invariants
//!
//! The other end has proven that it is a node of this cluster, and the expected node if there is
//! one. So a reply never comes from another machine that took over the address.
//!
//! # Failure modes
//!
//! A [`ConnectError`] with the failed step and what to do. No request was sent, so a retry is
//! always safe. Rejections are also logged.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::time::UNIX_EPOCH;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::CONNECT_TIMEOUT;
use ministry_types::{ClusterId, NodeId};
use ministry_wire::hello::{
    self, Hello, HelloError, HelloReply, PeerIdentity, Refusal, RefusalKind, Service, Subject,
    Welcome,
};
use ministry_wire::versions::WireVersions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::SOFTWARE;
use crate::address_book::AddressBook;
use crate::identity::Identity;
use crate::name;
use crate::refusals::Refusals;
use crate::resolve::{Resolver, Unresolved};
use crate::revocations::Revocations;
use crate::security::{HandshakeError, Security, tls_error};
use crate::stream::{BoxedStream, Connector};

/// Head start of one address of a node before the next is tried too (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// The reason why a connection failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// Nothing listens at the address, or the connection broke before the handshake was over.
    #[error("cannot reach {address}: {reason}; check that a node runs there and the network")]
    Unreachable {
        /// The address.
        address: SocketAddr,
        /// Error of the operating system.
        reason: String,
    },
    /// The host name has no address.
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    /// The connection attempt timed out.
    #[error(
        "no connection to {address} within {CONNECT_TIMEOUT:?}: it is overloaded, stopped or \
         unreachable"
    )]
    TimedOut {
        /// The address.
        address: SocketAddr,
    },
    /// One end has rejected the other in the TLS handshake.
    #[error("the TLS handshake with {address} failed: {reason}")]
    Tls {
        /// The address.
        address: SocketAddr,
        /// The reason and what to do.
        reason: String,
    },
    /// The node rejected the connection.
    #[error("{address} refused the connection for '{service}': {refusal}")]
    Refused {
        /// The address.
        address: SocketAddr,
        /// The requested service.
        service: Service,
        /// The reason.
        refusal: Refusal,
    },
    /// Another node uses the address.
    #[error(
        "found node {} at {address}, expected {}: the address was given to another node",
        .found.short(),
        .expected.short()
    )]
    WrongNode {
        /// The address.
        address: SocketAddr,
        /// The expected node.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// A node of another cluster uses the address.
    #[error("found a node of cluster {found} at {address}, expected cluster {expected}")]
    WrongCluster {
        /// The address.
        address: SocketAddr,
        /// This cluster.
        expected: ClusterId,
        /// The cluster of the node that answered.
        found: ClusterId,
    },
    /// The certificate of the node is revoked.
    #[error("found node {} at {address}, whose certificate is revoked", .node.short())]
    Revoked {
        /// The address.
        address: SocketAddr,
        /// The revoked node.
        node: NodeId,
    },
    /// The disk of the node was wiped.
    #[error("{address}: {reason}")]
    Wiped {
        /// The address.
        address: SocketAddr,
        /// What to do.
        reason: String,
    },
    /// The other end speaks another protocol.
    #[error("invalid reply from {address}: {reason}")]
    Protocol {
        /// The address.
        address: SocketAddr,
        /// The invalid reply.
        reason: String,
    },
    /// The node closed the connection shortly after the handshake.
    #[error("{address} closed the connection for '{service}' at once; its log says why")]
    Closed {
        /// The address.
        address: SocketAddr,
        /// The requested service.
        service: Service,
    },
    /// The process has the maximum number of open connections.
    #[error("too many connections to other nodes are open in this process")]
    TooMany,
}

impl ConnectError {
    pub(crate) fn of_handshake(address: SocketAddr, error: HandshakeError) -> ConnectError {
        match error {
            HandshakeError::Rejected(reason) => ConnectError::Tls { address, reason },
            HandshakeError::Broken(reason) => ConnectError::Unreachable { address, reason },
        }
    }

    /// Returns the name for metrics and logs, one word.
    pub fn kind(&self) -> &'static str {
        match self {
            ConnectError::Unresolved(_) | ConnectError::Unreachable { .. } => "unreachable",
            ConnectError::TimedOut { .. } => "timeout",
            ConnectError::Tls { .. } => "tls",
            ConnectError::Refused { refusal, .. } => refusal.kind.name(),
            ConnectError::WrongNode { .. } => "wrong_node",
            ConnectError::WrongCluster { .. } => "wrong_cluster",
            ConnectError::Revoked { .. } => "revoked",
            ConnectError::Wiped { .. } => "wiped",
            ConnectError::Protocol { .. } => "protocol",
            ConnectError::Closed { .. } => "closed",
            ConnectError::TooMany => "too_many",
        }
    }

    /// Returns whether a retry may succeed without action by an operator.
    pub fn may_pass(&self) -> bool {
        match self {
            ConnectError::Unreachable { .. }
            | ConnectError::TimedOut { .. }
            | ConnectError::Unresolved(_)
            | ConnectError::Closed { .. }
            | ConnectError::TooMany => true,
            ConnectError::Refused { refusal, .. } => matches!(
                refusal.kind,
                RefusalKind::NotServed | RefusalKind::Overloaded | RefusalKind::WrongNode
            ),
            _ => false,
        }
    }
}

/// Opens connections as one identity.
pub struct Dialer {
    connector: Arc<dyn Connector>,
    security: Arc<Security>,
    revocations: Revocations,
    refusals: Refusals,
    resolver: Resolver,
    book: AddressBook,
    /// The answer of a node that has this identity as revoked.
    own_revocation: watch::Sender<Option<String>>,
    /// A handshake has failed since the last good one, and the certificate of this identity had expired then.
    has_expired: AtomicBool,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Dialer({})", self.security.peer())
    }
}

impl Dialer {
    /// Creates a dialer for this network and identity.
    pub fn new(
        connector: Arc<dyn Connector>,
        security: Arc<Security>,
        revocations: Revocations,
    ) -> Dialer {
        Dialer {
            resolver: Resolver::new(Arc::clone(&connector)),
            book: AddressBook::default(),
            own_revocation: watch::Sender::default(),
            has_expired: AtomicBool::new(false),
            connector,
            security,
            revocations,
            refusals: Refusals::default(),
        }
    }

    /// Returns the identity of this process.
    pub fn peer(&self) -> PeerIdentity {
        self.security.peer()
    }

    /// Returns the highest feature level of this process.
    pub fn level(&self) -> FeatureLevel {
        self.security.level()
    }

    /// Returns the resolver of host names.
    pub fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// Returns the addresses of the nodes. The owner of the cluster map keeps them up to date.
    pub fn book(&self) -> &AddressBook {
        &self.book
    }

    /// Returns whether the machine of a node accepts a connection, without a handshake. The caller sets the timeout.
    pub async fn accepts(&self, node: NodeId, address: SocketAddr) -> bool {
        let candidates = self.book.candidates(node, address, &self.resolver).await;
        first_of(candidates, |address| open(&*self.connector, address)).await.is_ok()
    }

    /// Returns whether the process of a node runs, with small packets only: it closes a connection that this end has closed.
    /// The caller sets the timeout.
    pub async fn knock(&self, node: NodeId, address: SocketAddr) -> bool {
        let candidates = self.book.candidates(node, address, &self.resolver).await;
        let opened = first_of(candidates, |address| open(&*self.connector, address)).await;
        let Ok(mut stream) = opened else { return false };
        stream.shutdown().await.is_ok() && stream.read(&mut [0; 64]).await.is_ok()
    }

    /// See [`Security::is_outdated`].
    pub fn is_outdated(&self) -> bool {
        self.security.is_outdated()
    }

    /// Returns whether the nodes refuse this identity, because it is revoked or has expired.
    pub fn is_refused(&self) -> bool {
        self.own_revocation.borrow().is_some() || self.has_expired.load(Ordering::Relaxed)
    }

    /// Waits until a node refuses this identity as revoked, and returns its answer. Cancel safe.
    pub async fn until_revoked(&self) -> String {
        let mut answers = self.own_revocation.subscribe();
        let answer = answers.wait_for(Option::is_some).await.expect("the sender is in self");
        answer.clone().unwrap_or_default()
    }

    pub(crate) fn is_revoked(&self, node: NodeId) -> bool {
        self.revocations.contains(Subject::Node(node))
    }

    /// Opens a connection for a service within [`CONNECT_TIMEOUT`]. With `expected`, only that node
    /// is accepted, and it is also looked for at its other addresses.
    ///
    /// # Cancel safety
    /// Safe; an incomplete connection is closed.
    pub async fn connect(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        service: Service,
    ) -> Result<(BoxedStream, PeerIdentity), ConnectError> {
        let (stream, peer, _) = self.negotiate(address, expected, service).await?;
        Ok((stream, peer))
    }

    /// As [`Dialer::connect`], and also returns the wire version of the connection.
    pub async fn negotiate(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        service: Service,
    ) -> Result<(BoxedStream, PeerIdentity, u32), ConnectError> {
        let candidates = match expected {
            Some(node) => self.book.candidates(node, address, &self.resolver).await,
            None => vec![address],
        };
        first_of(candidates, |address| self.connect_at(address, expected, service)).await
    }

    async fn connect_at(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        service: Service,
    ) -> Result<(BoxedStream, PeerIdentity, u32), ConnectError> {
        let connecting = self.establish(address, expected, service);
        let result = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(result) => result,
            Err(_) => Err(ConnectError::TimedOut { address }),
        };
        if let Err(ConnectError::Refused { refusal, .. }) = &result
            && refusal.kind == RefusalKind::Revoked
        {
            self.own_revocation.send_replace(Some(refusal.text.clone()));
        }
        if let Ok(_) | Err(ConnectError::Tls { .. }) = &result {
            let has_expired = |identity: Identity| {
                UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs() > identity.validity().1)
            };
            let has_expired = result.is_err() && self.security.identity().is_some_and(has_expired);
            self.has_expired.store(has_expired, Ordering::Relaxed);
        }
        if let Err(error) = &result {
            match error {
                ConnectError::Unreachable { .. } | ConnectError::TimedOut { .. } => {
                    tracing::debug!(%address, %service, %error, "connection failed");
                }
                _ => self.refusals.was_refused(address, service, error.kind(), &error.to_string()),
            }
        }
        result
    }

    async fn establish(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        service: Service,
    ) -> Result<(BoxedStream, PeerIdentity, u32), ConnectError> {
        let stream = match service {
            Service::Data => self.connector.connect(address),
            _ => self.connector.connect_for_calls(address),
        };
        let stream = stream.await.map_err(|error| unreachable(address, &error))?;
        let (mut stream, certified) = self
            .security
            .connect(stream)
            .await
            .map_err(|error| ConnectError::of_handshake(address, error))?;
        let own = self.security.peer();
        let hello = Hello {
            versions: self.security.versions(),
            level: self.security.level(),
            cluster: Some(own.cluster),
            service,
            node: expected,
            claimed: self.security.is_plain().then_some(own),
            stores: self.security.stores(),
            software: SOFTWARE.to_owned(),
            host: (!self.security.is_plain()).then(name::host),
        };
        let welcome = greet(&mut stream, &hello, address).await;
        // The certificate is checked first, even if the other end rejected the connection.
        if let Some((certified, chain)) = &certified {
            self.check(address, expected, *certified)?;
            if !self.revocations.admits(certified.subject, chain) {
                let reason = format!(
                    "{} is not in the register, and has the certificate of an earlier authority",
                    certified.subject
                );
                return Err(ConnectError::Tls { address, reason });
            }
        }
        let welcome = welcome?;
        let peer = PeerIdentity { cluster: welcome.cluster, subject: Subject::Node(welcome.node) };
        self.check(address, expected, peer)?;
        if let Some(reason) = self.revocations.wiped(welcome.node, welcome.stores) {
            return Err(ConnectError::Wiped { address, reason });
        }
        if let Some((certified, _)) = certified.filter(|(certified, _)| *certified != peer) {
            let reason = format!("its hello names {peer}, its certificate {certified}");
            return Err(ConnectError::Protocol { address, reason });
        }
        Ok((stream, peer, welcome.wire_version))
    }

    /// Checks that the peer is the expected node.
    fn check(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        peer: PeerIdentity,
    ) -> Result<(), ConnectError> {
        let own = self.security.peer().cluster;
        if peer.cluster != own {
            let found = peer.cluster;
            return Err(ConnectError::WrongCluster { address, expected: own, found });
        }
        let Some(found) = peer.node() else {
            let reason = format!("{peer} is not a node");
            return Err(ConnectError::Protocol { address, reason });
        };
        if let Some(expected) = expected.filter(|expected| *expected != found) {
            return Err(ConnectError::WrongNode { address, expected, found });
        }
        if self.is_revoked(found) {
            return Err(ConnectError::Revoked { address, node: found });
        }
        Ok(())
    }
}

/// Returns the first attempt that succeeds, or else the error at the first address. There must be one.
pub(crate) async fn first_of<T, F: Future<Output = Result<T, ConnectError>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, ConnectError> {
    let mut waiting = addresses.into_iter().enumerate();
    let (mut running, mut errors) = (FuturesUnordered::new(), BTreeMap::new());
    loop {
        if let Some((rank, address)) = waiting.next() {
            running.push(attempt(address).map(move |result| (rank, result)));
        }
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some((_, Ok(connected))) => return Ok(connected),
                Some((rank, Err(error))) => drop(errors.insert(rank, error)),
                None => return Err(errors.remove(&0).expect("there is an address")),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

pub(crate) async fn open(
    connector: &dyn Connector,
    address: SocketAddr,
) -> Result<BoxedStream, ConnectError> {
    connector.connect(address).await.map_err(|error| unreachable(address, &error))
}

fn unreachable(address: SocketAddr, error: &std::io::Error) -> ConnectError {
    ConnectError::Unreachable { address, reason: error.to_string() }
}

/// Sends the hello and reads the reply.
pub(crate) async fn greet(
    stream: &mut BoxedStream,
    hello: &Hello,
    address: SocketAddr,
) -> Result<Welcome, ConnectError> {
    // If the server rejected our certificate, it has closed the connection after sending the
    // reason. So the reply is read even if writing failed.
    let written = hello::write_hello(stream, hello).await;
    match hello::read_reply(stream).await {
        Ok(HelloReply::Welcome(welcome)) => {
            let picked = WireVersions::only(welcome.wire_version);
            if hello.versions.common(picked).is_none() {
                let reason = format!("it picks {picked}, this program speaks {}", hello.versions);
                return Err(ConnectError::Protocol { address, reason });
            }
            Ok(welcome)
        }
        Ok(HelloReply::Refused { refusal, .. }) => {
            Err(ConnectError::Refused { address, service: hello.service, refusal })
        }
        Err(HelloError::Io(error)) => {
            let cause = match &written {
                Err(HelloError::Io(first)) if tls_error(&error).is_none() => first,
                _ => &error,
            };
            Err(ConnectError::of_handshake(address, cause.into()))
        }
        Err(other) => Err(ConnectError::Protocol { address, reason: other.to_string() }),
    }
}
