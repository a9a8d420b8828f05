//! Splits placement groups. The president does that by itself only in larger clusters.

use ministry_roles_node::government::Order;
use ministry_types::placement::mix;
use ministry_types::{ObjectId, PgId};

use crate::history::Shared;
use crate::trace;
use crate::world::World;

/// Mean time between two splits of a run with random faults, in milliseconds. Groups that are not whole refuse them.
const INTERVAL: u64 = 500;

/// Now and then, splits the group of a file: one that is being written, if there is any.
pub fn step(world: &World, shared: &Shared, seed: u64) {
    let drawn = mix(mix(seed) ^ world.tick());
    if !drawn.is_multiple_of(INTERVAL) {
        return;
    }
    let objects = shared.with(|history| match Vec::from_iter(history.files.being_written()) {
        busy if busy.is_empty() => history.files.objects().collect(),
        busy => busy,
    });
    if let Some(place) = (mix(drawn) as usize).checked_rem(objects.len()) {
        order(world, &objects[place..=place]);
    }
}

/// Has the president split the groups of these objects.
pub fn order(world: &World, objects: &[ObjectId]) {
    let Some(map) = world.newest_map() else { return };
    let pgs = objects.iter().map(|object| map.pools.group_of(*object));
    let groups = pgs.filter_map(|pg: PgId| Some((pg, map.pgs.get(pg)?.epoch))).collect();
    trace::note(format_args!("groups are to split: {groups:?}"));
    world.order(&Order::SplitGroups { groups });
}
