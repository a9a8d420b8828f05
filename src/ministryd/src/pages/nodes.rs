//! The nodes with their disks and roles. Pure functions.

use maud::{Html, html};
use ministry_report::schema::{NodeOut, RoleOut};
use ministry_report::status;
use ministry_report::text::{bytes, counted, percent, short};

use super::facts::Facts;
use super::frame::{Page, clipped, gauge, table};
use super::history;

/// Nodes that the first page lists, those that do not answer first.
const SUMMARY_MAX: usize = 12;

/// Returns the nodes, those that should answer and do not first.
fn all(facts: &Facts) -> Vec<NodeOut> {
    let mut nodes = status::nodes(&facts.cluster);
    nodes.sort_by_cached_key(|node| {
        (node.condition != "down", node.condition != "alive", node.address.clone())
    });
    nodes
}

/// Draws the table of the first page.
pub fn summary(facts: &Facts) -> Html {
    let (nodes, roles) = (all(facts), status::roles(&facts.cluster));
    let cells =
        |node: &NodeOut| html! { (first_cells(facts, node)) td .node { (does(node, &roles)) } };
    html! {
        (table(&["Host", "Node", "State", "Available", "Roles"], &nodes[..nodes.len().min(SUMMARY_MAX)], cells))
        @if nodes.len() > SUMMARY_MAX { p { a href="/nodes" { "All " (nodes.len()) " nodes" } } }
    }
}

/// Creates the page.
pub fn page(facts: &Facts) -> Page {
    let (nodes, roles) = (all(facts), status::roles(&facts.cluster));
    let groups = status::pg_summary(&facts.cluster.map);
    let cells = |node: &NodeOut| {
        html! {
            (first_cells(facts, node))
            td .load { (node.utilization.map_or("-".to_owned(), percent)) }
            td .path { (does(node, &roles)) }
            td .path { (clipped(&node.failure_domain)) }
            td { (node.version) }
        }
    };
    let content = html! {
        (table(&["Host", "Node", "State", "Available", "Load", "Roles", "Failure domain", "Version"], &nodes, cells))
        p { (groups.whole) " of " (groups.total) " placement groups have all replicas. Before you stop a node, ask "
            code { "ministryctl node ok-to-stop NODE" } "." }
        h2 { "The last 15 minutes" }
        @for node in nodes.iter().filter(|node| node.condition == "alive") { (graphs(facts, node)) }
    };
    Page { title: "Nodes and disks", content }
}

/// Returns the name of a node's machine, or else its address.
pub fn host(facts: &Facts, node: &NodeOut) -> String {
    let known = node.node.parse().ok().and_then(|id| facts.inventory.hosts.get(&id));
    clipped(known.unwrap_or(&node.address))
}

fn first_cells(facts: &Facts, node: &NodeOut) -> Html {
    let host = host(facts, node);
    html! {
        td .node { (host) @if host != node.address { br; small { (node.address) } } }
        td { (link(node)) }
        td { span .down[node.condition == "down"] { (node.condition) } @if node.draining { ", draining" } }
        td .load { @match node.disk_available_bytes.zip(node.disk_total_bytes) {
            Some((left, total)) => { (gauge(total.saturating_sub(left), total)) (bytes(left)) " of " (bytes(total)) },
            None => "-",
        } }
    }
}

fn page_of(node: &NodeOut) -> Option<String> {
    node.metrics_address.as_ref().map(|address| format!("http://{address}/"))
}

fn link(node: &NodeOut) -> Html {
    html! {
        @match page_of(node) {
            Some(page) => a href=(page) { code { (short(&node.node)) } },
            None => code { (short(&node.node)) },
        }
    }
}

fn does(node: &NodeOut, roles: &[RoleOut]) -> String {
    let Some(role) = roles.iter().find(|role| role.node == node.node) else { return String::new() };
    let of = |word: &str, numbers: &[u64]| match numbers {
        [] => None,
        [number] => Some(format!("{word} of ministry {number}")),
        _ => Some(format!("{word} of {} ministries", numbers.len())),
    };
    let words = [
        role.president.then(|| "president".to_owned()),
        of("minister", &role.minister_of),
        of("clerk", &role.clerk_of),
        (role.master_of_pgs > 0)
            .then(|| format!("master of {}", counted(role.master_of_pgs as u64, "PG", "PGs"))),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(", ")
}

fn graphs(facts: &Facts, node: &NodeOut) -> Html {
    let source =
        if node.node == facts.me.to_string() { Some("/".to_owned()) } else { page_of(node) };
    html! {
        @if let Some(source) = source {
            p { (host(facts, node)) ", node " (link(node)) }
            div .graphs { @for (number, title) in history::titles().enumerate() {
                img loading="lazy" src={ (source) "graphs/" (number) } alt=(title);
            } }
        }
    }
}
