//! The findings about quotas that are full or soon will be, about mounts that have lost changes, and about the authority.

use std::time::Duration;

use ministry_types::limits::DATA_FRAME_BYTES_MAX;
use ministry_types::text::quoted;
use ministry_wire::inventory::{Inventory, VolumeFacts};
use ministry_wire::register::Registered;

use super::{Finding, Findings, Urgency};
use crate::text::{ago, bytes, counted};

/// A quota with less than one part in this many left is almost full.
const ALMOST_FULL_PART: u64 = 10;
/// A loss needs a person for this long. Nothing in the cluster shows whether one has looked.
const LOSS_URGENT_FOR: Duration = Duration::from_hours(24);
const LOSS_SHOWN_FOR: Duration = Duration::from_hours(7 * 24);

/// Whether findings may name users' directories and machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// They may.
    Names,
    /// They refer to `doctor` for those.
    Anonymous,
}

/// Returns the findings for an inventory.
pub fn of_inventory(inventory: &Inventory, detail: Detail) -> Vec<Finding> {
    let mut found = Findings::default();
    inventory.volumes.iter().for_each(|volume| of_quota(volume, detail, &mut found));
    if inventory.volumes.iter().any(|of| of.volume.settings.quota().is_some() && of.used.is_none())
    {
        let text = "some quotas were not checked, because a minister has not given their usage";
        found.add(
            Urgency::Notice,
            text.to_owned(),
            "Ask again in a moment.",
            Some("ministryctl quota list".to_owned()),
        );
    }
    super::tiers::of_tiers(&inventory.cold, detail == Detail::Names, &mut found);
    of_losses(inventory, detail, &mut found);
    of_refused(inventory, detail, &mut found);
    of_exposed(inventory, detail, &mut found);
    if inventory.is_rotating {
        found.add(
            Urgency::Heals,
            "the authority is being replaced, and no machine can join meanwhile".to_owned(),
            "It takes a second. If it does not, see docs/operations/runbooks/rotation-stuck.md.",
            Some("ministryctl authority status".to_owned()),
        );
    }
    if detail == Detail::Anonymous {
        found
            .0
            .iter_mut()
            .for_each(|finding| finding.command = Some("ministryctl doctor".to_owned()));
    }
    found.0
}

/// Returns whether a finding will name this volume.
pub fn is_near_quota(facts: &VolumeFacts) -> bool {
    let mut found = Findings::default();
    of_quota(facts, Detail::Anonymous, &mut found);
    !found.0.is_empty()
}

fn of_quota(facts: &VolumeFacts, detail: Detail, found: &mut Findings) {
    let Some((quota, used)) = facts.volume.settings.quota().zip(facts.used) else { return };
    let path = if detail == Detail::Names { &facts.volume.path } else { "a volume" };
    let limits = [
        // A write that does not fit fails whole, so a quota is full a little before its limit.
        ("bytes", used.bytes, quota.bytes, DATA_FRAME_BYTES_MAX as u64, "writes"),
        ("files", used.files, quota.files, 1, "new files"),
    ];
    for (unit, used, limit, largest, calls) in limits {
        let Some(limit) = limit else { continue };
        let left = limit.saturating_sub(used);
        let share = match unit {
            "bytes" => format!("{} of {}", bytes(used), bytes(limit)),
            _ => format!("{used} of {limit} files"),
        };
        let (urgency, text, effect) = if left < largest.min(limit.div_ceil(4)).max(1) {
            let effect = format!("In {path}, {calls} fail: its quota is full.");
            (Urgency::Act, format!("the quota of {path} is full: {share}"), Some(effect))
        } else if left < limit / ALMOST_FULL_PART {
            (Urgency::Notice, format!("the quota of {path} is almost full: {share}"), None)
        } else {
            continue;
        };
        let command = format!("ministryctl quota set --fs-path {} --{unit} LIMIT", quoted(path));
        found.add(urgency, text, "Remove files there, or raise the quota.", Some(command));
        found.has_effect(effect);
    }
}

fn of_refused(inventory: &Inventory, detail: Detail, found: &mut Findings) {
    if inventory.refused.is_empty() {
        return;
    }
    let names = Vec::from_iter(inventory.refused.iter().map(|(_, seen)| seen.machine())).join(", ");
    let names = if detail == Detail::Names { format!(": {names}") } else { String::new() };
    let count = counted(inventory.refused.len() as u64, "certificate is", "certificates are");
    found.add(
        Urgency::Act,
        format!("{count} refused since the authority was replaced{names}"),
        "Admit those that are yours, and revoke the others. See docs/operations/runbooks/machine-refused.md.",
        Some("ministryctl authority status".to_owned()),
    );
    found.has_effect(Some(
        "On some machines, all calls fail: their certificates are refused.".to_owned(),
    ));
}

