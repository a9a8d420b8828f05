//! Carries out one request, from its place in the queue to its reply.
//!
//! A master sends changes and syncs to the other members, too; a member carries out what it gets.
//! [`super::connection`] creates a [`Job`] for each request that [`super::validation`] accepted.
//!
//! # Invariants
//!
//! A change that has begun keeps its place in the queue until all members have it, even if a reply
//! was sent before. A read ends with its reply.

use std::sync::Arc;

use bytes::Bytes;
use metrics::Label;
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_transport::trace;
use ministry_types::shadows::Shadow;
use ministry_types::{Epoch, NodeId};
use ministry_wire::data::cold::ColdAction;
use ministry_wire::data::{
    Alignment, DataAction, DataError, DataOutcome, DataReply, DataRequest, Mend, SnapshotAction,
};
use ministry_wire::hello::PeerIdentity;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::answer::{Answer, GaugeGuard};
use super::changes::{change_all, change_here};
use super::cold::gate::Passage;
use super::cold::reading;
use super::senders::Caller;
use super::shadows::{Blocks, Saver};
use super::validation::{Role, check_role};
use super::{Serving, copy, replica_reads};
use crate::disk::task_calls;
use crate::recovery::{catch_up, copies, on_demand, presence, records, review, takeover};
use crate::replication::forwarding::{Missing, Share};
use crate::replication::loans::confirm;
use crate::replication::range_locks::{Place, claim};
use crate::replication::syncs::{flush, sync};
use crate::replication::unfinished::record_of;
use crate::replication::{Replication, effects};

/// A request in progress.
pub(super) struct Job {
    pub(super) request: DataRequest,
    pub(super) payload: Bytes,
    pub(super) caller: Arc<Caller>,
    pub(super) place: Option<Place>,
    pub(super) answer: Answer,
    /// The memory of its payload, released when the job ends.
    pub(super) _room: OwnedSemaphorePermit,
}

/// What a request needs to begin.
struct Turn {
    role: Role,
    /// For a change at the master, its share of each member's backlog.
    shares: Vec<Share>,
    passage: Passage,
}

/// Result of a request: the outcome and the payload of the reply.
type Done = Result<(DataOutcome, Bytes), DataError>;

impl Job {
    /// Starts a task that carries the request out and sends the reply.
    pub(super) fn start(self, serving: &Arc<Serving>) {
        let Some(id) = self.request.trace else {
            return serving.tasks.spawn(task_calls::track(self.run(Arc::clone(serving))));
        };
        let DataRequest { action, inode, pg, .. } = &self.request;
        let request = format!("{} inode {inode} group {pg}", action.word());
        let mut work = Box::pin(task_calls::track(self.run(Arc::clone(serving))));
        serving.tasks.spawn(async move { trace::logged(id, request, work.as_mut()).await });
    }

    async fn run(mut self, serving: Arc<Serving>) {
        let begun = Instant::now();
        let mut until = begun + ANSWER_WITHIN;
        let turn = async {
            let copied = self.fetch(&serving, &mut until).await?;
            Ok((copied, self.turn(&serving, until).await?))
        };
        let (_copied, turn) = match turn.await {
            Ok((copied, Some(turn))) => (copied, turn),
            // The sender has a newer connection and may have repeated the request: no effect, no
            // reply.
            Ok((_, None)) => return,
            Err(error) => return self.finish(begun, Err(error)),
        };
        let missing = Missing::default();
        let done = {
            let peer = self.caller.peer();
            let work = Work { request: &self.request, payload: &self.payload, peer };
            let work = carry_out(&serving, work, &turn, &missing, until);
            let mut work = std::pin::pin!(work);
            let mut done = timeout_at(until, &mut work).await;
            // A repetition would be as slow, so it would never end.
            let is_slow_copy = until > begun + ANSWER_WITHIN;
            if done.is_err() && (is_slow_copy || outwaits_a_slow_disk(&self.request)) {
                let limit = until + serving.replication.local.health.call_limit();
                done = timeout_at(limit, self.answer.keep_alive(&mut work)).await;
            }
            match done {
                Ok(done) => done,
                Err(_) => {
                    let disk = || "the master's own disk".to_owned();
                    let waiting = DataError::Waiting(missing.stalled().unwrap_or_else(disk));
                    self.answer.refuse(&self.request, waiting);
                    if !self.request.action.is_change() {
                        // The sender repeats it, so continuing would only add load.
                        return;
                    }
                    let _counted = GaugeGuard::new("ministry_storekeeper_waiting");
                    // A change must be completed once it has begun, or the members would diverge.
                    work.await
                }
            }
        };
        self.finish(begun, done);
    }

