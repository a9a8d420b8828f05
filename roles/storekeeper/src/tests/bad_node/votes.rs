//! Two good copies outvote a wrong one.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_scrub_lets_the_majority_win_and_keeps_what_it_replaces() {
    for bad in 0..3 {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        assert_eq!(bench.scrub(None).await.repaired, [(bench.members[bad], 1)].into());
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]));
        assert_eq!(
            bench.disk(bad).list("spoiled").unwrap(),
            [format!("{}.0.0", bench.object.inode.0)]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_outvoted_copy_also_gets_the_truncations_of_the_majority() {
    let mut bench = Bench::new().await;
    bench.marks = vec![mark(2, 0)];
    bench.write(0, bytes(3, LENGTH)).await;
    sleep(REST).await;
    bench.make_outdated(0).await;
    bench.scrub(None).await;
    bench.assert_read().await;
}

#[tokio::test(start_paused = true)]
async fn a_truncation_that_only_the_master_has_made_is_no_damage() {
    let mut bench = Bench::new().await;
    bench.marks.push(mark(2, 5_000));
    bench.bytes[5_000..].fill(0);
    for is_whole in [true, false] {
        if !is_whole {
            bench.stop(2).await;
        }
        bench.assert_read().await;
        let findings = bench.scrub(None).await;
        assert!(findings.disputed.is_empty() && findings.failed.is_empty(), "{findings:?}");
        assert_eq!(bench.keeper(0).health().damaged_objects, 0);
    }
    assert_eq!(bench.are_right(), [true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_takeover_copies_only_the_bytes_of_an_interrupted_change() {
    for (bad, good) in [(1, 2), (2, 1)] {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        bench.write(100, bytes(3, 4)).await;
        bench.stop(0).await;
        assert!(bench.are_right()[good], "member {bad} is bad");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_member_gets_the_end_that_an_outvoted_master_has_lacked() {
    let mut bench = Bench::among(4).await;
    bench.earlier[0] = bench.disk(0).copy();
    bench.bytes.resize(LENGTH + 9_000, 0);
    bench.write(LENGTH - 4, bytes(3, 9_004)).await;
    sleep(REST).await;
    bench.make_outdated(0).await;
    bench.cluster.president.moves_groups.store(true, std::sync::atomic::Ordering::Relaxed);
    bench.cluster.drain(&[bench.members[2]]).await;
    bench.members = bench.cluster.members(0);
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_repairs_its_source() {
    let bench = Bench::new().await;
    let ObjectId { inode, shard } = bench.object;
    assert!(bench.disk(0).damage(&data_path(bench.object), 100, 1));
    let source =
        CopySource { inode, offset: 0, chunk_bytes: CHUNK, truncates: bench.marks.clone() };
    let action =
        DataAction::Copy { offset: 2 << 20, length: 9_000, chunk: 0, chunk_bytes: CHUNK, source };
    let question = DataQuestion { shard, inode, truncates: bench.marks.clone(), action };
    let router = bench.cluster.router(Subject::Client(ClientId([3; 16])));
    router.ask(&question, &Bytes::new(), soon()).await.unwrap();
    let copy =
        bench.cluster.stores[&bench.members[1]].read(bench.object, 2 << 20, 9_000, &bench.marks);
    assert!(copy.unwrap().data == bench.bytes[..9_000]);
}

#[tokio::test(start_paused = true)]
async fn two_takeovers_after_a_write_spread_no_wrong_bytes_of_its_block() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.write(100, bytes(4, 4)).await;
    for master in [1, 0] {
        bench.cluster.order(0, bench.members[master], &bench.members);
        sleep(Duration::from_millis(400)).await;
    }
    assert_eq!(bench.are_right()[1..], [true, true]);
}
