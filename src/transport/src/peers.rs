//! Calls to other nodes over persistent connections.
//!
//! Each process that calls services of other nodes has one [`Peers`] and passes the target with
//! each call. All calls to one service of a target share a connection.
//!
//! # Invariants
//!
//! There is at most one connection attempt per target and service. After a failure, the next
//! attempt waits ([`BACKOFF_MIN`] to [`BACKOFF_MAX`]); until then, calls fail at once with the
//! reason. Every call has a timeout, which begins anew with each [progress](crate::flow) of its
//! connection. A connection is replaced when it breaks, or after
//! [`TIMEOUTS_MAX`] calls in a row without a reply. The tasks of the connections end with the
//! [`Peers`].
//!
//! # Failure modes
//!
//! A [`CallError`], which says whether the request may have been executed
//! ([`CallError::was_not_done`]).

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt;
use ministry_types::format::WIRE_VERSION_MIN;
use ministry_types::limits::{CONTROL_REQUESTS_PER_CONNECTION_MAX, PEER_CONNECTIONS_MAX};
use ministry_types::{Address, NodeId};
use ministry_wire::codec::padded_transport;
use ministry_wire::hello::Service;
use ministry_wire::padding::Padding;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::RequestName;
use tarpc::client::{self, Channel, RpcError};
use tarpc::context::{self, Context};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::dial::{ConnectError, Dialer, first_of};
use crate::flow::Flow;
use crate::trace;

/// Pause after the first failed connection attempt.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause between connection attempts. A node that returns is found after this time.
pub const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// Calls in a row without a reply after which a connection is replaced. TCP needs minutes to detect
/// that the other machine is gone.
pub const TIMEOUTS_MAX: u32 = 3;
/// A connection that closes earlier counts as a failed attempt.
const STOOD_MIN: Duration = Duration::from_millis(100);
/// tarpc's deadline. It only has to be later than our own, which uses tokio's clock because a
/// simulation can pause that.
const TARPC_DEADLINE: Duration = Duration::from_secs(3600);
/// How often one call tries to get a working connection.
const CONNECTIONS_PER_CALL_MAX: usize = 3;

/// The target of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target {
    /// The expected node; `None` accepts any node at the address (first contact).
    pub node: Option<NodeId>,
    /// Its address.
    pub address: SocketAddr,
}

impl Target {
    /// Returns a target that is a known node.
    pub fn node(node: NodeId, address: SocketAddr) -> Target {
        Target { node: Some(node), address }
    }

    /// Returns a target that can be any node at the address.
    pub fn any(address: SocketAddr) -> Target {
        Target { node: None, address }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.node {
            Some(node) => write!(f, "node {} at {}", node.short(), self.address),
            None => write!(f, "{}", self.address),
        }
    }
}

/// The reason why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection attempt failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The call timed out before there was a connection.
    #[error("no connection to {target} within {after:?}")]
    NoConnection {
        /// The target.
        target: Target,
        /// The timeout of the call.
        after: Duration,
    },
    /// The call timed out before there was a reply. The request may have been executed.
    #[error("no answer from {target} within {after:?}")]
    TimedOut {
        /// The target.
        target: Target,
        /// The timeout of the call.
        after: Duration,
    },
    /// The target has too many requests of this process.
    #[error("{target} has too many requests in progress: retry after a pause")]
    Busy {
        /// The target.
        target: Target,
    },
    /// The request could not be sent, usually because it is too large.
    #[error("the request to {target} could not be sent: {reason}")]
    Unsendable {
        /// The target.
        target: Target,
        /// The reason.
        reason: String,
    },
    /// The connection broke. The request may have been executed.
    #[error("the connection to {target} broke: {reason}")]
    Broken {
        /// The target.
        target: Target,
        /// The reason.
        reason: String,
    },
}

impl CallError {
    /// Returns whether the request was certainly not executed.
    pub fn was_not_done(&self) -> bool {
        match self {
            CallError::Connect(_)
            | CallError::NoConnection { .. }
            | CallError::Busy { .. }
            | CallError::Unsendable { .. } => true,
            CallError::TimedOut { .. } | CallError::Broken { .. } => false,
        }
    }
}