fn of_exposed(inventory: &Inventory, detail: Detail, found: &mut Findings) {
    let name = |row: &Registered| {
        row.holder.last_contact.as_ref().map_or(row.subject.to_string(), |seen| seen.machine())
    };
    let names = Vec::from_iter(inventory.exposed.iter().map(name)).join(", ");
    if !names.is_empty() {
        let names = if detail == Detail::Names { format!(": {names}") } else { String::new() };
        found.add(
            Urgency::Notice,
            format!("some machines still trust the authority whose key was stolen{names}"),
            "A false node can deceive them. A mount follows within two minutes, unless it is away, of an earlier release, or cannot \
             write its credentials. Renew the others with 'client renew --authority HASH', or revoke them.",
            Some("ministryctl authority status".to_owned()),
        );
    }
}

fn of_losses(inventory: &Inventory, detail: Detail, found: &mut Findings) {
    for row in &inventory.losses {
        let Some(loss) = &row.holder.last_loss else { continue };
        let urgency = match Duration::from_nanos(inventory.time.0.abs_diff(loss.time.0)) {
            age if age < LOSS_URGENT_FOR => Urgency::Act,
            age if age < LOSS_SHOWN_FOR => Urgency::Notice,
            _ => continue,
        };
        let place =
            if detail == Detail::Names { format!(" on {}", loss.machine()) } else { String::new() };
        found.add(
            urgency,
            format!("a mount{place} could not apply changes that it had accepted, {}", ago(loss.time, inventory.time)),
            "The log of that mount names the files, and the folder .ministry-unsent-UID if it has saved the changes. \
             Tell their owner. After a day this is only a notice.",
            None,
        );
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::Timestamp;
    use ministry_types::quota::{Quota, Usage};
    use ministry_types::volumes::VolumeSetting;

    use super::*;
    use crate::sample;

    fn judged(bytes: (u64, u64), files: (u64, u64)) -> Vec<(Urgency, Option<String>)> {
        let mut facts = sample::volume(2, "/a");
        facts
            .volume
            .settings
            .set(VolumeSetting::Quota(Some(Quota::new(Some(bytes.1), Some(files.1)))));
        facts.used = Some(Usage::new(bytes.0, files.0));
        let inventory = Inventory { volumes: vec![facts], ..Inventory::default() };
        of_inventory(&inventory, Detail::Names)
            .into_iter()
            .map(|found| (found.urgency, found.effect))
            .collect()
    }

    #[test]
    fn a_quota_is_full_when_the_next_call_does_not_fit() {
        const GIB: u64 = 1 << 30;
        let full = |calls| (Urgency::Act, Some(format!("In /a, {calls} fail: its quota is full.")));
        assert_eq!(judged((0, 4096), (0, 1)), []);
        assert_eq!(
            judged((GIB - (2 << 20), GIB), (99, 100)),
            [(Urgency::Notice, None), (Urgency::Notice, None)]
        );
        assert_eq!(judged((GIB - 4096, GIB), (100, 100)), [full("writes"), full("new files")]);
        assert_eq!(judged((2 * GIB, GIB), (0, 100)), [full("writes")]);
    }

    #[test]
    fn a_loss_needs_a_person_for_a_day_and_is_shown_for_a_week() {
        let after = |hours: i64| {
            let time = Timestamp::new(hours * 3600, 0);
            let inventory =
                Inventory { time, losses: vec![sample::loss("laptop")], ..Inventory::default() };
            of_inventory(&inventory, Detail::Names).pop().map(|found| found.urgency)
        };
        assert_eq!(
            [23, 24, 167, 168].map(after),
            [Some(Urgency::Act), Some(Urgency::Notice), Some(Urgency::Notice), None]
        );
    }

    #[test]
    fn a_quota_without_its_usage_is_not_passed_over_in_silence() {
        let mut facts = VolumeFacts { used: None, ..sample::volume(2, "/a") };
        facts.volume.settings.set(VolumeSetting::Quota(Some(Quota::new(Some(1), None))));
        let found = of_inventory(
            &Inventory { volumes: vec![facts], ..Inventory::default() },
            Detail::Names,
        );
        assert!(found[0].text.contains("not checked"), "{found:?}");
    }
}
