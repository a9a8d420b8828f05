//! The client end of data connections.
//!
//! Clients use it to reach the masters of placement groups, masters to reach slaves, and ministers
//! to truncate and purge files. A process has one [`DataStreams`]. It keeps up to [`DATA_LANES`]
//! connections (*lanes*) to each node, with up to [`DATA_REQUESTS_PER_STREAM_MAX`] concurrent
//! requests each, and reconnects when one breaks. One lane is for urgent requests. It is
//! [padded](ministry_wire::padding), so that it does not work where the others cannot.
//!
//! # Invariants
//!
//! Requests for one inode use one lane and are sent in the order of the calls. If the caller of a
//! change stops waiting for the reply, the connection is closed. Later requests on that lane have a
//! larger generation, so the receiver rejects the old change if it arrives late (see
//! [`DataSource`]). A call sends its request at most once. The caller decides whether to retry.
//!
//! # Failure modes
//!
//! A [`DataStreamError`]. The request may have been executed, except after
//! [`DataStreamError::Unreachable`]. The tasks of a connection end with it, and all connections end
//! with the [`DataStreams`].

pub mod capabilities;
mod change_slots;
mod connection;
pub mod frames;
mod read_times;
pub mod router;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_types::limits::{
    CONNECT_TIMEOUT, DATA_REQUESTS_PER_STREAM_MAX, DATA_STREAMS_PER_PEER,
};
use ministry_types::placement::mix;
use ministry_types::{Epoch, InodeId, NodeId, PgId};
use ministry_wire::data::{DATA_LANES, DataAction, DataReply, DataRequest, DataSource};
use ministry_wire::hello::Service;
use ministry_wire::padding::Padding;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::dial::Dialer;
use crate::flow::Flow;
use crate::stream::BoxedStream;
use crate::trace::{self, Stage};
use change_slots::ChangeSlots;
use connection::Connection;

/// A node answers each data request within about this time, if only to report that it still works
/// on it. The caller then asks again. Work that would begin anew sends heartbeats instead.
pub const ANSWER_WITHIN: Duration = Duration::from_millis(1_500);
/// A caller continues the connection attempt of an earlier one up to this age. An older one may have lost its packets.
const ATTEMPT_SHARED_FOR: Duration = Duration::from_millis(750);
/// Pause after the first failed connection attempt. It doubles with each further one.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between connection attempts, and so the longest delay after a node returns.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Opens data connections. In production this is [`Dialer`], with TLS and the handshake.
pub trait DataConnector: Send + Sync + 'static {
    /// Opens a connection to the data service of `node` at `address`. The caller sets the timeout.
    /// The error is a text for people.
    fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
    ) -> BoxFuture<'_, Result<BoxedStream, String>>;
}

impl DataConnector for Dialer {
    fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
    ) -> BoxFuture<'_, Result<BoxedStream, String>> {
        async move {
            match self.negotiate(address, Some(node), Service::Data).await {
                Ok((stream, ..)) => Ok(stream),
                Err(error) => Err(error.to_string()),
            }
        }
        .boxed()
    }
}

/// The reason why a data request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataStreamError {
    /// There is no connection, so the request was not sent. Retry after a pause.
    #[error("node {} is unreachable: {reason}", .node.short())]
    Unreachable {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: String,
    },
    /// The connection broke before the reply. Retry.
    #[error("the connection to node {} broke: {reason}", .node.short())]
    Broken {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: String,
    },
    /// There was no reply within the timeout. Retry.
    #[error("node {} did not answer in time", .node.short())]
    TimedOut {
        /// The node.
        node: NodeId,
    },
}

/// The data connections of one process.
pub struct DataStreams {
    connector: Arc<dyn DataConnector>,
    incarnation: u64,
    /// Shared by all lanes of all peers, so that it never falls back when a peer is removed.
    generations: Arc<AtomicU64>,
    peers: Mutex<BTreeMap<NodeId, Arc<DataPeer>>>,
    changes: Arc<ChangeSlots>,
}

impl DataStreams {
    /// Creates a pool that uses `connector`. `incarnation` is a random number that the process
    /// draws at its start. It distinguishes the process from its predecessor.
    pub fn new(connector: Arc<dyn DataConnector>, incarnation: u64) -> DataStreams {
        DataStreams {
            connector,
            incarnation,
            generations: Arc::new(AtomicU64::new(1)),
            peers: Mutex::new(BTreeMap::new()),
            changes: ChangeSlots::new(incarnation),
        }
    }

