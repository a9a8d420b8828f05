//! A master is replaced: what it left unfinished, and what it still answers.

use ministry_client::data_path::DataPath;
use ministry_storage::{Digest, HOLE_DIGEST};
use ministry_types::NodeId;
use ministry_wire::data::ChangeId;

use super::*;

/// Returns digests of the first blocks of an object at one node.
fn blocks(cluster: &Cluster, id: NodeId, inode: InodeId) -> Vec<Digest> {
    let object = ObjectId { inode, pg: PgId(0) };
    cluster.stores[&id].digests(object, 0..50).unwrap()
}

/// The master dies while one of its slaves has a write, a truncation and a write behind it, and the
/// other has none of them.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_master_levels_what_was_interrupted() {
    let mut cluster = Cluster::new(3);
    let [master, ahead, behind]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let (plain, shortened) = (cluster.inode_in(0), InodeId(cluster.inode_in(0).0 + 1));
    let shortened = (shortened.0..).map(InodeId);
    let in_group = |inode: &InodeId| cluster.map.borrow().pgs.group_of(*inode, 0) == Some(PgId(0));
    let shortened = shortened.into_iter().find(in_group).unwrap();
    let client = cluster.client(1);
    for inode in [plain, shortened] {
        client.write(inode, 0, bytes(1, 150_000), CHUNK, &[], soon()).await.unwrap();
    }
    cluster.network.cut(master, behind);
    let mut tasks = JoinSet::new();
    for (inode, marks) in [(plain, vec![]), (shortened, vec![mark(1, 0)])] {
        let client = client.clone();
        tasks.spawn(
            async move { client.write(inode, 0, bytes(2, 8_192), CHUNK, &marks, soon()).await },
        );
    }
    for inode in [plain, shortened] {
        while blocks(&cluster, ahead, inode) == blocks(&cluster, behind, inode) {
            sleep(Duration::from_millis(5)).await;
        }
    }
    // The client fails too, so that nobody repeats the writes.
    tasks.shutdown().await;
    cluster.kill(master);
    cluster.order(0, ahead, &[ahead, behind]);
    let other = cluster.client(2);
    for (inode, marks) in [(plain, vec![]), (shortened, vec![mark(1, 0)])] {
        other.write(inode, 100_000, bytes(3, 100), CHUNK, &marks, soon()).await.unwrap();
        let (ahead, behind) = (blocks(&cluster, ahead, inode), blocks(&cluster, behind, inode));
        assert!(ahead == behind, "the members differ");
        assert_ne!(behind[0], HOLE_DIGEST);
    }
}

/// The reply of the first master is lost, another client reads the write and replaces it, and then the
/// write is repeated.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_at_the_next_master_has_its_effect_once() {
    let mut cluster = Cluster::new(3);
    let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let inode = cluster.inode_in(0);
    let streams = cluster.streams(Subject::Client(ClientId([1; 16])));
    let write = async |cluster: &Cluster, to: NodeId, epoch, number, seed| {
        let payload = bytes(seed, 5_000);
        let sums = checksums(0, &payload);
        let action = DataAction::Write {
            offset: 0,
            chunk: 0,
            chunk_bytes: CHUNK,
            checksums: sums,
            sync: false,
        };
        let change = Some(ChangeId { sender: streams.incarnation(), slot: 0, number });
        let object = ObjectId { inode, pg: PgId(0) };
        let request = DataRequest { change, ..DataRequest::new(object, epoch, action) };
        let address = cluster.map.borrow().address(to).unwrap();
        loop {
            let (request, payload) = (request.clone(), payload.clone());
            let reply = streams.request(to, address, request, payload, Duration::from_secs(5));
            let result = reply.await.unwrap().0.result;
            if !matches!(result, Err(DataError::Waiting(_) | DataError::Busy)) {
                return result;
            }
        }
    };
    let other = cluster.client(2);
    let read = async || other.read(inode, 0, 5_000, CHUNK, &[], soon()).await.unwrap();
    // Waits until the master serves.
    other.write(inode, 0, bytes(9, 100), CHUNK, &[], soon()).await.unwrap();
    let outcome = write(&cluster, master, Epoch(1), 1, 1).await;
    assert!(matches!(outcome, Ok(DataOutcome::Written { .. })), "{outcome:?}");
    cluster.kill(master);
    cluster.order(0, next, &[next, third]);
    other.write(inode, 0, bytes(2, 5_000), CHUNK, &[], soon()).await.unwrap();
    let epoch = cluster.map.borrow().pgs.get(PgId(0)).unwrap().epoch;
    assert_eq!(write(&cluster, next, epoch, 1, 1).await, outcome);
    assert!(read().await == bytes(2, 5_000));
    assert_eq!(write(&cluster, next, epoch, 2, 3).await, outcome);
    assert!(read().await == bytes(3, 5_000));
}

