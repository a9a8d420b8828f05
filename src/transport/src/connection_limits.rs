//! Limits on the connections of a server, with a reserve for nodes.
//!
//! Before the handshake, only the address of a caller is known. So the server remembers the
//! addresses of nodes and reserves connections and handshakes for them. Many clients or idle
//! unknown callers can then not block nodes.
//!
//! # Invariants
//!
//! [`CONNECTIONS_FOR_NODES`] of the connections, and [`HANDSHAKES_FOR_NODES`] additional
//! handshakes, are reserved for the addresses of nodes. One certificate that is not a node's has at
//! most [`CONNECTIONS_PER_CLIENT_MAX`] connections from each machine, and [`CONNECTIONS_PER_CERTIFICATE_MAX`] in all.
//!
//! # Failure modes
//!
//! After a start no address is known, so the first connection of each node has no reserve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ministry_types::limits::{
    CONNECTIONS_FOR_NODES, CONNECTIONS_MAX, CONNECTIONS_PER_CERTIFICATE_MAX,
    CONNECTIONS_PER_CLIENT_MAX, HANDSHAKES_FOR_NODES, HANDSHAKES_MAX,
};
use ministry_wire::hello::{PeerIdentity, Refusal, RefusalKind, Subject};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of remembered addresses, larger than any cluster. Beyond it the list is cleared.
const REMEMBERED_MAX: usize = 4096;

/// The limits and counters of one server.
#[derive(Debug)]
pub(crate) struct ConnectionLimits {
    handshakes: Arc<Semaphore>,
    handshakes_for_nodes: Arc<Semaphore>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// Addresses from which nodes have connected.
    nodes: BTreeSet<IpAddr>,
    /// Number of connections of each caller that is not a node, by address.
    others: BTreeMap<Subject, BTreeMap<IpAddr, usize>>,
}

/// The permit of an authenticated connection. Dropping it releases the connection.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limits: Arc<ConnectionLimits>,
    /// `None` for a node, which is not counted.
    of: Option<(Subject, IpAddr)>,
}

impl ConnectionLimits {
    /// Creates the limits with all permits free.
    pub fn new() -> Arc<ConnectionLimits> {
        Arc::new(ConnectionLimits {
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            handshakes_for_nodes: Arc::new(Semaphore::new(HANDSHAKES_FOR_NODES)),
            known: Mutex::default(),
        })
    }

    fn is_of_node(&self, address: IpAddr) -> bool {
        self.known.lock().nodes.contains(&address)
    }

    /// Returns whether this address may open a connection in addition to the `open` ones.
    pub fn has_room(&self, address: IpAddr, open: usize) -> bool {
        let kept = if self.is_of_node(address) { 0 } else { CONNECTIONS_FOR_NODES };
        open + kept < CONNECTIONS_MAX
    }

    /// Waits for a handshake permit.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn handshake(&self, address: IpAddr) -> OwnedSemaphorePermit {
        let permits = match Arc::clone(&self.handshakes).try_acquire_owned() {
            Ok(permit) => return permit,
            Err(_) if self.is_of_node(address) => &self.handshakes_for_nodes,
            Err(_) => &self.handshakes,
        };
        let permit = Arc::clone(permits).acquire_owned().await;
        permit.expect("the semaphores are never closed")
    }

    /// Counts a connection of an authenticated peer, or rejects it.
    pub fn admit(
        self: &Arc<ConnectionLimits>,
        peer: PeerIdentity,
        address: IpAddr,
    ) -> Result<ConnectionPermit, Refusal> {
        let mut known = self.known.lock();
        if peer.node().is_some() {
            if known.nodes.len() >= REMEMBERED_MAX {
                known.nodes.clear();
            }
            known.nodes.insert(address);
            return Ok(ConnectionPermit { limits: Arc::clone(self), of: None });
        }
        let counts = known.others.entry(peer.subject).or_default();
        let count: usize = counts.values().sum();
        if count >= CONNECTIONS_PER_CERTIFICATE_MAX
            || counts.get(&address) >= Some(&CONNECTIONS_PER_CLIENT_MAX)
        {
            let text = format!("{} has {count} connections here, the maximum", peer.subject);
            return Err(Refusal::new(RefusalKind::Overloaded, text));
        }
        *counts.entry(address).or_default() += 1;
        Ok(ConnectionPermit { limits: Arc::clone(self), of: Some((peer.subject, address)) })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Some((subject, address)) = self.of else { return };
        let mut known = self.limits.known.lock();
        let counts = known.others.get_mut(&subject).expect("every permit is counted");
        let count = counts.get_mut(&address).expect("every permit is counted");
        *count -= 1;
        if *count == 0 {
            counts.remove(&address);
        }
        if counts.is_empty() {
            known.others.remove(&subject);
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{ClientId, ClusterId, NodeId};

    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const ABROAD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn peer(subject: Subject) -> PeerIdentity {
        PeerIdentity { cluster: ClusterId::default(), subject }
    }

    #[test]
    fn the_last_connections_are_for_the_addresses_of_nodes() {
        let limits = ConnectionLimits::new();
        let most = CONNECTIONS_MAX - CONNECTIONS_FOR_NODES;
        assert!(limits.has_room(HOME, most - 1) && !limits.has_room(HOME, most));
        drop(limits.admit(peer(Subject::Node(NodeId([1; 32]))), HOME).unwrap());
        assert!(limits.has_room(HOME, CONNECTIONS_MAX - 1));
        assert!(!limits.has_room(HOME, CONNECTIONS_MAX) && !limits.has_room(ABROAD, most));
    }

    #[test]
    fn one_client_does_not_take_all_connections() {
        let limits = ConnectionLimits::new();
        let [one, other] = [1, 2].map(|id| peer(Subject::Client(ClientId([id; 16]))));
        let mut permits: Vec<_> =
            (0..CONNECTIONS_PER_CLIENT_MAX).map(|_| limits.admit(one, ABROAD).unwrap()).collect();
        assert_eq!(limits.admit(one, ABROAD).unwrap_err().kind, RefusalKind::Overloaded);
        for number in CONNECTIONS_PER_CLIENT_MAX..CONNECTIONS_PER_CERTIFICATE_MAX {
            permits.push(limits.admit(one, [127, 0, 9, number as u8 % 20].into()).unwrap());
        }
        assert_eq!(limits.admit(one, HOME).unwrap_err().kind, RefusalKind::Overloaded);
        limits.admit(other, ABROAD).unwrap();
        permits.pop();
        permits.push(limits.admit(one, HOME).unwrap());
        drop(permits);
        assert!(limits.known.lock().others.is_empty());
    }
}
