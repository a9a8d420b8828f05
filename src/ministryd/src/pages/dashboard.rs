//! The dashboards without Grafana: `http://NODE/dashboards/NAME`.

use maud::{Markup, html};
use ministry_telemetry::dashboards::{Dashboard, Panel};

use super::chart::{self, COLOURS, Line, POINTS};
use super::frame::frame;
use super::prometheus::Prometheus;

/// Width of a graph.
const WIDTH: f64 = 360.0;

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

/// Draws the lines with the highest values, as many as there are colours.
fn panel(panel: &Panel, mut lines: Vec<(String, Line)>) -> Markup {
    lines.sort_by(|one, other| chart::peak(&other.1).total_cmp(&chart::peak(&one.1)));
    let hidden = lines.len().saturating_sub(COLOURS.len());
    lines.truncate(COLOURS.len());
    // So that a line keeps its colour when the page is loaded again.
    lines.sort_by(|one, other| one.0.cmp(&other.0));
    let values: Vec<Line> = lines.iter().map(|(_, line)| *line).collect();
    html! {
        section {
            h2 { (panel.title) }
            small { @for (number, part) in panel.help.split('`').enumerate() {
                @if number % 2 == 0 { (part) } @else { code { (part) } }
            } }
            @match (lines.is_empty(), &panel.empty_until) {
                (true, Some(event)) => p { "Empty until " (event) "." },
                (true, None) => p { "No data in the last 15 minutes." },
                (false, _) => (chart::svg(WIDTH, panel.unit, &values, "15 minutes ago")),
            }
            ul {
                @for ((legend, line), colour) in lines.iter().zip(COLOURS) {
                    li {
                        span style={ "color:" (colour) } { "■" }
                        (legend)
                        b { (chart::text(panel.unit, line[POINTS - 1])) }
                    }
                }
                @if hidden > 0 { li { small { "and " (hidden) " more with lower values" } } }
            }
        }
    }
}
