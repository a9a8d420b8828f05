//! Finds the minister for an inode, and makes single attempts of a call to it.
//!
//! [`crate::metadata`] and [`crate::sessions`] make their attempts here. The ownership map gives the
//! ministry of an inode. The cluster map gives the minister of the ministry, unless another node
//! has named one with a newer epoch (a *hint*). It also gives the address of the minister.
//!
//! # Invariants
//!
//! An attempt ends within its timeout. It ends at once if another minister is appointed during the
//! call; otherwise, each change of minister would cost a whole timeout. It has one of three
//! outcomes ([`Attempt`]).

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_transport::trace::{self, Stage};
use ministry_transport::{CallError, Peers, Service, Suspects, Target};
use ministry_types::coordination::INSTANCE_BYTES;
use ministry_types::format::FeatureLevel;
use ministry_types::government::{ClusterMap, MinistryCondition};
use ministry_types::grants::{Grant, bind_session};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{
    Epoch, FsError, InodeId, LogIndex, MapVersion, MinistryId, NodeId, SessionId,
};
use ministry_wire::minister::{ChangeReply, ChangeRequest, MinistryClient, Refusal};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::timeout;

use crate::cluster::clerks::Clerks;
use crate::cluster::map_cache::MapCache;
use crate::cluster::retry::{Attempt, Backoff, Refused, UnknownReason};

/// The minister of a ministry, and how to reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Route {
    node: NodeId,
    target: Target,
    epoch: Epoch,
    /// Version of the map that gave this route.
    version: MapVersion,
}

/// What this client knows of a ministry beyond the map.
#[derive(Debug, Default)]
struct Known {
    /// A minister with a newer epoch than in the map, named by another node.
    hint: Option<(Epoch, NodeId)>,
    /// Highest index of the ministry's log that a reply contained.
    seen: LogIndex,
}

/// Routes to the ministers.
pub(crate) struct Ministries {
    pub maps: Arc<MapCache>,
    pub clerks: Clerks,
    peers: Peers,
    suspects: Arc<Suspects>,
    known: Mutex<BTreeMap<MinistryId, Known>>,
    /// The start of its session ids, by which each ministry knows the owner of an ephemeral file.
    instance: OnceLock<[u8; INSTANCE_BYTES]>,
    /// Follows it, because a grant leaves too few random bytes.
    sessions_drawn: AtomicU32,
    rng: Arc<Mutex<SmallRng>>,
}

impl Ministries {
    pub fn new(
        maps: Arc<MapCache>,
        peers: Peers,
        suspects: Arc<Suspects>,
        rng: Arc<Mutex<SmallRng>>,
    ) -> Ministries {
        let clerks = Clerks::new(Arc::clone(&maps), peers.clone());
        Ministries {
            maps,
            clerks,
            peers,
            suspects,
            known: Mutex::default(),
            instance: OnceLock::new(),
            sessions_drawn: AtomicU32::new(0),
            rng,
        }
    }

    /// Returns the highest feature level of this client.
    pub fn max_level(&self) -> FeatureLevel {
        self.peers.dialer().level()
    }

    /// Returns the id for a new session.
    pub fn draw_session_id(&self) -> SessionId {
        let mut id = SessionId::default();
        self.rng.lock().fill_bytes(&mut id.0);
        let instance = self.instance.get_or_init(|| std::array::from_fn(|at| id.0[at]));
        id.0[..INSTANCE_BYTES].copy_from_slice(instance);
        let number = self.sessions_drawn.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        id.0[INSTANCE_BYTES..][..number.len()].copy_from_slice(&number);
        self.maps.grant().map_or(id, |issued| bind_session(id, issued.version))
    }

    /// Returns the start of the session ids, and the number of the next one.
    pub fn numbering(&self) -> (u64, u32) {
        let instance = self.instance.get_or_init(|| self.rng.lock().next_u64().to_be_bytes());
        (u64::from_be_bytes(*instance), self.sessions_drawn.load(Ordering::Relaxed))
    }

    /// Continues the session ids of another process.
    pub fn set_numbering(&self, instance: u64, next: u32) {
        assert!(self.instance.set(instance.to_be_bytes()).is_ok(), "no session id was drawn");
        self.sessions_drawn.store(next, Ordering::Relaxed);
    }

