//! The page of a node for people: `http://NODE/`. Pure functions.
//!
//! It has no scripts and nothing from elsewhere, except for the graphs of the other nodes, which these serve themselves.

use maud::{Markup, html};
use ministry_report::findings::{Finding, Urgency, findings, of_health};
use ministry_report::node_names::NodeNames;
use ministry_report::schema::{NodeOut, RoleOut};
use ministry_report::status;
use ministry_report::text::{bytes, short};
use ministry_types::government::Event;
use ministry_wire::admin::Status;
use ministry_wire::checkup::ClusterHealth;

use super::frame::frame;
use super::loads::{self, LoadHistory};
use super::{history, tree};

/// Creates the page.
pub fn page(
    cluster: &Status,
    health: &ClusterHealth,
    orders: &[Event],
    loads: &LoadHistory,
    has_dashboards: bool,
) -> String {
    let mut state = status::status(cluster);
    loads.complete(&mut state.ministries);
    let mut found = [findings(cluster), of_health(health, &[].into())].concat();
    found.sort_by_key(|finding| finding.urgency);
    // Only the president knows whether disks and ministers work.
    let knows_all = !cluster.reports.is_empty();
    let is_healthy = found.iter().all(|finding| finding.urgency == Urgency::Notice);
    let title = match found.iter().any(|finding| finding.urgency == Urgency::Act) {
        true => "Ministry needs you",
        false if !is_healthy => "Ministry is repairing itself",
        false if knows_all => "Ministry is well",
        false => "This node sees no problem",
    };
    let me = state.nodes.iter().find(|node| node.node == state.answered_by);
    let content = html! {
        @if is_healthy && knows_all { p .finding .well { "All nodes, ministries and replicas are there." } }
        @for finding in &found { (finding_box(finding)) }
        (president(&state.president, &state.nodes, state.term))
        @for node in &state.catching_up {
            p { "Node " (short(&node.node)) " is brought up to date: " (node.percent) " %, "
                (bytes(node.copied_bytes)) " copied." }
        }
        @if let Some(usage) = &state.usage {
            p { (bytes(usage.available_bytes)) " of " (bytes(usage.total_bytes)) " available, "
                (usage.inodes) " inodes, "
                (state.placement_groups.whole) " of " (state.placement_groups.total)
                " placement groups have all replicas." }
        }
        (tree::section(&state.ministries, &state.migrations, &NodeNames::from_nodes(&state.nodes)))
        h2 { "Load in the last 15 minutes" }
        @for (node, resources) in &health.balance.nodes { @for resource in &resources.short {
            p { "The bottleneck of node " (node.short()) " is " (resource.text()) "." }
        } }
        small { "Balancing: " (state.balancing) ". " code { "ministryctl balance" } " has the details." }
        @if loads::is_sampled_at(cluster) { (loads.graphs()) }
        @else { p { "In a cluster of this size, only the president and the other electors show the load." } }
        (nodes(&state.nodes, &status::roles(cluster)))
        h2 { "Nodes in the last 15 minutes" }
        @for node in state.nodes.iter().filter(|node| node.condition == "alive") {
            (graphs(node, me))
        }
        h2 { "Newest orders" }
        (events(orders))
        p { small { "Answered by node " (short(&state.answered_by)) " of cluster " (short(&state.cluster))
            ". For programs: " a href="/metrics" { "/metrics" } ", " a href="/health" { "/health" } "." } }
    };
    frame(title, has_dashboards, &content)
}

fn finding_box(finding: &Finding) -> Markup {
    html! {
        div .finding .(finding.urgency.word()) {
            strong { (finding.text) }
            br;
            (finding.next)
            @if let Some(command) = &finding.command { " " code { (command) } }
        }
    }
}

fn page_of(node: &NodeOut) -> Option<String> {
    node.metrics_address.as_ref().map(|address| format!("http://{address}/"))
}