/// Returns a context with a distant deadline, for tarpc calls with their own timeout.
pub fn far_context() -> Context {
    let mut context = context::current();
    context.deadline = std::time::Instant::now() + TARPC_DEADLINE;
    if let Some(id) = trace::current().id {
        id.attach(&mut context);
    }
    context
}

/// Returns whether the server rejected a request because too many are in progress.
///
/// tarpc 0.38 writes the kind of the error as a signed number and reads it as an unsigned one.
/// These differ in our codec, so the kind arrives as `Other`. The text is tarpc's own.
pub(crate) fn is_throttled(error: &tarpc::ServerError) -> bool {
    error.kind == std::io::ErrorKind::WouldBlock || error.detail == "server throttled the request."
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    target: Target,
    service: Service,
    /// Type of the channel, which identifies the tarpc service.
    channel: TypeId,
}

/// A connection, or the attempt to open one.
struct Slot {
    state: watch::Receiver<State>,
    /// Failures in a row, for the backoff.
    failures: u32,
    /// Closes the connection when the slot is dropped.
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
enum State {
    Connecting,
    Ready { channel: Arc<dyn Any + Send + Sync>, health: Arc<Health> },
    Failed { error: ConnectError, until: Instant },
    Ended,
}

/// What a connection can carry, and whether it still answers.
#[derive(Debug, Default)]
struct Health {
    wire_version: u32,
    /// Number of replies so far. It wraps.
    replies: AtomicU32,
    timeouts: AtomicU32,
    give_up: Notify,
    flow: Arc<Flow>,
}

impl Health {
    fn answered(&self) {
        self.replies.fetch_add(1, Ordering::Relaxed);
        self.timeouts.store(0, Ordering::Relaxed);
    }

    fn timed_out(&self) {
        if self.timeouts.fetch_add(1, Ordering::Relaxed) + 1 >= TIMEOUTS_MAX {
            self.give_up.notify_one();
        }
    }
}

/// Connections to other nodes.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    dialer: Arc<Dialer>,
    slots: Mutex<BTreeMap<Key, Slot>>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peers({:?}, {} connections)", self.inner.dialer, self.inner.slots.lock().len())
    }
}

impl Peers {
    /// Creates a pool without connections.
    pub fn new(dialer: Arc<Dialer>) -> Peers {
        Peers { inner: Arc::new(Inner { dialer, slots: Mutex::default() }) }
    }

    /// Returns the dialer, for connections that are not shared (file data).
    pub fn dialer(&self) -> &Arc<Dialer> {
        &self.inner.dialer
    }

    /// Calls a service. Opens a connection if needed, and waits for the reply, both within `limit`. A slow link gets
    /// longer, so a caller that needs a total sets its own.
    ///
    /// ```ignore
    /// peers.call(target, Service::Node, ATTEMPT_TIMEOUT, |client: NodeClient, context| async move {
    ///     client.heartbeat(context, request).await
    /// })
    /// ```
    ///
    /// # Cancel safety
    /// The request may have been sent. The other end is told to cancel it.
    pub fn call<C, Req, Resp, R, F, Fut>(
        &self,
        target: Target,
        service: Service,
        limit: Duration,
        request: F,
    ) -> impl Future<Output = Result<R, CallError>>
    where
        C: From<Channel<Req, Resp>>,
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
        F: FnOnce(C, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        self.call_since(WIRE_VERSION_MIN, target, service, limit, request)
    }

    /// As [`Peers::call`], for a request that exists since this wire version. If the connection has a
    /// lower one, nothing is sent, and the error is [`CallError::Unsendable`].
    pub async fn call_since<C, Req, Resp, R, F, Fut>(
        &self,
        wire_version: u32,
        target: Target,
        service: Service,
        limit: Duration,
        request: F,
    ) -> Result<R, CallError>
    where
        C: From<Channel<Req, Resp>>,
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
        F: FnOnce(C, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        let begun = Instant::now();
        let deadline = begun + limit;
        let connecting = self.connected::<Req, Resp>(target, service);
        let (channel, health) = timeout_at(deadline, connecting)
            .await
            .map_err(|_| CallError::NoConnection { target, after: limit })??;
        if health.wire_version < wire_version {
            let reason = format!("it needs wire version {wire_version}: upgrade that node");
            return Err(CallError::Unsendable { target, reason });
        }
        let replies = health.replies.load(Ordering::Relaxed);
        let answer = pin!(request(C::from(channel), far_context()));
        match health.flow.wait(deadline, limit, answer).await {
            Some(Ok(answer)) => {
                health.answered();
                metrics::histogram!("ministry_transport_call_seconds",
                    "service" => service.name(), "door" => service.name())
                .record(begun.elapsed());
                Ok(answer)
            }
            Some(Err(error)) => Err(self.call_error(target, limit, error, &health)),
            None => {
                // The connection works if it has brought other replies meanwhile.
                if health.replies.load(Ordering::Relaxed) == replies {
                    health.timed_out();
                }
                Err(CallError::TimedOut { target, after: limit })
            }
        }
    }

