//! Requests reach the minister, even if it has changed.

use std::time::Duration;

use ministry_client::{BootClock, Caching, Client, ClientConfig, ConnectError, NewObject};
use ministry_transport::{PeerIdentity, Security, Subject};
use ministry_types::format::FeatureLevel;
use ministry_types::{ClientId, ClusterId, FsError, InodeId, MinistryId};
use tokio::time::Instant;

use crate::cluster::{Call, Cluster, Fault, node, root};
use crate::network::Network;

const ROOT: InodeId = InodeId::ROOT;

#[tokio::test(start_paused = true)]
async fn the_hint_of_a_refusing_node_is_followed_at_once() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    client.getattr(&root(), ROOT).await.unwrap();
    cluster.appoint(MinistryId::ROOT, node(2));
    let began = Instant::now();
    client.create(&root(), ROOT, b"a", NewObject::file(0o644)).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(10), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_request_at_a_silent_minister_goes_to_its_successor_without_waiting_it_out() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    client.getattr(&root(), ROOT).await.unwrap();
    cluster.inject(&[Fault::ReplyLost]);
    let began = Instant::now();
    let succession = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.appoint(MinistryId::ROOT, node(3));
        cluster.publish_minister(MinistryId::ROOT);
    };
    let caller = root();
    let create = client.create(&caller, ROOT, b"a", NewObject::file(0o644));
    let (created, ()) = tokio::join!(create, succession);
    created.unwrap();
    assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_inode_that_went_to_another_ministry_is_found_there() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let directory = client.create(&root(), ROOT, b"d", NewObject::directory(0o755)).await.unwrap();
    let second = MinistryId(2);
    cluster.form(second, InodeId(1 << 40), InodeId(2 << 40));
    cluster.give_away(directory.inode, MinistryId::ROOT, second);
    let publication = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        cluster.publish_owner(directory.inode, second);
    };
    let create =
        async { client.create(&root(), directory.inode, b"f", NewObject::file(0o644)).await };
    let (made, ()) = tokio::join!(create, publication);
    assert!(made.unwrap().inode.0 >= 1 << 40, "made by the second ministry");
    let listing = client.list(&root(), ROOT, 0, 10, true).await.unwrap();
    let attributes = listing.entries[0].attributes.as_ref().expect("asked for at the owner");
    assert_eq!(attributes.inode, directory.inode);
    assert_eq!(client.lookup(&root(), ROOT, b"d").await.unwrap().inode, directory.inode);
    let found = client.resolve(&root(), b"/d/f").await.unwrap();
    assert_eq!(client.path_of(&root(), found.inode).await.unwrap(), b"/d/f");
}

#[tokio::test(start_paused = true)]
async fn an_inode_that_no_ministry_owns_is_stale_once_the_president_says_so() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let unknown = InodeId(7 << 40);
    assert_eq!(client.getattr(&root(), unknown).await, Err(FsError::Stale));
    // The next map may give the number to a ministry, and this client's map may be an old one.
    cluster.set_president(None);
    let caller = root();
    let mut asked = std::pin::pin!(client.getattr(&caller, unknown));
    let waiting = tokio::time::timeout(Duration::from_secs(5), &mut asked).await;
    assert!(waiting.is_err(), "{waiting:?}");
    cluster.set_president(Some(node(3)));
    assert_eq!(asked.await, Err(FsError::Stale));
}

#[tokio::test(start_paused = true)]
async fn a_new_map_reaches_an_idle_client_at_once() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let mut map = client.map();
    let known = map.borrow_and_update().version;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let began = Instant::now();
    cluster.publish_minister(MinistryId::ROOT);
    let newer = map.wait_for(|map| map.version > known);
    tokio::time::timeout(Duration::from_secs(1), newer).await.unwrap().unwrap();
    assert!(began.elapsed() < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn room_is_told_by_whichever_node_knows() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    assert_eq!(client.statfs().await.unwrap().total_bytes, 42);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reaches_nobody_says_whom_it_asked() {
    let identity = PeerIdentity {
        cluster: ClusterId::default(),
        subject: Subject::Client(ClientId::default()),
    };
    let config = |addresses| ClientConfig {
        security: Security::plain_for_simulation(identity).into(),
        connector: std::sync::Arc::new(Network::default()),
        addresses,
        rng_seed: Some(1),
        clock: std::sync::Arc::new(BootClock),
        cache: Caching::Read,
    };
    let error = Client::connect(config(vec![])).await.unwrap_err();
    assert_eq!(error, ConnectError::NoAddresses);
    let address = ([127, 0, 0, 1], 7).into();
    let error = Client::connect(config(vec![address])).await.unwrap_err();
    assert!(error.to_string().contains("127.0.0.1:7"), "{error}");
}

/// The futures must be `Send`, because tasks of a multi-threaded runtime run them.
#[test]
fn calls_can_be_sent_to_other_threads() {
    fn sent<T: Send>(_: &T) {}
    fn calls(client: &Client, handle: &ministry_client::FileHandle) {
        let caller = root();
        sent(&client.lookup(&caller, ROOT, b"a"));
        sent(&client.list(&caller, ROOT, 0, 1, true));
        sent(&client.create(&caller, ROOT, b"a", NewObject::file(0)));
        sent(&client.setattr(&caller, ROOT, Default::default()));
        sent(&client.create_and_open(&caller, ROOT, b"a", 0, Default::default(), true));
        sent(&client.read(handle, 0, 1));
        sent(&client.write(handle, 0, Default::default()));
        sent(&client.fsync(handle, true));
        sent(&client.statfs());
        sent(&client.shutdown());
    }
    let _ = calls;
}

#[tokio::test(start_paused = true)]
async fn clients_poll_all_nodes_for_the_map() {
    let (cluster, mut clients) = (Cluster::start(), Vec::new());
    for _ in 0..60 {
        clients.push(cluster.client().await);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let polls = [1, 2, 3].map(|number| cluster.answered(Call::Poll(node(number))));
    assert!(polls.iter().all(|polls| (15..50).contains(polls)), "{polls:?}");
}

#[tokio::test(start_paused = true)]
async fn batches_of_a_migration_do_not_reset_the_backoff() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    cluster.inject(&[Fault::DoneButUnknown; 300]);
    let batches = async {
        for inode in 1000..1200 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            cluster.publish_owner(InodeId(inode), MinistryId::ROOT);
        }
    };
    let caller = root();
    tokio::select! {
        _ = client.create(&caller, ROOT, b"a", NewObject::file(0o644)) => {}
        () = batches => {}
    }
    let attempts = 300 - cluster.faults_left();
    assert!((5..15).contains(&attempts), "{attempts} attempts in a second");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_below_the_level_of_the_last_release_is_not_used_until_it_is_finalized() {
    let cluster = Cluster::start();
    cluster.announce_level(FeatureLevel(3));
    let (client, _) = cluster.client().await;
    assert_eq!(client.getattr(&root(), ROOT).await, Err(FsError::TimedOut));
    assert!(client.outdated_cluster().await.contains("upgrade finalize"));
    cluster.announce_level(FeatureLevel::SERVED_MIN);
    client.getattr(&root(), ROOT).await.unwrap();
}