    /// Returns whether the nodes refuse the certificate of this client, because it is revoked or has expired.
    pub fn is_refused(&self) -> bool {
        self.peers.dialer().is_refused()
    }

    /// Returns the rights of this client.
    pub fn grant(&self) -> Grant {
        self.maps.grant().map(|issued| issued.grant).unwrap_or_default()
    }

    /// Waits before a file-system call starts again.
    pub async fn after_conflict(&self, backoff: &mut Backoff) {
        let _waiting = trace::waiting(Stage::Retry);
        metrics::counter!("ministry_client_retries_total", "reason" => "conflict").increment(1);
        tokio::time::sleep(backoff.wait(&self.rng)).await;
    }

    /// Returns the ministry that owns an inode, according to the map.
    pub fn owner(&self, inode: InodeId) -> Option<MinistryId> {
        self.maps.newest().ownership.owner(inode)
    }

    /// Returns whether the map gives an inode to another ministry than this one.
    pub fn is_remote(&self, ministry: MinistryId, inode: InodeId) -> bool {
        self.owner(inode).is_some_and(|owner| owner != ministry)
    }

    /// Returns whether the map has a ministry.
    pub fn exists(&self, ministry: MinistryId) -> bool {
        self.maps.newest().ministries.contains_key(&ministry)
    }

    /// Drops what is known of ministries that no longer exist.
    pub fn forget_removed(&self) {
        self.known.lock().retain(|ministry, _| self.exists(*ministry));
    }

    /// Waits until the map no longer gives an inode to this ministry.
    pub async fn until_migrated(&self, ministry: MinistryId, inode: InodeId) {
        self.until(|map| map.ownership.owner(inode) != Some(ministry)).await;
    }

    /// Waits until the map shows a ministry as down.
    pub async fn until_down(&self, ministry: MinistryId) {
        let is_down = |map: &ClusterMap| {
            let condition = map.ministries.get(&ministry).map(|entry| &entry.condition);
            matches!(condition, Some(MinistryCondition::Down(_)))
        };
        self.until(is_down).await;
    }

    async fn until(&self, holds: impl Fn(&ClusterMap) -> bool) {
        self.maps.watch().wait_for(|map| holds(map)).await.expect("the cache has the sender");
    }

    /// Whether the president confirms that no ministry owns an inode. `false` while no president
    /// answers, and before the first ministry exists.
    pub async fn is_owned_by_none(&self, inode: InodeId) -> bool {
        let is_confirmed = self.maps.confirm().await;
        let map = self.maps.newest();
        is_confirmed && !map.ministries.is_empty() && map.ownership.owner(inode).is_none()
    }

    /// Returns the newest epoch that this client knows for a ministry.
    pub fn epoch(&self, ministry: MinistryId) -> Epoch {
        self.route(ministry).map_or(Epoch(0), |route| route.epoch)
    }

    /// Waits until this client knows a newer epoch than `known`.
    pub async fn newer_epoch(&self, ministry: MinistryId, known: Epoch) -> Epoch {
        let mut maps = self.maps.watch();
        loop {
            let epoch = self.epoch(ministry);
            if epoch > known {
                return epoch;
            }
            if maps.changed().await.is_err() {
                // The client is being dropped, and this future with it.
                return std::future::pending().await;
            }
        }
    }

    /// Returns the highest log index of the ministry that this client has seen.
    pub fn seen(&self, ministry: MinistryId) -> LogIndex {
        self.known.lock().get(&ministry).map_or(LogIndex::default(), |known| known.seen)
    }

    /// Records the log index of a reply.
    pub fn saw(&self, ministry: MinistryId, index: LogIndex) {
        let mut known = self.known.lock();
        let seen = &mut known.entry(ministry).or_default().seen;
        *seen = index.max(*seen);
    }

