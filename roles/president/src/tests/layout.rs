//! How evenly file data is spread, and how much of it moves.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const TERABYTE: u64 = 1 << 40;

impl World {
    /// Returns a settled cluster with a node for each disk: its machine, and its terabytes.
    fn with_disks(disks: impl IntoIterator<Item = (u8, u64)>) -> World {
        let disks = Vec::from_iter(disks);
        let mut world = World::new(disks.len() as u8);
        (0..).zip(disks).for_each(|(i, (machine, size))| world.add_disk(i, machine, size));
        world.give(placement::plan(&world.view()).remove(0).order);
        world.move_data();
        world
    }

    fn add_disk(&mut self, i: u8, machine: u8, terabytes: u64) {
        self.put_in_rack(i, machine);
        let bytes = terabytes * TERABYTE;
        self.report_of(i).disk = DiskReport {
            total_bytes: bytes,
            available_bytes: bytes,
            sets_weight: true,
            ..DiskReport::default()
        };
    }

    /// Carries out all decisions about file data. Returns the number of copied replicas.
    fn move_data(&mut self) -> usize {
        let mut copies = 0;
        for _ in 0..1000 {
            self.storage_works();
            let reports = self.last_reports.values().flat_map(|last| &last.report);
            copies += reports.map(|report| report.storage.offers.len()).sum::<usize>();
            let before = self.index;
            while let Some(due) = crate::plan::replicas::plan(&self.view()) {
                self.carry_out(due);
            }
            self.storage_works();
            plan_data(&self.view()).into_iter().for_each(|due| self.carry_out(due));
            if self.index == before {
                return copies;
            }
        }
        panic!("the moves never end: {:?}", plan_data(&self.view()));
    }

    /// As [`World::give`], without its copy of the state.
    fn carry_out(&mut self, Decision { order, reason }: Decision) {
        self.index += 1;
        let proposal = Proposal { president: node(0), time: self.now, reason, order };
        self.government.apply(LogIndex(self.index), &proposal);
    }

    /// Returns the mean load for each byte of disk, divided by the highest.
    fn evenness(&self, nodes: impl Fn(&PlacementGroup) -> Vec<NodeId>) -> f64 {
        let mut loads = BTreeMap::<NodeId, f64>::new();
        for (pg, group) in self.government.pgs().iter() {
            for node in nodes(group) {
                *loads.entry(node).or_default() += self.government.pools().range(pg).share();
            }
        }
        let size = |node: &NodeId| self.view().report(*node).unwrap().disk.total_bytes as f64;
        let highest = loads.iter().map(|(node, load)| load / size(node)).fold(0.0, f64::max);
        loads.values().sum::<f64>() / self.last_reports.keys().map(size).sum::<f64>() / highest
    }

    fn assert_even(&self) {
        let space = self.evenness(|group| group.members.clone());
        let masters = self.evenness(|group| vec![group.master]);
        let (nodes, groups) = (self.last_reports.len(), self.government.pgs().groups.len());
        println!("{nodes} disks, {groups} groups: usable space {space:.3}, masters {masters:.3}");
        assert!(space >= 0.95 && masters >= 0.8);
        self.assert_on_machines(3);
    }

    fn assert_on_machines(&self, count: usize) {
        let machine = |node: &NodeId| &self.government.profile(*node).unwrap().failure_domain;
        for group in &self.government.pgs().groups {
            let machines = BTreeSet::from_iter(group.members.iter().map(machine));
            assert_eq!((group.in_sync.len(), group.members.len(), machines.len()), (3, 3, count));
        }
    }
}

#[test]
fn nearly_all_space_of_120_disks_is_usable() {
    World::with_disks((0..120).map(|i| (i / 4, 4))).assert_even();
    World::with_disks((0..120).map(|i| (i / 4, [4, 8, 10, 18, 6][i as usize % 5]))).assert_even();
}

#[test]
fn growth_from_5_to_30_nodes_copies_little_more_than_the_new_ones_keep() {
    let mut world = World::with_disks((0..5).map(|i| (i, 1)));
    (5..30).for_each(|i| world.add_disk(i, i, 1));
    let copies = world.move_data() as u64;
    let kept: u64 = (5..30).map(|i| world.groups_of(i)).sum();
    println!("{copies} copies for {kept} replicas");
    assert!(copies <= kept * 105 / 100);
    world.assert_even();
}

