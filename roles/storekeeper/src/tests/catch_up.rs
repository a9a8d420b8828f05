//! A member returns: it is compared where its data may differ, and everywhere if that is not known.

use ministry_storage::MemoryDisk;
use ministry_storage::chunk_store::data_path;
use ministry_types::{NodeId, ObjectId, ShardId, SpaceChange};
use ministry_wire::data::PURGE_LIST_MAX;

use super::*;
use crate::recovery::catch_up::uncertain;

const FILES: u64 = 12;
const FILE_BYTES: usize = 4 << 20;

struct Absence {
    cluster: Cluster,
    away: NodeId,
    inodes: Vec<InodeId>,
}

impl Absence {
    /// A cluster with files whose data was synced some time ago.
    async fn new() -> Absence {
        let cluster = Cluster::new(3);
        cluster.govern();
        let client = cluster.client(1);
        let inodes: Vec<InodeId> = (500..500 + FILES).map(InodeId).collect();
        for inode in &inodes {
            let data = bytes(inode.0, FILE_BYTES);
            client.write(*inode, 0, data.clone(), CHUNK, &[], soon()).await.unwrap();
            // Tells the members that the write before it is complete.
            client.write(*inode, 0, data.slice(..10), CHUNK, &[], soon()).await.unwrap();
        }
        for store in cluster.stores.values() {
            (0..3).for_each(|_| store.maintain().unwrap());
        }
        Absence { cluster, away: node(2), inodes }
    }

    async fn leave(&mut self) {
        self.cluster.kill(self.away);
        let away = self.away;
        let is_out = |map: &Arc<ministry_types::government::ClusterMap>| {
            map.pgs.groups.iter().all(|group| !group.in_sync.contains_key(&away))
        };
        let mut map = self.cluster.map.subscribe();
        timeout(Duration::from_secs(10), map.wait_for(is_out)).await.unwrap().unwrap();
    }

