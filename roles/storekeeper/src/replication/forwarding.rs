//! Forwards requests from the master to the other members.
//!
//! `serve::job` calls [`forward`] for all members that need a change at the same time. It repeats
//! the request until the member replies, across broken connections. It ends earlier only if the
//! member leaves the in-sync set, this node is no longer master, or the storekeeper stops.
//! Duplicates are harmless: no later request for the same bytes begins before this one is complete.
//!
//! # Invariants
//!
//! The data in flight to one member is bounded ([`BACKLOG_BYTES_MAX`]) from the first attempt on.
//! So a member that is slow or down does not take the memory that other placement groups need.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ministry_transport::data_stream::DataStreamError;
use ministry_types::{Epoch, NodeId};
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{
    DataAction, DataError, DataOutcome, DataRequest, Extent, Forwarded, SnapshotAction, checksums,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::Replication;
use super::groups::Need;

/// Memory of a request in addition to its payload.
pub const REQUEST_BYTES: usize = 4096;
/// Maximum bytes of changes in flight to one member. Beyond that, new changes wait.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// Pauses between two attempts. The last one repeats.
const BACKOFFS: [Duration; 4] = [
    Duration::from_millis(5),
    Duration::from_millis(20),
    Duration::from_millis(60),
    Duration::from_millis(150),
];
/// An attempt may take this much longer than a disk call, because a member applies each repetition
/// again. An unresponsive connection is detected much earlier.
const TRY_MARGIN: Duration = Duration::from_secs(10);

/// The changes in flight to each member.
#[derive(Debug, Default)]
pub struct Backlogs {
    members: Mutex<BTreeMap<NodeId, Arc<Backlog>>>,
}

#[derive(Debug)]
struct Backlog {
    room: Arc<Semaphore>,
    /// Number of changes whose last attempt got no reply.
    unanswered: AtomicUsize,
    /// The member has had no space for the last write.
    is_full: AtomicBool,
}

/// A change's share of a member's backlog, held until the member has the change.
#[derive(Debug)]
pub struct Share {
    node: NodeId,
    backlog: Arc<Backlog>,
    is_unanswered: AtomicBool,
    _room: OwnedSemaphorePermit,
}

impl Backlogs {
    /// Reserves shares for a change at these members. Waits while a member's backlog is full and
    /// the member answers. Holds no other share while it waits.
    pub async fn reserve(
        &self,
        members: &[NodeId],
        payload: usize,
        until: Instant,
    ) -> Result<Vec<Share>, DataError> {
        let bytes = (payload + REQUEST_BYTES) as u32;
        let mut waited_for = None;
        loop {
            let mut shares = Vec::with_capacity(members.len());
            let mut full = None;
            for node in members {
                let backlog = self.of(*node);
                let waited_for = waited_for.take_if(|share: &mut Share| share.node == *node);
                match waited_for.or_else(|| backlog.try_share(*node, bytes)) {
                    Some(share) => shares.push(share),
                    None => {
                        full = Some((*node, backlog));
                        break;
                    }
                }
            }
            let Some((node, backlog)) = full else { return Ok(shares) };
            drop((shares, waited_for.take()));
            let text = format!("node {} has too many changes in flight", node.short());
            if backlog.unanswered.load(Ordering::Relaxed) > 0 {
                return Err(DataError::Waiting(text));
            }
            let room = Arc::clone(&backlog.room).acquire_many_owned(bytes);
            let Ok(room) = timeout_at(until, room).await else {
                return Err(DataError::Waiting(text));
            };
            waited_for = Some(Share::new(node, backlog, room.expect("the backlogs stay open")));
        }
    }

    /// Returns the bytes of the changes in flight to a member.
    pub fn bytes(&self, node: NodeId) -> usize {
        BACKLOG_BYTES_MAX - self.of(node).room.available_permits()
    }

    /// Returns the members that have not answered all changes.
    pub(super) fn awaited(&self) -> Vec<NodeId> {
        let members = self.members.lock();
        let is_awaited = |(_, backlog): &(&NodeId, &Arc<Backlog>)| {
            backlog.room.available_permits() < BACKLOG_BYTES_MAX
        };
        members.iter().filter(is_awaited).map(|(node, _)| *node).collect()
    }

    fn of(&self, node: NodeId) -> Arc<Backlog> {
        let mut members = self.members.lock();
        let backlog = members.entry(node).or_insert_with(|| {
            let room = Arc::new(Semaphore::new(BACKLOG_BYTES_MAX));
            let (unanswered, is_full) = Default::default();
            Arc::new(Backlog { room, unanswered, is_full })
        });
        Arc::clone(backlog)
    }
}

impl Backlog {
    fn try_share(self: &Arc<Self>, node: NodeId, bytes: u32) -> Option<Share> {
        let room = Arc::clone(&self.room).try_acquire_many_owned(bytes).ok()?;
        Some(Share::new(node, Arc::clone(self), room))
    }
}

impl Share {
    fn new(node: NodeId, backlog: Arc<Backlog>, room: OwnedSemaphorePermit) -> Share {
        Share { node, backlog, is_unanswered: AtomicBool::new(false), _room: room }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns whether the member has had no space for the last write.
    pub fn is_full(&self) -> bool {
        self.backlog.is_full.load(Ordering::Relaxed)
    }

    /// Records whether the last attempt got a reply.
    fn answered(&self, is_answered: bool) {
        let was_answered = !self.is_unanswered.swap(!is_answered, Ordering::Relaxed);
        let unanswered = &self.backlog.unanswered;
        match (was_answered, is_answered) {
            (true, false) => _ = unanswered.fetch_add(1, Ordering::Relaxed),
            (false, true) => _ = unanswered.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.answered(true);
    }
}

/// Members that have not completed a request, reported to the caller as the reason for a wait.
#[derive(Debug, Default)]
pub struct Missing {
    nodes: Mutex<BTreeMap<NodeId, State>>,
}

/// State of a member that has not completed the request.
#[derive(Debug)]
enum State {
    /// The request was sent.
    Asked,
    /// The member is syncing, and its disk makes progress.
    Syncing,
    /// Its last reply, or why there was none.
    Stalled(String),
}

impl Missing {
    /// Sets the members that have to complete the request.
    pub fn expect(&self, nodes: impl Iterator<Item = NodeId>) {
        *self.nodes.lock() = nodes.map(|node| (node, State::Asked)).collect();
    }

    fn note(&self, node: NodeId, state: State) {
        self.nodes.lock().insert(node, state);
    }

    fn done(&self, node: NodeId) {
        self.nodes.lock().remove(&node);
    }

    /// Returns which members make no progress, and why if known. `None`: all do.
    pub fn stalled(&self) -> Option<String> {
        let nodes = self.nodes.lock();
        let word = |(node, state): (&NodeId, &State)| match state {
            State::Asked => Some(format!("node {} has not answered yet", node.short())),
            State::Syncing => None,
            State::Stalled(reason) => Some(reason.clone()),
        };
        let words: Vec<String> = nodes.iter().filter_map(word).collect();
        (!words.is_empty()).then(|| words.join("; "))
    }
}

/// A request of this master to another member.
pub struct Delivery<'a> {
    pub replication: &'a Replication,
    pub node: NodeId,
    /// Epoch since which this node is master.
    pub since: Epoch,
    /// Number of the change ([`super::unfinished`]); 0 for others.
    pub number: u64,
}

/// Result of one attempt.
pub enum Attempt {
    /// The member is syncing. The reason if its disk makes no progress.
    Syncing(Option<String>),
    /// The member replied, and the request is repeated.
    Rejected(String),
    /// There was no reply.
    Unanswered(String),
}

/// Sends a request to a member until it replies. `None`: the member is no longer needed.
/// `note` is called with each attempt that does not end the request.
pub async fn deliver(
    delivery: &Delivery<'_>,
    mut request: DataRequest,
    payload: &Bytes,
    mut note: impl FnMut(Attempt),
) -> Result<Option<(DataOutcome, Bytes)>, DataError> {
    let Delivery { replication, node, since, number } = *delivery;
    let pg = request.pg;
    let mut backoffs = BACKOFFS.iter();
    let mut pause = BACKOFFS[0];
    loop {
        // Read before the epoch: when all members are in sync under it, they have these changes.
        let complete_below = replication.changes.complete_below(pg);
        let need = replication.groups.need(pg, since, node);
        let (epoch, to, is_joining) = match need {
            Need::Yes { epoch, to, is_joining } => (epoch, to, is_joining),
            Need::No => return Ok(None),
            Need::Replaced(current) => return Err(DataError::WrongEpoch { current }),
        };
        request.epoch = epoch;
        request.forwarded = Some(Forwarded { to, number, complete_below });
        let sent = send(replication, node, request.clone(), payload.clone());
        let answer = tokio::select! {
            biased;
            answer = sent => answer,
            () = replication.groups.need_changed(pg, since, node, need) => continue,
        };
        let attempt = match answer {
            Ok((Ok(DataOutcome::Syncing { ticket, stalled }), _)) => {
                if let DataAction::Sync { ticket: next } | DataAction::Flush { ticket: next } =
                    &mut request.action
                {
                    *next = Some(ticket);
                }
                note(Attempt::Syncing(stalled));
                // No pause: the member has waited before its reply.
                continue;
            }
            Ok((Ok(outcome), bytes)) => return Ok(Some((outcome, bytes))),
            // The master removes the file everywhere.
            Ok((Err(DataError::Purged), _))
                if matches!(request.action, DataAction::Compare { .. }) =>
            {
                return Err(DataError::Purged);
            }
            // The member has newer truncations, or the file was removed. The caller has the object
            // compared again.
            Ok((Err(DataError::StaleTruncate { .. } | DataError::Purged), _)) if is_joining => {
                return Ok(None);
            }
            // The same if its copy is damaged. Else a file that is written all the time would keep it out.
            Ok((Err(DataError::Damaged { .. }), _))
                if is_joining
                    && (request.action.needs_id()
                        || matches!(
                            request.action,
                            DataAction::Truncate { .. }
                                | DataAction::Snapshot(_)
                                | DataAction::Cold(_)
                        )) =>
            {
                return Ok(None);
            }
            // That is an answer: the member can return without a copy of this block.
            Ok((Err(error @ DataError::Damaged { .. }), _))
                if matches!(request.action, DataAction::Fetch { .. }) =>
            {
                return Err(error);
            }
            Ok((Err(error), _)) if !is_joining && !is_passing(&error) => return Err(error),
            Ok((Err(DataError::ChecksumMismatch), _)) if !is_intact(&request, payload) => {
                return Err(DataError::ChecksumMismatch);
            }
            Ok((Err(error), _)) => {
                if is_joining && (!is_passing(&error) || error == DataError::Restarted) {
                    if error == DataError::NoSpace && replication.groups.is_joining(pg, node) {
                        tracing::warn!(%pg, node = node.short(), reason = %error, "a member cannot return");
                    }
                    replication.groups.fail_joining(pg, node, &error.to_string());
                }
                Attempt::Rejected(format!("node {}: {error}", node.short()))
            }
            Err(error) => Attempt::Unanswered(error.to_string()),
        };
        note(attempt);
        pause = backoffs.next().copied().unwrap_or(pause);
        // A change of the group ends the wait, because it may be the only thing that is missing.
        let changed = replication.groups.need_changed(pg, since, node, need);
        let _pause_or_change = timeout(pause, changed).await;
    }
}

async fn send(
    replication: &Replication,
    node: NodeId,
    request: DataRequest,
    payload: Bytes,
) -> Result<(Result<DataOutcome, DataError>, Bytes), DataStreamError> {
    let Some(address) = replication.view.map().address(node) else {
        return Err(DataStreamError::Unreachable { node, reason: "it is unknown".to_owned() });
    };
    let patience = replication.local.health.call_limit() + TRY_MARGIN;
    let peer = replication.streams.peer(node, address);
    peer.transfer(request, payload, patience).await.map(|(reply, bytes)| (reply.result, bytes))
}

/// Sends a change or a sync to a member until it replies. `None`: the member does not have it,
/// and is no longer needed.
pub async fn forward(
    delivery: &Delivery<'_>,
    share: &Share,
    request: &DataRequest,
    payload: &Bytes,
    missing: &Missing,
) -> Result<Option<DataOutcome>, DataError> {
    let node = delivery.node;
    let mut request = request.clone();
    if let DataAction::Sync { ticket } = &mut request.action {
        // The ticket in the request is the master's, not the member's.
        *ticket = None;
    }
    let note = |attempt| {
        share.answered(!matches!(attempt, Attempt::Unanswered(_)));
        missing.note(
            node,
            match attempt {
                Attempt::Syncing(stalled) => stalled.map_or(State::Syncing, State::Stalled),
                Attempt::Rejected(reason) | Attempt::Unanswered(reason) => State::Stalled(reason),
            },
        );
    };
    let delivered = deliver(delivery, request, payload, note).await;
    if !payload.is_empty() && matches!(delivered, Ok(Some(_)) | Err(DataError::NoSpace)) {
        share.backlog.is_full.store(delivered.is_err(), Ordering::Relaxed);
    }
    let delivered = delivered?;
    share.answered(true);
    missing.done(node);
    Ok(delivered.map(|(outcome, _)| outcome))
}

/// Returns whether the payload matches the checksums in the request.
fn is_intact(request: &DataRequest, payload: &Bytes) -> bool {
    match &request.action {
        DataAction::Write { offset, checksums: sums, .. }
        | DataAction::Restore { offset, checksums: sums, .. } => {
            *sums == checksums(*offset, payload)
        }
        DataAction::WriteList { extents, .. }
        | DataAction::Cold(ColdAction::Fill(extents))
        | DataAction::Snapshot(
            SnapshotAction::Save(extents) | SnapshotAction::SaveToFree(extents),
        ) => Extent::are_intact(extents, payload),
        _ => true,
    }
}

/// Returns whether a member's error is temporary, so that the request is repeated.
fn is_passing(error: &DataError) -> bool {
    match error {
        DataError::Busy | DataError::Waiting(_) => true,
        // Damaged on the way: the checksum was correct at the master.
        DataError::ChecksumMismatch => true,
        // One of the two has an older map. The next one decides.
        DataError::WrongEpoch { .. } | DataError::Restarted => true,
        DataError::StaleTruncate { .. }
        | DataError::Purged
        | DataError::Damaged { .. }
        | DataError::NoSpace
        | DataError::Disk(_)
        | DataError::Denied(_)
        | DataError::Invalid(_) => false,
    }
}
