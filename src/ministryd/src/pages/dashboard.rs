//! The dashboards without Grafana: `http://NODE/dashboards/NAME`.

use maud::{Html, html};
use ministry_report::node_names::NodeNames;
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
    names: &NodeNames,
) -> String {
    let panels =
        dashboard.panel.iter().map(|one| Ok(panel(one, prometheus.lines(one, node, names)?)));
    let content = html! {
        @if dashboard.is_of_one_node() {
            nav { @for other in nodes {
                @if other == node { b { (names.of(node)) } }
                @else { a href={ "/dashboards/" (dashboard.id) "/" (other) } { (names.of(other)) } }
            } }
        }
        @match panels.collect::<anyhow::Result<Vec<Html>>>() {
            Ok(panels) => div .panels { @for panel in panels { (panel) } },
            Err(error) => p .finding .act {
                (format!("{error:#}. Start it, or correct the setting 'prometheus' of this node."))
            },
        }
    };
    frame(&dashboard.title, true, content)
}

fn panel(panel: &Panel, lines: Vec<(String, Line)>) -> Html {
    html! {
        section {
            h2 { (panel.title) }
            small { (with_code(&panel.help)) }
            div { @match (lines.is_empty(), panel.empty_text()) {
                (true, Some(text)) => p { (with_code(&text)) },
                (true, None) => p { "No data in the last 15 minutes." },
                (false, _) if panel.as_numbers => (chart::numbers(panel.unit, &lines)),
                (false, _) => (chart::with_legend(panel.unit, lines)),
            } }
        }
    }
}

/// Shows what stands between backticks as code.
fn with_code(text: &str) -> Html {
    html! { @for (number, part) in text.split('`').enumerate() {
        @if number % 2 == 0 { (part) } @else { code { (part) } }
    } }
}

#[cfg(test)]
mod tests {
    use ministry_telemetry::dashboards;

    use super::*;

    #[test]
    fn single_values_are_numbers_and_no_panel_shows_backticks() {
        let mut panels = dashboards::all().iter().flat_map(|dashboard| &dashboard.panel);
        for one in panels.clone() {
            assert!(!panel(one, Vec::new()).into_string().contains('`'), "{}", one.title);
        }
        let nodes = panels.find(|one| one.title == "Nodes that answer").unwrap();
        for (newest, wanted) in [(2.0, "<b>2</b>up"), (f64::NAN, "<b>-</b>up")] {
            let mut line = [3.0; chart::POINTS];
            line[chart::POINTS - 1] = newest;
            let shown = panel(nodes, vec![("up".into(), line)]).into_string();
            assert!(shown.contains(wanted) && !shown.contains("<svg"), "{shown}");
        }
    }
}
