//! Cuts under a snapshot need no space.

use super::*;

const LARGE: usize = CHUNK as usize;
const TRUNCATE: DataAction = DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK };

impl Bench {
    /// Returns a bench whose file has [`LARGE`] bytes.
    async fn large() -> Bench {
        let mut bench = Bench::new().await;
        bench.bytes.resize(LARGE, 0);
        bench.write(0, bytes(5, LARGE)).await;
        sleep(REST).await;
        bench
    }

    fn take_whole(&mut self, slot: u16) -> Taken {
        let Taken { marks, shadow, .. } = self.take(slot);
        let shadow = Shadow { end: self.bytes.len() as u64, ..shadow };
        *self.marks.last_mut().unwrap() = shadow.mark();
        Taken { marks, bytes: self.bytes.clone(), shadow }
    }

    async fn assert_whole(&self, taken: &Taken, case: &str) {
        for (offset, wanted) in (0..).step_by(1 << 20).zip(taken.bytes.chunks(1 << 20)) {
            let read = SnapshotAction::Read { offset, length: wanted.len() as u32, slots: 4 };
            let found = self.send(&taken.marks, DataAction::Snapshot(read)).await.1;
            assert!(found == wanted, "{case}: wrong bytes from {offset} on");
        }
    }

    /// Leaves the disks a reserve of 8 MiB, and no room for file data.
    fn fill_disks(&self) {
        for disk in (0..3).map(|member| self.disk(member)) {
            disk.set_capacity(Some(80 << 20));
            disk.keep_reserve();
            let room = disk.usage().unwrap().available_for_files();
            disk.open("ballast", true).unwrap().unwrap().reserve(0, room).unwrap();
        }
    }

    fn read_bytes(&self) -> u64 {
        (0..3).map(|member| self.disk(member).read_bytes()).sum()
    }