    /// As [`Peers::call`], to any node at an address that may be a host name.
    pub async fn call_at<C, Req, Resp, R, F, Fut>(
        &self,
        address: &Address,
        service: Service,
        limit: Duration,
        request: F,
    ) -> Result<R, CallError>
    where
        C: From<Channel<Req, Resp>>,
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
        F: FnOnce(C, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        if let Some(numeric) = address.numeric() {
            return self.call(Target::any(numeric), service, limit, request).await;
        }
        let deadline = Instant::now() + limit;
        let found =
            self.inner.dialer.resolver().wait(address, limit).await.map_err(ConnectError::from)?;
        let late = CallError::NoConnection { target: Target::any(found[0]), after: limit };
        let connecting = first_of(found, |address| async move {
            let target = Target::any(address);
            self.connected::<Req, Resp>(target, service).await.map(|_| target)
        });
        let target = timeout_at(deadline, connecting).await.map_err(|_| late)??;
        self.call(target, service, deadline.saturating_duration_since(Instant::now()), request)
            .await
    }

    /// Returns a client over the shared connection, for callers that have their own timeout.
    pub async fn client<C, Req, Resp>(
        &self,
        target: Target,
        service: Service,
    ) -> Result<C, ConnectError>
    where
        C: From<Channel<Req, Resp>>,
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let (channel, _) = self.connected::<Req, Resp>(target, service).await?;
        Ok(C::from(channel))
    }

    /// Closes the connections to targets that `keep` rejects: nodes that left or moved.
    pub fn retain(&self, keep: impl Fn(&Target) -> bool) {
        self.inner.slots.lock().retain(|key, _| keep(&key.target));
    }

    fn call_error(
        &self,
        target: Target,
        after: Duration,
        error: RpcError,
        health: &Health,
    ) -> CallError {
        match error {
            RpcError::DeadlineExceeded => {
                health.timed_out();
                CallError::TimedOut { target, after }
            }
            RpcError::Server(error) if is_throttled(&error) => {
                health.answered();
                CallError::Busy { target }
            }
            RpcError::Send(error) => CallError::Unsendable { target, reason: error.to_string() },
            RpcError::Channel(error) => CallError::Broken { target, reason: error.to_string() },
            other => CallError::Broken { target, reason: other.to_string() },
        }
    }

    /// Returns the channel of an open connection. Opens one if there is none.
    ///
    /// # Cancel safety
    /// Safe; the connection attempt continues for later callers.
    async fn connected<Req, Resp>(
        &self,
        target: Target,
        service: Service,
    ) -> Result<(Channel<Req, Resp>, Arc<Health>), ConnectError>
    where
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let address = target.address;
        if let Some(node) = target.node
            && self.inner.dialer.is_revoked(node)
        {
            self.inner.slots.lock().retain(|key, _| key.target.node != Some(node));
            return Err(ConnectError::Revoked { address, node });
        }
        for _ in 0..CONNECTIONS_PER_CALL_MAX {
            let mut state = self.state::<Req, Resp>(target, service)?;
            // `Err`: the connection's task was dropped with its slot.
            let Ok(state) = state.wait_for(|state| !matches!(state, State::Connecting)).await
            else {
                continue;
            };
            match &*state {
                State::Ready { channel, health } => {
                    let channel = channel.downcast_ref::<Channel<Req, Resp>>();
                    let channel = channel.expect("the key holds the type of the channel").clone();
                    return Ok((channel, health.clone()));
                }
                State::Failed { error, .. } => return Err(error.clone()),
                State::Connecting | State::Ended => {}
            }
        }
        Err(ConnectError::Closed { address, service })
    }

    /// Returns the state of the connection for this target and service. Starts a new attempt if the
    /// old connection has ended or its backoff is over.
    fn state<Req, Resp>(
        &self,
        target: Target,
        service: Service,
    ) -> Result<watch::Receiver<State>, ConnectError>
    where
        Req: Serialize + RequestName + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let key = Key { target, service, channel: TypeId::of::<Channel<Req, Resp>>() };
        let mut slots = self.inner.slots.lock();
        let mut failures = 0;
        if let Some(slot) = slots.get(&key) {
            // If the task panicked, its last state remains and the sender is gone.
            let driven = slot.state.has_changed().is_ok();
            match &*slot.state.borrow() {
                State::Connecting | State::Ready { .. } if driven => return Ok(slot.state.clone()),
                State::Connecting | State::Ready { .. } => {}
                State::Failed { until, .. } if Instant::now() < *until => {
                    return Ok(slot.state.clone());
                }
                State::Failed { .. } => failures = slot.failures + 1,
                State::Ended => {}
            }
        }
        if slots.len() >= PEER_CONNECTIONS_MAX {
            slots.retain(|_, slot| {
                matches!(&*slot.state.borrow(), State::Connecting | State::Ready { .. })
            });
            if slots.len() >= PEER_CONNECTIONS_MAX {
                return Err(ConnectError::TooMany);
            }
        }
        let (sender, state) = watch::channel(State::Connecting);
        let dialer = self.inner.dialer.clone();
        let task = tokio::spawn(drive::<Req, Resp>(dialer, target, service, failures, sender));
        let slot = Slot { state: state.clone(), failures, _task: AbortOnDropHandle::new(task) };
        slots.insert(key, slot);
        Ok(state)
    }
}

