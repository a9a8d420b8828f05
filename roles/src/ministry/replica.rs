//! One ministry on one node: its state, its sessions, and the way into its log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use ministry_namespace::{Command, CommandReply};
use ministry_raft::{Group, ProposeError, Proposed, RaftError, ReadError};
use ministry_transport::data_stream::DataStreams;
use ministry_transport::trace::{self, Stage};
use ministry_transport::{Peers, TimeSlices};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::{ATTEMPT_TIMEOUT, SESSION_TIMEOUT};
use ministry_types::{
    ClientId, Epoch, InodeId, LogIndex, MapVersion, MinistryId, NodeId, SessionId,
};
use ministry_wire::minister::{KeepAliveReply, KeepAliveRequest, Refusal, ReignId};
use ministry_wire::node::{GroupReport, LeaderReport};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::append_turns::AppendTurns;
use super::clerk_lag::ClerkLag;
use super::leases::LeaseTable;
use super::reclaim::Reclaim;
use super::sessions::Sessions;
use super::state_machine::NamespaceMachine;
use super::unlogged::UnloggedTable;
use super::writers::Writers;
use crate::clock::Clock;
use crate::disk_space::DiskSpace;
use crate::storekeeper::Threads;

/// Maximum number of removed files in the reply to a keep-alive.
const ORPHANS_PER_KEEP_ALIVE: usize = 1024;

/// What a replica needs from its node.
#[derive(Clone)]
pub struct ReplicaContext {
    /// This node.
    pub me: NodeId,
    /// Random number of this start of the node. Distinguishes its reigns from earlier ones.
    pub incarnation: u64,
    /// The wall clock, for the times of files.
    pub clock: Arc<dyn Clock>,
    /// The cluster map, as known on this node.
    pub map: watch::Receiver<Arc<ClusterMap>>,
    /// Connections to the storage nodes, for truncates and purges.
    pub data: Arc<DataStreams>,
    /// Connections for other calls to nodes.
    pub peers: Peers,
    /// Free space on this node's disk.
    pub disk: Arc<DiskSpace>,
    /// Threads for reading the whole state.
    pub threads: Threads,
    /// Interval at which the members compare their states.
    pub compare_every: Duration,
    /// Number of inodes of one ministry that clients may cache.
    pub leased_inodes_max: usize,
    /// Runs the requests of clients, and knows whether they wait for long.
    pub client_slices: Arc<TimeSlices>,
}

/// One ministry on one node.
pub struct Replica {
    pub(super) ministry: MinistryId,
    pub(super) group: Group,
    pub(super) machine: Arc<NamespaceMachine>,
    pub(super) context: ReplicaContext,
    pub(super) sessions: Sessions,
    /// The epoch under which this node serves; 0: it does not.
    pub(super) serving: AtomicU64,
    /// Signals that it has begun to serve.
    pub(super) began: Notify,
    /// Epoch of the newest appointment known here, of any member.
    pub(super) newest: watch::Sender<Epoch>,
    /// Soft state of the reign.
    reign_state: ArcSwap<ReignState>,
    inventory: Mutex<Option<Inventory>>,
    clerk_lag: Mutex<ClerkLag>,
}

/// The parts of a [`GroupReport`] that come from the state.
#[derive(Clone, Copy, Default)]
struct Inventory {
    /// The state had at least this entry.
    applied: LogIndex,
    ranges_known: u32,
    ranges_left: u32,
    objects: u64,
}

/// Soft state of a minister, lost at the end of its reign.
pub(super) struct ReignState {
    /// Unlogged writes and access times.
    pub unlogged: Arc<UnloggedTable>,
    /// Turns to append.
    pub append_turns: Arc<AppendTurns>,
    /// What clients cache.
    pub leases: LeaseTable,
    /// Who changes file data at storage.
    pub writers: Writers,
    /// Reports of writes that the previous minister had not logged.
    pub reclaim: Reclaim,
    /// The reign.
    pub reign: ReignId,
}

impl ReignState {
    /// Creates the state of a new reign. These sessions have to report their unlogged writes.
    pub fn new(
        reign: ReignId,
        sessions: BTreeMap<SessionId, ClientId>,
        context: &ReplicaContext,
    ) -> Arc<ReignState> {
        Arc::new(ReignState {
            reign,
            unlogged: Arc::default(),
            append_turns: Arc::default(),
            leases: LeaseTable::new(context.leased_inodes_max),
            writers: Writers::default(),
            reclaim: Reclaim::new(reign, sessions),
        })
    }
}