    /// If the request is a copy, fetches its bytes, turns it into a write and queues it. Returns
    /// the memory of the bytes. Until then, the request has no effect and blocks no other request.
    async fn fetch(
        &mut self,
        serving: &Serving,
        until: &mut Instant,
    ) -> Result<Option<OwnedSemaphorePermit>, DataError> {
        let Some(fetched) = copy::fetch(serving, &self.request, &self.answer, *until).await? else {
            return Ok(None);
        };
        *until = fetched.until;
        self.request.action = fetched.action;
        self.payload = fetched.payload;
        let key = self.request.object();
        let claim = claim(&self.request, self.payload.len());
        self.place = claim.map(|claim| serving.replication.ranges.enter(key, claim)).transpose()?;
        Ok(Some(fetched.room))
    }

    /// Waits for the request's turn and for memory. `None`: the connection was replaced.
    async fn turn(&mut self, serving: &Serving, until: Instant) -> Result<Option<Turn>, DataError> {
        let replication = &serving.replication;
        if let Some(place) = &mut self.place
            && timeout_at(until, place.granted()).await.is_err()
        {
            let text = "an earlier request for the same bytes is not complete yet";
            return Err(DataError::Waiting(text.to_owned()));
        }
        let me = (replication.view.me, replication.view.incarnation);
        let role = || check_role(&replication.view.map(), me, self.caller.peer(), &self.request);
        let (mut passage, mut admitted) = (Passage::default(), None);
        if serving.cold.concerns(&self.request)
            && let Role::Master(since) = *admitted.insert(role()?)
        {
            let request = (&self.request, self.payload.len());
            passage = Box::pin(serving.cold.admit(request, since, &mut self.place, until)).await?;
        }
        if let DataAction::Read { length, .. }
        | DataAction::ReadReplica { length, .. }
        | DataAction::Snapshot(SnapshotAction::Read { length, .. }) = self.request.action
        {
            self.answer.reserve(&serving.memory, length, until).await?;
        }
        let mut shares = Vec::new();
        if self.request.action.is_change() && matches!(role()?, Role::Master(_)) {
            let members = replication.groups.members_for_change(self.request.pg)?;
            // A member that joins while this waits is compared after this request has ended.
            shares = replication.backlogs.reserve(&members, self.payload.len(), until).await?;
        }
        // Last, because both may have changed during the waits.
        if !self.caller.admit(self.request.source, self.request.forwarded.is_some()) {
            return Ok(None);
        }
        let role = role()?;
        if admitted.is_some_and(|earlier| earlier != role) {
            return Err(DataError::Waiting("the placement group has changed".to_owned()));
        }
        Ok(Some(Turn { role, shares, passage }))
    }

    /// Sends the reply, unless one was sent before.
    fn finish(&mut self, begun: Instant, done: Done) {
        self.observe(begun, &done);
        match done {
            Ok((outcome, bytes)) => {
                self.answer.send(DataReply { id: self.request.id, result: Ok(outcome) }, bytes)
            }
            Err(error) => self.answer.refuse(&self.request, error),
        }
    }

