//! Member 1 misses a write, and returns to a master without slaves. Member 2 has the write, and returns later.

use super::*;

/// What the master's disk makes of the write.
#[derive(Debug, Clone, Copy)]
enum Wrong {
    /// It has the blocks from before it, like the member that has missed it.
    Old,
    /// It has still older ones, and copies them.
    Older,
    Not,
}

impl Bench {
    /// Leaves the master alone. Only member 2 is sure to have the last write.
    async fn strand_master(&mut self, wrong: Wrong) {
        let before = self.disk(0).copy();
        self.take_leave(1).await;
        self.write(0, bytes(3, 9_000)).await;
        self.take_leave(2).await;
        match wrong {
            Wrong::Old => self.put_back(0, &before),
            Wrong::Older => self.put_back(0, &self.earlier[0]),
            Wrong::Not => {}
        }
    }

    async fn assert_that_the_operator_can_choose(&self, case: impl std::fmt::Debug) {
        assert!(self.scrub(None).await.disputed.contains_key(&self.object.inode), "{case:?}");
        assert!(self.are_right()[2] && !self.reads_wrongly().await, "{case:?}");
        self.scrub(Some(2)).await;
        assert_eq!(self.are_right(), [true; 3], "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_master_and_the_member_that_repeats_it_outvote_nobody() {
    // A write into the block must not replace the rest of it. One into another region leaves it out of the record.
    for (wrong, is_master_replaced, written) in [
        (Wrong::Old, false, LENGTH - 4),
        (Wrong::Older, false, 100),
        (Wrong::Old, true, 100),
        (Wrong::Older, true, LENGTH - 4),
    ] {
        let mut bench = Bench::new().await;
        bench.strand_master(wrong).await;
        bench.launch(&[1]);
        sleep(REST).await;
        if is_master_replaced {
            bench.cluster.order(0, bench.members[1], &bench.members[..2]);
        }
        bench.write(written, bytes(4, 4)).await;
        bench.start(2).await;
        bench.cluster.order(0, bench.members[0], &bench.members);
        sleep(REST).await;
        bench.assert_that_the_operator_can_choose((wrong, is_master_replaced)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_return_to_a_lone_master_at_about_the_same_time_outvote_nobody() {
    for is_levelled in [false, true] {
        let mut bench = Bench::new().await;
        bench.strand_master(Wrong::Older).await;
        bench.cluster.network.set_latency(Latency::Each(Duration::from_millis(200)));
        bench.launch(&[1]);
        let master = bench.keeper(0);
        let has_come_so_far = || match is_levelled {
            true => master.replication.groups.has_levelled_member(PgId(0)),
            false => master.recovery.copied_bytes() > 0,
        };
        let begun = tokio::time::Instant::now();
        while !has_come_so_far() {
            assert!(begun.elapsed() < 2 * REST, "the first member does not return");
            sleep(Duration::from_millis(5)).await;
        }
        // Its next request is slow, so the other one passes it.
        sleep(Duration::from_millis(5)).await;
        bench.cluster.network.set_latency(Latency::None);
        bench.start(2).await;
        bench.assert_that_the_operator_can_choose(is_levelled).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_member_gets_what_was_written_in_its_absence_without_a_dispute() {
    let mut bench = Bench::new().await;
    bench.strand_master(Wrong::Not).await;
    bench.launch(&[1]);
    sleep(REST).await;
    bench.write(100, bytes(4, 5_000)).await;
    bench.start(2).await;
    assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![]));
    assert_eq!(bench.scrub(None).await.disputed, [].into());
}

#[tokio::test(start_paused = true)]
async fn the_member_with_the_last_write_repairs_a_block_that_both_others_lack() {
    let mut bench = Bench::new().await;
    bench.strand_master(Wrong::Not).await;
    let sums = data_path(bench.object).replace(".data", ".sum");
    assert!(bench.disk(0).damage(&sums, 4096, 0xff));
    bench.launch(&[1]);
    sleep(33 * REST).await;
    assert_eq!(bench.cluster.map.borrow().pgs.groups[0].in_sync.len(), 2);
    bench.start(2).await;
    bench.assert_read().await;
}

#[tokio::test(start_paused = true)]
async fn no_wait_is_so_long_that_both_members_return_on_the_word_of_a_lone_master() {
    let mut bench = Bench::new().await;
    bench.strand_master(Wrong::Older).await;
    bench.cluster.suspend_president();
    bench.cluster.order(0, bench.members[0], &bench.members[..1]);
    for member in [1, 2] {
        bench.cluster.launch(bench.members[member]);
        sleep(10 * REST).await;
    }
    assert_eq!(bench.cluster.map.borrow().pgs.groups[0].in_sync.len(), 1);
    bench.cluster.govern();
    sleep(2 * REST).await;
    bench.cluster.until_whole().await;
    bench.scrub(None).await;
    assert!(bench.are_right()[2] && !bench.reads_wrongly().await);
}

#[tokio::test(start_paused = true)]
async fn of_two_members_with_slow_syncs_one_gets_enough_time() {
    let mut bench = Bench::new().await;
    bench.strand_master(Wrong::Not).await;
    bench.cluster.order(0, bench.members[0], &bench.members[..1]);
    let (groups, pg) = (&bench.keeper(0).replication.groups, PgId(0));
    for (member, is_displaced) in [(1, true), (2, false)] {
        let node = bench.members[member];
        groups.join(pg, node, bench.cluster.incarnation(node));
        assert_eq!(groups.flush(pg, node, true), Some(Vec::new()));
        groups.displace_levelled(pg, Duration::from_secs(45));
        assert_eq!(groups.is_joining(pg, node), !is_displaced);
    }
}