impl Replica {
    /// Creates the replica of a running group.
    pub fn new(
        ministry: MinistryId,
        group: Group,
        machine: Arc<NamespaceMachine>,
        context: ReplicaContext,
    ) -> Arc<Replica> {
        let reign_state = ReignState::new(ReignId::default(), BTreeMap::new(), &context);
        Arc::new(Replica {
            ministry,
            group,
            machine,
            context,
            sessions: Sessions::default(),
            serving: AtomicU64::new(0),
            began: Notify::new(),
            newest: watch::Sender::new(Epoch(0)),
            reign_state: ArcSwap::new(reign_state),
            inventory: Mutex::default(),
            clerk_lag: Mutex::default(),
        })
    }

    /// Returns the soft state of the current reign.
    pub(super) fn reign_state(&self) -> Arc<ReignState> {
        self.reign_state.load_full()
    }

    /// Replaces the soft state at the beginning of a reign.
    pub(super) fn begin_reign_state(&self, reign_state: Arc<ReignState>) {
        self.reign_state.store(reign_state);
    }

    /// Returns the ministry's id.
    pub fn id(&self) -> MinistryId {
        self.ministry
    }

    /// Returns the epoch under which this node serves, if it does: its reign is the last applied
    /// one, and it is leader as far as it knows. Reads also need `linearize`.
    pub fn serves(&self) -> Option<Epoch> {
        let epoch = Epoch(self.serving.load(Ordering::Acquire));
        let reigns = self.machine.reign() == Some((epoch, self.context.me));
        (epoch > Epoch(0) && reigns && self.group.is_leader()).then_some(epoch)
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.machine.applied_index()
    }

    /// Returns the epoch of the last applied reign, of any node.
    pub fn reigned(&self) -> Epoch {
        self.machine.reign().map_or(Epoch(0), |(epoch, _)| epoch)
    }

    /// Returns the ministry's state on this node. `standing`: this node is standing for election.
    pub fn report(&self, standing: bool) -> GroupReport {
        let status = self.group.status();
        let Inventory { ranges_known, ranges_left, objects, .. } =
            self.inventory(status.applied).unwrap_or_default();
        let is_up = |node| {
            let map = self.context.map.borrow();
            map.nodes.get(&node).is_some_and(|entry| entry.condition == NodeCondition::Alive)
        };
        let lagging = self.clerk_lag.lock().update(&status, is_up);
        let silence = |node: &NodeId| Some((*node, self.group.member_silence(*node)?));
        GroupReport {
            group: self.ministry.group(),
            last_log: status.last_log,
            applied: status.applied,
            term: status.term,
            serving: self.serves(),
            standing,
            leader: status.is_leader.then(|| LeaderReport {
                quorum_silence: self.group.quorum_silence(),
                oldest_change: self.group.oldest_proposal(),
                lagging,
                silent_learners: status.learners.iter().filter_map(silence).collect(),
            }),
            leader_silence: self.group.leader_silence(),
            reign: self.reigned(),
            initialised: status.initialised,
            changing: status.changing,
            voters: status.voters,
            digest: self.machine.digests.last(),
            ranges_known,
            ranges_left,
            objects,
        }
    }

    /// Reads the state only if it has changed, because the president asks ten times a second.
    fn inventory(&self, applied: LogIndex) -> Option<Inventory> {
        if let Some(last) = self.inventory.lock().filter(|last| last.applied == applied) {
            return Some(last);
        }
        let (namespace, state) = (self.machine.namespace(), self.machine.reader());
        let (ranges, objects) = (namespace.ranges(state).ok()?, namespace.objects(state).ok()?);
        let found = Inventory {
            applied,
            ranges_known: ranges.known,
            ranges_left: ranges.left_unused,
            objects,
        };
        Some(*self.inventory.lock().insert(found))
    }