/// A master whose disk was replaced has no list of removed files.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_master_learns_from_a_member_that_a_file_was_removed() {
    let mut cluster = Cluster::new(3);
    let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let inode = cluster.inode_in(0);
    let client = cluster.client(1);
    client.write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await.unwrap();
    cluster.stores[&third].purge(ObjectId { inode, pg: PgId(0) }).unwrap();
    cluster.kill(master);
    cluster.order(0, next, &[next, third]);
    let late = client.write(inode, 0, bytes(2, 100), CHUNK, &[], soon()).await;
    assert_eq!(late, Err(DataFailure::Purged));
    assert!(cluster.stores[&next].is_purged(inode));
}

/// A master that is cut off from the others, but not from its clients, must not answer reads once it
/// may have been replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_master_does_not_answer_reads_with_old_data() {
    let mut cluster = Cluster::new(3);
    let [old, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let news = cluster.restart_without_news(old);
    let inode = cluster.inode_in(0);
    let reader = Subject::Client(ClientId([1; 16]));
    let reader = DataPath::new(cluster.router_with(reader, news.subscribe()));
    let writer = cluster.client(2);
    writer.write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await.unwrap();
    assert_eq!(reader.read(inode, 0, 100, CHUNK, &[], soon()).await, Ok(bytes(1, 100)));
    cluster.network.cut(old, next);
    cluster.network.cut(old, third);
    cluster.order(0, next, &[next, third]);
    writer.write(inode, 0, bytes(2, 100), CHUNK, &[], soon()).await.unwrap();
    let deadline = Instant::now() + Duration::from_millis(700);
    let read = reader.read(inode, 0, 100, CHUNK, &[], deadline).await;
    assert!(matches!(read, Err(DataFailure::TimedOut(_))), "{read:?}");
    news.send_replace(Arc::clone(&cluster.map.borrow()));
    assert_eq!(reader.read(inode, 0, 100, CHUNK, &[], soon()).await, Ok(bytes(2, 100)));
}

/// Only the master has the truncations, from a read. The minister drops its marks if it hears that they are outdated.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_master_does_not_confirm_truncations_that_its_slaves_lack() {
    let cluster = Cluster::new(4);
    let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let (client, inode, marks) =
        (cluster.client(1), cluster.inode_in(0), [mark(1, 0), mark(2, 9_000)]);
    client.write(inode, 0, bytes(1, 9_000), CHUNK, &[], soon()).await.unwrap();
    client.read(inode, 0, 1, CHUNK, &marks, soon()).await.unwrap();
    cluster.network.cut(master, next);
    cluster.network.cut(master, third);
    let action = DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK };
    let question = DataQuestion { pg: PgId(0), inode, truncates: vec![marks[0]], action };
    let other = (1..=4).map(node).find(|id| !cluster.members(0).contains(id)).unwrap();
    let (minister, nothing) = (cluster.router(Subject::Node(other)), Bytes::new());
    let (answer, ()) = tokio::join!(minister.ask(&question, &nothing, soon()), async {
        sleep(Duration::from_millis(200)).await;
        cluster.order(0, next, &[next, third]);
    });
    answer.unwrap();
    assert_eq!(
        client.read(inode, 0, 9_000, CHUNK, &marks[1..], soon()).await.unwrap(),
        vec![0; 9_000]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_open_an_object_leaves_the_in_sync_set_and_returns_with_a_copy() {
    for member in [0, 2] {
        let cluster = Cluster::new(3);
        let (client, inode, id) =
            (cluster.client(1), cluster.inode_in(0), cluster.members(0)[member]);
        let mut expected = bytes(1, 3 << 20).to_vec();
        client
            .write(inode, 0, expected.clone().into(), CHUNK, &[mark(1, 0)], soon())
            .await
            .unwrap();
        let (store, object) = (&cluster.stores[&id], ObjectId { inode, pg: PgId(0) });
        (0..3).for_each(|_| store.maintain().unwrap());
        let sums = ministry_storage::chunk_store::data_path(object).replace(".data", ".sum");
        (0..48).for_each(|at| assert!(cluster.disks[&id].damage(&sums, at, 0xff)));
        // Closes its files.
        for other in (1..200).map(|number| InodeId(inode.0 + number)) {
            store.describe(ObjectId { inode: other, ..object }).unwrap();
        }
        assert!(store.describe(object).is_err());
        cluster.govern();
        let until = soon();
        // The damaged master itself answers with an error.
        while let Err(failure) =
            client.write(inode, 0, bytes(2, 4_096), CHUNK, &[mark(1, 0)], until).await
        {
            assert!(member == 0 && Instant::now() < until, "{failure}");
            sleep(Duration::from_millis(50)).await;
        }
        expected[..4_096].copy_from_slice(&bytes(2, 4_096));
        let go_on_writing = async {
            loop {
                client
                    .write(inode, 0, bytes(2, 4_096), CHUNK, &[mark(1, 0)], soon())
                    .await
                    .unwrap();
            }
        };
        tokio::select! { () = cluster.until_whole() => {}, () = go_on_writing => {} }
        assert!(store.read(object, 0, 1 << 20, &[mark(1, 0)]).unwrap().data == expected[..1 << 20]);
        cluster.assert_members_equal();
    }
}
