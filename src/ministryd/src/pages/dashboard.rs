//! The dashboards without Grafana: `http://NODE/dashboards/NAME`.

use maud::{Markup, html};
use ministry_telemetry::dashboards::{Dashboard, Panel};

use super::chart::{self, Line};
use super::frame::frame;
use super::prometheus::Prometheus;

/// Creates the page. `node` is one of `nodes`, the short ids of all nodes. Blocks.
pub fn page(
    prometheus: &Prometheus,
    dashboard: &Dashboard,
    node: &str,
    nodes: &[String],
) -> String {
    let panels = dashboard.panel.iter().map(|one| Ok(panel(one, prometheus.lines(one, node)?)));
    let content = html! {
        @if dashboard.is_of_one_node() {
            nav { @for other in nodes {
                @if other == node { b { code { (node) } } }
                @else { a href={ "/dashboards/" (dashboard.id) "/" (other) } { code { (other) } } }
            } }
        }
        @match panels.collect::<anyhow::Result<Vec<Markup>>>() {
            Ok(panels) => div .panels { @for panel in panels { (panel) } },
            Err(error) => p .finding .act {
                (format!("{error:#}. Start it, or correct the setting 'prometheus' of this node."))
            },
        }
    };
    frame(&dashboard.title, true, &content)
}

fn panel(panel: &Panel, lines: Vec<(String, Line)>) -> Markup {
    html! {
        section {
            h2 { (panel.title) }
            small { @for (number, part) in panel.help.split('`').enumerate() {
                @if number % 2 == 0 { (part) } @else { code { (part) } }
            } }
            @match (lines.is_empty(), &panel.empty_until) {
                (true, Some(event)) => p { "Empty until " (event) "." },
                (true, None) => p { "No data in the last 15 minutes." },
                (false, _) => (chart::with_legend(panel.unit, lines)),
            }
        }
    }
}