    fn count_bytes(&self, direction: &'static str, bytes: usize) {
        metrics::counter!("ministry_storekeeper_bytes_total", "direction" => direction)
            .increment(bytes as u64);
        if self.caller.peer().node().is_none() {
            let labels =
                [Label::new("pg", self.request.pg.to_string()), Label::new("direction", direction)];
            metrics::counter!("ministry_storekeeper_pg_requests_total", labels.iter()).increment(1);
            metrics::counter!("ministry_storekeeper_pg_bytes_total", labels.iter())
                .increment(bytes as u64);
        }
    }

    fn observe(&self, begun: Instant, done: &Done) {
        let action = self.request.action.word();
        let DataRequest { user, inode, .. } = self.request;
        metrics::histogram!("ministry_storekeeper_request_seconds", "action" => action)
            .record(begun.elapsed().as_secs_f64());
        match done {
            Ok((DataOutcome::Written { .. } | DataOutcome::Synced, _)) => {
                self.count_bytes("in", self.payload.len());
                self.caller
                    .activity
                    .count(user, inode, |load| load.written_bytes += self.payload.len() as u64);
            }
            Ok((_, bytes)) if !bytes.is_empty() => {
                self.count_bytes("out", bytes.len());
                self.caller
                    .activity
                    .count(user, inode, |load| load.read_bytes += bytes.len() as u64);
            }
            Ok(_) => {}
            // A joining member answers so for an object that it has yet to get. The store logs real damage itself.
            Err(DataError::Damaged { block: 0 }) if self.request.forwarded.is_some() => {
                tracing::debug!(%inode, action, "the object is not usable here");
            }
            Err(error @ (DataError::Damaged { .. } | DataError::Disk(_))) => {
                tracing::error!(%inode, action, %error, "data request failed");
            }
            Err(error) => {
                tracing::debug!(%inode, action, %error, "request not done");
            }
        }
    }
}

/// Returns whether the sender has no other node to ask, and a repetition would begin anew.
fn outwaits_a_slow_disk(request: &DataRequest) -> bool {
    use DataAction::{Examine, Fetch, Read, Seek, Snapshot};
    if request.action.is_change() {
        // Only a master recognizes a change that it has applied before.
        return request.forwarded.is_some();
    }
    let is_read = matches!(request.action, Read { .. } | Seek { .. } | Fetch { .. } | Examine)
        || matches!(&request.action, Snapshot(action) if action.is_read());
    // The disk's permits bound the number of these.
    is_read && task_calls::is_running()
}

/// A request without what is needed to reply to it.
#[derive(Clone, Copy)]
struct Work<'a> {
    request: &'a DataRequest,
    payload: &'a Bytes,
    peer: &'a PeerIdentity,
}

