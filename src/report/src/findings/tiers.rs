//! The findings about cold data.

use ministry_types::tiers::{Obstacle, Pause};
use ministry_wire::tiers::ColdStatus;

use super::{Findings, Urgency};
use crate::text::{bytes, counted};

const RUNBOOKS: &str = "See docs/operations/runbooks";

/// `has_names`: the findings may name the paths of a node.
pub(super) fn of_tiers(cold: &ColdStatus, has_names: bool, found: &mut Findings) {
    let volumes = cold.census.iter().flat_map(|census| census.volumes.values());
    if let size @ 1.. = volumes.filter_map(|of| of.waiting_bytes.get(&Obstacle::Unavailable)).sum()
    {
        let text = format!("{} could not move to their tier in the last search", bytes(size));
        let next = "If no node is down and no disk is full, the logs of the nodes have the cause.";
        found.add(Urgency::Notice, text, next, Some("ministryctl tier status".to_owned()));
    }
    for (id, tier, beats) in cold.tiers.iter() {
        let name = &tier.name;
        let command = |verb: &str| Some(format!("ministryctl tier {verb} {name}"));
        let usage =
            cold.census.as_ref().and_then(|of| of.tiers.get(&id)).cloned().unwrap_or_default();
        if let Some(failures) = cold.failures.get(&id)
            && let Some((node, why)) = failures.first_key_value()
        {
            let nodes = counted(failures.len() as u64, "node", "nodes");
            let why =
                if has_names { format!("; node {}: {why}", node.short()) } else { String::new() };
            let text = format!("{nodes} cannot use the tier {name}{why}");
            let next = format!(
                "Check the bucket, the network, and the keys on each node. {RUNBOOKS}/tier-unreachable.md."
            );
            found.add(Urgency::Act, text, &next, Some("ministryctl tier status".to_owned()));
            let effect = format!("Reads and writes of cold bytes wait for the tier {name}.");
            found.has_effect((usage.pieces > 0).then_some(effect));
        }
        if usage.unreadable_bytes > 0 {
            let text =
                format!("{} in the tier {name} cannot be read", bytes(usage.unreadable_bytes));
            let next = format!(
                "Start the nodes that are down, or restore the files from a backup. {RUNBOOKS}/cold-data-damaged.md."
            );
            found.add(Urgency::Act, text, &next, command("check"));
            found.has_effect(Some("Reads and writes of some cold bytes wait or fail.".to_owned()));
        }
        if usage.degraded_bytes > 0 {
            let text =
                format!("{} in the tier {name} lack a fragment", bytes(usage.degraded_bytes));
            let (urgency, next) = match cold.misfits.get(&id) {
                Some(why) => (
                    Urgency::Act,
                    format!("Start or add a node, or make room, because {why} with room to spare."),
                ),
                None => (
                    Urgency::Heals,
                    "The fragments are rebuilt, if other nodes have room for them.".to_owned(),
                ),
            };
            let next = format!("{next} {RUNBOOKS}/cold-data-damaged.md.");
            found.add(urgency, text, &next, Some("ministryctl tier status".to_owned()));
        }
        if let Some(pause) = beats.pause() {
            let next = match pause {
                Pause::ForeignBeat | Pause::Gap => {
                    "Claim it only if no other copy of this cluster will use it again."
                }
                Pause::Revival => "Claim it when you need nothing more from the lost nodes.",
            };
            let text = format!("the tier {name} is paused, because {pause}");
            found.add(
                Urgency::Act,
                text,
                &format!("{next} {RUNBOOKS}/tier-paused.md."),
                command("claim"),
            );
        }
        if usage.unchecked_bytes > 0 {
            let text = format!(
                "the last check has got no answer about {} in the tier {name}",
                bytes(usage.unchecked_bytes)
            );
            found.add(Urgency::Notice, text, "It is repeated within an hour.", command("check"));
        }
        if usage.held_bytes > 0 {
            let text = format!(
                "the tier {name} holds {} that came back while a node was away",
                bytes(usage.held_bytes)
            );
            found.add(
                Urgency::Notice,
                text,
                "Free them after a scrub has found no damage.",
                command("prune"),
            );
        }
    }
}
