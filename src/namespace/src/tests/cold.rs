//! The records of cold segments. The simulation's generator compares the bytes.

use ministry_types::cold::{
    Content, MARKED, Segment, SegmentChange, SegmentId, SegmentStep, Stage, is_marked,
};
use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::operations::{Operation, SetAttributes};
use ministry_types::tiers::{SEGMENT_BYTES, TierId};
use ministry_types::{InodeId, MinistryId, Timestamp};

use super::world::{ROOT, SESSION, World};
use crate::{Claim, ColdStep, Command, CommandReply, MigrationStep, RevivalStep, SuspensionStep};

const ID: SegmentId = SegmentId([1; 16]);
const COLD: Stage = Stage::Cold { is_released: false };

/// A file, and the steps of its segments.
struct File {
    world: World,
    inode: InodeId,
}

impl File {
    fn new(level: u32, segments: u64) -> File {
        let mut world = World::new();
        world.must(&Command::SetLevel { epoch: world.epoch, level: FeatureLevel(level) });
        let mut file = File { inode: world.file(ROOT, "f"), world };
        file.resize(segments * SEGMENT_BYTES);
        file
    }

    /// All its segments are cold.
    fn cold(segments: u64) -> File {
        let mut file = File::new(4, segments);
        assert!(file.log(ColdStep::Mark));
        file.confirm();
        assert!((0..segments).all(|number| file.begin(number) && file.step(number, commit())));
        file
    }

    fn resize(&mut self, size: u64) {
        self.world
            .set(self.inode, SetAttributes { size: Some(size), ..Default::default() })
            .unwrap();
    }

    fn sequence(&self) -> u64 {
        self.world.stat(self.inode).layout.truncate_sequence()
    }

    /// Returns whether the file has no unconfirmed marks afterwards.
    fn confirm(&mut self) -> bool {
        let done = vec![(self.inode, self.sequence())];
        self.world.must(&Command::TruncatesDone { epoch: self.world.epoch, done });
        self.world.rules.pending_truncate(&self.world.kv, self.inode).unwrap().is_none()
    }

    fn log(&mut self, step: ColdStep) -> bool {
        let command = Command::Cold { epoch: self.world.epoch, inode: self.inode, step };
        self.world.apply(&command) == CommandReply::Done
    }

    fn step(&mut self, number: u64, step: SegmentStep) -> bool {
        let change = SegmentChange { start: number * SEGMENT_BYTES, id: ID, step };
        self.log(ColdStep::Segment(change, Default::default()))
    }

    fn begin(&mut self, number: u64) -> bool {
        let (end, sequence) = ((number + 1) * SEGMENT_BYTES, self.sequence());
        self.step(
            number,
            SegmentStep::Begin { end, tier: TierId(1), sequence, holders: Vec::new() },
        )
    }

    fn records(&self) -> Vec<Segment> {
        let rows = self.world.rules.segment_page(&self.world.kv, Default::default(), usize::MAX);
        rows.unwrap().into_iter().map(|row| row.segment).collect()
    }

    /// Returns for each row of garbage whether it is held.
    fn garbage(&self) -> Vec<bool> {
        let rows = self.world.rules.garbage(&self.world.kv, None, usize::MAX);
        rows.unwrap().into_iter().map(|row| row.is_held).collect()
    }

    fn remove(&mut self) {
        self.world.root(Operation::Unlink { parent: ROOT, name: b"f".to_vec() }).unwrap();
        self.world.must(&Command::EndSession { epoch: self.world.epoch, session: SESSION });
        self.world.release_orphans(u64::MAX, &[]);
        assert!(!self.world.rules.exists(&self.world.kv, self.inode).unwrap());
    }
}

fn commit() -> SegmentStep {
    SegmentStep::Commit(Content { bytes: SEGMENT_BYTES as u32, ..Content::default() })
}

#[test]
fn a_segment_cools_only_in_a_marked_file_at_rest() {
    assert!(!File::new(3, 2).log(ColdStep::Mark));
    let mut file = File::new(4, 2);
    assert!(file.confirm() && !file.begin(0));
    let before = file.world.stat(file.inode);
    assert!(file.log(ColdStep::Mark) && file.log(ColdStep::Mark));
    assert_eq!(file.sequence(), (before.layout.truncate_sequence() + 1) | MARKED);
    assert_eq!(file.world.stat(file.inode).ctime, before.ctime);
    assert!(!file.begin(0), "storage may still accept writes without the mark");
    assert!(file.confirm() && file.begin(0) && !file.begin(0));
    file.world.have_snapshots(&[5]);
    file.resize(3 * SEGMENT_BYTES);
    assert!(file.confirm() && !file.step(0, commit()), "it has got another mark");
    assert!(!file.begin(1), "the snapshot may show other bytes");
}

