//! `tier status`.

use ministry_admin::{Failure, tiers, volumes};
use ministry_report::schema::{ColdVolumeOut, TiersOut};
use ministry_report::text::{bytes, short};
use ministry_report::tiers as report;
use ministry_types::text::printable;
use ministry_types::units::time_text;

use crate::cli::Global;
use crate::commands::print;
use crate::table::{self, or_dash};

pub async fn run(global: &Global) -> Result<(), Failure> {
    let access = &mut global.access()?;
    let (cold, table) = (tiers::status(access).await?, volumes::volumes(access).await?);
    let counted = |id| cold.census.as_ref().map(|census| census.volumes.get(&id).cloned());
    let paths = if cold.tiers.were_used() {
        volumes::current_paths(access, &table).await
    } else {
        Default::default()
    };
    let shown = paths.into_iter().filter(|(id, _)| {
        cold.tiers.policies().contains_key(id) || counted(*id).flatten().is_some()
    });
    let mut volumes = Vec::from_iter(shown.map(|(id, path)| {
        let usage = counted(id).map(Option::unwrap_or_default);
        report::volume((&cold.tiers, &table), (id, path), usage.as_ref())
    }));
    volumes.sort_by(|one, other| one.path.cmp(&other.path));
    let (complete, shortage) = (cold.census.is_some(), cold.tiers.is_short());
    print(global, &TiersOut { complete, shortage, tiers: report::all(&cold), volumes }, page)
}

/// Writes a policy as `tier set` takes it.
pub fn policy_text(of: &ColdVolumeOut) -> String {
    let parts = [
        Some(of.policy.clone().unwrap_or_else(|| "no policy".to_owned())),
        of.after_seconds.map(|seconds| format!("after {}", time_text(seconds))),
        of.early_when_full.then(|| "or when full".to_owned()),
        of.inherited.then(|| "(inherited)".to_owned()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

fn page(out: &TiersOut) -> String {
    if out.tiers.is_empty() {
        return "there are no tiers: see 'ministryctl tier create'\n".to_owned();
    }
    let size = |size: Option<u64>| or_dash(size.map(bytes));
    let mut tiers = table::table(&["TIER", "PLACE", "COLD", "SNAPSHOTS", "GARBAGE", "STORED"]);
    let mut notes = Vec::new();
    for of in &out.tiers {
        let (name, place) = (&of.name, or_dash(of.bucket.as_ref().or(of.code.as_ref())));
        let sizes = [of.cold_bytes, of.snapshot_bytes, of.garbage_bytes, of.stored_bytes].map(size);
        tiers.add_row([name.clone(), place].into_iter().chain(sizes));
        notes.extend(of.paused.iter().map(|why| format!("{name} is paused, because {why}")));
        notes.extend(
            of.failures.iter().map(|(node, why)| format!("{name}: node {}: {why}", short(node))),
        );
        for (size, what) in [
            (of.unreadable_bytes, "cannot be read: 'ministryctl tier check' names the files"),
            (of.degraded_bytes, "lack a fragment"),
            (of.held_bytes, "of the garbage wait for 'ministryctl tier prune'"),
        ] {
            notes.extend(
                size.filter(|size| *size > 0).map(|size| format!("{name}: {} {what}", bytes(size))),
            );
        }
    }
    notes.extend(
        out.shortage.then(|| "a disk is short of space, so younger files move too".to_owned()),
    );
    notes.extend(
        (!out.complete).then(|| "a minister has not counted, or does not answer".to_owned()),
    );
    let mut volumes = table::table(&["PATH", "POLICY", "COLD", "RETURNING", "WAITING"]);
    for of in &out.volumes {
        let waiting =
            of.waiting_bytes.iter().map(|(why, size)| format!("{} ({why})", bytes(*size)));
        let (cold, returning) = (size(of.cold_bytes), size(of.returning_bytes));
        volumes.add_row([
            of.path.clone(),
            policy_text(of),
            cold,
            returning,
            table::list(&Vec::from_iter(waiting)),
        ]);
    }
    let volumes = match out.volumes.is_empty() {
        true => "no directory has a policy: see 'ministryctl tier set'\n".to_owned(),
        false => table::text(&volumes),
    };
    let notes = String::from_iter(notes.iter().map(|note| printable(note) + "\n"));
    format!("{}{notes}\n{volumes}", table::text(&tiers))
}
