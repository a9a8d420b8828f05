//! Counts what each client requests of this node, for `ministryctl top`.
//!
//! A counter belongs to the connections of a client and ends with the last of them. So their number is bounded by the
//! number of connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use ministry_transport::PeerIdentity;
use ministry_types::{ClientId, MinistryId};
use ministry_wire::admin::{ClientActivity, UserActivity};
use ministry_wire::hello::Subject;
use parking_lot::Mutex;

/// Pairs of ministry and user that are counted for one client. With more, their counts begin again, and one
/// look of `top` shows too little.
const USERS_MAX: usize = 256;

/// The requests of one client since it connected.
#[derive(Debug, Default)]
pub struct Activity {
    changes: AtomicU64,
    queries: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    users: Mutex<BTreeMap<(MinistryId, u32), UserActivity>>,
}

impl Activity {
    /// Counts a change of names or attributes.
    pub fn changed(&self, ministry: MinistryId, uid: u32) {
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.count_user(ministry, uid, |user| user.changes += 1);
    }

    /// Counts a query for names or attributes.
    pub fn queried(&self, ministry: MinistryId, uid: u32) {
        self.queries.fetch_add(1, Ordering::Relaxed);
        self.count_user(ministry, uid, |user| user.queries += 1);
    }

    fn count_user(&self, ministry: MinistryId, uid: u32, count: fn(&mut UserActivity)) {
        let mut users = self.users.lock();
        if users.len() >= USERS_MAX && !users.contains_key(&(ministry, uid)) {
            users.clear();
        }
        count(users.entry((ministry, uid)).or_insert(UserActivity {
            ministry,
            uid,
            changes: 0,
            queries: 0,
        }));
    }

    /// Counts file data that the client has read.
    pub fn read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts file data that the client has written.
    pub fn wrote(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The activity of all clients that are connected to this node.
#[derive(Debug, Default)]
pub(crate) struct Activities {
    clients: Mutex<BTreeMap<(ClientId, IpAddr), Weak<Activity>>>,
}

impl Activities {
    /// Returns the counter of a new connection. Those of other nodes are not shown.
    pub fn of(&self, peer: PeerIdentity, address: SocketAddr) -> Arc<Activity> {
        let client = match peer.subject {
            Subject::Client(client) | Subject::Operator(client) => client,
            Subject::Node(_) => return Arc::default(),
        };
        let mut clients = self.clients.lock();
        let known = clients.entry((client, address.ip())).or_default();
        if let Some(activity) = known.upgrade() {
            return activity;
        }
        let activity = Arc::default();
        *known = Arc::downgrade(&activity);
        clients.retain(|_, known| known.strong_count() > 0);
        activity
    }

    /// Returns the counters of all clients with a connection.
    pub fn report(&self) -> Vec<ClientActivity> {
        let mut found = Vec::new();
        for ((client, address), activity) in self.clients.lock().iter() {
            let Some(activity) = activity.upgrade() else { continue };
            let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
            found.push(ClientActivity {
                client: *client,
                address: *address,
                changes: count(&activity.changes),
                queries: count(&activity.queries),
                read_bytes: count(&activity.read_bytes),
                written_bytes: count(&activity.written_bytes),
                users: activity.users.lock().values().copied().collect(),
            });
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn a_client_counts_once_however_many_connections_it_has() {
        let activities = Activities::default();
        let peer = |subject| PeerIdentity { cluster: ClusterId::default(), subject };
        let client = peer(Subject::Client(ClientId([1; 16])));
        let address = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let node = activities.of(peer(Subject::Node(NodeId([2; 32]))), address(1));
        let (one, other) = (activities.of(client, address(2)), activities.of(client, address(3)));
        node.wrote(1);
        one.changed(MinistryId(1), 7);
        other.changed(MinistryId(1), 8);
        one.queried(MinistryId(1), 7);
        other.wrote(5);
        other.read(6);
        drop(one);
        let found = activities.report();
        assert_eq!(found.len(), 1);
        let counts = (found[0].changes, found[0].queries);
        assert_eq!((counts, found[0].read_bytes, found[0].written_bytes), ((2, 1), 6, 5));
        let users = found[0].users.iter().map(|user| (user.uid, user.changes, user.queries));
        assert!(users.eq([(7, 1, 1), (8, 1, 0)]));
        drop(other);
        assert_eq!(activities.report(), []);
        let _next = activities.of(peer(Subject::Client(ClientId([3; 16]))), address(4));
        assert_eq!(activities.clients.lock().len(), 1, "the first client is forgotten");
    }
}
