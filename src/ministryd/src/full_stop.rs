//! Lets a node with the data folder of an old release wait until a majority runs this release.
//!
//! A cluster that is older than the last release is upgraded with a full stop, which cannot be rolled back.
//! If the package is installed on one node too early, that node waits here, and the old package can
//! still be put back. A waiting node listens on its port, so that the other waiting nodes can count it.
//!
//! # Invariants
//!
//! Nothing in the data folder is changed during the wait.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ministry_storage::{FolderLock, Marker};
use ministry_transport::server::{Handler, Incoming};
use ministry_transport::{
    Dialer, Identity, PeerIdentity, Revocations, Security, Server, Service, TcpConnector,
};
use ministry_types::format::{DATA_FOLDER_FORMAT, FeatureLevel, WIRE_VERSION};
use ministry_types::settings::NodeSettings;
use ministry_types::{Address, NodeId};
use ministry_wire::hello::{Refusal, RefusalKind};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::{folder, port};

/// Pause between two rounds of calls.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Interval at which the log repeats what the node waits for.
const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// What the log, the health page and refused callers are told.
pub const REASON: &str = "the data folder is from an older release, so this node waits until a \
     majority of the nodes runs the new one: stop the other nodes, upgrade and start them, or \
     install the old package here again; the folder is unchanged";

/// A node that must wait.
pub struct Wait {
    /// Id of the node.
    pub node: NodeId,
    identity: Identity,
    /// The other nodes, as the old release has last saved them.
    others: BTreeSet<Address>,
    _lock: FolderLock,
}

impl Wait {
    /// Returns the wait that a data folder needs, if any. A folder that is unusable needs none, because
    /// opening it reports the cause.
    pub fn of(path: &Path, settings: &NodeSettings) -> Result<Option<Wait>, Failure> {
        let is_old = Marker::read(path).is_ok_and(|marker| {
            marker.format == DATA_FOLDER_FORMAT && marker.level < FeatureLevel::SERVED_MIN
        });
        if !is_old || !folder::has_readable_stores(path) {
            return Ok(None);
        }
        let Ok(folder::Inspected { identity, node, .. }) = folder::inspect(path) else {
            return Ok(None);
        };
        let mut others = BTreeSet::from_iter(folder::read_addresses(path));
        others.remove(&settings.address().map_err(Failure::usage)?);
        // With an expired certificate the node can meet nobody, and only its stores can renew that.
        if others.is_empty() || identity.validity().1 <= folder::now_seconds() {
            return Ok(None);
        }
        let lock = FolderLock::take(path).map_err(Failure::folder)?;
        Ok(Some(Wait { node, identity, others, _lock: lock }))
    }

    /// Returns when the node may open its folder. Cancel safe.
    pub async fn run(self, settings: &NodeSettings) -> Result<(), Failure> {
        let security = Arc::new(Security::tls(self.identity.clone()).map_err(Failure::folder)?);
        let met = Arc::new(MetNodes(Mutex::new(BTreeSet::from([self.node]))));
        let listener = port::listen(settings).await?;
        let server =
            Server::new(listener, Arc::clone(&security), Revocations::default(), met.clone());
        let dialer = Dialer::new(Arc::new(TcpConnector), security, Revocations::default());
        tokio::select! {
            () = server.run() => {}
            () = self.meet_majority(&dialer, &met) => {}
        }
        Ok(())
    }

    async fn meet_majority(&self, dialer: &Dialer, met: &MetNodes) {
        let nodes = self.others.len() + 1;
        let needed = nodes / 2 + 1;
        let mut next_reminder = Instant::now();
        loop {
            let calls = self.others.iter().map(|address| met.call(dialer, address));
            let has_running_node = join_all(calls).await.contains(&Some(Upgraded::Running));
            let upgraded = met.0.lock().len();
            // A node that runs has met the majority itself.
            if has_running_node || upgraded >= needed {
                tracing::info!("a majority runs this release; upgrading the data folder");
                return;
            }
            if Instant::now() >= next_reminder {
                next_reminder = Instant::now() + REMINDER_INTERVAL;
                tracing::warn!(upgraded, needed, nodes, "{REASON}");
            }
            sleep(ROUND_PAUSE).await;
        }
    }
}

/// The state of a node that has this release.
#[derive(PartialEq, Eq)]
enum Upgraded {
    Waiting,
    Running,
}

/// The nodes that are known to have this release, including this one.
struct MetNodes(Mutex<BTreeSet<NodeId>>);

impl MetNodes {
    /// Counts a peer if it is a node of this release, and returns its id then.
    fn count(&self, peer: PeerIdentity, wire_version: u32) -> Option<NodeId> {
        let node = peer.node().filter(|_| wire_version == WIRE_VERSION)?;
        self.0.lock().insert(node);
        Some(node)
    }

    /// Returns the state of the node at an address. `None`: it is away, or has an older release.
    async fn call(&self, dialer: &Dialer, address: &Address) -> Option<Upgraded> {
        for address in dialer.resolver().resolve(address).await.ok()? {
            let Ok((_, peer, wire_version)) = dialer.negotiate(address, None, Service::Node).await
            else {
                continue;
            };
            let node = self.count(peer, wire_version)?;
            return match dialer.connect(address, Some(node), Service::Raft).await {
                Ok(_) => Some(Upgraded::Running),
                Err(_) => Some(Upgraded::Waiting),
            };
        }
        None
    }
}

impl Handler for MetNodes {
    fn admit(&self, service: Service, _peer: Option<&PeerIdentity>) -> Result<(), Refusal> {
        match service {
            Service::Node => Ok(()),
            _ => Err(Refusal::new(RefusalKind::NotServed, REASON)),
        }
    }

    fn handle(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        self.count(incoming.known_peer(), incoming.wire_version);
        std::future::ready(()).boxed()
    }
}
