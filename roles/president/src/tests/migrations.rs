//! Migrations, from an operator's request to the ownership map.

use std::ops::Range;

use ministry_types::balance::{BalanceOrder, Mode, Resource, Rule, Step};
use ministry_types::government::Divergence;
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::OWNERSHIP_INTERVALS_MAX;
use ministry_types::load::NodeLoad;
use ministry_types::migration::{Migration, Remainder};
use ministry_types::pools::Replication;
use ministry_wire::admin::{MigrationGoal, MigrationRequest};
use ministry_wire::migration::BatchStatus;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::plan::migrations::{FAILURES_MAX, decide_batch, is_paced, ready_minister, resolve};

const ONE: MinistryId = MinistryId(1);
const TWO: MinistryId = MinistryId(2);

fn split(root: u64, nodes: &[u8]) -> MigrationGoal {
    MigrationGoal::Split {
        roots: vec![InodeId(root)],
        nodes: nodes.iter().copied().map(node).collect(),
    }
}

fn move_to(root: u64, target: u64) -> MigrationGoal {
    MigrationGoal::Move { roots: vec![InodeId(root)], source: None, target: MinistryId(target) }
}

fn merge(source: u64) -> MigrationGoal {
    MigrationGoal::Merge { source: MinistryId(source), target: None }
}

fn numbers(range: Range<u64>) -> InodeSet {
    InodeSet::of(range.map(InodeId))
}

fn imported(numbers: InodeSet) -> BatchStatus {
    BatchStatus::Imported { numbers, inodes: 3, left: 0 }
}

fn cancel(migration: &Migration) -> Order {
    Order::EndMigration { migration: migration.id, remainder: None }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, cause: &str) {
    assert!(result.as_ref().is_err_and(|why| why.contains(cause)), "{cause}: {result:?}");
}

impl World {
    fn request(&self, goal: MigrationGoal, path: &str) -> Result<Order, String> {
        let request = MigrationRequest { goal, path: path.to_owned(), options: Default::default() };
        resolve(&self.view(), request).map(Order::BeginMigration)
    }

    fn begin(&mut self, goal: MigrationGoal, path: &str) -> Migration {
        self.order(self.request(goal, path).unwrap()).unwrap();
        self.government.migrations().values().max_by_key(|one| one.id).unwrap().clone()
    }

    /// Logs the president's decision about the open batch.
    fn batch(&mut self, source: MinistryId, status: BatchStatus) -> Result<Option<Event>, String> {
        let migration = &self.government.migrations()[&source];
        self.order(decide_batch(&self.government, migration, status, 0).order)
    }

    fn migrate(&mut self, goal: MigrationGoal, path: &str, moved: Range<u64>) {
        let source = self.begin(goal, path).source;
        let moved = numbers(moved).intersection(&self.government.ownership().numbers_of(source));
        self.batch(source, imported(moved)).unwrap();
        self.batch(source, BatchStatus::Ended(Remainder::default())).unwrap();
    }

    fn dissolve(&mut self, source: MinistryId) {
        self.batch(source, imported(self.government.ownership().numbers_of(source))).unwrap();
        self.batch(source, BatchStatus::Dissolved).unwrap();
    }

    fn create_pool(&mut self, root: u64) -> Result<Option<Event>, String> {
        self.order(Order::CreateMinistryWithPool {
            ministry: self.government.next_ministry(),
            members: [0, 1, 2].map(node).into(),
            root: InodeId(root),
            path: "/pool".to_owned(),
            pool: placement::new_pool(&self.view(), Replication::default())?,
        })
    }

    fn set_utilization(&mut self, i: u8, utilization: u32) {
        let report = self.last_reports.get_mut(&node(i)).unwrap().report_mut().unwrap();
        report.load = Some(NodeLoad { utilization, ..NodeLoad::default() });
    }

    #[track_caller]
    fn assert_one_ministry_has_all(&self) {
        let owners = self.government.ownership().intervals().iter().map(|interval| interval.owner);
        assert_eq!((Vec::from_iter(owners), self.government.ministries().len()), (vec![ONE], 1));
    }
}

