//! Snapshots of one file, with a test in the place of its minister.

mod cuts;

use ministry_transport::Subject;
use ministry_transport::data_stream::router::{DataFailure, DataQuestion};
use ministry_types::shadows::{NOTICE_SIZE, Shadow};
use ministry_wire::data::{DataAction, DataOutcome, SnapshotAction};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The part of the file that is changed and compared.
const WINDOW: usize = 64 << 10;

/// A snapshot, with the shadow that has begun after it.
struct Taken {
    marks: Vec<TruncateMark>,
    bytes: Vec<u8>,
    shadow: Shadow,
}

impl Bench {
    async fn send(&self, marks: &[TruncateMark], action: DataAction) -> (DataOutcome, Bytes) {
        self.log_marks();
        let ObjectId { inode, shard } = self.object;
        let question = DataQuestion { shard, inode, truncates: marks.to_vec(), action };
        let answer = self
            .cluster
            .router(Subject::Node(NodeId([9; 32])))
            .ask(&question, &Bytes::new(), soon())
            .await
            .unwrap();
        (answer.outcome, answer.payload)
    }

    fn next_sequence(&self) -> u64 {
        self.marks.last().unwrap().sequence + 1
    }

    fn take(&mut self, slot: u16) -> Taken {
        let (marks, shadow) = (
            self.marks.clone(),
            Shadow { sequence: self.next_sequence(), slot, end: LENGTH as u64 },
        );
        self.marks.push(shadow.mark());
        let logged = Registered::Exists(vec![shadow.own_mark()]);
        self.cluster.register(self.object.inode.shadow(slot), logged);
        Taken { marks, bytes: self.bytes[..WINDOW].to_vec(), shadow }
    }

    /// Storage learns of it only with the next request.
    fn cut(&mut self, size: usize) {
        self.marks.push(mark(self.next_sequence(), size as u64));
        self.bytes[size..].fill(0);
    }

    /// As a minister does it.
    fn cut_with_notice(&mut self, size: usize) {
        self.marks.push(mark(self.next_sequence(), NOTICE_SIZE));
        self.cut(size);
    }

