mod bad_node;
mod catch_up;
mod cluster;
mod cold;
mod healing;
mod lists;
mod load;
mod replica_reads;
mod replicas;
mod slow_disk;
mod space;
mod splits;
#[expect(dead_code, reason = "the suites use more of it")]
#[path = "../../../tests/support/stalls.rs"]
mod stalls;
mod takeover;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::data_path::DataFailure;
use ministry_client::progress::Progress;
use ministry_transport::data_stream::router::DataQuestion;
use ministry_types::{
    ClientId, Epoch, Incarnation, InodeId, ObjectId, PgId, ShardId, TruncateMark,
};
use ministry_wire::data::{
    DataAction, DataError, DataOutcome, DataRequest, DataSource, Forwarded, checksums,
};
use ministry_wire::hello::Subject;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use cluster::{Cluster, Latency, node};

const CHUNK: u64 = 1 << 22;

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

fn bytes(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    SmallRng::seed_from_u64(seed).fill(&mut bytes[..]);
    bytes.into()
}

fn mark(sequence: u64, size: u64) -> TruncateMark {
    TruncateMark { sequence, size }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_written_and_synced_is_read_back_after_a_loss_of_power() {
    let mut cluster = Cluster::new(5);
    let (client, inode) = (cluster.client(1), InodeId(7));
    let data = bytes(1, 9 << 20);
    let allocated = client.write(inode, 1_000, data.clone(), CHUNK, &[], soon()).await.unwrap();
    let total: u64 = allocated.iter().map(|(_, bytes)| bytes).sum();
    assert_eq!(allocated.len(), 3);
    assert_eq!(total, (9 << 20) + 4096, "what the chunks take is told");
    client.sync(inode, 0..3, &[], soon(), &Progress::default()).await.unwrap();
    for number in 1..=5 {
        cluster.kill(node(number));
        cluster.disks[&node(number)].crash(None);
        cluster.start(node(number));
    }
    let read = client.read(inode, 1_000, data.len() as u64, CHUNK, &[], soon()).await.unwrap();
    assert!(read == data);
    let around = client.read(inode, 0, 1_000, CHUNK, &[], soon()).await.unwrap();
    assert!(around.iter().all(|byte| *byte == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_reaches_every_member_and_older_senders_are_refused() {
    let cluster = Cluster::new(4);
    let (client, inode) = (cluster.client(1), cluster.inode_in(2));
    client.write(inode, 0, bytes(1, 20_000), CHUNK, &[], soon()).await.unwrap();
    let minister = cluster.router(Subject::Node(node(4)));
    let marks = vec![mark(1, 5_000), mark(2, 10_000)];
    let action = DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK };
    let question = DataQuestion { shard: ShardId(2), inode, truncates: marks.clone(), action };
    let outcome = minister.ask(&question, &Bytes::new(), soon()).await.unwrap().outcome;
    assert_eq!(outcome, DataOutcome::Written { allocated_bytes: 8192 });

    let stale = client.write(inode, 0, bytes(2, 10), CHUNK, &marks[..1], soon()).await;
    assert_eq!(stale, Err(DataFailure::StaleTruncate { current: 2 }));
    let read = client.read(inode, 4_000, 4_000, CHUNK, &marks, soon()).await.unwrap();
    assert!(read[..1_000] == bytes(1, 20_000)[4_000..5_000]);
    assert!(read[1_000..].iter().all(|byte| *byte == 0));
    let object = ObjectId { inode, shard: ShardId(2) };
    for id in cluster.members(2) {
        let at = cluster.stores[&id].read(object, 0, 20_000, &marks).unwrap().data;
        assert!(at[5_000..].iter().all(|byte| *byte == 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_inode_is_gone_everywhere_and_stays_so() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(1));
    client.write(inode, 0, bytes(1, 9_000), CHUNK, &[], soon()).await.unwrap();
    let purge =
        DataQuestion { shard: ShardId(1), inode, truncates: Vec::new(), action: DataAction::Purge };
    let client_router = cluster.router(Subject::Client(ClientId([2; 16])));
    let refused = client_router.ask(&purge, &Bytes::new(), soon()).await;
    assert!(matches!(refused, Err(DataFailure::Invalid(_))), "a client removes nothing");

    let minister = cluster.router(Subject::Node(node(3)));
    for _ in 0..2 {
        let done = minister.ask(&purge, &Bytes::new(), soon()).await.unwrap();
        assert_eq!(done.outcome, DataOutcome::Done);
    }
    assert!(cluster.stores.values().all(|store| store.is_purged(inode)));
    let late = client.write(inode, 0, bytes(2, 10), CHUNK, &[], soon()).await;
    assert_eq!(late, Err(DataFailure::Purged));
}

/// Repeated, late and concurrent requests never change the order of writes.
#[tokio::test(flavor = "multi_thread")]
async fn overlapping_writes_end_equal_on_all_replicas_though_connections_break() {
    const SPACE: usize = 300_000;
    let cluster = Arc::new(Cluster::new(3));
    cluster.network.set_latency(Latency::UpTo(Duration::from_millis(20)));
    let (pg, inode) = (3, cluster.inode_in(3));
    let mut writers = JoinSet::new();
    for number in 0..6u8 {
        let client = cluster.client(number);
        writers.spawn(async move {
            let mut random = SmallRng::seed_from_u64(u64::from(number));
            for round in 0..25u64 {
                let length = random.random_range(1..60_000);
                let offset = random.random_range(0..SPACE - length);
                let data = bytes(u64::from(number) << 32 | round, length);
                let written = client.write(inode, offset as u64, data, CHUNK, &[], soon()).await;
                written.unwrap();
            }
        });
    }
    let breaker = tokio::spawn({
        let cluster = Arc::clone(&cluster);
        async move {
            let mut random = SmallRng::seed_from_u64(99);
            loop {
                sleep(Duration::from_millis(random.random_range(2..40))).await;
                let to = [None, Some(node(1)), Some(node(2)), Some(node(3))];
                cluster.network.break_connections(to[random.random_range(0..4)]);
            }
        }
    });
    while let Some(writer) = writers.join_next().await {
        writer.unwrap();
    }
    breaker.abort();
    assert!(cluster.network.breaks.load(Ordering::Relaxed) > 30, "connections did break");
    // Requests still in flight must not change anything either.
    let before = cluster.replicas(pg, inode, SPACE);
    sleep(Duration::from_millis(300)).await;
    let after = cluster.replicas(pg, inode, SPACE);
    assert!(before == after, "something took effect late");
    assert!(after[0] == after[1] && after[0] == after[2], "the replicas differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_write_of_a_client_is_never_undone_by_an_earlier_one_sent_twice() {
    let cluster = Arc::new(Cluster::new(3));
    cluster.network.set_latency(Latency::UpTo(Duration::from_millis(20)));
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    let breaker = tokio::spawn({
        let cluster = Arc::clone(&cluster);
        async move {
            let mut random = SmallRng::seed_from_u64(7);
            loop {
                sleep(Duration::from_millis(random.random_range(3..60))).await;
                cluster.network.break_connections(None);
            }
        }
    });
    for round in 0..40u64 {
        client.write(inode, 0, bytes(round, 30_000), CHUNK, &[], soon()).await.unwrap();
        let read = client.read(inode, 0, 30_000, CHUNK, &[], soon()).await.unwrap();
        assert!(read == bytes(round, 30_000), "round {round}");
    }
    breaker.abort();
    assert!(cluster.network.breaks.load(Ordering::Relaxed) > 20, "connections did break");
}

/// The first copy of a write is still in flight when the second copy and a later write are
/// complete.
async fn first_copy_arrives_last(slow: impl Fn(&Cluster) -> ministry_types::NodeId) {
    let cluster = Arc::new(Cluster::new(3));
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    let slow = slow(&cluster);
    if slow != cluster.members(0)[0] {
        // The connection to the master exists already.
        client.read(inode, 0, 10, CHUNK, &[], soon()).await.unwrap();
    }
    cluster.network.set_latency(Latency::Each(Duration::from_millis(300)));
    let first = tokio::spawn({
        let client = client.clone();
        async move { client.write(inode, 0, bytes(1, 30_000), CHUNK, &[], soon()).await }
    });
    sleep(Duration::from_millis(60)).await;
    cluster.network.set_latency(Latency::None);
    cluster.network.break_connections(None);
    first.await.unwrap().unwrap();
    client.write(inode, 0, bytes(2, 30_000), CHUNK, &[], soon()).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    for replica in cluster.replicas(0, inode, 30_000) {
        assert!(replica == bytes(2, 30_000), "the first write came back");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_a_clients_write_takes_no_effect() {
    first_copy_arrives_last(|cluster| cluster.members(0)[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_a_masters_write_takes_no_effect() {
    first_copy_arrives_last(|cluster| cluster.members(0)[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_waits_for_a_dead_member_and_is_done_when_it_returns() {
    let mut cluster = Cluster::new(4);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 20_000), CHUNK, &[], soon()).await.unwrap();
    let dead = cluster.members(0)[2];
    cluster.kill(dead);
    let started = Instant::now();
    let deadline = started + Duration::from_millis(2_500);
    let failed = client.write(inode, 0, bytes(2, 10_000), CHUNK, &[], deadline).await;
    let Err(DataFailure::TimedOut(cause)) = failed else { panic!("{failed:?}") };
    assert!(cause.contains(&dead.short()) || cause.contains("in time"), "{cause}");

    // A write that one member lacks is not visible, and does not block others.
    let blocked = client.read(inode, 0, 100, CHUNK, &[], Instant::now() + Duration::from_secs(2));
    assert!(matches!(blocked.await, Err(DataFailure::TimedOut(_))));
    let apart = client.read(inode, 10_000, 10_000, CHUNK, &[], soon()).await.unwrap();
    assert!(apart == bytes(1, 20_000)[10_000..]);
    let healthy = cluster.inode_in(3);
    assert!(!cluster.members(3).contains(&dead));
    client.write(healthy, 0, bytes(3, 100), CHUNK, &[], soon()).await.unwrap();

    let waiting = {
        let client = client.clone();
        tokio::spawn(
            async move { client.write(inode, 0, bytes(4, 10_000), CHUNK, &[], soon()).await },
        )
    };
    sleep(Duration::from_millis(1_000)).await;
    assert!(!waiting.is_finished());
    cluster.start(dead);
    timeout(Duration::from_secs(5), waiting).await.unwrap().unwrap().unwrap();
    let read = client.read(inode, 0, 10_000, CHUNK, &[], soon()).await.unwrap();
    assert!(read == bytes(4, 10_000));
    let replicas = cluster.replicas(0, inode, 20_000);
    assert!(replicas[0] == replicas[1] && replicas[0] == replicas[2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_member_does_not_take_the_memory_of_groups_without_it() {
    let mut cluster = Cluster::new(5);
    let dead = cluster.members(0)[1];
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    cluster.kill(dead);
    let flood = tokio::spawn({
        let client = client.clone();
        async move { client.write(inode, 0, bytes(1, 4 << 20), CHUNK, &[], soon()).await }
    });
    let other = cluster.client(2);
    let more = tokio::spawn(async move {
        let all = (0..16).map(|_| other.write(inode, 0, bytes(1, 4 << 20), CHUNK, &[], soon()));
        futures::future::join_all(all).await
    });
    sleep(Duration::from_secs(2)).await;
    let master = cluster.members(0)[0];
    let map = Arc::clone(&cluster.map.borrow());
    let healthy = map
        .pgs
        .groups
        .iter()
        .position(|group| group.master == master && !group.members.contains(&dead));
    // With five nodes, all groups of this master have the same members: use any healthy one.
    let healthy = healthy.unwrap_or_else(|| {
        map.pgs.groups.iter().position(|group| !group.members.contains(&dead)).unwrap()
    });
    let healthy = cluster.inode_in(healthy as u32);
    let third = cluster.client(3);
    // The dead member returns later.
    third.write(healthy, 0, bytes(5, 1 << 20), CHUNK, &[], soon()).await.unwrap();
    cluster.start(dead);
    timeout(Duration::from_secs(20), flood).await.unwrap().unwrap().unwrap();
    let more = timeout(Duration::from_secs(20), more).await.unwrap().unwrap();
    assert!(more.into_iter().all(|result| result.is_ok()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_epoch_or_master_is_corrected_by_a_newer_map() {
    let cluster = Cluster::new(4);
    let inode = cluster.inode_in(0);
    // The client's map is one change behind and has another master.
    let mut old = (**cluster.map.borrow()).clone();
    old.pgs.groups[0].master = old.pgs.groups[0].members[1];
    let stale = tokio::sync::watch::Sender::new(Arc::new(old));
    cluster.map.send_modify(|map| Arc::make_mut(map).pgs.groups[0].epoch = Epoch(2));
    let wanted = Arc::new(tokio::sync::Notify::new());
    let router = ministry_transport::data_stream::router::DataRouter::new(
        cluster.streams(Subject::Client(ClientId([1; 16]))),
        stale.subscribe(),
        Arc::clone(&wanted),
    );
    let client = ministry_client::data_path::DataPath::new(router);
    let write =
        tokio::spawn(
            async move { client.write(inode, 0, bytes(1, 100), CHUNK, &[], soon()).await },
        );
    timeout(Duration::from_secs(30), wanted.notified()).await.expect("a newer map is asked for");
    stale.send_replace(Arc::clone(&cluster.map.borrow()));
    write.await.unwrap().unwrap();
    assert!(cluster.replicas(0, inode, 100).iter().all(|at| *at == bytes(1, 100)));
}

/// Damages a byte of an object on the disk of a member.
fn damage(cluster: &Cluster, member: usize, inode: InodeId, at: u64) {
    let disk = &cluster.disks[&cluster.members(0)[member]];
    let path = format!("objects/{:02x}/{:02x}/{:016x}.0000.data", 0, 0, inode.0);
    assert!(disk.damage(&path, at, 0x10));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_block_is_repaired_by_a_read_and_by_a_write_of_a_part_of_it() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    let mut expected = bytes(1, 40_000).to_vec();
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    damage(&cluster, 0, inode, 20_000);
    let read = client.read(inode, 16_000, 8_000, CHUNK, &[], soon()).await.unwrap();
    assert!(read == expected[16_000..24_000]);
    for (member, at) in [(0, 9_000), (1, 30_000)] {
        damage(&cluster, member, inode, at);
        let (offset, data) = (at as usize - 20, bytes(at, 100));
        client.write(inode, at - 20, data.clone(), CHUNK, &[], soon()).await.unwrap();
        expected[offset..offset + 100].copy_from_slice(&data);
    }
    assert!(cluster.replicas(0, inode, 40_000).iter().all(|at| *at == expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_repairs_every_replica_and_says_what_it_cannot_repair() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    for (member, at) in [(0, 5_000), (1, 15_000), (2, 25_000), (0, 35_000), (1, 35_000)] {
        damage(&cluster, member, inode, at);
    }
    let scrub = async || {
        let keeper = Arc::clone(&cluster.network.nodes.lock()[&cluster.members(0)[0]]);
        keeper.scrub(true);
        while keeper.scrub(false).is_running {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        keeper.scrub(false)
    };
    let report = scrub().await;
    assert_eq!((report.files, report.repaired_bytes, report.failed), (1, 20_480, 0));
    assert!(cluster.replicas(0, inode, 40_000).iter().all(|at| *at == bytes(1, 40_000)));
    assert_eq!(scrub().await.repaired_bytes, 0);
    (0..3).for_each(|member| damage(&cluster, member, inode, 5_000));
    assert_eq!(scrub().await.failed, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_damaged_everywhere_is_reported_and_never_served() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    (0..3).for_each(|member| damage(&cluster, member, inode, 20_000));
    let read = client.read(inode, 16_000, 8_000, CHUNK, &[], soon()).await;
    assert!(matches!(&read, Err(DataFailure::Damaged(text)) if text.contains("block 4")));
    let fine = client.read(inode, 0, 16_384, CHUNK, &[], soon()).await.unwrap();
    assert!(fine == bytes(1, 40_000)[..16_384]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_calls_the_hook_once_and_is_never_acknowledged() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    let slave = cluster.members(0)[1];
    cluster.disks[&slave].fail_syncs_after(0);
    let deadline = Instant::now() + Duration::from_secs(4);
    let synced = client.sync(inode, 0..1, &[], deadline, &Progress::default()).await;
    assert!(matches!(synced, Err(DataFailure::TimedOut(_))), "{synced:?}");
    assert_eq!(*cluster.fatal.lock(), [slave]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_room_refuses_the_write() {
    let cluster = Cluster::new(3);
    let (client, inode) = (cluster.client(1), cluster.inode_in(0));
    client.write(inode, 0, bytes(1, 40_000), CHUNK, &[], soon()).await.unwrap();
    cluster.disks[&cluster.members(0)[2]].set_capacity(Some(100_000));
    let full = client.write(inode, 0, bytes(2, 1 << 20), CHUNK, &[], soon()).await;
    assert_eq!(full, Err(DataFailure::NoSpace));
    // It is asked first now, so the others make no further write that it must get by a repair.
    let again = client.write(inode, 0, bytes(3, 1 << 20), CHUNK, &[], soon()).await;
    assert_eq!(again, Err(DataFailure::NoSpace));
    assert!(cluster.replicas(0, inode, 100)[0] != bytes(3, 1 << 20)[..100]);
    cluster.disks[&cluster.members(0)[2]].set_capacity(None);
    client.write(inode, 0, bytes(2, 1 << 20), CHUNK, &[], soon()).await.unwrap();
    let replicas = cluster.replicas(0, inode, 1 << 20);
    assert!(replicas[0] == replicas[1] && replicas[0] == replicas[2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_are_taken_from_the_master_of_the_group_only() {
    let cluster = Cluster::new(4);
    let inode = cluster.inode_in(0);
    let (master, slave) = (cluster.members(0)[0], cluster.members(0)[1]);
    let payload = bytes(1, 100);
    let request = DataRequest {
        trace: None,
        user: 0,
        capabilities: Vec::new(),
        id: 0,
        source: DataSource::default(),
        pg: PgId(0),
        shard: ShardId(0),
        epoch: Epoch(1),
        inode,
        truncates: Vec::new(),
        change: None,
        forwarded: Some(Forwarded { to: cluster.incarnation(slave), number: 1, complete_below: 1 }),
        action: DataAction::Write {
            offset: 0,
            chunk: 0,
            chunk_bytes: CHUNK,
            checksums: checksums(0, &payload),
            sync: false,
        },
    };
    let address = cluster.map.borrow().address(slave).unwrap();
    let senders = [
        (Subject::Client(ClientId([1; 16])), false),
        (Subject::Node(cluster.members(0)[2]), false),
        (Subject::Node(master), true),
    ];
    for (sender, is_fine) in senders {
        let sent = cluster.streams(sender);
        let patience = Duration::from_secs(5);
        let answer = sent.request(slave, address, request.clone(), payload.clone(), patience);
        let result = answer.await.unwrap().0.result;
        assert_eq!(result.is_ok(), is_fine, "{sender}: {result:?}");
    }
    let to = Incarnation(99);
    let other = Forwarded { to, number: 1, complete_below: 1 };
    let for_another = DataRequest { forwarded: Some(other), ..request.clone() };
    let (streams, patience) = (cluster.streams(Subject::Node(master)), Duration::from_secs(5));
    let answer = streams.request(slave, address, for_another, payload.clone(), patience);
    assert_eq!(answer.await.unwrap().0.result, Err(DataError::Restarted));
    let wrong = DataRequest { forwarded: None, ..request.clone() };
    let streams = cluster.streams(Subject::Client(ClientId([1; 16])));
    let patience = Duration::from_secs(5);
    let answer = streams.request(slave, address, wrong, payload.clone(), patience).await.unwrap();
    assert_eq!(answer.0.result, Err(DataError::WrongEpoch { current: Epoch(1) }));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_on_the_way_is_noticed_and_writes_nothing() {
    let cluster = Cluster::new(3);
    let inode = cluster.inode_in(0);
    let payload = bytes(1, 5_000);
    let mut wrong = checksums(0, &payload);
    wrong[1] ^= 1;
    let action = DataAction::Write {
        offset: 0,
        chunk: 0,
        chunk_bytes: CHUNK,
        checksums: wrong,
        sync: false,
    };
    let question = DataQuestion { shard: ShardId(0), inode, truncates: Vec::new(), action };
    let router = cluster.router(Subject::Client(ClientId([1; 16])));
    let deadline = Instant::now() + Duration::from_secs(1);
    let asked = router.ask(&question, &payload, deadline).await;
    assert!(matches!(asked, Err(DataFailure::TimedOut(_))), "{asked:?}");
    assert!(cluster.replicas(0, inode, 5_000).iter().all(|at| at.iter().all(|b| *b == 0)));
}
