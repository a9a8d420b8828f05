//! The volumes with their quotas, trashes and snapshots. Pure functions.

use std::cmp::Reverse;

use maud::{Html, html};
use ministry_report::findings::is_near_quota;
use ministry_report::text::{ago, bytes};
use ministry_types::units::time_text;
use ministry_wire::inventory::{Inventory, VolumeFacts};

use super::frame::{Page, clipped, gauge, table};

/// Creates the page.
pub fn page(inventory: &Inventory) -> Page {
    let mut rows = Vec::from_iter(&inventory.volumes);
    rows.sort_by_cached_key(|of| {
        (!is_near_quota(of), Reverse(of.used.map(|used| used.bytes)), of.volume.path.clone())
    });
    let cells = |facts: &&VolumeFacts| {
        let (volume, quota) = (&facts.volume, facts.volume.settings.quota().unwrap_or_default());
        html! {
            td .path { (clipped(&volume.path)) }
            td .load { (share(facts.used.map(|used| used.bytes), quota.bytes, bytes)) }
            td .load { (share(facts.used.map(|used| used.files), quota.files, |count| count.to_string())) }
            td .load { @match volume.settings.trash().filter(|policy| !policy.keep.is_zero()) {
                Some(policy) => { (bytes(facts.trash_bytes)) br; small { "kept for " (time_text(policy.keep.as_secs())) } },
                None => "-",
            } }
            td .load {
                @match facts.newest_snapshot {
                    Some(newest) => { (facts.snapshots) ", the last " (ago(newest, inventory.time)) },
                    None => "-",
                }
                @if let Some(schedule) = facts.schedule { br; small { (schedule) } }
            }
        }
    };
    let content = html! {
        (table(&["Volume", "Size", "Files", "Trash", "Snapshots"], &rows, cells))
        @if rows.len() <= 1 {
            p { "A directory becomes a volume with its first quota, trash or snapshot, or with "
                code { "ministryctl volume create" } "." }
        }
        p { small {
            "Volumes near their quota come first, then the largest. A size includes the volumes inside. "
            "Paths do not follow renames. " code { "ministryctl du" } " measures any directory, and "
            code { "ministryctl snapshot du" } " each snapshot."
        } }
    };
    Page { title: "Volumes", content }
}

fn share(used: Option<u64>, limit: Option<u64>, text: fn(u64) -> String) -> Html {
    html! {
        @if let Some((used, limit)) = used.zip(limit) { (gauge(used, limit)) }
        (used.map_or("-".to_owned(), text))
        @if let Some(limit) = limit { " of " (text(limit)) }
    }
}
