//! One disk says that an object is absent, removed or not truncated. That destroys no other copy.

use ministry_types::government::NodeCondition;

use super::*;

impl Bench {
    fn declare(&self, member: usize, condition: NodeCondition) {
        self.cluster.declare(self.members[member], condition);
    }

    /// Stops the members from the last to the first, and starts the first without its object. The second stays down.
    async fn restart_master_without_its_object(&mut self, while_last_is_away: Option<Bytes>) {
        self.shut_down(&[2]).await;
        if let Some(data) = while_last_is_away {
            self.write(0, data).await;
            sleep(REST).await;
        }
        self.shut_down(&[1]).await;
        self.shut_down(&[0]).await;
        self.put_back(0, &MemoryDisk::default());
        self.declare(1, NodeCondition::Down);
        self.launch(&[0, 2]);
        sleep(8 * REST).await;
    }

    async fn bring_back_second(&mut self) {
        self.declare(1, NodeCondition::Alive);
        self.start(1).await;
    }

    async fn rewrite(&mut self) {
        self.marks = vec![mark(2, 0)];
        self.bytes.fill(0);
        self.write(0, bytes(3, 9_000)).await;
        sleep(REST).await;
    }

    fn has_object(&self, member: usize) -> bool {
        self.disk(member).exists(&data_path(self.object)).unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_master_takes_an_object_that_it_has_lost_from_the_member_that_returns() {
    let mut bench = Bench::new().await;
    bench.restart_master_without_its_object(None).await;
    bench.assert_read().await;
    assert_eq!(bench.keeper(0).health().damaged_objects, 1);
    bench.bring_back_second().await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_lone_master_that_has_lost_an_object_waits_for_the_member_with_its_last_change() {
    let mut bench = Bench::new().await;
    bench.restart_master_without_its_object(Some(bytes(3, 9_000))).await;
    assert!(!bench.reads_wrongly().await);
    bench.bring_back_second().await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_a_lone_master_lacks_goes_only_when_the_ministry_has_removed_its_file() {
    let mut bench = Bench::new().await;
    bench.cluster.files.lock().insert(bench.object.inode, None);
    bench.restart_master_without_its_object(None).await;
    assert!(bench.has_object(2) && !bench.reads_wrongly().await);
    bench.cluster.register(bench.object.inode, Registered::Removed);
    sleep(2 * REST).await;
    assert_eq!(bench.cluster.map.borrow().pgs.groups[0].in_sync.len(), 2);
    assert!(!bench.has_object(0) && !bench.has_object(2));
}

#[tokio::test(start_paused = true)]
async fn a_master_with_files_from_before_a_rewrite_sets_no_member_back() {
    let mut bench = Bench::new().await;
    bench.rewrite().await;
    bench.shut_down(&[2]).await;
    bench.shut_down(&[0, 1]).await;
    bench.put_back(0, &bench.earlier[0]);
    bench.launch(&[0, 1]);
    sleep(REST).await;
    bench.start(2).await;
    bench.scrub(None).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_late_write_that_only_an_old_master_accepts_sets_no_slave_back() {
    let mut bench = Bench::new().await;
    bench.rewrite().await;
    bench.make_outdated(0).await;
    sleep(REST).await;
    let (client, inode) = (bench.cluster.client(3), bench.object.inode);
    let late = client.write(inode, 0, bytes(4, 100), CHUNK, &[mark(1, 0)], soon()).await;
    assert!(matches!(late, Err(DataFailure::StaleTruncate { .. })), "{late:?}");
    sleep(REST).await;
    assert_eq!(bench.are_right()[1..], [true, true]);
}

#[tokio::test(start_paused = true)]
async fn one_false_tombstone_removes_no_file() {
    for bad in 0..3 {
        let mut bench = Bench::new().await;
        bench.stop(bad).await;
        bench.write(0, bytes(3, 9_000)).await;
        bench.launch(&[bad]);
        bench.cluster.stores[&bench.members[bad]].purge(bench.object).unwrap();
        sleep(REST).await;
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]));
    }
}

#[tokio::test(start_paused = true)]
async fn one_tombstone_does_not_stop_a_group_after_a_blackout() {
    for (holder, is_true) in (0..3).flat_map(|holder| [(holder, false), (holder, true)]) {
        let mut bench = Bench::new().await;
        bench.write(0, bytes(3, 9_000)).await;
        if is_true {
            bench.cluster.register(bench.object.inode, Registered::Removed);
        }
        bench.cut_power(&[0, 1, 2]);
        bench.launch(&[0, 1, 2]);
        bench.cluster.stores[&bench.members[holder]].purge(bench.object).unwrap();
        sleep(REST).await;
        bench.cluster.until_whole().await;
        assert_eq!(bench.are_right(), [!is_true; 3], "member {holder}");
        assert_eq!(bench.named(), Vec::from_iter((!is_true).then_some(holder)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_lost_an_object_is_named_although_it_has_missed_a_write_too() {
    for is_new in [false, true] {
        let mut bench = Bench::new().await;
        bench.stop(2).await;
        bench.put_back(2, &MemoryDisk::default());
        if is_new {
            bench.take_new_file();
        }
        bench.write(LENGTH - 4, bytes(3, 4)).await;
        bench.start(2).await;
        assert_eq!(bench.named(), Vec::from_iter((!is_new).then_some(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn content_that_is_ahead_of_the_log_outlasts_a_master_that_has_lost_it() {
    let mut bench = Bench::new().await;
    bench.cluster.register(bench.object.inode, Registered::Pending);
    bench.restart_master_without_its_object(None).await;
    bench.assert_read().await;
}

#[tokio::test(start_paused = true)]
async fn content_that_is_ahead_of_the_log_outlasts_a_master_with_an_earlier_mark() {
    let mut bench = Bench::new().await;
    bench.rewrite().await;
    bench.cluster.register(bench.object.inode, Registered::Pending);
    bench.shut_down(&[2]).await;
    bench.shut_down(&[0, 1]).await;
    bench.put_back(0, &bench.earlier[0]);
    bench.launch(&[0, 1]);
    sleep(REST).await;
    bench.start(2).await;
    bench.scrub(None).await;
    // Nobody knows yet where the mark cuts, so the old bytes of the master stay in a dispute.
    assert!(bench.are_right()[1] && !bench.reads_wrongly().await);
    bench.scrub(Some(1)).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

impl Bench {
    /// Gives a member the header and the checksums from before the last truncation.
    async fn put_back_header(&mut self, member: usize, earlier: &MemoryDisk) {
        self.stop(member).await;
        let sums = data_path(self.object).replace(".data", ".sum");
        self.disk(member).put_back(earlier, |path| path == sums);
        self.start(member).await;
        sleep(REST).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_scrub_leaves_no_old_header_that_would_cut_the_file_again() {
    for (bad, is_same) in [(0, false), (1, false), (0, true), (2, true)] {
        let mut bench = Bench::new().await;
        let earlier = bench.disk(bad).copy();
        bench.marks = vec![mark(2, 0)];
        bench.write(0, if is_same { bench.bytes.clone().into() } else { bytes(3, LENGTH) }).await;
        sleep(REST).await;
        bench.put_back_header(bad, &earlier).await;
        bench.scrub(None).await;
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_passes_no_old_header_on_to_a_new_disk() {
    for is_same in [false, true] {
        let mut bench = Bench::new().await;
        let earlier = bench.disk(0).copy();
        bench.marks = vec![mark(2, 0)];
        bench.write(0, if is_same { bench.bytes.clone().into() } else { bytes(3, LENGTH) }).await;
        sleep(REST).await;
        bench.put_back_header(0, &earlier).await;
        bench.replace_disk(2).await;
        assert!(!bench.reads_wrongly().await);
        bench.scrub(None).await;
        assert!(bench.are_right()[1]);
    }
}

impl Bench {
    /// Shortens the file, and reads its end. So only the master makes the truncation.
    async fn cut_at_master(&self, sequence: u64, size: u64) {
        let (client, inode, marks) =
            (self.cluster.client(2), self.object.inode, [mark(sequence, size)]);
        self.cluster.register(inode, Registered::Exists(marks.to_vec()));
        client.read(inode, size - 1, 1, CHUNK, &marks, soon()).await.unwrap();
    }

    async fn scrub_at_master(&self) {
        let master = self.cluster.map.borrow().pgs.groups[0].master;
        self.scrub_at(self.members.iter().position(|id| *id == master).unwrap(), None).await;
    }

    fn expect_cut(&mut self, sequence: u64, size: u64) {
        self.marks = vec![mark(sequence, size)];
        self.bytes[size as usize..].fill(0);
    }
}

#[tokio::test(start_paused = true)]
async fn truncations_during_a_scrub_do_not_give_a_good_master_the_blocks_of_a_bad_slave() {
    for bad in 1..3 {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        bench.cluster.network.set_latency(Latency::Each(Duration::from_millis(1)));
        let size = |sequence| 500_000 - 100 * sequence;
        let cuts = async {
            for sequence in 2..=100 {
                bench.cut_at_master(sequence, size(sequence)).await;
            }
        };
        let scrub = async {
            sleep(Duration::from_millis(20)).await;
            bench.scrub(None).await
        };
        tokio::join!(scrub, cuts);
        bench.expect_cut(100, size(100));
        bench.scrub(None).await;
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncation_that_only_some_have_made_before_a_restart_spreads_no_bad_block() {
    let subsets: [&[usize]; 6] = [&[0], &[1], &[2], &[0, 1], &[0, 2], &[1, 2]];
    for (bad, ahead) in (0..3).flat_map(|bad| subsets.map(|ahead| (bad, ahead))) {
        let mut bench = Bench::new().await;
        bench.write(600_000, bytes(3, 100)).await;
        let store = &bench.cluster.stores[&bench.members[bad]];
        store.write(bench.object, 0, &bytes(1, 9_000), None, &bench.marks).unwrap();
        // The bad member has this block wrong, and the one before it.
        bench.expect_cut(2, 5_000);
        bench.log_marks();
        for store in ahead.iter().map(|member| &bench.cluster.stores[&bench.members[*member]]) {
            store.read(bench.object, 0, 1, &bench.marks).unwrap();
        }
        bench.members.clone().into_iter().for_each(|id| bench.cluster.kill(id));
        bench.launch(&[0, 1, 2]);
        sleep(REST).await;
        bench.cluster.until_whole().await;
        bench.scrub_at_master().await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad}, ahead: {ahead:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_truncation_at_a_bad_member_does_not_make_it_the_source_after_a_restart() {
    let mut bench = Bench::new().await;
    bench.take_new_file();
    bench.marks.clear();
    bench.write(0, bytes(1, LENGTH)).await;
    sleep(REST).await;
    bench.earlier[1] = bench.disk(1).copy();
    bench.write(0, bytes(2, 9_000)).await;
    sleep(REST).await;
    bench.make_outdated(1).await;
    bench.write(600_000, bytes(3, 100)).await;
    bench.expect_cut(1, 500_000);
    bench.log_marks();
    bench.cluster.stores[&bench.members[1]].read(bench.object, 0, 1, &bench.marks).unwrap();
    bench.members.clone().into_iter().for_each(|id| bench.cluster.kill(id));
    bench.launch(&[0, 1, 2]);
    sleep(REST).await;
    bench.cluster.until_whole().await;
    bench.scrub_at_master().await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_refill_does_not_choose_between_two_copies_that_differ() {
    let mut bench = Bench::new().await;
    bench.make_outdated(0).await;
    bench.lose_while_down(2).await;
    bench.scrub_at_master().await;
    assert!(bench.are_right()[1] && !bench.reads_wrongly().await);
}