#[test]
fn the_first_order_about_a_batch_decides_it() {
    for first in 0..3 {
        let (mut world, ..) = World::governed();
        let migration = world.begin(split(10, &[]), "/a");
        let batch = migration.batch;
        let commit =
            |range| Order::CommitBatch { batch, numbers: numbers(range), inodes: 3, left: 0 };
        let foreign = world.government.ministries()[&TWO].ranges[0].0.0;
        for range in [1..3, foreign - 1..foreign + 1] {
            assert_refused(world.order(commit(range)), "cannot give");
        }
        assert!(!world.government.routing().has_decided(batch));
        let orders = [commit(10..20), Order::AbortBatch { batch }, cancel(&migration)];
        assert_eq!(world.order(orders[first].clone()).unwrap().is_some(), first == 2, "its event");
        for late in &orders[..2] {
            assert_refused(world.order(late.clone()), "not open");
        }
        let routing = world.government.routing();
        assert!(routing.has_decided(batch));
        assert_eq!(routing.ownership.owner(InodeId(19)), Some([TWO, ONE, ONE][first]));
    }
}

#[test]
fn bad_requests_are_refused_with_their_cause() {
    let (mut world, ..) = World::governed();
    world.migrate(split(10, &[]), "/a", 10..20);
    world.create_pool(50).unwrap();
    assert_refused(world.request(split(30, &[]), "/b"), "to a new pool");
    world.give(Order::CompleteHandover { ministry: MinistryId(3) });
    world.give(Order::SetNodeDraining { node: node(4), draining: true });
    world.silence(0, SUSPECT_AFTER);
    for (goal, cause) in [
        (split(1, &[]), "already the root"),
        (split(10, &[]), "already the root"),
        (split(0, &[]), "no ministry owns"),
        (split(30, &[1, 2]), "3 different nodes"),
        (split(30, &[1, 2, 2]), "3 different nodes"),
        (split(30, &[1, 2, 9]), "is unknown"),
        (split(30, &[1, 2, 4]), "is drained"),
        (split(30, &[1, 2, 0]), "does not answer"),
        (move_to(1, 2), "stays with ministry 1"),
        (move_to(30, 1), "already owns"),
        (move_to(30, 3), "different pools"),
        (move_to(30, 9), "no ministry 9"),
        (merge(1), "cannot be merged"),
        (merge(3), "last of pool 1"),
        (merge(9), "no ministry 9"),
        (MigrationGoal::Merge { source: TWO, target: Some(TWO) }, "both source and target"),
    ] {
        assert_refused(world.request(goal, "/b"), cause);
    }
    let overtaken =
        [split(30, &[]), split(11, &[]), merge(2)].map(|goal| world.request(goal, "/b"));
    world.begin(move_to(30, 2), "/b");
    for order in overtaken {
        assert_refused(world.order(order.unwrap()), "is migrating");
    }
    assert_refused(world.create_pool(12), "is migrating");
}

#[test]
fn a_full_map_ends_a_split_and_admits_only_merges() {
    let (mut world, ..) = World::governed();
    world.begin(split(10, &[]), "/a");
    let scattered = (10..).step_by(2).take(OWNERSHIP_INTERVALS_MAX / 2 - 1).map(InodeId);
    world.batch(ONE, imported(InodeSet::of(scattered))).unwrap();
    let event = world.batch(ONE, imported(numbers(5..6))).unwrap().unwrap();
    assert!(event.text.contains("no room for the rest"), "{event:?}");
    assert_eq!(world.government.ownership().intervals().len(), OWNERSHIP_INTERVALS_MAX);
    assert_refused(world.request(split(5, &[]), "/b"), "map is full");
    world.begin(merge(2), "");
    world.dissolve(TWO);
    world.assert_one_ministry_has_all();
}

#[test]
fn a_merged_ministry_is_removed_exactly_if_it_owns_nothing() {
    let (mut world, ..) = World::governed();
    world.migrate(split(10, &[]), "/a", 10..20);
    assert_refused(world.order(Order::RemoveMinistry { ministry: TWO }), "not being merged");
    let first = world.begin(merge(2), "");
    world.order(cancel(&first)).unwrap();
    let second = world.begin(merge(2), "");
    assert_refused(world.order(cancel(&first)), "has ended");
    assert_refused(world.order(Order::GrantRange { ministry: TWO }), "being merged");
    assert_refused(world.batch(TWO, BatchStatus::Dissolved), "still owns");
    let after_failures = |world: &World| {
        decide_batch(&world.government, &second, BatchStatus::Failed, FAILURES_MAX).order.word()
    };
    assert_eq!(after_failures(&world), "end-migration");
    world.batch(TWO, imported(world.government.ownership().numbers_of(TWO))).unwrap();
    assert_eq!(after_failures(&world), "abort-batch");
    assert_refused(world.order(cancel(&second)), "everything has moved");
    let text = world.batch(TWO, BatchStatus::Dissolved).unwrap().unwrap().text;
    assert_eq!(text, "3 inodes of /a moved to ministry 1 in 0.0 s; it is merged and removed");
    assert!(world.government.routing().is_removed(TWO));
    assert_eq!(world.begin(split(10, &[]), "/a").target, MinistryId(3));
}

