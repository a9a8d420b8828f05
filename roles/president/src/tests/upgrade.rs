//! The finalization of an upgrade.

use super::*;
use crate::plan::upgrade;

const OLD: FeatureLevel = FeatureLevel::SUPPORTED;
const NEW: FeatureLevel = FeatureLevel::TRIAL;

impl World {
    fn upgraded() -> World {
        let mut world = World::new(3);
        (0..3).for_each(|i| world.install(i, NEW).unwrap());
        world
    }

    fn install(&mut self, i: u8, level: FeatureLevel) -> Result<(), String> {
        let known = self.government.profile(node(i)).unwrap().clone();
        let profile = NodeProfile { feature_level: level.0, ..known };
        self.order(Order::Register { node: node(i), profile }).map(drop)
    }

    fn upgrade_step_after(&mut self, hours: i64) -> Option<Order> {
        self.now.0 += hours * 3_600_000_000_000;
        upgrade::plan(&self.view()).map(|decision| decision.order)
    }
}

#[test]
fn a_level_is_finalized_a_day_after_the_last_node_got_it() {
    let mut world = World::upgraded();
    assert_eq!(world.upgrade_step_after(23), None);
    world.install(1, OLD).unwrap();
    assert_eq!(world.upgrade_step_after(100), None);
    world.install(1, NEW).unwrap();
    assert_eq!(world.upgrade_step_after(23), None);
    world.install(2, NEW).unwrap();
    assert_eq!(world.upgrade_step_after(1), Some(Order::PrepareLevel { level: NEW }));
}

#[test]
fn a_president_whose_time_is_not_confirmed_finalizes_nothing() {
    let mut world = World::upgraded();
    assert!(world.upgrade_step_after(25).is_some());
    assert_eq!(upgrade::plan(&View { confirmed_now: None, ..world.view() }), None);
}

#[test]
fn a_node_that_is_down_or_old_blocks_the_finalization_until_it_is_revoked() {
    let mut world = World::upgraded();
    let blocker = |world: &World| upgrade::target(&world.view()).unwrap_err();
    world.silence(2, Duration::from_secs(60));
    assert_eq!(world.upgrade_step_after(25), None);
    assert!(blocker(&world).starts_with("node 02020202 does not answer"));
    world.install(2, OLD).unwrap();
    assert!(blocker(&world).starts_with("node 02020202 supports"));
    world.give(Order::Revoke { identity: node(2).to_string() });
    assert_eq!(upgrade::target(&world.view()), Ok(NEW));
}

#[test]
fn the_level_waits_for_all_markers_and_then_keeps_old_nodes_out() {
    let (mut world, set) = (World::upgraded(), Order::SetLevel { level: NEW });
    world.order(Order::PrepareLevel { level: NEW }).unwrap();
    for i in 0..3 {
        assert_eq!(world.upgrade_step_after(1), None);
        world.last_reports.get_mut(&node(i)).unwrap().report_mut().unwrap().folder_level = NEW;
    }
    assert_eq!(world.upgrade_step_after(0), Some(set.clone()));
    world.install(1, OLD).unwrap();
    world.order(set.clone()).expect_err("the profiles are checked again");
    world.install(1, NEW).unwrap();
    world.order(set).unwrap();
    assert_eq!(world.upgrade_step_after(25), None);
    assert!(world.install(1, OLD).unwrap_err().contains("start a newer version"));
}

#[test]
fn an_old_cluster_reaches_a_level_that_serves_although_nodes_never_return() {
    let known = World::new(4);
    for old in 1..FeatureLevel::SERVED_MIN.0 {
        let mut world = World { government: Government::default(), ..World::new(0) };
        let authority = String::new();
        world.give(Order::Found { cluster: ClusterId([7; 16]), authority, initial_nodes: 3 });
        world.give(Order::SetLevel { level: FeatureLevel(old) });
        for (node, profile, _) in known.government.nodes() {
            let profile = NodeProfile { feature_level: old, ..profile.clone() };
            world.give(Order::Register { node, profile: profile.clone() });
            world.give(Order::RegisterNamed { node, profile, name: "server:7400".to_owned() });
        }
        world.give(Order::SetNodeCondition { node: node(2), condition: NodeCondition::Down });
        world.give(Order::Revoke { identity: node(3).to_string() });
        let facts = |government: &Government| {
            let nodes = government.nodes();
            Vec::from_iter(nodes.map(|(node, _, condition)| (government.address(node), condition)))
        };
        let before = facts(&world.government);

        for decision in upgrade::to_first_level(&world.government, NEW) {
            world.order(decision.order).unwrap();
        }
        assert_eq!(world.government.level(), FeatureLevel::SERVED_MIN);
        assert_eq!(facts(&world.government), before);
        assert_eq!(world.government.upgrade().available, None);
    }
}
