//! The rules for cold data that random faults rarely meet. The ledger here refuses no step.

use futures::FutureExt;
use ministry_cold::{MemoryShelf, Shelf};
use ministry_storage::Disk;
use ministry_storage::chunk_store::data_path;
use ministry_types::cold::{
    ColdChunk, Content, LedgerReply, LedgerRequest, MARKED, Segment, SegmentChange, SegmentStep,
    Stage,
};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::tiers::{Bucket, Place, Tier, TierChange, TierId, Tiers};
use ministry_types::{MapVersion, NodeId, Timestamp};
use ministry_wire::data::cold::{ColdAction, ColdOrder};
use parking_lot::Mutex;

use super::*;

const SIZE: usize = 40_000;
const MARK: TruncateMark = TruncateMark { sequence: MARKED, size: SIZE as u64 };

/// A file of one segment, which is in the tier and is released.
struct ColdFile {
    cluster: Cluster,
    inode: InodeId,
    logged: Arc<Mutex<ColdChunk>>,
}

fn log(chunk: &mut ColdChunk, SegmentChange { start, id, step }: SegmentChange) {
    if let SegmentStep::Begin { end, tier, sequence, .. } = step {
        let (bytes, stage, content) = (start..end, Stage::Copying, Content::default());
        return chunk.segments.push(Segment {
            bytes,
            id,
            tier,
            stage,
            sequence,
            cuts: Vec::new(),
            stripe: Default::default(),
            content,
        });
    }
    let segment = &mut chunk.segments[0];
    segment.stage = match step {
        SegmentStep::Commit(content) => {
            segment.content = content;
            Stage::Cold { is_released: false }
        }
        SegmentStep::Released => Stage::Cold { is_released: true },
        SegmentStep::Thaw { round } => Stage::Thawing { round },
        SegmentStep::Thawed { is_held, .. } => Stage::Retired { is_held },
        other => panic!("{other:?}"),
    };
}

impl ColdFile {
    async fn new() -> ColdFile {
        let (mut cluster, mut tiers) = (Cluster::new(3), Tiers::default());
        let place = Place::Bucket(Bucket::parse("s3://cold", None, None).unwrap());
        let tier = Tier { segment_bytes: 64 << 10, ..Tier::new("cold", place) };
        tiers.apply(&TierChange::Create(tier), &Default::default(), MapVersion(1)).unwrap();
        let logged =
            Arc::new(Mutex::new(ColdChunk { sequence: MARKED, segments: Vec::new(), next: None }));
        let (tiers, shared, cold) =
            (Arc::new(tiers), Arc::clone(&logged), &mut cluster.environment.cold);
        let shelf: Arc<dyn Shelf> = Arc::new(MemoryShelf::new(Timestamp::default));
        cold.tiers = Arc::new(move || Arc::clone(&tiers));
        cold.pieces.shelves = Arc::new(move |_| Ok(Arc::clone(&shelf)));
        cold.ledger = Arc::new(move |LedgerRequest { change, .. }| {
            let mut chunk = shared.lock();
            let is_changed = change.map(|change| log(&mut chunk, change)).is_some();
            std::future::ready(Some(LedgerReply { is_changed, chunk: Some(chunk.clone()) })).boxed()
        });
        let mut file = ColdFile { inode: cluster.inode_in(0), cluster, logged };
        file.lose_power();
        let client = file.cluster.client(1);
        client.write(file.inode, 0, bytes(1, SIZE), CHUNK_BYTES, &[MARK], soon()).await.unwrap();
        file.order(ColdOrder::Cool { tier: TierId(1), sequence: MARKED }).await;
        file.order(ColdOrder::Release(file.record().id)).await;
        assert!(file.replicas().iter().all(|bytes| *bytes == vec![0; SIZE]));
        file
    }

    fn lose_power(&mut self) {
        for id in [1, 2, 3].map(node) {
            self.cluster.kill(id);
            self.cluster.disks[&id].crash(None);
        }
        [1, 2, 3].into_iter().for_each(|number| self.cluster.start(node(number)));
    }

    fn replicas(&self) -> [Bytes; 3] {
        let object = ObjectId { inode: self.inode, shard: ShardId(0) };
        [1, 2, 3].map(|id| self.cluster.stores[&node(id)].read_as_is(object, 0, SIZE).unwrap().data)
    }

    fn record(&self) -> Segment {
        self.logged.lock().segments[0].clone()
    }

    async fn ask(&self, truncates: Vec<TruncateMark>, action: DataAction) -> DataOutcome {
        let map = Arc::clone(&self.cluster.map.borrow());
        let (pg, object) = (PgId(0), ObjectId { inode: self.inode, shard: ShardId(0) });
        let group = map.pgs.get(pg).unwrap();
        let request =
            DataRequest { truncates, ..DataRequest::new(pg, object, group.epoch, action) };
        let minister = self.cluster.streams(Subject::Node(node(9)));
        let (master, address) = (group.master, map.address(group.master).unwrap());
        let answer =
            minister.request(master, address, request, Bytes::new(), Duration::from_secs(20));
        answer.await.unwrap().0.result.unwrap()
    }

