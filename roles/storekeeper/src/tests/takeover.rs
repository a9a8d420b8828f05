//! A master is replaced: what it left unfinished, and what it still answers.

use ministry_client::data_path::DataPath;
use ministry_storage::{Digest, HOLE_DIGEST};
use ministry_transport::data_stream::DataStreams;
use ministry_types::NodeId;
use ministry_wire::data::ChangeId;

use super::*;

/// Returns digests of the first blocks of an object at one node.
fn blocks(cluster: &Cluster, id: NodeId, inode: InodeId) -> Vec<Digest> {
    let object = ObjectId { inode, shard: ShardId(0) };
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
    let in_group = |inode: &InodeId| cluster.map.borrow().group_of(*inode, 0) == Some(PgId(0));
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

/// A client that chooses the ids of its writes, and another client of the same file in group 0.
struct Repeater {
    streams: Arc<DataStreams>,
    other: DataPath,
    inode: InodeId,
}

impl Repeater {
    /// Makes write 1, whose reply counts as lost.
    async fn begin(cluster: &Cluster) -> Repeater {
        let streams = cluster.streams(Subject::Client(ClientId([1; 16])));
        let inode = splits::files_of_half(cluster, 1).next().unwrap();
        let repeater = Repeater { streams, other: cluster.client(2), inode };
        repeater.write(cluster, 1).await;
        repeater
    }

    /// Sends the write with this number to the master, until it is done.
    async fn write(&self, cluster: &Cluster, number: u64) {
        let payload = bytes(number, 5_000);
        let action = DataAction::Write {
            offset: 0,
            chunk: 0,
            chunk_bytes: CHUNK,
            checksums: checksums(0, &payload),
            sync: false,
        };
        let change = Some(ChangeId { sender: self.streams.incarnation(), slot: 0, number });
        let (object, map) =
            (ObjectId { inode: self.inode, shard: ShardId(0) }, cluster.map.borrow().clone());
        let pg = map.pools.group_of(object);
        let group = map.pgs.get(pg).unwrap();
        let request = DataRequest { change, ..DataRequest::new(pg, object, group.epoch, action) };
        let address = map.address(group.master).unwrap();
        loop {
            let (request, payload, limit) =
                (request.clone(), payload.clone(), Duration::from_secs(5));
            let reply = self.streams.request(group.master, address, request, payload, limit).await;
            match reply.unwrap().0.result {
                Err(DataError::Waiting(_) | DataError::Busy) => {
                    sleep(Duration::from_millis(2)).await
                }
                result => {
                    return assert!(
                        matches!(result, Ok(DataOutcome::Written { .. })),
                        "{result:?}"
                    );
                }
            }
        }
    }

    async fn overwrite(&self) {
        self.other.write(self.inode, 0, bytes(9, 5_000), CHUNK, &[], soon()).await.unwrap();
    }

    async fn read(&self) -> Bytes {
        self.other.read(self.inode, 0, 5_000, CHUNK, &[], soon()).await.unwrap()
    }

    /// Checks that write 1 has no second effect, and that the next one has its effect.
    async fn repeat(&self, cluster: &Cluster) {
        self.write(cluster, 1).await;
        assert!(self.read().await == bytes(9, 5_000), "the write was applied again");
        self.write(cluster, 2).await;
        assert!(self.read().await == bytes(2, 5_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_at_the_next_master_has_its_effect_once() {
    let mut cluster = Cluster::new(3);
    let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let repeater = Repeater::begin(&cluster).await;
    cluster.kill(master);
    cluster.order(0, next, &[next, third]);
    repeater.overwrite().await;
    repeater.repeat(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_after_a_split_has_its_effect_once() {
    let cluster = Cluster::new(3);
    let repeater = Repeater::begin(&cluster).await;
    cluster.split(0);
    repeater.overwrite().await;
    repeater.repeat(&cluster).await;
}

/// The president makes the preferred member master again as soon as it is in sync.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_at_a_restarted_master_has_its_effect_once() {
    let mut cluster = Cluster::new(3);
    let master = cluster.members(0)[0];
    let repeater = Repeater::begin(&cluster).await;
    cluster.govern();
    cluster.kill(master);
    repeater.overwrite().await;
    cluster.start(master);
    let mut map = cluster.map.subscribe();
    let is_back = map.wait_for(|map| map.pgs.groups[0].master == master);
    drop(timeout(Duration::from_secs(10), is_back).await.unwrap().unwrap());
    repeater.repeat(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_at_a_levelled_member_has_its_effect_once() {
    let mut cluster = Cluster::new(3);
    let [master, ahead, behind]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let repeater = Repeater::begin(&cluster).await;
    cluster.network.cut(master, behind);
    let differ = async {
        while blocks(&cluster, ahead, repeater.inode) == blocks(&cluster, behind, repeater.inode) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = repeater.overwrite() => panic!("a member lacks the write"),
        () = differ => {}
    }
    cluster.kill(master);
    cluster.order(0, ahead, &[ahead, behind]);
    assert!(repeater.read().await == bytes(9, 5_000));
    cluster.order(0, behind, &[ahead, behind]);
    repeater.repeat(&cluster).await;
}

/// A master whose disk was replaced has no list of removed files.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_master_learns_from_a_member_that_a_file_was_removed() {
    let mut cluster = Cluster::new(3);
    let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let inode = cluster.inode_in(0);
    let client = cluster.client(1);
    client.write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await.unwrap();
    cluster.register(inode, crate::Registered::Removed);
    cluster.stores[&third].purge(ObjectId { inode, shard: ShardId(0) }).unwrap();
    cluster.kill(master);
    cluster.order(0, next, &[next, third]);
    let late = client.write(inode, 0, bytes(2, 100), CHUNK, &[], soon()).await;
    assert_eq!(late, Err(DataFailure::Purged));
    assert!(cluster.stores[&next].is_purged(inode));
}

/// Replaces a master that gets no new maps, and overwrites a file. A reader with the old map must get no answer.
async fn read_at_a_replaced_master(is_cut_off: bool) {
    let mut cluster = Cluster::new(3);
    let [old, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    let news = cluster.restart_without_news(old);
    let inode = cluster.inode_in(0);
    let reader = Subject::Client(ClientId([1; 16]));
    let reader = DataPath::new(cluster.router_with(reader, news.subscribe()));
    let writer = cluster.client(2);
    writer.write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await.unwrap();
    assert_eq!(reader.read(inode, 0, 100, CHUNK, &[], soon()).await, Ok(bytes(1, 100)));
    if is_cut_off {
        cluster.network.cut(old, next);
        cluster.network.cut(old, third);
    }
    cluster.order(0, next, &[next, third]);
    writer.write(inode, 0, bytes(2, 100), CHUNK, &[], soon()).await.unwrap();
    let deadline = Instant::now() + Duration::from_millis(700);
    let read = reader.read(inode, 0, 100, CHUNK, &[], deadline).await;
    assert!(matches!(read, Err(DataFailure::TimedOut(_))), "{read:?}");
    news.send_replace(Arc::clone(&cluster.map.borrow()));
    assert_eq!(reader.read(inode, 0, 100, CHUNK, &[], soon()).await, Ok(bytes(2, 100)));
}

/// A master that is cut off from the others, but not from its clients, must not answer reads once it
/// may have been replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_master_does_not_answer_reads_with_old_data() {
    read_at_a_replaced_master(true).await;
}

/// The replaced master answers the new one, but its cluster map is old. So its loans are still good for reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_master_waits_for_the_loans_of_a_node_with_an_older_map() {
    read_at_a_replaced_master(false).await;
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
    let question = DataQuestion { shard: ShardId(0), inode, truncates: vec![marks[0]], action };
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
        let (store, object) = (&cluster.stores[&id], ObjectId { inode, shard: ShardId(0) });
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

#[tokio::test]
async fn a_master_that_never_has_the_newest_map_answers_reads() {
    let mut cluster = Cluster::new(3);
    cluster.restart_lagging(cluster.members(0)[0]);
    let (client, inode, data) = (cluster.client(1), cluster.inode_in(0), bytes(1, 100));
    client.write(inode, 0, data.clone(), CHUNK, &[], soon()).await.unwrap();
    // In a pause between reads, the master's map would catch up with its last loan.
    let others = async {
        loop {
            let (other, pause) = (cluster.client(2), Duration::from_millis(200));
            let read = timeout(pause, other.read(inode, 0, 100, CHUNK, &[], soon()));
            let _either_way = tokio::join!(read, sleep(pause));
        }
    };
    tokio::select! {
        read = client.read(inode, 0, 100, CHUNK, &[], soon()) => assert_eq!(read, Ok(data)),
        () = others => {}
    }
}
