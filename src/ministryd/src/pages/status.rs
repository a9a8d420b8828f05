//! The first page: what programs notice, what needs a person, and the ministries with their load. Pure functions.

use maud::{Html, html};
use ministry_report::findings::{Detail, Finding, Urgency, findings, of_health, of_inventory};
use ministry_report::node_names::NodeNames;
use ministry_report::schema::{ContentsOut, TierOut};
use ministry_report::status;
use ministry_report::text::{bytes, short};
use ministry_types::government::Event;
use ministry_wire::inventory::Inventory;

use super::facts::Facts;
use super::frame::{Page, gauge, table};
use super::loads::LoadHistory;
use super::{nodes, orders, tree};

/// Findings that the page shows, the most urgent first.
const FINDINGS_MAX: usize = 20;

/// Creates the page.
pub fn page(facts: &Facts, newest: &[Event], loads: &LoadHistory, detail: Detail) -> Page {
    let Facts { cluster, health, inventory, .. } = facts;
    let mut state = status::status(cluster);
    loads.complete(&mut state.ministries);
    let mut found =
        [findings(cluster), of_health(health, &[].into()), of_inventory(inventory, detail)]
            .concat();
    found.sort_by_key(|finding| finding.urgency);
    // Only the president knows whether disks and ministers work.
    let knows_all = !cluster.reports.is_empty();
    let (title, mood) = match found.first().map(|finding| finding.urgency) {
        Some(urgency @ Urgency::Act) => ("Ministry needs you", urgency.word()),
        Some(urgency) if urgency != Urgency::Notice => {
            ("Ministry is repairing itself", urgency.word())
        }
        _ if knows_all => ("Ministry is well", "well"),
        _ => ("This node sees no problem", ""),
    };
    let content = html! {
        div .finding .effects .(mood) { @for effect in status::effects(cluster, &found) { div { (effect) } } }
        @if !knows_all { p { "No president has answered, so this page lacks the disks and the progress of repairs." } }
        @for finding in found.iter().take(FINDINGS_MAX) { (finding_box(finding)) }
        @if found.len() > FINDINGS_MAX {
            p { code { "ministryctl doctor" } " shows " (found.len() - FINDINGS_MAX) " more findings." }
        }
        @for node in &state.catching_up {
            p { "Node " (short(&node.node)) " is brought up to date: " (node.percent) " %, "
                (bytes(node.copied_bytes)) " copied." }
        }
        @if let Some(usage) = &state.usage {
            h2 { "Space" }
            p {
                (gauge(usage.total_bytes.saturating_sub(usage.available_bytes), usage.total_bytes))
                (bytes(usage.available_bytes)) " of " (bytes(usage.total_bytes)) " available; " (usage.inodes) " inodes"
                @if let Some(contents) = ContentsOut::of(inventory).text() { "; " a href="/volumes" { (contents) } }
                "."
            }
        }
        (tiers(inventory))
        h2 { "Nodes" }
        (nodes::summary(facts))
        (tree::section(&state.ministries, &state.migrations, &NodeNames::from_nodes(&state.nodes)))
        h2 { "Load in the last 15 minutes" }
        @for (node, resources) in &health.balance.nodes { @for resource in &resources.short {
            p { "The bottleneck of node " (node.short()) " is " (resource.text()) "." }
        } }
        small { "Balancing: " (state.balancing) ". " code { "ministryctl balance" } " has the details." }
        @if facts.has_loads { (loads.graphs()) }
        @else { p { "In a cluster of this size, only the president and the other electors show the load." } }
        h2 { "Newest orders" }
        (orders::list(newest))
        p { small { "Answered by node " (facts.me.short()) " of cluster " (short(&state.cluster))
            ". For programs: " a href="/metrics" { "/metrics" } ", " a href="/health" { "/health" } "." } }
    };
    Page { title, content }
}

/// The name of a bucket is left out, because the page needs no login.
fn tiers(inventory: &Inventory) -> Html {
    let rows = ministry_report::tiers::all(&inventory.cold);
    let cells = |of: &TierOut| {
        html! {
            td { (of.name) }
            td { (of.code.as_deref().unwrap_or("bucket")) }
            @for size in [of.cold_bytes, of.snapshot_bytes, of.garbage_bytes, of.stored_bytes] {
                td { (size.map_or("-".to_owned(), bytes)) }
            }
        }
    };
    html! { @if !rows.is_empty() {
        h2 { "Tiers" }
        (table(&["Tier", "Place", "Cold", "Snapshots", "Garbage", "Stored"], &rows, cells))
    } }
}

fn finding_box(finding: &Finding) -> Html {
    html! {
        div .finding .(finding.urgency.word()) {
            strong { (finding.text) }
            br;
            (finding.next)
            @if let Some(command) = &finding.command { " " code { (command) } }
        }
    }
}