    /// Sends the pending cut, and does not wait for its end.
    async fn begin_cut(&self) {
        self.log_marks();
        let ObjectId { inode, shard } = self.object;
        let question =
            DataQuestion { shard, inode, truncates: self.marks.clone(), action: TRUNCATE };
        let router = self.cluster.router(Subject::Node(NodeId([9; 32])));
        let _if_it_ends = timeout(REST / 20, router.ask(&question, &Bytes::new(), soon())).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_to_zero_copies_nothing_and_works_on_full_disks() {
    let mut bench = Bench::large().await;
    let taken = bench.take_whole(0);
    bench.fill_disks();
    let before = bench.read_bytes();
    bench.cut_with_notice(0);
    bench.confirm().await;
    let read = bench.read_bytes() - before;
    assert!(read < LARGE as u64 / 16, "{read} bytes were read");
    bench.assert_whole(&taken, "moved").await;
    bench.assert_read().await;
    bench.cluster.assert_members_equal();
}

#[tokio::test(start_paused = true)]
async fn other_cuts_and_punches_work_on_full_disks() {
    for case in ["a cut in the middle", "a cut of a changed file", "a punch"] {
        let mut bench = Bench::large().await;
        let taken = bench.take_whole(0);
        if case == "a cut of a changed file" {
            bench.write(5_000, bytes(6, 9_000)).await;
        }
        bench.fill_disks();
        if case == "a punch" {
            // The master need not know that a slave is full.
            bench.disk(0).set_capacity(None);
            let (offset, length, change) = (5_000, LARGE as u64 - 9_000, SpaceChange::Punch);
            bench.bytes[5_000..LARGE - 4_000].fill(0);
            let punch = DataAction::Space { offset, length, change, chunk: 0, chunk_bytes: CHUNK };
            bench.send(&bench.marks, punch).await;
        } else {
            bench.cut_with_notice(if case == "a cut in the middle" { 5_000 } else { 0 });
            bench.confirm().await;
        }
        bench.assert_whole(&taken, case).await;
        bench.assert_read().await;
        bench.cluster.assert_members_equal();
    }
}

#[tokio::test(start_paused = true)]
async fn a_shadow_is_merged_on_full_disks() {
    let mut bench = Bench::large().await;
    let first = bench.take_whole(0);
    bench.write(0, bytes(6, 9_000)).await;
    let second = bench.take_whole(1);
    bench.write(0, bytes(7, LARGE)).await;
    bench.take_whole(2);
    bench.confirm().await;
    bench.fill_disks();
    bench.prune(second.shadow, Some(first.shadow)).await;
    bench.assert_whole(&first, "merged").await;
    bench.cluster.assert_members_equal();
}

#[tokio::test(start_paused = true)]
async fn a_reader_without_the_cut_sees_no_freed_block() {
    let mut half_freed = 0;
    for syncs in (0..24).step_by(2) {
        let mut bench = Bench::large().await;
        let taken = bench.take_whole(0);
        bench.confirm().await;
        let marks = bench.marks.clone();
        bench.cut_with_notice(4_096);
        (0..3).for_each(|member| bench.disk(member).fail_syncs_after(syncs));
        bench.begin_cut().await;
        for member in 0..3 {
            bench.cluster.kill(bench.members[member]);
            bench.disk(member).crash(Some(syncs));
        }
        bench.launch(&[0, 1, 2]);
        sleep(REST).await;
        let (client, inode) = (bench.cluster.client(2), bench.object.inode);
        match client.read(inode, 0, LARGE as u64, CHUNK, &marks, soon()).await {
            Ok(read) => assert!(read == taken.bytes, "after {syncs} syncs"),
            Err(DataFailure::StaleTruncate { current }) => {
                half_freed += usize::from(current < bench.marks.last().unwrap().sequence)
            }
            Err(error) => panic!("{error}"),
        }
        bench.confirm().await;
        bench.assert_whole(&taken, "freed").await;
        bench.cluster.until_whole().await;
        bench.cluster.assert_members_equal();
    }
    assert!(half_freed > 1);
}

/// The disks of some members fail at each sync of the cut in turn. Then these lose power, or all do. The usual run
/// takes each fifth case.
#[tokio::test(start_paused = true)]
async fn a_move_survives_a_loss_of_power_at_each_step() {
    let sets: [&[usize]; 5] = [&[0], &[1], &[0, 1], &[1, 2], &[0, 1, 2]];
    let step = if std::env::var_os("MINISTRY_LONG").is_some() { 1 } else { 5 };
    let cases = sets.into_iter().flat_map(|set| [(set, false), (set, true)]);
    for (number, (failing, all_stop)) in (0u64..).zip(cases) {
        for syncs in (number % step..).step_by(step as usize) {
            let case = format!("{failing:?} fail after {syncs} syncs, all stop: {all_stop}");
            println!("{case}");
            let mut bench = Bench::new().await;
            let taken = bench.take_whole(0);
            bench.cut_with_notice(0);
            failing.iter().for_each(|member| bench.disk(*member).fail_syncs_after(syncs));
            bench.begin_cut().await;
            if bench.cluster.fatal.lock().is_empty() {
                assert!(syncs > 8, "{case}: it was no move");
                break;
            }
            let stopped = if all_stop { &[0, 1, 2] } else { failing };
            for member in stopped {
                bench.cluster.kill(bench.members[*member]);
                bench.disk(*member).crash(Some(syncs + *member as u64));
            }
            bench.launch(stopped);
            sleep(REST).await;
            bench.assert_whole(&taken, &case).await;
            bench.write(3_000, bytes(8, 9_000)).await;
            bench.confirm().await;
            bench.cluster.until_whole().await;
            bench.assert_whole(&taken, &case).await;
            bench.assert_read().await;
            bench.cluster.assert_members_equal();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_a_move_gets_the_shadow() {
    let mut bench = Bench::new().await;
    bench.stop(2).await;
    bench.write(0, bytes(3, 9_000)).await;
    let taken = bench.take_whole(0);
    bench.cut_with_notice(0);
    let before = bench.read_bytes();
    bench.confirm().await;
    assert!(bench.read_bytes() - before < LENGTH as u64 / 4, "it was no move");
    bench.start(2).await;
    bench.cluster.assert_members_equal();
    bench.assert_whole(&taken, "returned").await;
}

#[tokio::test(start_paused = true)]
async fn no_outdated_copy_becomes_a_shadow() {
    for member in 0..3 {
        let mut bench = Bench::new().await;
        bench.shut_down(&[0, 1, 2]).await;
        bench.put_back(member, &bench.earlier[member]);
        bench.launch(&[0, 1, 2]);
        sleep(REST).await;
        let taken = bench.take_whole(0);
        bench.cut_with_notice(0);
        bench.confirm().await;
        bench.assert_whole(&taken, "outdated").await;
        bench.cluster.assert_members_equal();
    }
}

#[tokio::test(start_paused = true)]
async fn zeros_that_only_one_member_has_written_are_not_taken_for_saved() {
    let mut bench = Bench::new().await;
    bench.write(0, vec![0; 8_192].into()).await;
    for slave in [1, 2] {
        bench.cluster.stores[&bench.members[slave]].punch_as_is(bench.object, 0..8_192).unwrap();
    }
    let taken = bench.take_whole(0);
    bench.cut_with_notice(0);
    bench.write(0, bytes(3, 9_000)).await;
    bench.stop(0).await;
    bench.assert_whole(&taken, "at a slave").await;
}

/// After the loss of power, the others go on first, and begin to copy. One of them may have been away during the move.
#[tokio::test(start_paused = true)]
async fn no_member_follows_a_move_before_it_has_saved_all() {
    for (prepared, copied) in [(&[0, 1, 2][..], 4_096), (&[0, 2], 4_096), (&[0, 2], 0)] {
        let mut bench = Bench::new().await;
        let taken = bench.take_whole(0);
        bench.cut_with_notice(0);
        bench.log_marks();
        let (object, (cut, noticed)) = (bench.object, bench.marks.split_last().unwrap());
        let store =
            |bench: &Bench, member: usize| bench.cluster.stores[&bench.members[member]].clone();
        for member in prepared {
            store(&bench, *member).prepare_move(object, noticed, cut.sequence).unwrap();
        }
        store(&bench, 2).truncate(object, &bench.marks).unwrap();
        bench.cut_power(&[0, 1, 2]);
        bench.launch(&[0, 1]);
        sleep(6 * REST).await;
        for member in [0, 1].into_iter().filter(|_| copied > 0) {
            let (data, marks) = (&taken.bytes[..copied], [taken.shadow.own_mark()]);
            store(&bench, member).save(object.shadow(0), 0, data, &marks).unwrap();
        }
        bench.start(2).await;
        bench.confirm().await;
        for member in 0..3 {
            let saved = store(&bench, member).read_as_is(object.shadow(0), 0, LENGTH).unwrap();
            assert!(saved.data == taken.bytes, "member {member} of {prepared:?}, after {copied}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shadow_that_only_the_master_has_whole_does_not_count_as_saved() {
    let mut bench = Bench::new().await;
    let taken = bench.take_whole(0);
    let (shadow, marks) = (bench.object.shadow(0), [taken.shadow.own_mark()]);
    let stores = [0, 1, 2].map(|member| bench.cluster.stores[&bench.members[member]].clone());
    for (store, length) in stores.iter().zip([1 << 20, 4_096, 4_096]) {
        store.save(shadow, 0, &taken.bytes[..length], &marks).unwrap();
    }
    bench.cut_with_notice(0);
    bench.confirm().await;
    for store in stores {
        assert!(store.read_as_is(shadow, 0, LENGTH).unwrap().data == taken.bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_a_cut_on_full_disks_returns() {
    let mut bench = Bench::large().await;
    let taken = bench.take_whole(0);
    bench.fill_disks();
    bench.stop(2).await;
    bench.cut_with_notice(0);
    bench.confirm().await;
    bench.start(2).await;
    bench.cluster.assert_members_equal();
    bench.assert_whole(&taken, "returned").await;
}

#[tokio::test(start_paused = true)]
async fn a_cut_that_finds_no_room_takes_none() {
    let mut bench = Bench::new().await;
    bench.take_whole(0);
    bench.fill_disks();
    for disk in (0..3).map(|member| bench.disk(member)) {
        let room = disk.usage().unwrap().available_for_freeing();
        disk.open("more", true).unwrap().unwrap().reserve(0, room).unwrap();
    }
    bench.cut_with_notice(0);
    bench.begin_cut().await;
    sleep(REST).await;
    assert!(bench.cluster.stores.values().all(|store| !store.knows(bench.object.shadow(0))));
}

/// A returning member is compared in the shadow before the others have made the move that it has made.
#[tokio::test(start_paused = true)]
async fn a_member_that_has_moved_first_ends_with_the_whole_shadow() {
    let mut bench = Bench::new().await;
    let taken = bench.take_whole(0);
    bench.cut_with_notice(0);
    bench.log_marks();
    let (object, (cut, noticed)) = (bench.object, bench.marks.split_last().unwrap());
    let store = |bench: &Bench, member: usize| bench.cluster.stores[&bench.members[member]].clone();
    (0..3).for_each(|member| {
        store(&bench, member).prepare_move(object, noticed, cut.sequence).unwrap()
    });
    store(&bench, 2).truncate(object, &bench.marks).unwrap();
    bench.cut_power(&[0, 1, 2]);
    bench.launch(&[0, 1]);
    sleep(6 * REST).await;
    for member in [0, 1] {
        let marks = [taken.shadow.own_mark()];
        store(&bench, member).save(object.shadow(0), 0, &taken.bytes[..4_096], &marks).unwrap();
    }
    // The ministry is silent at first, so the live object waits, and the shadow does not.
    bench.cluster.files.lock().insert(object.inode, None);
    bench.launch(&[2]);
    sleep(REST).await;
    bench.log_marks();
    sleep(3 * REST).await;
    bench.cluster.until_whole().await;
    bench.confirm().await;
    for member in 0..3 {
        let saved = store(&bench, member).read_as_is(object.shadow(0), 0, LENGTH).unwrap();
        assert!(saved.data == taken.bytes, "member {member}");
    }
}
