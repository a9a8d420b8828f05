//! Stores that have gone back in time, or have much damage.

use std::sync::Arc;

use ministry_types::stores::{MUCH_DAMAGE, StoreHistory};
use ministry_wire::checkup::{Checkup, NodeHealth};

use super::*;
use crate::observe::checkups::LastCheckup;
use crate::observe::stores::ended_processes;
use crate::plan::replicas::{self, GIVEN_UP_AFTER};

/// The process of each node in a new world.
const FIRST: Incarnation = Incarnation(1);

impl World {
    /// Lets a node answer a checkup.
    pub(super) fn check_up(&mut self, i: u8, health: NodeHealth, history: StoreHistory) {
        let asked = Arc::new(ended_processes(&self.government, &self.last_reports));
        let last = self.last_reports.get_mut(&node(i)).unwrap();
        let incarnation = last.report.as_ref().unwrap().incarnation;
        let checkup = Arc::new(Checkup {
            incarnation,
            health,
            history,
            state_bytes: Default::default(),
            load: Default::default(),
        });
        last.checkup = LastCheckup::Done { asked, checkup };
    }

    fn await_checkup(&mut self, i: u8) {
        self.last_reports.get_mut(&node(i)).unwrap().checkup = LastCheckup::Awaited;
    }

    /// Lets a node tell the generation of its own first process, and the one that it has witnessed.
    fn tell(&mut self, i: u8, own: Option<u64>, witnessed: u64) {
        let processes = own.map(|own| (FIRST, own)).into_iter().collect();
        let history = StoreHistory { processes, witnessed: [(FIRST, witnessed)].into() };
        self.check_up(i, NodeHealth::default(), history);
    }

    fn damage(&mut self, i: u8, objects: u64, is_scrubbing: bool) {
        let mut health = NodeHealth::default();
        (health.store.recently_damaged_objects, health.store.is_scrubbing) =
            (objects, is_scrubbing);
        self.check_up(i, health, StoreHistory::default());
    }

    fn restarted(nodes: u8) -> World {
        let mut world = World::new(nodes);
        world.settle();
        for i in 0..nodes {
            world.restart(i, 2);
            world.await_checkup(i);
        }
        world
    }

    fn masters(&self) -> BTreeSet<u8> {
        groups(self).into_iter().map(|(master, _)| master).collect()
    }

    fn groups_wait(&self) -> bool {
        replicas::plan(&self.view()).is_none()
    }

    fn has_losses(&self) -> bool {
        let map = self.government.map();
        map.pgs.iter().any(|(pg, _)| map.verifier(pg) != Epoch(0))
    }
}

#[test]
fn an_old_or_empty_store_never_begins_anew() {
    for own in [Some(4), None] {
        let mut world = World::restarted(3);
        world.tell(0, own, 0);
        world.tell(1, Some(5), 5);
        world.tell(2, Some(5), 5);
        world.settle();
        assert_eq!((world.masters(), world.has_losses()), ([1, 2].into(), false));
    }
}

#[test]
fn a_group_waits_for_what_each_answering_node_has_witnessed_since_the_restart() {
    let mut world = World::new(4);
    world.settle();
    world.tell(3, Some(5), 4);
    (0..3).for_each(|i| world.restart(i, 2));
    (0..3).for_each(|i| world.tell(i, Some(if i == 1 { 5 } else { 4 }), 0));
    let without = |world: &World| {
        let groups = world.government.pgs().groups.iter();
        Vec::from_iter(groups.filter(|group| !group.members.contains(&node(3))).cloned())
    };
    let before = without(&world);
    world.settle();
    assert!(!before.is_empty() && without(&world) == before);
    assert_eq!(replicas::undecided(&world.view()), BTreeMap::new());
    world.tell(3, Some(5), 5);
    world.settle();
    assert!(without(&world).iter().all(|group| group.in_sync.keys().eq([&node(1)])));
}

#[test]
fn groups_of_a_converted_cluster_name_no_process_and_begin_anew() {
    let mut world = World::restarted(3);
    let groups = vec![Vec::from_iter((0..3).map(|i| (node(i), Incarnation(0)))); 4];
    world.order(Order::SetPlacement { groups }).unwrap();
    (0..3).for_each(|i| world.tell(i, None, 0));
    world.give(replicas::plan(&world.view()).unwrap().order);
    assert!(super::groups(&world).iter().all(|(master, in_sync)| *in_sync == [*master]));
}

#[test]
fn without_a_current_store_an_operator_chooses_and_the_loss_is_recorded() {
    let mut world = World::restarted(3);
    world.tell(0, None, 0);
    world.tell(1, Some(4), 5);
    world.silence(2, GIVEN_UP_AFTER);
    assert!(world.groups_wait());
    let (undecided, all) = (replicas::undecided(&world.view()), groups(&world).len());
    assert_eq!(Vec::from_iter(undecided.into_values()), vec![[node(0), node(1)].into(); all]);
    assert!(replicas::trust(&world.view(), node(2)).is_err());
    let (decision, count) = replicas::trust(&world.view(), node(1)).unwrap();
    world.order(decision.order).unwrap();
    assert_eq!((count as usize, world.masters(), world.has_losses()), (all, [1].into(), true));
    assert!(replicas::trust(&world.view(), node(0)).is_err());
}

#[test]
fn a_group_goes_on_without_revoked_members_only_with_a_current_store() {
    let mut world = World::restarted(3);
    for i in [1, 2] {
        world.silence(i, GIVEN_UP_AFTER);
        world.give(Order::Revoke { identity: node(i).to_string() });
    }
    world.tell(0, None, 0);
    assert!(world.groups_wait());
    assert!(replicas::trust(&world.view(), node(0)).is_ok());
    world.tell(0, Some(5), 5);
    world.give(replicas::plan(&world.view()).unwrap().order);
    assert_eq!((world.masters(), world.has_losses()), ([0].into(), false));
}

#[test]
fn a_master_with_much_damage_gives_way_after_its_scrub_and_returns_when_it_is_sound() {
    let mut world = World::new(3);
    world.settle();
    let before = groups(&world);
    for (objects, is_scrubbing) in [(MUCH_DAMAGE - 1, false), (MUCH_DAMAGE, true)] {
        world.damage(0, objects, is_scrubbing);
        assert_eq!(world.plan(), []);
    }
    world.damage(0, MUCH_DAMAGE, false);
    world.settle();
    assert_eq!(world.masters(), [1, 2].into());
    assert!(groups(&world).iter().all(|(_, in_sync)| in_sync.len() == 3));
    world.await_checkup(0);
    assert_eq!(world.plan(), [], "a new president does not know the damage yet");
    world.damage(0, 0, false);
    world.settle();
    assert_eq!(groups(&world), before);
}

#[test]
fn a_damaged_node_becomes_master_only_if_no_member_is_better() {
    let mut world = World::new(3);
    world.settle();
    (0..3).for_each(|i| world.damage(i, MUCH_DAMAGE, false));
    assert_eq!(world.plan(), []);
    world.damage(1, 0, false);
    world.silence(2, SUSPECT_AFTER);
    let Order::ChangeGroups { changes, .. } = replicas::plan(&world.view()).unwrap().order else {
        panic!("groups change");
    };
    let led_by_silent = |pg| world.government.pgs().get(pg).unwrap().master == node(2);
    let heirs =
        changes.iter().filter(|change| led_by_silent(change.pg)).map(|change| change.master);
    assert_eq!(BTreeSet::from_iter(heirs), [node(1)].into());
}