#[test]
fn the_fullest_of_30_nodes_has_at_most_a_fifth_more_of_3000_files() {
    let map = World::with_disks((0..30).map(|i| (i, 1))).government.map();
    let fullest = |first: u64| {
        let mut files = [0; 30];
        for inode in (first..first + 3000).map(InodeId) {
            let group = map.pgs.get(map.group_of(inode, 0).unwrap()).unwrap();
            group.members.iter().for_each(|node| files[node.0[0] as usize] += 1);
        }
        files.into_iter().max().unwrap()
    };
    // So few files vary by 5 % from node to node, whatever the layout.
    let mut samples = Vec::from_iter((0..200).map(|sample| fullest(2 + 3000 * sample)));
    assert!(samples[0] <= 360, "{}", samples[0]);
    samples.sort();
    println!("of a mean of 300: median {}, highest {:?}", samples[100], &samples[195..]);
    assert!(samples[195] <= 360);
}

#[test]
fn a_small_cluster_begins_even_and_a_short_absence_moves_nothing() {
    for nodes in 3..=8 {
        let mut world = World::with_disks((0..nodes).map(|i| (i, 1)));
        world.assert_even();
        assert!(world.government.pgs().groups.iter().all(|group| group.epoch == Epoch(1)));
        let before = groups(&world);
        world.silence(1, Duration::from_secs(60));
        assert_eq!(world.move_data(), 0);
        world.silence(1, Duration::ZERO);
        world.move_data();
        assert_eq!(groups(&world), before);
    }
}

#[test]
fn sizes_count_only_when_all_are_known_and_weights_that_are_set_keep_their_meaning() {
    let mut world = World::with_disks((0..8).map(|i| (i, 1)));
    // As after an upgrade: the layout is by equal weights, and the disks differ.
    (0..).zip([5, 5, 10, 10, 15, 15, 99, 0]).for_each(|(i, size)| world.add_disk(i, i, size));
    world.report_of(6).disk.sets_weight = false;
    assert_eq!(world.move_data(), 0, "node 7 has not measured its disk");
    world.last_reports.remove(&node(7));
    assert_eq!(world.move_data(), 0, "node 7 has not answered");
    world.add_disk(7, 7, 10);
    assert_eq!(world.move_data(), 24);
    let held = Vec::from_iter((0..8).map(|i| world.groups_of(i)));
    assert_eq!(held, [12, 12, 24, 24, 36, 36, 24, 24]);
}

#[test]
fn replicas_leave_a_machine_that_has_several_when_others_join() {
    let mut world = World::with_disks([(0, 1); 4]);
    for machine in [1, 2] {
        (0..4).for_each(|disk| world.add_disk(4 * machine + disk, machine, 1));
        world.move_data();
        world.assert_on_machines(usize::from(machine) + 1);
    }
    world.assert_even();
}

#[test]
fn moves_end_whatever_changes_while_they_are_under_way() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut world = World::with_disks((0..4).map(|i| (i, 4)));
        for _ in 0..20 {
            let i = rng.random_range(3..10);
            world.add_disk(i, rng.random_range(0..5), rng.random_range(1..9));
            world.give(Order::SetNodeDraining { node: node(i), draining: rng.random_ratio(1, 3) });
            world.storage_works();
            let repairs = crate::plan::replicas::plan(&world.view());
            repairs
                .into_iter()
                .chain(plan_data(&world.view()))
                .for_each(|due| world.carry_out(due));
            assert!(world.government.pgs().groups.iter().all(|group| group.in_sync.len() >= 3));
        }
        world.move_data();
        world.assert_on_machines(3);
        assert!((3..10).all(|i| !world.government.is_draining(node(i)) || world.groups_of(i) == 0));
    }
}

#[test]
fn a_new_cluster_is_even_although_its_disks_differ_a_little_in_free_space() {
    let mut world = World::new(5);
    for (i, percent) in (0..).zip([21, 19, 19, 19, 19]) {
        world.add_disk(i, i, 1);
        world.report_of(i).disk.available_bytes = TERABYTE / 100 * percent;
    }
    world.give(placement::plan(&world.view()).remove(0).order);
    assert!(world.evenness(|group| group.members.clone()) > 0.95);
}
