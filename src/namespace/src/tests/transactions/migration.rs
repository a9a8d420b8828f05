//! The steps of a migration in the logs of two ministries.

use std::cell::Cell;

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead, Visit};
use ministry_types::limits::INLINE_BYTES_MAX;
use ministry_types::migration::BatchNumber;
use ministry_types::operations::{Operation, Outcome, WriteAt};
use ministry_types::{ChangeStamp, Epoch, InodeId, MinistryId, Timestamp};

use super::cluster::{Cluster, MINISTRIES};
use crate::tests::world::{ROOT, SESSION, World, create};
use crate::{Command, CommandReply, MigrationStep, Retold, SelectionLimits};

const SOURCE: MinistryId = MINISTRIES[0];
const TARGET: MinistryId = MINISTRIES[1];

fn append(inode: InodeId, data: &[u8]) -> Operation {
    Operation::WriteInline { inode, at: WriteAt::End, data: data.to_vec().into() }
}

#[test]
fn an_unlogged_write_at_the_target_is_due_after_a_failover() {
    let mut cluster = Cluster::new();
    cluster.at(SOURCE).reign();
    let file = cluster.make(ROOT, "file", Regular);
    cluster.run(append(file, b"in a larger epoch")).unwrap();
    cluster.migrate(file, TARGET);
    let stamp = ChangeStamp { time: Timestamp(1_000_000), epoch: cluster.at(TARGET).epoch };
    cluster.at(TARGET).reign();
    let World { rules, kv, .. } = cluster.of(file);
    assert_eq!(rules.retold(kv, SESSION, &append(file, b"late"), stamp).unwrap(), Retold::Due);
}

#[test]
fn a_new_file_gets_no_number_of_a_frozen_batch() {
    let mut cluster = Cluster::new();
    let old = cluster.make(ROOT, "old", Regular);
    let batch = cluster.freeze(&[old], TARGET).unwrap();
    assert!(batch.numbers.contains(InodeId(old.0 + 1)), "the directory's next number");
    cluster.import(&batch);
    let new = cluster.make(ROOT, "new", Regular);
    cluster.decide(batch, true);
    assert_eq!((cluster.owner(new), cluster.exists(new)), (SOURCE, true));
}

#[test]
fn a_batch_of_several_parts_arrives_in_order() {
    let (mut cluster, mut files) = (Cluster::new(), Vec::new());
    let content = |file: InodeId| vec![file.0 as u8; INLINE_BYTES_MAX];
    for number in 0..280 {
        let file = cluster.make(ROOT, &number.to_string(), Regular);
        cluster.run(append(file, &content(file))).unwrap();
        files.push(file);
    }
    for (commits, other) in [(false, TARGET), (true, SOURCE)] {
        let batch = cluster.freeze(&files, TARGET).unwrap();
        let parts = cluster.export(&batch);
        assert_eq!(parts.len(), 3);
        let done = [1_usize, 0, 0, 2, 1, 1, 2]
            .map(|part| cluster.migration_step(TARGET, parts[part].clone()));
        assert_eq!(done, [false, true, false, false, true, false, true]);
        cluster.decide(batch, commits);
        assert!(!cluster.migration_step(TARGET, parts[0].clone()), "a late copy");
        assert_eq!(cluster.objects(), 281);
        for &file in &files {
            assert_eq!(cluster.of(file).content(file), Some(content(file)));
        }
        let other = cluster.at(other);
        for (key, _) in other.dump() {
            assert!(other.rules.lease_of(&key).is_none_or(|of| of.inode() == ROOT), "{key:02x?}");
        }
    }
}

