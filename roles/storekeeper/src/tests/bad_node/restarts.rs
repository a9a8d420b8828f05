//! Several members stop or lose power together.

use ministry_types::government::NodeCondition;

use super::*;

#[tokio::test(start_paused = true)]
async fn old_stores_do_not_outvote_the_current_one_after_a_blackout() {
    let mut bench = Bench::new().await;
    bench.write(0, bytes(3, 9_000)).await;
    for (member, id) in bench.members.clone().into_iter().enumerate() {
        bench.cluster.kill(id);
        bench.disk(member).crash(None);
        if member > 0 {
            bench.disk(member).put_back(&bench.earlier[member], |_| true);
        }
    }
    bench.launch(&[0, 1, 2]);
    // This president knows no histories of stores.
    let (master, pg) = (bench.members[0], PgId(0));
    let group = bench.cluster.map.borrow().pgs.groups[0].clone();
    let in_sync = [(master, bench.cluster.incarnation(master))].into();
    let change = GroupChange { pg, from: group.epoch, members: group.members, master, in_sync };
    bench.cluster.give(Order::ChangeGroups { changes: vec![change], losses: [pg].into() });
    bench.cluster.until_whole().await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_loses_its_last_synced_writes_in_a_blackout_is_outvoted() {
    for (bad, is_new) in (0..3).flat_map(|bad| [(bad, false), (bad, true)]) {
        let mut bench = Bench::new().await;
        if is_new {
            bench.take_new_file();
        }
        let before = bench.disk(bad).copy();
        bench.write(0, bytes(3, LENGTH)).await;
        bench.cut_power(&[0, 1, 2]);
        bench.disk(bad).put_back(&before, |_| true);
        bench.launch(&[0, 1, 2]);
        bench.assert_read().await;
        bench.cluster.until_whole().await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad}, new: {is_new}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_slaves_of_an_idle_group_have_no_unfinished_change() {
    let bench = Bench::new().await;
    for member in 0..3 {
        assert_eq!(uncertain(&bench.keeper(member).replication), Default::default());
    }
}

/// Each member is the bad one once, because any may begin anew.
async fn after_a_blackout(harm: impl Fn(&MemoryDisk, &str)) {
    for bad in 0..3 {
        let mut bench = Bench::new().await;
        bench.take_new_file();
        bench.write(0, bytes(3, LENGTH)).await;
        bench.cut_power(&[0, 1, 2]);
        harm(bench.disk(bad), &data_path(bench.object));
        bench.launch(&[0, 1, 2]);
        bench.assert_read().await;
        bench.cluster.until_whole().await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_recomputed_checksum_hides_no_damage() {
    after_a_blackout(|disk, path| assert!(disk.damage(path, 5_000, 1))).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovered_header_makes_no_truncation_again() {
    after_a_blackout(|disk, path| assert!(disk.remove(&path.replace(".data", ".sum")).unwrap()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_beside_wrong_bytes_and_an_orderly_restart_do_not_spread_them() {
    let (two, all) = (&[0, 1][..], &[0, 1, 2][..]);
    for (bad, restarted) in
        [(0, &[1][..]), (1, &[0]), (0, two), (1, two), (0, all), (1, all), (2, all)]
    {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        if restarted != all {
            bench.stop(2).await;
        }
        bench.write(100, bytes(4, 4)).await;
        bench.shut_down(restarted).await;
        bench.reboot(restarted).await;
        if restarted != all {
            bench.start(2).await;
        }
        sleep(REST).await;
        bench.scrub(None).await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad} is bad, {restarted:?} restart");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_loses_its_last_write_in_an_orderly_stop_is_outvoted() {
    let mut bench = Bench::new().await;
    bench.write(0, bytes(3, 9_000)).await;
    bench.shut_down(&[0, 1, 2]).await;
    bench.put_back(0, &bench.earlier[0]);
    bench.launch(&[0, 1, 2]);
    bench.cluster.order(0, bench.members[0], &bench.members[..1]);
    bench.assert_read().await;
}

#[tokio::test(start_paused = true)]
async fn an_old_or_lost_data_file_does_not_win_among_two_members_after_a_blackout() {
    for (bad, is_lost) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut bench = Bench::new().await;
        bench.stop(2).await;
        bench.write(50_000, bytes(3, 4)).await;
        bench.cut_power(&[0, 1]);
        let earlier = if is_lost { &MemoryDisk::default() } else { &bench.earlier[bad] };
        bench.disk(bad).put_back(earlier, |path| path == data_path(bench.object));
        bench.launch(&[0, 1, 2]);
        bench.assert_read().await;
        bench.cluster.until_whole().await;
        bench.scrub(None).await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad} is bad, lost: {is_lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_member_gets_the_write_that_a_blackout_has_left_at_one_slave() {
    let mut bench = Bench::new().await;
    let (hole, data) = (LENGTH.next_multiple_of(4_096), bytes(3, 4_096));
    let store = &bench.cluster.stores[&bench.members[1]];
    store.write(bench.object, hole as u64, &data, None, &bench.marks).unwrap();
    store.sync(bench.object).unwrap();
    bench.bytes.resize(hole, 0);
    bench.bytes.extend(data);
    bench.cut_power(&[0, 1, 2]);
    bench.cluster.declare(bench.members[2], NodeCondition::Down);
    bench.launch(&[0, 1]);
    let (master, pg) = (bench.members[0], PgId(0));
    let group = bench.cluster.map.borrow().pgs.groups[0].clone();
    let in_sync = [(master, bench.cluster.incarnation(master))].into();
    let change = GroupChange { pg, from: group.epoch, members: group.members, master, in_sync };
    bench.cluster.give(Order::ChangeGroups { changes: vec![change], losses: [pg].into() });
    sleep(REST).await;
    bench.cluster.declare(bench.members[2], NodeCondition::Alive);
    bench.start(2).await;
    assert_eq!(bench.are_right(), [true; 3]);
    assert_eq!(bench.keeper(0).health().disputed, []);
}