#[test]
fn a_split_that_moves_nothing_leaves_no_ministry() {
    let (mut world, ..) = World::governed();
    let untouched = world.begin(split(10, &[]), "/a");
    world.order(cancel(&untouched)).unwrap();
    world.assert_one_ministry_has_all();
    let ranges = world.government.ministries()[&ONE].ranges.iter().map(|(first, end)| *first..*end);
    assert_eq!(world.government.ownership().numbers_of(ONE), ranges.collect());
    let emptied = world.begin(split(10, &[]), "/a");
    world
        .batch(ONE, BatchStatus::Imported { numbers: numbers(10..20), inodes: 0, left: 0 })
        .unwrap();
    world.order(cancel(&emptied)).unwrap();
    world.dissolve(emptied.target);
    world.assert_one_ministry_has_all();
}

#[test]
fn the_root_and_the_path_of_a_ministry_are_only_labels() {
    let (mut world, ..) = World::governed();
    world.migrate(split(10, &[]), "/a", 10..20);
    world.migrate(split(15, &[]), "/a/b", 15..20);
    world.migrate(split(20, &[]), "/ab", 20..30);
    for (source, parent) in [(3, TWO), (4, ONE)] {
        assert_eq!(world.begin(merge(source), "").target, parent);
        world.dissolve(MinistryId(source));
    }
    assert_refused(world.request(split(10, &[]), "/a"), "already the root");
    world.migrate(move_to(20, 2), "/ab", 20..30);
    assert_eq!(world.government.other_subtrees()[&TWO], [(InodeId(20), "/ab".to_owned())].into());
    world.request(split(10, &[]), "/a").unwrap();
    world.migrate(move_to(10, 1), "/a", 10..20);
    world.create_pool(10).unwrap();
}

#[test]
fn a_split_goes_to_idle_nodes_in_different_failure_domains() {
    let mut world = World::new(9);
    world.settle();
    world.set_utilization(4, 900);
    world.set_utilization(7, 500);
    world.give(Order::SetNodeDraining { node: node(5), draining: true });
    world.begin(split(10, &[]), "/a");
    assert_eq!(world.government.ministries()[&TWO].members, [6, 8, 1].map(node));
}

#[test]
fn batches_wait_for_sound_ministries_and_are_paced_under_overload() {
    let (mut world, minister, ..) = World::governed();
    let migration = world.begin(split(10, &[0, 4, 3]), "/a");
    let ready = |world: &World| ready_minister(&world.government, &world.last_reports, &migration);
    assert_eq!(ready(&world), None);
    world.settle();
    assert_eq!(world.government.ministries()[&TWO].minister, Some(node(0)), "the first member");
    for ministry in [ONE, TWO] {
        for diverged in [Some(Divergence { node: node(3), index: LogIndex(5) }), None] {
            world.give(Order::SetDiverged { ministry, diverged });
            assert_eq!(ready(&world), diverged.is_none().then_some(node(minister)));
        }
    }
    for (utilization, expected) in [(850, false), (851, true)] {
        world.set_utilization(4, utilization);
        assert_eq!(is_paced(&world.government, &world.last_reports, &migration), expected);
    }
}