    /// Replaces a member. Returns when the new members are in effect. Can be repeated.
    pub async fn change_members(
        &self,
        joining: NodeId,
        members: BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Result<(), RaftError> {
        let status = self.group.status();
        let left = status.learners.iter().copied().filter(|node| *node != joining);
        let left: BTreeSet<NodeId> = left.collect();
        if !left.is_empty() {
            // A replacement was given up.
            self.group.remove_learners(left, timeout).await?;
        }
        if !status.voters.contains(&joining) {
            self.group.add_learner(joining, true, timeout).await?;
        }
        self.group.change_members(members, false, timeout).await
    }

    /// Makes the members compare their states now, if this node is the minister.
    pub fn compare_states(&self) {
        self.machine.digests.hurry();
    }

    /// Returns the number of sessions.
    pub fn session_count(&self) -> usize {
        if self.serves().is_some() { self.sessions.count() } else { 0 }
    }

    pub(super) fn not_minister(&self) -> Refusal {
        let map = self.context.map.borrow();
        let entry = map.ministries.get(&self.ministry);
        let me = self.context.me;
        Refusal::NotMinister {
            ministry: self.ministry,
            epoch: entry.map_or(Epoch(0), |entry| entry.epoch),
            hint: entry.and_then(|entry| entry.minister).filter(|node| *node != me),
        }
    }

    pub(super) fn elsewhere(&self, owner: MinistryId) -> Refusal {
        Refusal::WrongMinistry { owner, map_version: self.context.map.borrow().version }
    }

    /// Rejects requests for inodes that another ministry owns according to this node's cluster map.
    /// Inodes in the local state pass, because the map may lag behind a handover.
    pub(super) fn check_ownership(&self, inode: InodeId) -> Result<(), Refusal> {
        let owner = self.context.map.borrow().ownership.owner(inode);
        match owner {
            Some(owner) if owner != self.ministry => {
                let reader = self.machine.reader();
                match self.machine.namespace().exists(reader, inode) {
                    Ok(true) => Ok(()),
                    Ok(false) | Err(_) => Err(self.elsewhere(owner)),
                }
            }
            _ => Ok(()),
        }
    }

    /// Returns the epoch under which the session is served, and the soft state of the reign.
    pub(super) async fn serving_for(
        &self,
        session: SessionId,
        client: ClientId,
    ) -> Result<(Epoch, Arc<ReignState>), Refusal> {
        let (epoch, reign_state) = self.known_session(session, client)?;
        if !reign_state.reclaim.was_heard(session) {
            return Err(Refusal::ReclaimFirst { reign: reign_state.reign });
        }
        self.opened(&reign_state).await?;
        Ok((epoch, reign_state))
    }

    /// Like [`Replica::serving_for`], but also before the reclaim is complete.
    pub(super) fn known_session(
        &self,
        session: SessionId,
        client: ClientId,
    ) -> Result<(Epoch, Arc<ReignState>), Refusal> {
        let epoch = self.serves().ok_or_else(|| self.not_minister())?;
        if !self.sessions.heard(session, client, Instant::now()) {
            return Err(Refusal::UnknownSession);
        }
        Ok((epoch, self.reign_state()))
    }

    /// Records that a request of a session was not admitted. It still shows that the client is alive.
    pub fn note_refused(&self, session: SessionId, client: ClientId) {
        self.sessions.heard(session, client, Instant::now());
    }

    /// Returns whether this node is the minister, and its reclaim is complete.
    pub fn is_open(&self) -> bool {
        self.serves().is_some() && self.reign_state.load().reclaim.is_open()
    }

    /// Waits until that is the case, unless the session is refused.
    pub async fn await_open(&self, session: SessionId, client: ClientId) -> Result<(), Refusal> {
        self.await_reign().await;
        self.serving_for(session, client).await.map(drop)
    }

    /// Waits until the minister serves all clients.
    pub(super) async fn opened(&self, reign_state: &ReignState) -> Result<(), Refusal> {
        let opened = timeout(ATTEMPT_TIMEOUT, reign_state.reclaim.opened()).await;
        opened.map_err(|_| Refusal::Busy { retry_after: Duration::from_millis(20) })
    }

    /// Logs a command and returns the reply of `apply`, within [`ATTEMPT_TIMEOUT`].
    ///
    /// # Cancel safety
    ///
    /// The command may still be applied. Retry with the same request identity.
    pub(super) async fn command(
        &self,
        command: &Command,
    ) -> Result<(LogIndex, CommandReply), Refusal> {
        let _waiting = trace::waiting(Stage::Log);
        let encoded = match trace::current().id {
            Some(id) => Command::Traced { id: id.0, command: Box::new(command.clone()) }.encode(),
            None => command.encode(),
        };
        let proposed = self.group.propose(Bytes::from(encoded));
        let proposed =
            timeout(ATTEMPT_TIMEOUT, proposed).await.unwrap_or(Err(ProposeError::Unknown));
        let Proposed { position, reply } = proposed.map_err(|error| match error {
            ProposeError::NotLeader { .. } => self.not_minister(),
            ProposeError::Busy => Refusal::Busy { retry_after: Duration::from_millis(20) },
            ProposeError::TooLarge(_) | ProposeError::Unknown | ProposeError::Fatal(_) => {
                Refusal::Unknown
            }
        })?;
        match CommandReply::decode(&reply) {
            Ok(CommandReply::StaleReign { .. }) => Err(self.not_minister()),
            Ok(CommandReply::UnknownSession) => Err(Refusal::UnknownSession),
            Ok(CommandReply::StaleSequence) => Err(Refusal::StaleRequest),
            Ok(CommandReply::Elsewhere { owner }) => Err(self.elsewhere(owner)),
            Ok(reply) => Ok((position.index, reply)),
            Err(error) => {
                tracing::error!(ministry = %self.ministry, %error, "a reply could not be decoded");
                Err(Refusal::Unknown)
            }
        }
    }

    /// Opens a session. Succeeds if it is already open.
    pub async fn open_session(
        &self,
        session: SessionId,
        client: ClientId,
    ) -> Result<KeepAliveReply, Refusal> {
        let epoch = self.serves().ok_or_else(|| self.not_minister())?;
        if !self.sessions.has_room() {
            return Err(Refusal::Busy { retry_after: Duration::from_secs(1) });
        }
        let reign_state = self.reign_state();
        if self.sessions.is_of_another(session, client) {
            return Err(Refusal::UnknownSession);
        }
        // This may be a delayed copy, from a client that has used the session since.
        if !reign_state.reclaim.was_heard(session) {
            return Err(Refusal::ReclaimFirst { reign: reign_state.reign });
        }
        self.opened(&reign_state).await?;
        // Added before it is logged: if the outcome is never known, the session expires.
        if !self.sessions.add(session, client, Instant::now()) {
            return Err(Refusal::UnknownSession);
        }
        let (_, reply) = self.command(&Command::OpenSession { epoch, session, client }).await?;
        if reply != CommandReply::Done {
            // The limit was reached in the log in the meantime.
            self.sessions.remove(session);
            return Err(Refusal::Busy { retry_after: Duration::from_secs(1) });
        }
        self.alive(epoch, &reign_state, session)
    }

    /// Ends a session.
    pub async fn close_session(&self, session: SessionId, client: ClientId) -> Result<(), Refusal> {
        let (epoch, reign_state) = self.serving_for(session, client).await?;
        // The client has written everything.
        reign_state.leases.forget_files(session, &reign_state.leases.files_of(session));
        reign_state.writers.forget_session(session);
        self.end_session(epoch, session).await?;
        reign_state.unlogged.forget_session(session);
        reign_state.leases.forget_session(session);
        Ok(())
    }

    /// Renews a session and records the removed files that the client has closed.
    pub async fn keep_alive(
        &self,
        request: KeepAliveRequest,
        client: ClientId,
    ) -> Result<KeepAliveReply, Refusal> {
        let session = request.session;
        let (epoch, reign_state) = self.serving_for(session, client).await?;
        if reign_state.leases.is_overdue(session) {
            // A change waits until it gives up its leases or they lapse.
            return Err(Refusal::Busy { retry_after: Duration::from_millis(50) });
        }
        if let Some(open) = &request.open {
            self.sessions.set_open(session, open);
        }
        if request.released.reign == reign_state.reign {
            reign_state.leases.release(session, &request.released.leases);
        }
        let idle = reign_state.writers.remove(session, request.requested, &request.returned);
        reign_state.leases.forget_files(session, &idle);
        if request.caught_up == Some(reign_state.reign) {
            self.command(&Command::CatchUp { epoch, session }).await?;
            tracing::info!(ministry = %self.ministry, %session, "a late session has caught up");
        }
        if !request.closed.is_empty() {
            let inodes = request.closed.clone();
            self.command(&Command::ConfirmClosed { epoch, session, inodes }).await?;
            reign_state.leases.forget_objects(session, &request.closed);
        }
        // The client relies on this reply, so a replaced minister must not send it.
        self.linearize().await?;
        self.alive(epoch, &reign_state, session)
    }

    fn alive(
        &self,
        epoch: Epoch,
        reign_state: &ReignState,
        session: SessionId,
    ) -> Result<KeepAliveReply, Refusal> {
        let logged_until = reign_state.unlogged.logged_until();
        let namespace = self.machine.namespace();
        let orphans = namespace
            .orphans_awaiting(self.machine.reader(), session, ORPHANS_PER_KEEP_ALIVE)
            .map_err(|_| Refusal::Unknown)?;
        let reign = reign_state.reign;
        if !self.sessions.renew(session, Instant::now()) {
            return Err(Refusal::UnknownSession);
        }
        Ok(KeepAliveReply { epoch, orphans, lives_for: SESSION_TIMEOUT, reign, logged_until })
    }

    /// Ensures that this node is the minister and that a read now sees all acknowledged changes.
    pub(super) async fn linearize(&self) -> Result<LogIndex, Refusal> {
        let index = self.group.linearize(ATTEMPT_TIMEOUT).await.map_err(|error| match error {
            ReadError::TimedOut => Refusal::Busy { retry_after: Duration::from_millis(20) },
            ReadError::NotLeader { .. } | ReadError::Fatal(_) => self.not_minister(),
        })?;
        // The reign may have ended during the wait.
        self.serves().ok_or_else(|| self.not_minister())?;
        Ok(index)
    }

    /// Returns the version of this node's cluster map.
    pub fn map_version(&self) -> MapVersion {
        self.context.map.borrow().version
    }
}