#[test]
fn a_step_needs_its_attempt_and_its_stage() {
    use SegmentStep::{Abandon, Drop, Released, Thaw, Thawed};
    let mut file = File::cold(1);
    let foreign = SegmentChange { start: 0, id: SegmentId([2; 16]), step: Released };
    assert!(!file.log(ColdStep::Segment(foreign, Default::default())));
    let thawed = |round| Thawed { round, is_held: true };
    for (refused, next) in [
        (vec![commit(), Abandon, thawed(1), Drop], Released),
        (vec![commit(), Abandon, thawed(1), Drop], Thaw { round: 1 }),
        (vec![Released, Thaw { round: 1 }, Abandon, Drop], Thaw { round: 2 }),
        (vec![Released, thawed(1), Thaw { round: 1 }], thawed(2)),
        (vec![Released, Thaw { round: 3 }, commit(), Abandon], Drop),
    ] {
        for step in refused {
            assert!(!file.step(0, step.clone()), "{step:?} before {next:?}");
        }
        assert!(file.garbage().is_empty() && file.step(0, next));
    }
    assert_eq!((file.records(), file.garbage()), (vec![], vec![true]));
    file.remove();
    assert_eq!(file.garbage(), [false]);
    assert!(file.log(ColdStep::Deleted(ID)) && file.garbage().is_empty());
}

#[test]
fn a_file_forgets_no_cut_that_a_record_lacks() {
    let mut file = File::cold(1100);
    file.resize(SEGMENT_BYTES + 5);
    file.resize(1100 * SEGMENT_BYTES);
    let before = file.records();
    let ends =
        Vec::from_iter(before.iter().filter(|of| of.stage == COLD).map(|of| of.end(u64::MAX)));
    assert_eq!(ends, [SEGMENT_BYTES, SEGMENT_BYTES + 5]);
    assert!(
        !file.step(2, SegmentStep::Drop),
        "storage may still accept a read from before the cut"
    );
    assert_eq!([file.confirm(), file.confirm()], [false, true]);
    assert_eq!(file.records(), before);
    assert!(file.step(2, SegmentStep::Drop) && !file.step(1, SegmentStep::Drop));
}

#[test]
fn a_record_that_is_cut_off_stays_for_its_snapshot() {
    let mut file = File::cold(1);
    file.world.have_snapshots(&[5]);
    let taken = file.sequence();
    file.resize(0);
    assert!(
        file.confirm() && !file.step(0, SegmentStep::Drop) && !file.step(0, SegmentStep::Released)
    );
    assert_eq!([taken, file.sequence()].map(|at| file.records()[0].answers(at)), [true, false]);
    assert!(!file.world.rules.has_cold_data(&file.world.kv, file.inode).unwrap());
}

#[test]
fn records_and_garbage_migrate_without_their_file() {
    let mut file = File::cold(2);
    file.remove();
    assert!(file.step(0, SegmentStep::Drop));
    let (batch, numbers) = (BatchNumber(1), InodeSet::of([file.inode]));
    let migrate =
        |world: &mut World, step| world.must(&Command::Migration { epoch: world.epoch, step });
    migrate(&mut file.world, MigrationStep::Freeze(batch, numbers.clone()));
    let records = file.world.rules.export_part(&file.world.kv, &numbers, &[]).unwrap().records;
    let mut target = File { world: World::bare(MinistryId(2)), inode: file.inode };
    target.world.must(&Command::SetLevel { epoch: target.world.epoch, level: FeatureLevel::TIERS });
    migrate(
        &mut target.world,
        MigrationStep::Import { batch, numbers, part: 0, records, is_last: true },
    );
    assert!(
        !file.step(1, SegmentStep::Drop) && !target.step(1, SegmentStep::Drop),
        "they are frozen"
    );
    migrate(&mut target.world, MigrationStep::Keep(batch));
    migrate(&mut file.world, MigrationStep::Discard(batch));
    assert_eq!(
        [&file, &target].map(|of| (of.records().len(), of.garbage().len())),
        [(0, 0), (1, 1)]
    );
    assert!(target.step(1, SegmentStep::Drop));
}

#[test]
fn a_revival_outbids_the_lost_marks_of_a_marked_file() {
    let (mut marked, mut plain) = (File::cold(1), File::new(4, 1));
    assert!(is_marked(marked.sequence()) && !is_marked(plain.sequence()));
    let later = Timestamp(1 << 40);
    for (file, step) in
        [(&mut marked, RevivalStep::Fence as fn(_, _) -> _), (&mut plain, RevivalStep::FenceMarked)]
    {
        file.world
            .must(&Command::Revival { epoch: file.world.epoch, step: step(file.inode, later) });
        assert_eq!(file.sequence(), 1 << 40 | MARKED);
    }
}

#[test]
fn a_file_in_the_journal_of_an_absent_client_is_not_marked() {
    let mut file = File::new(4, 1);
    let (epoch, session, add) = (file.world.epoch, SESSION, vec![Claim::file(file.inode)]);
    file.world.must(&Command::Claims { epoch, session, add, remove: Vec::new() });
    for (step, is_marked) in [
        (SuspensionStep::Begin { time: Timestamp(1000), open: Vec::new(), heir: None }, false),
        (SuspensionStep::Release { locks: true }, false),
        (SuspensionStep::End, true),
    ] {
        file.world.must(&Command::Suspension { epoch, session, step });
        assert_eq!(file.log(ColdStep::Mark), is_marked);
    }
}