/// Carries the request out, here and at the other members. Does not end before `until` if the
/// members need longer.
async fn carry_out(
    serving: &Serving,
    work: Work<'_>,
    turn: &Turn,
    missing: &Missing,
    until: Instant,
) -> Done {
    let Serving { replication, recovery, .. } = serving;
    let Work { request, payload, peer } = work;
    let no_payload = |outcome| (outcome, Bytes::new());
    let hot_until = |offset| turn.passage.hot_until(offset);
    let saver = |since| Saver {
        blocks: Blocks { recovery, since, request },
        saved: &serving.saved,
        shares: &turn.shares,
        missing,
        until,
        hot_until: &hot_until,
    };
    let done = match (&request.action, turn.role) {
        (DataAction::Sync { ticket }, role) => {
            let since = match role {
                Role::Master(since) => Some(since),
                Role::Member => None,
            };
            return sync(replication, request, since, *ticket, until).await.map(no_payload);
        }
        (DataAction::Lend, _) => {
            // Recorded first: a map that is adopted after this shows in the reply.
            peer.node().into_iter().try_for_each(|node| replication.loans.give(node))?;
            let (map, incarnation) = (replication.view.map().version, replication.view.incarnation);
            let is_stalled = replication.local.health.stalled().is_some();
            return Ok(no_payload(DataOutcome::Lent { map, incarnation, is_stalled }));
        }
        (DataAction::Settle, _) => return takeover::answer(replication, request.pg, until).await,
        (DataAction::List { inodes }, _) => {
            return catch_up::answer_list(replication, request.pg, inodes).await;
        }
        (DataAction::Compare { offset, blocks, align }, _) => {
            if *blocks == 0 || may_truncate(replication, request, *align).await {
                record(replication, work);
            }
            return copies::answer_compare(replication, request, *offset, *blocks, *align).await;
        }
        (DataAction::Review, _) => return review::answer(replication, request.pg).await,
        (DataAction::Remember, _) => {
            return effects::answer(replication, request.pg, payload).map(no_payload);
        }
        (DataAction::Fetch { offset, length }, _) => {
            return replication.local.fetch(request, *offset, *length).await;
        }
        (DataAction::Flush { ticket }, _) => {
            return flush(replication, *ticket, until).await.map(no_payload);
        }
        (DataAction::ReadReplica { offset, length }, _) => {
            return replica_reads::read(replication, request, *offset, *length).await;
        }
        (DataAction::Vouch { .. }, _) => no_payload(replica_reads::vouch(recovery, peer, request)?),
        (DataAction::Examine, _) => {
            let found = replication.local.examine(request.object()).await?;
            return Ok(no_payload(DataOutcome::Examined(found)));
        }
        (DataAction::Snapshot(SnapshotAction::Fingerprint(shadow)), _) => {
            return replication.local.fingerprint(request.object(), *shadow).await.map(no_payload);
        }
        (DataAction::Dirty(_) | DataAction::Missed { .. }, _) => {
            return Ok(records::answer(recovery, request));
        }
        (DataAction::ClosedBy, _) => {
            return Ok(no_payload(DataOutcome::ClosedBy(replication.local.unsynced.closed_by)));
        }
        (DataAction::Mend(Mend::Dispute(bytes)), _) => {
            recovery.disputes.set(request.object(), bytes.clone());
            return Ok(no_payload(DataOutcome::Done));
        }
        (DataAction::Complete, _) => {
            record(replication, work);
            return Ok(no_payload(DataOutcome::Done));
        }
        (DataAction::Witness { process, generation }, _) => {
            replication.local.witness(*process, *generation);
            return Ok(no_payload(DataOutcome::Done));
        }
        (DataAction::Read { .. } | DataAction::Seek { .. }, Role::Master(since)) => {
            reading::answer(Blocks { recovery, since, request }, &turn.passage).await?
        }
        (DataAction::Read { .. } | DataAction::Seek { .. }, Role::Member) => {
            return Err(DataError::WrongEpoch {
                current: replication.view.standing(request.pg).epoch,
            });
        }
        (DataAction::Snapshot(action), Role::Master(since)) if action.is_read() => {
            reading::answer(Blocks { recovery, since, request }, &turn.passage).await?
        }
        (&DataAction::Cold(ColdAction::Order { start, order }), Role::Master(since)) => {
            // Before the reply is due, because the job would answer that it waits for the disk.
            let until = until - ANSWER_WITHIN / 3;
            let obeyed = serving.cold.obey((request.object(), since), (start, order), until);
            return Box::pin(obeyed).await.map(no_payload);
        }
        (
            DataAction::Snapshot(SnapshotAction::Prune { shadow, heir, offset }),
            Role::Master(since),
        ) => {
            return Box::pin(saver(since).prune(*shadow, *heir, *offset)).await.map(no_payload);
        }
        (_, Role::Master(since)) => {
            let counted = |outcome| turn.passage.count(&replication.local, request, outcome);
            if let Some(outcome) = repeated(replication, request, since).await? {
                return counted(outcome).await.map(no_payload);
            }
            if !matches!(request.action, DataAction::Purge | DataAction::PurgeList { .. }) {
                let members: Vec<NodeId> = turn.shares.iter().map(Share::node).collect();
                presence::before_change(recovery, since, request.object(), &members).await?;
            }
            if turn.shares.len() > replication.view.in_sync_slaves(request.pg, since).len() {
                on_demand::before_change(recovery, since, request, payload.len()).await?;
            }
            if Shadow::current(&request.truncates).is_some() {
                match Box::pin(saver(since).before_change(payload.len())).await {
                    // All members must record it, although they refuse it.
                    Err(DataError::StaleTruncate { .. })
                        if matches!(
                            request.action,
                            DataAction::Truncate { .. }
                                | DataAction::Snapshot(SnapshotAction::Fence { .. })
                        ) => {}
                    saved => saved?,
                }
            }
            let outcome =
                change_all(recovery, request, payload, since, &turn.shares, missing).await?;
            return counted(outcome).await.map(no_payload);
        }
        (_, Role::Member) => {
            record(replication, work);
            if matches!(
                request.action,
                DataAction::Restore { .. }
                    | DataAction::Spoil { .. }
                    | DataAction::Mend(Mend::Reset { .. })
            ) {
                replication.effects.forget(request.object());
            }
            let (outcome, is_synced) = change_here(replication, request, payload).await?;
            return Ok(no_payload(if is_synced { DataOutcome::Synced } else { outcome }));
        }
    };
    // A slow disk may have used the time up.
    let now = Instant::now();
    let until = if now > until { now + ANSWER_WITHIN } else { until };
    // After the read: then the data was current when it was read.
    confirm(replication, request.pg, request.epoch, until).await?;
    Ok(done)
}

