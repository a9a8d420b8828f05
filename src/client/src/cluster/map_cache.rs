//! The cached cluster map, and the tasks that update it.
//!
//! [`crate::Client`] owns one [`MapCache`] and two pollers. Each poller sends a *long poll* for the
//! map to a node. When a minister is appointed, the reply comes at once, and all requests that wait
//! for the old minister go to the new one. There are two pollers, on different random nodes, because the
//! node that one of them polls may be the one that has just failed.
//!
//! # Invariants
//!
//! The map version only grows, and the map is always of the same cluster. If no node answers, the
//! last map stays in use, and the pollers continue.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ministry_transport::{
    CallError, ConnectError, Peers, Revocations, RevokedIds, Service, Target,
};
use ministry_types::capabilities::IssuedGrant;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Address, HostNames, MapVersion};
use ministry_wire::minister::{MapUpdate, MinistryClient};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Notify, watch};

use crate::cluster::retry::Backoff;

/// Number of nodes that are polled at the same time.
pub(crate) const POLLERS: usize = 2;
/// How long a node may keep a long poll open.
const POLL_WAIT: Duration = Duration::from_secs(5);

/// Holds the newest known map.
#[derive(Debug)]
pub(crate) struct MapCache {
    newest: watch::Sender<Arc<ClusterMap>>,
    doubted: Arc<Notify>,
    peers: Peers,
    revocations: Revocations,
    polled: Mutex<Polled>,
    /// Seed of the order in which the pollers try the nodes.
    order: OnceLock<u64>,
    /// Where to ask besides the nodes of the map.
    seeds: Mutex<Vec<Address>>,
    reassignments: AtomicU64,
    quotas: AtomicU64,
    host_names: Mutex<HostNames>,
    grant: Mutex<Option<IssuedGrant>>,
}

impl MapCache {
    /// Starts with the map that a node returned. Keeps `peers` and `revocations` up to date with
    /// the nodes that have left or were revoked.
    pub fn new(
        update: MapUpdate,
        seeds: Vec<Address>,
        peers: Peers,
        revocations: Revocations,
    ) -> MapCache {
        let (mut first, mut host_names) = Default::default();
        let grant = Mutex::new(update.grant);
        let quotas = AtomicU64::new(update.quotas);
        update.apply(&mut first, &mut host_names);
        peers.dialer().book().follow(&first, &host_names);
        revocations.set(revoked(&first));
        let newest = watch::Sender::new(Arc::new(first));
        MapCache {
            newest,
            doubted: Arc::default(),
            peers,
            revocations,
            polled: Mutex::default(),
            order: OnceLock::new(),
            seeds: Mutex::new(seeds),
            reassignments: AtomicU64::new(0),
            quotas,
            host_names: Mutex::new(host_names),
            grant,
        }
    }

