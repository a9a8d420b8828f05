//! Two copies differ, and the third cannot decide.

use super::*;

#[tokio::test(start_paused = true)]
async fn two_copies_that_differ_stay_until_an_operator_chooses() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.stop(2).await;
    let findings = bench.scrub(None).await;
    assert_eq!(findings.disputed[&bench.object.inode].len(), 2, "{findings:?}");
    assert_eq!(bench.keeper(0).health().disputed, [bench.object.inode]);
    assert_eq!(bench.are_right(), [false, true, false]);
    sleep(REST).await;
    let (client, inode) = (bench.cluster.client(2), bench.object.inode);
    let read = async |offset| client.read(inode, offset, 100, CHUNK, &bench.marks, soon()).await;
    assert!(matches!(read(0).await, Err(DataFailure::Damaged(_))));
    assert!(read(20_000).await.is_ok());
    assert_eq!(bench.scrub(Some(1)).await.repaired, [(bench.members[0], 1)].into());
    assert_eq!(bench.are_right(), [true, true, false]);
    assert_eq!(bench.keeper(0).health().disputed, []);
    bench.assert_read().await;
}

#[tokio::test(start_paused = true)]
async fn healing_makes_no_majority_of_a_wrong_master() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.replace_disk(2).await;
    assert!(bench.scrub(None).await.disputed.contains_key(&bench.object.inode));
    assert_eq!(bench.are_right(), [false, true, false]);
    bench.scrub(Some(1)).await;
    assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![0]));
}

#[tokio::test(start_paused = true)]
async fn a_dispute_outlasts_the_absence_of_the_good_copy() {
    for (bad, good, new) in [(0, 1, 2), (2, 1, 0), (1, 0, 2)] {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        bench.replace_disk(new).await;
        bench.stop(good).await;
        let (client, inode) = (bench.cluster.client(2), bench.object.inode);
        let _may_fail = client.read(inode, 0, 9_000, CHUNK, &bench.marks, soon()).await;
        let master = bench.cluster.map.borrow().pgs.groups[0].master;
        bench.scrub_at(bench.members.iter().position(|id| *id == master).unwrap(), None).await;
        bench.start(good).await;
        assert!(!bench.scrub(None).await.disputed.is_empty(), "member {bad} is bad");
        bench.scrub(Some(good)).await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad} is bad");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_while_two_copies_differ_without_a_majority() {
    let mut bench = Bench::among(4).await;
    bench.make_outdated(0).await;
    bench.replace_disk(2).await;
    bench.cluster.president.moves_groups.store(true, std::sync::atomic::Ordering::Relaxed);
    let good = [bench.members[1]];
    let mut drain = Box::pin(bench.cluster.drain(&good));
    assert!(tokio::time::timeout(2 * REST, &mut drain).await.is_err(), "the good copy is gone");
    bench.scrub(Some(1)).await;
    drain.await;
    bench.members = bench.cluster.members(0);
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_nothing_decides_after_a_restart_of_the_others() {
    for (bad, restarted) in [(0, &[0, 1][..]), (1, &[0, 1]), (0, &[0]), (1, &[0])] {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        bench.stop(2).await;
        bench.write(LENGTH - 4, bytes(4, 4)).await;
        sleep(2 * REST).await;
        bench.reboot(restarted).await;
        bench.start(2).await;
        sleep(REST).await;
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]), "{restarted:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_has_missed_a_write_that_all_have_refused() {
    let mut bench = Bench::new().await;
    bench.make_outdated(1).await;
    let (client, inode) = (bench.cluster.client(3), bench.object.inode);
    let late = client.write(inode, 0, bytes(4, 9_000), CHUNK, &[], soon()).await;
    assert!(matches!(late, Err(DataFailure::StaleTruncate { .. })), "{late:?}");
    bench.take_leave(2).await;
    // So the region is compared at its return.
    bench.write(50_000, bytes(5, 4)).await;
    bench.start(2).await;
    bench.scrub(None).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_a_write_confirms_no_disk_that_has_lost_it() {
    let cases = [(0, 1, false, 9_000), (1, 0, false, 9_000), (0, 1, true, 9_000), (0, 1, false, 9)];
    for (bad, good, is_copied, length) in cases {
        let mut bench = Bench::new().await;
        let before = bench.disk(bad).copy();
        bench.stop(2).await;
        bench.write(0, bytes(4, length)).await;
        if is_copied {
            // The good member gets the write by healing.
            bench.stop(good).await;
            bench.disk(good).put_back(&bench.earlier[good], |_| true);
            bench.cluster.start(bench.members[good]);
        }
        sleep(6 * REST).await;
        bench.put_back(bad, &before);
        bench.disk(bad).put_back(&before, |path| path == "dirty");
        bench.reboot(&[0, 1]).await;
        bench.start(2).await;
        assert!(!bench.scrub(None).await.disputed.is_empty(), "{bad} {is_copied}");
        assert!(bench.are_right()[good] && !bench.reads_wrongly().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_known_dispute_is_not_served_after_restarts_or_by_another_master() {
    for (bad, good) in [(0, 1), (1, 0)] {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        bench.stop(2).await;
        bench.scrub(None).await;
        sleep(REST).await;
        bench.reboot(&[0, 1]).await;
        assert!(!bench.reads_wrongly().await, "member {bad}, after a restart");
        // For a while, the bad member is a master without slaves.
        bench.cluster.network.set_latency(Latency::Each(Duration::from_millis(80)));
        bench.cluster.order(0, bench.members[bad], &[bench.members[bad]]);
        while !bench.cluster.map.borrow().pgs.groups[0].in_sync.contains_key(&bench.members[good]) {
            bench.scrub_at(bad, None).await;
            assert!(!bench.keeper(bad).health().disputed.is_empty(), "member {bad}, alone");
        }
        bench.cluster.network.set_latency(Latency::None);
        assert!(!bench.reads_wrongly().await, "member {bad}, after a failover");
        bench.start(2).await;
        sleep(REST).await;
        assert_eq!(bench.are_right(), [true; 3]);
        assert!((0..3).all(|member| !bench.disk(member).exists("disputed").unwrap()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_after_a_write_nearby_decides_no_dispute() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.stop(2).await;
    bench.scrub(None).await;
    bench.write(50_000, bytes(4, 4)).await;
    bench.reboot(&[1]).await;
    assert!(bench.are_right()[1] && !bench.reads_wrongly().await);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_lost_its_disputes_gets_them_back() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.stop(2).await;
    bench.scrub(None).await;
    bench.shut_down(&[0]).await;
    assert!(bench.disk(0).remove("disputed").unwrap());
    bench.cluster.start(bench.members[0]);
    sleep(REST).await;
    assert!(!bench.reads_wrongly().await);
}