/// Records a change that a master sent, before it is applied. Copies for a member that is not in sync
/// have no number: nothing is missing at the others.
fn record(replication: &Replication, work: Work<'_>) {
    let Work { request, payload, peer } = work;
    let (Some(forwarded), Some(master)) = (request.forwarded, peer.node()) else { return };
    let change = match request.action {
        DataAction::Complete => (request.pg, Vec::new()),
        DataAction::Restore { offset, length, .. } if forwarded.number == 0 => {
            return replication
                .dirty
                .note_copy(request.object(), offset..offset + u64::from(length));
        }
        _ if forwarded.number == 0 => return,
        _ => (request.pg, record_of(request, payload.len())),
    };
    let master = (master, request.source.incarnation);
    // A purge can be a part of it too.
    let is_levelling = matches!(
        request.action,
        DataAction::Restore { .. } | DataAction::Compare { .. } | DataAction::Purge
    );
    let standing = replication.view.standing(request.pg);
    replication.changes.receive(master, change, &forwarded, is_levelling, standing);
}

/// Returns whether a comparison after an interrupted change may truncate here. Otherwise it changes nothing, and must not be
/// recorded: it covers whole blocks, so the next master would copy more bytes than were written.
async fn may_truncate(
    replication: &Replication,
    request: &DataRequest,
    align: Option<Alignment>,
) -> bool {
    let Some(Alignment::AtMost(highest)) = align else { return true };
    let newest = request.truncates.last().map_or(0, |mark| mark.sequence);
    let own = replication.local.digests(request.object(), 0..0, &[]).await.ok().flatten();
    own.and_then(|own| own.sequence).is_none_or(|own| !(newest..=highest).contains(&own))
}

/// Answers a change that this node has applied before. `None`: it must be applied, also again if too few
/// members are in sync.
async fn repeated(
    replication: &Replication,
    request: &DataRequest,
    since: Epoch,
) -> Result<Option<DataOutcome>, DataError> {
    let change = request.change.filter(|_| request.action.needs_id());
    if !change.is_some_and(|change| replication.effects.has(request.object(), change)) {
        return Ok(None);
    }
    let in_sync = replication.view.in_sync_slaves(request.pg, since).len();
    if replication.view.enough_copies(request.pg, in_sync).is_err() {
        return Ok(None);
    }
    if replication.changes.has_given_up_of(request.object()) {
        let text = "an earlier attempt is not complete at all members yet";
        return Err(DataError::Waiting(text.to_owned()));
    }
    replication.local.allocated(request).await.map(Some)
}