/// Opens a connection and runs it until it ends.
async fn drive<Req, Resp>(
    dialer: Arc<Dialer>,
    target: Target,
    service: Service,
    failures: u32,
    state: watch::Sender<State>,
) where
    Req: Serialize + RequestName + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    let pause = BACKOFF_MIN.saturating_mul(1 << failures.min(8)).min(BACKOFF_MAX);
    let fail = |error| State::Failed { error, until: Instant::now() + pause };
    let (stream, wire_version) = match dialer.negotiate(target.address, target.node, service).await
    {
        Ok((stream, _, wire_version)) => (stream, wire_version),
        Err(error) => {
            state.send_replace(fail(error));
            return;
        }
    };
    let mut config = client::Config::default();
    config.max_in_flight_requests = CONTROL_REQUESTS_PER_CONNECTION_MAX;
    config.pending_request_buffer = CONTROL_REQUESTS_PER_CONNECTION_MAX;
    let health = Arc::new(Health { wire_version, ..Health::default() });
    let padding = match service {
        Service::Node | Service::Raft => Padding::regular(),
        _ => Padding::Idle,
    };
    let transport = padded_transport(health.flow.watch_calls(stream), padding);
    let flow = Arc::clone(&health.flow);
    let new = client::new::<Req, Resp, _>(config, transport.inspect(move |_| flow.note_message()));
    let since = Instant::now();
    state.send_replace(State::Ready { channel: Arc::new(new.client), health: health.clone() });
    tokio::select! {
        biased;
        ended = new.dispatch => match ended {
            Ok(()) => tracing::debug!(%target, %service, "connection closed"),
            Err(error) => tracing::debug!(%target, %service, %error, "connection broke"),
        },
        () = health.give_up.notified() => {
            // Behind a wrong MTU, each new connection ends so. The first one has warned.
            if !matches!(padding, Padding::Regular(_)) || health.flow.received() > 0 {
                tracing::warn!(%target, %service, timeouts = TIMEOUTS_MAX,
                    "connection closed: consecutive calls timed out");
            }
        }
    }
    let stood = since.elapsed() >= STOOD_MIN;
    let address = target.address;
    state.send_replace(if stood {
        State::Ended
    } else {
        fail(ConnectError::Closed { address, service })
    });
}