    pub fn newest(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.newest.borrow())
    }

    /// Returns the grant of this client, if it is limited.
    pub fn grant(&self) -> Option<IssuedGrant> {
        *self.grant.lock()
    }

    pub fn set_seeds(&self, seeds: Vec<Address>) {
        *self.seeds.lock() = seeds;
    }

    /// Returns the addresses that the nodes advertise, sorted.
    pub fn addresses(&self) -> Vec<Address> {
        let mut addresses = Vec::from_iter(self.peers.dialer().book().all().into_values());
        addresses.sort();
        addresses
    }

    /// Returns all nodes that can be queried. Does not wait for the name service.
    pub fn targets(&self) -> Vec<Target> {
        let (advertised, resolver) = (self.addresses(), self.peers.dialer().resolver());
        let seeds = self.seeds.lock();
        let others = seeds.iter().filter(|seed| advertised.binary_search(seed).is_err());
        let others = BTreeSet::from_iter(others.flat_map(|seed| resolver.last_answer(seed)));
        targets(&self.newest(), &Vec::from_iter(others))
    }

    /// Returns a number that grows before a map shows another owner of any inode.
    pub fn reassignments(&self) -> u64 {
        self.reassignments.load(Ordering::Relaxed)
    }

    /// Returns [`MapUpdate::quotas`].
    pub fn quotas(&self) -> u64 {
        self.quotas.load(Ordering::Relaxed)
    }

    /// Returns a receiver of every newer map.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.newest.subscribe()
    }

    /// Reports that the map seems outdated. A poller then queries another node at once.
    pub fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Returns the notifier of [`MapCache::doubt`], for other users.
    pub fn doubts(&self) -> Arc<Notify> {
        Arc::clone(&self.doubted)
    }

    /// Brings the map up to date by a linearizable read at the president. Returns `false` where no
    /// node answers as president.
    ///
    /// Cancel safety: safe.
    pub async fn confirm(&self) -> bool {
        self.confirm_at(targets(&self.newest(), &[])).await
    }

    /// As [`MapCache::confirm`], but asks only the known electors, because all clients may do this at once.
    pub async fn confirm_at_electors(&self) -> bool {
        let map = self.newest();
        let mut electors = targets(&map, &[]);
        electors.retain(|target| target.node.is_some_and(|node| map.nodes[&node].elector));
        self.confirm_at(electors).await
    }

    async fn confirm_at(&self, nodes: Vec<Target>) -> bool {
        let version = self.newest().version;
        let ask = |target| {
            let call = async move |client: MinistryClient, context| {
                client.confirm_map(context, version).await
            };
            self.peers.call(target, Service::Client, ATTEMPT_TIMEOUT, call)
        };
        let mut answers: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();
        while let Some(answer) = answers.next().await {
            if let Ok(Ok(map)) = answer {
                map.into_iter().for_each(|map| self.offer(map));
                return true;
            }
        }
        false
    }

    /// Applies an update if it is newer. It has what changed after a version which this client had.
    fn offer(&self, map: MapUpdate) {
        let taken = self.newest.send_if_modified(|newest| {
            if map.cluster != newest.cluster {
                tracing::error!(ours = %newest.cluster, theirs = %map.cluster,
                    "a node sent the map of another cluster; it is ignored");
                return false;
            }
            let newer = map.version > newest.version;
            if newer {
                tracing::debug!(version = %map.version, "received a newer cluster map");
                let has_changes = !map.ownership.intervals().is_empty();
                self.reassignments.fetch_add(has_changes.into(), Ordering::Relaxed);
                *self.grant.lock() = map.grant;
                self.quotas.store(map.quotas, Ordering::Relaxed);
                let mut host_names = self.host_names.lock();
                map.apply(Arc::make_mut(newest), &mut host_names);
                self.peers.dialer().book().follow(newest, &host_names);
            }
            newer
        });
        if taken {
            let map = self.newest();
            self.revocations.set(revoked(&map));
            self.peers.retain(|target| {
                target.node.is_none_or(|node| map.address(node) == Some(target.address))
            });
        }
    }
}

fn revoked(map: &ClusterMap) -> RevokedIds {
    let nodes = map.nodes.iter().filter(|(_, entry)| entry.condition == NodeCondition::Revoked);
    RevokedIds { nodes: nodes.map(|(node, _)| *node).collect(), ..RevokedIds::default() }
}

/// Requests the map of a node, if it is newer than `known`.
async fn ask(
    peers: &Peers,
    target: Target,
    known: MapVersion,
    wait: Duration,
) -> Result<Option<MapUpdate>, CallError> {
    let limit = wait + ATTEMPT_TIMEOUT;
    let call = async move |client: MinistryClient, context| client.map(context, known, wait).await;
    peers.call(target, Service::Client, limit, call).await
}

/// Task that keeps the map up to date.
pub(crate) struct Poller {
    /// Where the map is stored.
    pub maps: Arc<MapCache>,
    /// Connections to nodes.
    pub peers: Peers,
    /// Number of this poller, below [`POLLERS`].
    pub number: usize,
    /// For the jitter of waits.
    pub rng: Arc<Mutex<SmallRng>>,
}