fn president(president: &Option<String>, nodes: &[NodeOut], term: u64) -> Markup {
    let node = president.as_ref().and_then(|id| nodes.iter().find(|node| node.node == *id));
    html! {
        @match node {
            Some(node) => p {
                "President: " (link(node)) " at " (node.address) ", term " (term) "."
                @if nodes.iter().all(|node| node.answered_ms_ago.is_none()) {
                    " Only its page shows disks and progress."
                }
            },
            None => p { "There is no president." },
        }
    }
}

fn link(node: &NodeOut) -> Markup {
    html! {
        @match page_of(node) {
            Some(page) => a href=(page) { code { (short(&node.node)) } },
            None => code { (short(&node.node)) },
        }
    }
}

fn nodes(all: &[NodeOut], roles: &[RoleOut]) -> Markup {
    let does = |node: &NodeOut| {
        let Some(role) = roles.iter().find(|role| role.node == node.node) else {
            return String::new();
        };
        let mut words = Vec::new();
        if role.president {
            words.push("president".to_owned());
        }
        words.extend(role.minister_of.iter().map(|number| format!("minister of {number}")));
        words.extend(role.clerk_of.iter().map(|number| format!("clerk of {number}")));
        words.push(format!("master of {} PGs", role.master_of_pgs));
        words.join(", ")
    };
    html! {
        h2 { "Nodes" }
        div .table { table {
            tr { th { "Node" } th { "Address" } th { "State" } th { "Roles" } th { "Available" } th { "Place" } }
            @for node in all {
                tr {
                    td { (link(node)) }
                    td { (node.address) }
                    td { (node.condition) @if node.draining { ", draining" } }
                    td { (does(node)) }
                    td { (node.disk_available_bytes.map_or("-".to_owned(), bytes)) }
                    td { (node.failure_domain) }
                }
            }
        } }
    }
}

fn events(orders: &[Event]) -> Markup {
    html! {
        @for order in orders.iter().rev() {
            @let time = status::time(order.time);
            div .finding {
                (time.get(..19).unwrap_or(&time).replace('T', " ")) " UTC, " b { (order.subject) } ": " (order.text)
                br;
                small { (order.reason) }
            }
        }
    }
}

fn graphs(node: &NodeOut, me: Option<&NodeOut>) -> Markup {
    let is_here = me.is_some_and(|me| me.node == node.node);
    let source = if is_here { Some("/".to_owned()) } else { page_of(node) };
    html! {
        @if let Some(source) = source {
            p { "Node " (link(node)) " at " (node.address) }
            div .graphs { @for (number, title) in history::titles().enumerate() {
                img loading="lazy" src={ (source) "graphs/" (number) } alt=(title);
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_report::sample::sample;
    use ministry_types::{NodeId, Timestamp};

    use super::*;

    #[test]
    fn the_page_shows_what_is_wrong_and_what_was_ordered_and_escapes_names() {
        let mut cluster = sample(3);
        cluster.map.ministries.values_mut().next().unwrap().path = "/<script>".into();
        let order = Event {
            index: 1,
            time: Timestamp::new(1_800_000_000, 0),
            president: NodeId::default(),
            order: "appoint".into(),
            subject: "ministry 1".into(),
            text: "01010101 is minister".into(),
            reason: "its minister was silent for 0.3 s".into(),
        };
        let page =
            page(&cluster, &ClusterHealth::default(), &[order], &LoadHistory::default(), false);
        for text in [
            "Ministry needs you",
            "node 03030303 at 10.0.0.3:7400 does not answer",
            "ministryctl node replace 03030303 --by NEW-NODE",
            "is brought up to date: 50 %",
            "2027-01-15 08:00:00",
            "its minister was silent for 0.3 s",
            "/&lt;script&gt;",
            "src=\"/graphs/0\"",
            "src=\"http://10.0.0.2:7500/graphs/0\"",
        ] {
            assert!(page.contains(text), "{text} is missing in {page}");
        }
        assert!(!page.contains("<script"), "{page}");
    }
}