    /// Changes a little, in several ways.
    async fn change(&self, seed: u64) {
        let client = self.cluster.client(2);
        let [written, punched, cut, purged, ..] = self.inodes[..] else { unreachable!() };
        let patch = bytes(seed, 10_000);
        client.write(written, 2 << 20, patch, CHUNK, &[], soon()).await.unwrap();
        let range = seed * 8_192..(seed + 1) * 8_192;
        client.space(punched, range, SpaceChange::Punch, CHUNK, &[], soon()).await.unwrap();
        let minister = self.cluster.router(Subject::Node(node(1)));
        let objects =
            minister.objects_of(purged, 0..1).into_iter().chain(minister.objects_of(cut, 0..1));
        let actions = [DataAction::Purge, DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK }];
        for (ObjectId { inode, shard }, action) in objects.zip(actions) {
            let truncates = vec![mark(seed, 3 << 20)];
            let question = DataQuestion { shard, inode, truncates, action };
            minister.ask(&question, &Bytes::new(), soon()).await.unwrap();
        }
    }

    /// Returns the bytes that all disks read until the member was in sync again.
    async fn come_back(&mut self) -> u64 {
        let read = |cluster: &Cluster| cluster.disks.values().map(MemoryDisk::read_bytes).sum();
        let before: u64 = read(&self.cluster);
        self.cluster.start(self.away);
        self.cluster.until_whole().await;
        let after: u64 = read(&self.cluster);
        self.cluster.assert_members_equal();
        after - before
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_what_changed_is_compared_unless_the_disk_was_replaced() {
    let mut absence = Absence::new().await;
    let all = FILES * FILE_BYTES as u64;
    for round in 1..4 {
        absence.leave().await;
        absence.change(round).await;
        if round == 2 {
            // Another member leaves and returns meanwhile.
            let away = std::mem::replace(&mut absence.away, node(3));
            let client = absence.cluster.client(3);
            absence.cluster.start(away);
            absence.cluster.until_whole().await;
            absence.leave().await;
            client.write(absence.inodes[4], 0, bytes(9, 9), CHUNK, &[], soon()).await.unwrap();
        }
        if round == 3 {
            absence.cluster.disks.insert(absence.away, MemoryDisk::default());
        }
        let read = absence.come_back().await;
        match round {
            // A truncated file is compared as a whole.
            1 | 2 => assert!(read < all, "{read} of {all} bytes were read"),
            // All that is left is read at the master and at its witness, and most of it only once.
            _ => assert!(
                (all * 5 / 6..all * 5 / 4).contains(&(read / 2)),
                "{read} of {all} bytes were read"
            ),
        }
    }
}

/// What a stopped process had begun, and nobody else has, must not survive.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_only_the_old_master_had_is_undone_when_it_returns() {
    for is_killed in [false, true] {
        let mut cluster = Cluster::new(3);
        let [master, next, third]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
        let inode = cluster.inode_in(0);
        let client = cluster.client(1);
        client.write(inode, 0, bytes(1, 4 << 20), CHUNK, &[], soon()).await.unwrap();
        // Tells the members that the write before it is complete.
        client.write(inode, 0, bytes(1, 10), CHUNK, &[], soon()).await.unwrap();
        cluster.network.cut(master, next);
        cluster.network.cut(master, third);
        let deadline = Instant::now() + Duration::from_millis(1_700);
        let write = client.write(inode, 3 << 20, bytes(2, 5_000), CHUNK, &[], deadline).await;
        assert!(write.is_err());
        let keeper = Arc::clone(&cluster.network.nodes.lock()[&master]);
        let store = Arc::clone(&cluster.stores[&master]);
        let object = ObjectId { inode, shard: ShardId(0) };
        let begun = store.read(object, 3 << 20, 5_000, &[]).unwrap().data;
        assert!(begun == bytes(2, 5_000), "the old master has the write");
        let uncertain = uncertain(&keeper.replication);
        store.keep(uncertain);
        if !is_killed {
            keeper.stop().await;
            store.close().unwrap();
        } else {
            (0..5).for_each(|_| store.maintain().unwrap());
        }
        cluster.kill(master);
        cluster.order(0, next, &[next, third]);
        cluster.network.heal();
        cluster.govern();
        cluster.start(master);
        let is_known = !cluster.stores[&master].uncertain().is_empty();
        assert!(is_known, "its disk says what it had begun");
        cluster.until_whole().await;
        cluster.assert_members_equal();
        let read = client.read(inode, 3 << 20, 5_000, CHUNK, &[], soon()).await.unwrap();
        assert!(read == bytes(1, 4 << 20)[3 << 20..(3 << 20) + 5_000]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_return_to_a_master_with_damaged_blocks_and_repair_only_what_is_current() {
    let mut cluster = Cluster::new(3);
    let (client, inode, members) = (cluster.client(1), cluster.inode_in(0), cluster.members(0));
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    // After an unclean stop, the members are compared where they were writing.
    members[1..].iter().for_each(|member| cluster.kill(*member));
    // The master is left alone, and has a newer block than the others. It knows nothing of that write, so they must not return before.
    cluster.order(0, members[0], &members[..1]);
    let (object, master) = (ObjectId { inode, shard: ShardId(0) }, &cluster.stores[&members[0]]);
    master.write(object, 32_768, &[7; 4096], None, &[]).unwrap();
    for (member, at) in [(0, 5_000), (0, 33_000), (1, 33_000)] {
        damage(&cluster, member, inode, at);
    }
    let sums = data_path(object).replace(".data", ".sum");
    assert!(cluster.disks[&members[0]].damage(&sums, 4096 + 4 * 4, 1));
    members[1..].iter().for_each(|member| cluster.start(*member));
    cluster.govern();
    cluster.until_whole().await;
    let read = client.read(inode, 0, 32_768, CHUNK, &[], soon()).await.unwrap();
    assert!(read == bytes(1, 40_000)[..32_768]);
    let lost = client.read(inode, 32_768, 4096, CHUNK, &[], soon()).await;
    assert!(
        matches!(&lost, Err(DataFailure::Damaged(text)) if text.contains("block 8")),
        "{lost:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_sync_of_a_returning_member_is_not_begun_again() {
    let cluster = Cluster::new(3);
    let members = cluster.members(0);
    let gate = &cluster.gates[&members[2]];
    gate.shut(String::new(), slow_disk::Hang::Syncs);
    cluster.order(0, members[0], &members[..2]);
    while gate.waiting() == 0 {
        sleep(Duration::from_millis(5)).await;
    }
    sleep(3 * crate::ANSWER_WITHIN).await;
    let waiting = gate.waiting();
    gate.open();
    assert!(waiting <= 2, "one for the master, and one for the maintenance: {waiting}");
    cluster.govern();
    cluster.until_whole().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_fails_if_the_member_that_has_refused_it_is_in_sync_by_then() {
    let cluster = Cluster::new(3);
    let members = cluster.members(0);
    cluster.order(0, members[0], &members[..2]);
    let keeper = Arc::clone(&cluster.network.nodes.lock()[&members[0]]);
    while keeper.report().offers.is_empty() {
        sleep(Duration::from_millis(5)).await;
    }
    let since = cluster.map.borrow().pgs.groups[0].master_since;
    let object = ObjectId { inode: cluster.inode_in(0), shard: ShardId(0) };
    let refused = tokio::time::timeout_at(
        soon(),
        keeper.replication.groups.refused(object, members[2], since),
    );
    // The president has read the offer before it was withdrawn.
    let (refused, ()) =
        tokio::join!(biased; refused, async { cluster.order(0, members[0], &members) });
    assert!(matches!(refused, Ok(Err(DataError::Waiting(_)))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_does_not_bring_back_bytes_that_only_the_master_has_truncated() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 20_000), CHUNK, &[], soon()).await.unwrap();
    damage(&cluster, 0, inode, 5_000);
    let mut expected = bytes(1, 20_000)[..6_000].to_vec();
    expected.resize(20_000, 0);
    let read = client.read(inode, 0, 20_000, CHUNK, &[mark(1, 6_000)], soon()).await;
    assert!(read.unwrap() == expected);
}

/// The others have joined the group after the purge, and have accepted a late write.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_removed_everywhere_if_only_a_returning_member_knows_of_its_removal() {
    let mut cluster = Cluster::new(3);
    cluster.govern();
    let (inode, away) = (cluster.inode_in(0), cluster.members(0)[2]);
    cluster.register(inode, crate::Registered::Removed);
    cluster.stores[&away].purge(ObjectId { inode, shard: ShardId(0) }).unwrap();
    cluster.kill(away);
    cluster.client(1).write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await.unwrap();
    cluster.start(away);
    cluster.until_whole().await;
    assert!(cluster.stores.values().all(|store| store.is_purged(inode)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_member_gets_neither_filled_holes_nor_damaged_blocks() {
    let cluster = Cluster::new(3);
    cluster.govern();
    let (client, inode, away) = (cluster.client(1), cluster.inode_in(0), cluster.members(0)[2]);
    client.write(inode, 0, bytes(1, FILE_BYTES), CHUNK, &[], soon()).await.unwrap();
    client.space(inode, 4096..8192, SpaceChange::Punch, CHUNK, &[], soon()).await.unwrap();
    let mut absence = Absence { cluster, away, inodes: vec![inode] };
    absence.leave().await;
    damage(&absence.cluster, 0, inode, 2 << 20);
    absence.cluster.disks.insert(away, MemoryDisk::default());
    absence.come_back().await;
    let allocated =
        absence.cluster.stores[&away].allocated(ObjectId { inode, shard: ShardId(0) }, 0, CHUNK);
    assert_eq!(allocated, Ok(FILE_BYTES as u64 - 4096));
}

#[tokio::test]
async fn a_member_that_never_has_the_newest_map_returns() {
    let mut cluster = Cluster::new(3);
    let [master, slave, behind]: [NodeId; 3] = cluster.members(0).try_into().unwrap();
    cluster.restart_lagging(behind);
    cluster.order(0, master, &[master, slave]);
    cluster.govern();
    cluster.until_whole().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_member_learns_of_each_file_of_a_purged_list() {
    let mut absence = Absence::new().await;
    absence.leave().await;
    let minister = absence.cluster.router(Subject::Node(node(1)));
    let objects = absence.inodes.iter().flat_map(|inode| minister.objects_of(*inode, 0..1));
    let mut objects: Vec<ObjectId> = objects.collect();
    objects.sort_by_key(|object| object.shard);
    let list = objects.chunk_by(|a, b| a.shard == b.shard).find(|list| list.len() > 1).unwrap();
    let ObjectId { inode, shard } = list[0];
    let purge = |others| DataQuestion {
        shard,
        inode,
        truncates: Vec::new(),
        action: DataAction::PurgeList { others },
    };
    let valid = purge(list[1..].iter().map(|object| object.inode).collect());
    let client = absence.cluster.router(Subject::Client(ClientId([2; 16])));
    for (sender, question) in [(&client, &valid), (&minister, &purge(vec![inode; PURGE_LIST_MAX]))]
    {
        let refused = sender.ask(question, &Bytes::new(), soon()).await;
        assert!(matches!(refused, Err(DataFailure::Invalid(_))));
    }
    minister.ask(&valid, &Bytes::new(), soon()).await.unwrap();
    absence.come_back().await;
    for store in absence.cluster.stores.values() {
        assert!(objects.iter().all(|of| store.is_purged(of.inode) == list.contains(of)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_member_first_learns_of_the_removal_that_makes_room() {
    let (store, object) = return_with_room_from(DataAction::Purge, Vec::new(), None).await;
    assert!(store.is_purged(object.inode));
}

#[tokio::test(start_paused = true)]
async fn a_full_member_first_learns_of_the_truncation_that_makes_room() {
    for (later, allocated) in [(None, 8_192), (Some(CHUNK - 4_096), 12_288)] {
        let action = DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK };
        let (store, object) = return_with_room_from(action, vec![mark(1, 8_192)], later).await;
        assert_eq!(store.allocated(object, 0, CHUNK).unwrap(), allocated);
    }
}

/// A full member misses many new files, and this change of a large one. Returns its store when it is in sync again.
async fn return_with_room_from(
    action: DataAction,
    truncates: Vec<TruncateMark>,
    later_write: Option<u64>,
) -> (Arc<ministry_storage::ChunkStore>, ObjectId) {
    let mut cluster = Cluster::new(3);
    cluster.environment.threads = crate::Threads::InPlace;
    for id in cluster.members(0) {
        cluster.kill(id);
        cluster.start(id);
    }
    cluster.govern();
    let (client, away, map) =
        (cluster.client(1), cluster.members(0)[2], Arc::clone(&cluster.map.borrow()));
    let inodes = (1..).map(InodeId).filter(|inode| map.group_of(*inode, 0) == Some(PgId(0)));
    // The large one comes after more files than are compared at once.
    let mut inodes = Vec::from_iter(inodes.take(200));
    let inode = inodes.pop().unwrap();
    client.write(inode, 0, bytes(1, 4 << 20), CHUNK, &[], soon()).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    cluster.kill(away);
    let disk = cluster.disks[&away].clone();
    disk.set_capacity(Some(1 << 30));
    let used = (1 << 30) - ministry_storage::Disk::usage(&disk).unwrap().available;
    disk.set_capacity(Some(used + 100_000));
    for inode in inodes {
        client.write(inode, 0, bytes(2, 4_096), CHUNK, &[], soon()).await.unwrap();
    }
    let change = DataQuestion { shard: ShardId(0), inode, truncates, action };
    cluster.router(Subject::Node(node(1))).ask(&change, &Bytes::new(), soon()).await.unwrap();
    if let Some(offset) = later_write {
        client
            .write(inode, offset, bytes(3, 4_096), CHUNK, &change.truncates, soon())
            .await
            .unwrap();
    }
    cluster.start(away);
    cluster.until_whole().await;
    (Arc::clone(&cluster.stores[&away]), ObjectId { inode, shard: change.shard })
}