    async fn order(&self, order: ColdOrder) {
        let action = DataAction::Cold(ColdAction::Order { start: 0, order });
        while self.ask(Vec::new(), action.clone()).await == DataOutcome::Pending {}
    }

    async fn read(&self, marks: &[TruncateMark]) -> Result<Bytes, DataFailure> {
        self.cluster.client(2).read(self.inode, 0, SIZE as u64, CHUNK_BYTES, marks, soon()).await
    }

    /// Logs a cut, and returns the marks with it.
    fn cut(&self, size: u64) -> [TruncateMark; 2] {
        let (mut chunk, marks) = (self.logged.lock(), [MARK, mark(MARKED + 1, size)]);
        chunk.sequence += 1;
        assert!(chunk.segments[0].cut(&marks, &[]));
        marks
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_slave_shows_the_hole_of_a_cold_segment() {
    let file = ColdFile::new().await;
    let reader = file.cluster.client(2);
    // Three reads at once go to all members.
    let reads = [(); 3].map(|()| reader.read_any(file.inode, 0, 10, CHUNK_BYTES, &[MARK], soon()));
    assert_eq!(futures::future::join_all(reads).await, vec![Ok(bytes(1, SIZE).slice(..10)); 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_from_before_a_cut_is_refused_if_the_object_or_the_record_has_that() {
    let stale = Err(DataFailure::StaleTruncate { current: MARKED + 1 });
    let file = ColdFile::new().await;
    file.ask(file.cut(100).into(), DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK_BYTES })
        .await;
    assert!(file.read(&[MARK]).await == stale);

    let file = ColdFile::new().await;
    let marks = file.cut(100);
    file.order(ColdOrder::Thaw(file.record().id)).await;
    assert!(file.read(&[MARK]).await == stale, "the thaw has left out what is cut");
    let mut expected = bytes(1, SIZE)[..100].to_vec();
    expected.resize(SIZE, 0);
    assert!(file.replicas().iter().all(|bytes| *bytes == expected));
    assert!(file.read(&marks).await == Ok(expected.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thaw_notices_a_commit_that_its_master_has_missed() {
    let mut file = ColdFile::new().await;
    let set = |file: &ColdFile, stage| file.logged.lock().segments[0].stage = stage;
    file.lose_power();
    set(&file, Stage::Copying);
    file.read(&[MARK]).await.unwrap();
    set(&file, Stage::Cold { is_released: false });
    file.order(ColdOrder::Thaw(file.record().id)).await;
    assert!(file.record().is_retired());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thaw_is_durable_when_its_record_is_retired() {
    let mut file = ColdFile::new().await;
    file.order(ColdOrder::Thaw(file.record().id)).await;
    assert_eq!(file.record().stage, Stage::Retired { is_held: false });
    file.lose_power();
    assert!(file.read(&[MARK]).await == Ok(bytes(1, SIZE)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_successor_does_not_spread_its_bytes_of_a_thaw() {
    let mut file = ColdFile::new().await;
    file.order(ColdOrder::Thaw(file.record().id)).await;
    let [master, bad, good]: [NodeId; 3] = file.cluster.members(0).try_into().unwrap();
    let object = ObjectId { inode: file.inode, shard: ShardId(0) };
    file.cluster.kill(master);
    file.cluster.stores[&bad].write_as_is(object, 0, &[7; 4096], None).unwrap();
    file.cluster.order(0, bad, &[bad, good]);
    let _the_takeover_has_ended = file.read(&[MARK]).await;
    assert!(file.cluster.stores[&good].read_as_is(object, 0, SIZE).unwrap().data == bytes(1, SIZE));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_piece_of_a_thaw_that_a_member_has_missed_is_held() {
    let mut file = ColdFile::new().await;
    let [master, slave, away]: [NodeId; 3] = file.cluster.members(0).try_into().unwrap();
    file.cluster.kill(away);
    file.cluster.order(0, master, &[master, slave]);
    file.order(ColdOrder::Thaw(file.record().id)).await;
    assert_eq!(file.record().stage, Stage::Retired { is_held: true });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_thaws_although_the_master_has_lost_its_object() {
    let file = ColdFile::new().await;
    let (master, shard) = (file.cluster.members(0)[0], ShardId(0));
    // So that it closes the files of the object.
    for inode in (1..200).map(|number| InodeId(file.inode.0 + number)) {
        file.cluster.stores[&master].write(ObjectId { inode, shard }, 0, b"a", None, &[]).unwrap();
    }
    let data = data_path(ObjectId { inode: file.inode, shard });
    for path in [data.replace(".data", ".sum"), data] {
        assert!(file.cluster.disks[&master].remove(&path).unwrap());
    }
    let (client, new) = (file.cluster.client(1), bytes(2, 10));
    client.write(file.inode, 0, new.clone(), CHUNK_BYTES, &[MARK], soon()).await.unwrap();
    assert!(file.replicas().iter().all(|of| of[..10] == new && of[10..] == bytes(1, SIZE)[10..]));
}