    /// Returns the incarnation of this process.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the connections to `node`, and sets its current address.
    pub fn peer(&self, node: NodeId, address: SocketAddr) -> Arc<DataPeer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let connector = Arc::clone(&self.connector);
            let generations = Arc::clone(&self.generations);
            Arc::new(DataPeer::new(node, address, connector, self.incarnation, generations))
        });
        *peer.address.lock() = address;
        Arc::clone(peer)
    }

    /// Sends a request to `node` and waits for the reply; see [`DataPeer::request`].
    pub async fn request(
        &self,
        node: NodeId,
        address: SocketAddr,
        request: DataRequest,
        payload: Bytes,
        patience: Duration,
    ) -> Result<(DataReply, Bytes), DataStreamError> {
        self.peer(node, address).request(request, payload, patience).await
    }

    /// Closes the connections to nodes for which `wanted` returns `false`.
    pub fn retain(&self, mut wanted: impl FnMut(NodeId) -> bool) {
        self.peers.lock().retain(|node, _| wanted(*node));
    }
}

impl std::fmt::Debug for DataStreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataStreams")
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

/// Returns the lane for file data of an inode. It is the same at every sender.
pub fn lane_of(inode: InodeId) -> usize {
    (mix(inode.0) % DATA_STREAMS_PER_PEER as u64) as usize
}

/// Number of the lane for urgent requests.
const URGENT_LANE: usize = DATA_STREAMS_PER_PEER;

fn lane_for(request: &DataRequest) -> usize {
    if request.action.is_urgent() { URGENT_LANE } else { lane_of(request.inode) }
}

/// Data connections to one node.
pub struct DataPeer {
    node: NodeId,
    address: Mutex<SocketAddr>,
    connector: Arc<dyn DataConnector>,
    incarnation: u64,
    generations: Arc<AtomicU64>,
    lanes: [Lane; DATA_LANES],
}

impl std::fmt::Debug for DataPeer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataPeer").field("node", &self.node).finish_non_exhaustive()
    }
}

/// One connection, with a limit for its concurrent requests.
struct Lane {
    slots: Semaphore,
    /// An asynchronous lock: callers wait while one of them opens the connection.
    state: tokio::sync::Mutex<LaneState>,
    flow: Arc<Flow>,
}

#[derive(Default)]
struct LaneState {
    connection: Option<Arc<Connection>>,
    attempt: Option<Attempt>,
    failure: Option<Failure>,
}

/// A connection attempt. It outlives its caller, whose timeout may be shorter than the round trips of a handshake.
struct Attempt {
    began: Instant,
    task: AbortOnDropHandle<Result<BoxedStream, String>>,
}

/// The last failed connection attempt.
struct Failure {
    reason: String,
    retry_at: Instant,
    backoff: Duration,
}

impl DataPeer {
    fn new(
        node: NodeId,
        address: SocketAddr,
        connector: Arc<dyn DataConnector>,
        incarnation: u64,
        generations: Arc<AtomicU64>,
    ) -> DataPeer {
        let lane = |_| Lane {
            slots: Semaphore::new(DATA_REQUESTS_PER_STREAM_MAX),
            state: tokio::sync::Mutex::default(),
            flow: Arc::default(),
        };
        DataPeer {
            node,
            address: Mutex::new(address),
            connector,
            incarnation,
            generations,
            lanes: std::array::from_fn(lane),
        }
    }

    /// Sends a request and waits for the reply, at most for `patience`. Sets `id` and `source` of
    /// the request. If a change times out or the future is dropped before the reply, its connection
    /// is closed. The other requests on it then fail with [`DataStreamError::Broken`].
    pub async fn request(
        &self,
        request: DataRequest,
        payload: Bytes,
        patience: Duration,
    ) -> Result<(DataReply, Bytes), DataStreamError> {
        let asked = self.exchange(lane_for(&request), request, payload);
        match timeout(patience, asked).await {
            Ok(answer) => answer,
            Err(_) => Err(DataStreamError::TimedOut { node: self.node }),
        }
    }

    /// As [`DataPeer::request`], but the patience begins anew with each [progress](crate::flow) of the lane. Not for a request
    /// that must end with a lease.
    pub async fn transfer(
        &self,
        request: DataRequest,
        payload: Bytes,
        patience: Duration,
    ) -> Result<(DataReply, Bytes), DataStreamError> {
        let number = lane_for(&request);
        let asked = pin!(self.exchange(number, request, payload));
        let answer = self.lanes[number].flow.wait(Instant::now() + patience, patience, asked).await;
        answer.unwrap_or(Err(DataStreamError::TimedOut { node: self.node }))
    }

