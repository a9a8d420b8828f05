//! A cluster of one node in memory: what its president and its minister log before they serve.

mod deletion;
mod upgrade;

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ministry_namespace::Namespace;
use ministry_raft::{MemoryLog, MemorySpool};
use ministry_storage::{ChunkStoreOptions, MemoryDisk};
use ministry_transport::{BoxedStream, PeerIdentity, Subject};
use ministry_types::format::FeatureLevel;
use ministry_types::kv::MemoryKv;
use ministry_types::{ClientId, ClusterId, Epoch, Incarnation, LogIndex, SessionId, Timestamp};
use ministry_wire::minister::Refusal;
use tokio::time::sleep;

use ministry_types::InodeId;

use super::*;
use crate::government::Order;
use crate::ministry::Replica;

const ME: NodeId = NodeId([1; 32]);
const ROOT: MinistryId = MinistryId::ROOT;
/// Virtual time after which elections are over.
const SETTLED: Duration = Duration::from_secs(3);

/// A network without other hosts, and a clock that stands still.
struct Isolated;

impl Connector for Isolated {
    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        pending().boxed()
    }
}

impl Listener for Isolated {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxedStream, SocketAddr)>> {
        pending().boxed()
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

impl Clock for Isolated {
    fn now(&self) -> Timestamp {
        Timestamp(1)
    }
}

/// Starts the node with an empty state, so that it applies the whole log.
async fn start(log: &MemoryLog) -> Node {
    start_with(log, Arc::new(MemoryKv::default())).await
}

async fn start_with(log: &MemoryLog, kv: Arc<dyn Kv>) -> Node {
    start_at(log, kv, FeatureLevel::SUPPORTED).await
}

async fn start_at(log: &MemoryLog, kv: Arc<dyn Kv>, level: FeatureLevel) -> Node {
    let cluster = ClusterId([1; 16]);
    let peer = PeerIdentity { cluster, subject: Subject::Node(ME) };
    let options = ChunkStoreOptions::new(Incarnation(1));
    let parts = Parts {
        me: ME,
        profile: NodeProfile {
            address: Isolated.local_address().unwrap(),
            metrics_address: None,
            failure_domain: String::new(),
            offers_metadata: true,
            storage_weight: 1.0,
            version: String::new(),
            feature_level: level.0,
            stores: None,
        },
        security: Arc::new(Security::plain_for_simulation(peer)),
        connector: Arc::new(Isolated),
        listener: Box::new(Isolated),
        clock: Arc::new(Isolated),
        cpu: CpuSource::Modelled(Default::default()),
        kv,
        log: NodeLog::Memory(log.clone()),
        spool: Arc::new(MemorySpool::default()),
        chunks: Arc::new(ChunkStore::open(Arc::new(MemoryDisk::default()), options).unwrap()),
        history: Arc::new(MemoryDisk::default()),
        shelves: crate::cold::no_shelves(),
        entropy: crate::cold::system_entropy(),
        threads: Threads::InPlace,
        raft: Settings::simulation(1),
        recovery: RecoverySettings::default(),
        sizing: Default::default(),
        leased_inodes_max: 64,
        clerk_reads: true,
        disk_sets_weight: true,
        founding: Some(Founding { cluster, authority: "none".to_owned(), initial_nodes: 1 }),
        seeds: Vec::new(),
        host_name: None,
        device: String::new(),
        fatal: Fatal::new(),
        marker: Arc::new(|_| Ok(())),
    };
    let node = Node::start(parts).await.unwrap();
    sleep(SETTLED).await;
    node
}

async fn carry_out(node: &Node, order: Order) {
    node.log.order(order, String::new()).await.unwrap();
    sleep(SETTLED).await;
}

async fn with_ministry() -> (Node, Arc<Replica>) {
    let node = start(&MemoryLog::new(Duration::from_millis(1))).await;
    let (members, root, path) = (vec![ME], InodeId::ROOT, "/".to_owned());
    carry_out(&node, Order::CreateMinistry { ministry: ROOT, members, root, path }).await;
    let replica = node.replicas.get(ROOT).unwrap();
    assert_eq!(replica.serves(), Some(Epoch(1)));
    (node, replica)
}

const REAPPOINT: Order = Order::Appoint { ministry: ROOT, minister: ME, succeeds: Epoch(1) };

#[tokio::test(start_paused = true)]
async fn only_the_first_president_logs_the_feature_level() {
    let log = MemoryLog::new(Duration::from_millis(1));
    let node = start(&log).await;
    let events = node.log.machine.events(LogIndex(0), 3).unwrap();
    let orders: Vec<_> = events.into_iter().map(|event| event.order).collect();
    assert_eq!(orders, ["found", "level", "register"]);
    let before = node.log.machine.applied_index().0;
    node.shut_down().await;

    let node = start(&log).await;
    assert!(node.log.is_president() && node.log.is_at_level());
    assert_eq!(node.log.machine.applied_index().0, before + 1, "the blank entry of the term");
}

#[tokio::test(start_paused = true)]
async fn only_the_first_minister_logs_the_feature_level() {
    let (node, replica) = with_ministry().await;
    assert_eq!(Namespace::new(ROOT.0, ROOT).level(&*node.kv).unwrap(), FeatureLevel::SUPPORTED);
    let before = replica.applied().0;
    carry_out(&node, REAPPOINT).await;
    assert_eq!(replica.serves(), Some(Epoch(2)));
    assert_eq!(replica.applied().0, before + 1, "the entry of the reign");
}

#[tokio::test(start_paused = true)]
async fn a_minister_does_not_serve_in_the_next_reign_of_its_node() {
    let (node, replica) = with_ministry().await;
    let (session, client) = (SessionId([1; 16]), ClientId([1; 16]));
    let first = replica.minister().unwrap();
    first.open_session(session, client).await.unwrap();
    carry_out(&node, REAPPOINT).await;
    let second = replica.minister().unwrap();
    assert!(matches!(first.reign.serving_for(session, client), Err(Refusal::NotMinister { .. })));
    assert!(matches!(second.reign.serving_for(session, client), Err(Refusal::ReclaimFirst { .. })));
}
