//! Sends data requests to the master of their placement group, with retries.
//!
//! The client's data path and the ministers (to truncate and remove files) use it. It takes the
//! master from the cluster map. It retries with a newer map if the master has changed, and after a
//! pause if a member does not answer, is overloaded, or the connection broke. It does not wait for
//! the answer of a master that has been replaced.
//!
//! # Invariants
//!
//! A repeated change has no second effect ([`ministry_wire::data::ChangeId`]). When the caller has
//! its reply or error, no earlier copy of the request takes effect any more; [`DataStreams`] and
//! the receiver ensure this. So consecutive requests of a caller are executed in their order.
//!
//! # Failure modes
//!
//! A [`DataFailure`]. After [`DataFailure::TimedOut`], a change may or may not have happened.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_types::government::ClusterMap;
use ministry_types::limits::OPERATION_TIMEOUT;
use ministry_types::placement::{PlacementGroup, mix};
use ministry_types::{
    ChunkNumber, Epoch, FsError, GroupRange, InodeId, NodeId, ObjectId, PgId, ShardId, TruncateMark,
};
use ministry_wire::data::{
    DataAction, DataError, DataOutcome, DataRequest, SnapshotAction, checksums,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::capabilities::{Capabilities, CapabilitySource, Unavailable};
use super::change_slots::ChangeSlot;
use super::read_times::{ReadTimes, Reading};
use super::{ANSWER_WITHIN, DataStreamError, DataStreams};
use crate::Suspects;
use crate::trace::{self, Stage};

/// Pauses between attempts in milliseconds, before the jitter. The last one is repeated.
const PAUSES: [u64; 8] = [2, 5, 10, 20, 30, 50, 80, 150];
/// A change is not retried with less time left, because a timeout would close its connection, which
/// other requests share.
const LAST_TRY: Duration = ANSWER_WITHIN.saturating_add(Duration::from_millis(500));
/// How long a replaced master may take to answer a request that it has. Usually it rejects it at
/// once, and the connection stays.
const FORMER_MASTER_TIMEOUT: Duration = Duration::from_millis(100);
/// Time without a reply after which the caller should check that it reaches the master.
const SUSPECT_MASTER_AFTER: Duration = Duration::from_secs(1);
/// Replies to a read that do not match their checksums before it fails. Network errors are rarer.
const DAMAGED_ANSWERS_MAX: u32 = 8;

/// Denials after which a request is sent again with new capabilities. A minister can learn of a changed grant a moment
/// after storage.
const DENIALS_MAX: u32 = 8;

/// The reason why a data request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataFailure {
    /// The file was truncated in the meantime. The caller must refresh its attributes.
    #[error("the file was truncated in the meantime (truncation {current})")]
    StaleTruncate {
        /// The newest truncation that storage knows.
        current: u64,
    },
    /// The inode was deleted.
    #[error("the file was removed")]
    Purged,
    /// The data or its disk is damaged.
    #[error("the data is damaged: {0}")]
    Damaged(String),
    /// The disk of a storage node is full.
    #[error("no space left on a storage node")]
    NoSpace,
    /// The deadline passed.
    #[error("timed out: {0}")]
    TimedOut(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The grant of this client does not allow it.
    #[error("{0}")]
    Denied(String),
}

impl DataFailure {
    /// Adds the known reason to a timeout.
    pub fn because_of(self, reason: Option<String>) -> DataFailure {
        match (self, reason) {
            (DataFailure::TimedOut(_), Some(reason)) => DataFailure::TimedOut(reason),
            (failure, _) => failure,
        }
    }

    /// Returns the error for the program, if the library does not handle the failure.
    pub fn fs_error(&self) -> FsError {
        match self {
            DataFailure::StaleTruncate { .. } => FsError::Overloaded,
            DataFailure::Purged => FsError::Stale,
            DataFailure::Damaged(_) => FsError::Damaged,
            DataFailure::NoSpace => FsError::NoSpace,
            DataFailure::TimedOut(_) => FsError::TimedOut,
            DataFailure::Invalid(_) => FsError::Invalid,
            DataFailure::Denied(_) => FsError::PermissionDenied,
        }
    }
}

impl From<DataFailure> for FsError {
    fn from(failure: DataFailure) -> FsError {
        failure.fs_error()
    }
}

/// A request to the master of a placement group.
#[derive(Debug, Clone)]
pub struct DataQuestion {
    /// The shard of the object. Each attempt looks its group up, which may have split.
    pub shard: ShardId,
    /// The inode.
    pub inode: InodeId,
    /// The truncations that the caller knows and storage has not confirmed.
    pub truncates: Vec<TruncateMark>,
    /// The action.
    pub action: DataAction,
}

impl DataQuestion {
    /// Returns the object that the request is about.
    pub fn object(&self) -> ObjectId {
        ObjectId { inode: self.inode, shard: self.shard }
    }
}

/// The reply of a master.
#[derive(Debug, Clone)]
pub struct DataAnswer {
    /// The result.
    pub outcome: DataOutcome,
    /// The data of a read.
    pub payload: Bytes,
    /// The write verifier of the group when the master answered ([`ClusterMap::verifier`]).
    pub verifier: Epoch,
    /// The objects of the group at that time.
    pub range: GroupRange,
}

/// Routes data requests; see the module documentation. Clones share their state.
#[derive(Debug, Clone)]
pub struct DataRouter {
    streams: Arc<DataStreams>,
    map: watch::Receiver<Arc<ClusterMap>>,
    map_wanted: Arc<Notify>,
    read_times: Arc<ReadTimes>,
    suspects: Arc<Suspects>,
    capabilities: Option<Arc<Capabilities>>,
}

/// The error of an attempt that can be retried.
struct TransientError {
    cause: String,
    /// A newer map may help.
    wants_map: bool,
}

impl TransientError {
    fn later(cause: impl ToString) -> TransientError {
        TransientError { cause: cause.to_string(), wants_map: false }
    }

    fn with_map(cause: impl ToString) -> TransientError {
        TransientError { cause: cause.to_string(), wants_map: true }
    }
}

/// The result of an attempt: a reply, a final error, or an error that can be retried.
type Try = Result<Result<(DataOutcome, Bytes), DataFailure>, TransientError>;

impl DataRouter {
    /// Creates a router that uses `streams` and the newest `map`. It notifies `map_wanted` when the
    /// map seems outdated. The owner of `map` should then fetch a newer one.
    pub fn new(
        streams: Arc<DataStreams>,
        map: watch::Receiver<Arc<ClusterMap>>,
        map_wanted: Arc<Notify>,
    ) -> DataRouter {
        DataRouter {
            streams,
            map,
            map_wanted,
            read_times: Arc::default(),
            suspects: Arc::default(),
            capabilities: None,
        }
    }

    /// Makes the router add masters that do not answer to `suspects`.
    #[must_use]
    pub fn reporting_to(self, suspects: Arc<Suspects>) -> DataRouter {
        DataRouter { suspects, ..self }
    }

    /// Makes the router present capabilities from `source`, if storage demands them.
    #[must_use]
    pub fn with_capabilities(self, source: Arc<dyn CapabilitySource>) -> DataRouter {
        DataRouter { capabilities: Some(Arc::new(Capabilities::new(source))), ..self }
    }

    /// Returns the objects that are in one group with this one.
    pub fn range_of(&self, object: ObjectId) -> GroupRange {
        let map = self.map.borrow();
        map.pools.range(map.pools.group_of(object))
    }

    /// Returns the nodes that have all changes of an object.
    pub fn in_sync_members(&self, object: ObjectId) -> Vec<NodeId> {
        let map = self.map.borrow();
        let group = map.pgs.get(map.pools.group_of(object));
        group.map(|group| group.in_sync.keys().copied().collect()).unwrap_or_default()
    }

    /// Returns a question as it is sent, with its capabilities. Each attempt fills in the group.
    async fn prepare(
        &self,
        question: &DataQuestion,
        deadline: Instant,
    ) -> Result<DataRequest, DataFailure> {
        let mut request = DataRequest {
            truncates: question.truncates.clone(),
            ..DataRequest::new(PgId(0), question.object(), Epoch(0), question.action.clone())
        };
        let Some(capabilities) = self.capabilities.as_ref().filter(|all| all.are_needed()) else {
            return Ok(request);
        };
        // Boxed, because the future of each request contains this one.
        match Box::pin(timeout_at(deadline, capabilities.present(&mut request))).await {
            Ok(Ok(())) => Ok(request),
            Ok(Err(Unavailable::Truncated { current })) => {
                Err(DataFailure::StaleTruncate { current })
            }
            Ok(Err(Unavailable::Refused(FsError::Stale))) => Err(DataFailure::Purged),
            Ok(Err(Unavailable::Refused(error))) => {
                Err(DataFailure::Denied(format!("the minister gives no capability: {error}")))
            }
            Err(_) => Err(DataFailure::TimedOut("no minister has given a capability".to_owned())),
        }
    }

    /// Returns the shard of a chunk. Waits until there are placement groups.
    pub async fn shard_of(
        &self,
        inode: InodeId,
        chunk: ChunkNumber,
        deadline: Instant,
    ) -> Result<ShardId, DataFailure> {
        let mut map = self.map.clone();
        loop {
            if let Some(object) = map.borrow_and_update().object_of(inode, chunk) {
                return Ok(object.shard);
            }
            self.map_wanted.notify_one();
            let changed = timeout_at(deadline, map.changed()).await;
            if !matches!(changed, Ok(Ok(()))) {
                let text = "the cluster has no placement groups yet: too few storage nodes";
                return Err(DataFailure::TimedOut(text.to_owned()));
            }
        }
    }

    /// Returns the objects of a range of chunks.
    pub fn objects_of(&self, inode: InodeId, chunks: Range<ChunkNumber>) -> BTreeSet<ObjectId> {
        self.map.borrow().objects_of(inode, chunks)
    }

    /// Sends a request, with retries until `deadline`. Verifies the payload of a read.
    ///
    /// # Cancel safety
    /// A change may or may not happen, but never after a later request of the same caller.
    pub async fn ask(
        &self,
        question: &DataQuestion,
        payload: &Bytes,
        deadline: Instant,
    ) -> Result<DataAnswer, DataFailure> {
        let answer = self.ask_while(None, question, payload, deadline).await?;
        Ok(answer.expect("an object has a group after each split"))
    }

    /// As [`DataRouter::ask`], for a request about several objects of the group with this range. `None`: the group has
    /// split, and the caller must ask its halves.
    pub async fn ask_group(
        &self,
        range: GroupRange,
        question: &DataQuestion,
        payload: &Bytes,
        deadline: Instant,
    ) -> Result<Option<DataAnswer>, DataFailure> {
        self.ask_while(Some(range), question, payload, deadline).await
    }

    async fn ask_while(
        &self,
        unsplit: Option<GroupRange>,
        question: &DataQuestion,
        payload: &Bytes,
        deadline: Instant,
    ) -> Result<Option<DataAnswer>, DataFailure> {
        let hash = unsplit.map_or_else(|| question.object().split_hash(), |range| range.first);
        let mut map = self.map.clone();
        let mut failures = 0;
        let (mut damaged, mut denials) = (0, 0);
        let last_try = if question.action.is_change() { LAST_TRY } else { Duration::ZERO };
        let slot = question.action.needs_id().then(|| self.streams.changes.take()).flatten();
        let change = slot.as_ref().map(ChangeSlot::id);
        let mut tried = None;
        loop {
            let request = self.prepare(question, deadline).await?;
            let current = Arc::clone(&map.borrow_and_update());
            let pg = current.pools.ranges().group_at(question.shard, hash);
            let range = current.pools.range(pg);
            if unsplit.is_some_and(|unsplit| range.last < unsplit.last) {
                return Ok(None);
            }
            let epoch = current.pgs.get(pg).map(|group| group.epoch);
            if std::mem::replace(&mut tried, epoch) != epoch {
                // A new master is ready within milliseconds.
                failures = 0;
            }
            let passing = match self
                .try_once(&current, DataRequest { pg, change, ..request }, payload, deadline)
                .await
            {
                Ok(Ok((outcome, bytes))) => match verify(question, &outcome, &bytes) {
                    // A master with a newer verifier rejects the epoch of this map.
                    Ok(()) => {
                        let verifier = current.verifier(pg);
                        return Ok(Some(DataAnswer { outcome, payload: bytes, verifier, range }));
                    }
                    Err(reason) => {
                        damaged += 1;
                        if damaged >= DAMAGED_ANSWERS_MAX {
                            return Err(DataFailure::Damaged(reason.to_owned()));
                        }
                        TransientError::later(reason)
                    }
                },
                Ok(Err(DataFailure::Denied(reason))) if denials < DENIALS_MAX => {
                    denials += 1;
                    self.note_denial(question);
                    TransientError::later(reason)
                }
                Ok(Err(failure)) => return Err(failure),
                Err(passing) => passing,
            };
            tracing::debug!(inode = %question.inode, %pg, cause = %passing.cause,
                action = question.action.word(), "retrying");
            let pause_ends =
                Instant::now() + pause(failures, self.streams.incarnation() ^ question.inode.0);
            failures += 1;
            if pause_ends + last_try >= deadline {
                return Err(DataFailure::TimedOut(passing.cause));
            }
            let _waiting = trace::waiting(Stage::Retry);
            if passing.wants_map {
                self.map_wanted.notify_one();
                // If the map's owner has ended, the wait returns at once: sleep to avoid a busy
                // loop.
                let helps = map.wait_for(|new| {
                    new.pgs.get(pg) != current.pgs.get(pg) || new.nodes != current.nodes
                });
                let has_come = matches!(timeout_at(pause_ends, helps).await, Ok(Ok(_)));
                if !has_come {
                    tokio::time::sleep_until(pause_ends).await;
                }
            } else {
                tokio::time::sleep_until(pause_ends).await;
            }
        }
    }

    fn note_denial(&self, question: &DataQuestion) {
        if let Some(capabilities) = &self.capabilities {
            capabilities.denied(question.inode, &question.action);
        }
    }

    /// Sends a read to the in-sync member that is likely to answer first, and to a second one if that is slow (Dean
    /// and Barroso, "The Tail at Scale", 2013). After a failure, continues as [`DataRouter::ask`].
    ///
    /// The reply counts only if nobody has written to the file meanwhile ([`DataAction::ReadReplica`]). Cancel safe.
    pub async fn read_any(
        &self,
        question: &DataQuestion,
        deadline: Instant,
    ) -> Result<Bytes, DataFailure> {
        let request = self.prepare(question, deadline).await?;
        match timeout_at(deadline, self.read_hedged(question, &request)).await {
            Ok(Some(bytes)) => Ok(bytes),
            _ => Ok(self.ask(question, &Bytes::new(), deadline).await?.payload),
        }
    }

    async fn read_hedged(&self, question: &DataQuestion, request: &DataRequest) -> Option<Bytes> {
        let map = Arc::clone(&self.map.borrow());
        let pg = map.pools.group_of(question.object());
        let group = map.pgs.get(pg)?;
        let members = || [group.master].into_iter().chain(group.in_sync.keys().copied());
        let first = self.read_times.begin(members())?;
        let (asked, patience) = (first.node, first.patience);
        let mut first = std::pin::pin!(self.read_member(&map, question, request, first));
        if let Ok(answer) = timeout(patience, &mut first).await {
            return answer;
        }
        let second = self.read_times.begin(members().filter(|node| *node != asked))?;
        metrics::counter!("ministry_client_hedged_reads_total").increment(1);
        tokio::select! {
            biased;
            answer = first => answer,
            answer = self.read_member(&map, question, request, second) => answer,
            () = self.replaced(pg, group) => None,
        }
    }

    async fn read_member(
        &self,
        map: &ClusterMap,
        question: &DataQuestion,
        request: &DataRequest,
        reading: Reading<'_>,
    ) -> Option<Bytes> {
        let DataAction::Read { offset, length } = question.action else { return None };
        let pg = map.pools.group_of(question.object());
        let (node, group) = (reading.node, map.pgs.get(pg)?);
        let action = if node == group.master {
            question.action.clone()
        } else {
            DataAction::ReadReplica { offset, length }
        };
        let request = DataRequest { pg, epoch: group.epoch, action, ..request.clone() };
        let peer = self.streams.peer(node, map.address(node)?);
        let answer = peer.transfer(request, Bytes::new(), LAST_TRY).await;
        let bytes = answer.ok().and_then(|(reply, bytes)| {
            verify(question, &reply.result.ok()?, &bytes).is_ok().then_some(bytes)
        });
        reading.end(bytes.is_none());
        bytes
    }

    /// Waits until the group has had another master for [`FORMER_MASTER_TIMEOUT`].
    async fn replaced(&self, pg: PgId, asked: &PlacementGroup) {
        let mut map = self.map.clone();
        let is_other = |map: &Arc<ClusterMap>| {
            map.pgs.get(pg).is_some_and(|group| group.master_since > asked.epoch)
        };
        if map.wait_for(is_other).await.is_err() {
            // The owner of the map has ended, so no newer one comes.
            return std::future::pending().await;
        }
        tokio::time::sleep(FORMER_MASTER_TIMEOUT).await;
    }

    /// Suspects a master again and again. A request gets no error if its packets are lost.
    async fn suspect_later(&self, master: NodeId) -> ! {
        loop {
            tokio::time::sleep(SUSPECT_MASTER_AFTER).await;
            self.suspects.add(master);
        }
    }

    async fn try_once(
        &self,
        map: &ClusterMap,
        mut request: DataRequest,
        payload: &Bytes,
        deadline: Instant,
    ) -> Try {
        let pg = request.pg;
        let Some(group) = map.pgs.get(pg) else {
            return Err(TransientError::with_map("the placement group is not known"));
        };
        let Some((master, address)) = master_of(map, group) else {
            return Err(TransientError::with_map("the master of the placement group is not known"));
        };
        request.epoch = group.epoch;
        // A call without a limit still makes bounded attempts.
        let left = deadline.saturating_duration_since(Instant::now());
        let patience = left.min(OPERATION_TIMEOUT);
        let asked = self.streams.request(master, address, request, payload.clone(), patience);
        let asked = tokio::select! {
            biased;
            asked = asked => asked,
            () = self.replaced(pg, group) => {
                let text = format!("node {} was replaced as master", master.short());
                return Err(TransientError::later(text));
            }
            never = self.suspect_later(master) => match never {},
        };
        match asked {
            Ok((reply, bytes)) => match reply.result {
                Ok(outcome) => Ok(Ok((outcome, bytes))),
                Err(error) => judge(error).map(Err),
            },
            Err(error @ DataStreamError::TimedOut { .. }) if left == patience => {
                Ok(Err(DataFailure::TimedOut(error.to_string())))
            }
            Err(error) => {
                self.suspects.add(master);
                Err(TransientError::with_map(error))
            }
        }
    }
}

/// Returns the pause after an attempt. It varies by a quarter with the seed, so that clients do not retry in step.
fn pause(earlier_failures: usize, seed: u64) -> Duration {
    let millis = PAUSES[earlier_failures.min(PAUSES.len() - 1)];
    let thousandths = 750 + mix(seed.wrapping_add(earlier_failures as u64)) % 500;
    Duration::from_micros(millis * thousandths)
}

fn master_of(map: &ClusterMap, group: &PlacementGroup) -> Option<(NodeId, std::net::SocketAddr)> {
    Some((group.master, map.address(group.master)?))
}

/// Returns the final failure, or an error that can be retried.
fn judge(error: DataError) -> Result<DataFailure, TransientError> {
    match error {
        DataError::WrongEpoch { .. } | DataError::Restarted => Err(TransientError::with_map(error)),
        DataError::ChecksumMismatch | DataError::Waiting(_) | DataError::Busy => {
            Err(TransientError::later(error))
        }
        DataError::StaleTruncate { current } => Ok(DataFailure::StaleTruncate { current }),
        DataError::Purged => Ok(DataFailure::Purged),
        DataError::Damaged { .. } | DataError::Disk(_) => {
            Ok(DataFailure::Damaged(error.to_string()))
        }
        DataError::NoSpace => Ok(DataFailure::NoSpace),
        DataError::Invalid(text) => Ok(DataFailure::Invalid(text)),
        DataError::Denied(text) => Ok(DataFailure::Denied(text)),
    }
}

/// Checks that the reply matches the request and is complete.
fn verify(
    question: &DataQuestion,
    outcome: &DataOutcome,
    bytes: &Bytes,
) -> Result<(), &'static str> {
    match (&question.action, outcome) {
        (
            DataAction::Read { offset, length }
            | DataAction::Snapshot(SnapshotAction::Read { offset, length, .. }),
            DataOutcome::Data { checksums: sent },
        ) => {
            if bytes.len() != *length as usize || *sent != checksums(*offset, bytes) {
                return Err("the data does not match its checksums: damaged in transit");
            }
            Ok(())
        }
        (DataAction::Seek { offset, .. }, DataOutcome::Searched { at, .. }) if at < offset => {
            Err("the search result lies before the searched range")
        }
        (
            DataAction::Write { .. }
            | DataAction::WriteList { .. }
            | DataAction::Truncate { .. }
            | DataAction::Space { .. }
            | DataAction::Copy { .. },
            DataOutcome::Written { .. },
        )
        | (DataAction::Write { sync: true, .. }, DataOutcome::Synced)
        | (
            DataAction::Sync { .. } | DataAction::Purge | DataAction::PurgeList { .. },
            DataOutcome::Done,
        )
        | (DataAction::Sync { .. }, DataOutcome::Syncing { .. })
        | (
            DataAction::Snapshot(SnapshotAction::Seek { .. } | SnapshotAction::Prune { .. }),
            DataOutcome::Searched { .. },
        )
        | (DataAction::Snapshot(SnapshotAction::Prune { .. }), DataOutcome::Done)
        | (DataAction::Snapshot(SnapshotAction::Measure { .. }), DataOutcome::Measured(_))
        | (DataAction::Seek { .. }, DataOutcome::Searched { .. }) => Ok(()),
        _ => Err("the reply does not match the request"),
    }
}