    async fn confirm(&mut self) {
        self.send(&self.marks, DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK }).await;
        let kept = [Shadow::current(&self.marks).map(Shadow::mark), self.marks.last().copied()];
        self.marks.retain(|mark| kept.contains(&Some(*mark)));
    }

    async fn prune(&self, shadow: Shadow, heir: Option<Shadow>) {
        let mut offset = 0;
        while let DataOutcome::Searched { at, .. } = self
            .send(&[], DataAction::Snapshot(SnapshotAction::Prune { shadow, heir, offset }))
            .await
            .0
        {
            offset = at;
        }
    }

    async fn assert_kept(&self, taken: &Taken) {
        let read = SnapshotAction::Read { offset: 0, length: WINDOW as u32, slots: 4 };
        let found = self.send(&taken.marks, DataAction::Snapshot(read)).await.1;
        let wrong = found.iter().zip(&taken.bytes).position(|(one, other)| one != other);
        assert_eq!(wrong, None, "before {:?}", taken.shadow);
    }

    async fn write_unsynced(&self, offset: u64, marks: &[TruncateMark]) -> Result<(), DataFailure> {
        self.cluster
            .client(1)
            .write(self.object.inode, offset, bytes(7, 20_000), CHUNK, marks, soon())
            .await
            .map(drop)
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_keep_their_bytes_through_changes_pruning_and_faults() {
    for seed in 0..9 {
        let (mut bench, mut all, mut rng) =
            (Bench::new().await, Vec::<Taken>::new(), SmallRng::seed_from_u64(seed));
        for step in 0..60 {
            let (action, offset, member) =
                (rng.random_range(0..20), rng.random_range(0..WINDOW), rng.random_range(0..3));
            let (data, slot) = (
                bytes(step, rng.random_range(1..20_000)),
                (0..4).find(|slot| all.iter().all(|of| of.shadow.slot != *slot)),
            );
            println!(
                "seed {seed}: action {action} at {offset}, member {member}, under {:?}",
                bench.marks
            );
            match action {
                _ if bench.marks.len() > 6 => bench.confirm().await,
                0..4 => all.extend(slot.map(|slot| bench.take(slot))),
                4..7 if seed < 6 => bench.cut(offset),
                4..7 => bench.cut_with_notice(if action == 4 { offset } else { 0 }),
                7..9 => bench.assert_read().await,
                9..11 => {
                    bench.bytes[offset..][..data.len()].fill(0);
                    let (offset, length, change) =
                        (offset as u64, data.len() as u64, SpaceChange::Punch);
                    bench
                        .send(
                            &bench.marks,
                            DataAction::Space {
                                offset,
                                length,
                                change,
                                chunk: 0,
                                chunk_bytes: CHUNK,
                            },
                        )
                        .await;
                    bench.write(WINDOW, data).await;
                }
                11..13 if all.len() > 1 => {
                    let at = rng.random_range(0..all.len() - 1);
                    bench.confirm().await;
                    bench.prune(all.remove(at).shadow, all[..at].last().map(|of| of.shadow)).await;
                }
                13 => {
                    bench.stop(member).await;
                    bench.write(offset, data).await;
                    bench.start(member).await;
                }
                14 => bench.replace_disk(member).await,
                15 => bench.reboot(&[0, 1, 2]).await,
                _ => bench.write(offset, data).await,
            }
            for taken in &all {
                bench.assert_kept(taken).await;
            }
        }
        bench.assert_read().await;
    }
}

#[tokio::test(start_paused = true)]
async fn saved_blocks_are_durable_before_an_unsynced_write() {
    let mut bench = Bench::new().await;
    let taken = bench.take(0);
    for seed in 0..3 {
        bench.write_unsynced(seed * 20_000, &bench.marks).await.unwrap();
        for member in 0..3 {
            bench.cluster.kill(bench.members[member]);
            bench.disk(member).crash(Some(seed));
        }
        bench.launch(&[0, 1, 2]);
        sleep(REST).await;
        bench.assert_kept(&taken).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_has_lost_a_shadow_shows_no_later_bytes() {
    let mut bench = Bench::new().await;
    let taken = bench.take(0);
    bench.write(0, bytes(3, 9_000)).await;
    sleep(REST).await;
    bench.shut_down(&[0, 1, 2]).await;
    let stem = data_path(bench.object.shadow(0)).replace(".data", ".");
    bench.disk(0).put_back(&MemoryDisk::default(), |path| path.starts_with(&stem));
    bench.launch(&[0, 1, 2]);
    sleep(REST).await;
    bench.assert_kept(&taken).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_under_an_earlier_shadow_saves_nothing() {
    let mut bench = Bench::new().await;
    let [first, second] = [0, 1].map(|slot| bench.take(slot));
    bench.write(0, bytes(3, 9_000)).await;
    assert!(matches!(
        bench.write_unsynced(0, &second.marks).await,
        Err(DataFailure::StaleTruncate { .. })
    ));
    bench.assert_kept(&first).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_with_an_old_shadow_merges_only_what_the_members_agree_on() {
    for is_whole in [true, false] {
        let mut bench = Bench::new().await;
        let first = bench.take(0);
        bench.write(0, bytes(3, 4_096)).await;
        let second = bench.take(1);
        bench.write(0, bytes(4, 4_096)).await;
        sleep(REST).await;
        let earlier = bench.disk(0).copy();
        bench.write(20_000, bytes(5, 9_000)).await;
        bench.take(2);
        bench.confirm().await;
        sleep(REST).await;
        bench.shut_down(&[0]).await;
        let stem = data_path(bench.object.shadow(1)).replace(".data", ".");
        bench.disk(0).put_back(&earlier, |path| path.starts_with(&stem));
        bench.start(0).await;
        sleep(REST).await;
        if !is_whole {
            bench.stop(2).await;
            let pruned = timeout(REST, bench.prune(second.shadow, Some(first.shadow))).await;
            assert!(pruned.is_err(), "two copies differ");
            assert_eq!(bench.keeper(0).health().disputed, [bench.object.inode]);
            let (node, objects) = (bench.members[1], vec![bench.object]);
            assert!(bench.keeper(0).scrub_part(ScrubPart::Prefer { node, objects }));
            sleep(REST).await;
        }
        bench.prune(second.shadow, Some(first.shadow)).await;
        bench.assert_kept(&first).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_shadow_is_merged_that_a_slave_has_only_from_a_lone_master() {
    let mut bench = Bench::new().await;
    let first = bench.take(0);
    bench.write(0, bytes(3, 4_096)).await;
    let second = bench.take(1);
    bench.write(0, bytes(4, 4_096)).await;
    bench.take_leave(1).await;
    let earlier = bench.disk(0).copy();
    bench.write(20_000, bytes(5, 9_000)).await;
    bench.take(2);
    bench.confirm().await;
    bench.take_leave(2).await;
    let stem = data_path(bench.object.shadow(1)).replace(".data", ".");
    bench.disk(0).put_back(&earlier, |path| path.starts_with(&stem));
    bench.launch(&[1]);
    sleep(REST).await;
    let pruned = timeout(REST, bench.prune(second.shadow, Some(first.shadow))).await;
    assert!(pruned.is_err(), "only the absent member has the saved blocks");
    bench.start(2).await;
    bench.scrub(Some(2)).await;
    bench.prune(second.shadow, Some(first.shadow)).await;
    bench.assert_kept(&first).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_only_a_repeated_mark_decides_a_dispute() {
    let mut bench = Bench::new().await;
    bench.take(0);
    bench.confirm().await;
    let earlier = bench.disk(0).copy();
    bench.write(0, bytes(3, 9_000)).await;
    bench.take_leave(2).await;
    // As a new minister does.
    bench.confirm().await;
    bench.take_leave(0).await;
    bench.put_back(0, &earlier);
    bench.launch(&[0]);
    sleep(REST).await;
    bench.start(2).await;
    bench.scrub(None).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_truncation_that_a_write_has_passed_counts_as_missed() {
    for has_snapshot in [false, true] {
        let mut bench = Bench::new().await;
        if has_snapshot {
            bench.take(0);
            bench.confirm().await;
        }
        bench.take_leave(2).await;
        bench.cut(0);
        let truncates = bench.marks.clone();
        bench.cut(50_000);
        bench.write(50_000, bytes(3, 4)).await;
        let ObjectId { inode, shard } = bench.object;
        let action = DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK };
        let question = DataQuestion { shard, inode, truncates, action };
        let minister = bench.cluster.router(Subject::Node(NodeId([9; 32])));
        let refused = minister.ask(&question, &Bytes::new(), soon()).await;
        assert!(matches!(refused, Err(DataFailure::StaleTruncate { .. })), "{refused:?}");
        sleep(REST).await;
        for replication in [0, 1].map(|member| Arc::clone(&bench.keeper(member).replication)) {
            let dirty = replication.dirty.within(&replication.changes, bench.object, &(0..100));
            assert!(!dirty.is_empty(), "with a snapshot: {has_snapshot}");
        }
    }
}

impl Bench {
    /// Takes three snapshots and overwrites the file after each. The third member then leaves.
    async fn leave_with_three_shadows(&mut self) -> Vec<Taken> {
        let mut all = Vec::new();
        for slot in 0..3 {
            all.push(self.take(slot));
            self.write(0, bytes(3 + u64::from(slot), LENGTH)).await;
        }
        self.confirm().await;
        self.take_leave(2).await;
        all
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_master_gets_no_shadow_back_that_it_has_pruned() {
    let mut bench = Bench::new().await;
    let all = bench.leave_with_three_shadows().await;
    let pruned = data_path(bench.object.shadow(0));
    bench.take_leave(1).await;
    // The master removes its copy, and then waits for a second member.
    assert!(timeout(REST, bench.prune(all[0].shadow, None)).await.is_err());
    assert!(!bench.disk(0).exists(&pruned).unwrap());
    bench.cluster.register(bench.object.inode.shadow(0), Registered::Removed);
    bench.launch(&[1, 2]);
    sleep(REST).await;
    bench.cluster.until_whole().await;
    let have_it = [0, 1, 2].map(|member| bench.disk(member).exists(&pruned).unwrap());
    assert_eq!((have_it, bench.named()), ([false; 3], Vec::new()));
    bench.assert_kept(&all[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_member_first_learns_of_the_deleted_snapshots_that_make_room() {
    let mut bench = Bench::new().await;
    let all = bench.leave_with_three_shadows().await;
    let (disk, pruned) = (bench.disk(2).clone(), data_path(bench.object.shadow(0)));
    bench.fill_disk(2, 100_000);
    for taken in &all[..2] {
        bench.prune(taken.shadow, None).await;
    }
    // Shadows come last, so after more files than are compared at once.
    bench.marks = vec![mark(1, 0)];
    for _ in 0..120 {
        bench.take_new_file();
        bench.write(0, bytes(7, 4_096)).await;
    }
    bench.start(2).await;
    assert!(!disk.exists(&pruned).unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_keeps_the_bytes_of_the_majority() {
    let masters = (0..3).flat_map(|change| [(0, change, false), (0, change, true)]);
    for (bad, change, has_holes) in masters.chain([(1, 0, false), (2, 0, false)]) {
        println!("member {bad}, change {change}, with holes: {has_holes}");
        let mut bench = Bench::new().await;
        if has_holes {
            bench.take_new_file();
            bench.bytes.fill(0);
            bench.write(0, bytes(1, 4_096)).await;
            sleep(REST).await;
            bench.earlier[bad] = bench.disk(bad).copy();
            bench.write(20_000, bytes(2, 9_000)).await;
            sleep(REST).await;
        }
        bench.make_outdated(bad).await;
        sleep(REST).await;
        assert!(!bench.are_right()[bad]);
        let taken = bench.take(0);
        bench.log_marks();
        let start = if has_holes { 4_096 } else { 0 };
        match change {
            0 => bench.write(start, bytes(3, 30_000)).await,
            1 => {
                bench.cut(start);
                // A master that has nothing to cut must not take the truncation for done.
                bench.reads_wrongly().await;
                bench.confirm().await;
            }
            _ => {
                let (offset, length, change) = (start as u64, 30_000, SpaceChange::Punch);
                let punch =
                    DataAction::Space { offset, length, change, chunk: 0, chunk_bytes: CHUNK };
                bench.send(&bench.marks, punch).await;
            }
        }
        bench.assert_kept(&taken).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_disputed_block_is_overwritten_while_a_snapshot_needs_it() {
    for bad in 0..2 {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        let taken = bench.take(0);
        bench.confirm().await;
        bench.take_leave(2).await;
        assert!(bench.write_unsynced(0, &bench.marks).await.is_err());
        assert_eq!(bench.keeper(0).health().disputed, [bench.object.inode]);
        bench.start(2).await;
        bench.write(0, bytes(3, 20_000)).await;
        bench.assert_kept(&taken).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dispute_stops_no_sequential_write_before_it() {
    let mut bench = Bench::new().await;
    bench.earlier[0] = bench.disk(0).copy();
    bench.write(40 * 4_096, bytes(3, 4_096)).await;
    sleep(REST).await;
    bench.make_outdated(0).await;
    let taken = bench.take(0);
    bench.confirm().await;
    bench.take_leave(2).await;
    for part in 0..5 {
        bench.write(part * 8 * 4_096, bytes(4, 8 * 4_096)).await;
    }
    assert_eq!(bench.keeper(0).health().disputed, [bench.object.inode]);
    bench.start(2).await;
    sleep(REST).await;
    bench.assert_kept(&taken).await;
}

#[tokio::test(start_paused = true)]
async fn a_difference_in_saved_blocks_has_the_following_ones_repaired() {
    let mut bench = Bench::new().await;
    bench.write(1 << 20, bytes(3, 4_096)).await;
    sleep(REST).await;
    bench.make_outdated(0).await;
    bench.take(0);
    bench.write(0, bytes(4, 4_096)).await;
    sleep(REST).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

impl Bench {
    /// Leaves a member room for so many bytes.
    fn fill_disk(&self, member: usize, room: u64) {
        let disk = self.disk(member);
        disk.set_capacity(Some(1 << 30));
        disk.set_capacity(Some((1 << 30) - disk.usage().unwrap().available + room));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_master_with_an_old_shadow_clears_no_saved_block() {
    let mut bench = Bench::new().await;
    let taken = bench.take(0);
    bench.write(0, bytes(3, 4_096)).await;
    sleep(REST).await;
    let earlier = bench.disk(0).copy();
    bench.write(16_384, bytes(4, 40_960)).await;
    bench.take_leave(0).await;
    let stem = data_path(bench.object.shadow(0)).replace(".data", ".");
    bench.disk(0).put_back(&earlier, |path| path.starts_with(&stem));
    bench.start(0).await;
    sleep(REST).await;
    bench.fill_disk(0, 8_192);
    assert!(bench.write_unsynced(16_384, &bench.marks).await.is_err());
    sleep(REST).await;
    bench.disk(0).set_capacity(None);
    bench.scrub(None).await;
    bench.assert_kept(&taken).await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_that_fails_spreads_no_old_block() {
    for full in 0..2 {
        let mut bench = Bench::new().await;
        bench.cluster.network.set_latency(Latency::Each(Duration::from_millis(20)));
        bench.make_outdated(0).await;
        sleep(REST).await;
        bench.fill_disk(full, 100_000);
        let (offset, length, change) = (0, 2 << 20, SpaceChange::Allocate);
        let action = DataAction::Space { offset, length, change, chunk: 0, chunk_bytes: CHUNK };
        let ObjectId { inode, shard } = bench.object;
        let question = DataQuestion { shard, inode, truncates: bench.marks.clone(), action };
        let sender = bench.cluster.router(Subject::Node(NodeId([9; 32])));
        // The first one is levelled while the second is under way.
        let action =
            DataAction::Space { offset: length, length, change, chunk: 0, chunk_bytes: CHUNK };
        let (beside, none) = (DataQuestion { action, ..question.clone() }, Bytes::new());
        let answers =
            tokio::join!(sender.ask(&beside, &none, soon()), sender.ask(&question, &none, soon()));
        assert!(answers.0.is_err() && answers.1.is_err());
        sleep(REST).await;
        bench.disk(full).set_capacity(None);
        bench.scrub(None).await;
        assert_eq!(bench.are_right(), [true; 3], "member {full} is full");
    }
}

#[tokio::test(start_paused = true)]
async fn a_takeover_after_an_allocation_spreads_no_old_block() {
    for bad in 1..3 {
        let mut bench = Bench::new().await;
        bench.make_outdated(bad).await;
        sleep(REST).await;
        let (offset, length, change) = (0, 2 << 20, SpaceChange::Allocate);
        let action = DataAction::Space { offset, length, change, chunk: 0, chunk_bytes: CHUNK };
        let ObjectId { inode, shard } = bench.object;
        let question = DataQuestion { shard, inode, truncates: bench.marks.clone(), action };
        let sender = bench.cluster.router(Subject::Node(NodeId([9; 32])));
        sender.ask(&question, &Bytes::new(), soon()).await.unwrap();
        bench.shut_down(&[0]).await;
        assert!(bench.are_right()[3 - bad], "member {bad} is bad");
        bench.start(0).await;
        bench.scrub(None).await;
        assert_eq!(bench.are_right(), [true; 3], "member {bad} is bad");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_repairs_a_block_without_the_cut_that_is_not_saved_yet() {
    let mut bench = Bench::new().await;
    let taken = bench.take(0);
    bench.confirm().await;
    bench.take_leave(2).await;
    bench.cut(5_000);
    assert!(bench.disk(0).damage(&data_path(bench.object), 4_200, 1));
    bench.assert_read().await;
    bench.assert_kept(&taken).await;
    bench.confirm().await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_repeats_an_earlier_cut_still_saves_for_the_last_one() {
    let mut bench = Bench::new().await;
    bench.earlier[0] = bench.disk(0).copy();
    bench.take(0);
    bench.cut(LENGTH - 100);
    let taken = bench.take(1);
    bench.send(&bench.marks, DataAction::Truncate { chunk: 0, chunk_bytes: CHUNK }).await;
    sleep(REST).await;
    bench.make_outdated(0).await;
    bench.cut(5_000);
    bench.confirm().await;
    sleep(REST).await;
    bench.scrub(None).await;
    bench.assert_kept(&taken).await;
}

#[tokio::test(start_paused = true)]
async fn a_block_between_the_disputed_ones_of_a_shadow_does_not_count_as_saved() {
    let mut bench = Bench::new().await;
    let taken = bench.take(0);
    bench.write(15 * 4_096, bytes(3, 4_096)).await;
    sleep(REST).await;
    let earlier = bench.disk(0).copy();
    for block in [0, 10] {
        bench.write(block * 4_096, bytes(4, 4_096)).await;
    }
    bench.take_leave(0).await;
    let stem = data_path(bench.object.shadow(0)).replace(".data", ".");
    bench.disk(0).put_back(&earlier, |path| path.starts_with(&stem));
    bench.start(0).await;
    bench.take_leave(2).await;
    bench.scrub(None).await;
    let ObjectId { inode, shard } = bench.object;
    let action = DataAction::Snapshot(SnapshotAction::Read { offset: 0, length: 4_096, slots: 4 });
    let question = DataQuestion { shard, inode, truncates: taken.marks.clone(), action };
    let reader = bench.cluster.router(Subject::Node(NodeId([9; 32])));
    assert!(reader.ask(&question, &Bytes::new(), soon()).await.is_err(), "it reads a later block");
    assert!(bench.write_unsynced(16_384, &bench.marks).await.is_err());
    bench.start(2).await;
    bench.write(16_384, bytes(5, 20_000)).await;
    bench.assert_kept(&taken).await;
}