    /// Waits until the node has received the earlier requests for this inode, whatever its disk does. Only for nodes. The
    /// caller sets the timeout.
    pub async fn arrival(&self, inode: InodeId) -> Result<(), DataStreamError> {
        // The node reads a lane in order, and answers this at once.
        let request = DataRequest::of_group(PgId::default(), Epoch::default(), DataAction::Lend);
        self.exchange(lane_of(inode), request, Bytes::new()).await.map(drop)
    }

    /// Returns the bytes that the lanes for file data have received so far, and whether a request waits there.
    pub fn heard(&self) -> (u64, bool) {
        let lanes = || self.lanes[..URGENT_LANE].iter();
        let waits = |lane: &Lane| lane.slots.available_permits() < DATA_REQUESTS_PER_STREAM_MAX;
        (lanes().map(|lane| lane.flow.received()).sum(), lanes().any(waits))
    }

    async fn exchange(
        &self,
        number: usize,
        mut request: DataRequest,
        payload: Bytes,
    ) -> Result<(DataReply, Bytes), DataStreamError> {
        let _waiting = trace::waiting(Stage::Storage);
        let origin = trace::current();
        (request.trace, request.user) = (request.trace.or(origin.id), origin.user);
        let lane = &self.lanes[number];
        let _slot = lane.slots.acquire().await.expect("the slots are never closed");
        let connection = self.connection(number).await?;
        request.source = DataSource {
            incarnation: self.incarnation,
            lane: number as u32,
            generation: connection.generation(),
        };
        connection.exchange(request, payload).await
    }

    /// Returns the lane's connection. Opens a new one if there is none.
    ///
    /// # Cancel safety
    /// Safe; the connection attempt continues for the next caller.
    async fn connection(&self, number: usize) -> Result<Arc<Connection>, DataStreamError> {
        let lane = &self.lanes[number];
        let mut state = lane.state.lock().await;
        if let Some(connection) = state.connection.as_ref().filter(|live| live.is_open()) {
            return Ok(Arc::clone(connection));
        }
        state.connection = None;
        let now = Instant::now();
        if let Some(failure) = state.failure.as_ref().filter(|failure| now < failure.retry_at) {
            return Err(self.unreachable(failure.reason.clone()));
        }
        let address = *self.address.lock();
        match self.open(&mut state.attempt, address).await {
            Ok(stream) => {
                let generation = self.generations.fetch_add(1, Ordering::Relaxed);
                let padding =
                    if number == URGENT_LANE { Padding::regular() } else { Padding::Idle };
                let connection =
                    Connection::new(self.node, generation, stream, &lane.flow, padding);
                let connection = Arc::new(connection);
                state.failure = None;
                state.connection = Some(Arc::clone(&connection));
                Ok(connection)
            }
            Err(reason) => {
                let last = state.failure.as_ref().map(|failure| failure.backoff);
                let backoff = last.map_or(BACKOFF_FIRST, |last| (last * 2).min(BACKOFF_MAX));
                if last.is_none() {
                    tracing::info!(node = %self.node.short(), %address, %reason,
                        "cannot open a data connection; retrying");
                }
                let retry_at = Instant::now() + backoff;
                state.failure = Some(Failure { reason: reason.clone(), retry_at, backoff });
                Err(self.unreachable(reason))
            }
        }
    }

    /// Completes the attempt of an earlier caller, or makes a new one.
    async fn open(
        &self,
        attempt: &mut Option<Attempt>,
        address: SocketAddr,
    ) -> Result<BoxedStream, String> {
        if let Some(ended) = attempt.take_if(|attempt| attempt.task.is_finished())
            && let Ok(Ok(stream)) = ended.task.await
        {
            return Ok(stream);
        }
        attempt.take_if(|attempt| attempt.began.elapsed() >= ATTEMPT_SHARED_FOR);
        let running = attempt.get_or_insert_with(|| {
            let (connector, node) = (Arc::clone(&self.connector), self.node);
            let task = tokio::spawn(async move {
                let opened = timeout(CONNECT_TIMEOUT, connector.connect(node, address)).await;
                opened.unwrap_or_else(|_| Err("the connection attempt timed out".to_owned()))
            });
            Attempt { began: Instant::now(), task: AbortOnDropHandle::new(task) }
        });
        let opened = (&mut running.task).await;
        *attempt = None;
        opened.unwrap_or_else(|error| Err(error.to_string()))
    }

    fn unreachable(&self, reason: String) -> DataStreamError {
        DataStreamError::Unreachable { node: self.node, reason }
    }
}

#[cfg(test)]
mod tests;