#[test]
fn a_freeze_refuses_numbers_that_must_stay() {
    let mut cluster = Cluster::new();
    let [file, gone] = ["file", "gone"].map(|name| cluster.make(ROOT, name, Regular));
    cluster.migrate(gone, TARGET);
    let freeze = |cluster: &mut Cluster, number: u64, inode: InodeId| {
        let step = MigrationStep::Freeze(BatchNumber(number), InodeSet::of([inode]));
        cluster.migration_step(SOURCE, step)
    };
    let reserved = cluster.run(Operation::ReserveNumbers { inode: ROOT });
    let Ok(Outcome::Numbers { first, end, .. }) = reserved else { panic!("{reserved:?}") };
    let commit = cluster.begin(Operation::Unlink { parent: ROOT, name: "file".into() });
    let before = cluster.dump();
    let refused = [
        (ROOT, "the root"),
        (gone, "foreign"),
        (first, "reserved"),
        (end, "unassigned"),
        (file, "locked"),
    ];
    for (inode, why) in refused {
        assert!(!freeze(&mut cluster, 2, inode), "{why}");
    }
    assert_eq!(cluster.dump(), before);
    cluster.abort(commit.id);
    assert!(cluster.migration_step(SOURCE, MigrationStep::ReleaseNumbers(vec![(SESSION, end)])));
    assert!(!freeze(&mut cluster, 1, file), "a used batch number");
    assert!(freeze(&mut cluster, 2, file));
    assert!(!freeze(&mut cluster, 3, first), "a second batch");
    assert!(cluster.migration_step(SOURCE, MigrationStep::Keep(BatchNumber(2))));
    assert!(freeze(&mut cluster, 3, first));
}

#[test]
fn a_redirect_keeps_a_late_copy_out() {
    let mut cluster = Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let [done, redirected, misrouted] =
        ["a", "b", "c"].map(|name| cluster.plan(create(top, name, Regular, 0o644)));
    let (reply, not_here) = (cluster.send(&done), CommandReply::Change(Ok(Outcome::NotHere)));
    let batch = cluster.freeze(&[top], TARGET).unwrap();
    assert_eq!(cluster.send(&misrouted), CommandReply::Retry);
    cluster.import(&batch);
    cluster.decide(batch, true);
    for (plan, wanted) in [(&done, &reply), (&redirected, &not_here)] {
        let request = (SESSION, plan.slot(), plan.id.number);
        let redirect = Command::Redirect { epoch: Epoch(1), request };
        assert_eq!(&cluster.at(SOURCE).apply(&redirect), wanted);
    }
    assert_eq!(cluster.send(&misrouted), not_here);
    cluster.migrate(top, SOURCE);
    assert_eq!(cluster.send(&redirected), not_here);
    assert_eq!(cluster.send(&misrouted), not_here);
    assert_eq!(["a", "b", "c"].map(|name| cluster.find(top, name).is_some()), [true, false, false]);
}

#[test]
fn a_directory_that_has_migrated_back_is_handed_over_again() {
    let mut cluster = Cluster::new();
    let directory = cluster.make(ROOT, "d", Directory);
    for heir in [TARGET, MINISTRIES[2]] {
        cluster.hand_over(directory, heir).unwrap();
        assert!(cluster.exists(directory) && cluster.objects() == 2);
        cluster.migrate(directory, SOURCE);
    }
    assert!(cluster.hand_over(directory, TARGET).is_none(), "a late order");
}

/// Counts the scans of a state.
struct Seeks<'a>(&'a dyn KvRead, Cell<usize>);

impl KvRead for Seeks<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
        self.1.update(|count| count + 1);
        self.0.scan(from, to, visit)
    }
}

#[test]
fn a_selection_seeks_once_for_each_interval_of_its_batch() {
    let mut cluster = Cluster::new();
    let files = Vec::from_iter((0..400).map(|name| cluster.make(ROOT, &name.to_string(), Regular)));
    let wanted = Vec::from_iter(files.into_iter().skip(1).step_by(2));
    let World { rules, kv, .. } = cluster.of(ROOT);
    let limits = SelectionLimits { inodes: 20, entries: 0, is_in_use: &|_| false };
    let state = Seeks(kv, Cell::new(0));
    let first = rules.select(&state, &wanted, limits).unwrap();
    assert_eq!(first.numbers, InodeSet::of(wanted[..20].iter().copied()));
    assert!(state.1.take() < 30);
    assert_eq!(rules.select_within(&state, &wanted, &first.numbers, limits).unwrap(), first);
    assert!(state.1.take() < 30);
}
