//! The feature level.

use ministry_types::format::FeatureLevel;

use super::world::{ROOT, SESSION, World};
use crate::{Command, CommandReply};

fn set_level(world: &World, level: u32) -> Command {
    Command::SetLevel { epoch: world.epoch, level: FeatureLevel(level) }
}

#[test]
fn the_level_is_one_new_record_and_is_never_lowered() {
    let mut world = World::new();
    world.file(ROOT, "old");
    // It would get a claim.
    world.must(&Command::EndSession { epoch: world.epoch, session: SESSION });
    assert_eq!(world.rules.level(&world.kv).unwrap(), FeatureLevel(1));
    let mut expected = world.dump();
    expected.push((vec![0, 0, 0, 0, 0, 0, 0, 1, 0x0b], vec![8, 2]));
    expected.sort();
    for level in [2, 2, 1, 0] {
        world.must(&set_level(&world, level));
        assert_eq!(world.rules.level(&world.kv).unwrap(), FeatureLevel(2));
        assert_eq!(world.dump(), expected);
    }
}

#[test]
fn a_deposed_minister_does_not_set_the_level() {
    let mut world = World::new();
    let delayed = set_level(&world, 2);
    world.reign();
    assert_eq!(world.apply(&delayed), CommandReply::StaleReign { current: world.epoch });
    assert_eq!(world.rules.level(&world.kv).unwrap(), FeatureLevel(1));
}