#[test]
fn a_balancing_order_and_its_step_take_effect_together() {
    let (mut world, ..) = World::governed();
    let step = Step {
        rule: Rule::Split,
        ministry: ONE,
        target: Some(TWO),
        creates_target: true,
        from: None,
        to: None,
        watched: Vec::new(),
        before: 900,
        predicted: 500,
        write_cost: None,
    };
    let balanced = |order| Order::Relieve {
        order: Box::new(order),
        step: step.clone(),
        resource: Resource::Cpu,
        buckets: None,
    };
    let stale = Order::Appoint { ministry: ONE, minister: node(2), succeeds: Epoch(0) };
    assert_refused(world.order(balanced(stale)), "newer appointment");
    let order = balanced(world.request(split(10, &[]), "/a").unwrap());
    world.give(Order::Balance(BalanceOrder::SetMode(Mode::Off)));
    assert_refused(world.order(order.clone()), "not on");
    world.give(Order::Balance(BalanceOrder::SetMode(Mode::On)));
    let index = LogIndex(world.order(order).unwrap().unwrap().index);
    world.now = Timestamp(77);
    world.batch(ONE, BatchStatus::Ended(Remainder::default())).unwrap();
    assert_eq!(world.government.balance().ledger[&index].ended, Some(world.now));
}

#[test]
fn after_random_migrations_and_a_merge_of_all_one_interval_is_left() {
    let (mut world, ..) = World::governed();
    let (mut rng, mut cached, mut most) = (SmallRng::seed_from_u64(1), world.government.map(), 0);
    for _ in 0..1000 {
        let (root, all) = (rng.random_range(2..2000), world.government.ministries());
        let other = *all.keys().nth(rng.random_range(0..all.len())).unwrap();
        let goals = [move_to(root, other.0), split(root, &[])].into_iter();
        let mut possible = goals.filter(|goal| world.request(goal.clone(), "/a").is_ok());
        match possible.next().filter(|_| other == ONE || rng.random_ratio(9, 10)) {
            Some(goal) => world.migrate(goal, "/a", root..root + rng.random_range(1..40)),
            None => {
                world.begin(merge(other.0), "");
                world.dissolve(other);
            }
        }
        if rng.random_ratio(1, 3) {
            let changes = world.government.ownership().changes_since(cached.version);
            cached.ownership = cached.ownership.with_changes(&changes);
            cached.version = world.government.map().version;
            assert_eq!(&cached.ownership, world.government.ownership());
            most = most.max(cached.ownership.intervals().len());
        }
    }
    assert!(most > 100, "{most} intervals");
    for id in Vec::from_iter(world.government.ministries().keys().copied().skip(1)) {
        world.begin(merge(id.0), "");
        world.dissolve(id);
    }
    world.assert_one_ministry_has_all();
    assert_eq!(world.government.ended_migrations().count(), 64);
}

#[test]
fn a_migration_begins_and_goes_on_only_while_it_fits_on_each_member_of_its_target() {
    use crate::plan::migration_room::shortage;

    let (mut world, ..) = World::governed();
    world.migrate(split(100, &[]), "/a", 100..200);
    world.work();
    let root = world.government.ministries()[&ONE].clone();
    let clerk = *root.members.iter().find(|node| Some(**node) != root.minister).unwrap();
    let leave = |world: &mut World, mebibytes: u64| {
        let disk = &mut world.last_reports.get_mut(&clerk).unwrap().report_mut().unwrap().disk;
        (disk.total_bytes, disk.available_bytes) = (512 << 20, mebibytes << 20);
    };
    leave(&mut world, 61);
    assert_refused(world.request(merge(2), ""), &format!("node {} is too full", clerk.short()));
    leave(&mut world, 200);
    let migration = world.begin(move_to(100, 1), "/a");
    assert_eq!(shortage(&world.government, &world.last_reports, &migration), None);
    leave(&mut world, 52);
    assert!(shortage(&world.government, &world.last_reports, &migration).is_some());
    world.order(cancel(&migration)).unwrap();
    assert_refused(world.request(move_to(100, 1), "/a"), "too full");
    leave(&mut world, 250);
    world.begin(merge(2), "");
}

#[test]
fn the_events_of_a_migration_count_its_subtrees() {
    let (mut world, ..) = World::governed();
    let goal = MigrationGoal::Split { roots: [10, 11, 12].map(InodeId).into(), nodes: Vec::new() };
    let begun = world.order(world.request(goal, "/a").unwrap());
    let ended = world.batch(ONE, BatchStatus::Ended(Remainder::default()));
    for event in [begun, ended].map(|event| event.unwrap().unwrap()) {
        assert!(event.text.contains("/a (and 2 more) "), "{event:?}");
    }
}