impl Poller {
    /// Runs until it is dropped. Cancel-safe.
    pub async fn run(self) {
        let mut backoff = Backoff::new();
        let mut target = self.next_target();
        loop {
            let known = self.maps.newest().version;
            let poll = ask(&self.peers, target, known, POLL_WAIT);
            let answer = tokio::select! {
                biased;
                answer = poll => answer,
                () = self.maps.doubted.notified() => {
                    target = self.next_target();
                    self.ask_at_once(target).await;
                    // Many requests may report an outdated map at once: one query serves them all.
                    tokio::time::sleep(backoff.wait(&self.rng)).await;
                    continue;
                }
            };
            match answer {
                Ok(map) => {
                    backoff = Backoff::new();
                    map.into_iter().for_each(|map| self.maps.offer(map));
                    let all = self.maps.targets();
                    if !self.maps.polled.lock().may_stay(self.number, &all) {
                        target = self.next_target();
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cluster map query failed");
                    // Nodes may have exchanged their addresses. Any of them has the map that says so.
                    if let CallError::Connect(ConnectError::WrongNode { address, .. }) = error {
                        self.ask_at_once(Target::any(address)).await;
                    }
                    target = self.next_target();
                    tokio::time::sleep(backoff.wait(&self.rng)).await;
                }
            }
        }
    }

    /// Requests the map without a long poll.
    async fn ask_at_once(&self, target: Target) {
        let known = self.maps.newest().version;
        match ask(&self.peers, target, known, Duration::ZERO).await {
            Ok(map) => map.into_iter().for_each(|map| self.maps.offer(map)),
            Err(error) => tracing::debug!(%error, "cluster map query failed"),
        }
    }

    fn next_target(&self) -> Target {
        let (mut all, mut polled) = (self.maps.targets(), self.maps.polled.lock());
        // Each client has its own order. With a common one, a rolling restart would drive all to one node.
        let seed = *self.maps.order.get_or_init(|| self.rng.lock().random());
        let nodes = all.partition_point(|target| target.node.is_some());
        all[..nodes].shuffle(&mut SmallRng::seed_from_u64(seed));
        polled.advance(self.number, &all)
    }
}

/// The node of each poller.
#[derive(Debug, Default)]
struct Polled([Option<Target>; POLLERS]);

impl Polled {
    fn is_of_another(&self, poller: usize, target: Target) -> bool {
        self.0.iter().enumerate().any(|(other, polled)| other != poller && *polled == Some(target))
    }

    fn may_stay(&self, poller: usize, all: &[Target]) -> bool {
        self.0[poller]
            .is_some_and(|target| all.contains(&target) && !self.is_of_another(poller, target))
    }

    /// Moves a poller to the next node that no other one polls. If both waited for a node that hangs, the
    /// client would not hear of its successor.
    fn advance(&mut self, poller: usize, all: &[Target]) -> Target {
        let present = all.iter().position(|target| self.0[poller] == Some(*target));
        let mut lap = all.iter().cycle().skip(present.map_or(0, |at| at + 1)).take(all.len());
        let free = lap.find(|target| !self.is_of_another(poller, **target));
        *self.0[poller].insert(*free.or(all.first()).expect("a client has at least one address"))
    }
}

/// Returns all nodes that can be queried: those of the map, and the seeds that are not in it.
fn targets(map: &ClusterMap, seeds: &[SocketAddr]) -> Vec<Target> {
    let nodes = map.nodes.iter().filter(|(_, entry)| entry.condition != NodeCondition::Revoked);
    let known = nodes.map(|(node, entry)| Target::node(*node, entry.profile.address));
    let strangers =
        seeds.iter().filter(|seed| map.nodes.values().all(|entry| entry.profile.address != **seed));
    known.chain(strangers.map(|seed| Target::any(*seed))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poller_visits_every_node_except_that_of_the_other_one() {
        let all: Vec<Target> =
            (0..5).map(|port| Target::any(([10, 0, 0, 1], port).into())).collect();
        let mut polled = Polled::default();
        assert_eq!(polled.advance(0, &all[..1]), polled.advance(1, &all[..1]));
        assert!(!polled.may_stay(1, &all), "the cluster has grown");
        let visited: Vec<u16> = (0..6).map(|_| polled.advance(1, &all).address.port()).collect();
        assert_eq!(visited, [1, 2, 3, 4, 1, 2]);
        assert!(polled.may_stay(0, &all) && !polled.may_stay(0, &all[1..]));
    }
}