    /// Makes one attempt of a call to the minister of `ministry`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub async fn attempt<T, F>(
        &self,
        ministry: MinistryId,
        call: impl FnOnce(MinistryClient, Context) -> F,
    ) -> Attempt<T>
    where
        F: Future<Output = Result<Result<T, Refusal>, RpcError>>,
    {
        let _waiting = trace::waiting(Stage::Minister);
        let Some(route) = self.route(ministry) else {
            return Attempt::NotDone(Refused::NobodyKnown);
        };
        // Boxed, because the futures that contain it are moved, and would be as large.
        let call = Box::pin(self.peers.call(route.target, Service::Client, ATTEMPT_TIMEOUT, call));
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            () = self.moved(ministry, route) => return Attempt::Unknown(UnknownReason::Moved),
        };
        let error = match answer {
            Ok(Ok(value)) => return Attempt::Done(value),
            Ok(Err(refusal)) => return self.refused(ministry, route, refusal),
            Err(error) => error,
        };
        tracing::debug!(%ministry, %error, "no answer from the minister");
        self.forget_hint(ministry, route.node);
        self.suspects.add(route.node);
        match error {
            CallError::Busy { .. } => Attempt::NotDone(Refused::Busy(Duration::ZERO)),
            CallError::TimedOut { .. } => Attempt::Unknown(UnknownReason::NoAnswer),
            error if error.was_not_done() => Attempt::NotDone(Refused::Unreachable),
            _ => Attempt::Unknown(UnknownReason::Broken),
        }
    }

    /// Makes one attempt of each change, all of one ministry, in one call.
    pub async fn attempt_changes(&self, requests: Vec<ChangeRequest>) -> Vec<Attempt<ChangeReply>> {
        let Some(ministry) = requests.first().map(|first| first.ministry) else {
            return Vec::new();
        };
        let each = 0..requests.len();
        let Some(route) = self.route(ministry) else {
            return each.map(|_| Attempt::NotDone(Refused::NobodyKnown)).collect();
        };
        let call = self.attempt(ministry, |client, context| async move {
            client.changes(context, requests).await.map(Ok)
        });
        let outcome = |reply| match reply {
            Some(Ok(reply)) => Attempt::Done(reply),
            Some(Err(refusal)) => self.refused(ministry, route, refusal),
            None => Attempt::NotDone(Refused::Unbatched),
        };
        match call.await {
            Attempt::Done(replies) => replies.into_iter().map(outcome).collect(),
            Attempt::NotDone(refused) => each.map(|_| Attempt::NotDone(refused)).collect(),
            Attempt::Unknown(doubt) => each.map(|_| Attempt::Unknown(doubt)).collect(),
        }
    }

    /// Returns whether a refusal means that the session with the ministry has ended, not only that
    /// the minister is unreachable.
    pub fn is_end(&self, ministry: MinistryId, refused: Refused) -> bool {
        match refused {
            Refused::UnknownSession => true,
            Refused::NobodyKnown => !self.exists(ministry),
            _ => false,
        }
    }

    /// Waits after a refused attempt, for a newer map or for the backoff.
    pub fn after_refusal<'a>(
        &'a self,
        refused: Refused,
        backoff: &'a mut Backoff,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _waiting = trace::waiting(Stage::Retry);
            metrics::counter!("ministry_client_retries_total", "reason" => refused.word())
                .increment(1);
            match refused {
                Refused::Unbatched => {}
                Refused::NotMinister { hint: true } if backoff.follow_hint() => {}
                Refused::UnknownSession if backoff.follow_hint() => {}
                Refused::Busy(retry_after) => {
                    // Respects the requested delay within bounds, because the operation has its own
                    // deadline. Adds jitter, because the server requests the same delay from all
                    // clients that it refuses at that moment.
                    let told = retry_after.min(ATTEMPT_TIMEOUT);
                    let told = told.mul_f64(self.rng.lock().random_range(1.0..1.5));
                    tokio::time::sleep(backoff.wait(&self.rng).max(told)).await;
                }
                Refused::WrongMinistry(version) => {
                    self.pause(|_, map| map.version >= version, backoff).await
                }
                Refused::NobodyKnown => {
                    self.pause(|old, map| map.version > old.version, backoff).await
                }
                // The caller has sent the unlogged writes meanwhile.
                Refused::ReclaimFirst(_) if backoff.follow_hint() => {}
                _ => self.pause(has_other_routes, backoff).await,
            }
        })
    }

    /// Repeats a request that needs no session and is harmless twice, until it is answered or denied.
    pub async fn until_answered<T, F: Future<Output = Attempt<T>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, FsError> {
        let mut backoff = Backoff::new();
        loop {
            match attempt().await {
                Attempt::Done(answer) => return Ok(answer),
                Attempt::NotDone(Refused::Denied(error)) => return Err(error),
                Attempt::NotDone(refused) => self.after_refusal(refused, &mut backoff).await,
                Attempt::Unknown(doubt) => self.after_doubt(doubt, &mut backoff).await,
            }
        }
    }

    /// Waits after an attempt whose outcome is unknown.
    pub async fn after_doubt(&self, doubt: UnknownReason, backoff: &mut Backoff) {
        let _waiting = trace::waiting(Stage::Retry);
        metrics::counter!("ministry_client_retries_total", "reason" => doubt.word()).increment(1);
        match doubt {
            UnknownReason::Moved => *backoff = Backoff::new(),
            _ => self.pause(has_other_routes, backoff).await,
        }
    }

    /// Waits for the backoff, or until a map arrives that `helps`, compared with the present one.
    async fn pause(&self, helps: impl Fn(&ClusterMap, &ClusterMap) -> bool, backoff: &mut Backoff) {
        self.maps.doubt();
        let mut maps = self.maps.watch();
        let wait = backoff.wait(&self.rng);
        let old = self.maps.newest();
        let is_awaited = !helps(&old, &old);
        let has_come = timeout(wait, maps.wait_for(|map| helps(&old, map))).await.is_ok();
        if is_awaited && has_come {
            // A new minister may get this map a moment later than the client.
            *backoff = Backoff::new();
        }
    }

    fn route(&self, ministry: MinistryId) -> Option<Route> {
        let map = self.maps.newest();
        let entry = map.ministries.get(&ministry)?;
        let hint = self.known.lock().get(&ministry).and_then(|known| known.hint);
        let hint =
            hint.filter(|(epoch, node)| *epoch > entry.epoch && map.nodes.contains_key(node));
        let (epoch, node) = match hint {
            Some(hint) => hint,
            None => (entry.epoch, entry.minister?),
        };
        Some(Route {
            node,
            target: Target::node(node, map.address(node)?),
            epoch,
            version: map.version,
        })
    }

    /// Waits until `route` is outdated: another node has become minister, with a newer epoch.
    async fn moved(&self, ministry: MinistryId, route: Route) {
        let mut maps = self.maps.watch();
        loop {
            match self.route(ministry) {
                Some(now) if now.node != route.node && now.epoch > route.epoch => return,
                _ => {}
            }
            if maps.changed().await.is_err() {
                // The client is being dropped, and this future with it.
                return std::future::pending().await;
            }
        }
    }

    /// Removes a hint to a node that did not help, so that the map is used again.
    fn forget_hint(&self, ministry: MinistryId, node: NodeId) {
        if let Some(known) = self.known.lock().get_mut(&ministry)
            && known.hint.is_some_and(|(_, hinted)| hinted == node)
        {
            known.hint = None;
        }
    }

    fn refused<T>(&self, ministry: MinistryId, asked: Route, refusal: Refusal) -> Attempt<T> {
        Attempt::NotDone(match refusal {
            Refusal::NotMinister { epoch, hint, .. } => {
                self.forget_hint(ministry, asked.node);
                let hint = hint.filter(|node| *node != asked.node && epoch > asked.epoch);
                if let Some(node) = hint {
                    self.known.lock().entry(ministry).or_default().hint = Some((epoch, node));
                }
                // Only a node with a known address can be asked at once.
                let known = hint.is_some_and(|node| self.maps.newest().address(node).is_some());
                Refused::NotMinister { hint: known }
            }
            // The minister's map can be older than its state. Asking again with the same map does not help.
            Refusal::WrongMinistry { map_version, .. } => {
                Refused::WrongMinistry(map_version.max(asked.version.next()))
            }
            Refusal::UnknownSession => Refused::UnknownSession,
            Refusal::StaleRequest => Refused::Stale,
            Refusal::Denied(error) => Refused::Denied(error),
            Refusal::Busy { retry_after } => Refused::Busy(retry_after),
            Refusal::ReclaimFirst { reign } => Refused::ReclaimFirst(reign),
            Refusal::Unknown => return Attempt::Unknown(UnknownReason::Unresolved),
        })
    }
}

/// Most orders, such as those about batches and placement groups, give no reason to call a minister again.
fn has_other_routes(old: &ClusterMap, new: &ClusterMap) -> bool {
    old.ministries != new.ministries || old.nodes != new.nodes
}
